use bytes::Bytes;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use milepost_coordinator::group::classic::{ClassicGroupDescription, ClassicGroupRequest, ClassicGroupResponse};
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::authorized_operations::GROUP_OPERATIONS;
use crate::common::groups::error_of;
use crate::common::topic_names::distinct;
use crate::{ApiResult, RequestContext};

/// A missing group is an error since this version (KIP-1043). Earlier responses describe it as a dead group.
const NOT_FOUND_SINCE: i16 = 6;

/// DescribeGroups (API 15): classic groups.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_groups(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let permissions = &context.permissions;
    let request: DescribeGroupsRequest = decode(version, body)?;
    let mut described_groups = Vec::new();
    for id in distinct(request.groups, GroupId::clone) {
        let response = if permissions.allows(Operation::Describe, Resource::Group(&id)) {
            groups.call_classic(&id, ClassicGroupRequest::Describe).await
        } else {
            ClassicGroupResponse::Failed(ErrorCode::GroupAuthorizationFailed)
        };
        let mut group = encode_group(id, response, version);
        if request.include_authorized_operations && group.error_code == ErrorCode::None.code() {
            group.authorized_operations =
                permissions.authorized_operations(GROUP_OPERATIONS, Resource::Group(&group.group_id));
        }
        described_groups.push(group);
    }
    encode(version, &DescribeGroupsResponse::default().with_groups(described_groups))
}

fn encode_group(id: GroupId, response: ClassicGroupResponse, version: i16) -> DescribedGroup {
    let description = match response {
        ClassicGroupResponse::Described(Some(description)) => description,
        ClassicGroupResponse::Described(None) => return encode_missing(id, "not found", version),
        ClassicGroupResponse::NotClassic => return encode_missing(id, "is not a classic group", version),
        other => return DescribedGroup::default().with_group_id(id).with_error_code(error_of(other).code()),
    };
    let ClassicGroupDescription { state, protocol_type, protocol_name, members } = description;
    let members = members.into_iter().map(|member| {
        DescribedGroupMember::default()
            .with_member_id(StrBytes::from_string(member.id))
            .with_group_instance_id(member.instance_id.map(StrBytes::from_string))
            .with_client_id(StrBytes::from_string(member.client_id))
            .with_client_host(StrBytes::from_string(member.client_host))
            .with_member_metadata(member.metadata)
            .with_member_assignment(member.assignment)
    });
    DescribedGroup::default()
        .with_group_id(id)
        .with_group_state(StrBytes::from_static_str(state))
        .with_protocol_type(StrBytes::from_string(protocol_type))
        .with_protocol_data(StrBytes::from_string(protocol_name))
        .with_members(members.collect())
}

fn encode_missing(id: GroupId, problem: &str, version: i16) -> DescribedGroup {
    let message = StrBytes::from_string(format!("Group {} {problem}.", id.as_str()));
    let dead = DescribedGroup::default().with_group_id(id).with_group_state(StrBytes::from_static_str("Dead"));
    if version < NOT_FOUND_SINCE {
        return dead;
    }
    dead.with_error_code(ErrorCode::GroupIdNotFound.code()).with_error_message(Some(message))
}
