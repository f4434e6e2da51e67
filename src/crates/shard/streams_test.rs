//! Each stream of a broker has its own order.

use bytes::Bytes;
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, ObjectId, Offset, Slot, StorageClass, Stream};

use crate::{
    BatchMetadata, CommitResult, CreatePartitions, EntryOutcome, ObjectAppend, PartitionBatches, ShardEntry, ShardState,
};

fn entry(object: ObjectId, previous_sequence: u64) -> Bytes {
    let batches = vec![BatchMetadata { len: 70, offset_count: 1, max_timestamp: 5, sequence: None }];
    let parts = vec![PartitionBatches { slot: Slot(0), start: 100 * u64::from(object.attempt % 2), batches }];
    ShardEntry::Append { append_time: 5, append: ObjectAppend { object, previous_sequence, parts } }.encode()
}

#[test]
fn streams_overtake_each_other_but_share_the_epoch() {
    let mut state = ShardState::default();
    state
        .apply(
            1,
            &ShardEntry::CreatePartitions(CreatePartitions { partitions: vec![0], ..Default::default() }).encode(),
        )
        .unwrap();
    let segment = ObjectId::segment(BrokerId(1), BrokerEpoch(1), 3);
    let main = ObjectId { sequence: 1, attempt: 1, ..segment };
    let zonal =
        ObjectId { sequence: 2, attempt: Stream::Zonal.lowest_attempt() + 1, class: StorageClass::Zonal, ..segment };
    let second_chunk = entry(segment.chunk(1), segment.position());
    assert_eq!(
        state.apply(1, &second_chunk).unwrap().outcome,
        Some(EntryOutcome::ObjectOutOfOrder { last_sequence: 0 })
    );
    let entries = [entry(segment, 0), entry(zonal, 0), second_chunk, entry(main, 0)];
    // The second round repeats the requests.
    for (offset, entry) in (0..4).zip(&entries).cycle().take(8) {
        let appended = CommitResult::Appended { base_offset: Offset(offset), append_time: None };
        assert_eq!(state.apply(1, entry).unwrap().outcome, Some(EntryOutcome::Applied(vec![appended])));
        assert_eq!(ShardEntry::min_level(entry) == Some(FormatLevel::FIRST), offset == 3);
    }
    let mut referenced = Vec::new();
    state.referenced_objects(|object| referenced.push(object));
    assert_eq!(referenced, [segment, zonal, segment, main]);
    assert_eq!([1, 2].map(|number| state.may_append(segment.chunk(number))), [false, true]);
    golden::check("shard/stream_entries", &entries.concat());
    golden::check("shard/stream_snapshot", &state.to_snapshot());
    assert_eq!(ShardState::from_snapshot(&golden::read("shard/stream_snapshot")).unwrap(), state);

    state.apply(1, &entry(ObjectId { epoch: BrokerEpoch(2), ..main }, 0)).unwrap();
    let late = entry(segment.chunk(2), segment.chunk(1).position());
    assert_eq!(state.apply(1, &late).unwrap().outcome, Some(EntryOutcome::Fenced));
}
