//! Transactions in a partition.

use super::*;
use milepost_types::{BrokerEpoch, LeaderEpoch, ObjectId, Offset, Producer};

/// Slots 0 and 1 have records, slot 2 has groups.
struct TransactionTestShard {
    state: ShardState,
    /// A replica that is restored from a snapshot before every entry.
    restored: ShardState,
    sequence: u64,
}

impl TransactionTestShard {
    fn new() -> TransactionTestShard {
        let mut shard =
            TransactionTestShard { state: ShardState::default(), restored: ShardState::default(), sequence: 0 };
        let create = CreatePartitions { partitions: vec![0, 1, 2], ..CreatePartitions::default() };
        shard.apply(ShardEntry::CreatePartitions(create));
        shard
    }

    fn apply(&mut self, entry: ShardEntry) -> ApplyEffect {
        let before = self.state.partition_in_slot(Slot(0)).cloned();
        let effect = self.state.apply(1, &entry.encode()).unwrap();
        self.restored = ShardState::from_snapshot(&self.restored.to_snapshot()).unwrap();
        assert_eq!(self.restored.apply(1, &entry.encode()).unwrap(), effect);
        assert_eq!(self.restored.digest(), self.state.digest());
        assert!(invariants::hold(&self.state));
        if let Some(before) = before {
            assert!(invariants::watermarks_only_grow(&before, self.state.partition_in_slot(Slot(0)).unwrap()));
        }
        effect
    }

    /// Appends adjacent batches of one object to slot 0.
    fn append_effect(&mut self, batches: &[BatchMetadata]) -> ApplyEffect {
        self.sequence += 1;
        let object = ObjectId { epoch: BrokerEpoch(1), sequence: self.sequence, ..ObjectId::default() };
        let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: batches.to_vec() }];
        let append = ObjectAppend { object, previous_sequence: self.sequence - 1, parts };
        self.apply(ShardEntry::Append { append_time: 1000, append })
    }

    fn append(&mut self, batches: &[BatchMetadata]) -> Vec<CommitResult> {
        match self.append_effect(batches).outcome {
            Some(EntryOutcome::Applied(results)) => results,
            other => panic!("{other:?}"),
        }
    }

    fn append_one(&mut self, batch: BatchMetadata) -> CommitResult {
        self.append(&[batch])[0]
    }

    fn write_markers(&mut self, markers: WriteTxnMarkers) -> Vec<Result<(), Rejection>> {
        match self.apply(ShardEntry::WriteTxnMarkers(markers)).outcome {
            Some(EntryOutcome::PartitionResults(results)) => results,
            other => panic!("{other:?}"),
        }
    }

    fn end_transaction(&mut self, markers: WriteTxnMarkers) {
        assert_eq!(self.write_markers(markers), [Ok(())]);
    }

    fn partition(&self) -> &PartitionState {
        self.state.partition_in_slot(Slot(0)).unwrap()
    }

    /// (last stable offset, high watermark)
    fn offsets(&self) -> (i64, i64) {
        (self.partition().last_stable_offset().0, self.partition().high_watermark.0)
    }

    /// (producer id, first offset) of all aborted transactions.
    fn aborted(&self) -> Vec<(i64, i64)> {
        let all = self.partition().transactions.aborted_between(Offset(0), Offset(i64::MAX));
        all.iter().map(|aborted| (aborted.producer_id, aborted.first_offset.0)).collect()
    }
}

fn batch(id: i64, epoch: i16, base_sequence: i32, transaction: Option<u64>) -> BatchMetadata {
    let transaction = transaction.map(|number| BatchTransaction { number, bumps_epoch: false });
    let sequence = Some(ProducerSequence { producer: Producer { id, epoch }, base_sequence, transaction });
    BatchMetadata { len: 100, offset_count: 1, max_timestamp: 5, sequence }
}

