//! Cleans the partitions of topics with `cleanup.policy=compact` on the leaders of their shards: reads their extents,
//! and replaces them by extents without outdated records. [`log_cleaner`](crate::lifecycle::log_cleaner) has the rules.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use milepost_base::runtime::spawn_blocking;
use milepost_base::simulated;
use milepost_cluster::cache::Cache;
use milepost_cluster::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use milepost_cluster::metadata::{Cluster, Topic};
use milepost_cluster::replica::LocalShards;
use milepost_shard::{CleaningProgress, CompleteCleaning, PartitionState, ShardEntry, ShardState, Writer};
use milepost_types::{Offset, ShardId, Slot, Timestamp, TopicId, with_causes};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::lifecycle::cleaned_extents::CleanerOutput;
use crate::lifecycle::cleaning_pass::{LedPartition, Pass, PassError, RepairScope};
use crate::lifecycle::cleaning_planner::{DuePartition, Pauses, TopicCleaning, next_group};
use crate::lifecycle::cost_budget::CostBudget;
use crate::lifecycle::log_cleaner::{CleaningError, KeyOffsetMap, PassOptions};
use crate::lifecycle::merge_planner::extents;
use crate::lifecycle::metrics::CleanerMetrics;
use crate::lifecycle::publisher::ObjectPublisher;
use crate::lifecycle::running_jobs::RunningJob;
use crate::lifecycle::store_clock::StoreClock;
use crate::lifecycle::topic_configs::TopicConfigs;

/// The limit for the decompressed records of a batch. It must not be a config: a batch that one pass has skipped and a
/// later one decodes would outlive the tombstones of its keys. This is the default of `max.decompressed.message.bytes`.
pub(super) const INFLATED_BYTES_MAX: usize = i32::MAX as usize - 8;

/// A partition whose cleaning has failed is left out for this many pauses.
const FAILED_BACKOFFS: u32 = 20;
/// The same if its pointers had changed, usually by a compaction job that was planned before.
const CHANGED_BACKOFFS: u32 = 2;

/// Entries that complete passes and are proposed at the same time.
const COMPLETIONS_MAX: usize = 8;

pub struct LogCleaner {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub publisher: Arc<ObjectPublisher>,
    /// Its fetches must not delay readers at the end of a partition.
    pub catch_up_cache: Cache,
    pub static_configs: StaticBrokerConfigs,
    /// Size of new objects.
    pub object_bytes: u64,
    /// Pause when no partition is due, and after a failure (Kafka: `log.cleaner.backoff.ms`).
    pub backoff: Duration,
    /// Is charged for the requests of each pass, but never delays one.
    pub budget: Arc<CostBudget>,
    pub metrics: Arc<CleanerMetrics>,
}

