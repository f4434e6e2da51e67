//! Compares compacted partitions by the last value of each key, because each cluster cleans its log at other times.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::{Range, RangeInclusive};

use milepost_types::Offset;

use super::{Compared, Difference};
use crate::mirror::logs::TopicPair;
use crate::mirror::scan::{FetchedRecord, RecordScan};

/// They take about 110 MiB. With more keys, a partition is read several times.
const KEYS_MAX: usize = 1_500_000;
/// How often the records after the range are read. Cleaning may replace those too, while they are read.
const TAIL_READS_MAX: usize = 3;

type KeyHash = (u64, u64);
/// The offset and the hash of a record. `None` for a tombstone too, since that expires.
type LastValue = Option<(Offset, u64)>;

/// The keys of one pass, with their last values at the source and in the copy.
struct LastValues {
    hashers: [RandomState; 2],
    /// Of the first half of the hash. Shrinks when the map is full.
    selected: RangeInclusive<u64>,
    keys_max: usize,
    values: HashMap<KeyHash, [LastValue; 2]>,
}

pub(super) async fn compare(pair: &TopicPair<'_>, index: i32, range: Range<Offset>) -> anyhow::Result<Compared> {
    let (mut count, mut start, mut first) = (0, range.start, None);
    let (logs, map) = ([&pair.source, &pair.copy], RefCell::new(LastValues::new(KEYS_MAX)));
    loop {
        let read = async |side: usize| {
            let mut scan = RecordScan::new(logs[side], index, start..range.end);
            while let Some(record) = scan.next().await? {
                map.borrow_mut().add(side, &record);
            }
            anyhow::Ok(scan.batches.start)
        };
        let starts = tokio::try_join!(read(0), read(1))?;
        start = starts.0.max(starts.1);
        count += map.borrow_mut().remove_equal(start);
        // A later record explains a difference: one of the clusters has removed the value that it replaces.
        let mut positions = [range.end; 2];
        for side in (0..TAIL_READS_MAX).flat_map(|_| 0..2) {
            if map.borrow().values.is_empty() {
                break;
            }
            let end = logs[side].last_stable_offset(index).await?.max(positions[side]);
            let mut scan = RecordScan::new(logs[side], index, positions[side]..end);
            while let Some(record) = scan.next().await? {
                map.borrow_mut().remove_key(&record);
            }
            positions[side] = end;
        }
        first = first.into_iter().chain(map.borrow().first_difference()).min();
        if !map.borrow_mut().start_next_pass() {
            let reason = "the key of this record has different last values";
            return first.map_or(Ok(Compared { count, start }), |offset| Err(Difference(offset, reason).into()));
        }
    }
}

impl LastValues {
    fn new(keys_max: usize) -> LastValues {
        let hashers = [RandomState::new(), RandomState::new()];
        LastValues { hashers, selected: 0..=u64::MAX, keys_max, values: HashMap::new() }
    }

    /// Cleaning removes records without a key.
    fn key_hash(&self, fetched: &FetchedRecord) -> Option<KeyHash> {
        let key = fetched.record.key.as_ref()?;
        Some((self.hashers[0].hash_one(key), self.hashers[1].hash_one(key)))
    }

    fn add(&mut self, side: usize, fetched: &FetchedRecord) {
        let Some(key) = self.key_hash(fetched).filter(|key| self.selected.contains(&key.0)) else { return };
        let FetchedRecord { offset, header, record } = fetched;
        let hash = |value| self.hashers[0].hash_one((value, &record.headers, record.timestamp, header.leader_epoch.0));
        let value = record.value.as_ref().map(|value| (*offset, hash(value)));
        self.values.entry(key).or_default()[side] = value;
        if self.values.len() > self.keys_max {
            let (first, last) = self.selected.clone().into_inner();
            self.selected = first..=first.midpoint(last);
            self.values.retain(|key, _| self.selected.contains(&key.0));
        }
    }

    /// Returns the number of equal values. Those before `start` are deleted in one of the clusters.
    fn remove_equal(&mut self, start: Offset) -> u64 {
        let mut count = 0;
        self.values.retain(|_, values| {
            *values = values.map(|value| value.filter(|(offset, _)| *offset >= start));
            count += u64::from(values[0] == values[1] && values[0].is_some());
            values[0] != values[1]
        });
        count
    }

    fn remove_key(&mut self, fetched: &FetchedRecord) {
        if let Some(key) = self.key_hash(fetched) {
            self.values.remove(&key);
        }
    }

    fn first_difference(&self) -> Option<Offset> {
        self.values.values().flatten().flatten().map(|(offset, _)| *offset).min()
    }

    /// Returns whether there are more keys.
    fn start_next_pass(&mut self) -> bool {
        let (first, last) = self.selected.clone().into_inner();
        let Some(next) = last.checked_add(1) else { return false };
        self.selected = next..=next.saturating_add(last - first);
        self.values.clear();
        true
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use milepost_wire::batch::BatchHeader;
    use milepost_wire::batch::build::{BatchOptions, batch};
    use milepost_wire::batch::records::Record;

    use super::*;

    /// Offset, key and value.
    type Log = [(i64, u32, Option<&'static str>)];

    /// The number of equal values, and the first difference.
    fn compare_logs(logs: [&Log; 2], keys_max: usize) -> (u64, Option<i64>) {
        let header = BatchHeader::peek(&batch(&[], &BatchOptions::default())).unwrap();
        let (mut map, mut count, mut differences) = (LastValues::new(keys_max), 0, Vec::new());
        loop {
            for (side, log) in logs.into_iter().enumerate() {
                for &(offset, key, value) in log {
                    let (key, value) = (Some(Bytes::from(key.to_string())), value.map(Bytes::from));
                    let record = Record { offset_delta: 0, timestamp: 0, key, value, headers: Vec::new() };
                    map.add(side, &FetchedRecord { offset: Offset(offset), header, record });
                    assert!(map.values.len() <= 2 * keys_max);
                }
            }
            count += map.remove_equal(Offset(0));
            differences.extend(map.first_difference().map(|offset| offset.0));
            if !map.start_next_pass() {
                return (count, differences.into_iter().min());
            }
        }
    }

    #[test]
    fn a_cleaned_log_is_equal_unless_it_lacks_a_last_record() {
        let whole = [(0, 1, Some("a")), (1, 2, Some("b")), (2, 1, Some("c")), (3, 2, None)];
        assert_eq!(compare_logs([&whole, &whole[2..3]], 10), (1, None));
        assert_eq!(compare_logs([&whole, &whole[..3]], 10), (1, Some(1)));
        assert_eq!(compare_logs([&whole, &whole[3..]], 10), (0, Some(2)));
        assert_eq!(compare_logs([&whole, &[(2, 1, Some("d"))]], 10), (0, Some(2)));
    }

    #[test]
    fn several_passes_compare_each_key_once() {
        let log: Vec<_> = (0..500).map(|key| (i64::from(key), key, Some("a"))).collect();
        assert_eq!(compare_logs([&log, &log], 50), (500, None));
        assert_eq!(compare_logs([&log, &log[..499]], 50), (499, Some(499)));
    }
}