/// A batch of producer 7 in a transaction of version 2.
fn in_txn_v2(epoch: i16, txn_no: u64, base_sequence: i32) -> BatchMetadata {
    let transaction = Some(BatchTransaction { number: txn_no, bumps_epoch: true });
    let sequence = Some(ProducerSequence { producer: Producer { id: 7, epoch }, base_sequence, transaction });
    BatchMetadata { sequence, ..batch(7, epoch, base_sequence, None) }
}

/// A batch of producer 7 in epoch 0.
fn in_txn(txn_no: u64, base_sequence: i32) -> BatchMetadata {
    batch(7, 0, base_sequence, Some(txn_no))
}

fn marker(id: i64, epoch: i16, txn_no: u64, commit: bool) -> WriteTxnMarkers {
    let producer = Producer { id, epoch };
    let targets = vec![TxnMarkerTarget { slot: Slot(0), has_groups: false }];
    WriteTxnMarkers { append_time: 2000, producer, txn_no, commit, coordinator_epoch: LeaderEpoch(3), targets }
}

fn commit(txn_no: u64) -> WriteTxnMarkers {
    marker(7, 0, txn_no, true)
}

fn abort(txn_no: u64) -> WriteTxnMarkers {
    marker(7, 0, txn_no, false)
}

fn appended(base_offset: i64) -> CommitResult {
    CommitResult::Appended { base_offset: Offset(base_offset), append_time: None }
}

const INVALID_TXN_STATE: CommitResult = CommitResult::Rejected(Rejection::InvalidTxnState);

#[test]
fn markers_decode_to_the_encoded_value() {
    let targets = vec![
        TxnMarkerTarget { slot: Slot(0), has_groups: false },
        TxnMarkerTarget { slot: Slot(u32::MAX), has_groups: true },
    ];
    let markers = WriteTxnMarkers { targets, ..marker(i64::MAX, i16::MAX, u64::MAX, true) };
    let entry =
        ShardEntry::WriteTxnMarkers(WriteTxnMarkers { append_time: -1, coordinator_epoch: LeaderEpoch(-1), ..markers });
    let bytes = entry.encode();
    assert_eq!(ShardEntry::decode(&bytes), Ok(entry));
    for cut in 0..bytes.len() {
        assert!(ShardEntry::decode(&bytes[..cut]).is_err(), "cut at {cut}");
    }
}

#[test]
fn consecutive_batches_encode_their_transaction_once() {
    let object = ObjectId { epoch: BrokerEpoch(1), sequence: 1, ..ObjectId::default() };
    let append = |batches: Vec<BatchMetadata>| {
        let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches }];
        ObjectAppend { object, previous_sequence: 0, parts }
    };
    let len = |transaction| append((0..50).map(|base| batch(7, 0, base, transaction)).collect()).encode().len();
    assert_eq!(len(Some(1 << 40)), len(None) + 6, "the number takes six bytes");
    let mixed =
        vec![in_txn(1, 0), in_txn(1, 9), in_txn(2, 10), batch(7, 0, 11, None), in_txn(2, 12), batch(8, 0, 0, None)];
    let mixed = append(mixed);
    assert_eq!(ObjectAppend::decode(&mixed.encode()), Ok(mixed));
}

#[test]
fn an_open_transaction_stops_the_last_stable_offset() {
    let mut shard = TransactionTestShard::new();
    assert_eq!(
        shard.append(&[batch(9, 0, 0, None), in_txn(1, 0), in_txn(1, 1)]),
        [appended(0), appended(1), appended(2)]
    );
    assert_eq!(shard.offsets(), (1, 3));
    shard.end_transaction(commit(1));
    assert_eq!((shard.offsets(), shard.aborted()), ((4, 4), vec![]));
    let end = *shard.partition().pointers.last().unwrap();
    assert_eq!((end.base_offset, end.last_offset, end.max_timestamp), (Offset(3), Offset(3), 2000));
    let control = TxnEndMarker { producer_id: 7, producer_epoch: 0, commit: true, coordinator_epoch: LeaderEpoch(3) };
    assert_eq!(end.control, Some(control));
}

