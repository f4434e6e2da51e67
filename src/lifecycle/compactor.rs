//! Runs compaction jobs on the leader of each shard: reads many small ranges, writes them as one object, and replaces
//! their pointers.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::cache::Cache;
use crate::dynamic_config::StaticBrokerConfigs;
use crate::lifecycle::compacted_object::{LoadedInput, load_inputs};
use crate::lifecycle::compaction_planner::{
    CompactionJob, PlannerInput, cleaning_lag_max, has_waiting_pointers, next_jobs, shortest_delay,
};
use crate::lifecycle::cost_budget::{CostBudget, POINTERS_REGARDLESS_OF_COST};
use crate::lifecycle::eraser::Eraser;
use crate::lifecycle::metrics::{CompactionMetrics, ErasureMetrics};
use crate::lifecycle::publisher::{ObjectPublisher, PublishError, Published};
use crate::lifecycle::retention::{RetentionPolicies, RetentionPolicy};
use crate::lifecycle::salvage::is_marked_damaged;
use crate::lifecycle::topic_configs::TopicConfigs;
use crate::metadata::Cluster;
use crate::replica::{LocalShard, LocalShards};
use crate::runtime::spawn_blocking;
use crate::shard::{ShardState, Slot};
use crate::types::{Offset, ShardId, TopicId, with_causes};

/// Time between two looks at the shards.
const TICK: Duration = Duration::from_secs(1);
/// Planning takes at most this part of a core.
const PLANNING_SHARE: u32 = 20;
/// If no jobs for extents are due, they are planned again after this part of `compaction_delay_max`.
const EXTENTS_DELAY_FRACTION: u32 = 10;
/// While erasure waits, small jobs are due after this part of `compaction_delay_max`.
const ERASURE_DELAY_FRACTION: u32 = 10;
/// Damaged batches are copied only after this many times `compaction_delay_max`. Until then the store may return the
/// right bytes again, or an operator may restore the object.
const DAMAGE_DELAYS: u32 = 6;
/// Jobs that run at the same time on one broker.
const JOBS_MAX: usize = 6;

/// The throttle time reaches its maximum at twice [`Compactor::throttle_pointers_min`].
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(2);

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
    /// From this number of pointers in a shard on, producers are throttled, because replicas keep all pointers in
    /// memory.
    pub throttle_pointers_min: usize,
    pub budget: Arc<CostBudget>,
    pub metrics: Arc<CompactionMetrics>,
    /// Partitions with batches that could not be read, and the time of the failure. Jobs leave them out for a while, so
    /// that they do not prevent the compaction of other partitions.
    pub unreadable: Mutex<HashMap<(ShardId, Slot), Instant>>,
}

type Unreadable = Mutex<HashMap<(ShardId, Slot), Instant>>;

/// What the compactor remembers about a shard between two looks.
#[derive(Default)]
struct ShardProgress {
    /// Since when there have been pointers that could be compacted.
    waiting_since: Option<Instant>,
    /// When jobs for extents are planned next. `None` if they are due.
    extents_due: Option<Instant>,
    /// Like [`Compactor::unreadable`], for extents. The new records of these partitions are still compacted.
    unreadable_extents: Unreadable,
    ignores_budget: bool,
    is_throttled: bool,
    /// A pass of erasure waits for the jobs of level 1, so they are due sooner, and regardless of the budget.
    delays_erasure: bool,
}

impl Compactor {
    pub async fn run(self) {
        self.run_erasing(Duration::ZERO, Arc::default()).await;
    }

    /// The same, with a pass of erasure over each shard per interval.
    pub(crate) async fn run_erasing(self, erase_interval: Duration, erasure_metrics: Arc<ErasureMetrics>) {
        let mut eraser = Eraser::new(&self, erase_interval, erasure_metrics);
        let mut progress: HashMap<ShardId, ShardProgress> = HashMap::new();
        let mut policies = TopicConfigs::new(self.cluster.clone(), self.static_configs.clone(), RetentionPolicy::of);
        let mut lags = TopicConfigs::new(self.cluster.clone(), self.static_configs.clone(), cleaning_lag_max);
        loop {
            let started = Instant::now();
            let policies = policies.get();
            let led: Vec<Arc<LocalShard>> =
                self.shards.all().into_iter().filter(|shard| shard.group.leadership().borrow().is_ready).collect();
            progress.retain(|id, _| led.iter().any(|shard| shard.id == *id));
            let mut jobs = Vec::new();
            for shard in &led {
                let progress = progress.entry(shard.id).or_default();
                progress.delays_erasure = eraser.waits_for(shard.id);
                let Some((of_shard, state)) = self.plan(shard, progress, &policies, lags.get()).await else {
                    continue;
                };
                jobs.extend(of_shard.into_iter().map(|job| (shard.clone(), job, state.clone())));
            }
            let throttled = progress.values().filter(|progress| progress.is_throttled).count();
            self.metrics.throttled_shards.store(throttled as u64, Ordering::Relaxed);
            let ignoring = progress.values().filter(|progress| progress.ignores_budget).count();
            self.metrics.shards_ignoring_budget.store(ignoring as u64, Ordering::Relaxed);
            let planning_time = started.elapsed();
            let has_jobs = !jobs.is_empty();
            stream::iter(jobs)
                .for_each_concurrent(self.jobs_max, async |(shard, job, state)| {
                    let unreadable =
                        if job.level == 1 { &self.unreadable } else { &progress[&shard.id].unreadable_extents };
                    self.run_and_report(&shard, job, &state, unreadable).await;
                })
                .await;
            let has_erasure = eraser.take_turn(&led, has_jobs).await;
            if !has_jobs && !has_erasure {
                // The measured time may include a pause of the process.
                sleep((planning_time * PLANNING_SHARE).min(self.delay_max).max(TICK)).await;
            }
        }
    }

