//! When a pass of erasure is due, and which extents it looks at next. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milepost_shard::{BatchPointer, ErasurePosition, ErasureProgress, PartitionState, ShardState};
use milepost_storage::layout::Footer;
use milepost_types::{ByteRange, ObjectId, Offset, Slot, Timestamp};

/// The backoff after a failed pass grows from the first to the second of these fractions of the interval.
const RETRY_FRACTIONS: (u32, u32) = (16, 4);

/// More than the footer of an object needs for its own fields, and for each section with its topic id.
const FOOTER_BYTES_PER_SECTION_MAX: u64 = 128;

/// An extent that its partition references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LiveExtent {
    pub slot: Slot,
    pub log_start: Offset,
    pub pointer: BatchPointer,
}

/// The progress with which a pass begins, if one is due. A start in the future, by a wrong clock, must not prevent it.
pub(super) fn next_pass(last: ErasureProgress, now: Timestamp, interval: Duration) -> Option<ErasureProgress> {
    let overdue = Duration::from_millis(last.started.abs_diff(last.erased_before)).saturating_sub(interval);
    let retry = overdue.clamp(interval / RETRY_FRACTIONS.0, interval / RETRY_FRACTIONS.1);
    let pause = if last.has_failed { retry } else { interval };
    let is_due = Duration::from_millis(now.abs_diff(last.started)) >= pause;
    is_due.then_some(ErasureProgress { started: now, has_failed: false, position: ErasurePosition::WriteAhead, ..last })
}

pub(super) fn advance(last: ErasureProgress, position: ErasurePosition, has_failed: bool) -> ErasureProgress {
    let has_failed = has_failed || last.has_failed;
    let erased_before = if position == ErasurePosition::End && !has_failed { last.started } else { last.erased_before };
    ErasureProgress { erased_before, has_failed, position, ..last }
}

/// The high watermarks of the partitions with pointers into write-ahead objects.
pub(super) fn write_ahead_ends(state: &ShardState) -> Vec<(Slot, Offset)> {
    let waiting = state.partitions().filter(|partition| first_write_ahead(partition).is_some());
    waiting.map(|partition| (partition.slot, partition.high_watermark)).collect()
}

pub(super) fn has_write_ahead_below(state: &ShardState, slot: Slot, end: Offset) -> bool {
    state.partition_in_slot(slot).and_then(|partition| first_write_ahead(partition)).is_some_and(|first| first < end)
}

fn first_write_ahead(partition: &PartitionState) -> Option<Offset> {
    let mut pointers = partition.pointers.from_write_ahead();
    pointers.find(|pointer| pointer.level == 0 && pointer.control.is_none()).map(|pointer| pointer.base_offset)
}

/// The extents that begin below the log start offset, in the partitions from this slot on.
pub(super) fn partly_deleted_extents(state: &ShardState, from: Slot) -> impl Iterator<Item = LiveExtent> {
    let first_extent = |partition: &Arc<PartitionState>| {
        let (slot, log_start) = (partition.slot, partition.log_start_offset);
        let pointer = partition.pointers.from_offset(log_start).next()?;
        (pointer.level > 0 && pointer.base_offset < log_start).then_some(LiveExtent { slot, log_start, pointer })
    };
    state.partitions().skip_while(move |partition| partition.slot < from).filter_map(first_extent)
}

/// In ascending order.
pub(super) fn compacted_objects(state: &ShardState) -> Vec<ObjectId> {
    let mut objects: Vec<ObjectId> = live_extents(state).map(|extent| extent.pointer.object).collect();
    objects.sort_unstable();
    objects.dedup();
    objects
}

/// The extents in these objects, which are in ascending order. Objects without any are left out.
pub(super) fn extents_in(state: &ShardState, objects: &[ObjectId]) -> Vec<Vec<LiveExtent>> {
    let bounds = objects.first()..=objects.last();
    let is_selected = |object: &ObjectId| bounds.contains(&Some(object)) && objects.binary_search(object).is_ok();
    by_object(live_extents(state).filter(|extent| is_selected(&extent.pointer.object)))
}

/// In the order of the objects, and of the positions in them.
pub(super) fn by_object(extents: impl Iterator<Item = LiveExtent>) -> Vec<Vec<LiveExtent>> {
    let mut objects: BTreeMap<ObjectId, Vec<LiveExtent>> = BTreeMap::new();
    extents.for_each(|extent| objects.entry(extent.pointer.object).or_default().push(extent));
    objects.values_mut().for_each(|extents| extents.sort_unstable_by_key(|extent| extent.pointer.start));
    objects.into_values().collect()
}

fn live_extents(state: &ShardState) -> impl Iterator<Item = LiveExtent> {
    state.partitions().flat_map(|partition| {
        let (slot, log_start) = (partition.slot, partition.log_start_offset);
        let extents = partition.pointers.from_offset(log_start).filter(|pointer| pointer.level > 0);
        extents.map(move |pointer| LiveExtent { slot, log_start, pointer })
    })
}

/// A range that contains the footer, if these are all sections of their object. `None` if there are bytes before one of
/// them.
pub(super) fn footer_range(extents: &[LiveExtent]) -> Option<ByteRange> {
    let mut ranges = extents.iter().map(|extent| extent.pointer.byte_range());
    let end = ranges.try_fold(0, |end, range| (range.start == end).then_some(range.end()))?;
    Some(ByteRange::new(end, (extents.len() as u64 + 1) * FOOTER_BYTES_PER_SECTION_MAX))
}

/// Whether the bytes of a [`footer_range`] are a footer and nothing else. A record can contain a footer too, but then the
/// object continues.
pub(super) fn is_footer(range: ByteRange, bytes: &[u8]) -> bool {
    let len = bytes.len() as u64;
    len < range.len && Footer::parse(bytes, range.start + len).is_ok_and(|footer| footer.index_bytes == len)
}

#[cfg(test)]
#[path = "erasure_plan_test.rs"]
mod tests;
