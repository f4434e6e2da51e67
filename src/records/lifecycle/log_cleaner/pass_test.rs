use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use milepost_test_support::fuzz::measure_allocations;
use milepost_types::{LeaderEpoch, Offset, Producer, Timestamp};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::{BatchError, BufList, Codec, HEADER_BYTES, StoredBatch, patch, records};
use proptest::prelude::*;
use rand::RngExt;

use super::random_log_test::{INFLATED_BYTES_MAX, RandomLog, batches};
use super::*;

const RETENTION_MS: i64 = 1000;
const MAP_BYTES: usize = 24 * 1000;

/// Offset, value and timestamp of a record, by key and offset.
type Records = BTreeMap<(Vec<u8>, i64), (Option<Bytes>, Timestamp)>;

/// The committed records of a log.
fn committed(log: &RandomLog) -> Records {
    let mut found = Records::new();
    for batch in log.batches().iter().filter(|batch| !batch.header().attributes.is_control()) {
        let producer_id = batch.header().producer.id;
        let is_aborted = log.aborted.iter().any(|aborted| {
            aborted.producer_id == producer_id
                && (aborted.first_offset..aborted.marker_offset).contains(&batch.last_offset())
        });
        if is_aborted {
            continue;
        }
        for record in records::iter(batch.bytes(), INFLATED_BYTES_MAX).unwrap().map(Result::unwrap) {
            let offset = batch.header().base_offset.0 + i64::from(record.offset_delta);
            found.insert((record.key.unwrap().to_vec(), offset), (record.value, record.timestamp));
        }
    }
    found
}

/// What a reader of the whole log knows in the end: the newest value of each key that has not been deleted.
fn newest_values(records: &Records) -> BTreeMap<&[u8], (i64, &Bytes)> {
    let newest: BTreeMap<_, _> =
        records.iter().map(|((key, offset), (value, _))| (&key[..], (*offset, value))).collect();
    newest.into_iter().filter_map(|(key, (offset, value))| Some((key, (offset, value.as_ref()?)))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, ..ProptestConfig::default() })]

    /// Some passes stop half-way, and some have too little memory for all keys.
    #[test]
    fn a_reader_finds_the_newest_values_after_any_passes(seed: u64) {
        let mut log = RandomLog::new(seed);
        let mut first_dirty = Offset(0);
        for _ in 0..12 {
            log.append_range();
            log.now += log.random.random_range(0..RETENTION_MS);
            let before = committed(&log);
            let ends: Vec<Offset> = log.ranges.iter().map(|(_, end)| *end).collect();
            let end = log.cleanable_end().max(first_dirty);
            let map_bytes = if log.random.random_bool(0.3) { log.random.random_range(0..1000) } else { MAP_BYTES };
            let is_stopped = log.random.random_bool(0.3);
            let ranges_max = if is_stopped { log.random.random_range(0..=ends.len()) } else { ends.len() };
            let mapped_end = log.clean(first_dirty, end, RETENTION_MS, map_bytes, ranges_max);

            prop_assert!(mapped_end <= end && (mapped_end > first_dirty || end == first_dirty));
            let after = committed(&log);
            prop_assert_eq!(newest_values(&after), newest_values(&before));
            prop_assert!(after.iter().all(|(key, value)| before.get(key) == Some(value)));
            for ((range, _), end) in log.ranges.iter().zip(&ends) {
                prop_assert_eq!(batches(range).last().unwrap().last_offset() + 1, *end);
            }
            if !is_stopped {
                first_dirty = mapped_end;
                let cleaned: Vec<_> = after.keys().filter(|(_, offset)| *offset < mapped_end.0).collect();
                let keys: BTreeSet<_> = cleaned.iter().map(|(key, _)| key).collect();
                prop_assert_eq!(keys.len(), cleaned.len(), "a key has two records below the cleaned offset");
            }
        }
    }

    #[test]
    fn in_the_end_only_the_newest_values_remain(seed: u64) {
        let mut log = RandomLog::new(seed);
        for _ in 0..8 {
            log.append_range();
        }
        let end = log.cleanable_end();
        let before = committed(&log);
        let below_end = before.into_iter().filter(|((_, offset), _)| *offset < end.0).collect();
        // The passes set the delete horizons of tombstones, remove these, set the delete horizons of markers whose
        // transactions are then empty, and remove these.
        let mut first_dirty = Offset(0);
        for _ in 0..4 {
            first_dirty = log.clean(first_dirty, end, RETENTION_MS, MAP_BYTES, usize::MAX);
            log.now += RETENTION_MS;
        }
        let has_records = |batch: &&StoredBatch| batch.header().count > 0;
        let mut remaining = Vec::new();
        let mut transactions = BTreeSet::new();
        for batch in log.batches().iter().filter(has_records) {
            let producer_id = batch.header().producer.id;
            let is_cleaned = batch.last_offset() < end;
            if batch.header().attributes.is_control() {
                let has_records = transactions.remove(&producer_id);
                prop_assert!(has_records || !is_cleaned, "the marker of an empty transaction remains");
                continue;
            }
            if !is_cleaned {
                continue;
            }
            if batch.header().attributes.is_transactional() {
                transactions.insert(producer_id);
            }
            for record in records::iter(batch.bytes(), INFLATED_BYTES_MAX).unwrap().map(Result::unwrap) {
                remaining.push((record.key.unwrap().to_vec(), batch.header().base_offset.0 + i64::from(record.offset_delta)));
            }
        }
        remaining.sort();
        let expected: Vec<_> = newest_values(&below_end).into_iter().map(|(key, (offset, _))| (key.to_vec(), offset)).collect();
        prop_assert_eq!(remaining, expected);
        prop_assert!(transactions.is_empty(), "the marker of a transaction with records was removed");

        let ranges = log.ranges.clone();
        log.clean(first_dirty, end, RETENTION_MS, MAP_BYTES, usize::MAX);
        prop_assert!(log.ranges == ranges, "another pass changes a clean log");
    }
}