#[test]
fn each_transaction_begins_with_a_new_pointer() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[batch(9, 0, 0, None), in_txn(1, 0), batch(9, 0, 1, None), in_txn(1, 1), batch(8, 0, 0, Some(5))]);
    let bases: Vec<Offset> = shard.partition().pointers.iter().map(|pointer| pointer.base_offset).collect();
    assert_eq!(bases, [0, 1, 4].map(Offset), "the last stable offset is one of these");
}

#[test]
fn the_earliest_open_transaction_determines_the_last_stable_offset() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0), batch(8, 0, 0, Some(4)), in_txn(1, 1)]);
    shard.end_transaction(marker(8, 0, 4, false));
    assert_eq!(shard.offsets(), (0, 4), "the later transaction has ended, the first has not");
    shard.append(&[batch(8, 0, 1, Some(5))]);
    shard.end_transaction(abort(1));
    assert_eq!(shard.offsets(), (4, 6));
    shard.end_transaction(marker(8, 0, 5, true));
    assert_eq!((shard.offsets(), shard.aborted()), ((7, 7), vec![(7, 0), (8, 1)]));
    let between = |from, end| shard.partition().transactions.aborted_between(from, end);
    let producers = |from, end| between(from, end).iter().map(|aborted| aborted.producer_id).collect::<Vec<_>>();
    assert_eq!(producers(Offset(0), Offset(1)), [7]);
    assert_eq!(producers(Offset(3), Offset(4)), [7, 8], "up to and including their markers");
    assert_eq!(producers(Offset(4), Offset(9)), [7]);
    assert!(producers(Offset(6), Offset(9)).is_empty());
}

#[test]
fn a_batch_after_the_marker_of_its_transaction_is_rejected() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0)]);
    shard.end_transaction(commit(1));
    assert_eq!(shard.append_one(in_txn(1, 1)), INVALID_TXN_STATE);
    assert_eq!(
        shard.append_one(in_txn(1, 0)),
        CommitResult::Duplicate { base_offset: Offset(0), append_time: None },
        "a retry gets its offset"
    );
    assert_eq!(shard.offsets(), (2, 2));
    assert_eq!(shard.append_one(in_txn(2, 1)), appended(2));
}

#[test]
fn a_late_batch_cannot_open_a_transaction_that_has_ended() {
    let mut shard = TransactionTestShard::new();
    shard.end_transaction(abort(3));
    assert_eq!(shard.offsets(), (1, 1), "as in Kafka the marker is appended anyway");
    assert_eq!(
        [shard.append_one(in_txn(3, 0)), shard.append_one(in_txn(2, 0))],
        [INVALID_TXN_STATE, INVALID_TXN_STATE]
    );
    assert_eq!(shard.append_one(in_txn(4, 0)), appended(1));
    assert!(shard.aborted().is_empty());
}

#[test]
fn a_repeated_marker_appends_nothing_even_during_the_next_transaction() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0)]);
    shard.end_transaction(abort(1));
    let end = shard.offsets().1;
    shard.end_transaction(abort(1));
    assert_eq!(shard.offsets(), (end, end));
    shard.append(&[in_txn(2, 1)]);
    shard.end_transaction(abort(1));
    assert_eq!(shard.offsets(), (end, end + 1), "the next one is still open");
    shard.end_transaction(commit(2));
    assert_eq!(shard.aborted(), [(7, 0)]);
    assert_eq!(shard.offsets(), (end + 2, end + 2));
}

#[test]
fn a_marker_that_arrives_after_the_next_transaction_began_has_no_effect() {
    let mut shard = TransactionTestShard::new();
    // The first transaction had no records here. Its marker arrives when the second one is open.
    shard.append(&[in_txn(2, 0)]);
    shard.end_transaction(abort(1));
    assert_eq!(shard.offsets(), (0, 1));
    assert_eq!(shard.append_one(in_txn(1, 1)), INVALID_TXN_STATE);
    shard.end_transaction(commit(2));
    assert!(shard.aborted().is_empty());
}