    /// The next jobs of a shard, and the state that they were planned from.
    async fn plan(
        &self,
        shard: &LocalShard,
        progress: &mut ShardProgress,
        policies: &Arc<RetentionPolicies>,
        lags: Arc<HashMap<TopicId, Duration>>,
    ) -> Option<(Vec<CompactionJob>, ShardState)> {
        let state = shard.replica().read(ShardState::clone);
        let waited = progress.waiting_since.map(|since| since.elapsed()).unwrap_or_default();
        let waited = if progress.delays_erasure { waited * ERASURE_DELAY_FRACTION } else { waited };
        let (object_bytes, delay_max, policies) = (self.object_bytes, self.delay_max, policies.clone());
        let unreadable = self.unreadable_partitions(&self.unreadable, shard.id);
        let unreadable_extents = self.unreadable_partitions(&progress.unreadable_extents, shard.id);
        let in_cleaning = self.publisher.partition_in_cleaning(shard.id);
        let includes_extents = progress.extents_due.is_none_or(|due| due <= Instant::now());
        let plan = move || {
            let (policies, unreadable) = (&policies, &unreadable);
            let delay_max = shortest_delay(&state, &lags, delay_max);
            let input =
                PlannerInput { policies, object_bytes, waited, delay_max, unreadable, includes_extents, in_cleaning };
            let mut jobs = next_jobs(&state, &input);
            if includes_extents && !unreadable_extents.is_empty() {
                jobs.retain(|job| job.level == 1);
                let of_extents = next_jobs(&state, &PlannerInput { unreadable: &unreadable_extents, ..input });
                jobs.extend(of_extents.into_iter().filter(|job| job.level > 1));
            }
            (jobs, has_waiting_pointers(&state, &input), state)
        };
        let (mut jobs, is_waiting, state) = spawn_blocking(plan).await.ok()?;
        if includes_extents {
            let has_extents = jobs.iter().any(|job| job.level > 1);
            progress.extents_due = (!has_extents).then(|| Instant::now() + delay_max / EXTENTS_DELAY_FRACTION);
        }
        let pointers = state.pointer_count();
        self.throttle_producers(shard.id, pointers, progress);
        let ignored_budget = std::mem::replace(&mut progress.ignores_budget, pointers >= POINTERS_REGARDLESS_OF_COST);
        if progress.ignores_budget && !ignored_budget {
            warn!(shard = shard.id.0, pointers, "too many batch pointers: object compaction ignores its cost budget");
        }
        if !self.budget.allows_jobs(pointers) {
            jobs.retain(|job| job.level == 1 && progress.delays_erasure);
        }
        let takes_waiting = jobs.iter().any(|job| job.level == 1);
        progress.waiting_since = match progress.waiting_since {
            Some(since) if is_waiting && !takes_waiting => Some(since),
            _ => is_waiting.then(Instant::now),
        };
        Some((jobs, state))
    }

    fn throttle_producers(&self, shard: ShardId, pointers: usize, progress: &mut ShardProgress) {
        let time = throttle_time(pointers, self.throttle_pointers_min);
        self.publisher.sequencers.throttle(shard, time);
        let was_throttled = std::mem::replace(&mut progress.is_throttled, !time.is_zero());
        match (was_throttled, progress.is_throttled) {
            (false, true) => warn!(
                shard = shard.0,
                pointers, "producers are throttled until object compaction has replaced enough batch pointers"
            ),
            (true, false) => info!(shard = shard.0, pointers, "producers are no longer throttled"),
            _ => {}
        }
    }

    fn unreadable_partitions(&self, unreadable: &Unreadable, shard: ShardId) -> HashSet<Slot> {
        let mut unreadable = unreadable.lock().expect("no holder panics");
        unreadable.retain(|_, failed_at| failed_at.elapsed() < self.delay_max);
        unreadable.keys().filter(|(id, _)| *id == shard).map(|(_, slot)| *slot).collect()
    }