/// A log whose batches are written by hand.
#[derive(Default)]
struct Log {
    bytes: Vec<u8>,
    next_offset: i64,
    aborted: Vec<AbortedTransaction>,
}

const PRODUCER: Producer = Producer { id: 9, epoch: 0 };

impl Log {
    fn append(&mut self, batch: &Bytes, record_count: i64) {
        let mut out = BufList::new();
        patch::append_patched(batch, Offset(self.next_offset), LeaderEpoch(0), None, &mut out).unwrap();
        self.bytes.extend(out.to_vec());
        self.next_offset += record_count;
    }

    fn write(&mut self, key: &str, value: Option<&str>) {
        let record = NewRecord { value: value.map(str::as_bytes), ..NewRecord::new(key.as_bytes(), b"", 5) };
        self.append(&build::batch(&[record], &BatchOptions::default()), 1);
    }

    fn write_in_transaction(&mut self, key: &str) {
        let options =
            BatchOptions { producer: PRODUCER, base_sequence: 0, transactional: true, ..BatchOptions::default() };
        self.append(&build::batch(&[NewRecord::new(key.as_bytes(), b"t", 5)], &options), 1);
    }

    fn end_transaction(&mut self, commit: bool) {
        self.append(&build::end_transaction_marker(PRODUCER, commit, LeaderEpoch(0), 5), 1);
    }

    fn mapping(&self, now: Timestamp, first_dirty: i64, end: i64, map_bytes: usize) -> KeyMapping {
        let plan = CleaningPlan { first_dirty: Offset(first_dirty), end: Offset(end), dirty_ratio: 1.0 };
        let options = PassOptions { now, delete_retention_ms: RETENTION_MS, inflated_bytes_max: INFLATED_BYTES_MAX };
        KeyMapping::new(&plan, options, KeyOffsetMap::new(map_bytes, [3; 16]))
    }

