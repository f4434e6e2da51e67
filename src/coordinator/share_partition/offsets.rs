//! Offsets of share groups: read and deleted through the leaders of the share partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::future::join_all;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShards;
use milepost_types::{LeaderEpoch, Offset, Partition, ROOT_SHARD, ShardId, TopicId};
use milepost_wire::protocol::ErrorCode;

use crate::share_partition::SharePartitionManager;
use crate::share_partition::leader_client::{error_from_code, send_to_leader};
use crate::share_partition::wire::{ShareLeaderResponse, ShareOperation, SharePartitionOffset};

/// The start offset of a partition in which the group has no state.
const NO_OFFSET: Offset = Offset(-1);

/// The offset of a partition in which the group has no state.
pub fn no_offset(partition: Partition) -> SharePartitionOffset {
    SharePartitionOffset { partition, start_offset: NO_OFFSET, leader_epoch: LeaderEpoch(0), error_code: 0 }
}

/// All shards that can have partitions.
fn partition_shards(cluster: &Cluster) -> Vec<ShardId> {
    cluster.view().shards().map(|shard| shard.id).filter(|shard| *shard != ROOT_SHARD).collect()
}

/// Deletes the group's delivery state in all partitions.
///
/// # Errors
/// The leader of a shard did not respond. Safe to retry.
pub async fn delete_share_group_state(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    group_id: &str,
) -> Result<(), ErrorCode> {
    let requests = partition_shards(cluster).into_iter().map(|shard| {
        send_to_leader(cluster, shards, shard, group_id, ShareOperation::DeleteOffsets { partitions: None })
    });
    for response in join_all(requests).await {
        let ShareLeaderResponse::ErrorCodes(codes) = response? else { return Err(ErrorCode::UnknownServerError) };
        // The state of a deleted partition is deleted too.
        let unknown_partition = ErrorCode::UnknownTopicOrPartition.code();
        if let Some(code) = codes.into_iter().find(|code| *code != 0 && *code != unknown_partition) {
            return Err(error_from_code(code));
        }
    }
    Ok(())
}

impl SharePartitionManager {
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.cluster.view().topic_by_name(name).filter(|topic| !topic.deleting).map(|topic| topic.id)
    }

    /// The offsets of all partitions in which the group has state.
    ///
    /// # Errors
    /// The leader of a shard did not respond. Safe to retry.
    pub async fn group_offsets(&self, group_id: &str) -> Result<Vec<SharePartitionOffset>, ErrorCode> {
        let requests = partition_shards(&self.cluster).into_iter().map(|shard| self.describe(shard, group_id, None));
        let offsets: Result<Vec<_>, _> = join_all(requests).await.into_iter().collect();
        Ok(offsets?.concat())
    }

    /// The offsets of these partitions, in the same order.
    pub async fn partition_offsets(&self, group_id: &str, partitions: &[Partition]) -> Vec<SharePartitionOffset> {
        let failed = |partition: &Partition, error: ErrorCode| SharePartitionOffset {
            error_code: error.code(),
            ..no_offset(*partition)
        };
        let mut offsets: HashMap<Partition, SharePartitionOffset> = HashMap::new();
        let mut by_shard: BTreeMap<ShardId, Vec<Partition>> = BTreeMap::new();
        // The leader compares the group id, which can be long, for each partition. So duplicates are not sent.
        let mut seen = HashSet::new();
        for partition in partitions.iter().filter(|partition| seen.insert(**partition)) {
            match self.shard_of(partition) {
                Ok(shard) => by_shard.entry(shard).or_default().push(*partition),
                Err(_) => {
                    offsets.insert(*partition, failed(partition, ErrorCode::UnknownTopicOrPartition));
                }
            }
        }
        let requests = by_shard.into_iter().map(async |(shard, partitions)| {
            match self.describe(shard, group_id, Some(partitions.clone())).await {
                Ok(offsets) => offsets,
                Err(error) => partitions.iter().map(|partition| failed(partition, error)).collect(),
            }
        });
        offsets.extend(join_all(requests).await.concat().into_iter().map(|offset| (offset.partition, offset)));
        let find = |partition: &Partition| {
            let offset = offsets.get(partition).copied();
            offset.unwrap_or_else(|| failed(partition, ErrorCode::UnknownServerError))
        };
        partitions.iter().map(find).collect()
    }

    /// The lag in the partitions of those shards that respond.
    pub async fn lags(&self, group_id: &str, shards: BTreeSet<ShardId>) -> HashMap<Partition, i64> {
        let send = |shard| send_to_leader(&self.cluster, &self.shards, shard, group_id, ShareOperation::Lag);
        let responses = join_all(shards.into_iter().map(send)).await.into_iter();
        responses.flat_map(|of| if let Ok(ShareLeaderResponse::Lags(lags)) = of { lags } else { Vec::new() }).collect()
    }

    /// Deletes the group's offsets in a topic. Returns false if it has none there.
    ///
    /// # Errors
    /// The leader of a shard did not respond.
    pub async fn delete_topic_offsets(&self, group_id: &str, topic: TopicId) -> Result<bool, ErrorCode> {
        let partition_count = self.cluster.view().topic(topic).map_or(0, |topic| topic.live_partitions);
        let partitions: Vec<Partition> = (0..partition_count).map(|index| Partition { topic, index }).collect();
        let offsets = self.partition_offsets(group_id, &partitions).await;
        if let Some(failed) = offsets.iter().find(|offset| offset.error_code != 0) {
            return Err(error_from_code(failed.error_code));
        }
        let mut by_shard: BTreeMap<ShardId, Vec<Partition>> = BTreeMap::new();
        for offset in offsets.iter().filter(|offset| offset.start_offset != NO_OFFSET) {
            by_shard.entry(self.shard_of(&offset.partition)?).or_default().push(offset.partition);
        }
        let had_offsets = !by_shard.is_empty();
        let requests = by_shard.into_iter().map(|(shard, partitions)| {
            let operation = ShareOperation::DeleteOffsets { partitions: Some(partitions.clone()) };
            self.send_for_error_codes(shard, group_id, operation, partitions)
        });
        let mut results = join_all(requests).await.concat();
        // All partitions, because an earlier attempt may have deleted offsets and timed out.
        results.extend(partitions.iter().map(|partition| (*partition, ErrorCode::None)));
        self.wait_for_archive(&mut results).await;
        match results.into_iter().map(|(_, error)| error).find(|error| *error != ErrorCode::None) {
            Some(error) => Err(error),
            None => Ok(had_offsets),
        }
    }
}
