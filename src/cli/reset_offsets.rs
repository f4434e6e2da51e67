//! `milepost groups reset`: computes new offsets for a group, and commits them on request.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{ListGroupsRequest, OffsetCommitRequest, OffsetFetchRequest};
use serde::Serialize;

use crate::cli::any_broker::{AnyBroker, Coordinator};
use crate::cli::kafka_client::{KafkaClient, check_error, string};
use crate::cli::partitions::{Offsets, Partitions};
use crate::cli::table::{optional, print_report, table};
use crate::cli::undated::Older;
use crate::config::record_args::Isolation;
use crate::config::{HostPort, ResetArgs, TopicSelection};
use crate::protocol::ErrorCode;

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
struct PartitionReset {
    topic: String,
    partition: i32,
    committed_offset: Option<i64>,
    new_offset: i64,
    new_lag: i64,
}

/// A group according to its coordinator.
struct Group {
    coordinator: HostPort,
    state: Option<String>,
    /// By topic.
    offsets: BTreeMap<String, Offsets>,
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
        partitions.extend(plan(&broker, reset, selection, &group).await?);
    }
    partitions.sort_by_key(|reset| (reset.topic.clone(), reset.partition));
    partitions.dedup_by_key(|reset| (reset.topic.clone(), reset.partition));
    if reset.execute {
        let committing = commit(&broker.client, &group, id, &partitions);
        committing.await.with_context(|| format!("cannot reset group {id:?}"))?;
    }
    let report = ResetReport { group: id, state: group.state, executed: reset.execute, partitions };
    print_report(&report, args.json, format_report)
}

async fn read_group(broker: &AnyBroker, id: &str) -> anyhow::Result<Group> {
    let (client, coordinator) = (&broker.client, broker.coordinator(Coordinator::Group, id).await?);
    // Unlike DescribeGroups, this returns the state of groups of every type.
    let listed = client.send(&coordinator, &ListGroupsRequest::default()).await?;
    let request = OffsetFetchRequest::default().with_group_id(string(id).into()).with_topics(None);
    let fetched = client.send(&coordinator, &request).await?;
    check_error(listed.error_code, None).and(check_error(fetched.error_code, None))?;
    let listing = listed.groups.iter().find(|group| group.group_id.as_str() == id);
    let is_share_group = listing.is_some_and(|group| group.group_type.as_str() == "share");
    ensure!(!is_share_group, "it is a share group: use kafka-share-groups --reset-offsets");
    let offsets = fetched.topics.iter().map(|topic| {
        let offsets = topic.partitions.iter().map(|partition| (partition.partition_index, partition.committed_offset));
        (topic.name.to_string(), offsets.filter(|(_, offset)| *offset >= 0).collect::<Offsets>())
    });
    let offsets = offsets.filter(|(_, offsets)| !offsets.is_empty()).collect();
    Ok(Group { coordinator, state: listing.map(|group| group.group_state.to_string()), offsets })
}

async fn plan(
    broker: &AnyBroker,
    reset: &ResetArgs,
    selection: &TopicSelection,
    group: &Group,
) -> anyhow::Result<Vec<PartitionReset>> {
    let partitions = Partitions::select(broker, selection).await?;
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
            topic: selection.topic.clone(),
            partition,
            committed_offset: group.offsets.get(&selection.topic).and_then(|offsets| offsets.get(&partition)).copied(),
            new_offset,
            new_lag: end.saturating_sub(new_offset).max(0),
        }
    });
    Ok(resets.collect())
}

async fn commit(client: &KafkaClient, group: &Group, id: &str, resets: &[PartitionReset]) -> anyhow::Result<()> {
    const HAS_MEMBERS: &str = "it has members: stop its consumers first";
    ensure!(group.state.as_deref().is_none_or(|state| state == EMPTY_STATE), HAS_MEMBERS);
    let partition = |reset: &PartitionReset| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(reset.partition)
            .with_committed_offset(reset.new_offset)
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