    fn range<'a>(&'a self, bytes: &'a Bytes) -> StoredRange<'a> {
        StoredRange { bytes, first_offset: Offset(0), next_offset: Offset(self.next_offset), aborted: &self.aborted }
    }

    /// Cleans everything below `end`.
    fn clean(&mut self, now: Timestamp, end: i64) -> Result<FilterStats, CleaningError> {
        let bytes = Bytes::from(self.bytes.clone());
        let range = self.range(&bytes);
        let mut mapping = self.mapping(now, 0, end, MAP_BYTES);
        mapping.add(&range)?;
        let mut out = BufList::new();
        let stats = mapping.into_filter().filter(&range, &mut out)?;
        self.bytes = out.to_vec();
        Ok(stats)
    }

    /// First offset and delete horizon of each batch with records.
    fn remaining(&self) -> Vec<(i64, Option<Timestamp>)> {
        let batches = batches(&Bytes::from(self.bytes.clone()));
        let with_records = batches.iter().filter(|batch| batch.header().count > 0);
        with_records.map(|batch| (batch.header().base_offset.0, batch.header().delete_horizon())).collect()
    }
}

#[test]
fn a_tombstone_stays_until_the_horizon_that_the_first_pass_sets() {
    let mut log = Log::default();
    log.write("a", Some("1"));
    log.write("a", None);
    log.write("b", Some("2"));
    let stats = log.clean(10_000, 3).unwrap();
    assert_eq!(log.remaining(), [(1, Some(11_000)), (2, None)]);
    assert_eq!(stats.next_delete_horizon, Some(11_000));
    assert_eq!(log.clean(10_999, 3).unwrap().next_delete_horizon, Some(11_000));
    assert_eq!(log.remaining(), [(1, Some(11_000)), (2, None)]);
    assert_eq!(log.clean(11_000, 3).unwrap().next_delete_horizon, None);
    assert_eq!(log.remaining(), [(2, None)]);
}

#[test]
fn a_marker_stays_while_its_transaction_has_records_and_then_until_its_horizon() {
    let mut log = Log::default();
    log.write_in_transaction("a");
    log.end_transaction(true);
    log.write("b", Some("1"));
    log.clean(10_000, 3).unwrap();
    assert_eq!(log.remaining(), [(0, None), (1, None), (2, None)]);
    log.write("a", Some("2"));
    log.clean(20_000, 4).unwrap();
    assert_eq!(log.remaining(), [(1, None), (2, None), (3, None)]);
    log.clean(30_000, 4).unwrap();
    assert_eq!(log.remaining(), [(1, Some(31_000)), (2, None), (3, None)]);
    log.clean(31_000, 4).unwrap();
    assert_eq!(log.remaining(), [(2, None), (3, None)]);
}

#[test]
fn aborted_records_are_removed_and_replace_no_committed_ones() {
    let mut log = Log::default();
    log.write("a", Some("1"));
    log.write_in_transaction("a");
    log.end_transaction(false);
    log.write_in_transaction("b");
    log.end_transaction(true);
    log.aborted = vec![AbortedTransaction { first_offset: Offset(1), marker_offset: Offset(2), producer_id: 9 }];
    log.clean(10_000, 5).unwrap();
    assert_eq!(log.remaining(), [(0, None), (2, None), (3, None), (4, None)]);
    // The same list may be passed again, also after the marker is gone.
    log.clean(20_000, 5).unwrap();
    log.clean(30_000, 5).unwrap();
    assert_eq!(log.remaining(), [(0, None), (3, None), (4, None)]);
    log.clean(40_000, 5).unwrap();
    assert_eq!(log.remaining(), [(0, None), (3, None), (4, None)]);
}

