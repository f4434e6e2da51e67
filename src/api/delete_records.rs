use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use milepost_base::rpc::LeaderError;
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigResolver};
use milepost_cluster::metadata::{RootState, Topic, is_internal};
use milepost_records::commit::{self, DeleteRecordsResult};
use milepost_records::fetch::{PartitionLocation, locate_partition};
use milepost_security::{Operation, Resource};
use milepost_shard::Writer;
use milepost_types::{Offset, Partition, ShardId};
use milepost_wire::protocol::{ErrorCode, decode, encode};
use tokio::time::Instant;

use crate::common::topics;
use crate::{ApiResult, RequestContext};

/// The low watermark of a failed partition (Kafka: `DeleteRecordsResponse.INVALID_LOW_WATERMARK`).
const NO_LOW_WATERMARK: Offset = Offset(-1);

/// The part of a request for one shard.
#[derive(Default)]
struct ShardRequest {
    /// The index of each partition's result in the response.
    result_indexes: Vec<usize>,
    partitions: Vec<(Partition, Offset)>,
}

/// DeleteRecords (API 21, KIP-107). Every broker accepts it, and forwards it to the leaders of the partitions' shards.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn delete_records(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: DeleteRecordsRequest = decode(version, body)?;
    let deadline = topics::deadline(request.timeout_ms);
    let view = admin.cluster.view();
    let resolver = admin.config_resolver(&view);
    let mut results: Vec<Result<Offset, ErrorCode>> = Vec::new();
    let mut by_shard: BTreeMap<ShardId, ShardRequest> = BTreeMap::new();
    for topic in &request.topics {
        let found = if context.permissions.allows(Operation::Delete, Resource::Topic(&topic.name)) {
            find_topic(&view, resolver, &topic.name)
        } else {
            Err(ErrorCode::TopicAuthorizationFailed)
        };
        for requested in &topic.partitions {
            match found.and_then(|topic| locate_partition(topic, requested.partition_index)) {
                Ok(PartitionLocation { partition, shard }) => {
                    let shard_request = by_shard.entry(shard).or_default();
                    shard_request.result_indexes.push(results.len());
                    shard_request.partitions.push((partition, Offset(requested.offset)));
                    results.push(Err(ErrorCode::RequestTimedOut));
                }
                Err(code) => results.push(Err(code)),
            }
        }
    }
    let timeout = deadline.saturating_duration_since(Instant::now());
    let responses = by_shard.into_iter().map(async |(shard, request)| {
        let response = commit::delete_records(&admin.cluster, &admin.shards, shard, &request.partitions, timeout).await;
        if response.is_ok() && admin.wait_for_archive(&[shard], deadline).await.is_err() {
            return (request.result_indexes, Err(LeaderError::OutcomeUnknown));
        }
        (request.result_indexes, response)
    });
    for (result_indexes, response) in join_all(responses).await {
        for (position, index) in result_indexes.into_iter().enumerate() {
            results[index] = match &response {
                Ok(deleted) => new_log_start(deleted[position]),
                Err(LeaderError::NoLeader) => Err(ErrorCode::LeaderNotAvailable),
                Err(LeaderError::OutcomeUnknown) => Err(ErrorCode::RequestTimedOut),
                Err(LeaderError::Rejected(_)) => Err(ErrorCode::UnknownServerError),
            };
        }
    }
    let mut results = results.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(results.by_ref()).map(|(requested, result)| {
            DeleteRecordsPartitionResult::default()
                .with_partition_index(requested.partition_index)
                .with_low_watermark(result.unwrap_or(NO_LOW_WATERMARK).0)
                .with_error_code(result.err().unwrap_or(ErrorCode::None).code())
        });
        DeleteRecordsTopicResult::default().with_partitions(partitions.collect()).with_name(topic.name)
    });
    encode(version, &DeleteRecordsResponse::default().with_topics(topics.collect()))
}

