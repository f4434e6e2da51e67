mod copied_offsets;
mod streams_and_records;
mod wall_time;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::commit_result::{EntryOutcome, Rejection};
use crate::group::pending_offsets::PendingOffsets;
use crate::group::{
    GroupChange, GroupEntry, GroupExpiration, GroupExpirationBatch, GroupOffsetCommit, OffsetCommitBatch,
    StoredConsumerGroup, StoredShareGroup, group_bytes,
};
use crate::memory::{HeapBytes, ShardMemory};
use crate::producer::ProducerMemory;
use crate::txn_markers::WriteTxnMarkers;
use milepost_types::{LeaderEpoch, Offset, Partition, Producer, Slot, Timestamp, TopicId, arc_map};

/// All groups of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "wall_time::SnapshotFields")]
pub struct StoredGroups {
    /// The clock of the shard, in milliseconds since the first entry. Coordinators advance it by their monotonic
    /// clocks. It stops while there is no coordinator, so that groups and offsets never expire too early.
    clock_ms: u64,
    #[serde(with = "arc_map")]
    slots: BTreeMap<Slot, Arc<SlotGroups>>,
    /// The latest round of each mirror. Not in snapshots of the first level.
    #[serde(default)]
    copy_rounds: BTreeMap<String, (u64, u64)>,
    /// From each of these times of the clock on: the wall time at which it would have been 0. Not in snapshots below the
    /// fifth level.
    #[serde(default)]
    clock_starts: BTreeMap<u64, Timestamp>,
}

