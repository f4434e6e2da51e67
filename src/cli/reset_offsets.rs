//! `milepost groups reset`: computes new offsets for a group, and commits them on request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    FindCoordinatorRequest, ListGroupsRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest,
};
use serde::Serialize;
use tokio::time::sleep;

use crate::cli::kafka_client::{KafkaClient, check_error, string};
use crate::cli::table::{optional, print_report, table};
use crate::config::{HostPort, ResetArgs, TopicSelection};
use crate::protocol::ErrorCode;
use crate::runtime;
use crate::types::Timestamp;

const FIND_COORDINATOR_VERSION: i16 = 3;
const LIST_GROUPS_VERSION: i16 = 5;
const LIST_OFFSETS_VERSION: i16 = 6;
const OFFSET_FETCH_VERSION: i16 = 7;
const OFFSET_COMMIT_VERSION: i16 = 8;
/// Special timestamps of ListOffsets.
const LATEST: Timestamp = -1;
const EARLIEST: Timestamp = -2;
/// A coordinator is elected and loaded within these attempts.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const EMPTY_STATE: &str = "Empty";

/// Offsets by topic and partition.
type Offsets = BTreeMap<(String, i32), i64>;
/// Partitions by topic.
type Partitions = BTreeMap<String, BTreeSet<i32>>;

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
    offsets: Offsets,
}

pub(super) async fn reset(reset: &ResetArgs) -> anyhow::Result<()> {
    let ResetArgs { group: id, args, .. } = reset;
    let client = KafkaClient::new(&args.bootstrap, &args.security)?;
    let (address, _) = client.metadata(&[]).await?;
    let group = read_group(&client, &address, id).await.with_context(|| format!("cannot read group {id:?}"))?;
    let mut partitions = Partitions::new();
    if reset.topics.is_empty() {
        ensure!(group.state.is_some(), "group {id:?} does not exist; with --topic it is created");
        ensure!(!group.offsets.is_empty(), "group {id:?} has no committed offsets: set --topic");
        for (topic, index) in group.offsets.keys() {
            partitions.entry(topic.clone()).or_default().insert(*index);
        }
    }
    for selection in &reset.topics {
        let selected = select_partitions(&client, &address, selection).await?;
        partitions.entry(selection.topic.clone()).or_default().extend(selected);
    }
    let partitions = plan(&client, &address, reset, &partitions, &group.offsets).await?;
    if reset.execute {
        let committing = commit(&client, &group, id, &partitions);
        committing.await.with_context(|| format!("cannot reset group {id:?}"))?;
    }
    let report = ResetReport { group: id, state: group.state, executed: reset.execute, partitions };
    print_report(&report, args.json, format_report)
}

async fn read_group(client: &KafkaClient, address: &HostPort, id: &str) -> anyhow::Result<Group> {
    let retriable =
        [ErrorCode::CoordinatorLoadInProgress, ErrorCode::CoordinatorNotAvailable, ErrorCode::NotCoordinator];
    let mut attempts = 0;
    loop {
        attempts += 1;
        match try_read_group(client, address, id).await? {
            Ok(group) => return Ok(group),
            Err(code) if attempts < ATTEMPTS_MAX && retriable.map(ErrorCode::code).contains(&code) => {
                sleep(RETRY_PAUSE).await;
            }
            Err(code) => check_error(code, None)?,
        }
    }
}