#[test]
fn a_wrong_list_of_aborted_transactions_is_detected() {
    let mut log = Log::default();
    log.write_in_transaction("a");
    log.end_transaction(false);
    assert_eq!(log.clean(10_000, 2), Err(CleaningError::UnexpectedMarker(Offset(1))));
    let mut log = Log::default();
    log.write_in_transaction("a");
    log.end_transaction(true);
    log.aborted = vec![AbortedTransaction { first_offset: Offset(0), marker_offset: Offset(1), producer_id: 9 }];
    assert_eq!(log.clean(10_000, 2), Err(CleaningError::UnexpectedMarker(Offset(1))));
}

#[test]
fn the_last_batch_of_a_range_stays_as_a_header() {
    let mut log = Log::default();
    log.write("a", None);
    log.write("b", None);
    log.clean(10_000, 2).unwrap();
    let stats = log.clean(11_000, 2).unwrap();
    assert_eq!((log.remaining(), log.bytes.len()), (vec![], HEADER_BYTES));
    assert_eq!(stats.bytes_retained, HEADER_BYTES as u64);
    let last = batches(&Bytes::from(log.bytes.clone())).remove(0);
    assert_eq!(last.last_offset(), Offset(1));
    let header = log.bytes.clone();
    log.clean(12_000, 2).unwrap();
    assert_eq!(log.bytes, header);
}

#[test]
fn nothing_changes_from_the_end_on() {
    let mut log = Log::default();
    log.write("a", Some("1"));
    log.write("a", None);
    log.write("a", None);
    log.clean(10_000, 1).unwrap();
    assert_eq!(log.remaining(), [(0, None), (1, None), (2, None)]);
    log.clean(10_000, 2).unwrap();
    assert_eq!(log.remaining(), [(1, Some(11_000)), (2, None)]);
}

#[test]
fn unchanged_batches_are_not_copied() {
    let mut log = Log::default();
    let value = "v".repeat(10_000);
    log.write("a", Some(&value));
    let bytes = Bytes::from(log.bytes.clone());
    let mut mapping = log.mapping(0, 0, 1, MAP_BYTES);
    assert_eq!(mapping.add(&log.range(&bytes)), Ok(MappingStatus::Complete));
    let mut out = BufList::new();
    mapping.into_filter().filter(&log.range(&bytes), &mut out).unwrap();
    assert_eq!(out.into_chunks()[0].as_ptr(), bytes.as_ptr());
}

#[test]
fn a_full_map_ends_the_pass_inside_of_a_batch_and_the_next_pass_continues_there() {
    let keys: Vec<[u8; 4]> = (0..100u32).map(u32::to_be_bytes).collect();
    let records: Vec<_> = keys.iter().map(|key| NewRecord::new(key, b"v", 0)).collect();
    let mut log = Log::default();
    log.append(&build::batch(&records, &BatchOptions::default()), 100);
    log.append(&build::batch(&records, &BatchOptions::default()), 100);
    let bytes = Bytes::from(log.bytes.clone());
    let mut ends = vec![0];
    while *ends.last().unwrap() < 200 {
        let mut mapping = log.mapping(0, *ends.last().unwrap(), 200, 24 * 50);
        assert_eq!(mapping.add(&log.range(&bytes)), Ok(MappingStatus::Complete));
        ends.push(mapping.mapped_end().0);
    }
    assert_eq!(ends, [0, 45, 90, 135, 180, 200]);
}

#[test]
fn records_without_a_key_are_removed() {
    let mut log = Log::default();
    log.append(&build::batch(&[NewRecord::value(b"v", 0)], &BatchOptions::default()), 1);
    log.write("a", Some("1"));
    log.clean(0, 2).unwrap();
    assert_eq!(log.remaining(), [(1, None)]);
}

