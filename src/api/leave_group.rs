use bytes::Bytes;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};
use milepost_coordinator::group::classic::{ClassicGroupRequest, ClassicGroupResponse, LeavingMember};
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::groups::error_of;
use crate::{ApiResult, RequestContext};

/// A request contains several members since this version.
const BATCHED_SINCE: i16 = 3;

/// LeaveGroup (API 13): removes members from a classic group.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn leave_group(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: LeaveGroupRequest = decode(version, body)?;
    let members = if version >= BATCHED_SINCE {
        request.members
    } else {
        vec![MemberIdentity::default().with_member_id(request.member_id)]
    };
    let leaving = members.iter().map(|member| LeavingMember {
        member_id: member.member_id.to_string(),
        instance_id: member.group_instance_id.as_ref().map(|instance| instance.to_string()),
    });
    let leave = ClassicGroupRequest::Leave(leaving.collect());
    let response = LeaveGroupResponse::default();
    let response = match groups.call_as_member(&context.permissions, &request.group_id, leave).await {
        ClassicGroupResponse::ErrorCodes(errors) if version < BATCHED_SINCE => {
            response.with_error_code(errors.first().copied().unwrap_or(ErrorCode::None).code())
        }
        ClassicGroupResponse::ErrorCodes(errors) => {
            let members = members.into_iter().zip(errors).map(|(member, error)| {
                MemberResponse::default()
                    .with_member_id(member.member_id)
                    .with_group_instance_id(member.group_instance_id)
                    .with_error_code(error.code())
            });
            response.with_members(members.collect())
        }
        other => response.with_error_code(error_of(other).code()),
    };
    encode(version, &response)
}
