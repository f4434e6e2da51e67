mod mirror;
mod restore;

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::cleaning::CleaningProgress;
use crate::commit_result::{CommitResult, Rejection, ReleasedBatch};
use crate::memory::{ShardMemory, allocation_bytes, first_node_bytes};
use crate::mirror_entry::Writer;
use crate::object_append::{BatchMetadata, ProducerSequence};
use crate::pointer::{BatchPointer, CONTROL_BATCH_BYTES, TxnEndMarker};
use crate::pointer_log::PointerLog;
use crate::producer::{AppendedBatch, HeldBatch, PRODUCER_BYTES, ProducerState, SequenceCheck};
use crate::transaction_index::TransactionIndex;
use crate::txn_markers::WriteTxnMarkers;
use milepost_types::{LeaderEpoch, ObjectId, Offset, Partition, Slot, Timestamp, arc_map};

/// Leader epochs that a partition stores.
const LEADER_EPOCHS_MAX: usize = 16;

/// The replicated state of one partition.
///
/// ```text
/// log_start_offset ≤ last_stable_offset ≤ high_watermark = end of the last pointer
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    pub id: Partition,
    pub slot: Slot,
    pub epoch_base: LeaderEpoch,
    pub log_append_time: bool,
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub pointers: PointerLog,
    /// (leader epoch, its first offset), ascending. Used for OffsetForLeaderEpoch. Older epochs are merged if there are
    /// more than [`LEADER_EPOCHS_MAX`]. Their end offset is then too high, which is safe: committed records are never
    /// truncated.
    pub leader_epochs: Vec<(LeaderEpoch, Offset)>,
    #[serde(with = "arc_map")]
    producers: OrdMap<i64, Arc<ProducerState>>,
    pub transactions: TransactionIndex,
    pub cleaning: CleaningProgress,
    pub(super) last_append_time: Timestamp,
    /// Revision of the latest change of `log_append_time`.
    #[serde(default)]
    pub(super) timestamp_type_revision: u64,
    /// `None` while only clients have written. Not in snapshots of the first level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    writer: Option<Box<mirror::WriterState>>,
}

/// The position of a batch in its object, and the term and append time of its log entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchLocation {
    pub object: ObjectId,
    pub batch_index: u32,
    /// First byte of the batch in the object.
    pub start: u64,
    pub term: u64,
    pub append_time: Timestamp,
}

/// The role of a batch in a transaction.
enum BatchRole {
    FirstOfTransaction,
    /// A later batch of a transaction, or a batch without one.
    Other,
    EndMarker(TxnEndMarker),
}

impl PartitionState {
    pub(super) fn new(id: Partition, slot: Slot, epoch_base: LeaderEpoch, log_append_time: bool) -> Self {
        PartitionState {
            id,
            slot,
            epoch_base,
            log_append_time,
            log_start_offset: Offset(0),
            high_watermark: Offset(0),
            pointers: PointerLog::default(),
            leader_epochs: Vec::new(),
            producers: OrdMap::new(),
            transactions: TransactionIndex::default(),
            cleaning: CleaningProgress::default(),
            last_append_time: 0,
            timestamp_type_revision: 0,
            writer: None,
        }
    }

    /// The first offset of the earliest open transaction, or else the high watermark. It is never inside of a pointer.
    pub fn first_unstable_offset(&self) -> Offset {
        self.transactions.first_open().unwrap_or(self.high_watermark)
    }

    /// The first unstable offset, but never less than the log start offset.
    pub fn last_stable_offset(&self) -> Offset {
        self.first_unstable_offset().max(self.log_start_offset)
    }

    pub fn leader_epoch(&self, term: u64) -> LeaderEpoch {
        self.epoch_base.in_term(term)
    }

