mod apply;
mod mirror;
pub(crate) mod restore;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::commit_result::{CommitResult, EntryOutcome, Rejection, ReleasedBatch};
use crate::entry::BrokerFence;
use crate::erasure::ErasureProgress;
use crate::group::StoredGroups;
use crate::memory::ShardMemory;
use crate::object_append::{ObjectAppend, PartitionBatches};
use crate::object_chain::ObjectChain;
use crate::partition::PartitionState;
use crate::partition_slots::PartitionSlots;
use crate::pointer::BatchPointer;
use crate::producer::ProducerMemory;
use crate::share::SharePartitionStates;
use crate::transaction::TransactionalIds;
use milepost_types::{
    BrokerEpoch, BrokerId, FormatLevel, ObjectId, Offset, Partition, Slot, Stream, Timestamp, TopicId, arc_map,
};

/// The complete state of a shard. It depends only on the log entries that were applied. Copies share their parts, so a
/// copy for a snapshot takes microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardState {
    #[serde(with = "arc_map")]
    partitions: OrdMap<Slot, Arc<PartitionState>>,
    next_slot: Slot,
    chains: BTreeMap<BrokerId, ObjectChain>,
    /// The settled watermarks: for each broker the lowest (epoch, object sequence) that may still append.
    fences: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    /// Partitions with pointers below their log start offsets. Their objects are not settled yet.
    trimmed: BTreeSet<Slot>,
    pub(crate) groups: StoredGroups,
    transactions: TransactionalIds,
    #[serde(default)]
    pub(crate) share_partitions: SharePartitionStates,
    /// The leader's broker has no memory for more producers.
    rejects_new_producers: bool,
    /// Not in snapshots of the first level. The fields of later levels follow it.
    #[serde(default, skip_serializing_if = "FormatLevel::is_first")]
    format_level: FormatLevel,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    erasure: Option<ErasureProgress>,
    /// Follows the other fields in a snapshot, because `erasure` may be left out.
    #[serde(skip)]
    pub(crate) stamp_fence: u64,
    /// Derived from `partitions`, also after a restore.
    #[serde(skip)]
    slots: PartitionSlots,
}

/// The effects of one log entry, for the tasks that wait for them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ApplyEffect {
    /// Set for appends, transaction markers and updates of share partitions. For other entries of coordinators it is
    /// set only if they were rejected.
    pub outcome: Option<EntryOutcome>,
    /// Partitions whose readers should check for new data.
    pub changed_slots: Vec<Slot>,
    pub released: Vec<ReleasedBatch>,
}

impl ShardState {
    /// The highest format level of the applied entries. It selects the version of snapshots. Unlike the level of the
    /// cluster, it is the same on all replicas that applied the same log.
    pub fn format_level(&self) -> FormatLevel {
        self.format_level
    }

    /// An index of the root shard at which serving brokers have changed. Leaders refuse commit requests with lower stamps.
    pub fn stamp_fence(&self) -> u64 {
        self.stamp_fence
    }

    pub fn erasure(&self) -> Option<ErasureProgress> {
        self.erasure
    }

    pub fn partition(&self, id: &Partition) -> Option<&Arc<PartitionState>> {
        self.partitions.get(&self.slots.get(id)?)
    }

    pub fn slot_of(&self, id: &Partition) -> Option<Slot> {
        self.slots.get(id)
    }

    pub fn partition_in_slot(&self, slot: Slot) -> Option<&Arc<PartitionState>> {
        self.partitions.get(&slot)
    }

    pub fn groups(&self) -> &StoredGroups {
        &self.groups
    }

    pub fn transactions(&self) -> &TransactionalIds {
        &self.transactions
    }

    pub fn share_partitions(&self) -> &SharePartitionStates {
        &self.share_partitions
    }

    pub fn partitions(&self) -> impl Iterator<Item = &Arc<PartitionState>> {
        self.partitions.values()
    }

