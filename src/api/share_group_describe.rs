use bytes::Bytes;
use kafka_protocol::messages::share_group_describe_response::{
    Assignment as ResponseAssignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use milepost_cluster::metadata::RootState;
use milepost_coordinator::group::share::{
    ASSIGNOR_NAME, ShareGroupRequest, ShareGroupResponse, ShareMemberDescription,
};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::group::Assignment;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::authorized_operations::GROUP_OPERATIONS;
use crate::common::error::error_message;
use crate::common::groups::{DENIED_ASSIGNMENT_MESSAGE, may_describe_all};
use crate::common::topic_names::distinct;
use crate::{ApiResult, RequestContext};

/// ShareGroupDescribe (API 77, KIP-932).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn share_group_describe(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let permissions = &context.permissions;
    let request: ShareGroupDescribeRequest = decode(version, body)?;
    let mut described_groups = Vec::new();
    for id in distinct(request.group_ids, GroupId::clone) {
        let response = match groups.check_share_groups_enabled() {
            Err((error, message)) => ShareGroupResponse::failed(error, message),
            Ok(()) if !permissions.allows(Operation::Describe, Resource::Group(&id)) => {
                ShareGroupResponse::failed(ErrorCode::GroupAuthorizationFailed, String::new())
            }
            Ok(()) if id.is_empty() => ShareGroupResponse::failed(ErrorCode::InvalidGroupId, String::new()),
            Ok(()) => groups.call_share(&id, ShareGroupRequest::Describe).await,
        };
        let mut group = hide_denied_topics(encode_group(id, response, &groups.cluster.view()), permissions);
        if request.include_authorized_operations && group.error_code == ErrorCode::None.code() {
            group.authorized_operations =
                permissions.authorized_operations(GROUP_OPERATIONS, Resource::Group(&group.group_id));
        }
        described_groups.push(group);
    }
    encode(version, &ShareGroupDescribeResponse::default().with_groups(described_groups))
}

fn encode_group(id: GroupId, response: ShareGroupResponse, view: &RootState) -> DescribedGroup {
    let group = DescribedGroup::default().with_group_id(id);
    let description = match response {
        ShareGroupResponse::Described(description) => description,
        ShareGroupResponse::Failed { error, message } => {
            return group.with_error_code(error.code()).with_error_message(error_message(message));
        }
        ShareGroupResponse::Heartbeat(_) => return group.with_error_code(ErrorCode::UnknownServerError.code()),
    };
    let members = description.members.into_iter().map(|member| encode_member(member, view));
    group
        .with_group_state(StrBytes::from_static_str(description.state))
        .with_group_epoch(description.epoch)
        .with_assignment_epoch(description.assignment_epoch)
        .with_assignor_name(StrBytes::from_static_str(ASSIGNOR_NAME))
        .with_members(members.collect())
}

/// Returns an error instead of the group if the client may not describe a topic that is assigned to one of the members.
fn hide_denied_topics(group: DescribedGroup, permissions: &Permissions) -> DescribedGroup {
    let assigned = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    if may_describe_all(permissions, assigned.map(|topic| &topic.topic_name)) {
        return group;
    }
    DescribedGroup::default()
        .with_group_id(group.group_id)
        .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
        .with_error_message(error_message(DENIED_ASSIGNMENT_MESSAGE))
}

fn encode_member(ShareMemberDescription { id, member }: ShareMemberDescription, view: &RootState) -> Member {
    let text = StrBytes::from_string;
    let metadata = member.metadata;
    Member::default()
        .with_member_id(text(id))
        .with_rack_id(metadata.rack.map(text))
        .with_member_epoch(member.epochs.current)
        .with_client_id(text(metadata.client_id))
        .with_client_host(text(metadata.client_host))
        .with_subscribed_topic_names(metadata.topics.into_iter().map(|name| text(name).into()).collect())
        .with_assignment(encode_assignment(member.assigned, view))
}

/// Leaves out deleted topics.
fn encode_assignment(assignment: Assignment, view: &RootState) -> ResponseAssignment {
    let topics = assignment.into_iter().filter_map(|(id, partitions)| {
        let name = StrBytes::from_string(view.active_topic(id)?.name.clone());
        let topic = TopicPartitions::default().with_topic_id(id.into()).with_topic_name(name.into());
        Some(topic.with_partitions(partitions.into_iter().collect()))
    });
    ResponseAssignment::default().with_topic_partitions(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    #[test]
    fn a_topic_that_is_being_deleted_is_in_no_assignment() {
        let (view, deleted, new) = sample::cluster_with_a_recreated_topic();
        let topics = encode_assignment([(deleted, [0].into()), (new, [0].into())].into(), &view).topic_partitions;
        assert_eq!((topics.len(), topics[0].topic_id), (1, new.into()));
    }
}
