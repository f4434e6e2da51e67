//! `milepost groups reset`: computes new offsets for a group, and commits them on request.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{ListGroupsRequest, OffsetCommitRequest, OffsetFetchRequest};
use milepost_base::config::{HostPort, PointInTime};
use milepost_wire::protocol::ErrorCode;
use serde::Serialize;

use crate::any_broker::{AnyBroker, Coordinator};
use crate::args::{ChangeArgs, Isolation, TopicSelection};
use crate::kafka_client::{KafkaClient, check_error, string};
use crate::partitions::{Offsets, Partitions};
use crate::share_offsets;
use crate::table::{optional, print_report, table};
use crate::topic_names::TopicNames;
use crate::undated::Older;
use crate::undo::UndoPoint;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub struct ResetArgs {
    pub group: String,
    /// Topics as in a,b or 'shop-.*', or partitions as in orders:0,3. May be repeated [default: all partitions for which
    /// the group has an offset]
    #[arg(long = "topic", value_name = "TOPIC[:PARTITIONS]")]
    pub topics: Vec<TopicSelection>,
    /// To the first record that has not been deleted
    #[arg(long, group = "target")]
    pub to_earliest: bool,
    /// To the end of each partition
    #[arg(long, group = "target")]
    pub to_latest: bool,
    /// To this offset, or to the nearest one that the partition has
    #[arg(long, group = "target", value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    pub to_offset: Option<i64>,
    /// To the first record at or after a time (2026-03-01T08:00:00Z), a date, or a duration before now (90min)
    #[arg(long, group = "target", value_name = "TIME")]
    pub to_time: Option<PointInTime>,
    /// Commit the new offsets
    #[arg(long)]
    pub execute: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

const EMPTY_STATE: &str = "Empty";

#[derive(Serialize)]
struct ResetReport<'a> {
    group: &'a str,
    /// `None` if the group does not exist yet.
    state: Option<String>,
    executed: bool,
    partitions: Vec<PartitionReset>,
}

#[derive(Serialize)]
pub(super) struct PartitionReset {
    pub topic: String,
    pub partition: i32,
    pub committed_offset: Option<i64>,
    pub new_offset: i64,
    pub new_lag: i64,
    #[serde(skip)]
    pub metadata: String,
}

/// A group according to its coordinator.
pub(super) struct Group {
    coordinator: HostPort,
    pub state: Option<String>,
    pub is_share_group: bool,
    /// By topic.
    pub offsets: BTreeMap<String, Offsets>,
}

impl Group {
    /// The topic and the index of each partition with an offset.
    pub fn partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        self.offsets.iter().flat_map(|(topic, offsets)| offsets.keys().map(move |index| (topic.as_str(), *index)))
    }

    /// The flags with which `groups restore` sets only these partitions, as far as they have an offset now.
    pub fn restore_flags(&self, changed: &BTreeSet<(&str, i32)>) -> Vec<String> {
        if self.partitions().all(|partition| changed.contains(&partition)) {
            return Vec::new();
        }
        let flags = self.offsets.iter().filter_map(|(topic, offsets)| {
            let indexes = offsets.keys().filter(|index| changed.contains(&(topic.as_str(), **index)));
            match Vec::from_iter(indexes.map(i32::to_string)) {
                indexes if indexes.is_empty() => None,
                indexes if indexes.len() == offsets.len() => Some(format!("--topic={topic}")),
                indexes => Some(format!("--topic={topic}:{}", indexes.join(","))),
            }
        });
        flags.collect()
    }
}

pub(super) async fn reset(reset: &ResetArgs) -> anyhow::Result<()> {
    let ResetArgs { group: id, args, .. } = reset;
    let broker = AnyBroker::connect(args).await?;
    let group = broker.retry(|| read_group(&broker, id)).await.with_context(|| format!("cannot read group {id:?}"))?;
    let mut selections = reset.topics.clone();
    if reset.topics.is_empty() {
        ensure!(group.state.is_some(), "group {id:?} does not exist; with --topic it is created");
        ensure!(!group.offsets.is_empty(), "group {id:?} has no committed offsets: set --topic");
        for (topic, offsets) in &group.offsets {
            selections
                .push(TopicSelection { topic: topic.clone(), partitions: Some(offsets.keys().copied().collect()) });
        }
    }
    let mut partitions = Vec::new();
    for selection in &selections {
        if reset.execute {
            TopicNames::parse(&selection.topic)?.refuse_empty_prefix()?;
        }
        for selected in Partitions::select_all(&broker, selection).await? {
            partitions.extend(plan(&broker, reset, &selected, &group).await?);
        }
    }
    partitions.sort_by_key(|reset| (reset.topic.clone(), reset.partition));
    partitions.dedup_by_key(|reset| (reset.topic.clone(), reset.partition));
    apply(&broker, id, group, partitions, reset.execute, args.json).await
}

/// Prints the new offsets, and commits them with `execute`. Those of a topic must be adjacent.
pub(super) async fn apply(
    broker: &AnyBroker,
    id: &str,
    group: Group,
    partitions: Vec<PartitionReset>,
    execute: bool,
    json: bool,
) -> anyhow::Result<()> {
    let replaces = execute && partitions.iter().any(|reset| reset.committed_offset.is_some());
    let point = if replaces { UndoPoint::before_change(broker).await } else { UndoPoint::default() };
    if execute {
        let committing = commit(&broker.client, &group, id, &partitions);
        committing.await.with_context(|| format!("cannot reset group {id:?}"))?;
    }
    let flags = group.restore_flags(&partitions.iter().map(|of| (of.topic.as_str(), of.partition)).collect());
    let report = ResetReport { group: id, state: group.state, executed: execute, partitions };
    print_report(&report, json, format_report).inspect(|()| point.hint_at_group(id, &flags))
}

