//! Record times in logs with known timestamps.

use milepost_shard::{
    BatchMetadata, BrokerFence, CreatePartitions, Extent, ObjectAppend, PartitionBatches, ReplacePointers, ShardEntry,
    ShardState, TxnMarkerTarget, WriteTxnMarkers,
};
use milepost_types::{BrokerEpoch, ByteRange, LeaderEpoch, ObjectId, ObjectKind, Producer, Slot};

use super::RecordTime::{Compacted, NoRecord, Unknown, WriteAhead};
use super::*;

const TERM: u64 = 1;

/// A shard with one partition.
struct Log {
    state: ShardState,
    sequence: u64,
}

impl Log {
    /// One pointer for each (records, largest timestamp).
    fn of(pointers: &[(u32, Timestamp)]) -> Log {
        let mut log = Log { state: ShardState::default(), sequence: 0 };
        log.apply(ShardEntry::CreatePartitions(CreatePartitions { partitions: vec![0], ..Default::default() }));
        pointers.iter().for_each(|(records, timestamp)| log.append(*records, *timestamp));
        log
    }

    fn apply(&mut self, entry: ShardEntry) {
        self.state.apply(TERM, &entry.encode()).unwrap();
    }

    fn append(&mut self, offset_count: u32, max_timestamp: Timestamp) {
        self.sequence += 1;
        let object = ObjectId { epoch: BrokerEpoch(1), sequence: self.sequence, attempt: 1, ..ObjectId::default() };
        let batch = BatchMetadata { len: 100, offset_count, max_timestamp, sequence: None };
        let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
        let append = ObjectAppend { object, previous_sequence: self.sequence - 1, parts };
        self.apply(ShardEntry::Append { append_time: 0, append });
    }

    fn append_marker(&mut self, append_time: Timestamp) {
        self.apply(ShardEntry::WriteTxnMarkers(WriteTxnMarkers {
            append_time,
            producer: Producer { id: append_time, epoch: 0 },
            txn_no: 1,
            commit: true,
            coordinator_epoch: LeaderEpoch(0),
            targets: vec![TxnMarkerTarget { slot: Slot(0), has_groups: false }],
        }));
    }

    /// Replaces the pointers with these indexes by an extent.
    fn compact(&mut self, indexes: std::ops::Range<usize>) {
        let fence =
            BrokerFence { broker: ObjectId::default().broker, epoch: BrokerEpoch(1), sequence: self.sequence + 1 };
        self.apply(ShardEntry::FenceBrokers(vec![fence]));
        let pointers: Vec<BatchPointer> = self.partition().pointers.iter().collect();
        let extents = vec![Extent::replacing(Slot(0), &pointers[indexes.clone()], ByteRange::new(0, 100))];
        let object = ObjectId { kind: ObjectKind::Compacted, sequence: 1, attempt: 1, ..ObjectId::default() };
        self.apply(ShardEntry::ReplacePointers(ReplacePointers { term: TERM, object, level: 1, extents }));
        assert_eq!(self.partition().pointers.iter().nth(indexes.start).unwrap().level, 1);
    }

    fn partition(&self) -> &PartitionState {
        self.state.partition_in_slot(Slot(0)).unwrap()
    }

    fn times<const N: usize>(&self, offsets: [i64; N]) -> [RecordTime; N] {
        offsets.map(|offset| first_record_time(self.partition(), Offset(offset)))
    }
}

#[test]
fn a_pause_before_a_pointer_does_not_make_its_records_older() {
    let log = Log::of(&[(1, 1000), (10, 1100), (10, 9_000_000)]);
    assert_eq!(log.times([0, 1, 10, 11, 20]), [1000, 1010, 1100, 8_999_550, 9_000_000].map(WriteAhead));
    assert_eq!(log.times([21, i64::MAX]), [NoRecord; 2]);
}

#[test]
fn timestamps_of_producers_may_be_missing_or_go_back() {
    let log = Log::of(&[(2, i64::MAX), (2, 5000), (2, -1)]);
    assert_eq!(log.times([0, 2, 4]), [WriteAhead(i64::MAX - 250), WriteAhead(5000), Unknown]);
}

#[test]
fn below_the_log_start_the_first_remaining_record_counts() {
    let mut log = Log::of(&[(1, 1000), (1, 2000)]);
    log.apply(ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(1))] });
    assert_eq!(log.times([i64::MIN, 0]), [WriteAhead(2000); 2]);
    log.apply(ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(2))] });
    assert_eq!(log.times([0]), [NoRecord]);
}

#[test]
fn transaction_markers_are_no_records() {
    let mut log = Log::of(&[(1, 1000)]);
    log.append_marker(1100);
    log.append(1, 5000);
    log.append_marker(5100);
    assert_eq!(log.partition().high_watermark, Offset(4));
    assert_eq!(log.times([1, 3]), [WriteAhead(5000), NoRecord]);
    log.compact(0..4);
    assert_eq!(log.times([2, 3]), [Compacted(5100), NoRecord]);
}

#[test]
fn at_a_steady_rate_times_in_extents_are_exact() {
    let pointers: Vec<(u32, Timestamp)> = (1..=40).map(|second| (10, second * 1000)).collect();
    let mut log = Log::of(&pointers);
    log.compact(0..16);
    log.compact(1..17);
    assert_eq!(log.times([9, 159, 199, 319]), [1000, 16_000, 20_000, 32_000].map(Compacted));
}
