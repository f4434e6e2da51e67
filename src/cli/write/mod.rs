//! `milepost write`: produces the lines of the standard input.
//!
//! - **Promises**: success means that all records are acknowledged with `acks=all`. Retries cause no duplicates. The
//!   lines before an invalid one are written, and none after it. For that, a record that the topic may reject is sent alone.
//! - **Never**: creates a topic.
//! - **Limits**: one request is in flight, with one batch for each partition.

pub mod args;
mod lines;
mod producer;
mod topic_rules;

use std::ops::Range;
use std::sync::Once;

use anyhow::{Context, ensure};
use bytes::Bytes;
use milepost_base::runtime::now_ms;
use milepost_client::BrokerError;
use milepost_types::Timestamp;
use milepost_wire::batch::records::Record;
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::TopicSelection;
use crate::json_record;
use crate::partitions::Partitions;
use crate::table::{print_report, warn};
use crate::write::args::{InputFormat, WriteArgs};
use crate::write::lines::Lines;
use crate::write::producer::TopicProducer;
use crate::write::topic_rules::TopicRules;

/// As seconds, the years 2001 to 2286. As milliseconds, they are so old that retention deletes the record.
const LIKELY_SECONDS: Range<Timestamp> = 1_000_000_000..10_000_000_000;
/// The end of the year 9999. Later timestamps are usually in microseconds.
const LIKELY_MAX: Timestamp = 253_402_300_799_999;
static UNIT_WARNING: Once = Once::new();

pub async fn run(mut write: WriteArgs) -> anyhow::Result<()> {
    write.key_separator = write.key_separator.map(|text| text.replace("\\t", "\t"));
    let topic = &write.topic;
    let broker = AnyBroker::connect(&write.args).await?;
    let partitions = Partitions::select(&broker, &TopicSelection { topic: topic.clone(), partitions: None }).await?;
    let rules = TopicRules::read(&broker, topic).await;
    let starting = TopicProducer::start(&broker, &partitions, write.compression, rules.batch_bytes_max);
    let producer = starting.await.with_context(|| format!("cannot write to topic {topic:?}"))?;
    let mut writer = LineWriter { write: &write, rules, producer, accepted: 0, written: 0 };
    let mut input = Lines::of_stdin();
    while let Some(lines) = input.next().await.with_context(|| writer.stopped())? {
        for line in lines {
            writer.add(line).await?;
        }
        writer.flush().await?;
    }
    let records = writer.producer.acknowledged;
    let noun = if records == 1 { "record" } else { "records" };
    print_report(&json!({ "topic": topic, "records": records }), write.args.json, |_| {
        format!("{records} {noun} written to {topic}\n")
    })
}

struct LineWriter<'a> {
    write: &'a WriteArgs,
    rules: TopicRules,
    producer: TopicProducer<'a>,
    /// Lines that the producer has got, or that have no record.
    accepted: u64,
    /// Those of them that are acknowledged.
    written: u64,
}

impl LineWriter<'_> {
    async fn add(&mut self, line: Bytes) -> anyhow::Result<()> {
        if self.accepted == 0 && may_mean_json(self.write, &line) {
            warn("each whole line becomes a value: --format json reads records, and --json only formats the summary");
        }
        if self.accepted == 0
            && self.write.format == Some(InputFormat::Json)
            && let Ok(first) = serde_json::from_slice::<serde_json::Value>(&line)
            && first["topic"].is_string()
        {
            warn(format!("the field topic is ignored: all records go to {}", self.write.topic));
        }
        let now = now_ms();
        let (record, partition) = match parse(self.write, line, now) {
            Ok(Some(parsed)) => parsed,
            Ok(None) => {
                self.accepted += 1;
                return Ok(());
            }
            Err(e) => return self.stop(e).await,
        };
        if let Some(reason) = self.rules.check_age(&record, now) {
            warn(format!("line {} {reason}", self.accepted + 1));
        }
        let is_doubtful = self.rules.may_reject(&record, now) || !self.producer.fits(&record, self.rules.recompresses);
        if is_doubtful {
            self.flush().await?;
        }
        if let Err(e) = self.producer.add(record, partition) {
            return self.stop(e).await;
        }
        self.accepted += 1;
        if is_doubtful { self.flush().await } else { Ok(()) }
    }

    /// Writes the lines before an invalid one.
    async fn stop(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        self.flush().await?;
        Err(error.context(self.stopped()))
    }

    async fn flush(&mut self) -> anyhow::Result<()> {
        let LineWriter { accepted, written, .. } = *self;
        if let Err(error) = self.producer.flush().await {
            let is_rejected = error.downcast_ref::<BrokerError>().is_some_and(|e| !e.code.is_retriable());
            return Err(error.context(if is_rejected && accepted == written + 1 {
                self.stopped()
            } else {
                format!("stopped after writing {written} lines, and perhaps some more up to line {accepted}")
            }));
        }
        self.written = accepted;
        Ok(())
    }

    fn stopped(&self) -> String {
        format!("stopped after writing {} lines: line {}", self.written, self.written + 1)
    }
}

/// For `read`, `--json` selects the format of the records.
fn may_mean_json(write: &WriteArgs, line: &[u8]) -> bool {
    let is_record = || matches!(json_record::decode(line, 0), Ok((_, Some(_))));
    write.format.is_none() && write.key_separator.is_none() && (write.args.json || is_record())
}

/// The record, and its partition if one is selected. `None` for a line that is skipped.
fn parse(write: &WriteArgs, line: Bytes, now: Timestamp) -> anyhow::Result<Option<(Record, Option<i32>)>> {
    let timestamp = write.timestamp.map_or(now, |time| time.timestamp(now));
    let plain =
        |key, value| (Record { offset_delta: 0, timestamp, key, value: Some(value), headers: Vec::new() }, None);
    let (mut record, named_partition) = match (write.format.unwrap_or(InputFormat::Value), &write.key_separator) {
        (InputFormat::Json, _) if line.trim_ascii().is_empty() => return Ok(None),
        (InputFormat::Json, _) => json_record::decode(&line, timestamp)?,
        (InputFormat::Value, None) => plain(None, line),
        (InputFormat::Value, Some(separator)) => {
            let at = line.windows(separator.len()).position(|window| window == separator.as_bytes());
            if at.is_none() && line.trim_ascii().is_empty() {
                return Ok(None);
            }
            let at = at.with_context(|| format!("there is no {separator:?} after a key"))?;
            plain(Some(line.slice(..at)), line.slice(at + separator.len()..))
        }
    };
    if LIKELY_SECONDS.contains(&record.timestamp) || record.timestamp > LIKELY_MAX {
        let when = if record.timestamp > LIKELY_MAX { "after the year 9999" } else { "in 1970" };
        UNIT_WARNING
            .call_once(|| eprintln!("warning: timestamps are in milliseconds, so {} is {when}", record.timestamp));
    }
    record.key = record.key.or_else(|| write.key.clone().map(Bytes::from));
    record.headers.extend(write.header.iter().cloned().map(|(key, value)| (key.into(), Some(value.into()))));
    ensure!(named_partition.is_some() || !write.keep_partitions, "--keep-partitions needs JSON with a partition");
    Ok(Some((record, if write.keep_partitions { named_partition } else { write.partition })))
}