/// Finds the topic. Like Kafka, rejects internal topics and topics with `cleanup.policy=compact`. Also rejects
/// topics that clients cannot write.
fn find_topic<'v>(view: &'v RootState, resolver: ConfigResolver<'_>, name: &str) -> Result<&'v Topic, ErrorCode> {
    let topic = view.topic_by_name(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if is_internal(name) {
        return Err(ErrorCode::InvalidTopic);
    }
    let policy = CleanupPolicy::of(&topic.configs, resolver);
    if policy.compacts && !policy.deletes || view.writer(topic.id) != Writer::Clients {
        return Err(ErrorCode::PolicyViolation);
    }
    Ok(topic.as_ref())
}

fn new_log_start(result: DeleteRecordsResult) -> Result<Offset, ErrorCode> {
    match result {
        DeleteRecordsResult::LogStart(offset) => Ok(offset),
        DeleteRecordsResult::OutOfRange => Err(ErrorCode::OffsetOutOfRange),
        DeleteRecordsResult::UnknownPartition => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::dynamic_config::StaticBrokerConfigs;
    use milepost_cluster::metadata::{CONSUMER_OFFSETS, ConfigResourceId, Configs, NewTopic, RootEntry};
    use milepost_types::BrokerId;

    use super::*;
    use crate::common::sample;

    fn locate(
        view: &RootState,
        resolver: ConfigResolver<'_>,
        name: &str,
        index: i32,
    ) -> Result<PartitionLocation, ErrorCode> {
        locate_partition(find_topic(view, resolver, name)?, index)
    }

    /// Creates a topic with this cleanup policy, which is also its name.
    fn create_topic_with_policy(view: &mut RootState, id: u8, policy: &str) {
        let id = sample::topic_id(id);
        view.apply(RootEntry::CreateTopic(NewTopic {
            id,
            name: policy.to_owned(),
            partitions: 1,
            replication_factor: 1,
            configs: Configs::from([("cleanup.policy".to_owned(), policy.to_owned())]),
            assignments: Vec::new(),
        }));
        view.apply(RootEntry::SetLivePartitions { topic: id, partitions: 1 });
    }

    #[test]
    fn internal_and_compacted_topics_are_rejected() {
        let mut view = sample::cluster(&["a"]);
        sample::topic(&mut view, "t", 1, 3, 2);
        sample::topic(&mut view, CONSUMER_OFFSETS, 2, 1, 1);
        create_topic_with_policy(&mut view, 3, "compact");
        create_topic_with_policy(&mut view, 4, "compact,delete");
        let static_configs = StaticBrokerConfigs::default();
        let resolver = static_configs.resolver(&view, BrokerId(0));
        assert_eq!(locate(&view, resolver, "t", 1).map(|location| location.partition.index), Ok(1));
        assert!(locate(&view, resolver, "compact,delete", 0).is_ok());
        for (name, index, code) in [
            ("t", 2, ErrorCode::UnknownTopicOrPartition),
            ("t", -1, ErrorCode::UnknownTopicOrPartition),
            ("u", 0, ErrorCode::UnknownTopicOrPartition),
            (CONSUMER_OFFSETS, 0, ErrorCode::InvalidTopic),
            ("compact", 0, ErrorCode::PolicyViolation),
        ] {
            assert_eq!(locate(&view, resolver, name, index).err(), Some(code), "{name} {index}");
        }
    }

    #[test]
    fn topics_inherit_the_cleanup_policy_of_the_broker() {
        let mut view = sample::cluster(&["a"]);
        sample::topic(&mut view, "t", 1, 1, 1);
        create_topic_with_policy(&mut view, 2, "delete");
        let after = Configs::from([("log.cleanup.policy".to_owned(), "compact".to_owned())]);
        view.apply(RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after });
        let static_configs = StaticBrokerConfigs::default();
        let resolver = static_configs.resolver(&view, BrokerId(0));
        assert_eq!(locate(&view, resolver, "t", 0).err(), Some(ErrorCode::PolicyViolation));
        assert!(locate(&view, resolver, "delete", 0).is_ok());
    }
}
