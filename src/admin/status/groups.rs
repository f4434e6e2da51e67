//! Reports on groups and their lag.
//!
//! Committed offsets are read first, from the coordinators, and the ends of partitions afterwards. So a group that has
//! caught up never seems to be ahead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures::future::join_all;
use milepost_base::rpc;
use milepost_cluster::metadata::{CONSUMER_OFFSETS, RootState};
use milepost_coordinator::coordinator_partition;
use milepost_types::{BrokerId, Offset, Partition, ShardId};
use serde::{Deserialize, Serialize};

use crate::status::lag::{Lag, Lags, Position};
use crate::status::shard_groups::{GroupStatus, GroupsPage, GroupsRequest, MemberStatus};
use crate::status::{ClusterSnapshot, StatusError, encode};

/// No further page is requested when a list has this many committed offsets. Each takes about 200 B of memory.
const OFFSETS_MAX: usize = 1_000_000;
/// A group takes as much memory as this many offsets.
const OFFSETS_PER_GROUP: usize = 4;
const SHARE_GROUP_TYPE: &str = "share";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GroupList {
    /// Ordered by id.
    pub groups: Vec<GroupReport>,
    /// The groups that these shards coordinate are missing, and the lag in their partitions is unknown.
    pub unavailable_shards: BTreeSet<ShardId>,
    /// Groups are missing, because there are too many committed offsets.
    pub truncated: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GroupReport {
    pub group: String,
    /// `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub group_type: String,
    /// Such as `consumer` or `connect`. Empty for a group that only commits offsets.
    pub protocol_type: String,
    /// Kafka's name of the state.
    pub state: String,
    pub coordinator: Option<BrokerId>,
    pub member_count: usize,
    /// Only in the report on a single group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<MemberReport>>,
    /// The sum for all topics. `None` if the group has no offsets, or if the lag in a topic is unknown.
    pub lag: Option<i64>,
    /// The largest known value of all topics.
    pub lag_seconds: Option<f64>,
    /// Ordered by name.
    pub topics: Vec<TopicLag>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MemberReport {
    pub member: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub rack: Option<String>,
    /// Partitions by topic.
    pub assignment: BTreeMap<String, Vec<i32>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopicLag {
    pub topic: String,
    /// The sum for the partitions with a committed offset; a negative lag counts as 0. `None` if there is no such
    /// partition, or if the shard of one has not responded.
    pub lag: Option<i64>,
    /// The largest known value of all partitions. `None` if `lag` is.
    pub lag_seconds: Option<f64>,
    /// Those with a committed offset, in order. In the report on a single group, also those that are only assigned.
    pub partitions: Vec<PartitionLag>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PartitionLag {
    pub partition: i32,
    /// For a share group, the offset below which all records are acknowledged.
    pub committed_offset: Option<Offset>,
    pub high_watermark: Option<Offset>,
    /// Offsets up to the high watermark, including transaction markers and deleted records, as in Kafka.
    pub lag: Option<i64>,
    /// Age of the first record that is not committed; 0 if there is none. `None` also if it has no timestamp.
    pub lag_seconds: Option<f64>,
    /// That record has been compacted, so `lag_seconds` is a rough estimate.
    pub interpolated: bool,
    /// Records were deleted before the group has committed them.
    pub below_log_start: bool,
}

/// All groups, without their members.
pub async fn group_list(snapshot: &ClusterSnapshot) -> GroupList {
    let Some(topic) = snapshot.root.topic_by_name(CONSUMER_OFFSETS) else { return GroupList::default() };
    let shards: BTreeSet<ShardId> = topic.live_placement().iter().copied().collect();
    let offset_count = AtomicUsize::new(0);
    let requests: Vec<_> = shards.iter().map(|shard| read_groups(snapshot, *shard, &offset_count)).collect();
    let responses = join_all(requests).await;
    let mut list = GroupList::default();
    let mut groups = Vec::new();
    for (shard, response) in shards.into_iter().zip(responses) {
        let Some(page) = response else {
            list.unavailable_shards.insert(shard);
            continue;
        };
        list.truncated |= page.has_more;
        let coordinator = snapshot.leader(shard).map(|(broker, _)| broker);
        groups.extend(page.groups.into_iter().map(|group| (coordinator, group)));
    }
    let positions = groups.iter().flat_map(|(_, group)| committed_positions(group)).collect();
    let share_groups = groups.iter().filter_map(|(_, group)| share_group_id(group)).collect();
    let mut lags = Lags::read(snapshot, positions, share_groups).await;
    for (coordinator, group) in groups {
        list.groups.push(build_report(&snapshot.root, coordinator, group, &[], &lags));
        // The task shares its thread with requests of clients.
        tokio::task::coop::consume_budget().await;
    }
    list.groups.sort_unstable_by(|a, b| a.group.cmp(&b.group));
    list.unavailable_shards.append(&mut lags.unavailable_shards);
    list
}

/// One group with its members. `None` if it does not exist.
///
/// # Errors
/// [`StatusError::ShardUnavailable`]: its coordinator does not respond.
pub async fn group_report(snapshot: &ClusterSnapshot, id: &str) -> Result<Option<GroupReport>, StatusError> {
    let root = &snapshot.root;
    let topic = root.topic_by_name(CONSUMER_OFFSETS);
    let Some((shard, _)) = topic.and_then(|topic| coordinator_partition(topic, id)) else { return Ok(None) };
    let request = encode(&GroupsRequest::One(id.to_owned()));
    let page: Option<GroupsPage> = snapshot.call_shard(shard, rpc::SHARD_GROUPS, &request).await;
    let Some(mut group) = page.ok_or(StatusError::ShardUnavailable(shard))?.groups.pop() else { return Ok(None) };
    let members: Vec<MemberReport> = group.members.drain(..).map(|member| member_report(root, member)).collect();
    let assigned = assigned_partitions(root, &members);
    // For the high watermarks of partitions without a committed offset.
    let positions = assigned.iter().map(|partition| (*partition, Offset::MAX)).chain(committed_positions(&group));
    let positions: Vec<Position> = positions.collect();
    let lags = Lags::read(snapshot, positions, share_group_id(&group).into_iter().collect()).await;
    let coordinator = snapshot.leader(shard).map(|(broker, _)| broker);
    Ok(Some(GroupReport { members: Some(members), ..build_report(root, coordinator, group, &assigned, &lags) }))
}

/// Reads pages until the last one, or until all shards together have reached the limit.
async fn read_groups(snapshot: &ClusterSnapshot, shard: ShardId, offset_count: &AtomicUsize) -> Option<GroupsPage> {
    let mut all = GroupsPage { groups: Vec::new(), has_more: true };
    while all.has_more && offset_count.load(Relaxed) < OFFSETS_MAX {
        let request = GroupsRequest::After(all.groups.last().map(|group| group.id.clone()));
        let page: GroupsPage = snapshot.call_shard(shard, rpc::SHARD_GROUPS, &encode(&request)).await?;
        let weights = page.groups.iter().map(|group| OFFSETS_PER_GROUP + group.offset_count() + group.id.len() / 50);
        offset_count.fetch_add(weights.sum(), Relaxed);
        all.has_more = page.has_more && !page.groups.is_empty();
        all.groups.extend(page.groups);
    }
    Some(all)
}

fn committed_positions(group: &GroupStatus) -> impl Iterator<Item = Position> {
    group.offsets.iter().flat_map(|(topic, offsets)| {
        offsets.iter().map(|(index, offset)| (Partition { topic: *topic, index: *index }, *offset))
    })
}

fn share_group_id(group: &GroupStatus) -> Option<String> {
    (group.group_type == SHARE_GROUP_TYPE).then(|| group.id.clone())
}

fn member_report(root: &RootState, member: MemberStatus) -> MemberReport {
    let by_id = member.assigned.into_iter();
    let by_id =
        by_id.filter_map(|(id, partitions)| Some((root.active_topic(id)?.name.clone(), Vec::from_iter(partitions))));
    MemberReport {
        member: member.id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.host,
        rack: member.rack,
        assignment: by_id.chain(member.assigned_by_name).collect(),
    }
}

fn assigned_partitions(root: &RootState, members: &[MemberReport]) -> Vec<Partition> {
    let mut assigned = Vec::new();
    for (name, indexes) in members.iter().flat_map(|member| &member.assignment) {
        let Some(topic) = root.topic_by_name(name) else { continue };
        let existing = indexes.iter().filter(|index| (0..topic.live_partitions).contains(index));
        assigned.extend(existing.map(|index| Partition { topic: topic.id, index: *index }));
    }
    assigned
}

fn build_report(
    root: &RootState,
    coordinator: Option<BrokerId>,
    group: GroupStatus,
    assigned: &[Partition],
    lags: &Lags,
) -> GroupReport {
    let assigned = assigned.iter().map(|partition| (*partition, (None, lags.get((*partition, Offset::MAX)))));
    let committed = committed_positions(&group).map(|position| (position, lags.get(position)));
    let shared = lags.share_groups.get(&group.id).into_iter().flatten().map(|(position, lag)| (*position, Some(*lag)));
    let with_offset = committed.chain(shared).map(|((partition, offset), lag)| (partition, (Some(offset), lag)));
    let rows: Vec<_> = assigned.chain(with_offset).collect::<BTreeMap<_, _>>().into_iter().collect();
    // A shard that has not responded may have offsets of a share group.
    let is_unavailable = |shard: &ShardId| lags.unavailable_shards.contains(shard);
    let may_miss_offsets = group.group_type == SHARE_GROUP_TYPE && !lags.unavailable_shards.is_empty();
    let topics = rows.chunk_by(|a, b| a.0.topic == b.0.topic).filter_map(|rows| {
        let topic = root.active_topic(rows[0].0.topic)?;
        let partitions = rows.iter().map(|(partition, (offset, lag))| partition_lag(partition.index, *offset, *lag));
        let partitions: Vec<PartitionLag> = partitions.collect();
        let with_offset = partitions.iter().filter(|partition| partition.committed_offset.is_some());
        let lag = total(with_offset.map(|partition| partition.lag));
        let lag = lag.filter(|_| !(may_miss_offsets && topic.placement.iter().any(is_unavailable)));
        let lag_seconds = lag.and(partitions.iter().filter_map(|partition| partition.lag_seconds).reduce(f64::max));
        Some(TopicLag { topic: topic.name.clone(), lag, lag_seconds, partitions })
    });
    let mut topics: Vec<TopicLag> = topics.collect();
    topics.sort_unstable_by(|a, b| a.topic.cmp(&b.topic));
    let mut report = GroupReport {
        lag: None,
        lag_seconds: None,
        group: group.id,
        group_type: group.group_type,
        protocol_type: group.protocol_type,
        state: group.state,
        coordinator,
        member_count: group.member_count,
        members: None,
        topics,
    };
    report.sum_lag();
    report
}

impl GroupReport {
    /// Sets the lag of the group from that of its topics.
    pub(super) fn sum_lag(&mut self) {
        let has_offsets = |topic: &&TopicLag| topic.partitions.iter().any(|lag| lag.committed_offset.is_some());
        self.lag = total(self.topics.iter().filter(has_offsets).map(|topic| topic.lag));
        self.lag_seconds = self.topics.iter().filter_map(|topic| topic.lag_seconds).reduce(f64::max);
    }
}

/// `None` if there is no value, or if one is unknown.
fn total(lags: impl Iterator<Item = Option<i64>>) -> Option<i64> {
    lags.map(|lag| Some(lag?.max(0))).reduce(|sum, lag| Some(sum?.saturating_add(lag?)))?
}

fn partition_lag(partition: i32, committed_offset: Option<Offset>, lag: Option<Lag>) -> PartitionLag {
    let high_watermark = lag.map(|lag| lag.high_watermark);
    let lag = committed_offset.and(lag);
    PartitionLag {
        partition,
        committed_offset,
        high_watermark,
        lag: lag.map(|lag| lag.records),
        lag_seconds: lag.and_then(|lag| lag.age_ms).map(|ms| ms as f64 / 1000.0),
        interpolated: lag.is_some_and(|lag| lag.is_interpolated),
        below_log_start: lag.is_some_and(|lag| lag.is_below_log_start),
    }
}
