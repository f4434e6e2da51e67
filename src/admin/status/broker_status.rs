//! The status that a broker reports of itself, and of the partitions of one topic.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milepost_base::rpc::RpcResponse;
use milepost_cluster::cache;
use milepost_cluster::metadata::{Cluster, Quorum};
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_raft::{NodeId, RaftGroup, StateMachine};
use milepost_records::lifecycle::LifecycleMetrics;
use milepost_shard::PartitionState;
use milepost_types::{BrokerId, Offset, ShardId, TopicId};
use serde::{Deserialize, Serialize};

use crate::status::encode_response;

/// A Raft leader keeps its role when it loses its majority, but can commit nothing. After this time it is not reported
/// as the leader.
const MAJORITY_SILENCE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerStatus {
    pub broker: BrokerId,
    /// GET requests to the object store since the start, and their response bytes.
    pub store_gets: u64,
    pub store_get_bytes: u64,
    /// Including the root shard.
    pub shards: Vec<ShardStatus>,
    /// `None` until the garbage collection of this broker has found objects.
    pub store: Option<StoreUsage>,
}

/// The objects of all topics after a garbage collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreUsage {
    pub bytes: u64,
    /// They wait for deletion, or share an object with live records.
    pub unreferenced_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    pub shard: ShardId,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Readers may use this replica.
    pub can_serve_reads: bool,
    /// The members, if this broker leads the shard and a majority responds.
    pub quorum: Option<Quorum>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStatus {
    pub partition: i32,
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub pointers: u64,
    /// Number of distinct objects with data of the partition. They also contain other partitions.
    pub objects: u64,
    /// Number of pointers by level. Level 0 points into write-ahead objects, the others are extents of compacted ones.
    pub levels: Vec<u64>,
    pub bytes: u64,
}

/// Handles [`BROKER_STATUS`](milepost_base::rpc::BROKER_STATUS).
pub fn handle_broker_status(
    cluster: &Cluster,
    shards: &LocalShards,
    cache: Option<&cache::CacheMetrics>,
    lifecycle: &LifecycleMetrics,
) -> RpcResponse {
    let node = cluster.node_id();
    let root = ShardStatus { can_serve_reads: true, ..group_status(node, cluster.root()) };
    let open = shards.all().into_iter();
    let mut all: Vec<ShardStatus> = open
        .map(|shard| ShardStatus { can_serve_reads: shard.can_serve_reads(), ..group_status(node, &shard.group) })
        .chain([root])
        .collect();
    all.sort_by_key(|status| status.shard);
    let bytes = lifecycle.garbage_collection.bytes_kept.load(Relaxed);
    let unreferenced_bytes = lifecycle.garbage_collection.bytes_unreferenced.load(Relaxed);
    let status = BrokerStatus {
        broker: cluster.broker_id(),
        store_gets: cache.map_or(0, |metrics| metrics.gets.get()),
        store_get_bytes: cache.map_or(0, |metrics| metrics.get_bytes.get()),
        shards: all,
        store: (bytes > 0).then_some(StoreUsage { bytes, unreferenced_bytes }),
    };
    encode_response(&status)
}

fn group_status<S: StateMachine>(node: NodeId, group: &RaftGroup<S>) -> ShardStatus {
    let has_majority = group.last_contact().is_some_and(|at| at.elapsed() <= MAJORITY_SILENCE_MAX);
    let is_leader = group.leadership().borrow().is_ready && has_majority;
    let quorum = group.progress().filter(|_| is_leader).map(|progress| Quorum::new(node, progress));
    ShardStatus { shard: group.id(), applied: group.applied().borrow().index, can_serve_reads: false, quorum }
}

/// Handles [`TOPIC_STATUS`](milepost_base::rpc::TOPIC_STATUS): returns the topic's partitions in a shard, from this replica.
pub(super) fn handle_topic_status(shard: &LocalShard, topic: &[u8]) -> RpcResponse {
    let Ok(topic) = topic.try_into().map(TopicId::from_bytes) else {
        return RpcResponse::Rejected("a topic id has 16 bytes".into());
    };
    // Count outside of the lock, which would block apply.
    let (_, state) = shard.replica().applied();
    let partitions = state.partitions().filter(|partition| partition.id.topic == topic);
    let status: Vec<PartitionStatus> = partitions.map(|partition| partition_status(partition)).collect();
    encode_response(&status)
}

fn partition_status(partition: &PartitionState) -> PartitionStatus {
    let mut levels = Vec::new();
    for pointer in partition.pointers.iter() {
        let level = usize::from(pointer.level);
        levels.resize(levels.len().max(level + 1), 0);
        levels[level] += 1;
    }
    let objects: HashSet<_> = partition.pointers.iter().filter(|p| p.control.is_none()).map(|p| p.object).collect();
    PartitionStatus {
        partition: partition.id.index,
        log_start_offset: partition.log_start_offset,
        high_watermark: partition.high_watermark,
        pointers: partition.pointers.len() as u64,
        objects: objects.len() as u64,
        levels,
        bytes: partition.pointers.stored_bytes(),
    }
}
