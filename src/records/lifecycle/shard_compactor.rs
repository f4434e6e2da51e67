//! Plans, starts and publishes the compaction jobs of one shard, for one Raft term. Windows and merges have a loop each,
//! which plans further jobs while earlier ones run.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesOrdered, StreamExt};
use milepost_base::runtime::{in_own_task, now_ms, spawn_blocking};
use milepost_cluster::replica::LocalShard;
use milepost_shard::{ShardState, Slot};
use milepost_types::{ShardId, with_causes};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use crate::lifecycle::compacted_object::{JobInput, describe_inputs};
use crate::lifecycle::compaction_planner::{
    CompactionInput, CompactionJob, POINTERS_MAX, PlannerInput, RunningOffsets, WindowSize, has_waiting_pointers,
    is_short_lived, next_window, shortest_delay,
};
use crate::lifecycle::compactor::{Compactor, TICK};
use crate::lifecycle::cost_budget::POINTERS_REGARDLESS_OF_COST;
use crate::lifecycle::job_runner::JobRunner;
use crate::lifecycle::merge_planner::{EXTENTS_MAX, extent_jobs};
use crate::lifecycle::publisher::{PublishError, StoredExtents};
use crate::lifecycle::retention::RetentionPolicies;
use crate::lifecycle::skipped_offsets::SkippedOffsets;
use crate::lifecycle::workers::Assignment;

/// Planning of merges takes at most this part of a core, and so does that of windows while none is due.
const PLANNING_SHARE: u32 = 20;
/// If no jobs for extents are due, they are planned again after this part of `compaction_delay_max`.
const EXTENTS_DELAY_FRACTION: u32 = 10;
/// While erasure waits, small windows are due after this part of `compaction_delay_max`.
const ERASURE_DELAY_FRACTION: u32 = 10;
/// Unpublished jobs for each that can run, so that workers continue while the oldest job is slow.
const QUEUE_FACTOR: usize = 4;
/// The throttle time reaches its maximum at twice [`Compactor::throttle_pointers_min`].
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(2);

type Unreadable = Mutex<HashMap<(ShardId, Slot), Instant>>;

pub(super) struct ShardCompactor {
    runner: Arc<JobRunner>,
    shard: Arc<LocalShard>,
    term: u64,
    /// Like [`Compactor::unreadable`], for extents. The new records of these partitions are still compacted.
    unreadable_extents: Unreadable,
    skipped: Mutex<SkippedOffsets>,
    pub ignores_budget: AtomicBool,
    pub is_throttled: AtomicBool,
}

#[derive(Default)]
struct Windows {
    /// The oldest first.
    unpublished: VecDeque<CompactionJob>,
    /// Since when there have been pointers for the next window, and [`Cache::added_bytes`](milepost_cluster::cache::Cache) then.
    waiting_since: Option<(Instant, u64)>,
}

impl ShardCompactor {
    pub fn new(runner: Arc<JobRunner>, shard: Arc<LocalShard>) -> ShardCompactor {
        let term = shard.group.leadership().borrow().term;
        let (unreadable_extents, skipped, ignores_budget, is_throttled) = Default::default();
        ShardCompactor { runner, shard, term, unreadable_extents, skipped, ignores_budget, is_throttled }
    }

    pub fn is_for(&self, shard: &Arc<LocalShard>) -> bool {
        Arc::ptr_eq(shard, &self.shard) && shard.group.leadership().borrow().term == self.term
    }

    pub async fn run(self: Arc<Self>) {
        tokio::select! {
            _ = self.compact_windows() => {}
            _ = self.merge_extents() => {}
        }
    }

    /// Jobs are stored in any order, and published in that of their offsets.
    async fn compact_windows(self: &Arc<Self>) -> Option<()> {
        let (mut windows, mut results) = (Windows::default(), FuturesOrdered::new());
        let mut next_plan = Instant::now();
        loop {
            tokio::select! {
                Some((result, _running)) = results.next() => {
                    let job = windows.unpublished.pop_front().expect("each job has one result");
                    if !self.finish(&job, result).await {
                        next_plan = Instant::now() + TICK;
                    }
                }
                () = sleep_until(next_plan) => {
                    let running = Arc::new(self.runner.compactor.publisher.jobs().begin(self.shard.id));
                    let (this, started) = (self.clone(), Instant::now());
                    let jobs;
                    (jobs, windows) = spawn_blocking(move || (this.plan_windows(&mut windows), windows)).await.ok()?;
                    let is_busy = !jobs.is_empty();
                    next_plan = Instant::now() + if is_busy { TICK / 4 } else { self.pause_after_planning(started) };
                    for (inputs, worker) in jobs {
                        let stored = self.runner.clone().store(self.shard.id, self.term, inputs, worker);
                        let running = running.clone();
                        results.push_back(in_own_task(stored).map(|result| (result, running)));
                    }
                }
            }
        }
    }

