//! One pass of the log cleaner over a partition: loads its extents, and returns the retained batches.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use milepost_base::runtime::{spawn_blocking, with_low_priority};
use milepost_base::simulated::has_mutant;
use milepost_shard::{AbortedTxn, BatchPointer, CleaningProgress, PartitionState};
use milepost_types::{Offset, ShardId, Timestamp};
use milepost_wire::batch::BufList;
use tracing::warn;

use crate::fetch::{LoadError, load_batches, load_index};
use crate::lifecycle::cleaned_extents::{CleanedExtents, CleanerOutput};
use crate::lifecycle::cleaner::LogCleaner;
use crate::lifecycle::log_cleaner::{
    AbortRepair, AbortedTransaction, CleaningError, CleaningPlan, FilterStats, KeyMapping, KeyOffsetMap, LogFilter,
    MappingStatus, PassOptions, StoredRange,
};
use crate::lifecycle::merge_planner::extents;
use crate::lifecycle::publisher::PublishError;

/// The blocks of an extent that are requested together, and the extents that are requested before they are needed.
const READ_AHEAD: usize = 16;

/// A partition of a shard that this broker leads in `term`.
pub(super) struct LedPartition {
    pub shard: ShardId,
    pub term: u64,
    pub partition: Arc<PartitionState>,
}

/// The earlier passes whose extents a repair checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairScope {
    /// Usually reads two extents.
    CompletePasses,
    /// Also interrupted ones, which can have ended anywhere. Reads all dirty extents.
    AllPasses,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PassError {
    #[error("the batches of an extent cannot be loaded: {0:?}")]
    Load(LoadError),
    #[error(transparent)]
    Cleaning(#[from] CleaningError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Records were deleted, or the leader has changed.
    #[error("the pointers have changed")]
    PointersChanged,
    #[error("the cleaning task failed")]
    Task,
    /// The partition would be due again at once.
    #[error("the pass has made no progress")]
    NoProgress,
}

pub(super) struct Pass<'a> {
    cleaner: &'a LogCleaner,
    led: &'a LedPartition,
    extents: Vec<BatchPointer>,
}