    /// Looks up an epoch for OffsetForLeaderEpoch (KIP-101, Kafka: `LeaderEpochFileCache.endOffsetFor`).
    ///
    /// Returns the largest stored epoch ≤ `epoch` and its end offset. If all stored epochs are larger, returns `epoch`
    /// itself and the offset where the first of them begins. The current epoch ends at the high watermark, even if
    /// nothing was appended in it. `None` if `epoch` is newer than `current`.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch, current: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        if epoch < LeaderEpoch(0) || epoch > current {
            return None;
        }
        if epoch == current {
            return Some((current, self.high_watermark));
        }
        let next = self.leader_epochs.partition_point(|(e, _)| *e <= epoch);
        let end = self.leader_epochs.get(next).map_or(self.high_watermark, |(_, start)| *start);
        let found = next.checked_sub(1).map_or(epoch, |index| self.leader_epochs[index].0);
        Some((found, end))
    }

    pub fn producer(&self, id: i64) -> Option<&ProducerState> {
        self.producers.get(&id).map(|state| &**state)
    }

    fn producer_mut(&mut self, id: i64) -> &mut ProducerState {
        Arc::make_mut(self.producers.entry(id).or_default())
    }

    pub fn producers(&self) -> impl Iterator<Item = (&i64, &ProducerState)> {
        self.producers.iter().map(|(id, state)| (id, &**state))
    }

    pub(super) fn add_memory(&self, memory: &mut ShardMemory) {
        let epochs = allocation_bytes(self.leader_epochs.capacity() * size_of::<(LeaderEpoch, Offset)>());
        memory.pointers += self.pointers.memory() + self.transactions.memory() + epochs;
        if !self.producers.is_empty() {
            memory.producers += first_node_bytes::<i64>() + self.producers.len() * PRODUCER_BYTES;
        }
    }

    /// Appends `batch` if its sequence is the next one of its producer. Held batches that follow it are appended as
    /// well and added to `released`.
    pub(super) fn append(
        &mut self,
        batch: &BatchMetadata,
        location: BatchLocation,
        released: &mut Vec<ReleasedBatch>,
    ) -> CommitResult {
        if self.writer() != Writer::Clients {
            // Retriable. The broker refuses the retry with the reason.
            return CommitResult::Rejected(Rejection::UnknownPartition);
        }
        let Some(sequence) = batch.sequence else {
            let (base_offset, append_time) = self.assign_offsets(batch, location, BatchRole::Other);
            return CommitResult::Appended { base_offset, append_time };
        };
        let producer_id = sequence.producer.id;
        match ProducerState::check(self.producer(producer_id), sequence, batch.offset_count) {
            SequenceCheck::Append => {
                let result = self.append_with_sequence(sequence, batch, location);
                self.append_ready_batches(producer_id, location.term, released);
                result
            }
            SequenceCheck::Duplicate(appended) => appended.duplicate_result(),
            SequenceCheck::StaleEpoch => CommitResult::Rejected(Rejection::StaleProducerEpoch),
            SequenceCheck::Behind => CommitResult::Rejected(Rejection::DuplicateSequence),
            SequenceCheck::OutOfOrder => CommitResult::Rejected(Rejection::OutOfOrderSequence),
            SequenceCheck::WrongTransaction => CommitResult::Rejected(Rejection::InvalidTxnState),
            SequenceCheck::Ahead => {
                let held = HeldBatch {
                    object: location.object.to_packed(),
                    batch_index: location.batch_index,
                    start: location.start,
                    len: batch.len,
                    offset_count: batch.offset_count,
                    max_timestamp: batch.max_timestamp,
                    epoch: sequence.producer.epoch,
                    base_sequence: sequence.base_sequence,
                    transaction: sequence.transaction,
                    append_time: location.append_time,
                };
                let state = self.producer_mut(producer_id);
                if let Some(replaced) = state.take_repeated(&held) {
                    released.push(ReleasedBatch::of(&replaced, CommitResult::Rejected(Rejection::SequenceGap)));
                }
                if state.hold(held) { CommitResult::Held } else { CommitResult::Rejected(Rejection::SequenceGap) }
            }
        }
    }

    /// Ends a producer's transaction in this partition. The marker takes one offset. Held batches of the transaction
    /// are rejected.
    ///
    /// # Errors
    /// See [`EndedTransactions::check_marker`](crate::txn_markers::EndedTransactions::check_marker).
    pub(super) fn end_transaction(
        &mut self,
        marker: &WriteTxnMarkers,
        term: u64,
        released: &mut Vec<ReleasedBatch>,
    ) -> Result<(), Rejection> {
        let producer_id = marker.producer.id;
        let state = self.producer(producer_id);
        let epoch = state.filter(|state| state.is_known()).map(|state| state.epoch);
        let ends_transaction = state.map_or(Ok(true), |state| state.ended_transactions.check_marker(epoch, marker))?;
        if !ends_transaction {
            return Ok(());
        }
        let open = self.producer_mut(producer_id).end_transaction(marker);
        if open.is_none() && self.writer() != Writer::Clients {
            // The next offset belongs to the source.
            return Ok(());
        }
        let marker_offset = self.append_marker(marker, term);
        if let Some(open) = open {
            self.transactions.end(open.first_offset, marker_offset, marker.commit);
        }
        self.append_ready_batches(producer_id, term, released);
        Ok(())
    }

    /// Ends the wait of a producer's held batches.
    ///
    /// With `no_predecessor_in_flight` an unknown producer begins with its lowest held sequence; the batches of a known
    /// producer are rejected as out of order, since the gap is final. Otherwise the producer has to send them again.
    pub(super) fn release_held_batches(
        &mut self,
        producer_id: i64,
        no_predecessor_in_flight: bool,
        term: u64,
        released: &mut Vec<ReleasedBatch>,
    ) {
        if !self.producers.contains_key(&producer_id) {
            return;
        }
        let state = self.producer_mut(producer_id);
        let is_gap_final = state.is_known() && no_predecessor_in_flight;
        let rejection = if is_gap_final { Rejection::OutOfOrderSequence } else { Rejection::SequenceGap };
        if !state.is_known() && no_predecessor_in_flight {
            state.held_batches.sort_by_key(|h| (h.epoch, h.base_sequence));
            if !state.held_batches.is_empty() {
                let first = state.held_batches.remove(0);
                let result = self.append_held(producer_id, &first, term);
                released.push(ReleasedBatch::of(&first, result));
                self.append_ready_batches(producer_id, term, released);
            }
        }
        let state = self.producer_mut(producer_id);
        let rejected = CommitResult::Rejected(rejection);
        released.extend(state.held_batches.drain(..).map(|held| ReleasedBatch::of(&held, rejected)));
        if !state.is_known() {
            self.producers.remove(&producer_id);
        }
    }

    pub(super) fn expire_producers(&mut self, before: Timestamp, released: &mut Vec<ReleasedBatch>) {
        let idle = self.producers.iter().filter(|(_, state)| state.is_idle(before));
        for id in idle.map(|(id, _)| *id).collect::<Vec<_>>() {
            let state = self.producers.remove(&id).expect("found above");
            let rejected = CommitResult::Rejected(Rejection::SequenceGap);
            released.extend(state.held_batches.iter().map(|held| ReleasedBatch::of(held, rejected)));
        }
    }

    pub fn has_idle_producers(&self, before: Timestamp) -> bool {
        self.producers.values().any(|state| state.is_idle(before))
    }

    /// Whether a batch of `object` waits for earlier sequences of its producer.
    pub fn is_held(&self, producer_id: i64, object: ObjectId, batch_index: u32) -> bool {
        let is_batch = |held: &HeldBatch| held.batch_index == batch_index && held.object_id() == object;
        self.producers.get(&producer_id).is_some_and(|state| state.held_batches.iter().any(is_batch))
    }

    /// The batch with this sequence, if it is one of the recent batches of its producer.
    pub(super) fn find_duplicate(&self, sequence: ProducerSequence, offset_count: u32) -> Option<AppendedBatch> {
        match ProducerState::check(self.producer(sequence.producer.id), sequence, offset_count) {
            SequenceCheck::Duplicate(appended) => Some(appended),
            _ => None,
        }
    }

    fn append_with_sequence(
        &mut self,
        sequence: ProducerSequence,
        batch: &BatchMetadata,
        location: BatchLocation,
    ) -> CommitResult {
        let producer_id = sequence.producer.id;
        let open_transaction = self.producer(producer_id).and_then(|state| state.open_transaction);
        let begins_transaction = sequence.transaction.is_some() && open_transaction.is_none();
        let role = if begins_transaction { BatchRole::FirstOfTransaction } else { BatchRole::Other };
        let (base_offset, append_time) = self.assign_offsets(batch, location, role);
        if begins_transaction {
            self.transactions.begin(base_offset, producer_id);
        }
        let appended = AppendedBatch {
            base_sequence: sequence.base_sequence,
            offset_count: batch.offset_count,
            base_offset,
            append_time,
        };
        self.producer_mut(producer_id).record(sequence, appended, location.append_time);
        CommitResult::Appended { base_offset, append_time }
    }

    fn append_held(&mut self, producer_id: i64, held: &HeldBatch, term: u64) -> CommitResult {
        let sequence = held.sequence(producer_id);
        let batch = BatchMetadata {
            len: held.len,
            offset_count: held.offset_count,
            max_timestamp: held.max_timestamp,
            sequence: Some(sequence),
        };
        let location = BatchLocation {
            object: held.object_id(),
            batch_index: held.batch_index,
            start: held.start,
            term,
            append_time: held.append_time,
        };
        self.append_with_sequence(sequence, &batch, location)
    }

    /// Takes out the held batches that no longer wait for an earlier sequence, and appends or rejects them. There are
    /// at most `HELD_BATCHES_MAX`.
    fn append_ready_batches(&mut self, producer_id: i64, term: u64, released: &mut Vec<ReleasedBatch>) {
        loop {
            let Some(state) = self.producer(producer_id) else { return };
            let ready = state.held_batches.iter().enumerate().find_map(|(index, held)| {
                match ProducerState::check(Some(state), held.sequence(producer_id), held.offset_count) {
                    SequenceCheck::Ahead => None,
                    check => Some((index, check)),
                }
            });
            let Some((index, check)) = ready else { return };
            let held = self.producer_mut(producer_id).held_batches.remove(index);
            let result = match check {
                SequenceCheck::Append => self.append_held(producer_id, &held, term),
                SequenceCheck::Duplicate(appended) => appended.duplicate_result(),
                SequenceCheck::StaleEpoch => CommitResult::Rejected(Rejection::StaleProducerEpoch),
                SequenceCheck::Behind => CommitResult::Rejected(Rejection::DuplicateSequence),
                SequenceCheck::OutOfOrder | SequenceCheck::Ahead => {
                    CommitResult::Rejected(Rejection::OutOfOrderSequence)
                }
                SequenceCheck::WrongTransaction => CommitResult::Rejected(Rejection::InvalidTxnState),
            };
            released.push(ReleasedBatch::of(&held, result));
        }
    }

    fn append_marker(&mut self, marker: &WriteTxnMarkers, term: u64) -> Offset {
        let end_marker = TxnEndMarker {
            producer_id: marker.producer.id,
            producer_epoch: marker.producer.epoch,
            commit: marker.commit,
            coordinator_epoch: marker.coordinator_epoch,
        };
        let append_time = marker.append_time;
        let batch =
            BatchMetadata { len: CONTROL_BATCH_BYTES, offset_count: 1, max_timestamp: append_time, sequence: None };
        let location = BatchLocation { object: ObjectId::default(), batch_index: 0, start: 0, term, append_time };
        let (offset, _) = self.assign_offsets(&batch, location, BatchRole::EndMarker(end_marker));
        offset
    }

    /// Returns the latest epoch, which is `epoch` unless that is lower.
    fn begin_leader_epoch(&mut self, epoch: LeaderEpoch, first_offset: Offset) -> LeaderEpoch {
        if let Some((latest, _)) = self.leader_epochs.last().filter(|(latest, _)| *latest >= epoch) {
            return *latest;
        }
        self.leader_epochs.push((epoch, first_offset));
        if self.leader_epochs.len() > LEADER_EPOCHS_MAX {
            // The first epoch now ends where the second one did.
            self.leader_epochs.remove(1);
        }
        epoch
    }

    /// Assigns the next offsets to `batch` and adds its pointer. Offsets are assigned nowhere else.
    ///
    /// Adjacent batches of one object and leader epoch share a pointer. But each transaction begins with a new pointer,
    /// so that the last stable offset is never inside of a pointer.
    fn assign_offsets(
        &mut self,
        batch: &BatchMetadata,
        location: BatchLocation,
        role: BatchRole,
    ) -> (Offset, Option<Timestamp>) {
        let base_offset = self.high_watermark;
        let end_offset = base_offset + i64::from(batch.offset_count);
        let leader_epoch = self.leader_epoch(location.term);
        self.last_append_time = self.last_append_time.max(location.append_time);
        let append_time = self.log_append_time.then_some(self.last_append_time);
        let max_timestamp = append_time.unwrap_or(batch.max_timestamp);
        self.begin_leader_epoch(leader_epoch, base_offset);
        let may_extend = matches!(role, BatchRole::Other);
        let control = match role {
            BatchRole::EndMarker(marker) => Some(marker),
            BatchRole::FirstOfTransaction | BatchRole::Other => None,
        };
        let pointer = BatchPointer {
            base_offset,
            last_offset: end_offset - 1,
            leader_epoch,
            object: location.object.stored(),
            start: location.start,
            len: batch.len.into(),
            max_timestamp,
            append_time,
            control,
            level: 0,
        };
        if !(may_extend && self.pointers.extend_last(&pointer)) {
            self.pointers.push(pointer);
        }
        self.high_watermark = end_offset;
        (base_offset, append_time)
    }
}
