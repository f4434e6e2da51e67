//! Which partitions are due for log cleaning, and up to which offset (Kafka: `LogCleanerManager`).

use milepost_types::{Offset, Timestamp};

/// A partition is due this long after its earliest delete horizon, even without new records.
pub const HORIZON_DELAY_MS: i64 = 24 * 60 * 60 * 1000;

/// The topic configs that decide when a partition is cleaned.
#[derive(Debug, Clone, Copy)]
pub struct CleaningPolicy {
    /// `min.cleanable.dirty.ratio`, from 0 to 1.
    pub dirty_ratio_min: f64,
    /// `min.compaction.lag.ms`: newer records are not cleaned.
    pub lag_min_ms: i64,
    /// `max.compaction.lag.ms`: a partition with older dirty records is due.
    pub lag_max_ms: i64,
}

/// A part of the log that is ready for cleaning, such as an extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRange {
    pub first_offset: Offset,
    /// The offset after the last record.
    pub next_offset: Offset,
    pub bytes: u64,
    /// The timestamp of the first batch, or the largest timestamp of the range before. If it is 0 or less, the largest
    /// timestamp of the range is used instead.
    pub first_timestamp: Timestamp,
    pub max_timestamp: Timestamp,
}

/// The state of a partition.
#[derive(Debug, Clone, Copy)]
pub struct PartitionLog<'a> {
    /// Contiguous ranges from the log start offset on.
    pub ranges: &'a [LogRange],
    /// The end of the last complete pass. An offset below the log start offset stands for the log start offset.
    pub first_dirty: Offset,
    pub last_stable_offset: Offset,
    pub high_watermark: Offset,
    /// The earliest value of [`FilterStats::next_delete_horizon`](super::FilterStats) in the last complete pass.
    pub next_delete_horizon: Option<Timestamp>,
}

/// The part of a partition that the next pass cleans.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CleaningPlan {
    pub first_dirty: Offset,
    /// The first offset that is not cleaned. Equal to `first_dirty` if the pass only removes tombstones and markers.
    pub end: Offset,
    /// The share of dirty bytes, from 0 to 1. The partition with the highest one should be cleaned first.
    pub dirty_ratio: f64,
}

/// Returns the next pass over a partition, if it is due. `now` is in ms since the Unix epoch.
///
/// The last record of a partition is never cleaned, so that consumers can read up to the high watermark.
pub fn plan(log: &PartitionLog<'_>, policy: &CleaningPolicy, now: Timestamp) -> Option<CleaningPlan> {
    let log_start = log.ranges.first()?.first_offset;
    let first_dirty = log.first_dirty.max(log_start);
    let is_dirty = |range: &&LogRange| range.next_offset > first_dirty;
    let newest_cleanable = now.saturating_sub(policy.lag_min_ms.max(0));
    let is_too_new = |range: &&LogRange| policy.lag_min_ms > 0 && range.max_timestamp > newest_cleanable;
    let first_too_new = log.ranges.iter().filter(is_dirty).find(is_too_new).map(|range| range.first_offset);
    let end = log
        .ranges
        .last()?
        .next_offset
        .min(log.last_stable_offset)
        .min(Offset(log.high_watermark.0.saturating_sub(1)))
        .min(first_too_new.unwrap_or(Offset::MAX))
        .max(first_dirty);

    let clean_bytes: f64 = log.ranges.iter().map(|range| bytes_between(range, log_start, first_dirty)).sum();
    let dirty_bytes: f64 = log.ranges.iter().map(|range| bytes_between(range, first_dirty, end)).sum();
    let dirty_ratio = if dirty_bytes > 0.0 { dirty_bytes / (clean_bytes + dirty_bytes) } else { 0.0 };

    let oldest_allowed = now.saturating_sub(policy.lag_max_ms.max(0));
    let is_overdue = |range: &LogRange| {
        let oldest = if range.first_timestamp > 0 { range.first_timestamp } else { range.max_timestamp };
        oldest > 0 && oldest < oldest_allowed
    };
    let has_overdue = dirty_bytes > 0.0 && log.ranges.iter().filter(is_dirty).any(is_overdue);
    let is_after_horizon =
        log.next_delete_horizon.is_some_and(|horizon| horizon.saturating_add(HORIZON_DELAY_MS) <= now);
    let is_due = dirty_ratio > policy.dirty_ratio_min || has_overdue || is_after_horizon;
    is_due.then_some(CleaningPlan { first_dirty, end, dirty_ratio })
}

