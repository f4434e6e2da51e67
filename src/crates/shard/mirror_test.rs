//! Copied batches, writers and copied group offsets.

use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Partition, Producer, TopicId};
use proptest::prelude::*;

use super::group::{CommittedOffset, GroupOffsetCommit, OffsetCommitBatch};
use super::state_test::{TestShard, append, batch, idempotent_batch, object};
use super::*;
use CopiedRole::{Marker, Plain};

const EPOCH_BASE: LeaderEpoch = LeaderEpoch(1000);
const PARTITION: Partition = Partition { topic: TopicId::ZERO, index: 0 };

fn set_writer(revision: u64, writer: Writer, adopts: bool) -> ShardEntry {
    let change = SetWriter { topic: TopicId::ZERO, revision, writer, epoch_base: EPOCH_BASE, adopts, time: 77 };
    ShardEntry::Mirror(MirrorEntry::SetWriter(change))
}

fn mirrored() -> TestShard {
    let mut shard = TestShard::new();
    shard.apply(set_writer(1, Writer::Mirror, false));
    shard
}

fn copied(first: i64, last: i64, epoch: i32, role: CopiedRole) -> CopiedBatch {
    let (base_offset, last_offset) = (Offset(first), Offset(last));
    CopiedBatch { len: 100, base_offset, last_offset, leader_epoch: LeaderEpoch(epoch), max_timestamp: 5, role }
}

fn of_producer(id: i64) -> CopiedRole {
    CopiedRole::Transactional(Producer { id, epoch: 3 })
}

fn copies(sequence: u64, expected: i64, log_start: i64, batches: &[CopiedBatch]) -> ShardEntry {
    let (expected_offset, log_start_offset, batches) = (Offset(expected), Offset(log_start), batches.to_vec());
    let part = CopiedPart { slot: Slot(0), revision: 1, expected_offset, log_start_offset, start: 0, batches };
    let object = ObjectId { attempt: ObjectId::COPIES_ATTEMPT, ..object(1, sequence) };
    ShardEntry::Mirror(MirrorEntry::Append { object, parts: vec![part] })
}

fn is_appended(shard: &mut TestShard, entry: ShardEntry) -> bool {
    let before = partition(shard).clone();
    let is_appended = shard.apply(entry).outcome == Some(EntryOutcome::PartitionResults(vec![Ok(())]));
    assert!(is_appended || *partition(shard) == before);
    is_appended
}

fn partition(shard: &TestShard) -> &PartitionState {
    shard.state.partition_in_slot(Slot(0)).unwrap()
}

fn ranges(shard: &TestShard) -> Vec<(i64, i64)> {
    partition(shard).pointers.iter().map(|pointer| (pointer.base_offset.0, pointer.last_offset.0)).collect()
}

#[test]
fn a_gap_belongs_to_the_next_pointer_and_to_the_previous_epoch() {
    let mut shard = mirrored();
    let batches = [copied(0, 4, 2, Plain), copied(8, 9, 2, Plain), copied(20, 21, 5, Plain), copied(22, 22, -1, Plain)];
    assert!(is_appended(&mut shard, copies(1, 0, 0, &batches)));
    assert_eq!(ranges(&shard), [(0, 9), (10, 22)]);
    assert_eq!(partition(&shard).end_offset_for_epoch(LeaderEpoch(2), EPOCH_BASE), Some((LeaderEpoch(2), Offset(20))));
}

#[test]
fn only_the_part_that_continues_the_log_is_appended_and_only_once() {
    let mut shard = mirrored();
    let (first, second) = (copies(1, 0, 0, &[copied(0, 4, 0, Plain)]), copies(2, 5, 0, &[copied(5, 9, 0, Plain)]));
    let entries = [&second, &first, &first, &copies(3, 0, 0, &[copied(0, 9, 0, Plain)]), &second];
    assert_eq!(entries.map(|entry| is_appended(&mut shard, entry.clone())), [false, true, false, false, true]);
    assert!(!is_appended(&mut shard, copies(4, 10, 0, &[copied(10, 10, EPOCH_BASE.0, Plain)])));
    shard.apply(ShardEntry::FenceBrokers(vec![BrokerFence {
        broker: BrokerId(1),
        epoch: BrokerEpoch(1),
        sequence: 9,
    }]));
    assert!(!is_appended(&mut shard, copies(8, 10, 0, &[copied(10, 10, 0, Plain)])));
    assert!(is_appended(&mut shard, copies(9, 10, 0, &[copied(10, 10, 0, Plain)])));
}

