//! Reads and removes the committed offsets that this cluster has in copies.
//!
//! The requests share [`MIRROR_OFFSETS`](milepost_base::rpc::MIRROR_OFFSETS) with `stored_offsets.rs`, and need only entries of
//! format level 2.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use milepost_api::AdminService;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::{CONSUMER_OFFSETS, Cluster};
use milepost_cluster::replica::LocalShards;
use milepost_coordinator::coordinator_partition;
use milepost_coordinator::group::GroupCoordinators;
use milepost_records::commit::{Sequencers, decode_outcome};
use milepost_shard::group::{
    CommittedOffset, GroupExpiration, GroupExpirationBatch, GroupKind, GroupOffsetCommit, PartitionOffsets, StoredGroup,
};
use milepost_shard::{CopyOffsets, EntryOutcome, MirrorEntry, ShardEntry, ShardState};
use milepost_types::{LeaderEpoch, Partition, ShardId, Slot, TopicId};
use serde::{Deserialize, Serialize};

use super::CopiedOffsets;
use super::local_cluster::LocalCluster;
use super::ownership::follows_source;
use super::stored_offsets::OFFSETS_MAX;

#[derive(Debug, Default)]
pub(super) struct LocalGroup {
    /// It has members here, or a client has committed one of its offsets, in any topic.
    pub has_moved: bool,
    pub has_had_members: bool,
    pub offsets: BTreeMap<Partition, CommittedOffset>,
}

