use proptest::prelude::*;

use super::*;
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Partition, Producer, TopicId};

const TOPIC: TopicId = TopicId::ZERO;

fn create(partitions: &[i32]) -> ShardEntry {
    let partitions = partitions.to_vec();
    ShardEntry::CreatePartitions(CreatePartitions { topic: TOPIC, partitions, ..CreatePartitions::default() })
}

pub(super) fn object(broker: i32, sequence: u64) -> ObjectId {
    ObjectId { broker: BrokerId(broker), epoch: BrokerEpoch(1), sequence, ..ObjectId::default() }
}

pub(super) fn batch(offset_count: u32) -> BatchMetadata {
    BatchMetadata { len: 100, offset_count, max_timestamp: 5, sequence: None }
}

pub(super) fn idempotent_batch(producer_id: i64, base_sequence: i32, offset_count: u32) -> BatchMetadata {
    let producer = Producer { id: producer_id, epoch: 0 };
    let sequence = ProducerSequence { producer, base_sequence, transaction: None };
    BatchMetadata { sequence: Some(sequence), ..batch(offset_count) }
}

pub(super) fn append(object: ObjectId, previous_sequence: u64, batches: Vec<BatchMetadata>) -> ObjectAppend {
    ObjectAppend { object, previous_sequence, parts: vec![PartitionBatches { slot: Slot(0), start: 0, batches }] }
}

fn release(producer_id: i64, no_predecessor_in_flight: bool) -> ShardEntry {
    ShardEntry::ReleaseHeldBatches(ReleaseHeldBatches { slot: Slot(0), producer_id, no_predecessor_in_flight })
}

pub(super) struct TestShard {
    pub state: ShardState,
    pub term: u64,
}

impl TestShard {
    pub fn new() -> Self {
        let mut shard = TestShard { state: ShardState::default(), term: 1 };
        shard.apply(create(&[0, 1]));
        shard
    }

    pub fn apply(&mut self, entry: ShardEntry) -> ApplyEffect {
        let effect = self.state.apply(self.term, &entry.encode()).unwrap();
        assert!(invariants::hold(&self.state));
        effect
    }

    pub fn append(&mut self, append: ObjectAppend) -> EntryOutcome {
        self.effect(append).outcome.unwrap()
    }

    fn effect(&mut self, append: ObjectAppend) -> ApplyEffect {
        self.apply(ShardEntry::Append { append_time: 1000, append })
    }

    fn high_watermark(&self) -> i64 {
        self.state.partition_in_slot(Slot(0)).unwrap().high_watermark.0
    }
}

fn appended(base_offset: i64) -> CommitResult {
    CommitResult::Appended { base_offset: Offset(base_offset), append_time: None }
}

fn applied(base_offsets: &[i64]) -> EntryOutcome {
    EntryOutcome::Applied(base_offsets.iter().map(|base_offset| appended(*base_offset)).collect())
}

#[test]
fn assigns_contiguous_offsets_and_merges_pointers_of_adjacent_batches() {
    let mut shard = TestShard::new();
    assert_eq!(shard.append(append(object(0, 1), 0, vec![batch(3), batch(4)])), applied(&[0, 3]));
    assert_eq!(shard.append(append(object(0, 2), 1, vec![batch(1)])), applied(&[7]));
    let pointers: Vec<_> = shard.state.partition_in_slot(Slot(0)).unwrap().pointers.iter().collect();
    assert_eq!(pointers.len(), 2);
    assert_eq!((pointers[0].base_offset, pointers[0].last_offset, pointers[0].len), (Offset(0), Offset(6), 200));
    assert_eq!(shard.high_watermark(), 8);
}

#[test]
fn rejects_an_object_out_of_order_until_its_predecessor_is_applied() {
    let mut shard = TestShard::new();
    assert_eq!(shard.append(append(object(0, 1), 0, vec![batch(1)])), applied(&[0]));
    assert_eq!(
        shard.append(append(object(0, 3), 2, vec![batch(1)])),
        EntryOutcome::ObjectOutOfOrder { last_sequence: 1 }
    );
    assert_eq!(shard.append(append(object(0, 2), 1, vec![batch(1)])), applied(&[1]));
    assert_eq!(shard.append(append(object(0, 3), 2, vec![batch(1)])), applied(&[2]));
}

#[test]
fn a_skipped_object_sequence_does_not_break_the_chain() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![batch(1)]));
    assert_eq!(shard.append(append(object(0, 5), 1, vec![batch(1)])), applied(&[1]));
}

