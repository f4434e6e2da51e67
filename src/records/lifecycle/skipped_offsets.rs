//! Lets object compaction continue after damaged or missing write-ahead objects.
//!
//! The input with the damage keeps its pointers, so that the object can be restored under its key. Later pointers still
//! become extents: they would otherwise fill the memory of the replicas, and throttle all producers of the shard.

use std::collections::HashMap;
use std::time::Duration;

use milepost_shard::PartitionState;
use milepost_types::{Offset, Slot};
use tokio::time::Instant;

use crate::lifecycle::compaction_planner::{CompactionInput, first_write_ahead};

/// Skipped inputs are tried again after this many times `compaction_delay_max`. An attempt takes the partition's place in a
/// window, so there must be time for windows in between.
const RETRY_DELAYS: u32 = 3;

/// For each partition, the end of the latest skipped input, and the time of its failure.
#[derive(Debug, Clone, Default)]
pub struct SkippedOffsets(HashMap<Slot, (Offset, Instant)>);

impl SkippedOffsets {
    /// Markers at the end of the input are left to the next extent. Between two extents they would start no job, and hold
    /// up all later pointers.
    pub fn skip(&mut self, input: &CompactionInput) {
        if let Some(last) = input.pointers.iter().rfind(|pointer| pointer.control.is_none()) {
            self.0.insert(input.slot, (last.last_offset + 1, Instant::now()));
        }
    }

    /// All partitions begin again at their first pointer when no damage is known any longer.
    pub fn expire(&mut self, has_damage: impl Fn() -> bool, delay_max: Duration) {
        self.0.retain(|_, (_, time)| time.elapsed() < delay_max.saturating_mul(RETRY_DELAYS));
        if !self.0.is_empty() && !has_damage() {
            self.0.clear();
        }
    }

    /// The next extent of level 1 must begin here.
    pub fn next_extent(&self, partition: &PartitionState) -> Option<Offset> {
        let first = first_write_ahead(partition)?;
        let Some(&(end, _)) = self.0.get(&partition.slot).filter(|(end, _)| first < *end) else { return Some(first) };
        partition.pointers.from_offset(end).find(|pointer| pointer.level == 0).map(|pointer| pointer.base_offset)
    }
}