/// See [`TopicCleaning::earlier_limit`].
pub(super) fn earlier_limit(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<usize> {
    let limit = resolver.topic_number(&topic.configs, "max.decompressed.message.bytes") as usize;
    (limit < INFLATED_BYTES_MAX).then_some(limit)
}

/// Partitions of one shard that are cleaned together.
struct DueGroup {
    shard: ShardId,
    term: u64,
    partitions: Vec<DuePartition>,
    job: RunningJob,
}

impl PassError {
    fn backoffs(&self) -> u32 {
        if matches!(self, PassError::PointersChanged) { CHANGED_BACKOFFS } else { FAILED_BACKOFFS }
    }
}

/// The state of the cleaner between passes.
#[derive(Default)]
struct History {
    pauses: Pauses,
    /// The completed repairs, by shard and term. In any other term a broker of release 0.1.0 may have been the leader.
    repaired: HashMap<(ShardId, u64), HashMap<Slot, RepairScope>>,
}

impl History {
    fn repaired(&mut self, led: &LedPartition) -> &mut HashMap<Slot, RepairScope> {
        self.repaired.entry((led.shard, led.term)).or_default()
    }
}

impl LogCleaner {
    /// Cleans the partition with the highest share of dirty bytes first, together with others if it is small.
    /// `map_bytes` is the size of the key map. Few dirty bytes are cleaned once per `interval`.
    pub async fn run(mut self, map_bytes: usize, interval: Duration) {
        self.catch_up_cache = self.catch_up_cache.by_pages();
        let mut clock = StoreClock::default();
        let mut configs = TopicConfigs::new(self.cluster.clone(), self.static_configs.clone(), TopicCleaning::of)
            .without(&[Writer::Nobody]);
        let map_bytes = simulated::limit("cleaner_map_bytes", map_bytes, 96..=480);
        let mut history = History::default();
        loop {
            history.pauses.failed.retain(|_, until| Instant::now() < *until);
            history.pauses.cleaned.retain(|_, since| since.elapsed() < interval);
            self.repair_cleaned_partitions(&mut history).await;
            if let Ok(Some(now)) = clock.now_ms(self.publisher.store()).await
                && let Some(group) = self.find_due(configs.get(), now, &history.pauses).await
                && self.clean_group(group, now, map_bytes, &mut history).await
            {
                continue;
            }
            sleep(self.backoff).await;
        }
    }

    /// Returns whether all passes have succeeded.
    async fn clean_group(&self, group: DueGroup, now: Timestamp, map_bytes: usize, history: &mut History) -> bool {
        let DueGroup { shard, term, partitions, job } = group;
        job.set_cleaned_partitions(partitions.iter().map(|due| due.partition.slot).collect());
        if partitions[0].bytes <= self.catch_up_cache.preload_bytes_max() {
            let all = partitions.iter().flat_map(|due| extents(&due.partition));
            let gets = self.catch_up_cache.preload(all.map(|extent| (extent.object, extent.byte_range())));
            self.budget.spend_on_requests(0, gets);
        }
        let (mut output, mut passes) = (CleanerOutput::default(), Vec::new());
        for due in &partitions {
            let led = LedPartition { shard, term, partition: due.partition.clone() };
            let options = due.config.pass_options(now);
            let result = self.clean(&led, due, options, map_bytes, &mut output, history).await;
            passes.extend(result.transpose().map(|result| (led, due.plan.end, result)));
        }
        let mut completions = Vec::new();
        for (led, planned_end, result) in passes {
            let published = output.publish(self, &led).await;
            let result = result.and_then(|progress| published.map(|()| progress));
            // No pause if the pass ended early because the key map was full.
            if result.as_ref().is_ok_and(|progress| progress.first_dirty >= planned_end) {
                history.pauses.cleaned.insert(led.partition.id, Instant::now());
            }
            completions.push(async move { self.complete(&led, result).await.err().map(|e| (led, e)) });
        }
        let failures: Vec<_> = stream::iter(completions).buffered(COMPLETIONS_MAX).collect().await;
        failures.iter().flatten().for_each(|(led, e)| self.report_failure(led, e, history));
        failures.iter().all(Option::is_none)
    }

    /// `None` after a repair: the next plan has the new extents.
    async fn clean(
        &self,
        led: &LedPartition,
        due: &DuePartition,
        options: PassOptions,
        map_bytes: usize,
        output: &mut CleanerOutput,
        history: &mut History,
    ) -> Result<Option<CleaningProgress>, PassError> {
        let DuePartition { plan, config, .. } = due;
        let pass = Pass::begin(self, led);
        if history.repaired(led).get(&led.partition.slot) != Some(&RepairScope::AllPasses) {
            let is_changed = pass.repair(RepairScope::AllPasses).await?;
            history.repaired(led).insert(led.partition.slot, RepairScope::AllPasses);
            if is_changed {
                return Ok(None);
            }
        }
        let map = KeyOffsetMap::for_plan(plan, map_bytes, rand::random());
        pass.clean(plan, options, map, config.extent_time_max, config.earlier_limit, output).await.map(Some)
    }

    async fn complete(&self, led: &LedPartition, pass: Result<CleaningProgress, PassError>) -> Result<(), PassError> {
        let (LedPartition { shard, term, partition }, progress) = (led, pass?);
        if progress == partition.cleaning {
            return Err(PassError::NoProgress);
        }
        let entry = ShardEntry::CompleteCleaning(CompleteCleaning { term: *term, slot: partition.slot, progress });
        self.publisher.propose(*shard, entry).await?;
        self.metrics.passes.fetch_add(1, Ordering::Relaxed);
        self.metrics.record_success(partition.id);
        debug!(partition = ?partition.id, first_dirty = progress.first_dirty.0, "partition cleaned");
        Ok(())
    }

    /// Repairs each partition that was ever cleaned once per term, whether or not it is due or its topic is still
    /// compacted. Returns after one pause at the latest, so that passes continue.
    async fn repair_cleaned_partitions(&self, history: &mut History) {
        let deadline = Instant::now() + self.backoff;
        let with_term = self.shards.all().into_iter().filter_map(|shard| {
            let leadership = *shard.group.leadership().borrow();
            leadership.is_ready.then_some((shard, leadership.term))
        });
        let shards: Vec<_> = with_term.collect();
        history.repaired.retain(|key, _| shards.iter().any(|(shard, term)| (shard.id, *term) == *key));
        for (shard, term) in shards {
            let repaired = history.repaired.entry((shard.id, term)).or_default();
            let is_waiting = |partition: &&Arc<PartitionState>| {
                partition.cleaning.first_dirty > Offset(0)
                    && !repaired.contains_key(&partition.slot)
                    && !history.pauses.failed.contains_key(&partition.id)
            };
            let job = self.publisher.jobs().begin(shard.id);
            let waiting: Vec<_> =
                shard.replica().read(ShardState::clone).partitions().filter(is_waiting).cloned().collect();
            for partition in waiting {
                job.set_cleaned_partitions(vec![partition.slot]);
                let led = LedPartition { shard: shard.id, term, partition };
                match Pass::begin(self, &led).repair(RepairScope::CompletePasses).await {
                    Ok(_) => drop(history.repaired(&led).insert(led.partition.slot, RepairScope::CompletePasses)),
                    Err(e) => self.report_failure(&led, &e, history),
                }
                if Instant::now() >= deadline {
                    return;
                }
            }
        }
    }

    fn report_failure(&self, led: &LedPartition, error: &PassError, history: &mut History) {
        let partition = led.partition.id;
        self.metrics.failed_passes.fetch_add(1, Ordering::Relaxed);
        self.metrics.record_failure(partition);
        warn!(?partition, error = with_causes(error), "log cleaning failed, retrying later");
        history.pauses.failed.insert(partition, Instant::now() + self.backoff * error.backoffs());
        if matches!(error, PassError::Cleaning(CleaningError::UnexpectedMarker(_))) {
            history.repaired(led).remove(&led.partition.slot);
        }
    }

    async fn find_due(
        &self,
        configs: Arc<HashMap<TopicId, TopicCleaning>>,
        now: Timestamp,
        pauses: &Pauses,
    ) -> Option<DueGroup> {
        if configs.is_empty() {
            return None;
        }
        let (pauses, bytes_max) =
            (Arc::new(pauses.clone()), self.object_bytes.min(self.catch_up_cache.preload_bytes_max()));
        let mut dirtiest: Option<DueGroup> = None;
        for shard in self.shards.all() {
            let leadership = *shard.group.leadership().borrow();
            if !leadership.is_ready {
                continue;
            }
            let job = self.publisher.jobs().begin(shard.id);
            let state = shard.replica().read(ShardState::clone);
            let (configs, pauses) = (configs.clone(), pauses.clone());
            let partitions = spawn_blocking(move || next_group(&state, &configs, &pauses, now, bytes_max)).await;
            let partitions = partitions.unwrap_or_default();
            let ratio = |partitions: &[DuePartition]| partitions.first().map(|due| due.plan.dirty_ratio);
            if ratio(&partitions) > dirtiest.as_ref().and_then(|dirtiest| ratio(&dirtiest.partitions)) {
                dirtiest = Some(DueGroup { shard: shard.id, term: leadership.term, partitions, job });
            }
        }
        dirtiest
    }
}
