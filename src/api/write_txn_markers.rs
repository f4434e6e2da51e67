use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use milepost_base::rpc::LeaderError;
use milepost_raft::COMMIT_TIME_MAX;
use milepost_records::commit::TxnMarker;
use milepost_records::fetch::locate_partition;
use milepost_records::produce::{ProduceService, error_codes};
use milepost_security::{Operation, Resource};
use milepost_shard::ANY_TRANSACTION;
use milepost_types::{LeaderEpoch, Partition, Producer, ShardId};
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::{ApiResult, RequestContext};

/// How long to search for the shard's leader and to wait until it has written the markers.
const TIMEOUT: Duration = COMMIT_TIME_MAX;

/// WriteTxnMarkers (API 27, KIP-664). Administrators use it to end a transaction that no coordinator has any more.
/// The request has no transaction number, so it ends the producer's open transaction, if there is one. After an unknown
/// outcome it is not repeated, and the response contains REQUEST_TIMED_OUT. Milepost's transaction coordinators do not
/// use this API.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn write_txn_markers(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let service = &context.services.produce;
    let permissions = &context.permissions;
    let request: WriteTxnMarkersRequest = decode(version, body)?;
    if !permissions.has(Operation::Alter, Resource::Cluster)
        && !permissions.allows(Operation::ClusterAction, Resource::Cluster)
    {
        let denied = request.markers.into_iter().map(deny_marker).collect();
        return encode(version, &WriteTxnMarkersResponse::default().with_markers(denied));
    }
    let mut results = Vec::with_capacity(request.markers.len());
    // One after another, because two markers may be for the same producer.
    for marker in request.markers {
        let operation = if marker.transaction_result { "CommitTransaction" } else { "AbortTransaction" };
        for topic in &marker.topics {
            context.audit.log_topic_change(operation, &topic.name, format!("producer {}", marker.producer_id.0));
        }
        results.push(write_marker(service, marker).await);
    }
    encode(version, &WriteTxnMarkersResponse::default().with_markers(results))
}

/// Returns CLUSTER_AUTHORIZATION_FAILED for all partitions of a marker.
fn deny_marker(marker: WritableTxnMarker) -> WritableTxnMarkerResult {
    let topics = marker.topics.into_iter().map(|topic| {
        let partitions = topic.partition_indexes.into_iter().map(|index| {
            WritableTxnMarkerPartitionResult::default()
                .with_partition_index(index)
                .with_error_code(ErrorCode::ClusterAuthorizationFailed.code())
        });
        WritableTxnMarkerTopicResult::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    WritableTxnMarkerResult::default().with_producer_id(marker.producer_id).with_topics(topics.collect())
}

async fn write_marker(service: &ProduceService, marker: WritableTxnMarker) -> WritableTxnMarkerResult {
    let txn_marker = TxnMarker {
        producer: Producer { id: marker.producer_id.0, epoch: marker.producer_epoch },
        txn_no: ANY_TRANSACTION,
        commit: marker.transaction_result,
        coordinator_epoch: LeaderEpoch(marker.coordinator_epoch),
    };
    let mut shards: BTreeMap<ShardId, Vec<Partition>> = BTreeMap::new();
    let mut requested = Vec::with_capacity(marker.topics.len());
    {
        let view = service.cluster.view();
        for topic in marker.topics {
            let found = view.topic_by_name(&topic.name);
            let locate = |index: i32| {
                let location = locate_partition(found?, index).ok()?;
                Some((location.shard, location.partition))
            };
            let partitions: Vec<_> = topic.partition_indexes.iter().map(|index| (*index, locate(*index))).collect();
            for (shard, partition) in partitions.iter().filter_map(|(_, location)| *location) {
                shards.entry(shard).or_default().push(partition);
            }
            requested.push((topic.name, partitions));
        }
    }
    let written = shards.iter().map(async |(shard, partitions)| write(service, *shard, &txn_marker, partitions).await);
    let written: HashMap<Partition, ErrorCode> = join_all(written).await.into_iter().flatten().collect();
    let error_code = |location: Option<(ShardId, Partition)>| {
        let result = location.and_then(|(_, partition)| written.get(&partition));
        result.copied().unwrap_or(ErrorCode::UnknownTopicOrPartition).code()
    };
    let topics = requested.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(index, location)| {
            let result = WritableTxnMarkerPartitionResult::default().with_partition_index(index);
            result.with_error_code(error_code(location))
        });
        WritableTxnMarkerTopicResult::default().with_name(name).with_partitions(partitions.collect())
    });
    WritableTxnMarkerResult::default().with_producer_id(marker.producer_id).with_topics(topics.collect())
}

async fn write(
    service: &ProduceService,
    shard: ShardId,
    txn_marker: &TxnMarker,
    partitions: &[Partition],
) -> Vec<(Partition, ErrorCode)> {
    let results = match service.txn_markers.write(shard, txn_marker, partitions, TIMEOUT).await {
        Ok(results) => results,
        Err(e) => {
            tracing::warn!(shard = shard.0, error = %e, "writing transaction markers failed");
            let error = match e {
                LeaderError::NoLeader => ErrorCode::NotLeaderOrFollower,
                LeaderError::OutcomeUnknown => ErrorCode::RequestTimedOut,
                LeaderError::Rejected(_) => ErrorCode::UnknownServerError,
            };
            return partitions.iter().map(|partition| (*partition, error)).collect();
        }
    };
    let codes = results.into_iter().map(|result| match result {
        Ok(()) => ErrorCode::None,
        Err(rejection) => error_codes::rejection_error_code(rejection, false),
    });
    partitions.iter().copied().zip(codes).collect()
}