#[test]
fn a_promotion_aborts_open_transactions_and_fences_the_mirror_and_former_controllers() {
    let mut shard = mirrored();
    let rejected = EntryOutcome::Applied(vec![CommitResult::Rejected(Rejection::UnknownPartition)]);
    assert_eq!(shard.append(append(object(0, 1), 0, vec![batch(1)])), rejected);
    shard.apply(copies(1, 0, 0, &[copied(0, 1, 0, Plain), copied(2, 3, 0, of_producer(7))]));
    assert_eq!(partition(&shard).last_stable_offset(), Offset(2));
    let promoted = shard.apply(set_writer(2, Writer::Clients, false)).outcome;
    let aborted = AbortedTxn { producer_id: 7, first_offset: Offset(2), last_offset: Offset(4) };
    assert_eq!(partition(&shard).transactions.aborted_between(Offset(0), Offset(9)), [aborted]);
    shard.apply(set_writer(1, Writer::Mirror, false));
    assert!(!is_appended(&mut shard, copies(2, 5, 0, &[copied(5, 5, 0, Plain)])));
    // The copied batch with this producer id makes no duplicate.
    let appended = |offset| CommitResult::Appended { base_offset: Offset(offset), append_time: None };
    assert_eq!(
        shard.append(append(object(0, 2), 1, vec![idempotent_batch(7, 0, 2)])),
        EntryOutcome::Applied(vec![appended(5)])
    );
    assert_eq!(promoted, Some(EntryOutcome::Applied(vec![appended(4), appended(0)])));
    assert_eq!(shard.apply(set_writer(2, Writer::Clients, false)).outcome, promoted);
}

#[test]
fn a_demotion_rejects_held_batches_and_keeps_the_log_start() {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, vec![idempotent_batch(7, 0, 2), idempotent_batch(7, 5, 1)]));
    let released = shard.apply(set_writer(1, Writer::Nobody, false)).released;
    assert!(matches!(released[..], [ReleasedBatch { batch_index: 1, result: CommitResult::Rejected(_), .. }]));
    shard.apply(ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(2))] });
    assert_eq!((partition(&shard).log_start_offset, partition(&shard).producers().count()), (Offset(0), 1));
    shard.apply(set_writer(2, Writer::Mirror, true));
    assert_eq!(partition(&shard).producers().count(), 0);
}

#[test]
fn the_copy_is_dropped_only_if_the_source_has_deleted_the_next_batch() {
    let mut shard = mirrored();
    shard.apply(copies(1, 0, 0, &[copied(0, 9, 0, of_producer(7))]));
    shard.apply(copies(2, 10, 12, &[copied(10, 14, 0, Plain)]));
    assert_eq!(
        (partition(&shard).log_start_offset, partition(&shard).transactions.first_open()),
        (Offset(12), Some(Offset(0)))
    );
    shard.apply(copies(3, 15, 42, &[copied(40, 44, 0, Plain)]));
    assert_eq!((ranges(&shard), partition(&shard).last_stable_offset()), (vec![(40, 44)], Offset(45)));
    shard.apply(copies(4, 45, 1 << 40, &[]));
    assert_eq!((ranges(&shard), partition(&shard).log_start_offset), (Vec::new(), Offset(1 << 40)));
}

fn group_offset(offset: i64) -> Vec<GroupOffsetCommit> {
    let offsets = vec![(PARTITION, CommittedOffset { offset: Offset(offset), ..CommittedOffset::default() })];
    vec![GroupOffsetCommit { slot: Slot(1), group_id: "g".into(), retention_ms: None, offsets }]
}