pub(super) type LocalGroups = BTreeMap<String, LocalGroup>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum GroupsRequest {
    /// Returns the next [`OFFSETS_MAX`] rows.
    Read {
        topics: BTreeSet<TopicId>,
        after: Option<Position>,
    },
    Change {
        group: String,
        coordinator: Partition,
        partitions: BTreeSet<Partition>,
        change: OffsetChange,
    },
    /// Creates the group if it is missing. Returns whether it has had members.
    EnsureShareGroup {
        group: String,
        coordinator: Partition,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum OffsetChange {
    /// Has no effect on a group that has moved.
    Remove,
    /// Makes them copied offsets, which the mirror replaces again. Has no effect on a group with members.
    Return,
}

type Position = (Slot, String, Partition);

#[derive(Serialize, Deserialize)]
struct Row {
    position: Position,
    committed: CommittedOffset,
    has_moved: bool,
    has_had_members: bool,
}

fn has_local_commits(group: &StoredGroup) -> bool {
    !group.offsets.values().all(CommittedOffset::is_copied)
}

/// Reads and changes the offsets of local groups, from any broker.
pub(super) struct GroupClient {
    pub local: Arc<LocalCluster>,
    pub admin: Arc<AdminService>,
}

/// Handles the requests of a [`GroupClient`] on the coordinator.
pub(super) struct GroupHandler {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub sequencers: Arc<Sequencers>,
    pub coordinators: Arc<GroupCoordinators>,
}

impl GroupClient {
    pub(super) async fn local_groups(&self, topics: &BTreeSet<TopicId>) -> anyhow::Result<LocalGroups> {
        let view = self.local.cluster.view();
        let placement = view.topic_by_name(CONSUMER_OFFSETS).filter(|_| !topics.is_empty());
        let shards: BTreeSet<ShardId> = placement.iter().flat_map(|topic| topic.live_placement()).copied().collect();
        let mut groups = LocalGroups::new();
        for shard in shards {
            let mut after = None;
            loop {
                let request = rmp_serde::to_vec(&GroupsRequest::Read { topics: topics.clone(), after })?;
                let response = self.local.call_leader(shard, rpc::MIRROR_OFFSETS, &request).await;
                let rows: Vec<Row> =
                    rmp_serde::from_slice(&response.context("the groups of this cluster are unknown")?)?;
                after = rows.get(OFFSETS_MAX - 1).map(|row| row.position.clone());
                for Row { position: (_, id, partition), committed, has_moved, has_had_members } in rows {
                    let group = groups.entry(id).or_default();
                    group.has_moved |= has_moved;
                    group.has_had_members |= has_had_members;
                    group.offsets.insert(partition, committed);
                }
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(groups)
    }

    pub(super) async fn copied_offsets(&self, topics: &[String]) -> anyhow::Result<CopiedOffsets> {
        let view = self.local.cluster.view();
        let names = BTreeMap::from_iter(topics.iter().filter_map(|name| Some((view.topic_by_name(name)?.id, name))));
        let mut copied = CopiedOffsets::new();
        for (id, group) in self.local_groups(&names.keys().copied().collect()).await? {
            for (partition, _) in group.offsets.iter().filter(|(_, committed)| committed.is_copied()) {
                copied
                    .entry(id.clone())
                    .or_default()
                    .entry(names[&partition.topic].clone())
                    .or_default()
                    .push(partition.index);
            }
        }
        Ok(copied)
    }

    /// Only in topics that follow their source.
    pub(super) async fn change_offsets(
        &self,
        group: &str,
        partitions: BTreeSet<Partition>,
        change: OffsetChange,
    ) -> anyhow::Result<()> {
        let found =
            self.local.cluster.view().topic_by_name(CONSUMER_OFFSETS).and_then(|of| coordinator_partition(of, group));
        let (shard, coordinator) = found.context("a group has no coordinator")?;
        let request = GroupsRequest::Change { group: group.to_owned(), coordinator, partitions, change };
        self.local.call_leader(shard, rpc::MIRROR_OFFSETS, &rmp_serde::to_vec(&request)?).await.map(drop)
    }
}

impl GroupHandler {
    pub(super) async fn handle_groups(&self, id: ShardId, request: GroupsRequest) -> RpcResponse {
        let Some((shard, clock_ms)) = self.shards.get(id).zip(self.coordinators.clock_ms(id).await) else {
            return RpcResponse::NotLeader { leader: None };
        };
        let term = shard.group.leadership().borrow().term;
        let state = shard.replica().read(ShardState::clone);
        let rows = match request {
            GroupsRequest::Read { topics, after } => read(&state, &topics, after.as_ref()),
            GroupsRequest::EnsureShareGroup { group, coordinator } => {
                return self.ensure_share_group(id, coordinator, &group).await;
            }
            GroupsRequest::Change { group, coordinator, mut partitions, change } => {
                let view = self.cluster.view();
                partitions.retain(|partition| follows_source(&view, partition.topic));
                let changed = changed_offsets(&state, (group, coordinator), &partitions, change);
                for entry in changed.map(|offsets| entries(offsets, change, term, clock_ms)).unwrap_or_default() {
                    match self.sequencers.propose_when_possible(id, entry.encode()).await {
                        RpcResponse::Done(outcome) if decode_outcome(&outcome) == Ok(EntryOutcome::Fenced) => {
                            return RpcResponse::NotLeader { leader: None };
                        }
                        RpcResponse::Done(_) => {}
                        failure => return failure,
                    }
                }
                Vec::new()
            }
        };
        RpcResponse::Done(rmp_serde::to_vec(&rows).expect("writing to memory does not fail").into())
    }
}

fn read(state: &ShardState, topics: &BTreeSet<TopicId>, after: Option<&Position>) -> Vec<Row> {
    let groups = state.groups().all().skip_while(|(slot, id, _)| after.is_some_and(|at| (*slot, *id) < (at.0, &at.1)));
    let rows = groups.flat_map(|(slot, id, group)| {
        let has_moved = state.groups().has_members(slot, id) || has_local_commits(group);
        let has_had_members = group.kind != GroupKind::Simple || state.groups().streams_group(slot, id).is_some();
        let offsets = group.offsets.iter().filter(|(partition, _)| topics.contains(&partition.topic));
        offsets.map(move |(partition, committed)| Row {
            position: (slot, id.clone(), *partition),
            committed: committed.clone(),
            has_moved,
            has_had_members,
        })
    });
    rows.skip_while(|row| Some(&row.position) <= after).take(OFFSETS_MAX).collect()
}

fn changed_offsets(
    state: &ShardState,
    (group_id, coordinator): (String, Partition),
    partitions: &BTreeSet<Partition>,
    change: OffsetChange,
) -> Option<GroupOffsetCommit> {
    let slot = state.slot_of(&coordinator)?;
    let group = state.groups().get(slot, &group_id)?;
    let is_in_use =
        state.groups().has_members(slot, &group_id) || (change == OffsetChange::Remove && has_local_commits(group));
    let offsets = partitions.iter().filter_map(|id| Some((*id, group.offsets.get(id)?.clone())));
    let offsets: PartitionOffsets = offsets.collect();
    (!is_in_use && !offsets.is_empty()).then_some(GroupOffsetCommit { slot, group_id, retention_ms: None, offsets })
}

/// An expiration keeps what a client commits meanwhile.
fn entries(mut group: GroupOffsetCommit, change: OffsetChange, term: u64, clock_ms: u64) -> Vec<ShardEntry> {
    let expiration = GroupExpiration {
        slot: group.slot,
        group_id: group.group_id.clone(),
        partitions: group.offsets.iter().map(|(partition, _)| *partition).collect(),
        until_ms: group.offsets.iter().map(|(_, committed)| committed.committed_at_ms).max().unwrap_or_default(),
        removes_group: false,
    };
    let mut entries = vec![ShardEntry::ExpireGroups(GroupExpirationBatch { term, clock_ms, groups: vec![expiration] })];
    if change == OffsetChange::Return {
        for (_, committed) in &mut group.offsets {
            (committed.commit_number, committed.leader_epoch) = (0, LeaderEpoch(-1));
        }
        // No mirror has this name, so no round fences it.
        let copy = CopyOffsets { mirror: String::new(), round: (0, 0), clock_ms, groups: vec![group] };
        entries.push(ShardEntry::Mirror(MirrorEntry::CopyOffsets(copy)));
    }
    entries
}