#[test]
fn a_repeated_append_gets_the_first_results() {
    let mut shard = TestShard::new();
    shard.append(append(object(1, 1), 0, vec![idempotent_batch(7, 0, 2)]));
    let mixed = append(object(0, 1), 0, vec![batch(1), idempotent_batch(7, 0, 2), batch(2), idempotent_batch(8, 4, 1)]);
    let first = shard.append(mixed.clone());
    assert_eq!(
        first,
        EntryOutcome::Applied(vec![
            appended(2),
            CommitResult::Duplicate { base_offset: Offset(0), append_time: None },
            appended(3),
            CommitResult::Held,
        ])
    );
    shard.append(append(object(0, 2), 1, vec![batch(9)]));
    assert_eq!(shard.append(mixed.clone()), first);
    shard.apply(release(8, false));
    let EntryOutcome::Applied(results) = shard.append(mixed) else { panic!("applied before") };
    assert_eq!(results[3], CommitResult::Rejected(Rejection::SequenceGap));
    assert_eq!(results[2], appended(3));
}

#[test]
fn the_same_batch_through_two_brokers_gets_one_offset() {
    let mut shard = TestShard::new();
    assert_eq!(shard.append(append(object(0, 1), 0, vec![idempotent_batch(7, 0, 5)])), applied(&[0]));
    let duplicate = shard.append(append(object(1, 1), 0, vec![idempotent_batch(7, 0, 5)]));
    assert_eq!(
        duplicate,
        EntryOutcome::Applied(vec![CommitResult::Duplicate { base_offset: Offset(0), append_time: None }])
    );
    assert_eq!(shard.high_watermark(), 5);
}

#[test]
fn holds_batches_that_are_ahead_and_appends_them_in_order_after_the_missing_one() {
    let mut shard = TestShard::new();
    let held = shard.append(append(object(1, 1), 0, vec![idempotent_batch(7, 4, 2), idempotent_batch(7, 2, 2)]));
    assert_eq!(held, EntryOutcome::Applied(vec![CommitResult::Held, CommitResult::Held]));
    assert_eq!(shard.high_watermark(), 0);
    let effect = shard.effect(append(object(0, 1), 0, vec![idempotent_batch(7, 0, 2)]));
    assert_eq!(effect.outcome, Some(applied(&[0])));
    let released: Vec<_> = effect.released.iter().map(|r| (r.batch_index, r.result)).collect();
    assert_eq!(released, vec![(1, appended(2)), (0, appended(4))]);
    assert_eq!(shard.high_watermark(), 6);
    let again = shard.append(append(object(1, 1), 0, vec![idempotent_batch(7, 4, 2), idempotent_batch(7, 2, 2)]));
    assert_eq!(again, applied(&[4, 2]));
}

#[test]
fn holds_at_most_five_batches_and_rejects_more_as_retriable() {
    let mut shard = TestShard::new();
    let batches = (1..=6).map(|i| idempotent_batch(7, i * 10, 10)).collect();
    let EntryOutcome::Applied(results) = shard.append(append(object(0, 1), 0, batches)) else { panic!() };
    assert_eq!(results[4], CommitResult::Held);
    assert_eq!(results[5], CommitResult::Rejected(Rejection::SequenceGap));
}

#[test]
fn an_unknown_producer_begins_with_a_later_sequence_only_if_no_predecessor_is_in_flight() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![idempotent_batch(7, 40, 2), idempotent_batch(7, 42, 2)]));
    let effect = shard.apply(release(7, true));
    assert_eq!(effect.released.len(), 2);
    assert_eq!(shard.high_watermark(), 4);
    shard.append(append(object(0, 2), 1, vec![idempotent_batch(200, 40, 2)]));
    let effect = shard.apply(release(200, false));
    assert_eq!(effect.released[0].result, CommitResult::Rejected(Rejection::SequenceGap));
}

#[test]
fn a_gap_is_fatal_only_if_no_predecessor_is_in_flight() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![idempotent_batch(7, 0, 2), idempotent_batch(7, 4, 2)]));
    let mut release_and_retry = |previous_sequence, no_predecessor_in_flight| {
        let effect = shard.apply(release(7, no_predecessor_in_flight));
        shard.append(append(object(0, previous_sequence + 1), previous_sequence, vec![idempotent_batch(7, 4, 2)]));
        effect.released[0].result
    };
    assert_eq!(release_and_retry(1, false), CommitResult::Rejected(Rejection::SequenceGap));
    assert_eq!(release_and_retry(2, true), CommitResult::Rejected(Rejection::OutOfOrderSequence));
    // If the missing batch arrives after all, both are appended.
    let effect = shard.effect(append(object(1, 1), 0, vec![idempotent_batch(7, 2, 2)]));
    assert_eq!((effect.outcome, effect.released[0].result), (Some(applied(&[2])), appended(4)));
}

