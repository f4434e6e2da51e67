use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::list_offsets_request::ListOffsetsTopic;
use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use milepost_cluster::metadata::Topic;
use milepost_cluster::replica::QueryResponse;
use milepost_records::fetch::timestamp_search::{
    EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED, ListedOffset, MAX_TIMESTAMP, NO_OFFSET,
    query_kind,
};
use milepost_records::fetch::{self, FetchService, PartitionLookup, look_up_partitions};
use milepost_security::Operation;
use milepost_shard::Writer;
use milepost_types::{LeaderEpoch, Timestamp};
use milepost_wire::protocol::{self, ErrorCode, TopicRef};

use crate::common::topic_names::PartitionsByName;
use crate::{ApiResult, RequestContext};

/// Kafka's isolation level `read_committed`.
const READ_COMMITTED: i8 = 1;

/// Partitions that are looked up at the same time. A lookup by timestamp returns up to 64 batch pointers.
const LOOKUPS_MAX: usize = 1024;

/// Clients support OFFSET_NOT_AVAILABLE since this version (KIP-207).
const OFFSET_NOT_AVAILABLE_SINCE: i16 = 5;

/// ListOffsets (API 2): the offset for a timestamp, or the first or last one of a partition.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn list_offsets(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let service = &context.services.fetch;
    let request: ListOffsetsRequest = protocol::decode(version, body)?;
    let (topics, mut duplicates) = without_duplicates(request.topics);
    let view = service.cluster.view();
    let mut lookups = Vec::new();
    for topic in &topics {
        let name = TopicRef::Name(topic.name.0.clone());
        let found = fetch::find_topic(&service.cluster, &name, Operation::Describe, &context.permissions);
        // A librdkafka client that only lists offsets keeps its cached leader, even if that is down, until it gets an
        // error. After this one it drops the cached leader, but retries the request here.
        let is_redirected =
            |topic: &Topic| service.cluster.redirects_readers() && context.connection.is_first_redirect(topic.id);
        let found =
            found.and_then(|topic| if is_redirected(&topic) { Err(ErrorCode::LeaderNotAvailable) } else { Ok(topic) });
        let duplicates = duplicates.of(&topic.name);
        lookups.extend(topic.partitions.iter().map(|requested| {
            let found = found.as_ref().map_err(|e| *e);
            let location = match requested.partition_index {
                _ if found == Err(ErrorCode::TopicAuthorizationFailed) => Err(ErrorCode::TopicAuthorizationFailed),
                index if duplicates.contains(&index) => Err(ErrorCode::InvalidRequest),
                _ if !is_supported(version, requested.timestamp) => Err(ErrorCode::UnsupportedVersion),
                index => found.and_then(|topic| fetch::locate_partition(topic, index)),
            };
            let changes = found.and_then(|topic| Ok(view.leader_changes(topic, location?.shard))).unwrap_or(0);
            PartitionLookup {
                location,
                client_epoch: LeaderEpoch(requested.current_leader_epoch).plus(-changes),
                read_committed: request.isolation_level == READ_COMMITTED,
                kind: query_kind(requested.timestamp),
            }
        }));
    }
    let requested: Vec<(i32, Timestamp)> =
        topics.iter().flat_map(|topic| &topic.partitions).map(|p| (p.partition_index, p.timestamp)).collect();
    let timestamps = requested.iter().map(|(_, timestamp)| *timestamp);
    let locations = lookups.iter_mut().map(|lookup| &mut lookup.location).zip(timestamps).collect();
    let of_groups = service.list_offsets_topic(locations).await;
    let mut results = Vec::with_capacity(lookups.len());
    for (lookups, requested) in lookups.chunks(LOOKUPS_MAX).zip(requested.chunks(LOOKUPS_MAX)) {
        let found = look_up_partitions(&service.replicas, lookups).await;
        let listing = requested
            .iter()
            .zip(found)
            .map(|((index, timestamp), result)| list_partition(service, version, *index, *timestamp, result));
        results.extend(join_all(listing).await);
    }
    for (position, listed) in of_groups {
        results[position] = partition_response(version, requested[position].0, Ok(listed));
    }
    let (mut results, view) = (results.into_iter(), service.cluster.view());
    let topics = topics.into_iter().map(|topic| {
        let mut partitions: Vec<ListOffsetsPartitionResponse> = results.by_ref().take(topic.partitions.len()).collect();
        // The next batches of a copy have lower epochs than the current one. librdkafka would then commit no offsets.
        if view.topic_by_name(&topic.name).is_some_and(|topic| view.writer(topic.id) != Writer::Clients) {
            partitions.iter_mut().for_each(|partition| partition.leader_epoch = -1);
        }
        ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions)
    });
    protocol::encode(version, &ListOffsetsResponse::default().with_topics(topics.collect()))
}

