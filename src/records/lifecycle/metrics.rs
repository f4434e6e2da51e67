use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Cloud;
use crate::runtime::now_ms;
use crate::types::Timestamp;

/// The work of retention, object compaction, log cleaning and garbage collection on this broker.
#[derive(Debug, Clone, Default)]
pub struct LifecycleMetrics {
    pub retention: Arc<RetentionMetrics>,
    pub compaction: Arc<CompactionMetrics>,
    pub cleaning: Arc<CleanerMetrics>,
    pub garbage_collection: Arc<GarbageCollectorMetrics>,
}

/// Log entries that remove expired records.
#[derive(Debug, Default)]
pub struct RetentionMetrics {
    pub entries: AtomicU64,
    pub failed_entries: AtomicU64,
}

#[derive(Debug, Default)]
pub struct CompactionMetrics {
    pub jobs: AtomicU64,
    pub failed_jobs: AtomicU64,
    pub bytes_written: AtomicU64,
    pub pointers_replaced: AtomicU64,
    pub extents_written: AtomicU64,
    /// Extents whose pointers had changed when they were published.
    pub extents_unused: AtomicU64,
    /// The price of its requests and those of log cleaning, in billionths of a dollar.
    pub spent: AtomicU64,
    /// The budget until now, in the same unit.
    pub budget: AtomicU64,
    /// Both are list prices of this cloud, or of AWS if it is not set.
    pub(crate) cloud: OnceLock<Cloud>,
    /// A part of `spent`.
    pub(crate) spent_on_merges: AtomicU64,
    /// Write-ahead objects of all brokers, counted once for each shard that this one leads.
    pub(crate) committed_objects: AtomicU64,
    /// Shards with so many batch pointers that they are compacted regardless of the budget.
    pub shards_ignoring_budget: AtomicU64,
    /// Shards with so many batch pointers that their producers are throttled.
    pub throttled_shards: AtomicU64,
}

#[derive(Debug, Default)]
pub struct CleanerMetrics {
    pub passes: AtomicU64,
    pub failed_passes: AtomicU64,
    pub bytes_read: AtomicU64,
    pub bytes_retained: AtomicU64,
    /// Counted again by each pass.
    pub undecodable_batches: AtomicU64,
}

/// Only the controller collects garbage.
#[derive(Debug, Default)]
pub struct GarbageCollectorMetrics {
    pub cycles: AtomicU64,
    pub failed_cycles: AtomicU64,
    pub objects_deleted: AtomicU64,
    pub bytes_deleted: AtomicU64,
    /// Objects and their bytes that the last cycle found and did not delete.
    pub objects_kept: AtomicU64,
    pub bytes_kept: AtomicU64,
    /// Of these bytes, those that no batch pointer references. Copies in the buckets of several zones count once.
    pub bytes_unreferenced: AtomicU64,
    /// List and delete requests.
    pub requests: AtomicU64,
    /// Two copies of the cluster have used the bucket.
    pub(crate) has_conflict: AtomicBool,
    pub(crate) erasure: Arc<ErasureMetrics>,
    last_complete: Mutex<Option<Instant>>,
}

impl GarbageCollectorMetrics {
    pub(super) fn set_cycle_age(&self, age: Duration) {
        *self.last_complete.lock().expect("no holder panics") = Instant::now().checked_sub(age);
    }

    /// The time since the last complete cycle that could delete, as far as this broker knows. Before that, since the first.
    pub fn cycle_age(&self) -> Option<Duration> {
        self.last_complete.lock().expect("no holder panics").map(|completed| completed.elapsed())
    }
}

/// Of the shards that this broker leads.
#[derive(Debug, Default)]
pub(crate) struct ErasureMetrics {
    pub passes: AtomicU64,
    pub failed_passes: AtomicU64,
    erased_before: Mutex<Option<Timestamp>>,
}

impl ErasureMetrics {
    pub(super) fn set_erased_before(&self, time: Option<Timestamp>) {
        *self.erased_before.lock().expect("no holder panics") = time;
    }

    /// The longest time since the start of a shard's last complete pass, or of its first interval. It also grows
    /// while the eraser hangs.
    pub fn age(&self) -> Duration {
        let erased_before = *self.erased_before.lock().expect("no holder panics");
        Duration::from_millis(erased_before.map_or(0, |time| now_ms().saturating_sub(time).max(0) as u64))
    }
}