fn copy_offset(round: (u64, u64), offset: i64) -> ShardEntry {
    let copy = CopyOffsets { mirror: "old".into(), round, clock_ms: 9, groups: group_offset(offset) };
    ShardEntry::Mirror(MirrorEntry::CopyOffsets(copy))
}

#[test]
fn a_copied_offset_replaces_neither_a_later_round_nor_a_local_commit() {
    let mut shard = mirrored();
    let local = ShardEntry::OffsetCommits(OffsetCommitBatch { term: 1, clock_ms: 9, commits: group_offset(50) });
    let steps = [
        (copy_offset((2, 1), 10), 10),
        (copy_offset((1, 9), 5), 10),
        (copy_offset((2, 2), 7), 7),
        (local, 50),
        (set_writer(1, Writer::Mirror, false), 50),
        (copy_offset((2, 3), 60), 50),
        (set_writer(3, Writer::Mirror, true), 50),
        (copy_offset((2, 4), 61), 61),
    ];
    for (entry, expected) in steps {
        shard.apply(entry);
        assert_eq!(shard.state.groups().get(Slot(1), "g").unwrap().offsets[&PARTITION].offset, Offset(expected));
    }
}

#[test]
fn entries_and_state_of_mirrors_keep_their_bytes() {
    let (abort, commit) = (Marker { producer_id: 7, commit: false }, Marker { producer_id: 8, commit: true });
    let batches = [
        copied(3, 4, 1, of_producer(7)),
        copied(5, 5, 1, abort),
        copied(9, 9, 2, commit),
        copied(10, 1 << 33, 2, of_producer(9)),
    ];
    let (mut shard, mut bytes) = (TestShard::new(), Vec::new());
    for entry in [set_writer(1, Writer::Mirror, true), copies(1, 0, 3, &batches), copy_offset((2, 1), 4)] {
        let encoded = entry.encode();
        assert_eq!(ShardEntry::decode(&encoded).as_ref(), Ok(&entry));
        assert_eq!(ShardEntry::min_level(&encoded), Some(milepost_types::FormatLevel::SECOND));
        assert!((0..encoded.len()).all(|len| ShardEntry::decode(&encoded[..len]).is_err()));
        // Whatever decodes can be applied.
        for bit in 0..encoded.len() * 8 {
            let mut changed = encoded.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            let _ = shard.state.clone().apply(1, &changed);
        }
        bytes.extend_from_slice(&encoded);
        shard.apply(entry);
    }
    golden::check("shard/mirror_entries", &bytes);
    golden::check("shard/mirror_snapshot", &shard.state.to_snapshot());
    assert_eq!(ShardState::from_snapshot(&golden::read("shard/mirror_snapshot")).unwrap(), shard.state);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(44), ..ProptestConfig::default() })]

    /// Steps are a gap, a producer, and a batch (0, 1), an abort (2) or a commit (3).
    #[test]
    fn the_index_has_exactly_the_batches_whose_next_marker_is_an_abort(steps in prop::collection::vec((0..3i64, 0..3i64, 0..4u8), 1..40)) {
        let (mut shard, mut log) = (mirrored(), Vec::new());
        for (sequence, (gap, producer_id, kind)) in (1..).zip(steps) {
            let (end, commit) = (partition(&shard).high_watermark.0, kind == 3);
            let role = if kind < 2 { of_producer(producer_id) } else { Marker { producer_id, commit } };
            shard.apply(copies(sequence, end, 0, &[copied(end + gap, end + gap, 0, role)]));
            log.push((Offset(end + gap), producer_id, kind));
        }
        for (position, &(offset, id, _)) in log.iter().enumerate().filter(|(_, step)| step.2 < 2) {
            let marker = log[position..].iter().find(|(_, other, kind)| *other == id && *kind >= 2);
            let aborted = partition(&shard).transactions.aborted_between(offset, offset + 1);
            prop_assert_eq!(aborted.iter().any(|txn| txn.producer_id == id), marker.is_some_and(|marker| marker.2 == 2));
            prop_assert!(marker.is_some() || partition(&shard).last_stable_offset() <= offset);
        }
    }
}