#[test]
fn a_marker_rejects_the_held_batches_of_its_transaction_and_their_missing_predecessor() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0)]);
    assert_eq!(shard.append(&[in_txn(1, 2), in_txn(1, 3)]), [CommitResult::Held, CommitResult::Held]);
    let effect = shard.apply(ShardEntry::WriteTxnMarkers(abort(1)));
    let released: Vec<_> = effect.released.iter().map(|r| (r.batch_index, r.result)).collect();
    assert_eq!(released, [(0, INVALID_TXN_STATE), (1, INVALID_TXN_STATE)]);
    assert_eq!(shard.append_one(in_txn(1, 1)), INVALID_TXN_STATE);
    assert_eq!(shard.offsets(), (2, 2));
}

#[test]
fn a_held_batch_of_the_next_transaction_stays_held_after_the_marker() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0)]);
    shard.end_transaction(commit(1));
    assert_eq!(shard.append_one(in_txn(2, 2)), CommitResult::Held);
    shard.end_transaction(commit(1));
    let effect = shard.append_effect(&[in_txn(2, 1)]);
    assert_eq!(effect.outcome, Some(EntryOutcome::Applied(vec![appended(2)])));
    assert_eq!(effect.released[0].result, appended(3));
    assert_eq!(shard.offsets(), (2, 4));
}

#[test]
fn a_marker_with_the_next_epoch_fences_the_old_one_and_resets_the_sequences() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0), in_txn(1, 1)]);
    shard.end_transaction(marker(7, 1, 1, true));
    assert_eq!(
        shard.append_one(in_txn(1, 1)),
        CommitResult::Rejected(Rejection::StaleProducerEpoch),
        "even for a retry"
    );
    assert_eq!(shard.append_one(in_txn(2, 2)), CommitResult::Rejected(Rejection::StaleProducerEpoch));
    assert_eq!(shard.append_one(batch(7, 1, 2, Some(2))), CommitResult::Held, "sequence 0 is missing");
    let release = ReleaseHeldBatches { slot: Slot(0), producer_id: 7, no_predecessor_in_flight: true };
    let effect = shard.apply(ShardEntry::ReleaseHeldBatches(release));
    assert_eq!(effect.released[0].result, CommitResult::Rejected(Rejection::OutOfOrderSequence));
    assert_eq!(shard.append(&[batch(7, 1, 0, Some(2)), batch(7, 1, 1, Some(2))]), [appended(3), appended(4)]);
    shard.end_transaction(marker(7, 1, 1, true));
    assert_eq!(shard.offsets(), (3, 5), "the first marker, repeated in the epoch of the second transaction");
    shard.end_transaction(marker(7, 2, 2, false));
    assert_eq!((shard.offsets(), shard.aborted()), ((6, 6), vec![(7, 3)]));
}

#[test]
fn markers_of_stale_producers_and_coordinators_are_rejected() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[batch(7, 2, 0, Some(5))]);
    assert_eq!(shard.write_markers(marker(7, 1, 6, true)), [Err(Rejection::StaleProducerEpoch)]);
    shard.end_transaction(marker(7, 2, 5, true));
    let older = WriteTxnMarkers { coordinator_epoch: LeaderEpoch(2), ..marker(7, 2, 6, false) };
    assert_eq!(shard.write_markers(older), [Err(Rejection::StaleCoordinatorEpoch)]);
    assert_eq!(shard.offsets(), (2, 2));
    let newer = WriteTxnMarkers { coordinator_epoch: LeaderEpoch(4), ..marker(7, 2, 6, false) };
    shard.end_transaction(newer);
}

#[test]
fn batches_outside_of_the_open_transaction_are_rejected() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[batch(7, 0, 0, None), in_txn(3, 1)]);
    assert_eq!(shard.append_one(batch(7, 0, 2, None)), INVALID_TXN_STATE);
    assert_eq!(shard.append_one(in_txn(4, 2)), INVALID_TXN_STATE);
    assert_eq!(shard.append_one(batch(7, 1, 0, Some(4))), INVALID_TXN_STATE, "a new epoch makes no difference");
    assert_eq!(shard.append_one(in_txn(0, 2)), INVALID_TXN_STATE, "there is no transaction 0");
    shard.end_transaction(commit(3));
    assert_eq!(shard.append_one(batch(7, 0, 2, None)), appended(3));
}

