//! Cleans the partitions of topics with `cleanup.policy=compact` on the leaders of their shards: reads their extents,
//! and replaces them by extents without outdated records. [`log_cleaner`](crate::lifecycle::log_cleaner) has the rules.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::cache::Cache;
use crate::dynamic_config::{ConfigResolver, StaticBrokerConfigs, split_list};
use crate::lifecycle::cleaning_pass::{LedPartition, Pass, PassError, RepairScope};
use crate::lifecycle::compaction_planner::{extent_time_max, extents};
use crate::lifecycle::cost_budget::CostBudget;
use crate::lifecycle::log_cleaner::{
    CleaningError, CleaningPlan, CleaningPolicy, KeyOffsetMap, LogRange, MAP_BYTES_DEFAULT, PartitionLog, PassOptions,
    plan,
};
use crate::lifecycle::metrics::CleanerMetrics;
use crate::lifecycle::publisher::ObjectPublisher;
use crate::lifecycle::retention::RetentionPolicy;
use crate::lifecycle::store_clock::StoreClock;
use crate::lifecycle::topic_configs::TopicConfigs;
use crate::metadata::{Cluster, Topic};
use crate::replica::LocalShards;
use crate::runtime::spawn_blocking;
use crate::shard::{BatchPointer, PartitionState, ShardState};
use crate::simulated;
use crate::types::{Offset, Partition, ShardId, Slot, Timestamp, TopicId, with_causes};

/// The limit for the decompressed records of a batch. It must not be a config: a batch that one pass has skipped and a
/// later one decodes would outlive the tombstones of its keys. This is the default of `max.decompressed.message.bytes`.
pub(super) const INFLATED_BYTES_MAX: usize = i32::MAX as usize - 8;

/// A partition whose cleaning has failed is left out for this many pauses.
const FAILED_BACKOFFS: u32 = 20;
/// The same if its pointers had changed, usually by a compaction job that was planned before.
const CHANGED_BACKOFFS: u32 = 2;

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

/// The configs of a topic with `cleanup.policy=compact`.
#[derive(Debug, Clone, Copy)]
struct TopicCleaning {
    policy: CleaningPolicy,
    delete_retention_ms: i64,
    extent_time_max: Timestamp,
    /// A lowered `max.decompressed.message.bytes`. Passes of release 0.1.0 skipped larger batches.
    earlier_limit: Option<usize>,
}

