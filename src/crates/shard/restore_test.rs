//! Gaps, markers and the tail in a restored partition.

use std::collections::{BTreeMap, BTreeSet};

use milepost_types::{BrokerEpoch, ByteRange, LeaderEpoch, Offset};

use super::state_test::{TestShard, append, batch, idempotent_batch, object};
use super::*;

const NEW_EPOCH: LeaderEpoch = LeaderEpoch(100);

fn partition(shard: &TestShard) -> &PartitionState {
    shard.state.partition_in_slot(Slot(0)).unwrap()
}

fn archived(batches: Vec<BatchMetadata>) -> TestShard {
    let mut shard = TestShard::new();
    shard.append(append(object(0, 1), 0, batches));
    shard
}

/// One record of producer 7, in the object that has its sequence as the number.
fn stored(broker: i32, sequence: i32) -> TailBatch {
    let (object, metadata) = (object(broker, sequence as u64), idempotent_batch(7, sequence, 1));
    TailBatch { object, start: 0, metadata, crc: 0, is_transactional: false, stamp: None }
}

/// Commits transaction 1 of producer 7. Returns the pointers after the gap.
fn restore(shard: &mut TestShard, tail: &[TailBatch]) -> Vec<BatchPointer> {
    let (id, offsets) = (partition(shard).id, partition(shard).unarchived_offsets(tail));
    let end = partition(shard).high_watermark + offsets;
    let gap = OffsetGap { object: object(9, 1), range: ByteRange::new(0, 61), offsets };
    let changes = ShardRestore {
        uncertain: Default::default(),
        lost: Default::default(),
        time: 2000,
        epoch_base: NEW_EPOCH,
        broker_epoch: BrokerEpoch(50),
        commits: &BTreeSet::from([(7, 1)]),
        is_exact: true,
        gaps: (offsets > 0).then_some((id, gap)).into_iter().collect(),
        tails: BTreeMap::from([(id, tail.to_vec())]),
    };
    shard.state.restore(&changes, || unreachable!("there is no transactional id"));
    assert!(invariants::hold(&shard.state));
    partition(shard).pointers.iter().filter(|pointer| pointer.base_offset >= end).collect()
}

fn sequences(pointers: &[BatchPointer]) -> Vec<u64> {
    pointers.iter().map(|pointer| pointer.object.sequence).collect()
}