impl<'a> Pass<'a> {
    pub fn begin(cleaner: &'a LogCleaner, led: &'a LedPartition) -> Pass<'a> {
        Pass { cleaner, led, extents: extents(&led.partition) }
    }

    /// See [`AbortRepair`]. Returns whether an extent was replaced. The reads are not charged to the budget, because each
    /// change of the leader would delay object compaction.
    pub async fn repair(&self, scope: RepairScope) -> Result<bool, PassError> {
        let first_dirty = self.led.partition.cleaning.first_dirty;
        let count = match scope {
            _ if has_mutant("cleaner") => 0,
            // The index of the first extent that was never cleaned has the transactions that end later.
            RepairScope::CompletePasses => self.extents.partition_point(|extent| extent.base_offset < first_dirty) + 1,
            RepairScope::AllPasses => self.extents.len(),
        };
        let extents = &self.extents[..count.min(self.extents.len())];
        let Some(newest) = extents.last() else { return Ok(false) };
        let mut repair = AbortRepair::new(first_dirty, newest.last_offset + 1);
        let mut is_changed = false;
        for extent in extents.iter().rev() {
            if !repair.needs(extent.last_offset + 1) {
                break;
            }
            let loaded = self.load(extent).await?;
            let in_index: Vec<AbortedTransaction> = loaded.in_index.iter().copied().map(Into::into).collect();
            let remaining;
            (repair, remaining) = loaded.process(repair, move |repair, range| repair.repair(range, &in_index)).await?;
            let Some(remaining) = remaining else { continue };
            let mut repaired = CleanedExtents::default();
            repaired.push(extent, remaining, loaded.in_index);
            let mut output = CleanerOutput::default();
            output.add(self.led, repaired);
            output.publish(self.cleaner, self.led).await?;
            is_changed = true;
            warn!(
                partition = ?self.led.partition.id,
                base_offset = extent.base_offset.0,
                last_offset = extent.last_offset.0,
                "removed aborted records that consumers could read as committed"
            );
        }
        Ok(is_changed)
    }

    /// Removes the outdated records. Joins only extents of the same period of `extent_time_max` ms. The periods are fixed,
    /// because otherwise each pass could make an extent a little newer, and its first records would never expire.
    /// The result is valid when `output` is published.
    pub async fn clean(
        &self,
        plan: &CleaningPlan,
        options: PassOptions,
        map: KeyOffsetMap,
        extent_time_max: Timestamp,
        earlier_limit: Option<usize>,
        output: &mut CleanerOutput,
    ) -> Result<CleaningProgress, PassError> {
        let period = |extent: &BatchPointer| extent.max_timestamp / extent_time_max;
        let mut filter = self.map_keys(plan, KeyMapping::new(plan, options, map)).await?;
        filter.set_earlier_limit(earlier_limit);
        let end = filter.end();
        let mut progress = CleaningProgress { first_dirty: end, next_delete_horizon: None };
        let mut cleaned = CleanedExtents::default();
        for extent in self.extents.iter().take_while(|extent| extent.base_offset < end) {
            let loaded = self.load_in_order(extent, end).await?;
            let (stats, remaining);
            (filter, (stats, remaining)) = loaded.process(filter, filter_range).await?;
            self.report(extent, &stats);
            progress.next_delete_horizon =
                progress.next_delete_horizon.into_iter().chain(stats.next_delete_horizon).min();
            // Transactions that end before `end` have no records any more, and must leave the index before their markers
            // leave the log. The others can have records from `end` on.
            let mut aborted = loaded.in_index.clone();
            aborted.retain(|txn| txn.last_offset >= end && !has_mutant("cleaner"));
            let is_changed = remaining != loaded.bytes || aborted != loaded.in_index;
            if !is_changed || cleaned.extents.first().is_some_and(|first| period(first) != period(extent)) {
                output.add(self.led, take(&mut cleaned));
            }
            if is_changed {
                cleaned.push(extent, remaining, aborted);
            }
            if cleaned.bytes >= self.cleaner.object_bytes / 2 {
                output.add(self.led, take(&mut cleaned));
            }
            if output.bytes >= self.cleaner.object_bytes / 2 {
                output.publish(self.cleaner, self.led).await?;
            }
        }
        output.add(self.led, cleaned);
        Ok(progress)
    }

    /// Reads the keys of the dirty extents.
    async fn map_keys(&self, plan: &CleaningPlan, mut mapping: KeyMapping) -> Result<LogFilter, PassError> {
        let is_dirty = |extent: &&BatchPointer| extent.last_offset >= plan.first_dirty && extent.base_offset < plan.end;
        for extent in self.extents.iter().filter(is_dirty) {
            let status;
            (mapping, status) = self.load_in_order(extent, plan.end).await?.process(mapping, KeyMapping::add).await?;
            if status == MappingStatus::Complete {
                break;
            }
        }
        Ok(mapping.into_filter())
    }

    fn report(&self, extent: &BatchPointer, stats: &FilterStats) {
        let metrics = &self.cleaner.metrics;
        metrics.bytes_read.fetch_add(stats.bytes_read, Ordering::Relaxed);
        metrics.bytes_retained.fetch_add(stats.bytes_retained, Ordering::Relaxed);
        metrics.undecodable_batches.fetch_add(stats.undecodable_batches, Ordering::Relaxed);
        if stats.undecodable_batches > 0 {
            warn!(
                partition = ?self.led.partition.id,
                base_offset = extent.base_offset.0,
                last_offset = extent.last_offset.0,
                batches = stats.undecodable_batches,
                "log cleaning failed to decode batches; they and all later tombstones stay"
            );
        }
    }

    /// Also requests the next short extents below `end`, and charges the budget.
    async fn load_in_order(&self, extent: &BatchPointer, end: Offset) -> Result<LoadedExtent, PassError> {
        let cache = &self.cleaner.catch_up_cache;
        let following = &self.extents[self.extents.partition_point(|other| other.base_offset < extent.base_offset)..];
        let is_wanted = |next: &&BatchPointer| next.base_offset < end && next.len < cache.preload_bytes_max() / 32;
        let wanted = following.iter().take(READ_AHEAD).take_while(is_wanted);
        let gets = cache.preload(wanted.map(|next| (next.object, next.byte_range())));
        let loaded = self.load(extent).await?;
        self.cleaner.budget.spend_on_requests(0, gets + loaded.gets);
        Ok(loaded)
    }

    async fn load(&self, extent: &BatchPointer) -> Result<LoadedExtent, PassError> {
        let (cache, partition) = (&self.cleaner.catch_up_cache, &self.led.partition);
        let index = load_index(cache, extent).await.map_err(PassError::Load)?;
        let mut bytes = BytesMut::with_capacity(extent.len as usize);
        let mut gets = 0;
        for blocks in index.blocks.chunks(READ_AHEAD) {
            gets += cache.preload(blocks.iter().map(|block| (extent.object, block.pointer().byte_range())));
            for block in blocks {
                bytes.extend(load_batches(cache, block).await.map_err(PassError::Load)?.into_chunks());
            }
        }
        self.cleaner.publisher.object_access.add_read(partition.id.topic, &[*extent], extent.len);
        let in_state = partition.transactions.aborted_between(extent.base_offset, extent.last_offset + 1);
        Ok(LoadedExtent { extent: *extent, bytes: bytes.freeze(), in_index: index.aborted, in_state, gets })
    }
}

/// All batches of an extent, and the aborted transactions with records in it.
struct LoadedExtent {
    extent: BatchPointer,
    bytes: Bytes,
    in_index: Vec<AbortedTxn>,
    in_state: Vec<AbortedTxn>,
    gets: usize,
}

impl LoadedExtent {
    /// Runs `step` on a blocking thread. Returns its state and its result.
    async fn process<S: Send + 'static, T: Send + 'static>(
        &self,
        mut state: S,
        step: impl FnOnce(&mut S, &StoredRange<'_>) -> Result<T, CleaningError> + Send + 'static,
    ) -> Result<(S, T), PassError> {
        let (first_offset, next_offset) = (self.extent.base_offset, self.extent.last_offset + 1);
        let bytes = self.bytes.clone();
        let aborted: Vec<AbortedTransaction> =
            self.in_index.iter().chain(&self.in_state).copied().map(Into::into).collect();
        let run = move || {
            let range = StoredRange { bytes: &bytes, first_offset, next_offset, aborted: &aborted };
            step(&mut state, &range).map(|result| (state, result))
        };
        Ok(with_low_priority(spawn_blocking(run)).await.map_err(|_| PassError::Task)??)
    }
}

fn filter_range(filter: &mut LogFilter, range: &StoredRange<'_>) -> Result<(FilterStats, Bytes), CleaningError> {
    let mut out = BufList::new();
    let stats = filter.filter(range, &mut out)?;
    Ok((stats, out.into_chunks().concat().into()))
}

impl From<AbortedTxn> for AbortedTransaction {
    fn from(AbortedTxn { producer_id, first_offset, last_offset }: AbortedTxn) -> AbortedTransaction {
        AbortedTransaction { first_offset, marker_offset: last_offset, producer_id }
    }
}
