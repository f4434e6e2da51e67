//! Random partition logs, for the other tests of this module.

use std::collections::BTreeMap;

use bytes::Bytes;
use milepost_types::{LeaderEpoch, Offset, Producer, Timestamp};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::{BufList, Codec, StoredBatch, patch};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

pub(super) const INFLATED_BYTES_MAX: usize = 1 << 20;
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// A log whose ranges are appended at random. Passes replace ranges.
pub(super) struct RandomLog {
    pub(super) random: StdRng,
    /// Complete ranges, with their end offsets.
    pub(super) ranges: Vec<(Bytes, Offset)>,
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) now: Timestamp,
    /// Some records have no key, as in a topic that was not always compacted.
    pub(super) has_null_keys: bool,
    next_offset: Offset,
    /// First offsets of open transactions, by producer id.
    open: BTreeMap<i64, Offset>,
    key_count: u32,
}

impl RandomLog {
    pub(super) fn new(seed: u64) -> RandomLog {
        let mut random = StdRng::seed_from_u64(seed);
        let key_count = random.random_range(1..60);
        RandomLog {
            random,
            ranges: Vec::new(),
            aborted: Vec::new(),
            now: 1_700_000_000_000,
            has_null_keys: false,
            next_offset: Offset(0),
            open: BTreeMap::new(),
            key_count,
        }
    }

    /// Appends a range with up to 12 batches. Transactions may continue in the next one.
    pub(super) fn append_range(&mut self) -> Vec<Bytes> {
        let count = self.random.random_range(1..=12);
        let batches: Vec<Bytes> = (0..count).map(|_| self.append()).collect();
        self.ranges.push((batches.concat().into(), self.next_offset));
        batches
    }

    fn append(&mut self) -> Bytes {
        self.now += self.random.random_range(0..20);
        let producer = Producer { id: self.random.random_range(0..4), epoch: 0 };
        let ends_transaction = self.open.contains_key(&producer.id) && self.random.random_bool(0.5);
        // Sometimes a transaction ends that has no records in this partition.
        if ends_transaction || self.random.random_bool(0.03) {
            return self.end_transaction(producer);
        }
        let record_count = if self.random.random_bool(0.5) { 1 } else { self.random.random_range(1..30) };
        let is_transactional = producer.id < 3;
        if is_transactional {
            self.open.entry(producer.id).or_insert(self.next_offset);
        }
        let fields: Vec<_> = (0..record_count).map(|_| self.record()).collect();
        let headers: [(&[u8], Option<&[u8]>); 2] = [(b"name", Some(b"value")), (b"null", None)];
        let records: Vec<_> = fields
            .iter()
            .map(|(key, value, timestamp)| NewRecord {
                key: (!self.has_null_keys || key.len() % 5 > 0).then_some(key),
                value: value.as_deref(),
                timestamp: *timestamp,
                headers: if timestamp % 5 == 0 { &headers } else { &[] },
            })
            .collect();
        let options = BatchOptions {
            producer: if is_transactional { producer } else { milepost_wire::batch::NO_PRODUCER },
            base_sequence: if is_transactional { self.random.random_range(0..1000) } else { -1 },
            codec: CODECS[self.random.random_range(0..CODECS.len())],
            transactional: is_transactional,
            control: false,
        };
        let has_append_time = self.random.random_bool(0.2);
        self.store(build::batch(&records, &options), record_count, has_append_time)
    }

    fn record(&mut self) -> (Vec<u8>, Option<Vec<u8>>, Timestamp) {
        let key = format!("key-{}", self.random.random_range(0..self.key_count)).into_bytes();
        let value_bytes = self.random.random_range(0..100);
        let value = self.random.random_bool(0.75).then(|| vec![self.random.random(); value_bytes]);
        (key, value, self.now - self.random.random_range(0..1000))
    }

    fn end_transaction(&mut self, producer: Producer) -> Bytes {
        let is_committed = self.random.random_bool(0.5);
        let first_offset = self.open.remove(&producer.id);
        if let (Some(first_offset), false) = (first_offset, is_committed) {
            let marker_offset = self.next_offset;
            self.aborted.push(AbortedTransaction { first_offset, marker_offset, producer_id: producer.id });
        }
        self.store(build::end_transaction_marker(producer, is_committed, LeaderEpoch(1), self.now), 1, false)
    }

    fn store(&mut self, batch: Bytes, record_count: i64, has_append_time: bool) -> Bytes {
        let mut out = BufList::new();
        let append_time = has_append_time.then_some(self.now);
        patch::append_patched(&batch, self.next_offset, LeaderEpoch(3), append_time, &mut out).unwrap();
        self.next_offset += record_count;
        out.to_vec().into()
    }

    /// The end of the last range before the first open transaction.
    pub(super) fn cleanable_end(&self) -> Offset {
        let last_stable_offset = self.open.values().min().copied().unwrap_or(self.next_offset);
        let ends = self.ranges.iter().map(|(_, end)| *end);
        ends.filter(|end| *end <= last_stable_offset).max().unwrap_or(Offset(0))
    }

    /// The aborted transactions with records in `from..to`.
    pub(super) fn aborted_between(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.aborted
            .iter()
            .filter(|aborted| aborted.marker_offset >= from && aborted.first_offset < to)
            .copied()
            .collect()
    }

    /// Cleans the log up to `end` and replaces the first `ranges_max` ranges. Returns the mapped end.
    pub(super) fn clean(
        &mut self,
        first_dirty: Offset,
        end: Offset,
        delete_retention_ms: i64,
        map_bytes: usize,
        ranges_max: usize,
    ) -> Offset {
        let options = PassOptions { now: self.now, delete_retention_ms, inflated_bytes_max: INFLATED_BYTES_MAX };
        let plan = CleaningPlan { first_dirty, end, dirty_ratio: 1.0 };
        let mut mapping =
            KeyMapping::new(&plan, options, KeyOffsetMap::for_plan(&plan, map_bytes, self.random.random()));
        let mut start = Offset(0);
        for (range, range_end) in &self.ranges {
            if *range_end > first_dirty {
                let aborted = self.aborted_between(start, *range_end);
                let range =
                    StoredRange { bytes: range, first_offset: start, next_offset: *range_end, aborted: &aborted };
                let status = mapping.add(&range).unwrap();
                if status == MappingStatus::Complete {
                    break;
                }
            }
            start = *range_end;
        }
        let mut filter = mapping.into_filter();
        let mut start = Offset(0);
        for at in 0..self.ranges.len().min(ranges_max) {
            let (range, range_end) = self.ranges[at].clone();
            let mut out = BufList::new();
            let aborted = self.aborted_between(start, range_end);
            let input = StoredRange { bytes: &range, first_offset: start, next_offset: range_end, aborted: &aborted };
            let stats = filter.filter(&input, &mut out).unwrap();
            assert_eq!((stats.bytes_read, stats.bytes_retained), (range.len() as u64, out.len() as u64));
            assert_eq!(stats.undecodable_batches, 0);
            self.ranges[at].0 = out.to_vec().into();
            start = range_end;
        }
        filter.end()
    }

    pub(super) fn batches(&self) -> Vec<StoredBatch> {
        self.ranges.iter().flat_map(|(range, _)| batches(range)).collect()
    }
}

pub(super) fn batches(range: &Bytes) -> Vec<StoredBatch> {
    let mut rest = range.clone();
    std::iter::from_fn(|| (!rest.is_empty()).then(|| StoredBatch::split_from(&mut rest).unwrap())).collect()
}
