use bytes::Bytes;
use kafka_protocol::messages::{AddRaftVoterRequest, AddRaftVoterResponse};
use milepost_security::Operation;
use milepost_types::BrokerId;
use milepost_wire::protocol::{decode, encode, text};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::{AdminError, ApiResult, RequestContext};

/// AddRaftVoter (API 80, KIP-853). Always rejected: the controller selects the voters of the root shard from the live
/// brokers and their zones, and would revert a manual change.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn add_raft_voter(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: AddRaftVoterRequest = decode(version, body)?;
    let (code, message) = code_and_message(&reject(context, &request));
    encode(
        version,
        &AddRaftVoterResponse::default().with_error_code(code).with_error_message(message.as_deref().map(text)),
    )
}

fn reject(context: &RequestContext, request: &AddRaftVoterRequest) -> Result<(), AdminError> {
    authorize_cluster_operation(&context.permissions, Operation::Alter)?;
    let admin = &context.services.admin;
    admin.check_cluster_id(request.cluster_id.as_deref())?;
    let broker = BrokerId(request.voter_id);
    if admin.is_root_voter(broker, None) {
        return Err(AdminError::DuplicateVoter(broker));
    }
    Err(AdminError::VotersNotConfigurable)
}
