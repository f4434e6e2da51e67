use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use milepost_cluster::metadata::{RootState, Topic};
use milepost_records::fetch::locate_partition;
use milepost_security::{Operation, Resource};
use milepost_types::NodeId;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::{ApiResult, RequestContext};

/// AlterReplicaLogDirs (API 34, KIP-113). Each broker has one log directory, the object store (see DescribeLogDirs), so
/// a replica can only be moved to where it already is.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn alter_replica_log_dirs(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: AlterReplicaLogDirsRequest = decode(version, body)?;
    let is_allowed = context.permissions.allows(Operation::Alter, Resource::Cluster);
    let view = admin.cluster.view();
    let mut results: BTreeMap<String, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let found = view.topic_by_name(&topic.name).map(Arc::as_ref);
            let move_result = |index: &i32| {
                let code = if is_allowed {
                    move_to(&view, admin.cluster.node_id(), &admin.config.store_url, &dir.path, found, *index)
                } else {
                    ErrorCode::ClusterAuthorizationFailed
                };
                AlterReplicaLogDirPartitionResult::default().with_partition_index(*index).with_error_code(code.code())
            };
            results.entry(topic.name.to_string()).or_default().extend(topic.partitions.iter().map(move_result));
        }
    }
    let results = results.into_iter().map(|(name, partitions)| {
        let name = StrBytes::from_string(name).into();
        AlterReplicaLogDirTopicResult::default().with_topic_name(name).with_partitions(partitions)
    });
    encode(version, &AlterReplicaLogDirsResponse::default().with_results(results.collect()))
}

/// The result of moving the replica on this node to the directory `path`.
fn move_to(view: &RootState, node: NodeId, store: &str, path: &str, topic: Option<&Topic>, index: i32) -> ErrorCode {
    if path != store {
        return ErrorCode::LogDirNotFound;
    }
    let Some(Ok(location)) = topic.map(|topic| locate_partition(topic, index)) else {
        return ErrorCode::UnknownTopicOrPartition;
    };
    let shard = view.shard(location.shard);
    if shard.is_some_and(|shard| shard.voters.contains(&node)) {
        ErrorCode::None
    } else {
        ErrorCode::ReplicaNotAvailable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    #[test]
    fn a_replica_can_only_be_moved_to_the_object_store() {
        let mut view = sample::cluster(&["a"]);
        let outsider = sample::join(&mut view, 1, "b");
        sample::topic(&mut view, "t", 1, 1, 1);
        let topic = view.topic_by_name("t").map(Arc::as_ref);
        let code = |node, path, index| move_to(&view, node, "s3://b/p", path, topic, index);
        assert_eq!(code(NodeId(1), "/var/lib/kafka", 0), ErrorCode::LogDirNotFound);
        assert_eq!(code(NodeId(1), "s3://b/p", 0), ErrorCode::None);
        assert_eq!(code(NodeId(1), "s3://b/p", 1), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code(outsider, "s3://b/p", 0), ErrorCode::ReplicaNotAvailable);
    }
}