impl TopicCleaning {
    fn of(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<TopicCleaning> {
        let value = |name: &str| resolver.topic_value(&topic.configs, name).trim();
        let number = |name: &str| resolver.topic_number(&topic.configs, name);
        split_list(value("cleanup.policy")).any(|policy| policy == "compact").then(|| TopicCleaning {
            policy: CleaningPolicy {
                dirty_ratio_min: value("min.cleanable.dirty.ratio").parse().expect("validated when it was set"),
                lag_min_ms: number("min.compaction.lag.ms"),
                lag_max_ms: number("max.compaction.lag.ms"),
            },
            delete_retention_ms: number("delete.retention.ms"),
            extent_time_max: extent_time_max(RetentionPolicy::of(topic, resolver).as_ref()),
            earlier_limit: earlier_limit(topic, resolver),
        })
    }
}

/// See [`TopicCleaning::earlier_limit`].
pub(super) fn earlier_limit(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<usize> {
    let limit = resolver.topic_number(&topic.configs, "max.decompressed.message.bytes") as usize;
    (limit < INFLATED_BYTES_MAX).then_some(limit)
}

/// A partition that is due.
struct DuePartition {
    led: LedPartition,
    plan: CleaningPlan,
    config: TopicCleaning,
}

impl PassError {
    fn backoffs(&self) -> u32 {
        if matches!(self, PassError::PointersChanged) { CHANGED_BACKOFFS } else { FAILED_BACKOFFS }
    }
}

/// Partitions whose cleaning has failed, and until when they are left out, so that they do not prevent the cleaning of
/// others.
type FailedPartitions = HashMap<Partition, Instant>;

/// The state of the cleaner between passes.
#[derive(Default)]
struct History {
    failed: FailedPartitions,
    /// The completed repairs, by shard and term. In any other term a broker of release 0.1.0 may have been the leader.
    repaired: HashMap<(ShardId, u64), HashMap<Slot, RepairScope>>,
}

impl History {
    fn repaired(&mut self, led: &LedPartition) -> &mut HashMap<Slot, RepairScope> {
        self.repaired.entry((led.shard, led.term)).or_default()
    }
}

impl LogCleaner {
    /// Cleans one partition at a time, the one with the highest share of dirty bytes first.
    pub async fn run(self) {
        self.run_with_map(MAP_BYTES_DEFAULT).await;
    }

    /// The same with a key map of this size.
    pub(crate) async fn run_with_map(self, map_bytes: usize) {
        let mut clock = StoreClock::default();
        let mut configs = TopicConfigs::new(self.cluster.clone(), self.static_configs.clone(), TopicCleaning::of);
        let map_bytes = simulated::limit("cleaner_map_bytes", map_bytes, 96..=480);
        let mut history = History::default();
        loop {
            history.failed.retain(|_, until| Instant::now() < *until);
            self.repair_cleaned_partitions(&mut history).await;
            let now = clock.now_ms(self.publisher.store()).await.ok().flatten();
            let due = match now {
                Some(now) => self.find_due(configs.get(), now, &history.failed).await.map(|due| (due, now)),
                None => None,
            };
            let Some((due, now)) = due else {
                sleep(self.backoff).await;
                continue;
            };
            if let Err(e) = self.clean(&due, now, map_bytes, &mut history).await {
                self.report_failure(&due.led, &e, &mut history);
                sleep(self.backoff).await;
            }
        }
    }

    async fn clean(
        &self,
        due: &DuePartition,
        now: Timestamp,
        map_bytes: usize,
        history: &mut History,
    ) -> Result<(), PassError> {
        let DuePartition { led, plan, config } = due;
        let pass = Pass::begin(self, led);
        if history.repaired(led).get(&led.partition.slot) != Some(&RepairScope::AllPasses) {
            let is_changed = pass.repair(RepairScope::AllPasses).await?;
            history.repaired(led).insert(led.partition.slot, RepairScope::AllPasses);
            if is_changed {
                // The next plan has the new extents.
                return Ok(());
            }
        }
        let options = PassOptions {
            now,
            delete_retention_ms: config.delete_retention_ms,
            inflated_bytes_max: INFLATED_BYTES_MAX,
        };
        let map = KeyOffsetMap::for_plan(plan, map_bytes, rand::random());
        pass.clean(plan, options, map, config.extent_time_max, config.earlier_limit).await?;
        self.metrics.passes.fetch_add(1, Ordering::Relaxed);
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
                    && !history.failed.contains_key(&partition.id)
            };
            let waiting: Vec<_> =
                shard.replica().read(ShardState::clone).partitions().filter(is_waiting).cloned().collect();
            for partition in waiting {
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
        warn!(?partition, error = with_causes(error), "log cleaning failed, retrying later");
        history.failed.insert(partition, Instant::now() + self.backoff * error.backoffs());
        if matches!(error, PassError::Cleaning(CleaningError::UnexpectedMarker(_))) {
            history.repaired(led).remove(&led.partition.slot);
        }
    }

    async fn find_due(
        &self,
        configs: Arc<HashMap<TopicId, TopicCleaning>>,
        now: Timestamp,
        failed: &FailedPartitions,
    ) -> Option<DuePartition> {
        if configs.is_empty() {
            return None;
        }
        let mut dirtiest: Option<DuePartition> = None;
        for shard in self.shards.all() {
            let leadership = *shard.group.leadership().borrow();
            if !leadership.is_ready {
                continue;
            }
            let state = shard.replica().read(ShardState::clone);
            let (configs, failed) = (configs.clone(), failed.clone());
            let of_shard = spawn_blocking(move || dirtiest_partition(&state, &configs, &failed, now));
            let Some((partition, plan, config)) = of_shard.await.ok().flatten() else { continue };
            if dirtiest.as_ref().is_none_or(|dirtiest| plan.dirty_ratio > dirtiest.plan.dirty_ratio) {
                let led = LedPartition { shard: shard.id, term: leadership.term, partition };
                dirtiest = Some(DuePartition { led, plan, config });
            }
        }
        dirtiest
    }
}

/// Of the partitions that are due, the one with the highest share of dirty bytes.
fn dirtiest_partition(
    state: &ShardState,
    configs: &HashMap<TopicId, TopicCleaning>,
    failed: &FailedPartitions,
    now: Timestamp,
) -> Option<(Arc<PartitionState>, CleaningPlan, TopicCleaning)> {
    let partitions = state.partitions().filter(|partition| !failed.contains_key(&partition.id));
    let due = partitions.filter_map(|partition| {
        let config = configs.get(&partition.id.topic)?;
        Some((partition.clone(), plan_partition(partition, config, now)?, *config))
    });
    due.max_by(|(_, a, _), (_, b, _)| a.dirty_ratio.total_cmp(&b.dirty_ratio))
}

fn plan_partition(partition: &PartitionState, config: &TopicCleaning, now: Timestamp) -> Option<CleaningPlan> {
    let mut previous_timestamp = 0;
    let range = |extent: BatchPointer| {
        let first_timestamp = std::mem::replace(&mut previous_timestamp, extent.max_timestamp);
        LogRange {
            first_offset: extent.base_offset,
            next_offset: extent.last_offset + 1,
            bytes: extent.len,
            first_timestamp,
            max_timestamp: extent.max_timestamp,
        }
    };
    let ranges: Vec<LogRange> = extents(partition).into_iter().map(range).collect();
    let log = PartitionLog {
        ranges: &ranges,
        first_dirty: partition.cleaning.first_dirty,
        last_stable_offset: partition.last_stable_offset(),
        high_watermark: partition.high_watermark,
        next_delete_horizon: partition.cleaning.next_delete_horizon,
    };
    plan(&log, &config.policy, now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::{
        BatchMetadata, BrokerFence, CreatePartitions, Extent, ObjectAppend, PartitionBatches, ReplacePointers,
        ShardEntry,
    };
    use crate::types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind};

    const TERM: u64 = 1;

    /// A shard with two partitions. Each has one extent with ten records.
    fn compacted_shard() -> ShardState {
        let object = ObjectId { epoch: BrokerEpoch(1), sequence: 1, ..ObjectId::default() };
        let batch = BatchMetadata { len: 100, offset_count: 10, max_timestamp: 1, sequence: None };
        let part = |slot| PartitionBatches { slot: Slot(slot), start: u64::from(slot) * 100, batches: vec![batch] };
        let append = ObjectAppend { object, previous_sequence: 0, parts: vec![part(0), part(1)] };
        let fence = BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(1), sequence: 2 };
        let mut state = ShardState::default();
        for entry in [
            ShardEntry::CreatePartitions(CreatePartitions { partitions: vec![0, 1], ..CreatePartitions::default() }),
            ShardEntry::Append { append_time: 0, append },
            ShardEntry::FenceBrokers(vec![fence]),
        ] {
            state.apply(TERM, &entry.encode()).unwrap();
        }
        let object = ObjectId { kind: ObjectKind::Compacted, ..object };
        let extent = |partition: &Arc<PartitionState>| {
            let pointers: Vec<BatchPointer> = partition.pointers.iter().collect();
            Extent::replacing(partition.slot, &pointers, ByteRange::new(0, 100))
        };
        let extents = state.partitions().map(extent).collect();
        let entry = ShardEntry::ReplacePointers(ReplacePointers { term: TERM, object, level: 1, extents });
        state.apply(TERM, &entry.encode()).unwrap();
        state
    }

    #[test]
    fn partitions_whose_cleaning_has_failed_do_not_stop_others() {
        let state = compacted_shard();
        let policy = CleaningPolicy { dirty_ratio_min: 0.5, lag_min_ms: 0, lag_max_ms: i64::MAX };
        let config = TopicCleaning { policy, delete_retention_ms: 0, extent_time_max: i64::MAX, earlier_limit: None };
        let configs = HashMap::from([(TopicId::default(), config)]);
        let mut failed = FailedPartitions::new();
        for _ in 0..2 {
            let (partition, plan, _) = dirtiest_partition(&state, &configs, &failed, 1000).expect("a partition is due");
            assert_eq!((plan.first_dirty, plan.end), (Offset(0), Offset(9)));
            assert!(failed.insert(partition.id, Instant::now()).is_none());
        }
        assert!(dirtiest_partition(&state, &configs, &failed, 1000).is_none());
    }
}
