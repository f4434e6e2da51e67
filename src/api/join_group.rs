use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use milepost_coordinator::group::classic::{ClassicGroupRequest, ClassicGroupResponse, JoinGroup, JoinGroupResult};
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use uuid::Uuid;

use crate::common::groups::error_of;
use crate::{ApiResult, ClientInfo, RequestContext};

const REBALANCE_TIMEOUT_SINCE: i16 = 1;
/// New members receive their id first and join again with it (KIP-394).
const MEMBER_ID_REQUIRED_SINCE: i16 = 4;
/// The protocol name in the response may be null since this version.
const NULL_PROTOCOL_SINCE: i16 = 7;
const SKIP_ASSIGNMENT_SINCE: i16 = 9;

/// JoinGroup (API 11): joins a classic group.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn join_group(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let client = &context.client;
    let request: JoinGroupRequest = decode(version, body)?;
    let group_id = request.group_id.0.clone();
    let member_id = request.member_id.clone();
    if let Some(reason) = request.reason.as_deref().filter(|reason| !reason.is_empty()) {
        tracing::debug!(group = group_id.as_str(), member = member_id.as_str(), reason, "member joins");
    }
    let session_timeout = millis(request.session_timeout_ms);
    let config = &groups.config;
    let result = if !context.permissions.allows(Operation::Read, Resource::Group(&group_id)) {
        ClassicGroupResponse::JoinFailed { error: ErrorCode::GroupAuthorizationFailed, member_id: String::new() }
    } else if (config.session_timeout_min..=config.session_timeout_max).contains(&session_timeout) {
        let join = decode_join(request, client, version);
        groups.call_classic_with_id(&group_id, ClassicGroupRequest::Join(join)).await
    } else if group_id.is_empty() {
        ClassicGroupResponse::Failed(ErrorCode::InvalidGroupId)
    } else {
        ClassicGroupResponse::Failed(ErrorCode::InvalidSessionTimeout)
    };
    let failed = |error: ErrorCode, member_id: StrBytes| {
        let response = JoinGroupResponse::default().with_error_code(error.code()).with_member_id(member_id);
        response.with_protocol_name((version < NULL_PROTOCOL_SINCE).then(StrBytes::default))
    };
    let response = match result {
        ClassicGroupResponse::Joined(joined) => encode_joined(joined),
        ClassicGroupResponse::JoinFailed { error, member_id } => failed(error, StrBytes::from_string(member_id)),
        other => failed(error_of(other), member_id),
    };
    encode(version, &response)
}

fn decode_join(request: JoinGroupRequest, client: &ClientInfo, version: i16) -> JoinGroup {
    let has_rebalance_timeout = version >= REBALANCE_TIMEOUT_SINCE;
    let rebalance_timeout_ms =
        if has_rebalance_timeout { request.rebalance_timeout_ms } else { request.session_timeout_ms };
    // Copied, because the metadata lives as long as the group, and would keep the whole frame in memory.
    let protocols = request.protocols.iter().map(|p| (p.name.to_string(), Bytes::copy_from_slice(&p.metadata)));
    JoinGroup {
        member_id: request.member_id.to_string(),
        instance_id: request.group_instance_id.map(|instance| instance.to_string()),
        client_id: client.client_id.as_deref().unwrap_or_default().to_owned(),
        // The format of Java's InetAddress.
        client_host: format!("/{}", client.address.ip()),
        session_timeout: millis(request.session_timeout_ms),
        rebalance_timeout: millis(rebalance_timeout_ms),
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.collect(),
        member_id_suffix: Uuid::new_v4().to_string(),
        member_id_required: version >= MEMBER_ID_REQUIRED_SINCE,
        supports_skip_assignment: version >= SKIP_ASSIGNMENT_SINCE,
    }
}

fn encode_joined(joined: JoinGroupResult) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|(id, instance_id, metadata)| {
        JoinGroupResponseMember::default()
            .with_member_id(StrBytes::from_string(id))
            .with_group_instance_id(instance_id.map(StrBytes::from_string))
            .with_metadata(metadata)
    });
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_type(joined.protocol_type.map(StrBytes::from_string))
        .with_protocol_name(Some(StrBytes::from_string(joined.protocol_name.unwrap_or_default())))
        .with_leader(StrBytes::from_string(joined.leader))
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(StrBytes::from_string(joined.member_id))
        .with_members(members.collect())
}

fn millis(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}
