use bytes::Bytes;
use kafka_protocol::messages::describe_producers_response::{PartitionResponse, ProducerState, TopicResponse};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse};
use milepost_cluster::replica::{ActiveProducer, QueryKind, QueryResponse};
use milepost_records::fetch::{self, PartitionLookup, look_up_partitions};
use milepost_security::Operation;
use milepost_types::LeaderEpoch;
use milepost_wire::protocol::{self, ErrorCode, TopicRef};

use crate::common::error::error_message;
use crate::common::topic_names::{self, PartitionsByName};
use crate::{AdminError, ApiResult, RequestContext};

/// DescribeProducers (API 61, KIP-664): the active producers of a partition and their open transactions.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_producers(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let service = &context.services.fetch;
    let mut request: DescribeProducersRequest = protocol::decode(version, body)?;
    let mut lookups = Vec::new();
    // A partition can have thousands of producers, so it is described only once.
    let mut seen = PartitionsByName::default();
    for topic in &mut request.topics {
        let seen = seen.of(&topic.name);
        topic.partition_indexes.retain(|index| seen.insert(*index));
        let name = TopicRef::Name(topic.name.0.clone());
        let found = match topic_names::validate(&topic.name) {
            Ok(()) => fetch::find_topic(&service.cluster, &name, Operation::Read, &context.permissions),
            Err(e) => Err(e.code()),
        };
        lookups.extend(topic.partition_indexes.iter().map(|index| PartitionLookup {
            location: found.as_ref().map_err(|e| *e).and_then(|topic| fetch::locate_partition(topic, *index)),
            client_epoch: LeaderEpoch(-1),
            read_committed: false,
            kind: Some(QueryKind::Producers),
        }));
    }
    let mut results = look_up_partitions(&service.replicas, &lookups).await.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().zip(&mut results).map(|(index, result)| {
            let partition = PartitionResponse::default().with_partition_index(*index);
            match result {
                Ok(QueryResponse::Producers(producers)) => {
                    partition.with_active_producers(producers.into_iter().map(producer_state).collect())
                }
                Ok(_) => partition.with_error_code(ErrorCode::NotLeaderOrFollower.code()),
                Err(ErrorCode::TopicAuthorizationFailed) => {
                    let error = AdminError::TopicAuthorizationFailed;
                    partition.with_error_code(error.code().code()).with_error_message(error_message(error.to_string()))
                }
                Err(error) => partition.with_error_code(error.code()),
            }
        });
        TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
    });
    protocol::encode(version, &DescribeProducersResponse::default().with_topics(topics.collect()))
}

fn producer_state(producer: ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(producer.producer.id.into())
        .with_producer_epoch(producer.producer.epoch.into())
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.last_timestamp)
        .with_coordinator_epoch(producer.coordinator_epoch.0)
        .with_current_txn_start_offset(producer.txn_start_offset.map_or(-1, |offset| offset.0))
}