/// The bytes of a range that are in `from..to`. Estimated from the offsets if the range is only partly inside.
fn bytes_between(range: &LogRange, from: Offset, to: Offset) -> f64 {
    let inside = range.next_offset.min(to).0.saturating_sub(range.first_offset.max(from).0);
    let offsets = range.next_offset.0.saturating_sub(range.first_offset.0);
    if inside <= 0 { 0.0 } else { range.bytes as f64 * inside as f64 / offsets as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = 1_000_000_000_000;
    const HOUR: i64 = 3_600_000;
    const POLICY: CleaningPolicy = CleaningPolicy { dirty_ratio_min: 0.5, lag_min_ms: 0, lag_max_ms: i64::MAX };

    /// Ranges of 100 offsets and 1000 B. The newest one was written in the last hour, each other one an hour earlier.
    fn ranges(count: i64) -> Vec<LogRange> {
        let range = |n: i64| {
            let max_timestamp = NOW - (count - n) * HOUR + HOUR / 2;
            LogRange {
                first_offset: Offset(n * 100),
                next_offset: Offset(n * 100 + 100),
                bytes: 1000,
                first_timestamp: max_timestamp - HOUR / 2,
                max_timestamp,
            }
        };
        (0..count).map(range).collect()
    }

    fn log(ranges: &[LogRange], first_dirty: i64) -> PartitionLog<'_> {
        let end = ranges.last().map_or(Offset(0), |range| range.next_offset);
        PartitionLog {
            ranges,
            first_dirty: Offset(first_dirty),
            last_stable_offset: end,
            high_watermark: end + 50,
            next_delete_horizon: None,
        }
    }

    fn planned(log: &PartitionLog<'_>, policy: &CleaningPolicy) -> Option<(i64, i64)> {
        plan(log, policy, NOW).map(|plan| (plan.first_dirty.0, plan.end.0))
    }

    #[test]
    fn a_partition_is_due_when_the_dirty_ratio_exceeds_the_minimum() {
        let ranges = ranges(10);
        assert_eq!(planned(&log(&ranges, 500), &POLICY), None);
        assert_eq!(planned(&log(&ranges, 499), &POLICY), Some((499, 1000)));
        assert_eq!(plan(&log(&ranges, 400), &POLICY, NOW).unwrap().dirty_ratio, 0.6);
        assert_eq!(planned(&log(&ranges, 1000), &CleaningPolicy { dirty_ratio_min: 0.0, ..POLICY }), None);
        assert_eq!(planned(&log(&[], 0), &POLICY), None);
    }

    #[test]
    fn a_log_that_was_trimmed_beyond_the_last_pass_is_dirty_from_its_start() {
        assert_eq!(planned(&log(&ranges(10)[3..], 100), &POLICY), Some((300, 1000)));
    }

    #[test]
    fn open_transactions_and_the_last_record_are_not_cleaned() {
        let ranges = ranges(10);
        let open = PartitionLog { last_stable_offset: Offset(700), ..log(&ranges, 0) };
        assert_eq!(planned(&open, &POLICY), Some((0, 700)));
        let idle = PartitionLog { high_watermark: Offset(1000), ..log(&ranges, 0) };
        assert_eq!(planned(&idle, &POLICY), Some((0, 999)));
        // After that pass nothing is dirty, so an idle partition is not cleaned again.
        let always = CleaningPolicy { dirty_ratio_min: 0.0, lag_max_ms: 0, ..POLICY };
        assert_eq!(planned(&PartitionLog { first_dirty: Offset(999), ..idle }, &always), None);
    }

    #[test]
    fn records_within_the_minimum_lag_are_not_cleaned() {
        let ranges = ranges(10);
        assert_eq!(planned(&log(&ranges, 0), &CleaningPolicy { lag_min_ms: 2 * HOUR, ..POLICY }), Some((0, 800)));
        assert_eq!(planned(&log(&ranges, 0), &CleaningPolicy { lag_min_ms: 20 * HOUR, ..POLICY }), None);
        assert_eq!(planned(&log(&ranges, 0), &CleaningPolicy { lag_min_ms: i64::MAX, ..POLICY }), None);
    }

    #[test]
    fn a_dirty_record_beyond_the_maximum_lag_makes_a_partition_due() {
        let ranges = ranges(10);
        // The first dirty range began 2 hours ago.
        assert_eq!(planned(&log(&ranges, 800), &CleaningPolicy { lag_max_ms: 2 * HOUR, ..POLICY }), None);
        assert_eq!(
            planned(&log(&ranges, 800), &CleaningPolicy { lag_max_ms: 2 * HOUR - 1, ..POLICY }),
            Some((800, 1000))
        );
        let open = PartitionLog { last_stable_offset: Offset(800), ..log(&ranges, 800) };
        assert_eq!(planned(&open, &CleaningPolicy { lag_max_ms: 0, ..POLICY }), None);
    }

    #[test]
    fn a_range_without_a_first_timestamp_is_overdue_when_all_its_records_are() {
        // The newest record of the range is half an hour old.
        let ranges = [LogRange { first_timestamp: 0, ..ranges(1)[0] }];
        let with =
            |lag_max_ms| planned(&log(&ranges, 0), &CleaningPolicy { dirty_ratio_min: 1.0, lag_max_ms, ..POLICY });
        assert_eq!((with(HOUR / 2), with(HOUR / 2 - 1)), (None, Some((0, 100))));
    }

    #[test]
    fn a_clean_partition_is_due_one_day_after_a_delete_horizon() {
        let ranges = ranges(10);
        let with = |horizon| PartitionLog { next_delete_horizon: Some(horizon), ..log(&ranges, 1000) };
        assert_eq!(planned(&with(NOW - HORIZON_DELAY_MS), &POLICY), Some((1000, 1000)));
        assert_eq!(planned(&with(NOW - HORIZON_DELAY_MS + 1), &POLICY), None);
    }
}
