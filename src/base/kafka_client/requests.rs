//! The requests that both commands and mirrors send, or that several commands send, and the common parts of their responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    DescribeConfigsRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse, ProduceRequest,
};
use kafka_protocol::protocol::StrBytes;
use milepost_client::BrokerError;
use milepost_types::{BrokerId, LeaderEpoch, Timestamp};

use crate::config::HostPort;

/// The timeout inside of requests. It is shorter than that of the client, so that the broker's error is shown.
pub const REQUEST_TIMEOUT_MS: i32 = 25_000;
/// Kafka's config resource types.
pub const TOPIC_RESOURCE: i8 = 2;
pub const BROKER_RESOURCE: i8 = 4;
const ALL_REPLICAS: i16 = -1;
const CONSUMER_REPLICA_ID: i32 = -1;

/// A partition in a request to its leader.
#[derive(Debug, Clone, Copy)]
pub struct PartitionAtLeader<'a> {
    pub topic: &'a str,
    pub index: i32,
    /// A former leader rejects the request, unless the epoch is -1.
    pub leader_epoch: LeaderEpoch,
}

pub fn string(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// From the two fields of a response.
pub fn host_port(host: &str, port: i32) -> HostPort {
    HostPort { host: host.to_owned(), port: port as u16 }
}

/// Creates no topic.
pub fn metadata_request(topics: &[&str]) -> MetadataRequest {
    let topics = topics.iter().map(|name| MetadataRequestTopic::default().with_name(Some(string(name).into())));
    MetadataRequest::default().with_topics(Some(topics.collect())).with_allow_auto_topic_creation(false)
}

/// The brokers in a Metadata response, with their addresses on the same listener.
pub fn listed_brokers(metadata: &MetadataResponse) -> Vec<(BrokerId, HostPort)> {
    metadata.brokers.iter().map(|broker| (BrokerId(broker.node_id.0), host_port(&broker.host, broker.port))).collect()
}

/// With `read_uncommitted`. The partitions of a topic must be adjacent.
pub fn offsets_request(partitions: &[PartitionAtLeader<'_>], timestamp: Timestamp) -> ListOffsetsRequest {
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
        let partitions = of_topic.iter().map(|partition| {
            let requested = ListOffsetsPartition::default().with_partition_index(partition.index);
            requested.with_current_leader_epoch(partition.leader_epoch.0).with_timestamp(timestamp)
        });
        ListOffsetsTopic::default().with_name(string(of_topic[0].topic).into()).with_partitions(partitions.collect())
    });
    ListOffsetsRequest::default().with_replica_id(CONSUMER_REPLICA_ID.into()).with_topics(topics.collect())
}

/// Requests all configs of each resource.
pub fn configs_request(resource_type: i8, names: &[&str]) -> DescribeConfigsRequest {
    let resources = names.iter().map(|name| {
        let resource = DescribeConfigsResource::default().with_resource_type(resource_type);
        resource.with_resource_name(string(name)).with_configuration_keys(None)
    });
    DescribeConfigsRequest::default().with_resources(resources.collect())
}

/// Leaves out the configs without a value, such as passwords.
pub fn config_values(configs: &[DescribeConfigsResourceResult]) -> BTreeMap<String, String> {
    configs.iter().filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string()))).collect()
}

/// With `acks=all`. Each batch has the index of its partition.
pub fn produce_request(topic: &str, batches: Vec<(i32, Bytes)>) -> ProduceRequest {
    let partition = |(index, batch)| PartitionProduceData::default().with_index(index).with_records(Some(batch));
    let partitions = batches.into_iter().map(partition).collect();
    let topic = TopicProduceData::default().with_name(string(topic).into()).with_partition_data(partitions);
    ProduceRequest::default().with_acks(ALL_REPLICAS).with_timeout_ms(REQUEST_TIMEOUT_MS).with_topic_data(vec![topic])
}

/// # Errors
/// The partition has an error code. The message is that of the first rejected record, if there is one.
pub fn check_produced(result: &PartitionProduceResponse) -> Result<(), BrokerError> {
    let of_record = result.record_errors.first().and_then(|error| error.batch_index_error_message.as_deref());
    BrokerError::check(result.error_code, of_record.or(result.error_message.as_deref()))
}
