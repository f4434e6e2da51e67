use std::sync::Arc;

use milepost_cluster::metadata::{Cluster, Topic};
use milepost_cluster::replica::QueryError;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{LeaderEpoch, Partition, ShardId};
use milepost_wire::protocol::{ErrorCode, TopicRef};

/// A partition and its shard.
#[derive(Debug, Clone, Copy)]
pub struct PartitionLocation {
    pub partition: Partition,
    pub shard: ShardId,
}

/// # Errors
/// The client may not do this with the topic, or there is no such topic. See
/// [`RootState::authorized_topic`](milepost_cluster::metadata::RootState::authorized_topic).
pub fn find_topic(
    cluster: &Cluster,
    topic: &TopicRef,
    operation: Operation,
    permissions: &Permissions,
) -> Result<Arc<Topic>, ErrorCode> {
    cluster.view().authorized_topic(topic, operation, permissions).cloned()
}

/// Finds a topic of a Fetch request. A replica needs a permission for the cluster instead of one for each topic.
///
/// # Errors
/// As for [`find_topic`]; [`ErrorCode::NotLeaderOrFollower`] if this broker is about to stop, or impaired.
pub(super) fn find_fetched_topic(
    cluster: &Cluster,
    topic: &TopicRef,
    is_replica: bool,
    permissions: &Permissions,
) -> Result<Arc<Topic>, ErrorCode> {
    if cluster.redirects_readers() {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    if !is_replica {
        return find_topic(cluster, topic, Operation::Read, permissions);
    }
    if !permissions.allows(Operation::ClusterAction, Resource::Cluster) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    find_topic(cluster, topic, Operation::Read, &Permissions::unrestricted())
}

/// # Errors
/// [`ErrorCode::UnknownTopicOrPartition`] if the partition does not exist.
pub fn locate_partition(topic: &Topic, index: i32) -> Result<PartitionLocation, ErrorCode> {
    if index < 0 || index >= topic.live_partitions {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    Ok(PartitionLocation { partition: Partition { topic: topic.id, index }, shard: topic.placement[index as usize] })
}

/// Fences a Fetch with a leader epoch below `epoch_base`, for example one from before a restore. Otherwise it could return
/// records of the new epoch during offset validation (KIP-320), and librdkafka would report a truncation.
/// Epoch 0 is accepted, because librdkafka sends it in place of -1.
pub(super) fn check_epoch(topic: &Topic, client_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    if client_epoch.0 > 0 && client_epoch < topic.epoch_base { Err(ErrorCode::FencedLeaderEpoch) } else { Ok(()) }
}

/// Maps an error to Kafka's error code. All are retriable except a wrong offset.
pub(crate) fn error_code(e: QueryError) -> ErrorCode {
    match e {
        QueryError::Unavailable => ErrorCode::NotLeaderOrFollower,
        QueryError::UnknownLeaderEpoch => ErrorCode::UnknownLeaderEpoch,
        QueryError::OffsetOutOfRange => ErrorCode::OffsetOutOfRange,
    }
}