    pub fn has_append_time_after(&self, time: Timestamp) -> bool {
        self.partitions().any(|partition| partition.last_append_time > time)
    }

    /// The number of batch pointers of all partitions.
    pub fn pointer_count(&self) -> usize {
        self.partitions().map(|partition| partition.pointers.len()).sum()
    }

    /// Visits all partitions, groups and transactional ids, so call it on a copy.
    pub fn memory(&self) -> ShardMemory {
        let mut memory = ShardMemory {
            transactional_ids: self.transactions.memory(),
            share_partitions: self.share_partitions.memory(),
            ..ShardMemory::default()
        };
        self.partitions().for_each(|partition| partition.add_memory(&mut memory));
        self.groups.add_memory(&mut memory);
        memory
    }

    /// Passes each object that this state needs to `add`, most of them several times: those of the pointers, and those of
    /// held batches, which may still get pointers.
    pub fn referenced_objects(&self, mut add: impl FnMut(ObjectId)) {
        for partition in self.partitions() {
            let in_objects = partition.pointers.iter().filter(|pointer| pointer.control.is_none());
            in_objects.for_each(|pointer| add(pointer.object));
            let held_batches = partition.producers().flat_map(|(_, producer)| &producer.held_batches);
            held_batches.for_each(|held| add(held.object_id().stored()));
        }
    }

    /// The sequence of the latest object that `broker` appended to `stream` in `epoch`: the `previous_sequence` of its next
    /// object. `None` if a newer epoch of the broker has appended, which fences this one.
    pub fn last_position(&self, broker: BrokerId, epoch: BrokerEpoch, stream: Stream) -> Option<u64> {
        let Some(chain) = self.chains.get(&broker) else { return Some(0) };
        match epoch.cmp(&chain.epoch) {
            Ordering::Less => None,
            Ordering::Equal => Some(chain.last_position(stream)),
            Ordering::Greater => Some(0),
        }
    }

    /// The results of an object that was applied earlier. They are derived from the pointers, the producer states and
    /// the exceptions in the broker's [`ObjectChain`].
    pub fn commit_results(&self, append: &ObjectAppend) -> Vec<CommitResult> {
        let mut results = Vec::new();
        for part in &append.parts {
            for position in 0..part.batches.len() {
                let batch_index = results.len() as u32;
                results.push(self.commit_result(append, part, position, batch_index));
            }
        }
        results
    }

    /// `position` counts the batches of `part`, `batch_index` those of the whole object.
    fn commit_result(
        &self,
        append: &ObjectAppend,
        part: &PartitionBatches,
        position: usize,
        batch_index: u32,
    ) -> CommitResult {
        let object = append.object;
        let exception = self.chains.get(&object.broker).and_then(|chain| chain.exception(object, batch_index));
        if let Some(result) = exception {
            return result;
        }
        let Some(partition) = self.partitions.get(&part.slot) else {
            return CommitResult::Rejected(Rejection::UnknownPartition);
        };
        let batch = &part.batches[position];
        if batch.sequence.is_some_and(|sequence| partition.is_held(sequence.producer.id, object, batch_index)) {
            return CommitResult::Held;
        }
        let earlier_batches = &part.batches[..position];
        let batch_start = part.start + earlier_batches.iter().map(|b| u64::from(b.len)).sum::<u64>();
        if let Some(pointer) = partition.pointers.find_object(object.stored(), batch_start) {
            // The pointer may begin with an earlier batch: skip the offsets of the earlier batches that it contains.
            let mut start = part.start;
            let mut base_offset = pointer.base_offset;
            for earlier in earlier_batches {
                if start >= pointer.start {
                    base_offset += i64::from(earlier.offset_count);
                }
                start += u64::from(earlier.len);
            }
            return CommitResult::Appended { base_offset, append_time: pointer.append_time };
        }
        let duplicate = batch.sequence.and_then(|sequence| partition.find_duplicate(sequence, batch.offset_count));
        duplicate.map_or(CommitResult::Rejected(Rejection::ResultForgotten), |appended| appended.duplicate_result())
    }

