//! Selects the partitions of a shard that the log cleaner takes next. Pure.

use std::collections::HashMap;
use std::sync::Arc;

use milepost_base::simulated::limit;
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigResolver};
use milepost_cluster::metadata::Topic;
use milepost_shard::{BatchPointer, PartitionState, ShardState};
use milepost_types::{Partition, Timestamp, TopicId};
use tokio::time::Instant;

use crate::lifecycle::cleaner::{INFLATED_BYTES_MAX, earlier_limit};
use crate::lifecycle::compacted_object::serving_order;
use crate::lifecycle::log_cleaner::{CleaningPlan, CleaningPolicy, LogRange, PartitionLog, PassOptions, plan};
use crate::lifecycle::merge_planner::{RetentionClass, extent_time_max, extents};
use crate::lifecycle::retention::RetentionPolicy;

/// Dirty bytes are worth a pass at any time if they are this part of the bytes of a group.
const DIRTY_FRACTION: u64 = 8;
const GROUP_PARTITIONS_MAX: usize = 1024;

/// The configs of a topic with `cleanup.policy=compact`.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopicCleaning {
    class: RetentionClass,
    policy: CleaningPolicy,
    delete_retention_ms: i64,
    pub extent_time_max: Timestamp,
    /// A lowered `max.decompressed.message.bytes`. Passes of release 0.1.0 skipped larger batches.
    pub earlier_limit: Option<usize>,
}

impl TopicCleaning {
    pub fn pass_options(&self, now: Timestamp) -> PassOptions {
        PassOptions { now, delete_retention_ms: self.delete_retention_ms, inflated_bytes_max: INFLATED_BYTES_MAX }
    }

    pub fn of(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<TopicCleaning> {
        let value = |name: &str| resolver.topic_value(&topic.configs, name).trim();
        let number = |name: &str| resolver.topic_number(&topic.configs, name);
        CleanupPolicy::of(&topic.configs, resolver).compacts.then(|| TopicCleaning {
            class: RetentionClass::of(RetentionPolicy::of(topic, resolver).as_ref()),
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

#[derive(Clone, Default)]
pub(super) struct Pauses {
    /// Until when these are left out, so that they do not prevent the cleaning of others.
    pub failed: HashMap<Partition, Instant>,
    /// Those with a recent pass, and its time.
    pub cleaned: HashMap<Partition, Instant>,
}

pub(super) struct DuePartition {
    pub partition: Arc<PartitionState>,
    pub plan: CleaningPlan,
    pub config: TopicCleaning,
    /// Of all its extents.
    pub bytes: u64,
    /// It is due by time, whatever its dirty ratio is.
    is_overdue: bool,
}

/// The partition with the highest share of dirty bytes, then other due ones of its retention class, up to `bytes_max`.
/// While the shard has few dirty bytes, a partition with a recent pass only joins others.
pub(super) fn next_group(
    state: &ShardState,
    configs: &HashMap<TopicId, TopicCleaning>,
    pauses: &Pauses,
    now: Timestamp,
    bytes_max: u64,
) -> Vec<DuePartition> {
    let partitions = state.partitions().filter(|partition| !pauses.failed.contains_key(&partition.id));
    let mut due: Vec<_> = partitions.filter_map(|p| plan_partition(p, configs.get(&p.id.topic)?, now)).collect();
    // Neighbours share their GETs.
    due.sort_unstable_by_key(|due| serving_order(due.partition.id));
    let dirty_bytes: f64 = due.iter().map(|due| due.bytes as f64 * due.plan.dirty_ratio).sum();
    let has_enough = dirty_bytes as u64 >= bytes_max / DIRTY_FRACTION;
    let is_ready = |due: &DuePartition| has_enough || due.is_overdue || !pauses.cleaned.contains_key(&due.partition.id);
    let candidates = due.iter().enumerate().filter(|(_, due)| is_ready(due));
    let Some((first, _)) = candidates.max_by(|(_, a), (_, b)| a.plan.dirty_ratio.total_cmp(&b.plan.dirty_ratio)) else {
        return Vec::new();
    };
    due.rotate_left(first);
    let (class, mut bytes_left) = (due[0].config.class, bytes_max.max(due[0].bytes));
    due.retain(|due| {
        let fits = due.config.class == class && due.bytes <= bytes_left;
        bytes_left -= if fits { due.bytes } else { 0 };
        fits
    });
    due.truncate(limit("cleaned_partitions", GROUP_PARTITIONS_MAX, 1..=3));
    due
}

fn plan_partition(partition: &Arc<PartitionState>, config: &TopicCleaning, now: Timestamp) -> Option<DuePartition> {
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
    Some(DuePartition {
        plan: plan(&log, &config.policy, now)?,
        is_overdue: plan(&log, &CleaningPolicy { dirty_ratio_min: 1.0, ..config.policy }, now).is_some(),
        partition: partition.clone(),
        config: *config,
        bytes: ranges.iter().map(|range| range.bytes).sum(),
    })
}

#[cfg(test)]
mod tests {
    use milepost_shard::{
        BatchMetadata, BrokerFence, CreatePartitions, Extent, ObjectAppend, PartitionBatches, ReplacePointers,
        ShardEntry,
    };
    use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind, Offset, Slot};

    use super::*;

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

    /// The size of the next group.
    fn group(pauses: &Pauses, bytes_max: u64, lag_max_ms: i64) -> usize {
        let config = TopicCleaning {
            class: RetentionClass::of(None),
            policy: CleaningPolicy { dirty_ratio_min: 0.5, lag_min_ms: 0, lag_max_ms },
            delete_retention_ms: 0,
            extent_time_max: i64::MAX,
            earlier_limit: None,
        };
        let group = next_group(&compacted_shard(), &[(TopicId::default(), config)].into(), pauses, 1000, bytes_max);
        assert!(group.iter().all(|due| (due.plan.first_dirty, due.plan.end) == (Offset(0), Offset(9))));
        group.len()
    }

    fn first_partitions(count: i32) -> HashMap<Partition, Instant> {
        (0..count).map(|index| (Partition { topic: TopicId::default(), index }, Instant::now())).collect()
    }

    #[test]
    fn partitions_whose_cleaning_has_failed_do_not_stop_others() {
        let pauses = |count| Pauses { failed: first_partitions(count), ..Pauses::default() };
        assert_eq!([0, 1, 2].map(|count| group(&pauses(count), 1000, i64::MAX)), [2, 1, 0]);
    }

    #[test]
    fn a_group_has_the_partitions_that_fit_and_at_least_one() {
        assert_eq!([0, 199, 200].map(|bytes_max| group(&Pauses::default(), bytes_max, i64::MAX)), [1, 1, 2]);
    }

    #[test]
    fn few_dirty_bytes_wait_after_a_pass_unless_they_are_overdue_or_can_join_others() {
        let pauses = |count| Pauses { cleaned: first_partitions(count), ..Pauses::default() };
        assert_eq!([1600, 1608].map(|bytes_max| group(&pauses(2), bytes_max, i64::MAX)), [2, 0]);
        assert_eq!([group(&pauses(2), 1608, 500), group(&pauses(1), 1608, i64::MAX)], [2, 2]);
    }
}
