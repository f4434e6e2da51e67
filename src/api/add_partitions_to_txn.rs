use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use milepost_cluster::metadata::{RootState, is_internal};
use milepost_coordinator::transaction::state_machine::{AddPartitions, TransactionRequest, TransactionResponse};
use milepost_records::fetch::locate_partition;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{Partition, Producer, ShardId};
use milepost_wire::protocol::{ErrorCode, decode, encode};
use tokio::time::{Instant, sleep};

use crate::common::transactions::{error_for_version, error_of};
use crate::{ApiResult, RequestContext, TransactionService};

/// A request contains several transactions since this version, and may only verify them (KIP-890). In Kafka only
/// brokers send such requests.
const BATCHED_SINCE: i16 = 4;
/// Clients support PRODUCER_FENCED since this version.
const PRODUCER_FENCED_SINCE: i16 = 2;
/// How long CONCURRENT_TRANSACTIONS is retried. Longer than a leader election.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// AddPartitionsToTxn (API 24, KIP-98).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn add_partitions_to_txn(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let transactions = &context.services.transactions;
    let permissions = &context.permissions;
    let request: AddPartitionsToTxnRequest = decode(version, body)?;
    let response = AddPartitionsToTxnResponse::default();
    if version < BATCHED_SINCE {
        let transaction = AddPartitionsToTxnTransaction::default()
            .with_transactional_id(request.v3_and_below_transactional_id)
            .with_producer_id(request.v3_and_below_producer_id)
            .with_producer_epoch(request.v3_and_below_producer_epoch)
            .with_topics(request.v3_and_below_topics);
        let results = transactions.add_partitions(permissions, version, transaction).await;
        return encode(version, &response.with_results_by_topic_v3_and_below(results));
    }
    if !permissions.allows(Operation::ClusterAction, Resource::Cluster) {
        return encode(version, &response.with_error_code(ErrorCode::ClusterAuthorizationFailed.code()));
    }
    let mut results = Vec::with_capacity(request.transactions.len());
    for transaction in request.transactions {
        let id = transaction.transactional_id.clone();
        let topics = transactions.add_partitions(permissions, version, transaction).await;
        results.push(AddPartitionsToTxnResult::default().with_transactional_id(id).with_topic_results(topics));
    }
    encode(version, &response.with_results_by_transaction(results))
}

impl TransactionService {
    async fn add_partitions(
        &self,
        permissions: &Permissions,
        version: i16,
        transaction: AddPartitionsToTxnTransaction,
    ) -> Vec<AddPartitionsToTxnTopicResult> {
        let found = find_partitions(&self.cluster.view(), permissions, version, &transaction);
        let mut errors = self.add_found_partitions(version, &transaction, &found).await.into_iter();
        let topics = transaction.topics.into_iter().map(|topic| {
            let results = topic.partitions.iter().zip(&mut errors).map(|(index, error)| {
                AddPartitionsToTxnPartitionResult::default()
                    .with_partition_index(*index)
                    .with_partition_error_code(error.code())
            });
            let results = results.collect();
            AddPartitionsToTxnTopicResult::default().with_name(topic.name).with_results_by_partition(results)
        });
        topics.collect()
    }

    /// Adds all partitions or none. Returns an error code per partition.
    async fn add_found_partitions(
        &self,
        version: i16,
        transaction: &AddPartitionsToTxnTransaction,
        found: &[Result<(Partition, ShardId), ErrorCode>],
    ) -> Vec<ErrorCode> {
        let partitions: Vec<(Partition, ShardId)> = found.iter().filter_map(|partition| partition.ok()).collect();
        if partitions.len() < found.len() {
            return found.iter().map(|found| found.err().unwrap_or(ErrorCode::OperationNotAttempted)).collect();
        }
        let id = transaction.transactional_id.as_str();
        if id.is_empty() {
            return vec![ErrorCode::InvalidRequest; found.len()];
        }
        let producer = Producer { id: transaction.producer_id.0, epoch: transaction.producer_epoch };
        let response = if transaction.verify_only {
            let partitions = partitions.into_iter().map(|(partition, _)| partition).collect();
            self.call(id, TransactionRequest::Verify { producer, partitions }).await
        } else if version < BATCHED_SINCE {
            let add = self.add_with_retries(id, AddPartitions { producer, partitions }, Instant::now() + RETRY_TIME);
            self.order.run(id, producer, add).await
        } else {
            self.call(id, TransactionRequest::Add(AddPartitions { producer, partitions })).await
        };
        match response {
            TransactionResponse::Verified(results) => {
                results.into_iter().map(|result| result.err().unwrap_or(ErrorCode::None)).collect()
            }
            other => vec![error_for_version(error_of(&other), version, PRODUCER_FENCED_SINCE); found.len()],
        }
    }