#[test]
fn held_batches_and_those_of_two_brokers_are_appended_once_and_in_sequence() {
    let mut shard = archived(vec![idempotent_batch(7, 0, 1)]);
    let held = stored(1, 2);
    assert_eq!(
        shard.append(append(held.object, 0, vec![held.metadata])),
        EntryOutcome::Applied(vec![CommitResult::Held])
    );
    // More than a partition can hold.
    let mut tail = Vec::from_iter((2..=9).map(|sequence| stored(1, sequence)));
    tail.extend((0..=3).map(|sequence| stored(2, sequence)));
    assert_eq!(sequences(&restore(&mut shard, &tail)), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert!(partition(&shard).producer(7).unwrap().held_batches.is_empty());
}

/// One record without a sequence, in the object with this number.
fn unsequenced(number: u64, stamp: Option<u64>) -> TailBatch {
    TailBatch { object: object(3, number), metadata: batch(1), stamp, ..stored(3, 0) }
}

#[test]
fn a_retry_in_the_tail_does_not_let_the_next_batch_overtake_another_producer() {
    let mut shard = archived(vec![idempotent_batch(7, 0, 1)]);
    let tail = [stored(1, 0), stored(1, 1), stored(2, 1), unsequenced(50, None), stored(2, 2)];
    assert_eq!(sequences(&restore(&mut shard, &tail)), [1, 50, 2]);
}

#[test]
fn only_batches_without_a_sequence_from_below_the_stamp_fence_are_left_out() {
    let mut shard = archived(vec![idempotent_batch(7, 0, 1)]);
    shard.state.apply(shard.term, &ShardEntry::FenceStamps { below: 20 }.encode()).unwrap();
    let idempotent = TailBatch { stamp: Some(19), ..stored(1, 1) };
    let tail = [unsequenced(50, None), unsequenced(51, Some(19)), idempotent, unsequenced(52, Some(20))];
    let pointers = restore(&mut shard, &tail);
    assert_eq!(sequences(&pointers), [50, 1, 52]);
    assert_eq!(pointers[0].base_offset, Offset(5), "the gap covers all four, since each may have had an offset");
    assert_eq!(shard.state.stamp_fence(), 0);
}

#[test]
fn a_batch_without_a_sequence_does_not_follow_a_later_object_of_its_broker() {
    let mut shard = TestShard::new();
    shard.append(append(object(3, 51), 0, vec![batch(1)]));
    assert_eq!(sequences(&restore(&mut shard, &[unsequenced(50, None), unsequenced(52, None)])), [52]);
}

#[test]
fn an_extent_behind_a_damaged_write_ahead_object_is_no_later_object() {
    let mut shard = TestShard::new();
    shard.append(append(object(3, 1), 0, vec![batch(1)]));
    let mut partition = partition(&shard).clone();
    let first = partition.pointers.iter().next().unwrap();
    let (base_offset, last_offset) = (Offset(1), Offset(1));
    partition.pointers.push(BatchPointer { base_offset, last_offset, object: object(3, 99), level: 1, ..first });
    assert_eq!(partition.select(&[unsequenced(2, None)], true, 0).len(), 1);
}

#[test]
fn a_batch_after_a_missing_sequence_is_dropped() {
    let mut shard = archived(vec![idempotent_batch(7, 0, 5)]);
    assert_eq!(sequences(&restore(&mut shard, &[stored(1, 5), stored(1, 7)])), [5]);
    assert_eq!(partition(&shard).producer(7).unwrap().next_sequence(), Some((0, 6)));
}

#[test]
fn an_unknown_producer_begins_at_its_lowest_stored_sequence_and_an_earlier_batch_is_refused() {
    let mut shard = archived(vec![batch(1)]);
    assert_eq!(sequences(&restore(&mut shard, &[stored(1, 2), stored(2, 1)])), [1, 2]);
    // A client would take the result for a duplicate as a success.
    assert_eq!(
        shard.append(append(object(3, 1), 0, vec![idempotent_batch(7, 0, 1)])),
        EntryOutcome::Applied(vec![CommitResult::Rejected(Rejection::OutOfOrderSequence)])
    );
    assert_eq!(partition(&shard).producer(7).unwrap().next_sequence(), Some((0, 3)));
}

#[test]
fn only_the_transactions_of_the_commit_list_are_committed() {
    for (producer, number, commit) in [(7, 1, true), (7, 2, false), (8, 1, false)] {
        let mut open = idempotent_batch(producer, 0, 1);
        open.sequence.as_mut().unwrap().transaction = Some(BatchTransaction { number, bumps_epoch: false });
        let pointers = restore(&mut archived(vec![open]), &[TailBatch { is_transactional: true, ..stored(1, 1) }]);
        assert_eq!(Vec::from_iter(pointers.iter().map(|pointer| pointer.control.unwrap().commit)), [commit]);
    }
}

#[test]
fn the_old_leader_epoch_includes_the_gap() {
    let mut shard = archived(vec![batch(3)]);
    let old = partition(&shard).leader_epoch(shard.term);
    restore(&mut shard, &[stored(1, 0), stored(1, 1)]);
    assert_eq!(partition(&shard).end_offset_for_epoch(old, NEW_EPOCH), Some((old, Offset(5))));
}

#[test]
fn the_leader_epoch_shows_that_the_offset_of_an_unarchived_marker_is_reused() {
    let mut shard = archived(vec![batch(3)]);
    let old = partition(&shard).leader_epoch(shard.term);
    restore(&mut shard, &[]);
    shard.append(append(object(1, 1), 0, vec![batch(5)]));
    let partition = partition(&shard);
    assert_eq!(partition.high_watermark, Offset(8));
    // A consumer that has read a marker at offset 3 returns to it.
    assert_eq!(partition.end_offset_for_epoch(old, partition.leader_epoch(shard.term)), Some((old, Offset(3))));
}
