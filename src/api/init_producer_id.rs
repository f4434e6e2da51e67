use bytes::Bytes;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use milepost_coordinator::transaction::state_machine::{InitProducer, TransactionRequest, TransactionResponse};
use milepost_security::{Operation, Permissions, Resource, ResourceType};
use milepost_types::Producer;
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::transactions::{error_for_version, error_of};
use crate::{ApiResult, RequestContext, TransactionService};

/// Clients support PRODUCER_FENCED since this version.
const PRODUCER_FENCED_SINCE: i16 = 4;

/// InitProducerId (API 22, KIP-98): issues a producer id, and fences earlier producers with the same transactional id.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn init_producer_id(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let transactions = &context.services.transactions;
    let request: InitProducerIdRequest = decode(version, body)?;
    let authorized = authorize(&context.permissions, &request);
    let producer = match authorized.and_then(|()| current_producer(&request)) {
        Ok(current) => match &request.transactional_id {
            Some(id) => transactions.init_transactional(id, request.transaction_timeout_ms, current).await,
            None => transactions.init_idempotent().await,
        },
        Err(error) => Err(error),
    };
    let error = error_for_version(producer.err().unwrap_or(ErrorCode::None), version, PRODUCER_FENCED_SINCE);
    let Producer { id, epoch } = producer.unwrap_or(Producer { id: -1, epoch: -1 });
    let response = InitProducerIdResponse::default().with_error_code(error.code());
    encode(version, &response.with_producer_id(id.into()).with_producer_epoch(epoch))
}

/// # Errors
/// The client may not write with the transactional id. Without one, it must be allowed to write to at least one topic,
/// or to send idempotent batches.
fn authorize(permissions: &Permissions, request: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    let Some(id) = &request.transactional_id else {
        let may_write = permissions.has_on_any(Operation::Write, ResourceType::Topic)
            || permissions.allows(Operation::IdempotentWrite, Resource::Cluster);
        return if may_write { Ok(()) } else { Err(ErrorCode::ClusterAuthorizationFailed) };
    };
    let may_write = permissions.allows(Operation::Write, Resource::TransactionalId(id))
        && (!request.enable_2_pc || permissions.allows(Operation::TwoPhaseCommit, Resource::TransactionalId(id)));
    if may_write { Ok(()) } else { Err(ErrorCode::TransactionalIdAuthorizationFailed) }
}

/// The id and epoch that the producer already has, if any (KIP-360).
fn current_producer(request: &InitProducerIdRequest) -> Result<Option<Producer>, ErrorCode> {
    match (request.producer_id.0, request.producer_epoch) {
        (-1, -1) => Ok(None),
        (-1, _) | (_, -1) => Err(ErrorCode::InvalidRequest),
        (id, epoch) => Ok(Some(Producer { id, epoch })),
    }
}

impl TransactionService {
    async fn init_transactional(
        &self,
        id: &str,
        timeout_ms: i32,
        current_producer: Option<Producer>,
    ) -> Result<Producer, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let timeout_max_ms = self.config.timeout_max.as_millis();
        let timeout_ms = u32::try_from(timeout_ms).ok().filter(|ms| (1..=timeout_max_ms).contains(&u128::from(*ms)));
        let timeout_ms = timeout_ms.ok_or(ErrorCode::InvalidTransactionTimeout)?;
        let init =
            |new_producer_id| TransactionRequest::Init(InitProducer { timeout_ms, current_producer, new_producer_id });
        match self.call_with_producer_id(id, init).await {
            TransactionResponse::Producer(producer) => Ok(producer),
            other => Err(error_of(&other)),
        }
    }

    /// A producer without a transactional id always gets a new producer id.
    async fn init_idempotent(&self) -> Result<Producer, ErrorCode> {
        // A retry is always safe, because producer ids may remain unused.
        let id = self.cluster.next_producer_id().await.map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
        Ok(Producer { id, epoch: 0 })
    }
}

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::StrBytes;

    use super::*;
    use crate::common::sample;

    #[test]
    fn an_idempotent_producer_needs_a_permission_for_any_topic_or_for_the_cluster() {
        let authorize = |operation, resource| {
            let request = InitProducerIdRequest::default().with_transactional_id(None);
            authorize(&sample::permissions(&[(operation, resource)]), &request)
        };
        assert_eq!(authorize(Operation::Write, Resource::Topic("t")), Ok(()));
        assert_eq!(authorize(Operation::IdempotentWrite, Resource::Cluster), Ok(()));
        let denied = Err(ErrorCode::ClusterAuthorizationFailed);
        assert_eq!(authorize(Operation::Read, Resource::Topic("t")), denied);
        assert_eq!(authorize(Operation::Write, Resource::TransactionalId("t")), denied);
    }

    #[test]
    fn two_phase_commit_needs_its_own_permission() {
        let write = (Operation::Write, Resource::TransactionalId("a"));
        let two_phase_commit = (Operation::TwoPhaseCommit, Resource::TransactionalId("a"));
        let authorize = |allowed: &[_], enable_2_pc| {
            let id = StrBytes::from_static_str("a").into();
            let request = InitProducerIdRequest::default().with_transactional_id(Some(id));
            authorize(&sample::permissions(allowed), &request.with_enable_2_pc(enable_2_pc))
        };
        let denied = Err(ErrorCode::TransactionalIdAuthorizationFailed);
        assert_eq!(authorize(&[write], false), Ok(()));
        assert_eq!(authorize(&[write], true), denied);
        assert_eq!(authorize(&[write, two_phase_commit], true), Ok(()));
        assert_eq!(authorize(&[two_phase_commit], true), denied);
    }

    #[test]
    fn producer_id_and_epoch_are_both_set_or_both_missing() {
        let current = |id: i64, epoch: i16| {
            let request = InitProducerIdRequest::default();
            current_producer(&request.with_producer_id(id.into()).with_producer_epoch(epoch))
        };
        assert_eq!(current(-1, -1), Ok(None));
        assert_eq!(current(7, 0), Ok(Some(Producer { id: 7, epoch: 0 })));
        assert_eq!(current(-2, -2), Ok(Some(Producer { id: -2, epoch: -2 })), "no such producer exists");
        for (id, epoch) in [(7, -1), (-1, 0)] {
            assert_eq!(current(id, epoch), Err(ErrorCode::InvalidRequest));
        }
    }
}