    /// The share groups that have state in this shard's partitions of a topic.
    pub fn share_groups_of(&self, topic: TopicId) -> Vec<String> {
        Vec::from_iter(self.share_partitions.groups_in_slots(self.slots.of_topic(topic).into_iter()))
    }

    /// Whether no broker will send the pointer's commit request again, so that the pointer may be removed. Otherwise a
    /// repeated request could not find its first result, and the client would append its batch twice.
    pub fn is_settled(&self, pointer: &BatchPointer) -> bool {
        let object = pointer.object;
        let is_fenced = || self.fences.get(&object.broker).is_some_and(|f| (object.epoch, object.sequence) < *f);
        pointer.control.is_some() || pointer.level != 0 || is_fenced()
    }

    /// A writer settles a segment when the bucket has it. The end of its epoch does so without that proof.
    pub fn may_be_in_journal(&self, object: ObjectId) -> bool {
        let is_stored = |(epoch, settled): &(BrokerEpoch, u64)| *epoch == object.epoch && object.sequence < *settled;
        object.is_segment() && !self.fences.get(&object.broker).is_some_and(is_stored)
    }

    /// The brokers that have sent objects to this shard.
    pub fn writers(&self) -> impl Iterator<Item = BrokerId> {
        self.chains.keys().copied()
    }

    /// The settled watermarks of all brokers.
    pub fn fences(&self) -> impl Iterator<Item = BrokerFence> {
        self.fences.iter().map(|(broker, (epoch, sequence))| BrokerFence {
            broker: *broker,
            epoch: *epoch,
            sequence: *sequence,
        })
    }

    /// Removes the settled pointers below the log start offset of a partition.
    fn remove_trimmed_pointers(&mut self, slot: Slot) {
        let Some(partition) = self.partitions.get(&slot) else { return };
        let log_start_offset = partition.log_start_offset;
        let mut pointers = partition.pointers.clone();
        pointers.drop_below(log_start_offset, |pointer| self.is_settled(pointer));
        if pointers.first().is_some_and(|first| first.last_offset < log_start_offset) {
            self.trimmed.insert(slot);
        }
        self.partition_mut(slot).expect("found above").pointers = pointers;
    }

    pub(super) fn partition_mut(&mut self, slot: Slot) -> Option<&mut PartitionState> {
        self.partitions.get_mut(&slot).map(Arc::make_mut)
    }

    pub fn rejects_new_producers(&self) -> bool {
        self.rejects_new_producers
    }

    /// Passes the memory of each producer in the next partitions to `visit`: those after this slot, or the first ones.
    /// Ends after `count_max` partitions and producers, but not inside of a partition. Returns the last slot, or `None`
    /// if there are no more partitions.
    pub fn visit_producers(
        &self,
        after: Option<Slot>,
        count_max: usize,
        mut visit: impl FnMut(Slot, ProducerMemory),
    ) -> Option<Slot> {
        let mut count = 0;
        for (slot, partition) in self.partitions.range(after.map_or(Slot(0), |slot| Slot(slot.0 + 1))..) {
            let producers = partition.producers().map(|(_, producer)| producer.memory());
            for producer in producers.chain(self.groups.producers_in_slot(*slot)) {
                visit(*slot, producer);
                count += 1;
            }
            count += 1;
            if count >= count_max {
                return Some(*slot);
            }
        }
        None
    }

    /// Returns whether the log start offset has changed.
    fn move_log_start(&mut self, slot: Slot, log_start: Offset) -> bool {
        let has_moved = self.partition_mut(slot).is_some_and(|partition| partition.advance_log_start(log_start));
        if has_moved {
            self.remove_trimmed_pointers(slot);
            self.share_partitions.advance_log_start(slot, log_start);
        }
        has_moved
    }

    pub(super) fn rebuild_slots(&mut self) {
        self.slots = self.partitions.values().map(|p| (p.id, p.slot)).collect();
    }
}