#[test]
fn tombstones_after_a_batch_that_cannot_be_decoded_stay() {
    let zstd = BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() };
    let too_large = build::batch(&[NewRecord::new(b"a", &vec![0; INFLATED_BYTES_MAX], 0)], &zstd);
    let mut wrong_offset = build::batch(&[NewRecord::new(b"a", b"v", 0)], &BatchOptions::default()).to_vec();
    wrong_offset[HEADER_BYTES + 3] = 2;
    build::write_crc(&mut wrong_offset);
    for undecodable in [too_large, wrong_offset.into()] {
        let mut log = Log::default();
        log.write("b", None);
        log.append(&undecodable, 1);
        log.write("a", None);
        log.clean(10_000, 3).unwrap();
        let stats = log.clean(20_000, 3).unwrap();
        assert_eq!(log.remaining(), [(1, None), (2, None)]);
        assert_eq!((stats.undecodable_batches, stats.next_delete_horizon), (1, None));
    }
}

#[test]
fn a_tombstone_in_a_batch_that_an_earlier_pass_has_skipped_does_not_expire() {
    let large = NewRecord::new(b"b", &[0; 2000], 5);
    let records = [large, NewRecord { value: None, ..NewRecord::new(b"a", b"", 5) }];
    let mut log = Log::default();
    log.write("a", Some("1"));
    log.append(&build::batch(&records, &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() }), 2);
    let bytes = Bytes::from(log.bytes.clone());
    for (limit, horizon) in [(1000, None), (3000, Some(RETENTION_MS))] {
        let mut filter = log.mapping(0, 3, 3, MAP_BYTES).into_filter();
        filter.set_earlier_limit(Some(limit));
        assert_eq!(filter.filter(&log.range(&bytes), &mut BufList::new()).unwrap().next_delete_horizon, horizon);
    }
}

/// The partition would be due again at once.
#[test]
fn the_delete_horizon_of_a_tombstone_after_the_end_is_not_reported() {
    let record = NewRecord::new(b"a", b"v", 5);
    let mut batch = build::batch(&[record, NewRecord { value: None, ..record }], &BatchOptions::default()).to_vec();
    batch[22] |= 0x40;
    build::write_crc(&mut batch);
    let mut log = Log::default();
    log.append(&batch.into(), 2);
    assert_eq!(log.clean(10_000, 1).unwrap().next_delete_horizon, None);
}

#[test]
fn the_memory_of_a_pass_does_not_depend_on_the_decompressed_size_of_a_batch() {
    let value = vec![7; 48 << 20];
    let old = NewRecord::new(b"a", b"v", 5);
    let records = [old, NewRecord::new(b"b", &value, 6), NewRecord { value: None, ..old }];
    let bytes = build::batch(&records, &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() });
    let range = StoredRange { bytes: &bytes, first_offset: Offset(0), next_offset: Offset(3), aborted: &[] };
    let plan = CleaningPlan { first_dirty: Offset(0), end: Offset(3), dirty_ratio: 1.0 };
    let options = PassOptions { now: 0, delete_retention_ms: RETENTION_MS, inflated_bytes_max: usize::MAX };
    let mut out = BufList::new();
    let (_, peak) = measure_allocations(|| {
        let mut mapping = KeyMapping::new(&plan, options, KeyOffsetMap::new(MAP_BYTES, [3; 16]));
        mapping.add(&range).unwrap();
        mapping.into_filter().filter(&range, &mut out).unwrap();
    });
    assert!(peak < 24 << 20, "{peak} bytes");
    let remaining = records::iter(&out.to_vec().into(), usize::MAX).unwrap().map(Result::unwrap);
    let remaining: Vec<_> = remaining.map(|record| (record.offset_delta, record.timestamp, record.value)).collect();
    assert!(remaining == [(1, 6, Some(value.into())), (2, 5, None)]);
}

#[test]
fn records_whose_commit_marker_may_be_lost_stay() {
    for is_next_committed in [false, true] {
        let mut log = Log::default();
        log.write_in_transaction("a");
        log.append(&milepost_wire::batch::lost_range(0), 1);
        log.end_transaction(is_next_committed);
        for now in [10_000, 20_000] {
            let bytes = Bytes::from(log.bytes.clone());
            assert_eq!(AbortRepair::new(Offset(0), Offset(3)).repair(&log.range(&bytes), &[]), Ok(None));
            log.clean(now, 3).unwrap();
        }
        assert_eq!(log.remaining(), [(0, None), (2, None)][..=usize::from(is_next_committed)]);
    }
}

