//! The list of all topics, and its request [`SHARD_TOPICS`](milepost_base::rpc::SHARD_TOPICS).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::future::join_all;
use milepost_base::rpc;
use milepost_cluster::metadata::{Configs, Topic, is_internal};
use milepost_shard::ShardState;
use milepost_types::{Offset, ShardId, TopicId};
use serde::{Deserialize, Serialize};

use crate::status::{ClusterSnapshot, encode};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopicList {
    /// Ordered by name.
    pub topics: Vec<TopicSummary>,
    pub unavailable_shards: BTreeSet<ShardId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopicSummary {
    pub topic: String,
    pub id: String,
    pub internal: bool,
    pub partitions: i32,
    pub replication_factor: u16,
    /// Those that are set for the topic.
    pub configs: Configs,
    /// `None` if the shard of a partition has not responded.
    #[serde(flatten)]
    pub totals: Option<TopicTotals>,
    /// Only if they were requested. Ordered by partition; without those whose shard has not responded.
    #[serde(skip)]
    pub offsets: Vec<PartitionOffsets>,
}

/// Sums over partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicTotals {
    pub log_start_offsets: i64,
    pub high_watermarks: i64,
    /// In the object store.
    pub bytes: u64,
}

impl TopicTotals {
    /// Includes transaction markers, and records that log cleaning has removed.
    pub fn records(&self) -> i64 {
        self.high_watermarks.saturating_sub(self.log_start_offsets)
    }

    fn add(&mut self, other: TopicTotals) {
        self.log_start_offsets = self.log_start_offsets.saturating_add(other.log_start_offsets);
        self.high_watermarks = self.high_watermarks.saturating_add(other.high_watermarks);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// The encoded names are short, because a response has one of these for each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionOffsets {
    #[serde(rename = "p")]
    pub partition: i32,
    #[serde(rename = "s")]
    pub log_start_offset: Offset,
    #[serde(rename = "h")]
    pub high_watermark: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TopicsRequest {
    pub with_offsets: bool,
}

pub(super) type ShardTopics = BTreeMap<TopicId, (TopicTotals, Vec<PartitionOffsets>)>;

/// Handles a request.
pub(super) fn read_topics(state: &ShardState, request: TopicsRequest) -> ShardTopics {
    let mut topics = ShardTopics::new();
    for partition in state.partitions() {
        let log_start_offset = partition.log_start_offset;
        let high_watermark = partition.high_watermark;
        let (totals, offsets) = topics.entry(partition.id.topic).or_default();
        let bytes = partition.pointers.stored_bytes();
        totals.add(TopicTotals { log_start_offsets: log_start_offset.0, high_watermarks: high_watermark.0, bytes });
        if request.with_offsets {
            offsets.push(PartitionOffsets { partition: partition.id.index, log_start_offset, high_watermark });
        }
    }
    topics
}

/// All topics, including the internal ones. Sends one request to each shard. `with_offsets` fills
/// [`TopicSummary::offsets`].
pub async fn topic_list(snapshot: &ClusterSnapshot, with_offsets: bool) -> TopicList {
    let request = encode(&TopicsRequest { with_offsets });
    let shards: Vec<ShardId> =
        snapshot.root.shards().filter(|shard| shard.partition_count > 0).map(|shard| shard.id).collect();
    let requests: Vec<_> = shards.iter().map(|id| snapshot.call_shard(*id, rpc::SHARD_TOPICS, &request)).collect();
    let responses: Vec<Option<ShardTopics>> = join_all(requests).await;
    let mut unavailable_shards = BTreeSet::new();
    let mut merged: HashMap<TopicId, (TopicTotals, Vec<PartitionOffsets>)> = HashMap::new();
    for (shard, response) in shards.into_iter().zip(responses) {
        if response.is_none() {
            unavailable_shards.insert(shard);
        }
        for (id, (totals, offsets)) in response.into_iter().flatten() {
            let topic = merged.entry(id).or_default();
            topic.0.add(totals);
            topic.1.extend(offsets);
        }
    }
    let mut summary = |topic: &Topic| {
        let (totals, mut offsets) = merged.remove(&topic.id).unwrap_or_default();
        offsets.sort_unstable_by_key(|offsets| offsets.partition);
        let is_complete = !topic.live_placement().iter().any(|shard| unavailable_shards.contains(shard));
        TopicSummary {
            topic: topic.name.clone(),
            id: topic.id.to_string(),
            internal: is_internal(&topic.name),
            partitions: topic.live_partitions,
            replication_factor: topic.replication_factor,
            configs: topic.configs.clone(),
            totals: is_complete.then_some(totals),
            offsets,
        }
    };
    let mut topics: Vec<TopicSummary> = snapshot.root.live_topics().map(|topic| summary(topic)).collect();
    topics.sort_unstable_by(|a, b| a.topic.cmp(&b.topic));
    TopicList { topics, unavailable_shards }
}
