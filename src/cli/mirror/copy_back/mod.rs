//! `milepost mirror copy-back`: gives the source the records that clients have written since the promotion, and the offsets
//! of their groups.
//!
//! - **Promises**: after an interruption, the same command continues without duplicates. It checks all topics before it
//!   demotes one, and again before it writes.
//! - **Never**: writes after records of the source that the local topic lacks.
//! - **Limits**: one batch of each of [`CONCURRENT_PARTITIONS`] partitions is in flight.

mod checks;
mod groups;
mod records;
mod translation;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use groups::Group;
use milepost_admin::mirror::{MirrorRequest, TopicState};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use super::compare::{compare, print_warnings};
use super::logs::{Clusters, TopicPair};
use super::promote::{demote_named, print_waiting};
use super::requests::change;
use super::{counted, lines};
use crate::mirror::args::TopicsAtSource;
use crate::table::print_report;
pub(super) use records::producer_id;

const CONCURRENT_PARTITIONS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default, Serialize)]
struct TopicResult {
    topic: String,
    /// Otherwise only group offsets are copied.
    was_promoted: bool,
    records_written: u64,
    /// An earlier run has written them.
    records_found: u64,
    partitions: i32,
    partitions_with_equal_offsets: usize,
    groups_set: BTreeSet<String>,
    /// They have members in one of the clusters, or are share groups that the source refuses.
    groups_not_set: BTreeSet<String>,
}

pub(super) async fn copy_back(args: TopicsAtSource) -> anyhow::Result<()> {
    let (clusters, json) = (Clusters::connect(&args).await?, args.selected.args.json);
    let mut pairs = select(&clusters, &args).await?;
    checks::check(&clusters, &pairs).await.context("nothing was changed")?;
    let writable = pairs.iter().filter(|pair| was_promoted(pair) && pair.report.state != TopicState::ReadOnly);
    let writable: Vec<String> = writable.map(|pair| pair.report.name.clone()).collect();
    if !writable.is_empty() {
        demote_named(&clusters.local, &args.selected.name, &writable, json).await?;
        // Until now, partitions could be added, and records could be written, cleaned and deleted.
        pairs = select(&clusters, &args).await?;
    }
    for pair in pairs.iter().filter(|pair| was_promoted(pair)) {
        let name = &pair.report.name;
        ensure!(pair.report.state == TopicState::ReadOnly, "{name} was promoted meanwhile: repeat the command");
        wait_for_transactions(pair, json).await?;
    }
    if !writable.is_empty() {
        let undo = "nothing was written, but the topics are read-only until `milepost mirror promote --force`";
        checks::check(&clusters, &pairs).await.context(undo)?;
    }
    let (mut groups, mut results) = (groups::read(&clusters.local, &pairs).await?, Vec::new());
    let repeat = "the command has stopped, and can be repeated";
    groups::keep_local_commits(&clusters, &pairs, &mut groups).await.context(repeat)?;
    for pair in &pairs {
        results.push(copy_records(pair, &mut groups).await.context(repeat)?);
    }
    for group in &groups {
        let obstacle = groups::commit(&clusters.source, group).await.context(repeat)?;
        let is_set = obstacle.is_none();
        if let Some(obstacle) = obstacle {
            eprint!("{}", lines([format!("warning: group {:?} is not set: {obstacle}", group.id)]));
        }
        for result in results.iter_mut().filter(|result| group.offsets.contains_key(&result.topic)) {
            if is_set && !result.was_promoted {
                let request = MirrorRequest::ReturnGroup { group: group.id.clone(), topic: result.topic.clone() };
                if let Err(e) = change::<Vec<String>>(&clusters.local, &request).await {
                    print_warnings(&[format!("the mirror does not follow group {:?} again: {e:#}", group.id)]);
                }
            }
            let listed = if is_set { &mut result.groups_set } else { &mut result.groups_not_set };
            listed.insert(group.id.clone());
        }
    }
    print_report(&json!({ "topics": results }), json, |_| lines(results.iter().map(format_result)))?;
    let is_complete = !groups.iter().any(|group| group.has_members);
    ensure!(is_complete, "groups have members in this cluster: stop them, and repeat the command");
    Ok(())
}

/// With the groups that are local now. The report has those of the last poll, and none of a paused mirror.
async fn select<'a>(clusters: &'a Clusters, args: &TopicsAtSource) -> anyhow::Result<Vec<TopicPair<'a>>> {
    let mut pairs = clusters.select(args).await?;
    if pairs.iter().all(was_promoted) {
        return Ok(pairs);
    }
    let mut comparison = compare(&clusters.local, &args.selected.name, &args.selected.topics).await;
    if comparison.groups.is_empty() {
        print_warnings(&comparison.unknown);
    }
    for TopicPair { report, .. } in pairs.iter_mut().filter(|pair| !was_promoted(pair)) {
        if report.state == TopicState::Failed {
            print_warnings(&[format!("no group is set in {}: it has failed, so the logs may differ", report.name)]);
        } else if let Some(groups) = comparison.groups.remove(&report.name) {
            report.groups = groups;
        }
    }
    Ok(pairs)
}

fn was_promoted(pair: &TopicPair) -> bool {
    !pair.report.end_offsets.is_empty()
}

/// No transaction can begin in a demoted topic, and each open one ends with its timeout.
async fn wait_for_transactions(pair: &TopicPair<'_>, json: bool) -> anyhow::Result<()> {
    for index in 0..pair.copy.partitions {
        let mut is_printed = false;
        while pair.copy.last_stable_offset(index).await? < pair.copy.high_watermark(index).await? {
            if !std::mem::replace(&mut is_printed, true) {
                print_waiting([&format!("a transaction is open in {}", pair.copy.subject(index))], json)?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Also translates the offsets of the groups in this topic.
async fn copy_records(pair: &TopicPair<'_>, groups: &mut [Group]) -> anyhow::Result<TopicResult> {
    let (topic, partitions) = (&pair.report.name, pair.copy.partitions);
    let mut result = TopicResult { topic: topic.clone(), partitions, ..TopicResult::default() };
    if !was_promoted(pair) {
        return Ok(result);
    }
    let copy_one = |index| {
        let committed = groups.iter().filter_map(|group| Some(group.offsets.get(topic)?.get(&index)?.offset));
        records::copy(pair, index, committed.collect())
    };
    let copied = pair.for_partitions(partitions, CONCURRENT_PARTITIONS, copy_one).await?;
    for (index, records::Copied { translation, found }) in (0..).zip(copied) {
        for committed in groups.iter_mut().filter_map(|group| group.offsets.get_mut(topic)?.get_mut(&index)) {
            committed.offset = translation.at_source(committed.offset);
        }
        result.records_found += found;
        result.records_written += translation.record_count() - found;
        result.partitions_with_equal_offsets += usize::from(translation.has_equal_offsets);
    }
    Ok(TopicResult { was_promoted: true, ..result })
}

fn format_result(result: &TopicResult) -> String {
    let TopicResult { topic, records_found: found, partitions, partitions_with_equal_offsets: equal, .. } = result;
    let groups = counted(result.groups_set.len() as u64, "group");
    if !result.was_promoted {
        return format!("{topic}: not promoted; {groups} set");
    }
    let records = counted(result.records_written, "record");
    let earlier = if *found > 0 { format!(" after {found} of an earlier run") } else { String::new() };
    format!(
        "{topic}: read-only; {records} written{earlier}; offsets equal in {equal} of {partitions} partitions; \
         {groups} set"
    )
}
