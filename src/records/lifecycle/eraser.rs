//! Rewrites the objects in which live records keep deleted ones, so that garbage collection can delete them.
//!
//! Once per interval the leader of a shard runs a pass with three phases ([`ErasurePosition`]):
//! 1. It waits until object compaction has replaced the current pointers into write-ahead objects.
//! 2. It rewrites each extent with records below the log start offset.
//! 3. It rewrites each compacted object with a section that no partition references.
//!
//! The order matters. No job that begins after the second phase can copy an older deleted record. A job that began
//! before can, even if its extent replaces nothing. So the third phase waits for these jobs before it lists the objects.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use milepost_base::runtime::{now_ms, spawn_blocking, with_low_priority};
use milepost_base::simulated::limit;
use milepost_cluster::replica::LocalShard;
use milepost_shard::{AdvanceErasure, ErasurePosition, ErasureProgress, PartitionState, ShardEntry, ShardState};
use milepost_storage::StorageError;
use milepost_storage::store_requests::retried;
use milepost_types::{FormatLevel, ObjectId, Offset, Partition, ShardId, Slot, TopicId, with_causes};
use milepost_wire::batch::BatchError;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::fetch::{LoadError, load_batches, load_index};
use crate::lifecycle::cleaner::earlier_limit;
use crate::lifecycle::compacted_object::{LoadedInput, load_inputs};
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::compactor::{Compactor, TICK};
use crate::lifecycle::erasure_plan::{self as plan, LiveExtent};
use crate::lifecycle::job_runner::JobRunner;
use crate::lifecycle::metrics::ErasureMetrics;
use crate::lifecycle::publisher::PublishError;
use crate::lifecycle::running_jobs::JobNumber;
use crate::lifecycle::topic_configs::TopicConfigs;
use crate::lifecycle::trim::{self, LogStart};

/// Merges continue after the first step that ends later than this.
const TURN: Duration = Duration::from_secs(1);
/// While merges run, they get this many times as long as the last turn.
const COMPACTION_SHARE: u32 = 4;
/// Partitions or objects that one step checks.
const STEP_CHECKS_MAX: usize = 256;
/// Each step of the third phase reads all extents of the shard. So steps grow, if it would need more than this many.
const STEPS_MAX: usize = 4096;
/// After this many attempts a step skips the failed partitions or objects.
const ATTEMPTS_MAX: u32 = 3;
/// The first phase waits this long, in addition to twice `compaction_delay_max`: the default limit of a transaction.
const WAIT_SECONDS_MAX: usize = 900;

