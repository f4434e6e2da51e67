//! Plans the fetches that read one partition from its end. Pure.
//!
//! A Fetch reads forward. So each one begins a **window** of offsets before the unread end, and counts only if it reaches
//! that end. Windows grow until they fill most of a response.

use std::ops::Range;

use milepost_shard::BatchPointer;
use milepost_types::Timestamp;
use milepost_wire::batch::HEADER_BYTES;

use super::partition::FETCH_BYTES;

/// Leaves room for records that are larger than the later ones.
const WINDOW_BYTES: f64 = FETCH_BYTES as f64 * 0.6;
const GROWTH_MAX: f64 = 4.0;
/// The first window of a search. A list needs only a few records of most partitions.
const FIRST_SEARCH_BYTES: f64 = 128e3;
const FIRST_LIST_OFFSETS: i64 = 8;

/// The part of a partition that is still to be read.
#[derive(Clone, Hash)]
pub(super) struct Unread {
    pub partition: i32,
    pub offsets: Range<i64>,
    /// The estimated timestamp of its last record. While that is unknown, the partition is read first.
    pub time: Timestamp,
    window: i64,
    /// Looks for the start of a gap. That of a restore has billions of offsets.
    is_bisecting: bool,
}

impl Unread {
    pub fn new(partition: i32, offsets: Range<i64>) -> Unread {
        Unread { partition, offsets, time: Timestamp::MAX, window: FIRST_LIST_OFFSETS, is_bisecting: false }
    }

    /// Takes time and window from the pointer with the last offset. Removes one without records, and then returns false.
    pub fn estimate(&mut self, last: &BatchPointer, is_search: bool) -> bool {
        if last.control.is_some() || last.len <= HEADER_BYTES as u64 {
            self.offsets.end = self.offsets.end.min(last.base_offset.0);
            return false;
        }
        if last.max_timestamp >= 0 {
            self.time = last.append_time.unwrap_or(last.max_timestamp);
        }
        let offsets = last.last_offset.0.saturating_sub(last.base_offset.0).saturating_add(1);
        let fitting = (offsets as f64 * FIRST_SEARCH_BYTES / last.len as f64) as i64;
        // Each earlier pointer may cost a GET.
        self.window = if is_search { fitting } else { fitting.min(offsets).min(FIRST_LIST_OFFSETS) };
        true
    }

    pub fn fetch_offset(&self) -> i64 {
        (self.offsets.end - self.window.max(1)).max(self.offsets.start)
    }

    /// The response has ended at `reached`, before the unread end.
    pub fn shrink(&mut self, reached: i64) {
        self.window = (self.offsets.end - reached).min((self.offsets.end - self.fetch_offset()) / 2);
        self.is_bisecting = true;
    }

    /// The window has no batch.
    pub fn skip_window(&mut self) {
        self.offsets.end = self.fetch_offset();
        self.is_bisecting &= self.window > 1;
        self.window = if self.is_bisecting { self.window / 2 } else { (self.window.max(1) as f64 * GROWTH_MAX) as i64 };
    }

    /// The offsets `read` had `bytes` stored bytes. Only those before them remain.
    pub fn advance(&mut self, read: Range<i64>, bytes: usize) {
        self.offsets.end = read.start;
        self.window = ((read.end - read.start) as f64 * GROWTH_MAX.min(WINDOW_BYTES / bytes as f64)) as i64;
        self.is_bisecting = false;
    }

    /// The record at `offset` is the last unread one again.
    pub fn rewind(&mut self, offset: i64, time: Timestamp) {
        self.window = self.window.min(offset + 1 - self.offsets.end);
        (self.offsets.end, self.time) = (offset + 1, time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each batch has one record, and is given as offset and length.
    fn fetches_to_read(log: &[(i64, usize)]) -> usize {
        let mut unread = Unread::new(0, 0..log[log.len() - 1].0 + 1);
        let (mut remaining, mut fetches) = (log, 0);
        while !unread.offsets.is_empty() {
            fetches += 1;
            let start = unread.fetch_offset();
            let (earlier, window) = remaining.split_at(remaining.partition_point(|batch| batch.0 < start));
            let mut bytes = 0;
            let omitted = window.iter().find(|batch| {
                bytes += batch.1;
                bytes > batch.1.max(FETCH_BYTES as usize)
            });
            match (omitted, window.last()) {
                (Some(omitted), _) => unread.shrink(omitted.0),
                (None, None) => unread.skip_window(),
                (None, Some(last)) => {
                    unread.advance(start..last.0 + 1, bytes);
                    remaining = earlier;
                }
            }
        }
        assert!(remaining.is_empty());
        fetches
    }

    #[test]
    fn gaps_and_changes_of_size_cost_few_fetches() {
        let even = Vec::from_iter((0..10_000).map(|offset| (offset, 1000)));
        assert!(fetches_to_read(&even) <= 22);
        assert!(fetches_to_read(&[even, vec![(1 << 32, 1000)]].concat()) <= 80);
        let uneven = Vec::from_iter((0..10_000).map(|offset| (offset, if offset < 10 { 2 << 20 } else { 100 })));
        assert!(fetches_to_read(&uneven) <= 60);
    }
}
