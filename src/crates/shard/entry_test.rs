//! The entries for append times, tombstones and stamps, and nested entries.

use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, FormatLevel, ObjectId, Slot};

use crate::{
    BatchMetadata, CreatePartitions, ObjectAppend, PartitionBatches, ShardEntry, ShardEntryError, ShardState,
    entry_kind,
};

const LIMIT: ShardEntry = ShardEntry::LimitAppendTimes { time: 20 };

#[test]
fn the_entry_keeps_its_bytes_and_a_malformed_one_stops_the_replica() {
    let bytes = LIMIT.encode();
    golden::check("shard/limit_append_times", &bytes);
    assert_eq!(ShardEntry::decode(&bytes), Ok(LIMIT));
    for malformed in [&bytes[..2], &[&bytes[..], &[0]].concat()] {
        assert!(ShardState::default().apply(1, malformed).is_err());
    }
}

#[test]
fn the_limit_of_tombstones_keeps_its_bytes_and_needs_the_fourth_level() {
    let bytes = ShardEntry::LimitTombstones.encode();
    golden::check("shard/limit_tombstones", &bytes);
    let mut state = ShardState::default();
    state.apply(1, &bytes).unwrap();
    assert_eq!(ShardState::from_snapshot(&state.to_snapshot()).unwrap().format_level(), FormatLevel::FOURTH);
    assert!(state.apply(1, &[&bytes[..], &[0]].concat()).is_err());
}

#[test]
fn the_stamp_fence_keeps_its_bytes_never_falls_and_is_in_snapshots() {
    let bytes = ShardEntry::FenceStamps { below: 300 }.encode();
    golden::check("shard/fence_stamps", &bytes);
    let mut state = ShardState::default();
    assert!((0..bytes.len()).all(|len| state.apply(1, &bytes[..len]).is_err()));
    state.apply(1, &bytes).unwrap();
    state.apply(1, &ShardEntry::FenceStamps { below: 299 }.encode()).unwrap();
    let snapshot = state.to_snapshot();
    golden::check("shard/snapshot_with_stamp_fence", &snapshot);
    let read = ShardState::from_snapshot(&snapshot).unwrap();
    assert_eq!((read.format_level(), read.stamp_fence()), (FormatLevel::FIFTH, 300));
    assert!((0..snapshot.len()).all(|len| ShardState::from_snapshot(&snapshot[..len]).is_err()));
}

#[test]
fn append_times_return_from_the_future() {
    let append = |sequence, append_time| {
        let object = ObjectId { epoch: BrokerEpoch(1), sequence, ..ObjectId::default() };
        let batches = vec![BatchMetadata { len: 100, offset_count: 1, max_timestamp: 0, sequence: None }];
        let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches }];
        let append = ObjectAppend { object, previous_sequence: sequence - 1, parts };
        ShardEntry::Append { append_time, append }.encode()
    };
    let create = CreatePartitions { partitions: vec![0], log_append_time: true, ..CreatePartitions::default() };
    let create = ShardEntry::CreatePartitions(create).encode();
    let mut state = ShardState::default();
    for entry in [create, append(1, 900), append(2, 10), LIMIT.encode(), append(3, 15), append(4, 30)] {
        state.apply(1, &entry).unwrap();
    }
    let state = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    let times = state.partition_in_slot(Slot(0)).unwrap().pointers.iter().map(|pointer| pointer.max_timestamp);
    assert_eq!(Vec::from_iter(times), [900, 900, 20, 30]);
    assert_eq!(state.format_level(), FormatLevel::THIRD);
}

#[test]
fn dead_letters_with_another_nested_entry_are_refused_without_recursion() {
    let nest = |inner: &[u8]| {
        let length = (inner.len() as u32).to_be_bytes();
        // A MessagePack array of two: the bytes, and no letters.
        [&[entry_kind::ADD_DEAD_LETTERS, 1, 0x92, 0xc6], &length[..], inner, &[0x90]].concat()
    };
    let updates = ShardEntry::SharePartitions(crate::share::SharePartitionEntry { term: 1, updates: Vec::new() });
    let mut bytes = nest(&updates.encode());
    assert!(matches!(ShardEntry::decode(&bytes), Ok(ShardEntry::AddDeadLetters { .. })));
    for _ in 0..20_000 {
        bytes = nest(&bytes);
    }
    for refused in [bytes, nest(&LIMIT.encode()), nest(&[])] {
        assert!(matches!(ShardEntry::decode(&refused), Err(ShardEntryError::Malformed(_))));
    }
}
