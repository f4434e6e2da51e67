//! Retention by time and size (Kafka: `retention.ms`, `retention.bytes`). Runs on the leader of each shard.
//!
//! Each topic is checked at its own interval, so the configs of one do not change when the records of another expire.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milepost_base::rpc::RpcResponse;
use milepost_base::runtime::spawn_blocking;
use milepost_base::simulated;
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigResolver, StaticBrokerConfigs};
use milepost_cluster::metadata::{Cluster, Topic};
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_shard::{BatchPointer, PartitionState, ShardEntry, ShardState, Slot, Writer};
use milepost_storage::ObjectStore;
use milepost_types::{FormatLevel, Offset, Partition, ShardId, Timestamp, TopicId};
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::commit::Sequencers;
use crate::lifecycle::future_times::limit_append_times;
use crate::lifecycle::metrics::RetentionMetrics;
use crate::lifecycle::retention_lookups::RetentionLookups;
use crate::lifecycle::store_clock::StoreClock;
use crate::lifecycle::stored_times::StoredTimes;
use crate::lifecycle::topic_configs::TopicConfigs;

/// The most partitions of one log entry.
pub const PARTITIONS_MAX: usize = 1024;

/// Kafka: `log.retention.check.interval.ms`.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(300);
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Records that arrive older than their retention time stay this long, so that consumers can read a backfill.
const STORED_TIME_MIN: Duration = Duration::from_secs(300);

/// The log start offset of a copy follows its source. A demoted topic keeps its records for the way back.
pub(super) const WITHOUT_RETENTION: &[Writer] = &[Writer::Mirror, Writer::Nobody];

/// The limits for everything that a partition stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionPolicy {
    pub time_ms: Option<Timestamp>,
    pub bytes: Option<u64>,
}

