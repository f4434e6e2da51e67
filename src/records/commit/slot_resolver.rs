use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LeaderCandidates, LocalShard, LocalShards};
use milepost_shard::Slot;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Partition, PrunedMap, ShardId, TopicId};

use crate::commit::wire::with_shard;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SlotError {
    #[error("the partition is not in its shard")]
    UnknownPartition,
    #[error("the leader of the shard is not available")]
    Unavailable,
}

/// Finds the slots of partitions in their shards. Slots are never reused, so cached ones stay valid until the topic is
/// deleted.
pub struct SlotResolver {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    cached: RwLock<PrunedMap<Partition, Slot>>,
}

impl SlotResolver {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> Self {
        SlotResolver { cluster, shards, cached: RwLock::default() }
    }

    /// # Errors
    /// [`SlotError::Unavailable`] can be retried.
    pub async fn resolve(&self, shard: ShardId, partition: Partition) -> Result<Slot, SlotError> {
        if let Some(slot) = self.cached.read().expect("no writer panics").get(&partition) {
            return Ok(*slot);
        }
        let read_slot = |shard: Arc<LocalShard>| shard.replica().read(|state| Some(state.partition(&partition)?.slot));
        if let Some(slot) = self.shards.get(shard).and_then(read_slot) {
            self.cache([(partition, slot)]);
            return Ok(slot);
        }
        self.request_slots(shard, partition).await
    }

    /// Requests the slots of the whole topic from the leader. Needed if this broker has no replica of the shard, or one
    /// that is behind.
    async fn request_slots(&self, shard: ShardId, partition: Partition) -> Result<Slot, SlotError> {
        let body = with_shard(shard, partition.topic.as_bytes());
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        let response = leader.call(rpc::SLOTS, body, LOOKUP_TIMEOUT).await.map_err(|e| {
            tracing::debug!(shard = shard.0, error = %e, "slot lookup failed");
            SlotError::Unavailable
        })?;
        let slots = decode_slots(&response).map_err(|_| SlotError::Unavailable)?;
        self.cache(slots.iter().map(|(index, slot)| (Partition { topic: partition.topic, index: *index }, *slot)));
        let found = slots.iter().find(|(index, _)| *index == partition.index);
        found.map(|(_, slot)| *slot).ok_or(SlotError::UnknownPartition)
    }

    fn cache(&self, slots: impl IntoIterator<Item = (Partition, Slot)>) {
        let mut cached = self.cached.write().expect("no writer panics");
        let view = self.cluster.view();
        cached.prune_if_grown(|partition, _| view.topic(partition.topic).is_some());
        cached.extend(slots);
    }
}

/// Handles the request on the leader: returns the slots of all partitions of the topic in the shard.
pub fn handle_slots_request(shard: &LocalShard, topic: &[u8]) -> RpcResponse {
    let leadership = *shard.group.leadership().borrow();
    if !leadership.is_ready {
        return RpcResponse::NotLeader { leader: leadership.leader };
    }
    let Ok(topic) = topic.try_into().map(TopicId::from_bytes) else {
        return RpcResponse::Rejected("a topic id has sixteen bytes".into());
    };
    let slots: Vec<(i32, Slot)> = shard.replica().read(|state| {
        let partitions = state.partitions().filter(|partition| partition.id.topic == topic);
        partitions.map(|partition| (partition.id.index, partition.slot)).collect()
    });
    RpcResponse::Done(encode_slots(&slots))
}

/// The count, then the index and the slot of each partition.
pub(super) fn encode_slots(slots: &[(i32, Slot)]) -> Bytes {
    let mut out = BytesMut::new();
    varint::put(&mut out, slots.len() as u64);
    for (index, slot) in slots {
        varint::put(&mut out, *index as u64);
        varint::put(&mut out, (*slot).into());
    }
    out.freeze()
}

pub fn decode_slots(bytes: &[u8]) -> Result<Vec<(i32, Slot)>, MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    (0..r.count(2)?).map(|_| Ok((r.int()?, Slot(r.int()?)))).collect()
}
