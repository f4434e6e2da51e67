//! Records without a timestamp, which a search by time never finds. As for retention, they are known to be older than a time
//! only if an older record follows them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use kafka_protocol::ResponseError::TopicAuthorizationFailed;
use milepost_reader::{Isolation, Position, ReadError, Reader, ReaderConfig};

use crate::any_broker::AnyBroker;
use crate::partitions::{Offsets, Partitions};

/// The search reads one offset, and then this many times more in each step.
const GROWTH: i64 = 16;
const RETRY_TIME: Duration = Duration::from_secs(10);

/// What a command does with the records before a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Older {
    Skip,
    Delete,
}

/// Moves each result of a search by time before the records without timestamps that directly precede it, with a warning.
///
/// # Errors
/// For [`Older::Delete`], the records cannot be read.
pub(super) async fn keep_undated(
    broker: &AnyBroker,
    partitions: &Partitions,
    found: Offsets,
    older: Older,
) -> anyhow::Result<Offsets> {
    let topic = &partitions.topic;
    let mut config = ReaderConfig::default();
    config.reads_directly = false;
    config.retry_time = RETRY_TIME;
    let reader = broker.reader(config);
    let starts = partitions.starts(broker).await?;
    let mut kept = found.clone();
    if let Err(e) = search_backwards(&reader, topic, &starts, &mut kept).await {
        let is_denied = matches!(e.downcast_ref(), Some(ReadError::Refused { source, .. }) if source.code == TopicAuthorizationFailed);
        let e = e.context("it is unknown whether the records before that time have timestamps");
        if older == Older::Delete {
            let remedy = if is_denied { "--to-time needs Read on the topic" } else { "try again" };
            return Err(e.context(format!("nothing was deleted: {remedy}; or use --to-offset")));
        }
        eprintln!("warning: {e:#}");
        if is_denied {
            keep_wholly_undated(&reader, topic, &starts, &mut kept, found.keys().copied().collect()).await?;
        }
    }
    for (index, first) in kept.iter().filter(|(index, first)| **first < found[*index]) {
        let last = found[index] - 1;
        eprintln!("warning: offsets {first} to {last} of {topic}:{index} have no timestamps, and count as newer");
    }
    Ok(kept)
}

async fn search_backwards(reader: &Reader, name: &str, starts: &Offsets, kept: &mut Offsets) -> anyhow::Result<()> {
    let topic = reader.topic(name).await?;
    let mut unread: BTreeMap<i32, Range<i64>> = kept.iter().map(|(index, end)| (*index, starts[index]..*end)).collect();
    let mut step = 1i64;
    loop {
        unread.retain(|index, range| !range.is_empty() && range.start < kept[index]);
        if unread.is_empty() {
            return Ok(());
        }
        let ranges = unread.iter_mut().map(|(index, range)| {
            let last = range.start.max(range.end - step)..range.end;
            range.end = last.start;
            (*index, last)
        });
        let mut reading = reader.read(&topic, ranges.collect::<Vec<_>>(), Isolation::ReadUncommitted);
        let mut undated_from = Offsets::new();
        while let Some(chunks) = reading.next().await? {
            for (index, record) in chunks.iter().flat_map(|of| of.records().map(|record| (of.partition, record))) {
                let record = record?;
                if record.timestamp < 0 {
                    undated_from.entry(index).or_insert(record.offset);
                } else {
                    undated_from.remove(&index);
                    unread.remove(&index);
                }
            }
        }
        kept.extend(&undated_from);
        keep_wholly_undated(reader, name, starts, kept, undated_from.into_keys().collect()).await?;
        step = step.saturating_mul(GROWTH);
    }
}

/// Keeps all of those partitions in which no earlier record has a timestamp. This reads no records.
async fn keep_wholly_undated(
    reader: &Reader,
    topic: &str,
    starts: &Offsets,
    kept: &mut Offsets,
    indexes: Vec<i32>,
) -> anyhow::Result<()> {
    if indexes.is_empty() {
        return Ok(());
    }
    for (index, first_dated) in reader.offsets(topic, indexes, Position::Time(0)).await? {
        if !(0..kept[&index]).contains(&first_dated) {
            kept.insert(index, starts[&index]);
        }
    }
    Ok(())
}