#[test]
fn a_batch_before_the_first_appended_sequence_is_rejected_and_never_a_duplicate() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![idempotent_batch(7, 2, 2)]));
    shard.apply(release(7, true));
    assert_eq!(shard.high_watermark(), 2);
    let late = shard.append(append(object(1, 1), 0, vec![idempotent_batch(7, 0, 2)]));
    assert_eq!(late, EntryOutcome::Applied(vec![CommitResult::Rejected(Rejection::OutOfOrderSequence)]));
}

#[test]
fn a_fenced_object_keeps_the_results_from_before_the_fence() {
    let mut shard = TestShard::new();
    let first = append(object(0, 1), 0, vec![batch(1)]);
    assert_eq!(shard.append(first.clone()), applied(&[0]));
    shard.apply(ShardEntry::FenceBrokers(vec![BrokerFence {
        broker: BrokerId(0),
        epoch: BrokerEpoch(1),
        sequence: 9,
    }]));
    assert_eq!(shard.append(first), applied(&[0]));
}

#[test]
fn rejects_objects_of_fenced_epochs_and_sequences() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![batch(1)]));
    let newer = ObjectId { epoch: BrokerEpoch(2), ..object(0, 1) };
    assert_eq!(shard.append(append(newer, 0, vec![batch(1)])), applied(&[1]));
    assert_eq!(shard.append(append(object(0, 2), 1, vec![batch(1)])), EntryOutcome::Fenced);
    shard.apply(ShardEntry::FenceBrokers(vec![BrokerFence {
        broker: BrokerId(0),
        epoch: BrokerEpoch(2),
        sequence: 9,
    }]));
    let below = ObjectId { epoch: BrokerEpoch(2), ..object(0, 8) };
    assert_eq!(shard.append(append(below, 1, vec![batch(1)])), EntryOutcome::Fenced);
    let above = ObjectId { epoch: BrokerEpoch(2), ..object(0, 9) };
    assert_eq!(shard.append(append(above, 1, vec![batch(1)])), applied(&[2]));
}

#[test]
fn a_deleted_partition_rejects_batches_and_a_recreated_one_is_empty() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![batch(1)]));
    shard.apply(ShardEntry::DeleteTopic { topic: TOPIC });
    let rejected = shard.append(append(object(0, 2), 1, vec![batch(1)]));
    assert_eq!(rejected, EntryOutcome::Applied(vec![CommitResult::Rejected(Rejection::UnknownPartition)]));
    shard.apply(create(&[0]));
    let id = Partition { topic: TOPIC, index: 0 };
    let partition = shard.state.partition(&id).unwrap();
    assert_eq!((partition.slot, partition.high_watermark), (Slot(2), Offset(0)));
}

#[test]
fn leader_epochs_follow_the_raft_term_and_have_end_offsets() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![batch(3)]));
    shard.term = 4;
    shard.append(append(object(0, 2), 1, vec![batch(2)]));
    let partition = shard.state.partition_in_slot(Slot(0)).unwrap();
    assert_eq!(partition.leader_epochs, vec![(LeaderEpoch(1), Offset(0)), (LeaderEpoch(4), Offset(3))]);
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(1), LeaderEpoch(4)), Some((LeaderEpoch(1), Offset(3))));
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(3), LeaderEpoch(4)), Some((LeaderEpoch(1), Offset(3))));
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(4), LeaderEpoch(4)), Some((LeaderEpoch(4), Offset(5))));
    // Older than all stored epochs: it ended where the first of them begins.
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(0), LeaderEpoch(4)), Some((LeaderEpoch(0), Offset(0))));
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(5), LeaderEpoch(4)), None);
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(-1), LeaderEpoch(4)), None);
    // Nothing was appended in the current epoch yet.
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(4), LeaderEpoch(6)), Some((LeaderEpoch(4), Offset(5))));
    assert_eq!(partition.end_offset_for_epoch(LeaderEpoch(6), LeaderEpoch(6)), Some((LeaderEpoch(6), Offset(5))));
    // An empty partition: every past epoch ended at offset 0.
    assert_eq!(
        shard.state.partition_in_slot(Slot(1)).unwrap().end_offset_for_epoch(LeaderEpoch(2), LeaderEpoch(4)),
        Some((LeaderEpoch(2), Offset(0)))
    );
}

