//! Collects the output of log cleaner passes, so that many partitions share an object.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use milepost_shard::{AbortedTxn, BatchPointer};
use milepost_types::Slot;

use crate::fetch::Block;
use crate::lifecycle::cleaner::LogCleaner;
use crate::lifecycle::cleaning_pass::{LedPartition, PassError};
use crate::lifecycle::compacted_object::LoadedInput;
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::extent_builder::LoadedBlock;

/// Adjacent extents after cleaning, which become one.
#[derive(Default)]
pub(super) struct CleanedExtents {
    pub extents: Vec<BatchPointer>,
    /// The remaining batches of each extent.
    blocks: Vec<LoadedBlock>,
    aborted: Vec<AbortedTxn>,
    pub bytes: u64,
}

impl CleanedExtents {
    pub fn push(&mut self, extent: &BatchPointer, remaining: Bytes, aborted: Vec<AbortedTxn>) {
        self.bytes += remaining.len() as u64;
        self.extents.push(*extent);
        self.aborted.extend(aborted);
        self.blocks.push(LoadedBlock { block: Block::of_batches(*extent), bytes: remaining.into() });
    }
}

/// The unpublished extents of one shard and term. A partition's extents are published in order, and none after a failure:
/// otherwise a tombstone or a marker could leave the log before its records.
#[derive(Default)]
pub(super) struct CleanerOutput {
    /// The first object has the first extent of each partition, and so on.
    objects: Vec<Vec<LoadedInput>>,
    counts: HashMap<Slot, usize>,
    pub bytes: u64,
    failed: HashSet<Slot>,
}

impl CleanerOutput {
    pub fn add(&mut self, led: &LedPartition, cleaned: CleanedExtents) {
        let CleanedExtents { extents, blocks, mut aborted, bytes } = cleaned;
        if extents.is_empty() {
            return;
        }
        // A transaction with records in several extents is in the index of each.
        aborted.sort_unstable_by_key(|txn| txn.last_offset);
        aborted.dedup();
        let input = CompactionInput { slot: led.partition.slot, pointers: extents };
        let count = self.counts.entry(input.slot).or_default();
        if *count == self.objects.len() {
            self.objects.push(Vec::new());
        }
        self.objects[*count].push(LoadedInput { partition: led.partition.id, input, blocks, aborted });
        *count += 1;
        self.bytes += bytes;
    }

    /// Publishes the extents of all partitions, and returns the result of this one.
    pub async fn publish(&mut self, cleaner: &LogCleaner, led: &LedPartition) -> Result<(), PassError> {
        let counts = std::mem::take(&mut self.counts);
        self.bytes = 0;
        for mut inputs in std::mem::take(&mut self.objects) {
            inputs.retain(|of| !self.failed.contains(&of.input.slot));
            // Use the minimum: with the maximum, partitions that share an object would raise each other's level without bound.
            let levels = inputs.iter().filter_map(|of| of.input.pointers.iter().map(|extent| extent.level).max());
            let Some(level) = levels.min() else { continue };
            self.failed.extend(inputs.iter().map(|of| of.input.slot));
            cleaner.budget.spend_on_requests(1, 0);
            let replaced = cleaner.publisher.publish(led.shard, led.term, level, inputs).await;
            for slot in replaced.inspect_err(|_| self.failed.extend(counts.keys()))? {
                self.failed.remove(&slot);
            }
        }
        if self.failed.contains(&led.partition.slot) { Err(PassError::PointersChanged) } else { Ok(()) }
    }
}