    /// The measured time may include a pause of the process.
    fn pause_after_planning(&self, started: Instant) -> Duration {
        (started.elapsed() * PLANNING_SHARE).min(self.runner.compactor.delay_max / EXTENTS_DELAY_FRACTION).max(TICK)
    }

    /// Adds the jobs of the windows that are due to `windows`, and returns their inputs and workers.
    fn plan_windows(&self, windows: &mut Windows) -> Vec<(Vec<JobInput>, Assignment)> {
        let Compactor { cluster, catch_up_cache: cache, budget, object_bytes, jobs_max, .. } = &self.runner.compactor;
        let (state, view) = (self.shard.replica().read(ShardState::clone), cluster.view());
        let pointers = write_ahead_pointers(&state);
        self.throttle_producers(pointers);
        let is_awaited = self.runner.awaited_by_erasure.lock().expect("no holder panics").contains(&self.shard.id);
        let now = (Instant::now(), cache.added_bytes());
        let since = windows.waiting_since.unwrap_or(now);
        let (policies, mut left_out) = (self.policies(), self.unreadable_partitions(1));
        let lags = self.runner.cleaning_lags.lock().expect("no holder panics").get();
        let none = HashSet::new();
        let mut input = self.planner_input(&policies, &none);
        input.delay_max = shortest_delay(&state, &lags, input.delay_max);
        input.waited = (now.0 - since.0) * if is_awaited { ERASURE_DELAY_FRACTION } else { 1 };
        if pointers < POINTERS_REGARDLESS_OF_COST.min(self.runner.compactor.throttle_pointers_min) / 2 {
            let now = now_ms();
            let uncleaned = state.partitions().filter(|partition| !lags.contains_key(&partition.id.topic));
            left_out.extend(uncleaned.filter(|p| is_short_lived(p, &input, now)).map(|p| p.slot));
        }
        input.unreadable = &left_out;
        let size = window_size(cache.memory_usage().limit_bytes as u64, now.1 - since.1, *object_bytes, *jobs_max);
        self.skipped().expire(|| !cache.damaged().objects().is_empty(), self.runner.compactor.delay_max);
        let mut running = RunningOffsets::after(self.skipped().clone());
        windows.unpublished.iter().for_each(|job| running.add(job));
        let capacity = self.runner.workers().capacity(&view);
        let mut planned = Vec::new();
        let ignores_cost = is_awaited || cluster.state_budget().usage().is_nearly_full();
        while has_room(windows.unpublished.iter(), capacity) && (budget.allows_jobs(pointers) || ignores_cost) {
            let jobs = next_window(&state, &input, size, &running);
            if jobs.is_empty() {
                break;
            }
            budget.spend_on_jobs(&jobs);
            jobs.iter().for_each(|job| running.add(job));
            let workers = self.runner.workers().assign_window(&view, &jobs);
            planned.extend(jobs.iter().map(|job| describe_inputs(&state, job.inputs.clone())).zip(workers));
            windows.unpublished.extend(jobs);
        }
        let since = if planned.is_empty() { since } else { now };
        windows.waiting_since = has_waiting_pointers(&state, &input, &running).then_some(since);
        planned
    }

    /// Merges get at most half of the workers' capacity, so that they do not hold up windows.
    async fn merge_extents(self: &Arc<Self>) -> Option<()> {
        let Compactor { cluster, delay_max, .. } = &self.runner.compactor;
        let (mut tasks, mut merging) = (JoinSet::new(), HashMap::new());
        loop {
            while let Some(ended) = tasks.try_join_next_with_id() {
                merging.remove(&ended.ok()?.0);
            }
            let (this, started) = (self.clone(), Instant::now());
            let busy: Vec<Slot> = merging.values().flatten().copied().collect();
            let (jobs, ignores_budget) = spawn_blocking(move || this.plan_merges(busy)).await.ok()?;
            let idle = if jobs.is_empty() && tasks.is_empty() { *delay_max / EXTENTS_DELAY_FRACTION } else { TICK };
            let pause = sleep(self.pause_after_planning(started).max(idle));
            for job in jobs {
                while tasks.len() >= self.runner.workers().capacity(&cluster.view()).div_ceil(2) {
                    merging.remove(&tasks.join_next_with_id().await?.ok()?.0);
                }
                let slots: Vec<Slot> = job.inputs.iter().map(|input| input.slot).collect();
                merging.insert(tasks.spawn(self.clone().merge(job, ignores_budget)).id(), slots);
            }
            pause.await;
        }
    }