#[test]
fn finds_pointers_by_offset_and_by_time() {
    let mut shard = TestShard::new();
    for (sequence, max_timestamp) in [(1, 10), (2, 30), (3, 20), (4, 40)] {
        shard.append(append(object(0, sequence), sequence - 1, vec![BatchMetadata { max_timestamp, ..batch(2) }]));
    }
    let pointers = &shard.state.partition_in_slot(Slot(0)).unwrap().pointers;
    assert_eq!(pointers.from_offset(Offset(3)).next().unwrap().base_offset, Offset(2));
    assert!(pointers.from_offset(Offset(8)).next().is_none());
    assert_eq!(pointers.from_timestamp(15).next().unwrap().base_offset, Offset(2));
    assert_eq!(pointers.from_timestamp(31).next().unwrap().base_offset, Offset(6));
    assert!(pointers.from_timestamp(41).next().is_none());
    assert_eq!(pointers.find_max_timestamp(Offset(0)).unwrap().base_offset, Offset(6));
}

#[test]
fn a_snapshot_contains_the_whole_state() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![idempotent_batch(7, 0, 2), idempotent_batch(8, 5, 1), batch(1)]));
    shard.apply(ShardEntry::FenceBrokers(vec![BrokerFence {
        broker: BrokerId(3),
        epoch: BrokerEpoch(1),
        sequence: 1,
    }]));
    let restored = ShardState::from_snapshot(&shard.state.to_snapshot()).unwrap();
    assert_eq!(restored, shard.state);
    assert_eq!(restored.digest(), shard.state.digest());
    assert!(ShardState::from_snapshot(&[9, 1]).is_err());
}

#[test]
fn an_unknown_kind_or_version_is_an_error() {
    let mut state = ShardState::default();
    assert_eq!(state.apply(1, &[77, 1]), Err(ShardEntryError::UnknownKind { kind: 77, version: 1 }));
    assert_eq!(state.apply(1, &[2, 9]), Err(ShardEntryError::UnknownKind { kind: 2, version: 9 }));
}

#[test]
fn a_pointer_takes_less_than_twenty_bytes() {
    for transaction in [None, Some(BatchTransaction { number: 1_000_000, bumps_epoch: true })] {
        let parts = (0..100u32).map(|slot| {
            let producer = Producer { id: 4000, epoch: 0 };
            let sequence = Some(ProducerSequence { producer, base_sequence: 1_000_000, transaction });
            let max_timestamp = 1_790_000_000_000 + i64::from(slot % 7);
            let batches = vec![BatchMetadata { len: 65_000, offset_count: 64, max_timestamp, sequence }];
            PartitionBatches { slot: Slot(slot), start: u64::from(slot) * 65_000, batches }
        });
        let append = ObjectAppend { object: object(2, 123_456), previous_sequence: 123_455, parts: parts.collect() };
        let per_pointer = append.encode().len() as f64 / 100.0;
        assert!(per_pointer < 20.0, "{per_pointer} bytes");
    }
}

fn any_batch() -> impl Strategy<Value = BatchMetadata> {
    let transaction = (0u64..4, any::<bool>());
    let transaction = transaction.prop_map(|(number, bumps_epoch)| BatchTransaction { number, bumps_epoch });
    let transaction = proptest::option::of(transaction);
    let sequence = proptest::option::of((0i64..4, 0i16..2, 0i32..40, transaction));
    (1u32..2000, 1u32..6, any::<i64>(), sequence).prop_map(|(len, offset_count, max_timestamp, sequence)| {
        BatchMetadata {
            len,
            offset_count,
            max_timestamp,
            sequence: sequence.map(|(id, epoch, base_sequence, transaction)| ProducerSequence {
                producer: Producer { id, epoch },
                base_sequence,
                transaction,
            }),
        }
    })
}

fn any_markers() -> impl Strategy<Value = ShardEntry> {
    let targets = proptest::collection::vec((0u32..3, any::<bool>()), 0..3);
    (0i64..4, 0i16..2, 0u64..4, any::<bool>(), 0i32..3, targets).prop_map(
        |(id, epoch, txn_no, commit, coordinator_epoch, targets)| {
            let targets = targets
                .into_iter()
                .map(|(slot, has_groups)| TxnMarkerTarget { slot: Slot(slot), has_groups })
                .collect();
            let producer = Producer { id, epoch };
            ShardEntry::WriteTxnMarkers(WriteTxnMarkers {
                append_time: 7,
                producer,
                txn_no,
                commit,
                coordinator_epoch: LeaderEpoch(coordinator_epoch),
                targets,
            })
        },
    )
}