#[test]
fn any_transaction_ends_the_open_one() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(8, 0)]);
    shard.end_transaction(abort(ANY_TRANSACTION));
    assert_eq!((shard.offsets(), shard.aborted()), ((2, 2), vec![(7, 0)]));
    assert_eq!(shard.append_one(in_txn(8, 1)), INVALID_TXN_STATE, "it has ended");
    shard.end_transaction(abort(8));
    assert_eq!(shard.offsets(), (2, 2));
}

#[test]
fn an_entry_has_one_result_for_each_partition() {
    let mut shard = TransactionTestShard::new();
    let target = |slot, has_groups| TxnMarkerTarget { slot, has_groups };
    let targets = vec![target(Slot(1), false), target(Slot(9), false), target(Slot(2), true), target(Slot(0), false)];
    let effect = shard.apply(ShardEntry::WriteTxnMarkers(WriteTxnMarkers { targets, ..commit(1) }));
    let unknown = Err(Rejection::UnknownPartition);
    assert_eq!(effect.outcome, Some(EntryOutcome::PartitionResults(vec![Ok(()), unknown, Ok(()), Ok(())])));
    assert_eq!(effect.changed_slots, [Slot(1), Slot(0)], "groups have no readers that wait");
    assert_eq!(shard.state.partition_in_slot(Slot(2)).unwrap().high_watermark, Offset(0));
}

/// KIP-890. Without it a later sequence is held, as earlier batches may be in flight through other brokers.
#[test]
fn a_transaction_of_version_2_begins_at_sequence_0() {
    const OUT_OF_ORDER: CommitResult = CommitResult::Rejected(Rejection::OutOfOrderSequence);
    let mut shard = TransactionTestShard::new();
    assert_eq!(shard.append_one(in_txn_v2(0, 1, 5)), OUT_OF_ORDER, "an unknown producer");
    assert_eq!(shard.append_one(in_txn_v2(0, 1, 0)), appended(0));
    assert_eq!(shard.append_one(in_txn_v2(0, 1, 2)), CommitResult::Held, "the transaction is open");
    shard.end_transaction(marker(7, 1, 1, true));
    assert_eq!(shard.append_one(in_txn_v2(1, 2, 1)), OUT_OF_ORDER, "the first after a marker");
    assert_eq!(shard.append_one(in_txn_v2(2, 2, 1)), OUT_OF_ORDER, "a later epoch");
    assert_eq!(shard.append_one(in_txn_v2(1, 2, 0)), appended(2));
    assert_eq!(
        [shard.append_one(batch(8, 0, 5, Some(1))), shard.append_one(batch(9, 0, 5, None))],
        [CommitResult::Held; 2]
    );
}

#[test]
fn a_producer_that_changes_to_version_2_continues_its_sequences() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0), in_txn(1, 1)]);
    shard.end_transaction(commit(1));
    assert_eq!(shard.append_one(in_txn_v2(0, 2, 2)), appended(3));
}

#[test]
fn a_producer_with_an_open_transaction_does_not_expire() {
    let mut shard = TransactionTestShard::new();
    shard.append(&[in_txn(1, 0), batch(8, 0, 0, Some(1))]);
    shard.end_transaction(commit(1));
    shard.apply(ShardEntry::ExpireProducers { before: 5000, slots: vec![Slot(0)] });
    assert_eq!(shard.partition().producers().map(|(id, _)| *id).collect::<Vec<_>>(), [8]);
    shard.end_transaction(marker(8, 0, 1, false));
    assert_eq!((shard.offsets(), shard.aborted()), ((4, 4), vec![(8, 1)]));
}
