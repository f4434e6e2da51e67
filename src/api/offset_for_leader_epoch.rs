use std::collections::HashMap;

use bytes::Bytes;
use kafka_protocol::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use crate::api::{ApiResult, RequestContext};
use crate::fetch::{self, FetchService, PartitionLookup, look_up_partitions};
use crate::protocol::{self, ErrorCode, TopicRef};
use crate::replica::{QueryKind, QueryResponse};
use crate::security::{Operation, Permissions, Resource};
use crate::shard::{COPIED_OFFSET_MAX, Writer};
use crate::types::{LeaderEpoch, Offset, Partition};

/// Kafka's values for an unknown epoch (`UNDEFINED_EPOCH`, `UNDEFINED_EPOCH_OFFSET`).
const UNDEFINED: (i32, i64) = (-1, -1);

/// OffsetForLeaderEpoch (API 23, KIP-101, KIP-320): the end offset of the requested epoch or of the one before it.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn offset_for_leader_epoch(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let service = &context.services.fetch;
    let request: OffsetForLeaderEpochRequest = protocol::decode(version, body)?;
    // Replicas need no permissions for topics.
    let permissions = if context.permissions.has(Operation::ClusterAction, Resource::Cluster) {
        Permissions::unrestricted()
    } else {
        context.permissions.clone()
    };
    let mut lookups = Vec::new();
    for topic in &request.topics {
        let name = TopicRef::Name(topic.topic.0.clone());
        let found = fetch::find_topic(&service.cluster, &name, Operation::Describe, &permissions);
        lookups.extend(topic.partitions.iter().map(|p| PartitionLookup {
            location: found.as_ref().map_err(|e| *e).and_then(|topic| fetch::locate_partition(topic, p.partition)),
            client_epoch: LeaderEpoch(p.current_leader_epoch),
            read_committed: false,
            kind: Some(QueryKind::EpochEnd(LeaderEpoch(p.leader_epoch))),
        }));
    }
    let copy_ends = ends_of_copies(service, &lookups).await;
    // These reads are linearizable. With the state of a lagging replica, the client would truncate its log.
    let results = look_up_partitions(&service.replicas, &lookups).await;
    let fetched_ends = &context.connection.meter.fetched_ends;
    let mut results = lookups.iter().zip(results).map(|(lookup, result)| match (lookup.location, result?) {
        (Ok(location), QueryResponse::Offset { offset, .. })
            if fetched_ends.refuse(location.partition, lookup.client_epoch, offset) =>
        {
            // The client refreshes its metadata, and repeats the request with the epoch of its new position.
            Err(ErrorCode::NotLeaderOrFollower)
        }
        (Ok(location), QueryResponse::Offset { epoch, offset }) if copy_ends.contains_key(&location.partition) => {
            // The last epoch of a copy continues at its source. A consumer that has read more there must see no truncation.
            let is_open = offset >= copy_ends[&location.partition]?;
            Ok(QueryResponse::Offset { epoch, offset: if is_open { COPIED_OFFSET_MAX } else { offset } })
        }
        (_, response) => Ok(response),
    });
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(requested, result)| {
            let (error, (epoch, end_offset)) = match result {
                Ok(QueryResponse::Offset { epoch, offset }) => (ErrorCode::None, (epoch.0, offset.0)),
                Ok(_) => (ErrorCode::NotLeaderOrFollower, UNDEFINED),
                Err(error) => (error, UNDEFINED),
            };
            EpochEndOffset::default()
                .with_partition(requested.partition)
                .with_error_code(error.code())
                .with_leader_epoch(epoch)
                .with_end_offset(end_offset)
        });
        OffsetForLeaderTopicResult::default().with_topic(topic.topic.clone()).with_partitions(partitions.collect())
    });
    protocol::encode(version, &OffsetForLeaderEpochResponse::default().with_topics(topics.collect()))
}

/// The high watermarks of those partitions that a mirror writes.
async fn ends_of_copies(
    service: &FetchService,
    lookups: &[PartitionLookup],
) -> HashMap<Partition, Result<Offset, ErrorCode>> {
    let view = service.cluster.view();
    let (mut partitions, mut latest) = (Vec::new(), Vec::new());
    for lookup in lookups {
        if let Ok(location) = lookup.location
            && view.writer(location.partition.topic) == Writer::Mirror
        {
            partitions.push(location.partition);
            latest.push(PartitionLookup { kind: Some(QueryKind::LatestOffset), ..*lookup });
        }
    }
    let ends = look_up_partitions(&service.replicas, &latest).await.into_iter().map(|result| match result? {
        QueryResponse::Offset { offset, .. } => Ok(offset),
        _ => Err(ErrorCode::NotLeaderOrFollower),
    });
    partitions.into_iter().zip(ends).collect()
}