#[derive(Debug, thiserror::Error)]
enum EraseError {
    #[error("an extent cannot be loaded: {0:?}")]
    Load(LoadError),
    #[error("the footer of an object cannot be read")]
    Footer(#[from] StorageError),
    #[error("the batch at the log start offset of {0:?} cannot be decoded")]
    Batch(Partition, #[source] BatchError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("extents are damaged or missing, or have changed in the meantime")]
    NotReplaced,
    #[error("the task failed")]
    Task(#[from] tokio::task::JoinError),
}

pub(super) struct Eraser<'a> {
    runner: &'a JobRunner,
    /// Zero disables erasure.
    interval: Duration,
    metrics: Arc<ErasureMetrics>,
    passes: HashMap<ShardId, Pass>,
    /// Counts steps, so that the shards take turns.
    steps: usize,
    /// Until then erasure gets a turn only while no merge runs.
    next_turn: Instant,
    earlier_limits: TopicConfigs<usize>,
}

/// The state of a running pass that is not replicated. It is valid for one Raft term.
#[derive(Default)]
struct Pass {
    term: u64,
    /// The offsets that the first phase waits for, and since when.
    write_ahead: Option<(Vec<(Slot, Offset)>, Instant)>,
    /// The third phase waits for the jobs before this one.
    first_later_job: Option<JobNumber>,
    have_jobs_ended: bool,
    /// The objects of the third phase. It would not end if it included later ones.
    objects: Option<Arc<[ObjectId]>>,
    failed_attempts: u32,
}

impl<'a> Eraser<'a> {
    pub fn new(runner: &'a JobRunner, interval: Duration, metrics: Arc<ErasureMetrics>) -> Eraser<'a> {
        let compactor = &runner.compactor;
        let earlier_limits =
            TopicConfigs::new(compactor.cluster.clone(), compactor.static_configs.clone(), earlier_limit);
        Eraser {
            runner,
            interval,
            metrics,
            passes: HashMap::new(),
            steps: 0,
            next_turn: Instant::now(),
            earlier_limits,
        }
    }

    pub async fn run(mut self) {
        loop {
            let is_merging = self.runner.merges.try_write().is_err();
            let has_work = self.take_turn(&self.runner.compactor.led_shards(), is_merging).await;
            let waiting = self.passes.iter().filter(|(_, pass)| pass.write_ahead.is_some());
            *self.runner.awaited_by_erasure.lock().expect("no holder panics") = waiting.map(|(id, _)| *id).collect();
            if !has_work {
                sleep(TICK).await;
            }
        }
    }

    /// Continues the passes of the shards that this broker leads. Returns true if the turn ended with work left.
    async fn take_turn(&mut self, led: &[Arc<LocalShard>], is_merging: bool) -> bool {
        if self.interval.is_zero() || self.runner.compactor.cluster.format_level() < FormatLevel::SECOND {
            return false;
        }
        self.passes.retain(|id, _| led.iter().any(|shard| shard.id == *id));
        let progress = led.iter().filter_map(|shard| shard.replica().read(ShardState::erasure));
        self.metrics.set_erased_before(progress.map(|progress| progress.erased_before).min());
        let (mut started, mut paused, mut without_merges) = (Instant::now(), HashSet::new(), None);
        if is_merging && started < self.next_turn {
            return false;
        }
        while paused.len() < led.len() && started.elapsed() < TURN {
            self.steps += 1;
            let shard = &led[self.steps % led.len()];
            // A merge of the same extents would make the step fail.
            if without_merges.is_none() && self.may_rewrite(shard) {
                without_merges = Some(self.runner.merges.write().await);
                started = Instant::now();
            }
            if !paused.contains(&shard.id) && !self.step(shard).await {
                paused.insert(shard.id);
            }
        }
        self.next_turn = Instant::now() + started.elapsed() * COMPACTION_SHARE;
        paused.len() < led.len()
    }

    fn may_rewrite(&self, shard: &LocalShard) -> bool {
        match shard.replica().read(ShardState::erasure).map(|progress| progress.position) {
            Some(ErasurePosition::Partition(_)) => true,
            Some(ErasurePosition::Object(_)) => self.passes.get(&shard.id).is_some_and(|pass| pass.have_jobs_ended),
            _ => false,
        }
    }

    /// Returns whether the progress of the shard has changed.
    async fn step(&mut self, shard: &LocalShard) -> bool {
        let leadership = *shard.group.leadership().borrow();
        let (term, pass) = (leadership.term, self.passes.remove(&shard.id));
        if !leadership.is_ready {
            return false;
        }
        let mut pass = pass.filter(|pass| pass.term == term).unwrap_or(Pass { term, ..Pass::default() });
        let (state, now) = (shard.replica().read(ShardState::clone), now_ms());
        let last = state.erasure();
        let next = match last {
            // The first interval begins with the first records, or with format level 2.
            None => state.partitions().any(|partition| !partition.pointers.is_empty()).then_some(ErasureProgress {
                erased_before: now,
                started: now,
                has_failed: false,
                position: ErasurePosition::End,
            }),
            Some(last) if last.position == ErasurePosition::End => plan::next_pass(last, now, self.interval),
            Some(last) => {
                let step = Step { runner: self.runner, shard, term, state, earlier_limits: self.earlier_limits.get() };
                let next = step.run(last, &mut pass).await;
                if next.is_none_or(|next| next.position != ErasurePosition::End) {
                    self.passes.insert(shard.id, pass);
                }
                next
            }
        };
        let Some(progress) = next else { return false };
        let entry = ShardEntry::AdvanceErasure(AdvanceErasure { term, progress });
        if let Err(e) = self.runner.compactor.publisher.propose(shard.id, entry).await {
            debug!(shard = shard.id.0, error = with_causes(&e), "the progress of erasure was not saved");
            return false;
        }
        if last.is_some() && progress.position == ErasurePosition::End {
            let passes = if progress.has_failed { &self.metrics.failed_passes } else { &self.metrics.passes };
            passes.fetch_add(1, Relaxed);
        }
        true
    }
}

/// A part of a pass that is planned from one state.
struct Step<'a> {
    runner: &'a JobRunner,
    shard: &'a LocalShard,
    term: u64,
    state: ShardState,
    earlier_limits: Arc<HashMap<TopicId, usize>>,
}

impl Step<'_> {
    /// `None` if the step must be repeated.
    async fn run(&self, last: ErasureProgress, pass: &mut Pass) -> Option<ErasureProgress> {
        let (position, is_complete) = match last.position {
            ErasurePosition::WriteAhead => {
                let is_compacted = self.wait_for_compaction(pass)?;
                return Some(plan::advance(last, ErasurePosition::Partition(Slot(0)), !is_compacted));
            }
            ErasurePosition::Partition(from) => self.trim_partitions(from).await,
            ErasurePosition::Object(_) if !pass.have_jobs_ended => {
                pass.have_jobs_ended = self.have_earlier_jobs_ended(last, pass).await;
                return pass.have_jobs_ended.then_some(last);
            }
            ErasurePosition::Object(from) => self.release_objects(from, pass).await,
            ErasurePosition::End => return None,
        };
        pass.failed_attempts = if is_complete { 0 } else { (pass.failed_attempts + 1) % ATTEMPTS_MAX };
        (pass.failed_attempts == 0).then(|| plan::advance(last, position, !is_complete))
    }

    async fn have_earlier_jobs_ended(&self, progress: ErasureProgress, pass: &mut Pass) -> bool {
        let publisher = &self.runner.compactor.publisher;
        let first_later = *pass.first_later_job.get_or_insert_with(|| publisher.jobs().next_number());
        // This entry follows those of jobs that have ended with an unknown outcome.
        let entry = ShardEntry::AdvanceErasure(AdvanceErasure { term: self.term, progress });
        !publisher.jobs().has_any_before(self.shard.id, first_later)
            && publisher.propose(self.shard.id, entry).await.is_ok()
    }

    /// `None` while the pass waits. Then whether all pointers were replaced.
    fn wait_for_compaction(&self, pass: &mut Pass) -> Option<bool> {
        let state = &self.state;
        let (ends, since) = pass.write_ahead.get_or_insert_with(|| (plan::write_ahead_ends(state), Instant::now()));
        ends.retain(|(slot, end)| plan::has_write_ahead_below(state, *slot, *end));
        let wait = Duration::from_secs(limit("erasure_wait_seconds", WAIT_SECONDS_MAX, 1..=10) as u64);
        let partitions = ends.len();
        if partitions > 0 {
            if since.elapsed() < wait.saturating_add(self.runner.compactor.delay_max.saturating_mul(2)) {
                return None;
            }
            warn!(shard = self.shard.id.0, partitions, "erasure failed: records are still in write-ahead objects");
        }
        pass.write_ahead = None;
        Some(partitions == 0)
    }

    /// Returns the next position, and whether all work before it has succeeded.
    async fn trim_partitions(&self, from: Slot) -> (ErasurePosition, bool) {
        let extents = plan::partly_deleted_extents(&self.state, from).take(checks_max());
        let extents: Vec<Vec<LiveExtent>> = extents.map(|extent| vec![extent]).collect();
        let checks = extents.iter().map(|extents| self.has_deleted_records(extents[0])).collect();
        let (checked, is_complete) = self.check_and_rewrite(&extents, checks).await;
        let next = extents[..checked].last().map(|last| ErasurePosition::Partition(Slot(last[0].slot.0 + 1)));
        (next.unwrap_or(ErasurePosition::Object(ObjectId::default())), is_complete)
    }

    /// Returns the same as [`Self::trim_partitions`].
    async fn release_objects(&self, from: ObjectId, pass: &mut Pass) -> (ErasurePosition, bool) {
        let (state, known) = (self.state.clone(), pass.objects.clone());
        let select = move || {
            let objects = known.unwrap_or_else(|| plan::compacted_objects(&state).into());
            let first = objects.partition_point(|object| *object < from);
            let end =
                objects.len().min(first + checks_max().max(objects.len() / limit("erasure_steps", STEPS_MAX, 2..=8)));
            (plan::extents_in(&state, &objects[first..end]), objects.get(end).copied(), objects)
        };
        let Ok((extents, after, objects)) = spawn_blocking(select).await else {
            return (ErasurePosition::End, false);
        };
        pass.objects = Some(objects);
        let checks = extents.iter().map(|extents| self.has_unreferenced_bytes(extents)).collect();
        let (checked, is_complete) = self.check_and_rewrite(&extents, checks).await;
        let next = extents.get(checked).map(|extents| extents[0].pointer.object).or(after);
        (next.map_or(ErasurePosition::End, ErasurePosition::Object), is_complete)
    }

    /// Awaits the check of each item, until the turn ends or as many objects need a rewrite as the memory allows. Returns
    /// the number of processed items, and whether all succeeded. A failed check ends the step, and is retried
    /// alone, so that an outage of the store neither blocks merges nor skips many items.
    async fn check_and_rewrite(
        &self,
        items: &[Vec<LiveExtent>],
        checks: Vec<impl Future<Output = Result<bool, EraseError>>>,
    ) -> (usize, bool) {
        let (started, jobs_max) = (Instant::now(), self.runner.compactor.jobs_max);
        let mut results = stream::iter(checks).buffered(jobs_max);
        let (mut checked, mut is_complete) = (0, true);
        let (mut found, mut objects) = (Vec::new(), HashSet::new());
        while let Some(result) = results.next().await {
            let extents = &items[checked];
            match result {
                Ok(false) => {}
                Ok(true) if objects.insert(extents[0].pointer.object) && objects.len() > jobs_max => break,
                Ok(true) => found.extend(extents),
                Err(_) if checked > 0 => break,
                Err(e) => {
                    self.report(extents, &e);
                    return (1, false);
                }
            }
            checked += 1;
            if started.elapsed() >= TURN * items.len().div_ceil(STEP_CHECKS_MAX) as u32 {
                break;
            }
        }
        // Checks that are no longer polled could hold permits of the cache.
        drop(results);
        let by_object = plan::by_object(found.into_iter());
        let rewrites: Vec<_> = by_object.iter().map(|extents| self.rewrite(extents)).collect();
        for (extents, result) in by_object.iter().zip(join_all(rewrites).await) {
            is_complete &= result.inspect_err(|e| self.report(extents, e)).is_ok();
        }
        (checked, is_complete)
    }

    async fn has_deleted_records(&self, extent: LiveExtent) -> Result<bool, EraseError> {
        let cache = &self.runner.compactor.catch_up_cache;
        let index = load_index(cache, &extent.pointer).await.map_err(EraseError::Load)?;
        let Some(block) = index.blocks.first().filter(|block| block.pointer().last_offset >= extent.log_start) else {
            return Ok(true);
        };
        let bytes = load_batches(cache, block).await.map_err(EraseError::Load)?.to_bytes();
        let start = self.log_start(&extent);
        let found = spawn_blocking(move || trim::has_deleted_records(bytes, start)).await?;
        found.map_err(|e| EraseError::Batch(self.partition(&extent).id, e))
    }

    fn partition(&self, extent: &LiveExtent) -> &PartitionState {
        self.state.partition_in_slot(extent.slot).expect("the extent is from this state")
    }

    fn log_start(&self, extent: &LiveExtent) -> LogStart {
        let partition = self.partition(extent);
        let was_cleaned = extent.pointer.base_offset < partition.cleaning.first_dirty;
        let inflated_bytes_max = self.earlier_limits.get(&partition.id.topic).copied().filter(|_| was_cleaned);
        LogStart { offset: extent.log_start, inflated_bytes_max }
    }

    /// Not through the cache, which would fetch megabytes of records with the footer.
    async fn has_unreferenced_bytes(&self, extents: &[LiveExtent]) -> Result<bool, EraseError> {
        let Some(range) = plan::footer_range(extents) else { return Ok(true) };
        let publisher = &self.runner.compactor.publisher;
        let key = publisher.paths.key(extents[0].pointer.object);
        match retried("get", || publisher.store.get_range(&key, range)).await {
            Err(StorageError::OutOfRange { .. }) => Ok(true),
            bytes => Ok(!plan::is_footer(range, &bytes?)),
        }
    }

    /// Copies extents of one object to a new one of the same level, without the records below their log start offsets.
    async fn rewrite(&self, extents: &[LiveExtent]) -> Result<(), EraseError> {
        let Compactor { catch_up_cache, publisher, .. } = &self.runner.compactor;
        let _memory = self.runner.acquire_memory().await;
        let input = |extent: &LiveExtent| CompactionInput { slot: extent.slot, pointers: vec![extent.pointer] };
        let inputs = extents.iter().map(input).collect();
        let mut loaded = load_inputs(catch_up_cache, &publisher.object_access, &self.state, inputs).await;
        let log_starts: HashMap<Slot, LogStart> =
            extents.iter().map(|extent| (extent.slot, self.log_start(extent))).collect();
        let trim_all = move || {
            let trim = |input: &mut LoadedInput| {
                trim::trim(input, log_starts[&input.input.slot]).map_err(|e| EraseError::Batch(input.partition, e))
            };
            (loaded.iter_mut().map(trim).fold(Ok(()), Result::and), loaded)
        };
        let (trimmed, loaded) = with_low_priority(spawn_blocking(trim_all)).await?;
        let stored = self.runner.store_loaded(self.shard.id, self.term, loaded).await?;
        let replaced = self.runner.publish(self.shard, extents[0].pointer.level, stored).await?;
        trimmed?;
        if replaced == extents.len() { Ok(()) } else { Err(EraseError::NotReplaced) }
    }

    fn report(&self, extents: &[LiveExtent], error: &EraseError) {
        let key = self.runner.compactor.publisher.paths.key(extents[0].pointer.object);
        warn!(shard = self.shard.id.0, %key, error = with_causes(error), "erasure failed, retrying later");
    }
}

fn checks_max() -> usize {
    limit("erasure_checks", STEP_CHECKS_MAX, 1..=3)
}
