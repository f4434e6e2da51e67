#[path = "mirror.rs"]
mod mirror;
#[path = "restore.rs"]
pub(crate) mod restore;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::added_entry::AddedEntry;
use crate::commit_result::{CommitResult, EntryOutcome, Rejection, ReleasedBatch};
use crate::entry::{BrokerFence, CreatePartitions, ReleaseHeldBatches, ShardEntry, ShardEntryError};
use crate::erasure::ErasureProgress;
use crate::group::StoredGroups;
use crate::invariants;
use crate::memory::ShardMemory;
use crate::mirror_entry::Writer;
use crate::object_append::{BatchMetadata, ObjectAppend, PartitionBatches, ProducerSequence};
use crate::object_chain::{ChainPosition, ObjectChain};
use crate::partition::{BatchLocation, PartitionState};
use crate::partition_slots::PartitionSlots;
use crate::pointer::BatchPointer;
use crate::producer::ProducerMemory;
use crate::share::{SharePartitionEntry, SharePartitionStates, SharePartitionUpdate};
use crate::transaction::TransactionalIds;
use crate::txn_markers::WriteTxnMarkers;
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
    /// Applies one log entry of Raft term `term`.
    ///
    /// # Errors
    /// This build cannot decode the entry. The replica must stop; it must not skip the entry.
    pub fn apply(&mut self, term: u64, payload: &[u8]) -> Result<ApplyEffect, ShardEntryError> {
        let level = self.format_level.max(ShardEntry::min_level(payload).unwrap_or_default());
        if let Some(entry) = AddedEntry::decode(payload) {
            self.format_level = level;
            return Ok(entry.apply(term, self));
        }
        let entry = ShardEntry::decode(payload)?;
        self.format_level = level;
        Ok(self.apply_entry(term, entry))
    }

    pub(crate) fn apply_entry(&mut self, term: u64, entry: ShardEntry) -> ApplyEffect {
        let mut effect = ApplyEffect::default();
        match entry {
            ShardEntry::CreatePartitions(create) => self.create_partitions(&create),
            ShardEntry::Append { append_time, append } => self.append(&append, append_time, term, &mut effect),
            ShardEntry::ReleaseHeldBatches(release) => self.release_held_batches(release, term, &mut effect),
            ShardEntry::DeleteTopic { topic } => self.delete_topic(topic, &mut effect),
            ShardEntry::RaiseEpochBase { topic, epoch_base } => {
                for slot in self.slots.of_topic(topic) {
                    let partition = self.partition_mut(slot).expect("the slot of a partition");
                    partition.epoch_base = partition.epoch_base.max(epoch_base);
                }
            }
            ShardEntry::Mirror(entry) => self.apply_mirror_entry(entry, term, &mut effect),
            ShardEntry::FenceBrokers(fences) => self.fence_brokers(&fences),
            ShardEntry::ExpireProducers { before, slots } => self.expire_producers(before, &slots, &mut effect),
            ShardEntry::RejectNewProducers(reject) => self.rejects_new_producers = reject,
            ShardEntry::AdvanceLogStart { log_start_offsets } => {
                self.advance_log_start(&log_start_offsets, &mut effect);
            }
            ShardEntry::SetTimestampType { topic, log_append_time, revision } => {
                self.set_timestamp_type(topic, log_append_time, revision);
            }
            ShardEntry::WriteTxnMarkers(markers) => self.write_txn_markers(&markers, term, &mut effect),
            ShardEntry::Group(entry) if entry.term == term && self.partitions.contains_key(&entry.slot) => {
                effect.outcome = self.groups.apply(entry).err();
            }
            ShardEntry::OffsetCommits(entry)
                if entry.term == term && entry.commits.iter().all(|c| self.partitions.contains_key(&c.slot)) =>
            {
                self.groups.apply_commits(entry);
            }
            ShardEntry::ExpireGroups(entry) if entry.term == term => self.groups.expire(&entry),
            ShardEntry::Transaction(entry) if entry.term == term && self.partitions.contains_key(&entry.slot) => {
                self.groups.advance_clock(entry.clock_ms);
                if !self.transactions.apply(entry, self.groups.clock_ms()) {
                    effect.outcome = Some(EntryOutcome::Fenced);
                }
            }
            ShardEntry::ReplacePointers(entry) if entry.term == term => self.replace_pointers(&entry, &mut effect),
            ShardEntry::CompleteCleaning(entry) if entry.term == term => self.complete_cleaning(entry),
            ShardEntry::AdvanceErasure(entry) if entry.term == term => self.erasure = Some(entry.progress),
            ShardEntry::Transactions(entries) if entries.iter().all(|entry| entry.term == term) => {
                for entry in entries.into_iter().filter(|entry| self.partitions.contains_key(&entry.slot)) {
                    self.groups.advance_clock(entry.clock_ms);
                    let _ = self.transactions.apply(entry, self.groups.clock_ms());
                }
            }
            ShardEntry::SharePartitions(entry) if entry.term == term => {
                self.update_share_partitions(entry, &mut effect);
            }
            ShardEntry::AdvanceClock { term: entry_term, clock_ms } if entry_term == term => {
                self.groups.advance_clock(clock_ms);
            }
            #[cfg(feature = "test-format-level")]
            ShardEntry::Test => {}
            // Written by a coordinator of another term, or for a deleted partition.
            ShardEntry::Group(_)
            | ShardEntry::OffsetCommits(_)
            | ShardEntry::ExpireGroups(_)
            | ShardEntry::Transaction(_)
            | ShardEntry::Transactions(_)
            | ShardEntry::SharePartitions(_)
            | ShardEntry::ReplacePointers(_)
            | ShardEntry::CompleteCleaning(_)
            | ShardEntry::AdvanceErasure(_)
            | ShardEntry::AdvanceClock { .. } => {
                effect.outcome = Some(EntryOutcome::Fenced);
            }
        }
        for released in &effect.released {
            if let Some(chain) = self.chains.get_mut(&released.object.broker) {
                chain.record_late_result(released.object, released.batch_index, released.result);
            }
        }
        debug_assert!(effect.changed_slots.iter().all(|slot| {
            let partition = self.partitions.get(slot);
            partition.is_none_or(|partition| invariants::tail_is_valid(partition))
        }));
        effect
    }

    /// The highest format level of the applied entries. It selects the version of snapshots. Unlike the level of the
    /// cluster, it is the same on all replicas that applied the same log.
    pub fn format_level(&self) -> FormatLevel {
        self.format_level
    }

    /// An index of the root shard at which serving brokers have changed. Leaders refuse commit requests with lower stamps.
    pub fn stamp_fence(&self) -> u64 {
        self.stamp_fence
    }

    #[doc(hidden)]
    pub fn erasure(&self) -> Option<ErasureProgress> {
        self.erasure
    }

    pub fn partition(&self, id: &Partition) -> Option<&Arc<PartitionState>> {
        self.partitions.get(&self.slots.get(id)?)
    }

    #[doc(hidden)]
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

    /// The sequence of the latest object that `broker` appended here in `epoch`: the `previous_sequence` of its next
    /// object. `None` if a newer epoch of the broker has appended, which fences this one.
    pub fn last_object_sequence(&self, broker: BrokerId, epoch: BrokerEpoch) -> Option<u64> {
        self.last_position(broker, epoch, Stream::Main)
    }

    /// As [`ShardState::last_object_sequence`], for any stream.
    #[doc(hidden)]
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

    fn create_partitions(&mut self, create: &CreatePartitions) {
        let share_groups = self.share_groups_of(create.topic);
        for id in create.partition_ids() {
            if self.slots.get(&id).is_some() {
                continue;
            }
            let slot = self.next_slot;
            self.next_slot.0 += 1;
            let state = PartitionState::new(id, slot, create.epoch_base, create.log_append_time);
            self.partitions.insert(slot, Arc::new(state));
            self.slots.insert(id, slot);
            self.share_partitions.initialize_at_zero(slot, &share_groups);
        }
    }

    fn delete_topic(&mut self, topic: TopicId, effect: &mut ApplyEffect) {
        for slot in self.slots.of_topic(topic) {
            let Some(partition) = self.partitions.remove(&slot) else { continue };
            for (_, producer) in partition.producers() {
                let rejected = CommitResult::Rejected(Rejection::UnknownPartition);
                effect.released.extend(producer.held_batches.iter().map(|held| ReleasedBatch::of(held, rejected)));
            }
            self.groups.remove_slot(slot);
            self.transactions.remove_slot(slot);
            self.share_partitions.remove_slot(slot);
            effect.changed_slots.push(slot);
        }
        self.slots.remove_topic(topic);
        self.groups.remove_topic(topic);
    }

    fn set_timestamp_type(&mut self, topic: TopicId, log_append_time: bool, revision: u64) {
        for slot in self.slots.of_topic(topic) {
            let partition = self.partition_mut(slot).expect("the slot of a partition");
            if partition.timestamp_type_revision < revision {
                partition.log_append_time = log_append_time;
                partition.timestamp_type_revision = revision;
            }
        }
    }

    /// Advances the settled watermarks, then removes the pointers that had to be kept until now.
    fn fence_brokers(&mut self, fences: &[BrokerFence]) {
        for fence in fences {
            let current = self.fences.entry(fence.broker).or_default();
            *current = (*current).max((fence.epoch, fence.sequence));
        }
        for slot in std::mem::take(&mut self.trimmed) {
            self.remove_trimmed_pointers(slot);
        }
    }

    /// Whether no broker will send the pointer's commit request again, so that the pointer may be removed. Otherwise a
    /// repeated request could not find its first result, and the client would append its batch twice.
    pub fn is_settled(&self, pointer: &BatchPointer) -> bool {
        let object = pointer.object;
        let is_fenced = || self.fences.get(&object.broker).is_some_and(|f| (object.epoch, object.sequence) < *f);
        pointer.control.is_some() || pointer.level != 0 || is_fenced()
    }

    /// A writer settles a segment when the bucket has it. The end of its epoch does so without that proof.
    #[doc(hidden)]
    pub fn may_be_in_journal(&self, object: ObjectId) -> bool {
        let is_stored = |(epoch, settled): &(BrokerEpoch, u64)| *epoch == object.epoch && object.sequence < *settled;
        object.is_segment() && !self.fences.get(&object.broker).is_some_and(is_stored)
    }

    /// The brokers that have sent objects to this shard.
    #[doc(hidden)]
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

    fn append(&mut self, append: &ObjectAppend, append_time: Timestamp, term: u64, effect: &mut ApplyEffect) {
        let object = append.object;
        let is_fenced = self.fences.get(&object.broker).is_some_and(|f| (object.epoch, object.sequence) < *f);
        let position = self.chains.entry(object.broker).or_default().position_of(object, append.previous_sequence);
        let outcome = match position {
            // An object that was applied before the fence keeps its results.
            ChainPosition::AlreadyApplied => Some(EntryOutcome::Applied(self.commit_results(append))),
            ChainPosition::Fenced => Some(EntryOutcome::Fenced),
            ChainPosition::Next | ChainPosition::Gap { .. } if is_fenced => Some(EntryOutcome::Fenced),
            ChainPosition::Gap { last_sequence } => Some(EntryOutcome::ObjectOutOfOrder { last_sequence }),
            ChainPosition::Next => None,
        };
        if outcome.is_some() {
            effect.outcome = outcome;
            return;
        }
        let mut results = Vec::with_capacity(append.parts.iter().map(|p| p.batches.len()).sum());
        let rejects_new_producers = self.rejects_new_producers;
        let is_rejected = |partition: &PartitionState, batch: &BatchMetadata| {
            let is_new = |sequence: ProducerSequence| partition.producer(sequence.producer.id).is_none();
            rejects_new_producers && batch.sequence.is_some_and(is_new)
        };
        for part in &append.parts {
            let mut partition = self.partition_mut(part.slot);
            let high_watermark_before = partition.as_ref().map(|p| p.high_watermark);
            let mut start = part.start;
            for batch in &part.batches {
                let batch_index = results.len() as u32;
                let location = BatchLocation { object, batch_index, start, term, append_time };
                results.push(match &mut partition {
                    Some(partition) if is_rejected(partition, batch) => {
                        CommitResult::Rejected(Rejection::TooManyProducers)
                    }
                    Some(partition) => partition.append(batch, location, &mut effect.released),
                    None => CommitResult::Rejected(Rejection::UnknownPartition),
                });
                start += u64::from(batch.len);
            }
            if partition.map(|p| p.high_watermark) != high_watermark_before {
                effect.changed_slots.push(part.slot);
            }
        }
        // A batch of this object may have been held first and released by a later batch of the same object.
        for released in effect.released.iter().filter(|r| r.object == object) {
            results[released.batch_index as usize] = released.result;
        }
        effect.released.retain(|r| r.object != object);
        self.chains.entry(object.broker).or_default().record_object(object, &results);
        effect.outcome = Some(EntryOutcome::Applied(results));
    }

    fn release_held_batches(&mut self, release: ReleaseHeldBatches, term: u64, effect: &mut ApplyEffect) {
        if let Some(partition) = self.partitions.get_mut(&release.slot) {
            let partition = Arc::make_mut(partition);
            let ReleaseHeldBatches { producer_id, no_predecessor_in_flight, .. } = release;
            partition.release_held_batches(producer_id, no_predecessor_in_flight, term, &mut effect.released);
            effect.changed_slots.push(release.slot);
        }
    }

    fn write_txn_markers(&mut self, markers: &WriteTxnMarkers, term: u64, effect: &mut ApplyEffect) {
        let mut results = Vec::with_capacity(markers.targets.len());
        for target in &markers.targets {
            results.push(match self.partitions.get_mut(&target.slot) {
                None => Err(Rejection::UnknownPartition),
                Some(_) if target.has_groups => self.groups.end_transaction(target.slot, markers),
                Some(partition) => {
                    let partition = Arc::make_mut(partition);
                    let high_watermark_before = partition.high_watermark;
                    let result = partition.end_transaction(markers, term, &mut effect.released);
                    if partition.high_watermark != high_watermark_before {
                        effect.changed_slots.push(target.slot);
                    }
                    result
                }
            });
        }
        effect.outcome = Some(EntryOutcome::PartitionResults(results));
    }

    fn update_share_partitions(&mut self, entry: SharePartitionEntry, effect: &mut ApplyEffect) {
        let apply = |update: SharePartitionUpdate| {
            let partition = self.partitions.get(&update.slot).ok_or(Rejection::UnknownPartition)?;
            self.share_partitions.apply(update, partition.log_start_offset)
        };
        effect.outcome = Some(EntryOutcome::PartitionResults(entry.updates.into_iter().map(apply).collect()));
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

    fn expire_producers(&mut self, before: Timestamp, slots: &[Slot], effect: &mut ApplyEffect) {
        for slot in slots {
            if self.partitions.get(slot).is_some_and(|partition| partition.has_idle_producers(before)) {
                self.partition_mut(*slot).expect("found above").expire_producers(before, &mut effect.released);
            }
            self.groups.expire_producers(*slot, before);
        }
    }

    fn advance_log_start(&mut self, log_start_offsets: &[(Slot, Offset)], effect: &mut ApplyEffect) {
        for (slot, log_start) in log_start_offsets {
            let is_writable = self.partitions.get(slot).is_some_and(|partition| partition.writer() == Writer::Clients);
            if is_writable && self.move_log_start(*slot, *log_start) {
                effect.changed_slots.push(*slot);
            }
        }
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
