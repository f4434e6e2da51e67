//! Selects the batch pointers that hold acquired records.

use milepost_shard::{BatchPointer, PartitionState};
use milepost_types::Offset;

use crate::share_partition::wire::AcquiredPartition;

/// Offset ranges, the pointers that hold them, and the estimated size of their records.
#[derive(Debug, Default)]
pub(super) struct SelectedRecords {
    pub ranges: Vec<(Offset, Offset)>,
    pub pointers: Vec<BatchPointer>,
    pub bytes: u64,
}

/// Selects records from `available` up to about `bytes_max`, as if all records of a pointer had the same size. Selects
/// at least one record if `at_least_one`.
pub(super) fn select_pointers(
    partition: &PartitionState,
    available: &[(Offset, Offset)],
    bytes_max: u64,
    at_least_one: bool,
) -> SelectedRecords {
    let mut selected = SelectedRecords::default();
    for (from, to) in available.iter().copied() {
        for pointer in partition.pointers.from_offset(from).take_while(|pointer| pointer.base_offset <= to) {
            let first = from.max(pointer.base_offset);
            let last = to.min(pointer.last_offset);
            let pointer_records = (pointer.last_offset - pointer.base_offset + 1) as u64;
            let record_bytes = (pointer.len / pointer_records).max(1);
            let wanted = (last - first + 1) as u64;
            let count_min = u64::from(at_least_one && selected.ranges.is_empty());
            let count = wanted.min((bytes_max.saturating_sub(selected.bytes) / record_bytes).max(count_min));
            if count == 0 {
                return selected;
            }
            selected.bytes = selected.bytes.saturating_add(record_bytes * count);
            if selected.pointers.last().is_none_or(|previous| previous.base_offset < pointer.base_offset) {
                selected.pointers.push(pointer);
            }
            selected.ranges.push((first, first + count as i64 - 1));
            if count < wanted {
                return selected;
            }
        }
    }
    selected
}

impl AcquiredPartition {
    pub(super) fn is_needed(&self, base_offset: Offset) -> bool {
        self.needed_until.is_none_or(|last| base_offset <= last)
    }

    pub(super) fn record_count(&self) -> u64 {
        self.ranges.iter().map(|range| (range.last_offset - range.first_offset + 1) as u64).sum()
    }

    /// Sets the pointers, and the aborted transactions if the group reads committed records only.
    pub(super) fn set_pointers(
        &mut self,
        pointers: Vec<BatchPointer>,
        partition: &PartitionState,
        read_committed: bool,
    ) {
        if read_committed
            && let Some(first) = self.ranges.first()
            && let Some(last) = self.ranges.last()
        {
            self.aborted = Some(partition.transactions.aborted_between(first.first_offset, last.last_offset + 1));
        }
        self.pointers = pointers;
    }
}
