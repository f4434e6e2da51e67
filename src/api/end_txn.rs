use bytes::Bytes;
use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse};
use milepost_coordinator::transaction::state_machine::{EndTransaction, TransactionRequest, TransactionResponse};
use milepost_security::{Operation, Resource};
use milepost_types::Producer;
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::transactions::{error_for_version, error_of};
use crate::{ApiResult, RequestContext};

/// Clients support PRODUCER_FENCED since this version.
const PRODUCER_FENCED_SINCE: i16 = 2;
/// The end of a transaction raises the producer epoch since this version, and the response contains it (KIP-890).
const BUMPS_EPOCH_SINCE: i16 = 5;

/// EndTxn (API 26, KIP-98): commits or aborts a transaction. The response is sent when this decision is committed. The
/// markers are written afterwards.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn end_txn(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let transactions = &context.services.transactions;
    let request: EndTxnRequest = decode(version, body)?;
    let id = request.transactional_id.as_str();
    let producer = Producer { id: request.producer_id.0, epoch: request.producer_epoch };
    let commit = request.committed;
    let bumps_epoch = version >= BUMPS_EPOCH_SINCE;
    let end =
        |new_producer_id| TransactionRequest::End(EndTransaction { producer, commit, bumps_epoch, new_producer_id });
    let result = if !context.permissions.allows(Operation::Write, Resource::TransactionalId(id)) {
        TransactionResponse::Failed(ErrorCode::TransactionalIdAuthorizationFailed)
    } else if id.is_empty() {
        TransactionResponse::Failed(ErrorCode::InvalidRequest)
    } else {
        let term_on_arrival = transactions.coordinator_term(id);
        let call = async {
            if commit && let Err(error) = transactions.store_records(id, producer).await {
                return TransactionResponse::Failed(error);
            }
            // While the request waited, the producer may have begun its next transaction at another coordinator.
            if transactions.coordinator_term(id) != term_on_arrival {
                return TransactionResponse::Failed(ErrorCode::NotCoordinator);
            }
            transactions.call_with_producer_id(id, end).await
        };
        transactions.order.run(id, producer, call).await
    };
    let error = error_for_version(error_of(&result), version, PRODUCER_FENCED_SINCE);
    let mut response = EndTxnResponse::default().with_error_code(error.code());
    if let TransactionResponse::Producer(next) = result
        && bumps_epoch
    {
        response = response.with_producer_id(next.id.into()).with_producer_epoch(next.epoch);
    }
    encode(version, &response)
}
