//! The invariants of ARCHITECTURE.md, with their numbers, that can be checked on the state of one shard. Tests, debug
//! builds and the audit call these functions.

use crate::share::DeliveryRange;
use crate::{PartitionState, ShardState};
use milepost_types::Offset;

/// 2: the offset ranges of a partition's pointers are contiguous and never overlap.
pub fn offsets_are_contiguous(partition: &PartitionState) -> bool {
    let mut next = None;
    partition.pointers.iter().all(|p| {
        let is_contiguous = next.is_none_or(|next| next == p.base_offset) && p.base_offset <= p.last_offset;
        next = Some(p.last_offset + 1);
        is_contiguous
    }) && next.is_none_or(|next| next == partition.high_watermark)
}

/// 3: log_start_offset ≤ last_stable_offset ≤ high_watermark.
pub fn watermarks_are_ordered(partition: &PartitionState) -> bool {
    let stable = partition.last_stable_offset();
    Offset(0) <= partition.log_start_offset
        && partition.log_start_offset <= stable
        && stable <= partition.high_watermark
}

/// 3: no watermark decreases between two states of the same partition.
pub fn watermarks_only_grow(before: &PartitionState, after: &PartitionState) -> bool {
    before.log_start_offset <= after.log_start_offset
        && before.last_stable_offset() <= after.last_stable_offset()
        && before.high_watermark <= after.high_watermark
}

/// 6: leader epochs never decrease along the log.
pub fn epochs_only_grow(partition: &PartitionState) -> bool {
    partition.leader_epochs.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
        && partition.pointers.iter().is_sorted_by_key(|p| p.leader_epoch)
}

/// 7: a (producer, epoch, sequence) has one offset. Checks the recent batches of each producer.
pub fn sequences_have_one_offset(partition: &PartitionState) -> bool {
    partition.producers().all(|(_, producer)| {
        let recent = &producer.recent_batches;
        recent
            .iter()
            .zip(recent.iter().skip(1))
            .all(|(a, b)| a.base_offset + i64::from(a.offset_count) <= b.base_offset)
    })
}

/// The producers and the partition agree on which transactions are open.
pub fn open_transactions_agree(partition: &PartitionState) -> bool {
    let open = partition.producers().filter_map(|(id, producer)| Some((producer.open_transaction?.first_offset, *id)));
    let mut open: Vec<(Offset, i64)> = open.chain(partition.open_copied_transactions()).collect();
    open.sort_unstable();
    partition.transactions.open().eq(open) && partition.transactions.aborted_are_ordered()
}

/// The delivery ranges of a share partition are ordered and begin at or after its start offset, which is not before the
/// start of the log.
pub fn delivery_ranges_are_ordered(state: &ShardState) -> bool {
    state.share_partitions().all().all(|(slot, share_partition)| {
        let log_start = state.partition_in_slot(slot).map(|partition| partition.log_start_offset);
        let start = share_partition.start_offset;
        let ranges = &share_partition.ranges;
        // A terminal range at the start offset would have advanced it.
        let is_first_valid =
            |first: &DeliveryRange| start < first.first_offset || start == first.first_offset && !first.is_terminal;
        log_start.is_some_and(|log_start| log_start <= start)
            && ranges.first().is_none_or(is_first_valid)
            && ranges.iter().all(|range| range.first_offset <= range.last_offset)
            && ranges.is_sorted_by(|a, b| a.last_offset < b.first_offset)
    })
}

/// All of the above, for every partition.
pub fn hold(state: &ShardState) -> bool {
    delivery_ranges_are_ordered(state)
        && state.partitions().all(|p| {
            let are_offsets_ordered = offsets_are_contiguous(p) && watermarks_are_ordered(p) && epochs_only_grow(p);
            are_offsets_ordered && sequences_have_one_offset(p) && open_transactions_agree(p)
        })
}

/// Checks the end of the log in constant time. Debug builds call this after every entry.
pub(super) fn tail_is_valid(partition: &PartitionState) -> bool {
    let last = partition.pointers.last();
    last.is_none_or(|last| last.base_offset <= last.last_offset && last.last_offset + 1 == partition.high_watermark)
        && watermarks_are_ordered(partition)
}
