//! Cleans the partitions of topics with `cleanup.policy=compact` on the leaders of their shards: reads their extents,
//! and replaces them by extents without outdated records. [`log_cleaner`](crate::lifecycle::log_cleaner) has the rules.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::batch::BufList;
use crate::cache::Cache;
use crate::dynamic_config::{ConfigResolver, StaticBrokerConfigs, split_list};
use crate::fetch::{Block, LoadError, load_batches, load_index};
use crate::lifecycle::compacted_object::LoadedInput;
use crate::lifecycle::compaction_planner::{CompactionInput, extents};
use crate::lifecycle::cost_budget::CostBudget;
use crate::lifecycle::extent_builder::LoadedBlock;
use crate::lifecycle::log_cleaner::{
    AbortedTransaction, CleaningError, CleaningPlan, CleaningPolicy, KeyMapping, KeyOffsetMap, LogFilter, LogRange,
    MAP_BYTES_DEFAULT, MappingStatus, PartitionLog, PassOptions, StoredRange, plan,
};
use crate::lifecycle::metrics::CleanerMetrics;
use crate::lifecycle::publisher::{ObjectPublisher, PublishError};
use crate::lifecycle::store_clock::StoreClock;
use crate::lifecycle::topic_configs::TopicConfigs;
use crate::metadata::{Cluster, Topic};
use crate::replica::{LocalShard, LocalShards};
use crate::runtime::spawn_blocking;
use crate::shard::{
    AbortedTxn, BatchPointer, CleaningProgress, CompleteCleaning, PartitionState, ShardEntry, ShardState,
};
use crate::types::{Partition, Timestamp, TopicId, with_causes};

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
    inflated_bytes_max: usize,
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
            inflated_bytes_max: usize::try_from(number("max.decompressed.message.bytes")).unwrap_or(0),
        })
    }
}

/// A partition that is due.
struct DuePartition {
    shard: Arc<LocalShard>,
    term: u64,
    partition: Arc<PartitionState>,
    plan: CleaningPlan,
    config: TopicCleaning,
}

#[derive(Debug, thiserror::Error)]
enum PassError {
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
}

impl PassError {
    fn backoffs(&self) -> u32 {
        if matches!(self, PassError::PointersChanged) { CHANGED_BACKOFFS } else { FAILED_BACKOFFS }
    }
}

/// Partitions whose cleaning has failed, and until when they are left out, so that they do not prevent the cleaning of
/// others.
type FailedPartitions = HashMap<Partition, Instant>;