    /// Kafka leaves these retries to the client. But librdkafka may have sent an abort already, and then retries only that.
    /// Without the partitions, the abort would apply to the previous transaction, and its error would be fatal.
    async fn add_with_retries(&self, id: &str, add: AddPartitions, deadline: Instant) -> TransactionResponse {
        loop {
            let mut response = self.call(id, TransactionRequest::Add(add.clone())).await;
            if has_coordinator_changed(error_of(&response)) && !self.coordinators.is_stopped() {
                response = self.forward(id, &add).await.unwrap_or(response);
            }
            if error_of(&response) != ErrorCode::ConcurrentTransactions || Instant::now() >= deadline {
                return response;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Adds the partitions at the current coordinator. `None` if it is not reached.
    async fn forward(&self, id: &str, add: &AddPartitions) -> Option<TransactionResponse> {
        let partitions: Vec<Partition> = add.partitions.iter().map(|(partition, _)| *partition).collect();
        match self.verifier.verify(id, add.producer, &partitions, true).await.pop()? {
            Ok(txn_no) => Some(TransactionResponse::Added { txn_no }),
            Err(error) if has_coordinator_changed(error) => None,
            Err(error) => Some(TransactionResponse::Failed(error)),
        }
    }
}

fn has_coordinator_changed(error: ErrorCode) -> bool {
    use ErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
    matches!(error, NotCoordinator | CoordinatorLoadInProgress | CoordinatorNotAvailable)
}

/// The requested partitions and their shards, in the order of the request. Clients, which send no later version than 3,
/// must be allowed to write with the transactional id and to each topic.
fn find_partitions(
    view: &RootState,
    permissions: &Permissions,
    version: i16,
    transaction: &AddPartitionsToTxnTransaction,
) -> Vec<Result<(Partition, ShardId), ErrorCode>> {
    let is_client = version < BATCHED_SINCE;
    let is_denied = |resource| is_client && !permissions.allows(Operation::Write, resource);
    let is_id_denied = is_denied(Resource::TransactionalId(&transaction.transactional_id));
    let mut found = Vec::new();
    for requested in &transaction.topics {
        let topic = view.topic_by_name(&requested.name);
        let is_forbidden = is_client && is_internal(&requested.name);
        let is_topic_denied = !is_id_denied && (is_forbidden || is_denied(Resource::Topic(&requested.name)));
        found.extend(requested.partitions.iter().map(|index| match topic {
            _ if is_id_denied => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            _ if is_topic_denied => Err(ErrorCode::TopicAuthorizationFailed),
            Some(topic) if !topic.deleting => {
                locate_partition(topic, *index).map(|location| (location.partition, location.shard))
            }
            _ => Err(ErrorCode::UnknownTopicOrPartition),
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
    use milepost_wire::protocol::StrBytes;

    use super::*;
    use crate::common::sample;

    /// The error of one partition of each topic, or NONE.
    fn errors(allowed: &[(Operation, Resource<'_>)], version: i16, topics: &[&'static str]) -> Vec<ErrorCode> {
        let topics = topics.iter().map(|&name| {
            let topic = AddPartitionsToTxnTopic::default().with_name(StrBytes::from_static_str(name).into());
            topic.with_partitions(vec![0])
        });
        let id = StrBytes::from_static_str("id").into();
        let transaction = AddPartitionsToTxnTransaction::default().with_transactional_id(id);
        let transaction = transaction.with_topics(topics.collect());
        let view = sample::cluster_with_a_spare_broker();
        let found = find_partitions(&view, &sample::permissions(allowed), version, &transaction);
        found.into_iter().map(|found| found.err().unwrap_or(ErrorCode::None)).collect()
    }

    #[test]
    fn clients_need_permissions_for_the_transactional_id_and_for_each_topic() {
        let id = (Operation::Write, Resource::TransactionalId("id"));
        let topic = |name| (Operation::Write, Resource::Topic(name));
        let topics = ["t", "u", "none", "__consumer_offsets"];
        let denied = ErrorCode::TopicAuthorizationFailed;
        assert_eq!(
            errors(&[id, topic("t"), topic("none"), topic("__consumer_offsets")], 3, &topics),
            [ErrorCode::None, denied, ErrorCode::UnknownTopicOrPartition, denied]
        );
        assert_eq!(errors(&[topic("t")], 3, &topics), [ErrorCode::TransactionalIdAuthorizationFailed; 4]);
        assert_eq!(errors(&[], BATCHED_SINCE, &["t", "u"]), [ErrorCode::None; 2], "brokers need none of them");
    }
}
