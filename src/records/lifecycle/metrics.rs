use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use milepost_base::config::Cloud;
use milepost_base::runtime::now_ms;
use milepost_types::{Partition, Timestamp};
use tokio::time::Instant;

/// A partition whose cleaning has not failed for this long is no longer due, or has another leader.
const FAILURE_REMEMBERED: Duration = Duration::from_mins(30);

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
    pub cloud: OnceLock<Cloud>,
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
    /// The first and the latest failure of each partition since its last complete pass.
    failures: Mutex<HashMap<Partition, Range<Instant>>>,
}

impl CleanerMetrics {
    pub(crate) fn record_failure(&self, partition: Partition) {
        let now = Instant::now();
        self.failures().entry(partition).or_insert(now..now).end = now;
    }

    pub(crate) fn record_success(&self, partition: Partition) {
        self.failures().remove(&partition);
    }

    /// The longest time for which all passes of one partition have failed. Call it regularly: it forgets old failures.
    pub fn failing_time(&self) -> Duration {
        let mut failures = self.failures();
        failures.retain(|_, times| times.end.elapsed() < FAILURE_REMEMBERED);
        failures.values().map(|times| times.end - times.start).max().unwrap_or_default()
    }

    fn failures(&self) -> MutexGuard<'_, HashMap<Partition, Range<Instant>>> {
        self.failures.lock().expect("no holder panics")
    }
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
    pub has_conflict: AtomicBool,
    pub erasure: Arc<ErasureMetrics>,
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
pub struct ErasureMetrics {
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

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_failures_of_one_partition_without_a_success_or_a_long_pause_add_up() {
        let (metrics, step) = (CleanerMetrics::default(), FAILURE_REMEMBERED / 2);
        let partition = |index| Partition { topic: TopicId::ZERO, index };
        for index in 1..4 {
            tokio::time::advance(step).await;
            [0, index].into_iter().for_each(|index| metrics.record_failure(partition(index)));
        }
        assert_eq!(metrics.failing_time(), 2 * step);
        metrics.record_success(partition(0));
        assert_eq!(metrics.failing_time(), Duration::ZERO);
        for (failing, expected) in [(true, step), (false, step), (false, Duration::ZERO)] {
            tokio::time::advance(step).await;
            if failing {
                metrics.record_failure(partition(3));
            }
            assert_eq!(metrics.failing_time(), expected);
        }
    }
}
