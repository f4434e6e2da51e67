use bytes::Bytes;
use proptest::prelude::*;

use crate::share::{DeliveryRange, SharePartitionChange, SharePartitionEntry, SharePartitionUpdate};
use crate::{
    BatchMetadata, CreatePartitions, EntryOutcome, ObjectAppend, PartitionBatches, Rejection, ShardEntry, ShardState,
    invariants,
};
use milepost_types::{BrokerEpoch, ObjectId, Offset, Slot, TopicId};

/// Slot 0 with a hundred records, in term 5.
fn shard() -> ShardState {
    let mut state = ShardState::default();
    state.apply(5, &create(TopicId::ZERO, vec![0])).unwrap();
    let object = ObjectId { epoch: BrokerEpoch(1), sequence: 1, ..ObjectId::default() };
    let batch = BatchMetadata { len: 1000, offset_count: 100, max_timestamp: 0, sequence: None };
    let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
    let append = ObjectAppend { object, previous_sequence: 0, parts };
    state.apply(5, &ShardEntry::Append { append_time: 0, append }.encode()).unwrap();
    state
}

fn create(topic: TopicId, partitions: Vec<i32>) -> Bytes {
    ShardEntry::CreatePartitions(CreatePartitions { topic, partitions, ..CreatePartitions::default() }).encode()
}

fn range(first: i64, last: i64, delivery_count: u16, is_terminal: bool) -> DeliveryRange {
    DeliveryRange { first_offset: Offset(first), last_offset: Offset(last), delivery_count, is_terminal }
}

fn apply(state: &mut ShardState, term: u64, change: SharePartitionChange) -> Option<EntryOutcome> {
    let updates = vec![SharePartitionUpdate { slot: Slot(0), group_id: "g".into(), change }];
    let entry = ShardEntry::SharePartitions(SharePartitionEntry { term, updates });
    assert_eq!(ShardEntry::decode(&entry.encode()), Ok(entry.clone()));
    let outcome = state.apply(5, &entry.encode()).unwrap().outcome;
    assert!(invariants::hold(state));
    outcome
}

fn applied() -> Option<EntryOutcome> {
    Some(EntryOutcome::PartitionResults(vec![Ok(())]))
}

fn initialize(state_epoch: u64, start_offset: i64) -> SharePartitionChange {
    SharePartitionChange::Initialize { state_epoch, start_offset: Offset(start_offset) }
}

fn update(start_offset: i64, ranges: &[DeliveryRange]) -> SharePartitionChange {
    SharePartitionChange::Update { state_epoch: 1, start_offset: Offset(start_offset), ranges: ranges.to_vec() }
}

fn start_and_ranges(state: &ShardState) -> (i64, Vec<DeliveryRange>) {
    let share_partition = state.share_partitions().get(Slot(0), "g").unwrap();
    (share_partition.start_offset.0, share_partition.ranges.clone())
}

#[test]
fn the_start_offset_advances_past_terminal_records_and_never_decreases() {
    let mut state = shard();
    assert_eq!(apply(&mut state, 5, initialize(1, 10)), applied());
    assert_eq!(apply(&mut state, 5, update(10, &[range(20, 29, 1, true)])), applied());
    assert_eq!(start_and_ranges(&state), (10, vec![range(20, 29, 1, true)]));
    apply(&mut state, 5, update(10, &[range(10, 14, 1, true), range(15, 17, 1, false)]));
    assert_eq!(start_and_ranges(&state), (15, vec![range(15, 17, 1, false), range(20, 29, 1, true)]));
    apply(&mut state, 5, update(3, &[range(15, 17, 2, true), range(18, 19, 1, true)]));
    assert_eq!(start_and_ranges(&state), (30, vec![]));
}

#[test]
fn an_update_of_another_term_or_state_epoch_has_no_effect() {
    let mut state = shard();
    apply(&mut state, 5, initialize(1, 10));
    apply(&mut state, 5, initialize(2, 0));
    let before = state.clone();
    assert_eq!(apply(&mut state, 4, SharePartitionChange::Delete), Some(EntryOutcome::Fenced));
    let stale = Some(EntryOutcome::PartitionResults(vec![Err(Rejection::StaleCoordinatorEpoch)]));
    assert_eq!(apply(&mut state, 5, update(50, &[])), stale);
    assert_eq!(apply(&mut state, 5, initialize(2, 40)), stale);
    assert_eq!(state, before);
    let updates = vec![SharePartitionUpdate { slot: Slot(9), group_id: "g".into(), change: initialize(1, 0) }];
    let unknown = ShardEntry::SharePartitions(SharePartitionEntry { term: 5, updates }).encode();
    let rejected = Some(EntryOutcome::PartitionResults(vec![Err(Rejection::UnknownPartition)]));
    assert_eq!(state.apply(5, &unknown).unwrap().outcome, rejected);
    assert_eq!(apply(&mut state, 5, SharePartitionChange::Delete), applied());
    assert_eq!(state.share_partitions(), shard().share_partitions(), "the state of the group is deleted");
}

