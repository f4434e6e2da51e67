//! The effect of each kind of log entry.

use std::sync::Arc;

use milepost_types::{Offset, Partition, Slot, Timestamp, TopicId};

use super::{ApplyEffect, ShardState};
use crate::commit_result::{CommitResult, EntryOutcome, Rejection, ReleasedBatch};
use crate::entry::{BrokerFence, CreatePartitions, ReleaseHeldBatches, ShardEntry, ShardEntryError};
use crate::invariants;
use crate::mirror_entry::Writer;
use crate::object_append::{BatchMetadata, ObjectAppend, ProducerSequence};
use crate::object_chain::ChainPosition;
use crate::partition::{BatchLocation, PartitionState};
use crate::share::{DeadRange, SharePartitionEntry, SharePartitionUpdate};
use crate::txn_markers::WriteTxnMarkers;

impl ShardState {
    /// Applies one log entry of Raft term `term`.
    ///
    /// # Errors
    /// This build cannot decode the entry. The replica must stop; it must not skip the entry.
    pub fn apply(&mut self, term: u64, payload: &[u8]) -> Result<ApplyEffect, ShardEntryError> {
        let entry = ShardEntry::decode(payload)?;
        self.format_level = self.format_level.max(ShardEntry::min_level(payload).unwrap_or_default());
        Ok(self.apply_entry(term, entry))
    }

    #[expect(clippy::too_many_lines, reason = "a table of all kinds of entries")]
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
            ShardEntry::LimitAppendTimes { time } => self.limit_append_times(time),
            ShardEntry::ChangeStreamsGroup { slot, term: entry_term, group, change } => {
                let is_current = entry_term == term && self.partitions.contains_key(&slot);
                if !(is_current && self.groups.change_streams_group(slot, group, change)) {
                    effect.outcome = Some(EntryOutcome::Fenced);
                }
            }
            ShardEntry::NameTopics { mut slots } => {
                slots.retain(|(slot, _)| self.partitions.contains_key(slot));
                slots.iter().for_each(|(slot, names)| self.groups.name_topics(*slot, names));
            }
            ShardEntry::AddDeadLetters { entry, letters } if entry.term == term => {
                self.add_dead_letters(entry, letters, &mut effect);
            }
            ShardEntry::StartShareGroups { topic, partitions, groups } => {
                for slot in partitions.into_iter().filter_map(|index| self.slots.get(&Partition { topic, index })) {
                    self.share_partitions.initialize_at_zero(slot, &groups);
                }
            }
            ShardEntry::SetWallTime { term: entry_term, clock_ms, time } if entry_term == term => {
                self.groups.set_wall_time(clock_ms, time);
            }
            ShardEntry::RemoveDeadLetters { slot, group, written } => {
                self.share_partitions.dead_letters.remove(&(slot, group), &written);
            }
            ShardEntry::LimitTombstones => self.groups.limit_tombstones(),
            ShardEntry::FenceStamps { below } => self.stamp_fence = self.stamp_fence.max(below),
            #[cfg(feature = "test-format-level")]
            ShardEntry::Test => {}
            // Written by a coordinator of another term, or for a deleted partition.
            ShardEntry::Group(_)
            | ShardEntry::OffsetCommits(_)
            | ShardEntry::ExpireGroups(_)
            | ShardEntry::Transaction(_)
            | ShardEntry::Transactions(_)
            | ShardEntry::SharePartitions(_)
            | ShardEntry::AddDeadLetters { .. }
            | ShardEntry::SetWallTime { .. }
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

    pub(super) fn create_partitions(&mut self, create: &CreatePartitions) {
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
    pub(super) fn fence_brokers(&mut self, fences: &[BrokerFence]) {
        for fence in fences {
            let current = self.fences.entry(fence.broker).or_default();
            *current = (*current).max((fence.epoch, fence.sequence));
        }
        for slot in std::mem::take(&mut self.trimmed) {
            self.remove_trimmed_pointers(slot);
        }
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

    fn add_dead_letters(&mut self, entry: SharePartitionEntry, letters: Vec<Vec<DeadRange>>, effect: &mut ApplyEffect) {
        let keys = Vec::from_iter(entry.updates.iter().map(|update| (update.slot, update.group_id.clone())));
        self.update_share_partitions(entry, effect);
        if let Some(EntryOutcome::PartitionResults(results)) = &effect.outcome {
            let applied = keys.into_iter().zip(letters).zip(results).filter(|(_, result)| result.is_ok());
            applied.for_each(|((key, ranges), _)| self.share_partitions.dead_letters.add(key, ranges));
        }
    }

    fn limit_append_times(&mut self, time: Timestamp) {
        let ahead = self.partitions().filter(|partition| partition.last_append_time > time);
        for slot in ahead.map(|partition| partition.slot).collect::<Vec<Slot>>() {
            self.partition_mut(slot).expect("the slot of a partition").last_append_time = time;
        }
    }
}