async fn list_partition(
    service: &FetchService,
    version: i16,
    index: i32,
    timestamp: Timestamp,
    result: Result<QueryResponse, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let listed = match result {
        Ok(response) => service.timestamp_searcher.find_offset(timestamp, response).await,
        Err(e) => Err(e),
    };
    partition_response(version, index, listed)
}

fn partition_response(
    version: i16,
    index: i32,
    listed: Result<ListedOffset, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let (error, listed) = match listed {
        Ok(listed) => (ErrorCode::None, listed),
        Err(ErrorCode::OffsetNotAvailable) if version < OFFSET_NOT_AVAILABLE_SINCE => {
            (ErrorCode::NotLeaderOrFollower, NO_OFFSET)
        }
        Err(error) => (error, NO_OFFSET),
    };
    ListOffsetsPartitionResponse::default()
        .with_partition_index(index)
        .with_error_code(error.code())
        .with_offset(listed.offset.0)
        .with_timestamp(listed.timestamp)
        // Version 4 added this field (KIP-320).
        .with_leader_epoch(if version >= 4 { listed.epoch.0 } else { -1 })
}

/// Returns each partition once, and the set of those that the request contains several times.
fn without_duplicates(mut topics: Vec<ListOffsetsTopic>) -> (Vec<ListOffsetsTopic>, PartitionsByName) {
    let mut seen = PartitionsByName::default();
    let mut duplicates = PartitionsByName::default();
    for topic in &mut topics {
        let seen = seen.of(&topic.name);
        let duplicates = duplicates.of(&topic.name);
        topic.partitions.retain(|requested| {
            let is_first = seen.insert(requested.partition_index);
            if !is_first {
                duplicates.insert(requested.partition_index);
            }
            is_first
        });
    }
    topics.retain(|topic| !topic.partitions.is_empty());
    (topics, duplicates)
}

/// Whether this version supports the timestamp. The special timestamps were added one by one.
fn is_supported(version: i16, timestamp: Timestamp) -> bool {
    match timestamp {
        LATEST | EARLIEST | 0.. => true,
        MAX_TIMESTAMP => version >= 7,
        EARLIEST_LOCAL => version >= 8,
        LATEST_TIERED => version >= 9,
        EARLIEST_PENDING_UPLOAD => version >= 11,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
    use milepost_wire::protocol::StrBytes;

    use super::*;

    #[test]
    fn special_timestamps_are_supported_from_the_version_that_added_them() {
        for (timestamp, since) in [(0, 1), (LATEST, 1), (EARLIEST, 1), (-3, 7), (-4, 8), (-5, 9)] {
            assert!((1..=10).all(|version| is_supported(version, timestamp) == (version >= since)), "{timestamp}");
        }
        assert!([-6, -7, i64::MIN].iter().all(|timestamp| !is_supported(10, *timestamp)));
    }

    #[test]
    fn duplicate_partitions_are_removed_and_reported() {
        let topic = |name, partitions: &[i32]| {
            let partitions =
                partitions.iter().map(|index| ListOffsetsPartition::default().with_partition_index(*index));
            let name = StrBytes::from_static_str(name).into();
            ListOffsetsTopic::default().with_name(name).with_partitions(partitions.collect())
        };
        let (topics, mut duplicates) =
            without_duplicates(vec![topic("a", &[0, 1, 0]), topic("b", &[0]), topic("a", &[1, 2]), topic("b", &[0])]);
        let indexes = |topic: &ListOffsetsTopic| topic.partitions.iter().map(|p| p.partition_index).collect::<Vec<_>>();
        let remaining: Vec<_> = topics.iter().map(|topic| (topic.name.as_str(), indexes(topic))).collect();
        assert_eq!(remaining, [("a", vec![0, 1]), ("b", vec![0]), ("a", vec![2])]);
        assert_eq!(*duplicates.of(&StrBytes::from_static_str("a")), HashSet::from([0, 1]));
        assert_eq!(*duplicates.of(&StrBytes::from_static_str("b")), HashSet::from([0]));
    }
}
