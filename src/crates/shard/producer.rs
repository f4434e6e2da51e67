//! The state of one idempotent producer in a partition, and the check of its next batch.
//!
//! The rules are those of Kafka (`ProducerAppendInfo.checkSequence`, KIP-98) with one addition: a batch that arrives
//! before its predecessor is *held*, because the producer may have sent the two to different brokers.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::commit_result::CommitResult;
use crate::memory::{allocation_bytes, shared_entry_bytes};
use crate::object_append::{BatchTransaction, ProducerSequence};
use crate::txn_markers::{EndedTransactions, WriteTxnMarkers};
use milepost_types::{
    BrokerEpoch, BrokerId, ObjectId, Offset, Producer, Timestamp, increment_sequence, sequence_distance,
};

/// As in Kafka: the number of batches that an idempotent producer may have in flight.
const RECENT_BATCHES_MAX: usize = 5;
const HELD_BATCHES_MAX: usize = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerState {
    pub epoch: i16,
    /// The first sequence of this epoch that was appended. A batch before it was never appended, so it is no duplicate.
    pub first_sequence: i32,
    pub recent_batches: VecDeque<AppendedBatch>,
    pub held_batches: Vec<HeldBatch>,
    pub last_timestamp: Timestamp,
    pub open_transaction: Option<OpenTransaction>,
    pub ended_transactions: EndedTransactions,
}

/// The estimated memory that a producer's state takes in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerMemory {
    pub bytes: usize,
    /// When the producer was last active.
    pub last_timestamp: Timestamp,
    /// It cannot be removed, because it has an open transaction.
    pub is_in_transaction: bool,
}

/// The memory of a producer in one partition, with all of its recent batches. Held batches stay only for seconds.
pub const PRODUCER_BYTES: usize =
    shared_entry_bytes::<i64, ProducerState>() + allocation_bytes(RECENT_BATCHES_MAX * size_of::<AppendedBatch>());

/// The open transaction of a producer. Its next batch must be part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub number: u64,
    pub first_offset: Offset,
}

/// A recently appended batch. A retry of it gets the same offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendedBatch {
    pub base_sequence: i32,
    pub offset_count: u32,
    pub base_offset: Offset,
    /// See [`BatchPointer::append_time`](crate::BatchPointer::append_time).
    pub append_time: Option<Timestamp>,
}

impl AppendedBatch {
    pub(super) fn duplicate_result(&self) -> CommitResult {
        CommitResult::Duplicate { base_offset: self.base_offset, append_time: self.append_time }
    }
}

/// A batch that waits for its predecessor. Its bytes are durable, but it has no offset yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBatch {
    /// See [`ObjectId::to_packed`].
    pub object: (BrokerId, BrokerEpoch, u64, u16),
    /// Position of the batch among the object's batches for this shard.
    pub batch_index: u32,
    pub start: u64,
    pub len: u32,
    pub offset_count: u32,
    pub max_timestamp: Timestamp,
    pub epoch: i16,
    pub base_sequence: i32,
    pub transaction: Option<BatchTransaction>,
    pub append_time: Timestamp,
}

impl HeldBatch {
    pub fn object_id(&self) -> ObjectId {
        ObjectId::from_packed(self.object)
    }

