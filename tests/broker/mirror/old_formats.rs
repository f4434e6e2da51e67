//! A source with messages of formats 0 and 1. `tests/mirror/OldFormats.java` has written them, and the expected records.

use std::time::Duration;

use bytes::{Buf, Bytes};
use milepost_wire::batch::{BatchHeader, TimestampType, records};

use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::commands::Shell;
use crate::restore::harness::Broker;
use crate::support::{TOPIC, wait_until};

const EXPECTED: &str = include_str!("old_formats.txt");
const OLD_END: i64 = 117;

pub fn old_messages() -> Vec<Bytes> {
    let mut rest = Bytes::from_static(include_bytes!("old_formats.bin"));
    let next = || {
        let length = rest.get(8..12)?.get_u32() as usize;
        Some(rest.split_to(12 + length))
    };
    std::iter::from_fn(next).collect()
}

/// Compares the old records from offset `start` on with those that Kafka reads, and the whole copy with its source.
async fn expect_records(target: &mut Broker, start: i64) {
    let text = |bytes: Option<Bytes>| bytes.map_or("null".to_owned(), |bytes| format!("'{}'", bytes.escape_ascii()));
    let mut lines = Vec::new();
    for batch in read_batches(&mut target.client, start).await {
        let header = BatchHeader::peek(&batch).unwrap();
        let has_append_time = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
        for record in records::iter(&batch, 1 << 20).unwrap().map(Result::unwrap) {
            let offset = header.base_offset.0 + i64::from(record.offset_delta);
            let (key, value) = (text(record.key), text(record.value));
            let line = format!("{offset} {} {has_append_time} {key} {value}", record.timestamp);
            lines.extend((start..OLD_END).contains(&offset).then_some(line));
        }
    }
    let expected = EXPECTED.lines().skip_while(|line| !line.starts_with(&format!("{start} ")));
    assert_eq!(lines, expected.collect::<Vec<_>>());
    let shell = Shell::new(target.bucket.dir.path(), &[("MILEPOST_BOOTSTRAP", &target.server.address().to_string())]);
    shell.ok("mirror verify old --topics t --source-file old.properties").await;
}

/// The log has old messages, and ends with a batch of today's format.
async fn copy_old_log(start: i64, begins_with_batch: bool) {
    let source = ScriptedSource::start().await;
    {
        let mut state = source.state();
        let log = state.create(TOPIC, 1, &[("retention.ms", "-1")]);
        log.epoch = 3;
        if begins_with_batch {
            log.append(plain(1));
        } else {
            log.start = start;
        }
        log.batches.extend(old_messages());
        log.end = OLD_END;
        log.append(plain(10));
    }
    let mut target = mirror_of(&source, &[]).await;
    let is_done = |of: &serde_json::Value| of["state"] == "failed" || of["progress"]["lag_records"] == 0;
    assert_ne!(target.client.wait_for_topic(TOPIC, is_done).await["state"], "failed");
    expect_records(&mut target, start).await;

    let bucket = target.bucket.clone();
    let mut config = target.stop().await;
    config.compaction_delay_max = Duration::from_secs(1);
    let mut target = bucket.start_with(config).await;
    target.client.wait_for_end(OLD_END + 10).await;
    wait_until("an extent", async || target.partition().pointers.first().unwrap().level > 0).await;
    expect_records(&mut target, start).await;
    target.client.promote(TOPIC, false).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_messages_of_each_codec_arrive_at_their_offsets_also_between_batches() {
    copy_old_log(1, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_may_start_inside_of_a_compressed_old_message() {
    copy_old_log(12, false).await;
}
