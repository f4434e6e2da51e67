//! Checks that background work ends after the faults and the producers have ended.
//!
//! | rule | statement |
//! |---|---|
//! | P1 | the voters of each shard are in as many zones as possible, unless an operator has chosen them |
//! | P2 | all objects are settled, and all transactions have ended |
//! | P3 | expired records are gone |
//! | P4 | no pointer into a write-ahead object remains |
//! | P5 | the compacted topic is clean |
//! | P6 | the store has no records without a reference |
//! | P7 | no extent follows bytes of its object that have no reference |
//! | P8 | all journals are empty, except for `.longer` files |

use std::collections::{BTreeSet, HashSet};

use milepost_cluster::metadata::Cluster;
use milepost_shard::{BatchPointer, PartitionState, ShardState};
use milepost_types::ROOT_SHARD;

use crate::cluster::{EXPIRING_TOPIC, SimulatedCluster};
use crate::{compacted, journals};

/// Describes the work that remains. `states` has the newest state of each shard.
pub fn unfinished_work<'a>(cluster: &SimulatedCluster, states: impl Iterator<Item = &'a ShardState>) -> Vec<String> {
    let Some(metadata) = cluster.newest_metadata().filter(|_| cluster.has_recovered()) else {
        return vec![format!("a broker is down or a shard is moving: {:?}", cluster.describe())];
    };
    let view = metadata.view();
    let mut work = shards_in_few_zones(&metadata);
    let mut garbage = cluster.store.record_objects();
    for state in states {
        for partition in state.partitions() {
            let topic = view.topic(partition.id.topic).map_or("a deleted topic", |topic| &topic.name);
            let remaining = work_in_partition(topic, state, partition);
            work.extend(remaining.map(|remaining| format!("{remaining} in slot {} of {topic}", partition.slot.0)));
        }
        work.extend(unerased_extent(state).map(|extent| format!("P7: deleted bytes are before {extent:?}")));
        state.referenced_objects(|object| {
            garbage.remove(&object);
        });
    }
    work.extend(garbage.first().map(|first| format!("P6: {} objects are garbage, such as {first:?}", garbage.len())));
    for broker in cluster.broker_ids() {
        let segments = journals::files(cluster, broker).into_keys();
        work.extend(segments.map(|segment| format!("P8: the journal of broker {broker} has {segment:?}")));
    }
    work
}

fn unerased_extent(state: &ShardState) -> Option<BatchPointer> {
    let extents = || state.partitions().flat_map(|partition| partition.pointers.iter()).filter(|p| p.level > 0);
    let ends: HashSet<_> = extents().map(|extent| (extent.object, extent.byte_range().end())).collect();
    extents().find(|extent| extent.start > 0 && !ends.contains(&(extent.object, extent.start)))
}

pub fn shards_in_few_zones(metadata: &Cluster) -> Vec<String> {
    let view = metadata.view();
    let all_zones: BTreeSet<&String> = view.brokers().map(|broker| &broker.zone).collect();
    let automatic = view.shards().filter(|shard| !shard.moved_by_operator);
    let root = (ROOT_SHARD, Vec::from_iter(metadata.root().voters()));
    let shards = automatic.map(|shard| (shard.id, shard.voters.clone())).chain([root]);
    let in_few_zones = shards.filter_map(|(shard, voters)| {
        let zones: Vec<&String> = voters.iter().filter_map(|node| Some(&view.broker_by_node(*node)?.zone)).collect();
        let is_spread = BTreeSet::from_iter(&zones).len() == all_zones.len().min(voters.len());
        (!is_spread).then(|| format!("P1: the voters of shard {shard} are in {zones:?}"))
    });
    in_few_zones.collect()
}

/// The first rule that does not hold. The later ones depend on it.
fn work_in_partition(topic: &str, state: &ShardState, partition: &PartitionState) -> Option<String> {
    // Markers have no object. They are compacted together with later records.
    let stored = || partition.pointers.iter().filter(|pointer| pointer.control.is_none());
    if let Some(pointer) = stored().find(|pointer| !state.is_settled(pointer)) {
        return Some(format!("P2: an object of broker {} is not settled", pointer.object.broker));
    }
    if let Some(offset) = partition.transactions.first_open() {
        return Some(format!("P2: the transaction at offset {offset} is open"));
    }
    if topic == EXPIRING_TOPIC && (partition.log_start_offset < partition.high_watermark || stored().count() > 0) {
        return Some(format!("P3: records from offset {} on have not expired", partition.log_start_offset));
    }
    if let Some(pointer) = stored().find(|pointer| pointer.level == 0) {
        return Some(format!("P4: offset {} waits for compaction", pointer.base_offset));
    }
    // The last offset of a partition is never cleaned.
    let cleanable_end = (stored().last()?.last_offset.0 + 1).min(partition.high_watermark.0 - 1);
    let first_dirty = partition.cleaning.first_dirty.0;
    (topic == compacted::TOPIC && first_dirty < cleanable_end)
        .then(|| format!("P5: offsets {first_dirty} to {cleanable_end} wait for cleaning"))
}