impl LogCleaner {
    /// Cleans one partition at a time, the one with the highest share of dirty bytes first.
    pub async fn run(self) {
        let mut clock = StoreClock::default();
        let mut configs = TopicConfigs::new(self.cluster.clone(), self.static_configs.clone(), TopicCleaning::of);
        let mut failed = FailedPartitions::new();
        loop {
            failed.retain(|_, until| Instant::now() < *until);
            let now = clock.now_ms(self.publisher.store()).await.ok().flatten();
            let due = match now {
                Some(now) => self.find_due(configs.get(), now, &failed).await.map(|due| (due, now)),
                None => None,
            };
            let Some((due, now)) = due else {
                sleep(self.backoff).await;
                continue;
            };
            let partition = due.partition.id;
            self.publisher.set_in_cleaning(Some((due.shard.id, due.partition.slot)));
            let result = self.clean(due, now).await;
            self.publisher.set_in_cleaning(None);
            match result {
                Ok(()) => {
                    self.metrics.passes.fetch_add(1, Ordering::Relaxed);
                }
                Err(e) => {
                    self.metrics.failed_passes.fetch_add(1, Ordering::Relaxed);
                    warn!(?partition, error = with_causes(&e), "log cleaning failed, retrying later");
                    failed.insert(partition, Instant::now() + self.backoff * e.backoffs());
                    sleep(self.backoff).await;
                }
            }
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
                dirtiest = Some(DuePartition { shard, term: leadership.term, partition, plan, config });
            }
        }
        dirtiest
    }

    /// One pass over a partition.
    async fn clean(&self, due: DuePartition, now: Timestamp) -> Result<(), PassError> {
        let DuePartition { shard, term, partition, plan, config } = due;
        let options = PassOptions {
            now,
            delete_retention_ms: config.delete_retention_ms,
            inflated_bytes_max: config.inflated_bytes_max,
        };
        let extents = extents(&partition);
        let mut filter = self.map_keys(&partition, &extents, &plan, options).await?;
        let end = filter.end();
        let mut progress = CleaningProgress { first_dirty: end, next_delete_horizon: None };
        let mut cleaned = CleanedExtents::default();
        for extent in extents.iter().take_while(|extent| extent.base_offset < end) {
            let (bytes, aborted) = self.load_extent(&partition, extent).await?;
            let (bytes_before, range, has_aborted) = (bytes.clone(), *extent, !aborted.is_empty());
            let filtered = spawn_blocking(move || {
                let mut out = BufList::new();
                let stats = filter.filter(&stored_range(&range, &bytes, &aborted), &mut out);
                (filter, stats, join(out))
            });
            let (returned, stats, remaining) = filtered.await.map_err(|_| PassError::Task)?;
            filter = returned;
            let stats = stats?;
            self.metrics.bytes_read.fetch_add(stats.bytes_read, Ordering::Relaxed);
            self.metrics.bytes_retained.fetch_add(stats.bytes_retained, Ordering::Relaxed);
            let horizons = progress.next_delete_horizon.into_iter().chain(stats.next_delete_horizon);
            progress.next_delete_horizon = horizons.min();
            // The index must not contain an aborted transaction longer than the log contains its marker.
            if remaining == bytes_before && !has_aborted {
                self.publish(&shard, term, &partition, std::mem::take(&mut cleaned)).await?;
                continue;
            }
            cleaned.push(extent, remaining);
            if cleaned.bytes >= self.object_bytes / 2 {
                self.publish(&shard, term, &partition, std::mem::take(&mut cleaned)).await?;
            }
        }
        self.publish(&shard, term, &partition, cleaned).await?;
        let entry = ShardEntry::CompleteCleaning(CompleteCleaning { term, slot: partition.slot, progress });
        self.publisher.propose(shard.id, entry).await?;
        debug!(partition = ?partition.id, first_dirty = end.0, "partition cleaned");
        Ok(())
    }

    /// Reads the keys of the dirty extents.
    async fn map_keys(
        &self,
        partition: &PartitionState,
        extents: &[BatchPointer],
        plan: &CleaningPlan,
        options: PassOptions,
    ) -> Result<LogFilter, PassError> {
        let map = KeyOffsetMap::for_plan(plan, MAP_BYTES_DEFAULT, rand::random());
        let mut mapping = KeyMapping::new(plan, options, map);
        let is_dirty = |extent: &&BatchPointer| extent.last_offset >= plan.first_dirty && extent.base_offset < plan.end;
        for extent in extents.iter().filter(is_dirty) {
            let (bytes, aborted) = self.load_extent(partition, extent).await?;
            let range = *extent;
            let mapped = spawn_blocking(move || {
                let status = mapping.add(&stored_range(&range, &bytes, &aborted));
                (mapping, status)
            });
            let (returned, status) = mapped.await.map_err(|_| PassError::Task)?;
            mapping = returned;
            if status? == MappingStatus::Complete {
                break;
            }
        }
        Ok(mapping.into_filter())
    }

    /// All batches of an extent, and the aborted transactions with records in it.
    async fn load_extent(
        &self,
        partition: &PartitionState,
        extent: &BatchPointer,
    ) -> Result<(Bytes, Vec<AbortedTransaction>), PassError> {
        self.budget.spend_on_read(extent);
        let load = async {
            let index = load_index(&self.catch_up_cache, extent).await?;
            let mut bytes = BytesMut::with_capacity(extent.len as usize);
            for block in index.blocks {
                bytes.extend(load_batches(&self.catch_up_cache, &block).await?.into_chunks());
            }
            self.publisher.object_access.add_read(partition.id.topic, &[*extent], extent.len);
            let of_state = partition.transactions.aborted_between(extent.base_offset, extent.last_offset + 1);
            let aborted = index.aborted.into_iter().chain(of_state).map(AbortedTransaction::from);
            Ok((bytes.freeze(), aborted.collect()))
        };
        load.await.map_err(PassError::Load)
    }

    /// Writes cleaned extents as one new extent, which replaces them.
    async fn publish(
        &self,
        shard: &LocalShard,
        term: u64,
        partition: &PartitionState,
        cleaned: CleanedExtents,
    ) -> Result<(), PassError> {
        if cleaned.extents.is_empty() {
            return Ok(());
        }
        let input = CompactionInput { slot: partition.slot, pointers: cleaned.extents };
        // The filter has removed the records of aborted transactions.
        let loaded = vec![LoadedInput { partition: partition.id, input, blocks: cleaned.blocks, aborted: Vec::new() }];
        self.budget.spend_on_put();
        let published = self.publisher.publish(shard.id, term, cleaned.level, loaded).await?;
        if published.replaced == 1 { Ok(()) } else { Err(PassError::PointersChanged) }
    }
}

/// Adjacent extents after cleaning.
#[derive(Default)]
struct CleanedExtents {
    extents: Vec<BatchPointer>,
    /// The remaining batches of each extent.
    blocks: Vec<LoadedBlock>,
    bytes: u64,
    /// The highest level of the extents.
    level: u8,
}

impl CleanedExtents {
    fn push(&mut self, extent: &BatchPointer, remaining: Bytes) {
        self.bytes += remaining.len() as u64;
        self.level = self.level.max(extent.level);
        self.extents.push(*extent);
        self.blocks.push(LoadedBlock { block: Block::of_batches(*extent), bytes: remaining.into() });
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

impl From<AbortedTxn> for AbortedTransaction {
    fn from(AbortedTxn { producer_id, first_offset, last_offset }: AbortedTxn) -> AbortedTransaction {
        AbortedTransaction { first_offset, marker_offset: last_offset, producer_id }
    }
}

fn stored_range<'a>(extent: &BatchPointer, bytes: &'a Bytes, aborted: &'a [AbortedTransaction]) -> StoredRange<'a> {
    StoredRange { bytes, first_offset: extent.base_offset, next_offset: extent.last_offset + 1, aborted }
}

fn join(out: BufList) -> Bytes {
    let mut joined = BytesMut::with_capacity(out.len());
    out.into_chunks().iter().for_each(|chunk| joined.extend_from_slice(chunk));
    joined.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::{
        BatchMetadata, BrokerFence, CreatePartitions, Extent, ObjectAppend, PartitionBatches, ReplacePointers, Slot,
    };
    use crate::types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind, Offset};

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
        let config = TopicCleaning { policy, delete_retention_ms: 0, inflated_bytes_max: 1 << 20 };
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