/// The groups of one partition of `__consumer_offsets`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SlotGroups {
    #[serde(with = "arc_map")]
    by_id: OrdMap<String, Arc<StoredGroup>>,
    pending: PendingOffsets,
    /// Number of the latest commit, see [`CommittedOffset::commit_number`].
    commits: u64,
    /// Not in snapshots below the third level.
    #[serde(default, skip_serializing_if = "streams_and_records::StreamsAndRecords::is_empty")]
    streams_and_records: streams_and_records::StreamsAndRecords,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredGroup {
    pub kind: GroupKind,
    pub offsets: BTreeMap<Partition, CommittedOffset>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupKind {
    /// A group without members: its consumers assign partitions manually and only commit offsets.
    #[default]
    #[serde(rename = "s")]
    Simple,
    #[serde(rename = "c")]
    Classic(Box<StoredClassicGroup>),
    #[serde(rename = "n")]
    Consumer(Box<StoredConsumerGroup>),
    #[serde(rename = "h")]
    Share(Box<StoredShareGroup>),
}

/// A classic group as it was after the last completed sync, or after its last member left.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredClassicGroup {
    pub generation: i32,
    pub protocol_type: String,
    /// `None` without members, like `leader`.
    pub protocol_name: Option<String>,
    pub leader: Option<String>,
    pub members: Vec<StoredClassicMember>,
    /// When this state was saved, on the shard's clock. Used to expire groups without members.
    pub saved_at_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredClassicMember {
    pub id: String,
    /// Static membership (KIP-345).
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    /// The member's metadata for the selected protocol.
    #[serde(with = "serde_bytes")]
    pub metadata: Vec<u8>,
    #[serde(with = "serde_bytes")]
    pub assignment: Vec<u8>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    pub offset: Offset,
    /// -1 if the client did not send it.
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
    /// On the shard's clock.
    pub committed_at_ms: u64,
    /// Set by the client (OffsetCommit up to version 4); otherwise the broker's configuration applies.
    pub retention_ms: Option<u64>,
    /// Position in the order of all commits of the slot. The commit with the higher number wins. A transactional commit
    /// becomes visible later, but does not replace an offset that was committed after it.
    pub commit_number: u64,
}

/// Partitions with their committed offsets.
pub type PartitionOffsets = Vec<(Partition, CommittedOffset)>;

impl StoredGroup {
    pub fn classic(&self) -> Option<&StoredClassicGroup> {
        match &self.kind {
            GroupKind::Classic(classic) => Some(classic),
            _ => None,
        }
    }

    pub fn consumer(&self) -> Option<&StoredConsumerGroup> {
        match &self.kind {
            GroupKind::Consumer(consumer) => Some(consumer),
            _ => None,
        }
    }

    pub fn share(&self) -> Option<&StoredShareGroup> {
        match &self.kind {
            GroupKind::Share(share) => Some(share),
            _ => None,
        }
    }

    pub fn has_members(&self) -> bool {
        match &self.kind {
            GroupKind::Simple => false,
            GroupKind::Classic(classic) => !classic.members.is_empty(),
            GroupKind::Consumer(consumer) => !consumer.members.is_empty(),
            GroupKind::Share(share) => !share.members.is_empty(),
        }
    }
}

impl SlotGroups {
    fn group_mut(&mut self, id: String) -> &mut StoredGroup {
        Arc::make_mut(self.by_id.entry(id).or_default())
    }

    fn next_commit_number(&mut self) -> u64 {
        self.commits += 1;
        self.commits
    }

    fn commit(&mut self, group_id: String, now_ms: u64, retention_ms: Option<u64>, offsets: PartitionOffsets) {
        let commit_number = self.next_commit_number();
        self.streams_and_records.write_records(&group_id, offsets.iter().map(|(partition, _)| Some(*partition)));
        let group = self.group_mut(group_id);
        for (partition, committed) in offsets {
            let committed = CommittedOffset { committed_at_ms: now_ms, retention_ms, commit_number, ..committed };
            group.offsets.insert(partition, committed);
        }
    }

    fn apply(&mut self, group_id: String, change: GroupChange, now_ms: u64) -> Result<(), Rejection> {
        match change {
            GroupChange::CommitOffsets { retention_ms, offsets } => {
                self.commit(group_id, now_ms, retention_ms, offsets);
            }
            GroupChange::CommitTransactionalOffsets { producer, txn_no, offsets } => {
                let commit_number = self.next_commit_number();
                let committed = |(partition, committed)| {
                    (partition, CommittedOffset { committed_at_ms: now_ms, commit_number, ..committed })
                };
                self.pending.add(producer, txn_no, &group_id, offsets.into_iter().map(committed).collect())?;
            }
            GroupChange::SaveClassic(classic) => {
                let classic = StoredClassicGroup { saved_at_ms: now_ms, ..classic };
                self.streams_and_records.write_records(&group_id, [None]);
                self.group_mut(group_id).kind = GroupKind::Classic(Box::new(classic));
            }
            GroupChange::Consumer(change) => {
                let group = self.group_mut(group_id);
                if group.consumer().is_none() {
                    group.kind = GroupKind::Consumer(Box::default());
                }
                if let GroupKind::Consumer(consumer) = &mut group.kind {
                    consumer.apply(*change);
                }
            }
            GroupChange::Share(change) => {
                let group = self.group_mut(group_id);
                if group.share().is_none() {
                    group.kind = GroupKind::Share(Box::default());
                }
                if let GroupKind::Share(share) = &mut group.kind {
                    share.apply(*change);
                }
            }
            GroupChange::Delete => {
                self.pending.remove_group(&group_id);
                self.by_id.remove(&group_id);
            }
            GroupChange::DeleteOffsets { partitions } => {
                self.pending.remove_offsets(&group_id, &partitions);
                if let Some(group) = self.by_id.get_mut(&group_id).map(Arc::make_mut) {
                    partitions.iter().for_each(|partition| drop(group.offsets.remove(partition)));
                }
            }
        }
        Ok(())
    }

    fn expire(&mut self, expirations: &[GroupExpiration], now_ms: u64) {
        let pending = self.pending.of_groups(expirations.iter().map(|expiration| expiration.group_id.as_str()));
        for GroupExpiration { group_id, partitions, until_ms, removes_group, .. } in expirations {
            let Some(group) = self.by_id.get_mut(group_id).map(Arc::make_mut) else { continue };
            let pending = &pending[group_id.as_str()];
            for partition in partitions.iter().filter(|partition| !pending.contains(partition)) {
                if group.offsets.get(partition).is_some_and(|committed| committed.committed_at_ms <= *until_ms) {
                    group.offsets.remove(partition);
                }
            }
            let has_members = group.has_members() || self.streams_and_records.has_members(group_id);
            if *removes_group && group.offsets.is_empty() && !has_members && pending.is_empty() {
                self.by_id.remove(group_id);
            }
            self.drop_outdated(group_id, now_ms);
        }
    }
}

impl StoredGroups {
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    pub fn get(&self, slot: Slot, id: &str) -> Option<&Arc<StoredGroup>> {
        self.slots.get(&slot)?.by_id.get(id)
    }

    pub fn in_slot(&self, slot: Slot) -> impl Iterator<Item = (&String, &Arc<StoredGroup>)> {
        self.slots.get(&slot).into_iter().flat_map(|groups| &groups.by_id)
    }

    pub fn all(&self) -> impl Iterator<Item = (Slot, &String, &Arc<StoredGroup>)> {
        self.slots.iter().flat_map(|(slot, groups)| groups.by_id.iter().map(|(id, group)| (*slot, id, group)))
    }

    pub fn len(&self) -> usize {
        self.slots.values().map(|groups| groups.by_id.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn add_memory(&self, memory: &mut ShardMemory) {
        for groups in self.slots.values() {
            for (id, group) in &groups.by_id {
                let metadata: usize = group.offsets.values().map(HeapBytes::heap_bytes).sum();
                memory.groups += group_bytes(id, group.offsets.len()) + metadata;
                match &group.kind {
                    kind if !group.has_members() => memory.groups += kind.heap_bytes(),
                    GroupKind::Classic(classic) => memory.members += classic.heap_bytes(),
                    // The coordinator has a second copy. It reports that of classic members itself.
                    kind => memory.members += 2 * kind.heap_bytes(),
                }
            }
            groups.pending.add_memory(memory);
            groups.streams_and_records.add_memory(memory);
        }
    }

    /// The next groups after this one, or the first ones, ordered by slot and id. At most `count_max`.
    pub fn next_groups(&self, after: Option<(Slot, &str)>, count_max: usize) -> Vec<(Slot, String, Arc<StoredGroup>)> {
        let first_slot = after.map_or(Slot(0), |(slot, _)| slot);
        let groups = self.slots.range(first_slot..).flat_map(|(slot, groups)| {
            let start = match after {
                Some((after_slot, id)) if after_slot == *slot => Bound::Excluded(id),
                _ => Bound::Unbounded,
            };
            let groups = groups.by_id.range::<_, str>((start, Bound::Unbounded));
            groups.map(|(id, group)| (*slot, id.clone(), group.clone()))
        });
        groups.take(count_max).collect()
    }

    pub(crate) fn advance_clock(&mut self, clock_ms: u64) {
        self.clock_ms = self.clock_ms.max(clock_ms);
    }

    /// The partitions for which an open transaction has committed an offset of the group.
    pub fn pending_partitions(&self, slot: Slot, group_id: &str) -> impl Iterator<Item = &Partition> {
        self.slots.get(&slot).into_iter().flat_map(move |groups| groups.pending.partitions(group_id))
    }

    /// Ends a transaction: its offsets are committed or dropped.
    pub(crate) fn end_transaction(&mut self, slot: Slot, marker: &WriteTxnMarkers) -> Result<(), Rejection> {
        let groups = Arc::make_mut(self.slots.entry(slot).or_default());
        for ((group_id, partition), committed) in groups.pending.end(marker)? {
            let group = groups.group_mut(group_id.clone());
            let current = group.offsets.get(&partition);
            if current.is_none_or(|current| current.commit_number < committed.commit_number) {
                group.offsets.insert(partition, committed);
                groups.streams_and_records.write_records(&group_id, [Some(partition)]);
            }
        }
        Ok(())
    }

    /// # Errors
    /// A transactional commit is rejected, or a change does not follow the current revision of its group. No group is
    /// changed then.
    pub(crate) fn apply(&mut self, entry: GroupEntry) -> Result<(), EntryOutcome> {
        self.advance_clock(entry.clock_ms);
        if !self.follows_current_revision(&entry) {
            return Err(EntryOutcome::Fenced);
        }
        let now_ms = self.clock_ms;
        let groups = Arc::make_mut(self.slots.entry(entry.slot).or_default());
        let only_adds = matches!(entry.change, GroupChange::CommitTransactionalOffsets { .. });
        groups.apply(entry.group_id.clone(), entry.change, now_ms).map_err(EntryOutcome::Rejected)?;
        if !only_adds {
            groups.drop_outdated(&entry.group_id, now_ms);
        }
        self.remove_slot_if_empty(entry.slot);
        Ok(())
    }

    fn follows_current_revision(&self, entry: &GroupEntry) -> bool {
        let group = self.get(entry.slot, &entry.group_id);
        let (revision, current_revision) = match &entry.change {
            GroupChange::Consumer(change) => {
                let consumer = group.and_then(|group| group.consumer());
                (change.revision, consumer.map_or(0, |consumer| consumer.revision))
            }
            GroupChange::Share(change) => {
                let share = group.and_then(|group| group.share());
                (change.revision, share.map_or(0, |share| share.revision))
            }
            _ => return true,
        };
        revision.checked_sub(1) == Some(current_revision)
    }

    fn remove_slot_if_empty(&mut self, slot: Slot) {
        if self
            .slots
            .get(&slot)
            .is_some_and(|of| of.by_id.is_empty() && of.pending.is_empty() && of.streams_and_records.is_empty())
        {
            self.slots.remove(&slot);
        }
    }

    /// The producers that have committed offsets in transactions.
    pub(crate) fn producers_in_slot(&self, slot: Slot) -> impl Iterator<Item = ProducerMemory> {
        self.slots.get(&slot).into_iter().flat_map(|groups| groups.pending.producers())
    }

    /// See [`ShardEntry::ExpireProducers`](crate::ShardEntry::ExpireProducers).
    pub(crate) fn expire_producers(&mut self, slot: Slot, before: Timestamp) {
        if let Some(groups) = self.slots.get_mut(&slot).filter(|groups| !groups.pending.is_empty()) {
            Arc::make_mut(groups).pending.expire_producers(before);
            self.remove_slot_if_empty(slot);
        }
    }

    pub(crate) fn expire(&mut self, entry: &GroupExpirationBatch) {
        self.advance_clock(entry.clock_ms);
        for expirations in entry.groups.chunk_by(|a, b| a.slot == b.slot) {
            let slot = expirations[0].slot;
            if let Some(groups) = self.slots.get_mut(&slot) {
                Arc::make_mut(groups).expire(expirations, self.clock_ms);
                self.remove_slot_if_empty(slot);
            }
        }
    }

    pub(crate) fn apply_commits(&mut self, entry: OffsetCommitBatch) {
        self.advance_clock(entry.clock_ms);
        for GroupOffsetCommit { slot, group_id, retention_ms, offsets } in entry.commits {
            let groups = Arc::make_mut(self.slots.entry(slot).or_default());
            groups.commit(group_id, self.clock_ms, retention_ms, offsets);
        }
    }

    /// Removes all offsets of a deleted topic.
    pub(crate) fn remove_topic(&mut self, topic: TopicId) {
        self.remove_records(topic);
        for groups in self.slots.values_mut().filter(|groups| !groups.pending.is_empty()) {
            Arc::make_mut(groups).pending.remove_topic(topic);
        }
        let has_offsets = |group: &Arc<StoredGroup>| group.offsets.keys().any(|partition| partition.topic == topic);
        for groups in self.slots.values_mut().filter(|groups| groups.by_id.values().any(has_offsets)) {
            for (_, group) in Arc::make_mut(groups).by_id.iter_mut().filter(|(_, group)| has_offsets(group)) {
                Arc::make_mut(group).offsets.retain(|partition, _| partition.topic != topic);
            }
        }
    }

    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = (Slot, Producer, u64, Option<LeaderEpoch>)> {
        self.slots.iter().flat_map(|(slot, groups)| {
            groups.pending.open().map(|(producer, txn_no, epoch)| (*slot, producer, txn_no, epoch))
        })
    }

    /// Makes all members join again after a restore.
    pub(crate) fn remove_members(&mut self) {
        // Raft terms restart too.
        self.copy_rounds.clear();
        let groups = self.slots.values_mut().flat_map(|groups| Arc::make_mut(groups).by_id.iter_mut());
        for group in groups.filter(|(_, group)| group.has_members()).map(|(_, group)| Arc::make_mut(group)) {
            // Otherwise old offsets, which only the members have kept, could expire before these return.
            group.offsets.values_mut().for_each(|committed| committed.committed_at_ms = self.clock_ms);
            match &mut group.kind {
                GroupKind::Simple => {}
                GroupKind::Classic(classic) => {
                    **classic = StoredClassicGroup {
                        generation: classic.generation.saturating_add(1),
                        protocol_type: classic.protocol_type.clone(),
                        saved_at_ms: self.clock_ms,
                        ..StoredClassicGroup::default()
                    };
                }
                GroupKind::Consumer(consumer) => consumer.members.clear(),
                GroupKind::Share(share) => share.members.clear(),
            }
        }
    }

    pub(crate) fn remove_slot(&mut self, slot: Slot) {
        self.slots.remove(&slot);
    }
}
