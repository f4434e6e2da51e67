//! `milepost mirror verify`: compares copies with their sources, in the offsets that both have.
//!
//! Both logs may be written, cleaned and trimmed meanwhile.

mod batches;
mod keys;

use std::ops::Range;

use anyhow::{Context, bail, ensure};
use milepost_types::Offset;
use serde::Serialize;
use serde_json::json;

use super::compare::{compare, print_comparison, warnings};
use super::copy_back::producer_id;
use super::logs::{Clusters, TopicPair};
use super::scan::RecordScan;
use super::{counted, lines};
use crate::mirror::args::TopicsAtSource;
use crate::table::print_report;

const CONCURRENT_PARTITIONS: usize = 4;

#[derive(Serialize)]
struct TopicResult {
    topic: String,
    /// What was compared: `batches` or `keys`.
    unit: &'static str,
    equal: u64,
    /// Offsets of the source outside of the common range.
    offsets_not_compared: u64,
}

/// The result for a range without a difference.
struct Compared {
    count: u64,
    /// After the start of the range, if records were deleted meanwhile.
    start: Offset,
}

#[derive(Default)]
struct PartitionResult {
    equal: u64,
    offsets_compared: u64,
    offsets_not_compared: u64,
    /// The first record of the source is one that `copy-back` has written.
    is_copied_back: bool,
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("difference at offset {0}: {1}")]
struct Difference(Offset, &'static str);

pub(super) async fn verify(args: TopicsAtSource, is_strict: bool) -> anyhow::Result<()> {
    let (clusters, json) = (Clusters::connect(&args).await?, args.selected.args.json);
    let mut results = Vec::new();
    let pairs = clusters.select(&args).await?;
    for pair in &pairs {
        let result = verify_topic(pair).await?;
        let TopicResult { topic, unit, equal, offsets_not_compared } = &result;
        if !json {
            print_report(&(), false, |()| lines([format!("{topic}: {equal} {unit} are equal")]))?;
        }
        if *offsets_not_compared > 0 {
            let offsets = counted(*offsets_not_compared, "offset");
            let note = format!("note: {topic}: not compared: {offsets} of the source, outside the common range");
            eprint!("{}", lines([note]));
        }
        results.push(result);
    }
    let comparison = compare(&clusters.local, &args.selected.name, &args.selected.topics).await;
    let warnings = warnings(comparison, pairs.iter().map(|pair| &pair.report));
    print_comparison(&warnings);
    print_report(&json!({ "topics": results, "warnings": warnings }), json, |_| String::new())?;
    ensure!(!is_strict || warnings.is_empty(), "the records are equal, but --strict allows no warning");
    Ok(())
}

async fn verify_topic(pair: &TopicPair<'_>) -> anyhow::Result<TopicResult> {
    let topic = pair.report.name.clone();
    let by_key = pair.source.is_compacted() || pair.copy.is_compacted();
    let verify_one = |index| verify_partition(pair, index, by_key);
    let results = pair.for_partitions(pair.source.partitions, CONCURRENT_PARTITIONS, verify_one).await?;
    let sum = |field: fn(&PartitionResult) -> u64| results.iter().map(field).fold(0, u64::saturating_add);
    let (equal, offsets_not_compared) = (sum(|result| result.equal), sum(|result| result.offsets_not_compared));
    let is_copied_back = results.iter().any(|result| result.is_copied_back);
    ensure!(
        is_copied_back || equal > 0 || sum(|result| result.offsets_compared) > 0 || offsets_not_compared == 0,
        "{topic} is not verified: the copy has none of the source's records"
    );
    let unit = if by_key { "keys" } else { "batches" };
    Ok(TopicResult { topic, unit, equal, offsets_not_compared })
}

async fn verify_partition(pair: &TopicPair<'_>, index: i32, by_key: bool) -> anyhow::Result<PartitionResult> {
    let TopicPair { report, source, copy } = pair;
    let subject = copy.subject(index);
    let copied_end = match report.end_offsets.get(index as usize) {
        None if report.end_offsets.is_empty() => Offset::MAX,
        end => end.copied().unwrap_or(Offset(0)),
    };
    // Before the offsets of the source, which can then only be higher.
    let local = if index < copy.partitions {
        copy.start(index).await?..copy.last_stable_offset(index).await?.min(copied_end)
    } else {
        Offset(0)..Offset(0)
    };
    let stable = source.start(index).await?..source.last_stable_offset(index).await?.min(copied_end);
    let source_end = source.high_watermark(index).await?;
    if local.end > source_end {
        return Err(Difference(source_end, "the source's log ends before the copy")).context(subject);
    }
    let mut common = local.start.max(stable.start)..local.end.min(stable.end);
    let compared = if by_key {
        keys::compare(pair, index, common.clone()).await
    } else {
        batches::compare(pair, index, common.clone()).await
    };
    let Compared { count, start } =
        compared.map_err(|e| if e.is::<Difference>() { e.context(subject.clone()) } else { e })?;
    common.start = start;
    // After a forced promotion, or because they were copied back.
    let has_only_later = copied_end <= stable.start;
    let is_copied_back = has_only_later && {
        let mut later = RecordScan::new(source, index, stable.start..source.last_stable_offset(index).await?);
        later.next().await?.is_some_and(|first| first.header.producer.id == producer_id(pair))
    };
    let expected = if has_only_later { stable.start..source_end } else { stable.clone() };
    if count == 0 && common.is_empty() && !expected.is_empty() && !is_copied_back {
        let Range { start, end } = expected;
        bail!("{subject} is not verified: the copy has none of the source's offsets {start} to {}", end - 1);
    }
    let (offsets_compared, all) = (length(common), length(stable.start..source_end));
    let offsets_not_compared = all.saturating_sub(offsets_compared);
    Ok(PartitionResult { equal: count, offsets_compared, offsets_not_compared, is_copied_back })
}

fn length(range: Range<Offset>) -> u64 {
    (range.end - range.start).max(0) as u64
}