    /// Also returns whether the shard has so many short extents that memory matters more than the budget.
    fn plan_merges(&self, busy: Vec<Slot>) -> (Vec<CompactionJob>, bool) {
        let Compactor { publisher, budget, object_bytes, .. } = &self.runner.compactor;
        let state = self.shard.replica().read(ShardState::clone);
        let objects: u64 = state.partitions().map(|partition| partition.pointers.stored_bytes() / object_bytes).sum();
        let ignores_budget = state.pointer_count() > 2 * (EXTENTS_MAX + objects as usize);
        if !ignores_budget && !budget.allows_merges() {
            return (Vec::new(), false);
        }
        let mut left_out = self.unreadable_partitions(2);
        left_out.extend(busy.into_iter().chain(publisher.partitions_in_cleaning(self.shard.id)));
        (extent_jobs(&state, &self.planner_input(&self.policies(), &left_out), Some(now_ms())), ignores_budget)
    }

    /// The plan may be minutes old, so extents that have changed are left out.
    async fn merge(self: Arc<Self>, mut job: CompactionJob, ignores_budget: bool) {
        let Compactor { cluster, publisher, budget, .. } = &self.runner.compactor;
        let _without_erasure = self.runner.merges.read().await;
        let _running = publisher.jobs().begin(self.shard.id);
        let mut left_out = self.unreadable_partitions(job.level);
        left_out.extend(publisher.partitions_in_cleaning(self.shard.id));
        let state = self.shard.replica().read(ShardState::clone);
        job.inputs.retain(|input| !left_out.contains(&input.slot) && is_current(&state, input));
        if job.inputs.is_empty() || !ignores_budget && !budget.allows_merges() {
            return;
        }
        budget.spend_on_jobs(std::slice::from_ref(&job));
        let inputs = describe_inputs(&state, job.inputs.clone());
        drop(state);
        let worker = self.runner.workers().assign(&cluster.view());
        let stored = self.runner.clone().store(self.shard.id, self.term, inputs, worker).await;
        if !self.finish(&job, stored).await {
            sleep(TICK).await;
        }
    }

    /// Publishes a job and counts it. Returns whether it had all its inputs.
    async fn finish(&self, job: &CompactionJob, stored: Result<StoredExtents, PublishError>) -> bool {
        let is_complete = async { self.publish(job, stored?).await }.await.unwrap_or_else(|e| {
            warn!(shard = self.shard.id.0, error = with_causes(&e), "compaction job failed, retrying");
            false
        });
        let metrics = &self.runner.compactor.metrics;
        if is_complete { &metrics.jobs } else { &metrics.failed_jobs }.fetch_add(1, Relaxed);
        is_complete
    }

    async fn publish(&self, job: &CompactionJob, mut stored: StoredExtents) -> Result<bool, PublishError> {
        let extents = &mut stored.extents;
        let read: HashSet<Slot> = extents.iter().map(|(extent, _)| extent.slot).collect();
        self.leave_out(job.level, job.inputs.iter().filter(|input| !read.contains(&input.slot)).collect());
        if job.level == 1 {
            // An earlier job of the partition may have failed.
            let state = self.shard.replica().read(ShardState::clone);
            let first = |slot| self.skipped().next_extent(state.partition_in_slot(slot)?);
            extents.retain(|(extent, _)| first(extent.slot) == Some(extent.base_offset));
            self.runner.compactor.metrics.extents_unused.fetch_add((read.len() - extents.len()) as u64, Relaxed);
        }
        self.runner.publish(&self.shard, job.level, stored).await?;
        Ok(read.len() == job.inputs.len())
    }

    /// Keeps inputs that could not be read out of the next jobs.
    fn leave_out(&self, level: u8, unread: Vec<&CompactionInput>) {
        if unread.is_empty() {
            return;
        }
        let damaged = self.runner.compactor.catch_up_cache.damaged().objects();
        for input in unread {
            if level == 1 && input.pointers.iter().any(|pointer| damaged.contains(&pointer.object)) {
                self.skipped().skip(input);
            } else {
                let mut unreadable = self.unreadable(level).lock().expect("no holder panics");
                unreadable.insert((self.shard.id, input.slot), Instant::now());
            }
        }
    }