/// The inner error is the error code of a response.
async fn try_read_group(client: &KafkaClient, address: &HostPort, id: &str) -> anyhow::Result<Result<Group, i16>> {
    let request = FindCoordinatorRequest::default().with_key(string(id));
    let found = client.send(address, FIND_COORDINATOR_VERSION, &request).await?;
    if found.error_code != 0 {
        return Ok(Err(found.error_code));
    }
    let coordinator = HostPort { host: found.host.to_string(), port: found.port as u16 };
    // Unlike DescribeGroups, this returns the state of groups of every type.
    let listed = client.send(&coordinator, LIST_GROUPS_VERSION, &ListGroupsRequest::default()).await?;
    let request = OffsetFetchRequest::default().with_group_id(string(id).into()).with_topics(None);
    let fetched = client.send(&coordinator, OFFSET_FETCH_VERSION, &request).await?;
    if let Some(code) = [listed.error_code, fetched.error_code].into_iter().find(|code| *code != 0) {
        return Ok(Err(code));
    }
    let listing = listed.groups.iter().find(|group| group.group_id.as_str() == id);
    let is_share_group = listing.is_some_and(|group| group.group_type.as_str() == "share");
    ensure!(!is_share_group, "it is a share group: use kafka-share-groups --reset-offsets");
    let offsets = fetched.topics.iter().flat_map(|topic| {
        let committed = topic.partitions.iter().filter(|partition| partition.committed_offset >= 0);
        committed.map(|partition| ((topic.name.to_string(), partition.partition_index), partition.committed_offset))
    });
    Ok(Ok(Group { coordinator, state: listing.map(|group| group.group_state.to_string()), offsets: offsets.collect() }))
}

async fn select_partitions(
    client: &KafkaClient,
    address: &HostPort,
    selection: &TopicSelection,
) -> anyhow::Result<Vec<i32>> {
    let name = &selection.topic;
    let topic = client.metadata_from(address, &[name]).await?.topics.pop().context("the broker returned no topic")?;
    ensure!(topic.error_code != ErrorCode::UnknownTopicOrPartition.code(), "topic {name:?} does not exist");
    check_error(topic.error_code, None).with_context(|| format!("topic {name:?}"))?;
    let existing = 0..topic.partitions.len() as i32;
    let selected = selection.partitions.clone().unwrap_or_else(|| existing.clone().collect());
    if let Some(missing) = selected.iter().find(|index| !existing.contains(index)) {
        bail!("topic {name:?} has no partition {missing}");
    }
    Ok(selected)
}

async fn plan(
    client: &KafkaClient,
    address: &HostPort,
    reset: &ResetArgs,
    partitions: &Partitions,
    committed: &Offsets,
) -> anyhow::Result<Vec<PartitionReset>> {
    // The ends are read first: a record that arrives before the search by time is not skipped.
    let ends = list_offsets(client, address, partitions, LATEST).await?;
    let timestamp = reset.to_time.map_or(EARLIEST, |time| time.timestamp(runtime::now_ms()));
    let found = list_offsets(client, address, partitions, timestamp).await?;
    let resets = ends.into_iter().map(|(key, end)| {
        // -1 if no record is that new.
        let found = found.get(&key).copied().filter(|offset| *offset >= 0).unwrap_or(end);
        let new_offset = match reset.to_offset {
            Some(offset) => offset.min(end).max(found),
            None if reset.to_latest => end,
            None => found,
        };
        let committed_offset = committed.get(&key).copied();
        let (topic, partition) = key;
        PartitionReset {
            topic,
            partition,
            committed_offset,
            new_offset,
            new_lag: end.saturating_sub(new_offset).max(0),
        }
    });
    Ok(resets.collect())
}

/// Any broker serves any partition.
async fn list_offsets(
    client: &KafkaClient,
    address: &HostPort,
    partitions: &Partitions,
    timestamp: Timestamp,
) -> anyhow::Result<Offsets> {
    let partition =
        |index: &i32| ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(timestamp);
    let topics = partitions.iter().map(|(name, indexes)| {
        ListOffsetsTopic::default()
            .with_name(string(name).into())
            .with_partitions(indexes.iter().map(partition).collect())
    });
    let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(topics.collect());
    let mut offsets = Offsets::new();
    for topic in client.send(address, LIST_OFFSETS_VERSION, &request).await?.topics {
        let name = topic.name.as_str();
        for partition in &topic.partitions {
            let index = partition.partition_index;
            check_error(partition.error_code, None).with_context(|| format!("no offset of {name}:{index}"))?;
            offsets.insert((name.to_owned(), index), partition.offset);
        }
    }
    Ok(offsets)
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
    let response = client.send(&group.coordinator, OFFSET_COMMIT_VERSION, &request).await?;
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
