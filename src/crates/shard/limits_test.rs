//! Limits of the state of a partition.

use super::state_test::{TestShard, append, batch, idempotent_batch, object};
use super::*;
use milepost_types::{LeaderEpoch, Offset};

#[test]
fn a_partition_merges_its_oldest_leader_epochs() {
    let mut shard = TestShard::new();
    for term in 1..=100 {
        shard.term = term;
        shard.append(append(object(0, term), term - 1, vec![batch(1)]));
    }
    let partition = shard.state.partition_in_slot(Slot(0)).unwrap();
    assert_eq!(partition.leader_epochs.len(), 16);
    let end = |epoch| partition.end_offset_for_epoch(LeaderEpoch(epoch), LeaderEpoch(100)).unwrap().1;
    // Epoch e ended at offset e. The end of a merged one is never too low, or clients would truncate committed records.
    assert_eq!([end(1), end(40), end(85), end(86), end(99)].map(|offset| offset.0), [85, 85, 85, 86, 99]);
}

#[test]
fn new_producers_can_be_rejected_while_known_ones_continue() {
    let mut shard = TestShard::new();
    let appended = |base_offset| CommitResult::Appended { base_offset: Offset(base_offset), append_time: None };
    let rejected = CommitResult::Rejected(Rejection::TooManyProducers);
    let mut previous = 0;
    let mut send = |shard: &mut TestShard, batches| {
        previous += 1;
        match shard.append(append(object(0, previous), previous - 1, batches)) {
            EntryOutcome::Applied(results) => results,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(send(&mut shard, vec![idempotent_batch(7, 0, 1)]), [appended(0)]);
    shard.apply(ShardEntry::RejectNewProducers(true));
    let batches = vec![idempotent_batch(7, 1, 1), idempotent_batch(8, 0, 1), idempotent_batch(8, 1, 1), batch(1)];
    assert_eq!(send(&mut shard, batches), [appended(1), rejected, rejected, appended(2)]);
    assert_eq!(ShardState::from_snapshot(&shard.state.to_snapshot()).unwrap(), shard.state);
    shard.apply(ShardEntry::RejectNewProducers(false));
    assert_eq!(send(&mut shard, vec![idempotent_batch(8, 0, 1)]), [appended(3)]);
}

#[test]
fn producers_are_visited_in_parts_and_expire_by_slot() {
    let mut shard = TestShard::new();
    let parts = [0, 1].map(|slot| PartitionBatches {
        slot: Slot(slot),
        start: u64::from(slot) * 1000,
        batches: (0..5).map(|producer| idempotent_batch(producer, 0, 1)).collect(),
    });
    shard.append(ObjectAppend { object: object(0, 1), previous_sequence: 0, parts: parts.into() });
    let visit = |shard: &TestShard, after, count_max| {
        let mut producers = Vec::new();
        let last = shard.state.visit_producers(after, count_max, |slot, producer| {
            assert!(producer.bytes >= 200 && producer.last_timestamp == 1000 && !producer.is_in_transaction);
            producers.push(slot.0);
        });
        (producers, last)
    };
    assert_eq!(visit(&shard, None, 1), (vec![0; 5], Some(Slot(0))));
    assert_eq!(visit(&shard, Some(Slot(0)), 100), (vec![1; 5], None));
    shard.apply(ShardEntry::ExpireProducers { before: 1000, slots: vec![Slot(0), Slot(1)] });
    assert_eq!(visit(&shard, None, 100).0.len(), 10);
    shard.apply(ShardEntry::ExpireProducers { before: 1001, slots: vec![Slot(1), Slot(9)] });
    assert_eq!(visit(&shard, None, 100), (vec![0; 5], None));
}

/// Appends objects of broker 0 with one batch each, without the slow check of invariants.
fn append_objects(shard: &mut TestShard, sequences: impl IntoIterator<Item = u64>) {
    for sequence in sequences {
        let append = append(object(0, sequence), sequence - 1, vec![batch(1)]);
        shard.state.apply(shard.term, &ShardEntry::Append { append_time: 1000, append }.encode()).unwrap();
    }
}

const FORGOTTEN: CommitResult = CommitResult::Rejected(Rejection::ResultForgotten);

#[test]
fn a_rejection_that_is_no_longer_remembered_is_never_reported_as_success() {
    let mut shard = TestShard::new();
    let first = append(object(0, 1), 0, vec![idempotent_batch(7, 0, 1)]);
    shard.apply(ShardEntry::RejectNewProducers(true));
    let rejected = EntryOutcome::Applied(vec![CommitResult::Rejected(Rejection::TooManyProducers)]);
    assert_eq!(shard.append(first.clone()), rejected);
    shard.apply(ShardEntry::RejectNewProducers(false));
    append_objects(&mut shard, 2..=OBJECTS_REMEMBERED_MAX + 1);
    assert_eq!(shard.append(first.clone()), rejected);
    append_objects(&mut shard, [OBJECTS_REMEMBERED_MAX + 2]);
    assert_eq!(shard.append(first), EntryOutcome::Applied(vec![FORGOTTEN]));
}

#[test]
fn a_repeated_object_before_the_searched_pointers_is_not_appended_again() {
    let mut shard = TestShard::new();
    let first = append(object(1, 1), 0, vec![batch(1), idempotent_batch(7, 0, 1)]);
    let appended = shard.append(first.clone());
    append_objects(&mut shard, 1..4096);
    assert_eq!(shard.append(first.clone()), appended);
    append_objects(&mut shard, [4096]);
    let duplicate = CommitResult::Duplicate { base_offset: Offset(1), append_time: None };
    assert_eq!(shard.append(first), EntryOutcome::Applied(vec![FORGOTTEN, duplicate]));
    assert_eq!(shard.state.partition_in_slot(Slot(0)).unwrap().high_watermark, Offset(4098));
}