#[test]
fn a_batch_that_an_earlier_pass_has_skipped_is_removed_only_as_a_whole() {
    let records = [NewRecord::new(b"b", &[0; 2000], 5), NewRecord { value: None, ..NewRecord::new(b"a", b"", 5) }];
    let skipped = build::batch(&records, &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() });
    let mut log = Log::default();
    log.write("a", Some("1"));
    (0..2).for_each(|_| log.append(&skipped, 2));
    for (key, counts) in [("b", &[1, 2, 2, 1][..]), ("a", &[1, 1][..])] {
        log.write(key, Some("2"));
        let (bytes, mut out) = (Bytes::from(log.bytes.clone()), BufList::new());
        let mut mapping = log.mapping(0, 5, log.next_offset, MAP_BYTES);
        mapping.add(&log.range(&bytes)).unwrap();
        let mut filter = mapping.into_filter();
        filter.set_earlier_limit(Some(1000));
        filter.filter(&log.range(&bytes), &mut out).unwrap();
        assert_eq!(batches(&out.to_vec().into()).iter().map(|batch| batch.header().count).collect::<Vec<_>>(), counts);
    }
}

#[test]
fn a_pass_fails_if_compressing_a_range_again_would_make_it_far_larger() {
    // Repeats at a greater distance than the window of the cleaner's encoder.
    let mut noise = vec![0u8; 3 << 20];
    RandomLog::new(1).random.fill(&mut noise[..]);
    let clean = |repeats: usize| {
        let value = noise.repeat(repeats);
        let records = [NewRecord::new(b"a", b"old", 5), NewRecord::new(b"a", &value, 5)];
        let plain = build::batch(&records, &BatchOptions::default());
        let mut encoder = zstd::Encoder::new(plain[..HEADER_BYTES].to_vec(), 1).unwrap();
        encoder.long_distance_matching(true).unwrap();
        encoder.window_log(23).unwrap();
        std::io::Write::write_all(&mut encoder, &plain[HEADER_BYTES..]).unwrap();
        let mut batch = encoder.finish().unwrap();
        let length = batch.len() as u32 - 12;
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[22] |= 4;
        build::write_crc(&mut batch);
        let bytes = Bytes::from(batch);
        let range = StoredRange { bytes: &bytes, first_offset: Offset(0), next_offset: Offset(2), aborted: &[] };
        let plan = CleaningPlan { first_dirty: Offset(0), end: Offset(2), dirty_ratio: 1.0 };
        let options = PassOptions { now: 0, delete_retention_ms: RETENTION_MS, inflated_bytes_max: usize::MAX };
        let mut mapping = KeyMapping::new(&plan, options, KeyOffsetMap::new(MAP_BYTES, [3; 16]));
        mapping.add(&range).unwrap();
        mapping.into_filter().filter(&range, &mut BufList::new()).map(|stats| stats.bytes_retained >> 20)
    };
    assert_eq!(clean(3), Ok(9));
    let result = clean(14);
    assert!(matches!(result, Err(CleaningError::Batch(BatchError::TooLarge { .. }))), "{result:?}");
}

#[test]
fn a_pass_fails_at_a_marker_that_is_too_large_to_read() {
    let clean = |value_bytes: usize| {
        let options = BatchOptions { codec: Codec::Zstd, control: true, ..BatchOptions::default() };
        let mut log = Log::default();
        log.append(&build::batch(&[NewRecord::new(&[0, 0, 0, 1], &vec![0; value_bytes], 5)], &options), 1);
        log.clean(0, 1)
    };
    clean(63 << 10).unwrap();
    assert!(matches!(clean(64 << 10), Err(CleaningError::Batch(BatchError::InflatesTooLarge { .. }))));
}
