//! Object compaction on one broker: a task for each shard that it leads (`shard_compactor.rs`), and erasure.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_cluster::cache::Cache;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_shard::Slot;
use milepost_types::ShardId;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::lifecycle::cost_budget::CostBudget;
use crate::lifecycle::eraser::Eraser;
use crate::lifecycle::job_runner::JobRunner;
use crate::lifecycle::metrics::{CompactionMetrics, ErasureMetrics};
use crate::lifecycle::publisher::ObjectPublisher;
use crate::lifecycle::shard_compactor::ShardCompactor;

/// Time between two looks at the shards.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// Jobs that run at the same time on one broker.
const JOBS_MAX: usize = 16;

pub struct Compactor {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub publisher: Arc<ObjectPublisher>,
    /// Its fetches must not delay readers at the end of a partition.
    pub catch_up_cache: Cache,
    pub static_configs: StaticBrokerConfigs,
    pub object_bytes: u64,
    pub jobs_max: usize,
    pub delay_max: Duration,
    /// From this number of write-ahead pointers in a shard on, producers are throttled, because replicas keep all pointers in
    /// memory.
    pub throttle_pointers_min: usize,
    pub budget: Arc<CostBudget>,
    pub metrics: Arc<CompactionMetrics>,
    /// Partitions with batches that could not be read, and the time of the failure. Jobs leave them out for a while, so
    /// that they do not prevent the compaction of other partitions.
    pub unreadable: Mutex<HashMap<(ShardId, Slot), Instant>>,
}

impl Compactor {
    pub(super) fn led_shards(&self) -> Vec<Arc<LocalShard>> {
        self.shards.all().into_iter().filter(|shard| shard.group.leadership().borrow().is_ready).collect()
    }
}

/// Compacts the shards that this broker leads, with a pass of erasure over each per interval.
pub async fn run_compaction(runner: Arc<JobRunner>, erase_interval: Duration, metrics: Arc<ErasureMetrics>) {
    tokio::join!(Eraser::new(&runner, erase_interval, metrics).run(), follow_leadership(&runner));
}

async fn follow_leadership(runner: &Arc<JobRunner>) {
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<ShardId, (Arc<ShardCompactor>, AbortHandle)> = BTreeMap::new();
    loop {
        while tasks.try_join_next().is_some() {}
        let led = runner.compactor.led_shards();
        let ended = running.extract_if(.., |_, (of_shard, task)| {
            task.is_finished() || !led.iter().any(|shard| of_shard.is_for(shard))
        });
        ended.for_each(|(_, (_, task))| task.abort());
        for shard in led {
            running.entry(shard.id).or_insert_with(|| {
                let of_shard = Arc::new(ShardCompactor::new(runner.clone(), shard));
                (of_shard.clone(), tasks.spawn(of_shard.run()))
            });
        }
        let count = |is: fn(&ShardCompactor) -> bool| running.values().filter(|(shard, _)| is(shard)).count() as u64;
        let Compactor { metrics, publisher, .. } = &runner.compactor;
        metrics.throttled_shards.store(count(|shard| shard.is_throttled.load(Relaxed)), Relaxed);
        metrics.shards_ignoring_budget.store(count(|shard| shard.ignores_budget.load(Relaxed)), Relaxed);
        metrics.committed_objects.store(publisher.sequencers.committed_objects(), Relaxed);
        sleep(TICK).await;
    }
}

/// The number of jobs for a broker with this memory for requests. Each needs up to about twice the size of its
/// object: for its batches, and for a copy of the small ones.
pub fn concurrent_jobs(memory_bytes_max: usize, object_bytes: usize) -> usize {
    (memory_bytes_max / (4 * object_bytes)).clamp(1, JOBS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_with_little_memory_run_fewer_jobs() {
        assert_eq!([50, 300, 1024, 9000].map(|mib| concurrent_jobs(mib << 20, 32 << 20)), [1, 2, 8, 16]);
    }
}
