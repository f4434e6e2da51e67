use bytes::Bytes;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};
use milepost_coordinator::group::classic::{ClassicGroupRequest, MemberIdentity};
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::groups::error_of;
use crate::{ApiResult, RequestContext};

/// Heartbeat (API 12): keeps a member of a classic group in the group.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn heartbeat(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: HeartbeatRequest = decode(version, body)?;
    let caller = MemberIdentity {
        member_id: request.member_id.to_string(),
        instance_id: request.group_instance_id.map(|instance| instance.to_string()),
        generation: request.generation_id,
    };
    let heartbeat = ClassicGroupRequest::Heartbeat(caller);
    let response = groups.call_as_member(&context.permissions, &request.group_id, heartbeat).await;
    let error = match error_of(response) {
        // A new coordinator gives all members a new session when it is ready. With an error, they would rejoin or look
        // for another coordinator.
        ErrorCode::CoordinatorLoadInProgress => ErrorCode::None,
        error => error,
    };
    encode(version, &HeartbeatResponse::default().with_error_code(error.code()))
}