    pub(super) fn sequence(&self, producer_id: i64) -> ProducerSequence {
        let producer = Producer { id: producer_id, epoch: self.epoch };
        ProducerSequence { producer, base_sequence: self.base_sequence, transaction: self.transaction }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceCheck {
    Append,
    Duplicate(AppendedBatch),
    /// Earlier batches are missing. They may still be in flight.
    Ahead,
    StaleEpoch,
    /// Appended, but before the recent batches: DUPLICATE_SEQUENCE_NUMBER, which clients treat as success. (Kafka
    /// cannot distinguish this case from `OutOfOrder`, and returns OUT_OF_ORDER_SEQUENCE_NUMBER.)
    Behind,
    /// Never appended, although later sequences are; or overlaps an appended batch, but is no retry of it.
    OutOfOrder,
    /// Its transaction has ended, or another one is open (Kafka: `InvalidTxnStateException`).
    WrongTransaction,
}

impl SequenceCheck {
    /// Checks the first batch of a producer epoch in the partition. It must begin with sequence 0.
    ///
    /// A batch with another sequence is held, as earlier batches may still arrive through another broker. With
    /// transaction version 2 it is rejected instead: these clients retry when an earlier batch is in flight (KIP-890,
    /// Kafka: `ProducerAppendInfo.checkSequence`).
    fn of_first_batch(sequence: ProducerSequence) -> SequenceCheck {
        match sequence.base_sequence {
            0 => SequenceCheck::Append,
            _ if sequence.transaction.is_some_and(|transaction| transaction.bumps_epoch) => SequenceCheck::OutOfOrder,
            _ => SequenceCheck::Ahead,
        }
    }
}

impl ProducerState {
    /// Checks a batch with this sequence. `state` is `None` if the partition has no state of the producer.
    pub fn check(state: Option<&ProducerState>, sequence: ProducerSequence, offset_count: u32) -> SequenceCheck {
        let Some(state) = state.filter(|s| s.is_known()) else {
            // Transactions are numbered from 1.
            if sequence.transaction.is_some_and(|transaction| transaction.number == 0) {
                return SequenceCheck::WrongTransaction;
            }
            return SequenceCheck::of_first_batch(sequence);
        };
        if sequence.producer.epoch < state.epoch {
            return SequenceCheck::StaleEpoch;
        }
        let is_same_epoch = sequence.producer.epoch == state.epoch;
        let is_same_batch = |appended: &&AppendedBatch| {
            appended.base_sequence == sequence.base_sequence && appended.offset_count == offset_count
        };
        if let Some(appended) = state.recent_batches.iter().find(is_same_batch).filter(|_| is_same_epoch) {
            return SequenceCheck::Duplicate(*appended);
        }
        if !state.accepts_transaction(sequence.transaction) {
            return SequenceCheck::WrongTransaction;
        }
        if !is_same_epoch || state.recent_batches.is_empty() {
            return SequenceCheck::of_first_batch(sequence);
        }
        let distance = sequence_distance(state.expected_sequence(), sequence.base_sequence);
        let is_after_first = sequence_distance(state.first_sequence, sequence.base_sequence) >= 0;
        match distance {
            0 => SequenceCheck::Append,
            1.. => SequenceCheck::Ahead,
            _ if distance + i64::from(offset_count) <= 0 && is_after_first => SequenceCheck::Behind,
            _ => SequenceCheck::OutOfOrder,
        }
    }

    /// Whether a batch or a marker of the producer was appended. Otherwise the state has only held batches.
    pub fn is_known(&self) -> bool {
        !self.recent_batches.is_empty() || self.ended_transactions.coordinator_epoch.is_some()
    }

    pub fn memory(&self) -> ProducerMemory {
        let is_in_transaction = self.open_transaction.is_some();
        ProducerMemory { bytes: PRODUCER_BYTES, last_timestamp: self.last_timestamp, is_in_transaction }
    }

    /// Whether the producer has been idle since `before`. A producer with an open transaction is not idle.
    pub(super) fn is_idle(&self, before: Timestamp) -> bool {
        self.last_timestamp < before && self.open_transaction.is_none()
    }

    /// The (epoch, sequence) of the next batch; `None` if the producer is unknown.
    pub fn next_sequence(&self) -> Option<(i16, i32)> {
        self.is_known().then(|| (self.epoch, self.expected_sequence()))
    }

    fn accepts_transaction(&self, transaction: Option<BatchTransaction>) -> bool {
        match (transaction.map(|transaction| transaction.number), self.open_transaction) {
            (None, open) => open.is_none(),
            (Some(number), None) => number > self.ended_transactions.last_ended,
            (Some(number), Some(open)) => number == open.number,
        }
    }

    /// The last sequence that was appended in the current epoch.
    pub fn last_sequence(&self) -> Option<i32> {
        self.recent_batches.back().map(|last| increment_sequence(last.base_sequence, last.offset_count - 1))
    }

    fn expected_sequence(&self) -> i32 {
        self.recent_batches.back().map_or(0, |last| increment_sequence(last.base_sequence, last.offset_count))
    }

    /// Records a batch that was appended at `time`, the time of its log entry.
    pub(super) fn record(&mut self, sequence: ProducerSequence, appended: AppendedBatch, time: Timestamp) {
        if sequence.producer.epoch != self.epoch || self.recent_batches.is_empty() {
            self.epoch = sequence.producer.epoch;
            self.first_sequence = appended.base_sequence;
            self.recent_batches.clear();
        }
        if self.recent_batches.len() == RECENT_BATCHES_MAX {
            self.recent_batches.pop_front();
        }
        // The queue would otherwise double its capacity.
        self.recent_batches.reserve_exact(RECENT_BATCHES_MAX.saturating_sub(self.recent_batches.len()));
        self.recent_batches.push_back(appended);
        self.last_timestamp = self.last_timestamp.max(time);
        if let (Some(BatchTransaction { number, .. }), None) = (sequence.transaction, self.open_transaction) {
            self.open_transaction = Some(OpenTransaction { number, first_offset: appended.base_offset });
            // The coordinator begins a transaction only after all earlier ones have ended.
            self.ended_transactions.last_ended = self.ended_transactions.last_ended.max(number - 1);
        }
    }

    /// Ends the open transaction, if there is one, and returns it. After a marker with a newer epoch, sequences begin
    /// at 0.
    pub(super) fn end_transaction(&mut self, marker: &WriteTxnMarkers) -> Option<OpenTransaction> {
        let epoch = marker.producer.epoch;
        if !self.is_known() || epoch > self.epoch {
            self.epoch = epoch;
            self.first_sequence = 0;
            self.recent_batches.clear();
        }
        let open = self.open_transaction.take();
        self.ended_transactions.record_marker(marker, open.map(|open| open.number));
        self.last_timestamp = self.last_timestamp.max(marker.append_time);
        open
    }

    /// Removes the held batch that `held` repeats, so that the retry takes its place. Otherwise, if the broker that
    /// sent the first one has failed, its wait never ends, and five such batches block the producer.
    pub(super) fn take_repeated(&mut self, held: &HeldBatch) -> Option<HeldBatch> {
        let key = |h: &HeldBatch| (h.epoch, h.base_sequence, h.offset_count);
        let index = self.held_batches.iter().position(|h| key(h) == key(held))?;
        Some(self.held_batches.remove(index))
    }

    /// Returns false if [`HELD_BATCHES_MAX`] batches are held already.
    pub(super) fn hold(&mut self, held: HeldBatch) -> bool {
        if self.held_batches.len() >= HELD_BATCHES_MAX {
            return false;
        }
        self.last_timestamp = self.last_timestamp.max(held.append_time);
        self.held_batches.push(held);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence(epoch: i16, base_sequence: i32) -> ProducerSequence {
        ProducerSequence { producer: Producer { id: 7, epoch }, base_sequence, transaction: None }
    }

    fn appended(base_sequence: i32, offset_count: u32, base_offset: i64) -> AppendedBatch {
        AppendedBatch { base_sequence, offset_count, base_offset: Offset(base_offset), append_time: None }
    }

    /// The state after batches with these (base sequence, offset count) at the offsets 0, 100, 200...
    fn after(epoch: i16, batches: &[(i32, u32)]) -> ProducerState {
        let mut state = ProducerState::default();
        for (i, (base_sequence, offset_count)) in batches.iter().enumerate() {
            let appended = appended(*base_sequence, *offset_count, 100 * i as i64);
            state.record(sequence(epoch, *base_sequence), appended, 0);
        }
        state
    }

    #[test]
    fn an_unknown_producer_begins_with_sequence_zero_or_waits() {
        assert_eq!(ProducerState::check(None, sequence(0, 0), 1), SequenceCheck::Append);
        assert_eq!(ProducerState::check(None, sequence(0, 9), 1), SequenceCheck::Ahead);
    }

    #[test]
    fn a_retry_of_one_of_the_last_five_batches_gets_its_offset() {
        let state = after(0, &[(0, 10), (10, 10), (20, 10), (30, 10), (40, 10), (50, 10)]);
        assert_eq!(
            ProducerState::check(Some(&state), sequence(0, 10), 10),
            SequenceCheck::Duplicate(appended(10, 10, 100))
        );
        assert_eq!(
            ProducerState::check(Some(&state), sequence(0, 50), 10),
            SequenceCheck::Duplicate(appended(50, 10, 500))
        );
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 0), 10), SequenceCheck::Behind);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 60), 5), SequenceCheck::Append);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 61), 5), SequenceCheck::Ahead);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 55), 10), SequenceCheck::OutOfOrder);
    }

    /// A client treats a duplicate as success, so a batch that was never appended must not be reported as one.
    #[test]
    fn a_batch_before_the_first_appended_one_is_never_a_duplicate() {
        let state = after(0, &[(10, 5), (15, 5), (20, 5), (25, 5), (30, 5), (35, 5)]);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 10), 5), SequenceCheck::Behind);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 5), 5), SequenceCheck::OutOfOrder);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 0), 5), SequenceCheck::OutOfOrder);
    }

    #[test]
    fn a_new_epoch_fences_the_old_one_and_begins_with_sequence_zero() {
        let state = after(3, &[(0, 10)]);
        assert_eq!(ProducerState::check(Some(&state), sequence(2, 10), 1), SequenceCheck::StaleEpoch);
        assert_eq!(ProducerState::check(Some(&state), sequence(4, 0), 1), SequenceCheck::Append);
        assert_eq!(ProducerState::check(Some(&state), sequence(4, 10), 1), SequenceCheck::Ahead);
    }

    #[test]
    fn sequences_wrap_to_zero() {
        let state = after(0, &[(i32::MAX - 1, 2)]);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 0), 4), SequenceCheck::Append);
        let state = after(0, &[(i32::MAX - 1, 4)]);
        assert_eq!(ProducerState::check(Some(&state), sequence(0, 2), 4), SequenceCheck::Append);
    }
}