impl RetentionPolicy {
    /// `None` if the topic's `cleanup.policy` does not contain `delete`.
    pub fn of(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<RetentionPolicy> {
        let limit = |name: &str| Some(resolver.topic_number(&topic.configs, name)).filter(|limit| *limit >= 0);
        CleanupPolicy::of(&topic.configs, resolver).deletes.then(|| RetentionPolicy {
            time_ms: limit("retention.ms"),
            bytes: limit("retention.bytes").map(|bytes| bytes as u64),
        })
    }

    /// The new log start offset of a partition: after the oldest pointers that exceed a limit. `None` if there are none.
    ///
    /// Does not pass the last stable offset or a pointer that is not settled. Time expires no record from `recent_from` on.
    pub fn new_log_start(
        &self,
        state: &ShardState,
        partition: &PartitionState,
        now: Timestamp,
        recent_from: Offset,
    ) -> Option<Offset> {
        let expired_before = self.time_ms.map(|time| now.saturating_sub(time));
        let mut excess_bytes = self.excess_bytes(partition);
        let mut new_log_start = None;
        let pointers = partition.stable_pointers(partition.log_start_offset);
        for pointer in pointers.take_while(|pointer| state.is_settled(pointer)) {
            let is_too_old = pointer.last_offset < recent_from
                && expired_before.is_some_and(|before| pointer.max_timestamp < before);
            // As in Kafka, at least `retention.bytes` remain.
            let is_excess = excess_bytes > 0 && excess_bytes >= pointer.stored_bytes();
            excess_bytes = excess_bytes.saturating_sub(pointer.stored_bytes());
            let has_timestamp = pointer.max_timestamp >= 0;
            if is_excess || is_too_old && has_timestamp {
                new_log_start = Some(pointer.last_offset + 1);
            } else if has_timestamp || !is_too_old {
                break;
            }
            // Records without timestamps expire together with later ones, or by `RetentionLookups`.
        }
        new_log_start
    }

    fn time(&self) -> Duration {
        self.time_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms as u64))
    }

    /// A quarter of the retention time, so that no record stays much longer than that.
    fn check_interval(&self) -> Duration {
        (self.time() / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    /// The bytes above the limit. The pointer with the log start offset counts as a whole.
    pub(super) fn excess_bytes(&self, partition: &PartitionState) -> u64 {
        self.bytes.map_or(0, |limit| remaining_bytes(partition).saturating_sub(limit))
    }
}

/// The stored bytes from the log start offset on. Earlier pointers are only kept until their objects are settled.
fn remaining_bytes(partition: &PartitionState) -> u64 {
    let is_removed = |pointer: &BatchPointer| pointer.last_offset < partition.log_start_offset;
    let removed = partition.pointers.iter().take_while(is_removed).map(|pointer| pointer.stored_bytes());
    partition.pointers.stored_bytes().saturating_sub(removed.sum())
}

/// What a check applies to a partition.
pub(super) struct PartitionCheck {
    pub policy: RetentionPolicy,
    /// The records from here on have not been stored long enough to expire by time.
    pub recent_from: Offset,
}

pub(super) type PartitionChecks = HashMap<Partition, PartitionCheck>;

/// Checks the partitions of the shards that this broker leads, for ever.
pub async fn apply_retention(
    cluster: Cluster,
    shards: Arc<LocalShards>,
    sequencers: Arc<Sequencers>,
    store: Arc<dyn ObjectStore>,
    static_configs: StaticBrokerConfigs,
    metrics: Arc<RetentionMetrics>,
    mut lookups: RetentionLookups,
) {
    let mut clock = StoreClock::default();
    let mut configs =
        TopicConfigs::new(cluster.clone(), static_configs, RetentionPolicy::of).without(WITHOUT_RETENTION);
    let mut stored_times = StoredTimes::default();
    let started = Instant::now();
    let mut tick = Tick::default();
    loop {
        sleep(CHECK_INTERVAL_MIN).await;
        tick = Tick { previous: tick.current, current: started.elapsed() };
        let policies = configs.get();
        if tick.ends(CHECK_INTERVAL_MAX) {
            // Each topic has had a check since the last time.
            lookups.remove_unused();
            stored_times.retain(|partition| policies.contains_key(&partition.topic));
        } else if !policies.values().any(|policy| tick.ends(policy.check_interval())) {
            continue;
        }
        let checks = Arc::new(due_checks(&shards, &policies, tick, &mut stored_times).await);
        match clock.now_ms(&*store).await {
            Ok(Some(now)) => {
                for shard in shards.all() {
                    check_shard(&shard, &sequencers, &checks, now, &metrics).await;
                    if cluster.format_level() >= FormatLevel::THIRD {
                        limit_append_times(&shard, &sequencers, now).await;
                    }
                    if cluster.format_level() >= FormatLevel::FOURTH {
                        expire_tombstones(&shard, &sequencers).await;
                    }
                }
                for (shard, expired) in lookups.find_expired(&shards, &checks, now).await {
                    // A retention may have been raised during the lookups.
                    if Arc::ptr_eq(&policies, &configs.get()) {
                        advance_log_starts(shard, &expired, &sequencers, &metrics).await;
                    }
                }
            }
            Ok(None) => {}
            Err(e) => debug!(error = %e, "no time from the object store; retention waits for the next check"),
        }
    }
}

/// The time between two iterations of the task, counted from its start.
#[derive(Clone, Copy, Default)]
struct Tick {
    previous: Duration,
    current: Duration,
}

impl Tick {
    /// Whether it contains a multiple of the interval. So topics with equal intervals share their checks.
    fn ends(self, interval: Duration) -> bool {
        self.previous.as_millis() / interval.as_millis() < self.current.as_millis() / interval.as_millis()
    }
}

/// The partitions on this broker whose topics are due, also those of followers.
async fn due_checks(
    shards: &LocalShards,
    policies: &Arc<RetentionPolicies>,
    tick: Tick,
    stored_times: &mut StoredTimes,
) -> PartitionChecks {
    let states = Vec::from_iter(shards.all().iter().map(|shard| shard.replica().read(ShardState::clone)));
    let now = Instant::now();
    let policies = policies.clone();
    let mut times = std::mem::take(stored_times);
    let sampling = spawn_blocking(move || {
        let check = |partition: &Arc<PartitionState>| {
            let policy = *policies.get(&partition.id.topic).filter(|policy| tick.ends(policy.check_interval()))?;
            let age = policy.time().min(STORED_TIME_MIN);
            let recent_from = times.sample(partition.id, partition.high_watermark, now, age);
            Some((partition.id, PartitionCheck { policy, recent_from }))
        };
        let checks: PartitionChecks = states.iter().flat_map(ShardState::partitions).filter_map(check).collect();
        (checks, times)
    });
    let (checks, times) = sampling.await.unwrap_or_default();
    *stored_times = times;
    checks
}

/// Those of `__consumer_offsets`. A failed entry is repeated by the next check.
async fn expire_tombstones(shard: &LocalShard, sequencers: &Sequencers) {
    let is_leader = shard.group.leadership().borrow().is_ready;
    if is_leader && shard.replica().read(|state| state.groups().has_unlimited_tombstones()) {
        let _ = sequencers.propose(shard.id, ShardEntry::LimitTombstones.encode()).await;
    }
}

/// The policies of all topics whose records expire.
pub(super) type RetentionPolicies = HashMap<TopicId, RetentionPolicy>;

/// Advances the log start offsets of a shard's partitions, if this broker leads it. A failed entry is repeated by the
/// next check.
async fn check_shard(
    shard: &LocalShard,
    sequencers: &Sequencers,
    checks: &Arc<PartitionChecks>,
    now: Timestamp,
    metrics: &RetentionMetrics,
) {
    if !shard.group.leadership().borrow().is_ready {
        return;
    }
    let state = shard.replica().read(ShardState::clone);
    let checks = checks.clone();
    let find_expired = move || {
        let new_log_start = |partition: &Arc<PartitionState>| {
            let PartitionCheck { policy, recent_from } = checks.get(&partition.id)?;
            Some((partition.slot, policy.new_log_start(&state, partition, now, *recent_from)?))
        };
        state.partitions().filter_map(new_log_start).collect::<Vec<(Slot, Offset)>>()
    };
    let Ok(expired) = spawn_blocking(find_expired).await else { return };
    advance_log_starts(shard.id, &expired, sequencers, metrics).await;
}

async fn advance_log_starts(
    shard: ShardId,
    expired: &[(Slot, Offset)],
    sequencers: &Sequencers,
    metrics: &RetentionMetrics,
) {
    for log_start_offsets in expired.chunks(simulated::limit("retention_partitions", PARTITIONS_MAX, 1..=3)) {
        let entry = ShardEntry::AdvanceLogStart { log_start_offsets: log_start_offsets.to_vec() };
        let response = sequencers.propose(shard, entry.encode()).await;
        let counter =
            if matches!(response, Ok(RpcResponse::Done(_))) { &metrics.entries } else { &metrics.failed_entries };
        counter.fetch_add(1, Ordering::Relaxed);
        debug!(shard = shard.0, partitions = log_start_offsets.len(), ?response, "expired records removed");
    }
}

#[cfg(test)]
mod tests {
    use milepost_shard::{BatchMetadata, BrokerFence, CreatePartitions, ObjectAppend, PartitionBatches};
    use milepost_types::{BrokerEpoch, BrokerId, ObjectId};

    use super::*;

    /// One partition with a record per object, at the timestamps 100, 200, ... and 10 B each.
    fn state(records: u64, settled: u64) -> ShardState {
        state_of(&(1..=records as i64).map(|record| 100 * record).collect::<Vec<_>>(), settled)
    }

    fn state_of(timestamps: &[i64], settled: u64) -> ShardState {
        let mut state = ShardState::default();
        let mut apply = |entry: ShardEntry| drop(state.apply(1, &entry.encode()).unwrap());
        apply(ShardEntry::CreatePartitions(CreatePartitions { partitions: vec![0], ..CreatePartitions::default() }));
        for (sequence, max_timestamp) in (1..).zip(timestamps.iter().copied()) {
            let object = ObjectId { epoch: BrokerEpoch(1), sequence, ..ObjectId::default() };
            let batch = BatchMetadata { len: 10, offset_count: 1, max_timestamp, sequence: None };
            let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
            let append = ObjectAppend { object, previous_sequence: sequence - 1, parts };
            apply(ShardEntry::Append { append_time: 0, append });
        }
        let fence = BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(1), sequence: settled + 1 };
        apply(ShardEntry::FenceBrokers(vec![fence]));
        state
    }

    fn log_start(state: &ShardState, time_ms: Option<i64>, bytes: Option<u64>, now: i64) -> Option<i64> {
        let policy = RetentionPolicy { time_ms, bytes };
        policy
            .new_log_start(state, state.partition_in_slot(Slot(0)).unwrap(), now, Offset(i64::MAX))
            .map(|offset| offset.0)
    }

    #[test]
    fn records_older_than_the_retention_time_expire() {
        let state = state(5, 5);
        assert_eq!(log_start(&state, Some(100), None, 300), Some(1));
        assert_eq!(log_start(&state, Some(100), None, 200), None);
        assert_eq!(log_start(&state, Some(0), None, 10_000), Some(5), "an idle partition becomes empty");
        assert_eq!(log_start(&state, None, None, i64::MAX), None);
    }

    #[test]
    fn at_least_the_retention_bytes_remain() {
        let state = state(5, 5);
        let remaining = |bytes| 50 - 10 * log_start(&state, None, Some(bytes), 0).unwrap_or(0);
        assert_eq!([0, 9, 10, 11, 20, 49, 50, 1000].map(remaining), [0, 10, 10, 20, 20, 50, 50, 50]);
    }

    #[test]
    fn records_that_are_not_settled_stay() {
        assert_eq!(log_start(&state(5, 2), Some(0), None, 10_000), Some(2));
        assert_eq!(log_start(&state(5, 2), None, Some(0), 0), Some(2));
        assert_eq!(log_start(&state(5, 0), Some(0), Some(0), 10_000), None);
    }

    #[test]
    fn deleted_records_do_not_count_for_the_retention_bytes() {
        let mut state = state(5, 0);
        let entry = ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(2))] };
        state.apply(1, &entry.encode()).unwrap();
        assert_eq!(state.pointer_count(), 5, "their objects are not settled");
        // The objects of the remaining records are settled, but not that of the first one.
        let partition = state.partition_in_slot(Slot(0)).unwrap();
        assert_eq!(remaining_bytes(partition), 30);
    }

    /// Kafka uses the time when their segment was written.
    #[test]
    fn records_without_timestamps_expire_with_later_ones() {
        let policy = RetentionPolicy { time_ms: Some(100), bytes: None };
        let log_start = |timestamps: &[i64]| {
            let state = state_of(timestamps, timestamps.len() as u64);
            policy
                .new_log_start(&state, state.partition_in_slot(Slot(0)).unwrap(), 1_000, Offset(i64::MAX))
                .map(|offset| offset.0)
        };
        assert_eq!(log_start(&[-1, -1]), None);
        assert_eq!(log_start(&[-1, 200, -1]), Some(2));
        assert_eq!(log_start(&[-1, 950, 200]), None);
    }

    #[test]
    fn recent_records_expire_only_by_size() {
        let state = state(5, 5);
        let log_start = |bytes, recent_from| {
            let partition = state.partition_in_slot(Slot(0)).unwrap();
            RetentionPolicy { time_ms: Some(0), bytes }.new_log_start(&state, partition, 10_000, Offset(recent_from))
        };
        assert_eq!(log_start(None, 0), None);
        assert_eq!(log_start(None, 2), Some(Offset(2)));
        assert_eq!(log_start(Some(10), 2), Some(Offset(4)));
    }

    #[test]
    fn a_topic_is_checked_four_times_in_its_retention_time_within_limits() {
        let checks_in_an_hour = |time_ms| {
            let interval = RetentionPolicy { time_ms, bytes: None }.check_interval();
            let tick = |end: u64| Tick { previous: Duration::from_secs(end - 1), current: Duration::from_secs(end) };
            (1..=3600).filter(|end| tick(*end).ends(interval)).count()
        };
        assert_eq!([Some(0), Some(60_000), Some(604_800_000), None].map(checks_in_an_hour), [3600, 240, 12, 12]);
    }
}
