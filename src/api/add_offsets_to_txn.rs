use bytes::Bytes;
use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use milepost_coordinator::coordinator_partition;
use milepost_coordinator::transaction::state_machine::{AddPartitions, TransactionRequest, TransactionResponse};
use milepost_security::{Operation, Resource};
use milepost_types::{Partition, Producer, ShardId};
use milepost_wire::protocol::{ErrorCode, decode, encode};
use tokio::time::{Duration, Instant};

use crate::common::transactions::{error_for_version, error_of};
use crate::{ApiResult, RequestContext, TransactionService};

/// Clients support PRODUCER_FENCED since this version.
const PRODUCER_FENCED_SINCE: i16 = 2;
/// How long a request waits while `__consumer_offsets` is created.
const TOPIC_CREATION_TIMEOUT: Duration = Duration::from_secs(5);

/// AddOffsetsToTxn (API 25, KIP-98). Adds the group's partition of `__consumer_offsets` to the transaction.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn add_offsets_to_txn(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let transactions = &context.services.transactions;
    let permissions = &context.permissions;
    let request: AddOffsetsToTxnRequest = decode(version, body)?;
    let id = request.transactional_id.as_str();
    let producer = Producer { id: request.producer_id.0, epoch: request.producer_epoch };
    let result = if !permissions.allows(Operation::Write, Resource::TransactionalId(id)) {
        TransactionResponse::Failed(ErrorCode::TransactionalIdAuthorizationFailed)
    } else if !permissions.allows(Operation::Read, Resource::Group(&request.group_id)) {
        TransactionResponse::Failed(ErrorCode::GroupAuthorizationFailed)
    } else if id.is_empty() {
        TransactionResponse::Failed(ErrorCode::InvalidRequest)
    } else {
        transactions.order.run(id, producer, transactions.add_group(id, producer, &request.group_id)).await
    };
    let error = error_for_version(error_of(&result), version, PRODUCER_FENCED_SINCE);
    encode(version, &AddOffsetsToTxnResponse::default().with_error_code(error.code()))
}

impl TransactionService {
    async fn add_group(&self, id: &str, producer: Producer, group_id: &str) -> TransactionResponse {
        match self.locate_group(group_id).await {
            Ok(partition) => {
                let add = AddPartitions { producer, partitions: vec![partition] };
                self.call(id, TransactionRequest::Add(add)).await
            }
            Err(error) => TransactionResponse::Failed(error),
        }
    }

    /// The group's partition of `__consumer_offsets`, and its shard. Creates the topic if necessary, because a producer
    /// may commit offsets before any client has looked for the coordinator of a group.
    async fn locate_group(&self, group_id: &str) -> Result<(Partition, ShardId), ErrorCode> {
        let deadline = Instant::now() + TOPIC_CREATION_TIMEOUT;
        let topic = self.admin.ensure_consumer_offsets_topic(deadline).await.map_err(|e| {
            tracing::warn!(error = %e, "coordinator topic of groups not available");
            ErrorCode::CoordinatorNotAvailable
        })?;
        let (shard, partition) = coordinator_partition(&topic, group_id).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        Ok((partition, shard))
    }
}
