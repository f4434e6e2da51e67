use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionalId};
use milepost_cluster::metadata::RootState;
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::transaction::TransactionMetadata;
use milepost_types::TopicId;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::topic_names::distinct;
use crate::{ApiResult, RequestContext, TransactionService};

/// DescribeTransactions (API 65, KIP-664).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_transactions(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let transactions = &context.services.transactions;
    let permissions = &context.permissions;
    let request: DescribeTransactionsRequest = decode(version, body)?;
    let mut states = Vec::new();
    for id in distinct(request.transactional_ids, TransactionalId::clone) {
        let state = match transactions.metadata_of(permissions, &id).await {
            Ok(metadata) => encode_transaction(&transactions.cluster.view(), permissions, &metadata),
            Err(error) => TransactionState::default().with_error_code(error.code()),
        };
        states.push(state.with_transactional_id(id));
    }
    encode(version, &DescribeTransactionsResponse::default().with_transaction_states(states))
}

impl TransactionService {
    async fn metadata_of(&self, permissions: &Permissions, id: &str) -> Result<Arc<TransactionMetadata>, ErrorCode> {
        if !permissions.allows(Operation::Describe, Resource::TransactionalId(id)) {
            return Err(ErrorCode::TransactionalIdAuthorizationFailed);
        }
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let (shard, partition) = self.read_shard(id).await?;
        let metadata = shard.replica().read(|state| {
            let slot = state.partition(&partition)?.slot;
            state.transactions().get(slot, id).cloned()
        });
        metadata.ok_or(ErrorCode::TransactionalIdNotFound)
    }
}

/// Leaves out deleted topics, and those that the client may not describe.
fn encode_transaction(
    view: &RootState,
    permissions: &Permissions,
    transaction: &TransactionMetadata,
) -> TransactionState {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for partition in transaction.partitions.keys() {
        topics.entry(partition.topic).or_default().push(partition.index);
    }
    let topics = topics.into_iter().filter_map(|(topic, partitions)| {
        let name = &view.active_topic(topic)?.name;
        if !permissions.includes(Operation::Describe, Resource::Topic(name)) {
            return None;
        }
        let name = StrBytes::from_string(name.clone());
        Some(TopicData::default().with_topic(name.into()).with_partitions(partitions))
    });
    TransactionState::default()
        .with_transaction_state(StrBytes::from_static_str(transaction.state.name()))
        .with_transaction_timeout_ms(i32::try_from(transaction.timeout_ms).unwrap_or(i32::MAX))
        .with_transaction_start_time_ms(transaction.started_at)
        .with_producer_id(transaction.producer_id.into())
        .with_producer_epoch(transaction.epoch)
        .with_topics(topics.collect())
}
