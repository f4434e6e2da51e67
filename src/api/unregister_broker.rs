use bytes::Bytes;
use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use milepost_cluster::metadata::{RootEntry, RootRejection, RootResponse};
use milepost_security::Operation;
use milepost_types::BrokerId;
use milepost_wire::protocol::{decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::topics::default_deadline;
use crate::{AdminError, ApiResult, RequestContext};

/// UnregisterBroker (API 64, KIP-631). Only for brokers that are down. In Kafka a live broker would register again
/// immediately; in Milepost its data directory would no longer belong to a registered broker.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn unregister_broker(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: UnregisterBrokerRequest = decode(version, body)?;
    let (code, message) = code_and_message(&unregister(context, BrokerId(request.broker_id.0)).await);
    encode(version, &UnregisterBrokerResponse::default().with_error_code(code).with_error_message(message))
}

async fn unregister(context: &RequestContext, broker: BrokerId) -> Result<RootResponse, AdminError> {
    authorize_cluster_operation(&context.permissions, Operation::Alter)?;
    let admin = &context.services.admin;
    let epoch = admin.cluster.view().broker(broker).ok_or(RootRejection::UnknownBroker)?.epoch;
    context.log_and_propose(RootEntry::RemoveBroker { broker, epoch }, default_deadline()).await
}