    fn skipped(&self) -> MutexGuard<'_, SkippedOffsets> {
        self.skipped.lock().expect("no holder panics")
    }

    fn policies(&self) -> Arc<RetentionPolicies> {
        self.runner.policies.lock().expect("no holder panics").get()
    }

    fn planner_input<'a>(&self, policies: &'a RetentionPolicies, unreadable: &'a HashSet<Slot>) -> PlannerInput<'a> {
        let Compactor { object_bytes, delay_max, .. } = self.runner.compactor;
        let waited = Duration::ZERO;
        PlannerInput {
            policies,
            object_bytes,
            waited,
            delay_max,
            unreadable,
            includes_extents: true,
            in_cleaning: None,
        }
    }

    fn unreadable(&self, level: u8) -> &Unreadable {
        if level == 1 { &self.runner.compactor.unreadable } else { &self.unreadable_extents }
    }

    fn unreadable_partitions(&self, level: u8) -> HashSet<Slot> {
        let mut unreadable = self.unreadable(level).lock().expect("no holder panics");
        unreadable.retain(|_, failed_at| failed_at.elapsed() < self.runner.compactor.delay_max);
        unreadable.keys().filter(|(id, _)| *id == self.shard.id).map(|(_, slot)| *slot).collect()
    }

    fn throttle_producers(&self, pointers: usize) {
        let Compactor { publisher, throttle_pointers_min, .. } = &self.runner.compactor;
        let (shard, ignores_budget) = (self.shard.id.0, pointers >= POINTERS_REGARDLESS_OF_COST);
        if !self.ignores_budget.swap(ignores_budget, Relaxed) && ignores_budget {
            warn!(shard, pointers, "too many batch pointers: object compaction ignores its cost budget");
        }
        let time = throttle_time(pointers, *throttle_pointers_min);
        publisher.sequencers.throttle(self.shard.id, time);
        match (self.is_throttled.swap(!time.is_zero(), Relaxed), !time.is_zero()) {
            (false, true) => {
                warn!(
                    shard,
                    pointers, "producers are throttled until object compaction has replaced enough batch pointers"
                )
            }
            (true, false) => info!(shard, pointers, "producers are no longer throttled"),
            _ => {}
        }
    }
}

/// Whether another window may be planned while workers can run `capacity` jobs.
pub(super) fn has_room<'a>(unpublished: impl ExactSizeIterator<Item = &'a CompactionJob>, capacity: usize) -> bool {
    unpublished.len() < QUEUE_FACTOR * capacity
        && unpublished.flat_map(|job| &job.inputs).map(|of| of.pointers.len()).sum::<usize>()
            < QUEUE_FACTOR * POINTERS_MAX
}

/// Extents do not count: their number depends on retention, so throttling producers would not reduce it.
pub(super) fn write_ahead_pointers(state: &ShardState) -> usize {
    state.partitions().map(|partition| partition.pointers.write_ahead_totals().0).sum()
}

/// A window is as large as possible while its oldest object is still cached, and two brokers can run all its jobs. The cache
/// has got `added_bytes` since the window began, which includes those of other shards.
pub(super) fn window_size(cache_bytes: u64, added_bytes: u64, object_bytes: u64, jobs_max: usize) -> WindowSize {
    let cached_bytes = cache_bytes / 8 * 3;
    let bytes_max = object_bytes * (cached_bytes / object_bytes).min(2 * jobs_max as u64).max(1);
    WindowSize { bytes_min: if added_bytes > cached_bytes { object_bytes / 2 } else { bytes_max }, bytes_max }
}

fn is_current(state: &ShardState, input: &CompactionInput) -> bool {
    state.partition_in_slot(input.slot).is_some_and(|partition| {
        let current = partition.pointers.from_offset(input.base_offset().max(partition.log_start_offset));
        current.take(input.pointers.len()).eq(input.pointers.iter().copied())
    })
}

fn throttle_time(pointers: usize, pointers_min: usize) -> Duration {
    let excess = pointers.saturating_sub(pointers_min) as f64 / pointers_min as f64;
    THROTTLE_TIME_MAX.mul_f64(excess.min(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throttle_time_grows_with_the_pointers_above_the_limit() {
        let times = [0, 50, 55, 100, 500].map(|pointers| throttle_time(pointers, 50));
        assert_eq!(times, [0, 0, 200, 2_000, 2_000].map(Duration::from_millis));
    }

    #[test]
    fn a_window_grows_with_the_cache_and_is_due_before_it_is_evicted() {
        let sizes = [(0, 0), (256, 96), (256, 97), (8192, 0)].map(|(cache, added)| window_size(cache, added, 32, 8));
        assert_eq!(sizes.map(|size| (size.bytes_min, size.bytes_max)), [(32, 32), (96, 96), (16, 96), (512, 512)]);
    }
}