fn any_entry() -> impl Strategy<Value = ShardEntry> {
    let releases = (0u32..2, 0i64..4, any::<bool>());
    prop_oneof![
        6 => any_append().prop_map(|append| ShardEntry::Append { append_time: 1, append }),
        3 => any_markers(),
        1 => releases.prop_map(|(slot, producer_id, no_predecessor_in_flight)| {
            let slot = Slot(slot);
            ShardEntry::ReleaseHeldBatches(ReleaseHeldBatches { slot, producer_id, no_predecessor_in_flight })
        }),
    ]
}

fn any_append() -> impl Strategy<Value = ObjectAppend> {
    let parts = proptest::collection::vec((0u32..3, proptest::collection::vec(any_batch(), 1..4)), 0..4);
    (0i32..2, 1u64..12, parts).prop_map(|(broker, sequence, parts)| {
        let mut start = 0;
        let parts = parts.into_iter().map(|(slot, batches)| {
            let part = PartitionBatches { slot: Slot(slot), start, batches };
            start += part.batches.iter().map(|b| u64::from(b.len)).sum::<u64>();
            part
        });
        ObjectAppend { object: object(broker, sequence), previous_sequence: sequence - 1, parts: parts.collect() }
    })
}

proptest! {
    #[test]
    fn appends_decode_to_the_encoded_value(append in any_append()) {
        prop_assert_eq!(ObjectAppend::decode(&append.encode()).unwrap(), append);
    }

    #[test]
    fn decoding_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = ShardEntry::decode(&bytes);
    }

    #[test]
    fn decoding_mutated_entries_never_panics(append in any_append(), at in any::<usize>(), to in any::<u8>()) {
        let mut bytes = ShardEntry::Append { append_time: 1, append }.encode().to_vec();
        let at = at % bytes.len();
        bytes[at] = to;
        let _ = ShardEntry::decode(&bytes);
    }

    /// The invariants hold after any sequence of appends and markers, and a replica that was restored from a snapshot
    /// in between has the same state.
    #[test]
    fn replicas_have_equal_states_after_any_log(entries in proptest::collection::vec(any_entry(), 1..60)) {
        let mut shard = TestShard::new();
        let mut other = ShardState::from_snapshot(&shard.state.to_snapshot()).unwrap();
        for (i, entry) in entries.into_iter().enumerate() {
            let payload = entry.encode();
            let before: Vec<_> = shard.state.partitions().cloned().collect();
            let effect = shard.state.apply(1 + i as u64 / 8, &payload).unwrap();
            prop_assert_eq!(other.apply(1 + i as u64 / 8, &payload).unwrap(), effect);
            if i == 7 {
                other = ShardState::from_snapshot(&other.to_snapshot()).unwrap();
            }
            prop_assert!(invariants::hold(&shard.state));
            for (before, after) in before.iter().zip(shard.state.partitions()) {
                prop_assert!(invariants::watermarks_only_grow(before, after));
            }
        }
        prop_assert_eq!(shard.state.digest(), other.digest());
    }
}

#[test]
fn a_late_change_of_the_timestamp_type_has_no_effect() {
    let mut shard = TestShard::new();
    let set_timestamp_type =
        |log_append_time, revision| ShardEntry::SetTimestampType { topic: TOPIC, log_append_time, revision };
    let append_time = |shard: &mut TestShard, sequence: u64| {
        let EntryOutcome::Applied(results) = shard.append(append(object(1, sequence), sequence - 1, vec![batch(1)]))
        else {
            panic!("appended in order")
        };
        let CommitResult::Appended { append_time, .. } = results[0] else { panic!("not rejected") };
        append_time
    };
    assert_eq!(append_time(&mut shard, 1), None);
    shard.apply(set_timestamp_type(true, 1));
    assert_eq!(append_time(&mut shard, 2), Some(1000));
    shard.apply(set_timestamp_type(true, 3));
    shard.apply(set_timestamp_type(false, 2));
    assert_eq!(append_time(&mut shard, 3), Some(1000));
    shard.apply(set_timestamp_type(false, 4));
    assert_eq!(append_time(&mut shard, 4), None);
    // Each pointer has the append time of its own records.
    let append_times =
        shard.state.partition_in_slot(Slot(0)).unwrap().pointers.iter().map(|p| p.append_time).collect::<Vec<_>>();
    assert_eq!(append_times, [None, Some(1000), Some(1000), None]);
}
