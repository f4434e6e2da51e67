//! Linearizable reads of the offsets of copies.

use std::sync::Arc;

use anyhow::anyhow;
use milepost_cluster::cache::Cache;
use milepost_cluster::metadata::Topic;
use milepost_cluster::replica::{QueryKind, QueryResponse, ReplicaReader};
use milepost_records::fetch::{PartitionLocation, PartitionLookup, look_up_partitions};
use milepost_types::{LeaderEpoch, Offset, Partition, ShardId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LocalOffsets {
    pub log_start: Offset,
    pub last_stable: Offset,
    pub end: Offset,
    /// Of the last batch. `None` if there is none.
    pub last_epoch: Option<LeaderEpoch>,
}

/// Reads the offsets and batches of local partitions.
pub(super) struct LocalLogs {
    pub replicas: Arc<ReplicaReader>,
    pub cache: Arc<Cache>,
}

impl LocalLogs {
    /// For each partition, with its shard and the base of its leader epochs.
    pub(super) async fn local_offsets(
        &self,
        partitions: impl Iterator<Item = (Partition, ShardId, LeaderEpoch)>,
    ) -> Vec<anyhow::Result<LocalOffsets>> {
        let partitions: Vec<_> = partitions.collect();
        let lookups = partitions.iter().flat_map(|&(partition, shard, epoch_base)| {
            // All copied batches have lower epochs. One query returns the last of them with its end.
            let end = QueryKind::EpochEnd(LeaderEpoch(epoch_base.0.max(1) - 1));
            [QueryKind::EarliestOffset, QueryKind::LatestOffset, end].map(|kind| PartitionLookup {
                location: Ok(PartitionLocation { partition, shard }),
                client_epoch: LeaderEpoch(-1),
                read_committed: true,
                kind: Some(kind),
            })
        });
        let responses = look_up_partitions(&self.replicas, &lookups.collect::<Vec<_>>()).await;
        let offsets = partitions.iter().zip(responses.chunks(3)).map(|((_, shard, epoch_base), responses)| {
            let found = |position: usize| match responses[position] {
                Ok(QueryResponse::Offset { epoch, offset }) if offset >= Offset(0) => Ok((epoch, offset)),
                _ => Err(anyhow!("local shard {shard} does not respond")),
            };
            let (epoch, end) = found(2)?;
            let log_start = found(0)?.1;
            let last_epoch = Some(epoch).filter(|epoch| (0..epoch_base.0 - 1).contains(&epoch.0) && log_start < end);
            Ok(LocalOffsets { log_start, last_stable: found(1)?.1, end, last_epoch })
        });
        offsets.collect()
    }

    /// For the live partitions of each topic. All their batches must have leader epochs below `epoch_base`.
    pub(super) async fn offsets_of_topics(&self, topics: &[&Topic]) -> Vec<anyhow::Result<Vec<LocalOffsets>>> {
        let partitions = topics.iter().flat_map(|topic| {
            let shards = (0..).zip(topic.live_placement());
            shards.map(|(index, shard)| (Partition { topic: topic.id, index }, *shard, topic.epoch_base))
        });
        let partitions: Vec<_> = partitions.collect();
        let mut offsets = self.local_offsets(partitions.into_iter()).await.into_iter();
        let mut take = |count| offsets.by_ref().take(count).collect::<Vec<_>>().into_iter().collect();
        topics.iter().map(|topic| take(topic.live_placement().len())).collect()
    }

    /// The high watermarks of any topic. `None` while a transaction is open.
    pub(super) async fn stable_ends(&self, topic: &Topic) -> anyhow::Result<Option<Vec<Offset>>> {
        let mut ends = Vec::new();
        for read_committed in [true, false] {
            let lookups = (0..).zip(topic.live_placement()).map(|(index, &shard)| PartitionLookup {
                location: Ok(PartitionLocation { partition: Partition { topic: topic.id, index }, shard }),
                client_epoch: LeaderEpoch(-1),
                read_committed,
                kind: Some(QueryKind::LatestOffset),
            });
            let lookups: Vec<_> = lookups.collect();
            let offsets = look_up_partitions(&self.replicas, &lookups).await.into_iter().map(|found| match found {
                Ok(QueryResponse::Offset { offset, .. }) => Ok(offset),
                _ => Err(anyhow!("a local shard does not respond")),
            });
            ends.push(offsets.collect::<anyhow::Result<Vec<Offset>>>()?);
        }
        Ok(ends.pop().filter(|high_watermarks| *high_watermarks == ends[0]))
    }
}
