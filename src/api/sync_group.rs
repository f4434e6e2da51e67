use bytes::Bytes;
use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use milepost_coordinator::group::classic::{ClassicGroupRequest, ClassicGroupResponse, MemberIdentity, SyncGroup};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::groups::error_of;
use crate::{ApiResult, RequestContext};

/// The request must contain the protocol type and name since this version.
const PROTOCOL_SINCE: i16 = 5;

/// SyncGroup (API 14): gets the assignment of a member of a classic group. The leader of the group sends all
/// assignments.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn sync_group(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: SyncGroupRequest = decode(version, body)?;
    let group_id = request.group_id.0.clone();
    let has_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    let result = if version < PROTOCOL_SINCE || has_protocol {
        let sync = ClassicGroupRequest::Sync(decode_sync(request));
        groups.call_as_member(&context.permissions, &group_id, sync).await
    } else {
        ClassicGroupResponse::Failed(ErrorCode::InconsistentGroupProtocol)
    };
    let response = SyncGroupResponse::default();
    let response = match result {
        ClassicGroupResponse::Synced { protocol_type, protocol_name, assignment } => response
            .with_protocol_type(protocol_type.map(StrBytes::from_string))
            .with_protocol_name(protocol_name.map(StrBytes::from_string))
            .with_assignment(assignment),
        other => response.with_error_code(error_of(other).code()),
    };
    encode(version, &response)
}

fn decode_sync(request: SyncGroupRequest) -> SyncGroup {
    let caller = MemberIdentity {
        member_id: request.member_id.to_string(),
        instance_id: request.group_instance_id.map(|instance| instance.to_string()),
        generation: request.generation_id,
    };
    let text = |text: StrBytes| text.to_string();
    SyncGroup {
        caller,
        protocol_type: request.protocol_type.map(text),
        protocol_name: request.protocol_name.map(text),
        assignments: request.assignments.into_iter().map(|a| (a.member_id.to_string(), a.assignment)).collect(),
    }
}