#[test]
fn the_start_offset_follows_the_log_start_offset() {
    let mut state = shard();
    apply(&mut state, 5, initialize(1, 0));
    apply(&mut state, 5, update(0, &[range(5, 9, 1, false), range(12, 14, 1, true)]));
    state.apply(5, &ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(7))] }.encode()).unwrap();
    assert_eq!(start_and_ranges(&state), (7, vec![range(7, 9, 1, false), range(12, 14, 1, true)]));
    state.apply(5, &ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(12))] }.encode()).unwrap();
    assert_eq!(start_and_ranges(&state), (15, vec![]));
    apply(&mut state, 5, initialize(2, 0));
    assert_eq!(start_and_ranges(&state).0, 12, "nothing below the log start offset is delivered");
}

#[test]
fn delivery_state_is_in_snapshots_and_is_deleted_with_its_topic() {
    let mut state = shard();
    apply(&mut state, 5, initialize(1, 0));
    apply(&mut state, 5, update(3, &[range(5, 9, 7, false)]));
    let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!((restored.digest(), start_and_ranges(&restored)), (state.digest(), start_and_ranges(&state)));
    state.apply(5, &ShardEntry::DeleteTopic { topic: TopicId::ZERO }.encode()).unwrap();
    assert!(state.share_partitions().get(Slot(0), "g").is_none());
}

#[test]
fn a_group_reads_partitions_that_are_added_to_its_topic_from_offset_0() {
    let mut state = shard();
    apply(&mut state, 5, initialize(1, 60));
    state.apply(5, &create(TopicId::ZERO, vec![0, 1])).unwrap();
    state.apply(5, &create(TopicId::from_bytes([7; 16]), vec![0])).unwrap();
    assert!(invariants::hold(&state));
    let at = |state: &ShardState, slot| {
        let share_partition = state.share_partitions().get(slot, "g");
        share_partition.map(|share_partition| (share_partition.state_epoch, share_partition.start_offset.0))
    };
    assert_eq!((at(&state, Slot(0)), at(&state, Slot(1))), (Some((1, 60)), Some((1, 0))));
    assert_eq!(at(&state, Slot(2)), None, "the group does not read the other topic");
    apply(&mut state, 5, SharePartitionChange::Delete);
    assert_eq!(at(&state, Slot(1)), Some((1, 0)));
}

#[test]
fn an_acknowledgement_takes_less_than_thirty_bytes() {
    let change = update(1_000_000_000, &[range(1_000_000_200, 1_000_000_499, 1, true)]);
    let updates = vec![SharePartitionUpdate { slot: Slot(70), group_id: "orders".into(), change }];
    assert!(ShardEntry::SharePartitions(SharePartitionEntry { term: 12, updates }).encode().len() < 30);
}

proptest! {
    /// After any updates each record has its latest delivery state, and the records below the start are terminal.
    #[test]
    fn every_record_has_its_latest_delivery_state(
        updates in prop::collection::vec((0i64..40, 0i64..12, 0u16..3, any::<bool>()), 1..40),
    ) {
        let mut state = shard();
        apply(&mut state, 5, initialize(1, 0));
        // (delivery count, is terminal) by offset.
        let mut expected: Vec<Option<(u16, bool)>> = vec![None; 60];
        for (first, length, count, is_terminal) in updates {
            let records = &mut expected[first as usize..=(first + length) as usize];
            // The leader never updates terminal records.
            if records.iter().flatten().any(|(_, is_terminal)| *is_terminal) {
                continue;
            }
            records.fill(Some((count, is_terminal)));
            apply(&mut state, 5, update(0, &[range(first, first + length, count, is_terminal)]));
            prop_assert!(invariants::hold(&state));
            let (start_offset, ranges) = start_and_ranges(&state);
            prop_assert!(ranges.is_sorted_by(|a, b| a.last_offset < b.first_offset));
            for (offset, expected) in (0i64..).zip(&expected) {
                let range = ranges.iter().find(|r| r.first_offset.0 <= offset && offset <= r.last_offset.0);
                if offset < start_offset {
                    prop_assert!(expected.is_some_and(|(_, is_terminal)| is_terminal));
                } else {
                    prop_assert_eq!(range.map(|r| (r.delivery_count, r.is_terminal)), *expected);
                }
            }
        }
    }
}
