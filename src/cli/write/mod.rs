//! `milepost write`: produces the lines of the standard input.
//!
//! - **Promises**: success means that all records are acknowledged with `acks=all`. Retries cause no duplicates. The
//!   lines before an invalid one are written, and none after it.
//! - **Never**: creates a topic.
//! - **Limits**: one request is in flight, with one batch for each partition.

mod lines;
mod partitioner;
mod producer;

use std::ops::Range;
use std::sync::Once;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde_json::json;

use crate::batch::records::Record;
use crate::cli::any_broker::AnyBroker;
use crate::cli::json_record;
use crate::cli::partitions::Partitions;
use crate::cli::table::print_report;
use crate::cli::write::lines::Lines;
use crate::cli::write::producer::TopicProducer;
use crate::config::TopicSelection;
use crate::config::record_args::{InputFormat, WriteArgs};
use crate::runtime::now_ms;
use crate::types::Timestamp;

/// As seconds, the years 2001 to 2286. As milliseconds, they are so old that retention deletes the record.
const LIKELY_SECONDS: Range<Timestamp> = 1_000_000_000..10_000_000_000;
static SECONDS_WARNING: Once = Once::new();

pub(crate) async fn run(mut write: WriteArgs) -> anyhow::Result<()> {
    write.key_separator = write.key_separator.map(|text| text.replace("\\t", "\t"));
    let topic = &write.topic;
    let broker = AnyBroker::connect(&write.args).await?;
    let partitions = Partitions::select(&broker, &TopicSelection { topic: topic.clone(), partitions: None }).await?;
    let starting = TopicProducer::start(&broker, &partitions, write.compression);
    let mut producer = starting.await.with_context(|| format!("cannot write to topic {topic:?}"))?;
    let mut input = Lines::of_stdin();
    let mut accepted: u64 = 0;
    let stopped = |lines: u64| format!("stopped after writing {lines} lines: line {}", lines + 1);
    while let Some(lines) = input.next().await.with_context(|| stopped(accepted))? {
        let written = accepted;
        let added = lines.into_iter().try_for_each(|line| add(&mut producer, &write, line).map(|()| accepted += 1));
        let in_doubt = || format!("stopped after writing {written} lines, and perhaps some more up to line {accepted}");
        producer.flush().await.with_context(in_doubt)?;
        added.with_context(|| stopped(accepted))?;
    }
    let records = producer.acknowledged;
    let noun = if records == 1 { "record" } else { "records" };
    print_report(&json!({ "topic": topic, "records": records }), write.args.json, |_| {
        format!("{records} {noun} written to {topic}\n")
    })
}

fn add(producer: &mut TopicProducer, write: &WriteArgs, line: Bytes) -> anyhow::Result<()> {
    let timestamp = write.timestamp.map_or_else(now_ms, |time| time.timestamp(now_ms()));
    let plain =
        |key, value| (Record { offset_delta: 0, timestamp, key, value: Some(value), headers: Vec::new() }, None);
    let (mut record, named_partition) = match (write.format, &write.key_separator) {
        (InputFormat::Json, _) if line.trim_ascii().is_empty() => return Ok(()),
        (InputFormat::Json, _) => json_record::decode(&line, timestamp)?,
        (InputFormat::Value, None) => plain(None, line),
        (InputFormat::Value, Some(separator)) => {
            let at = line.windows(separator.len()).position(|window| window == separator.as_bytes());
            if at.is_none() && line.trim_ascii().is_empty() {
                return Ok(());
            }
            let at = at.with_context(|| format!("there is no {separator:?} after a key"))?;
            plain(Some(line.slice(..at)), line.slice(at + separator.len()..))
        }
    };
    if LIKELY_SECONDS.contains(&record.timestamp) {
        SECONDS_WARNING
            .call_once(|| eprintln!("warning: timestamps are in milliseconds, so {} is in 1970", record.timestamp));
    }
    record.key = record.key.or_else(|| write.key.clone().map(Bytes::from));
    record.headers.extend(write.header.iter().cloned().map(|(key, value)| (key.into(), Some(value.into()))));
    ensure!(named_partition.is_some() || !write.keep_partitions, "--keep-partitions needs JSON with a partition");
    producer.add(record, if write.keep_partitions { named_partition } else { write.partition })
}
