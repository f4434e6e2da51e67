//! Estimates the timestamp of a record from batch pointers, without reading it.
//!
//! A pointer has only the largest timestamp of its records. They are assumed to be evenly spread between that of the
//! previous pointer and its own.

use milepost_shard::{BatchPointer, PartitionState, PointerLog, ProducerState};
use milepost_types::{Offset, Timestamp};

/// The time that the records of a pointer into a write-ahead object are assumed to cover at most. They arrived within
/// one upload interval, even if the previous pointer is hours older. The error is below 1 s if they cover up to 1.5 s.
const WRITE_AHEAD_SPAN_MAX_MS: i64 = 500;
/// Limits the search for a record among transaction markers, and for a marker among producers.
const SEARCHED_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordTime {
    /// The log has no record from this offset on. It may have transaction markers.
    NoRecord,
    /// The producer has set no timestamp.
    Unknown,
    WriteAhead(Timestamp),
    /// Interpolated in an extent, which may cover hours.
    Compacted(Timestamp),
}

/// The timestamp of the first record at or after `offset` that has not been deleted.
pub(super) fn first_record_time(partition: &PartitionState, offset: Offset) -> RecordTime {
    let offset = offset.max(partition.log_start_offset);
    if offset >= partition.high_watermark {
        return RecordTime::NoRecord;
    }
    let log = &partition.pointers;
    let is_candidate = |(index, pointer): &(usize, BatchPointer)| pointer.control.is_none() || *index == SEARCHED_MAX;
    let Some((_, pointer)) = log.from_offset(offset).enumerate().find(is_candidate) else {
        return RecordTime::NoRecord;
    };
    if pointer.level > 0 && offset == pointer.last_offset && ends_with_marker(partition, &pointer) {
        let is_last = log.from_offset(offset + 1).take(SEARCHED_MAX).all(|later| later.control.is_some());
        if is_last {
            return RecordTime::NoRecord;
        }
    }
    let offset = offset.max(pointer.base_offset);
    if pointer.max_timestamp < 0 {
        RecordTime::Unknown
    } else if pointer.level == 0 {
        RecordTime::WriteAhead(interpolate(log, &pointer, offset))
    } else if previous_timestamp(log, &pointer).is_some() {
        RecordTime::Compacted(interpolate(log, &pointer, offset))
    } else {
        RecordTime::Compacted(extrapolate(log, &pointer, offset))
    }
}

/// An extent does not show its markers, but the state of a producer has the time of its last one.
fn ends_with_marker(partition: &PartitionState, extent: &BatchPointer) -> bool {
    let wrote_marker = |producer: &ProducerState| {
        producer.open_transaction.is_none()
            && producer.ended_transactions.coordinator_epoch.is_some()
            && producer.last_timestamp == extent.max_timestamp
    };
    partition.producers().take(SEARCHED_MAX).any(|(_, producer)| wrote_marker(producer))
}

fn previous_timestamp(log: &PointerLog, pointer: &BatchPointer) -> Option<Timestamp> {
    let previous = log.from_offset(pointer.base_offset - 1).next()?;
    (previous.base_offset < pointer.base_offset && previous.max_timestamp >= 0).then_some(previous.max_timestamp)
}

/// `offset` must be in `pointer`.
fn interpolate(log: &PointerLog, pointer: &BatchPointer, offset: Offset) -> Timestamp {
    let newest = pointer.max_timestamp.max(0);
    if offset == pointer.last_offset || (pointer.level == 0 && pointer.append_time.is_some()) {
        return newest;
    }
    // Timestamps of producers may go back.
    let mut span_ms = (newest - previous_timestamp(log, pointer).unwrap_or(0)).max(0);
    if pointer.level == 0 {
        span_ms = span_ms.min(WRITE_AHEAD_SPAN_MAX_MS);
    }
    let later_share = (pointer.last_offset - offset) as f64 / (pointer.last_offset - pointer.base_offset + 1) as f64;
    newest - (span_ms as f64 * later_share) as i64
}

/// For the first extent of a log: the records from `offset` to its end are assumed to have taken as long as the same
/// number of records after it, or as all of them if there are fewer.
fn extrapolate(log: &PointerLog, extent: &BatchPointer, offset: Offset) -> Timestamp {
    let log_end = log.last().map_or(extent.last_offset, |last| last.last_offset);
    let mirrored = extent.last_offset + (extent.last_offset - offset).min(log_end - extent.last_offset);
    let later = log.from_offset(mirrored).next().map_or(0, |pointer| interpolate(log, &pointer, mirrored));
    (extent.max_timestamp - later.saturating_sub(extent.max_timestamp).max(0)).max(0)
}

#[cfg(test)]
#[path = "record_time_test.rs"]
mod tests;