pub(super) async fn read_group(broker: &AnyBroker, id: &str) -> anyhow::Result<Group> {
    let (client, coordinator) = (&broker.client, broker.coordinator(Coordinator::Group, id).await?);
    // Unlike DescribeGroups, this returns the state of groups of every type.
    let listed = client.send(&coordinator, &ListGroupsRequest::default()).await?;
    check_error(listed.error_code, None)?;
    let listing = listed.groups.iter().find(|group| group.group_id.as_str() == id);
    let state = listing.map(|group| group.group_state.to_string());
    if listing.is_some_and(|group| group.group_type.as_str() == "share") {
        let offsets = share_offsets::read(client, &coordinator, id).await?;
        return Ok(Group { coordinator, state, is_share_group: true, offsets });
    }
    let request = OffsetFetchRequest::default().with_group_id(string(id).into()).with_topics(None);
    let fetched = client.send(&coordinator, &request).await?;
    check_error(fetched.error_code, None)?;
    let offsets = fetched.topics.iter().map(|topic| {
        let offsets = topic.partitions.iter().map(|partition| (partition.partition_index, partition.committed_offset));
        (topic.name.to_string(), offsets.filter(|(_, offset)| *offset >= 0).collect::<Offsets>())
    });
    let offsets = offsets.filter(|(_, offsets)| !offsets.is_empty()).collect();
    Ok(Group { coordinator, state, is_share_group: false, offsets })
}

async fn plan(
    broker: &AnyBroker,
    reset: &ResetArgs,
    partitions: &Partitions,
    group: &Group,
) -> anyhow::Result<Vec<PartitionReset>> {
    let ends = partitions.ends(broker, Isolation::ReadUncommitted).await?;
    let found = match reset.to_time {
        Some(time) => partitions.after_older(broker, time, &ends, Older::Skip).await?,
        None => partitions.starts(broker).await?,
    };
    let resets = ends.into_iter().map(|(partition, end)| {
        let new_offset = match reset.to_offset {
            Some(offset) => offset.min(end).max(found[&partition]),
            None if reset.to_latest => end,
            None => found[&partition],
        };
        PartitionReset {
            topic: partitions.topic.clone(),
            partition,
            committed_offset: group.offsets.get(&partitions.topic).and_then(|offsets| offsets.get(&partition)).copied(),
            new_offset,
            new_lag: end.saturating_sub(new_offset).max(0),
            metadata: String::new(),
        }
    });
    Ok(resets.collect())
}

async fn commit(client: &KafkaClient, group: &Group, id: &str, resets: &[PartitionReset]) -> anyhow::Result<()> {
    const HAS_MEMBERS: &str = "it has members: stop its consumers first";
    ensure!(group.state.as_deref().is_none_or(|state| state == EMPTY_STATE), HAS_MEMBERS);
    if group.is_share_group {
        let starts = Vec::from_iter(resets.iter().map(|of| (of.topic.as_str(), of.partition, of.new_offset)));
        return share_offsets::set(client, &group.coordinator, id, &starts).await;
    }
    let partition = |reset: &PartitionReset| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(reset.partition)
            .with_committed_offset(reset.new_offset)
            .with_committed_metadata(Some(string(&reset.metadata)))
    };
    let topics = resets.chunk_by(|a, b| a.topic == b.topic).map(|resets| {
        let topic = OffsetCommitRequestTopic::default().with_name(string(&resets[0].topic).into());
        topic.with_partitions(resets.iter().map(partition).collect())
    });
    let request = OffsetCommitRequest::default()
        .with_group_id(string(id).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics.collect());
    let response = client.send(&group.coordinator, &request).await?;
    let results = response.topics.iter().flat_map(|topic| topic.partitions.iter().map(|result| (&topic.name, result)));
    let failed: Vec<_> = results.filter(|(_, result)| result.error_code != 0).collect();
    let Some((topic, first)) = failed.first() else { return Ok(()) };
    // A member has joined in the meantime.
    ensure!(first.error_code != ErrorCode::UnknownMemberId.code(), HAS_MEMBERS);
    check_error(first.error_code, None).with_context(|| {
        let first = format!("{}:{}", topic.as_str(), first.partition_index);
        format!("{} of {} offsets were not committed, such as that of {first}", failed.len(), resets.len())
    })
}

fn format_report(report: &ResetReport) -> String {
    let rows = report.partitions.iter().map(|reset| {
        vec![
            reset.topic.clone(),
            reset.partition.to_string(),
            optional(reset.committed_offset),
            reset.new_offset.to_string(),
            reset.new_lag.to_string(),
        ]
    });
    let result = match report.state.as_deref() {
        _ if report.executed => "the new offsets are committed",
        None => "nothing was changed: --execute creates the group with the new offsets",
        Some(EMPTY_STATE) => "nothing was changed: --execute commits the new offsets",
        Some(_) => "nothing was changed: stop the consumers of the group, then --execute commits the new offsets",
    };
    format!("{}\n{result}\n", table(&["TOPIC", "PARTITION", "COMMITTED", "NEW", "NEW LAG"], &rows.collect::<Vec<_>>()))
}