    async fn run_and_report(&self, shard: &LocalShard, job: CompactionJob, state: &ShardState, left_out: &Unreadable) {
        match self.run_job(shard, job, state, left_out).await {
            Ok(true) => drop(self.metrics.jobs.fetch_add(1, Ordering::Relaxed)),
            Ok(false) => drop(self.metrics.failed_jobs.fetch_add(1, Ordering::Relaxed)),
            Err(e) => {
                self.metrics.failed_jobs.fetch_add(1, Ordering::Relaxed);
                warn!(shard = shard.id.0, error = with_causes(&e), "compaction job failed, retrying");
                sleep(TICK).await;
            }
        }
    }

    fn has_new_damage(&self, input: &LoadedInput) -> bool {
        input.blocks.iter().filter(|loaded| is_marked_damaged(&loaded.bytes)).any(|loaded| {
            let source = loaded.block.pointer();
            self.catch_up_cache.damaged().damaged_for(source.object, source.start) < self.delay_max * DAMAGE_DELAYS
        })
    }

    /// Returns false if a partition was left out.
    async fn run_job(
        &self,
        shard: &LocalShard,
        job: CompactionJob,
        state: &ShardState,
        left_out: &Unreadable,
    ) -> Result<bool, PublishError> {
        let term = shard.group.leadership().borrow().term;
        let level = job.level;
        let mut unreadable: HashSet<Slot> = job.inputs.iter().map(|input| input.slot).collect();
        self.budget.spend(&job);
        let loaded = load_inputs(&self.catch_up_cache, &self.publisher.object_access, state, job.inputs).await;
        let published = self.publish(shard, term, level, loaded).await?;
        unreadable.retain(|slot| !published.slots.contains(slot));
        let is_complete = unreadable.is_empty();
        let now = Instant::now();
        let unreadable = unreadable.into_iter().map(|slot| ((shard.id, slot), now));
        left_out.lock().expect("no holder panics").extend(unreadable);
        Ok(is_complete)
    }

    /// Leaves out the inputs with new damage.
    pub(super) async fn publish(
        &self,
        shard: &LocalShard,
        term: u64,
        level: u8,
        mut loaded: Vec<LoadedInput>,
    ) -> Result<Published, PublishError> {
        loaded.retain(|input| !self.has_new_damage(input));
        let damaged = damaged_offsets(&loaded);
        let published = self.publisher.publish(shard.id, term, level, loaded).await?;
        for (slot, offset) in damaged {
            let moved =
                shard.replica().read(|state| state.partition_in_slot(slot)?.pointers.from_offset(offset).next());
            if let Some(extent) = moved {
                self.catch_up_cache.damaged().report_pointer(&extent, "object compaction has copied damaged batches");
            }
        }
        let Published { bytes, pointers, replaced, .. } = published;
        let extents = published.slots.len() as u64;
        self.metrics.bytes_written.fetch_add(bytes, Ordering::Relaxed);
        self.metrics.extents_written.fetch_add(replaced, Ordering::Relaxed);
        self.metrics.extents_unused.fetch_add(extents - replaced, Ordering::Relaxed);
        self.metrics.pointers_replaced.fetch_add(pointers, Ordering::Relaxed);
        debug!(shard = shard.id.0, level, pointers, extents, bytes, "pointers compacted");
        Ok(published)
    }
}

/// An offset of each input with damaged batches.
fn damaged_offsets(loaded: &[LoadedInput]) -> Vec<(Slot, Offset)> {
    let damaged = loaded.iter().filter(|loaded| loaded.blocks.iter().any(|block| is_marked_damaged(&block.bytes)));
    damaged.map(|loaded| (loaded.input.slot, loaded.input.base_offset())).collect()
}

/// The number of jobs for a broker with this memory for requests. Each needs up to about three times the size of its
/// object: for its batches, for the unused bytes of shared parts ([`load_inputs`]), and for a copy of small batches.
pub fn concurrent_jobs(memory_bytes_max: usize, object_bytes: usize) -> usize {
    (memory_bytes_max / (4 * object_bytes)).clamp(1, JOBS_MAX)
}

fn throttle_time(pointers: usize, pointers_min: usize) -> Duration {
    let excess = pointers.saturating_sub(pointers_min) as f64 / pointers_min as f64;
    THROTTLE_TIME_MAX.mul_f64(excess.min(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_with_little_memory_run_fewer_jobs() {
        assert_eq!([50, 300, 1024, 9000].map(|mib| concurrent_jobs(mib << 20, 32 << 20)), [1, 2, 6, 6]);
    }

    #[test]
    fn the_throttle_time_grows_with_the_pointers_above_the_limit() {
        let times = [0, 50, 55, 100, 500].map(|pointers| throttle_time(pointers, 50));
        assert_eq!(times, [0, 0, 200, 2_000, 2_000].map(Duration::from_millis));
    }
}
