use bytes::Bytes;
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment as ResponseAssignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId};
use milepost_cluster::metadata::RootState;
use milepost_coordinator::group::consumer::{ConsumerGroupRequest, ConsumerGroupResponse, ConsumerMemberDescription};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::group::Assignment;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::authorized_operations::GROUP_OPERATIONS;
use crate::common::error::error_message;
use crate::common::groups::{DENIED_ASSIGNMENT_MESSAGE, may_describe_all};
use crate::common::topic_names::distinct;
use crate::{ApiResult, RequestContext};

/// The response has the type of each member since this version (KIP-1099).
const MEMBER_TYPE_SINCE: i16 = 1;
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// ConsumerGroupDescribe (API 69, KIP-848).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn consumer_group_describe(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let permissions = &context.permissions;
    let request: ConsumerGroupDescribeRequest = decode(version, body)?;
    let mut described_groups = Vec::new();
    for id in distinct(request.group_ids, GroupId::clone) {
        let response = if !permissions.allows(Operation::Describe, Resource::Group(&id)) {
            ConsumerGroupResponse::failed(ErrorCode::GroupAuthorizationFailed, String::new())
        } else if id.is_empty() {
            ConsumerGroupResponse::failed(ErrorCode::InvalidGroupId, String::new())
        } else {
            groups.call_consumer(&id, ConsumerGroupRequest::Describe).await
        };
        let group = encode_group(id, response, &groups.cluster.view(), version);
        let mut group = hide_denied_topics(group, permissions);
        if request.include_authorized_operations && group.error_code == ErrorCode::None.code() {
            group.authorized_operations =
                permissions.authorized_operations(GROUP_OPERATIONS, Resource::Group(&group.group_id));
        }
        described_groups.push(group);
    }
    encode(version, &ConsumerGroupDescribeResponse::default().with_groups(described_groups))
}

fn encode_group(id: GroupId, response: ConsumerGroupResponse, view: &RootState, version: i16) -> DescribedGroup {
    let group = DescribedGroup::default().with_group_id(id);
    let description = match response {
        ConsumerGroupResponse::Described(description) => description,
        ConsumerGroupResponse::Failed { error, message } => {
            return group.with_error_code(error.code()).with_error_message(error_message(message));
        }
        ConsumerGroupResponse::Done | ConsumerGroupResponse::Heartbeat(_) => {
            return group.with_error_code(ErrorCode::UnknownServerError.code());
        }
    };
    let members = description.members.into_iter().map(|member| encode_member(member, view, version));
    group
        .with_group_state(StrBytes::from_static_str(description.state))
        .with_group_epoch(description.epoch)
        .with_assignment_epoch(description.assignment_epoch)
        .with_assignor_name(StrBytes::from_static_str(description.assignor))
        .with_members(members.collect())
}

/// Returns an error instead of the group if the client may not describe a topic that is assigned to one of the members.
fn hide_denied_topics(group: DescribedGroup, permissions: &Permissions) -> DescribedGroup {
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let topics = assignments.flat_map(|assignment| &assignment.topic_partitions).map(|topic| &topic.topic_name);
    if may_describe_all(permissions, topics) {
        return group;
    }
    DescribedGroup::default()
        .with_group_id(group.group_id)
        .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
        .with_error_message(error_message(DENIED_ASSIGNMENT_MESSAGE))
}

fn encode_member(member: ConsumerMemberDescription, view: &RootState, version: i16) -> Member {
    let text = StrBytes::from_string;
    let metadata = member.metadata;
    let member_type = if metadata.classic.is_some() { CLASSIC_MEMBER } else { CONSUMER_MEMBER };
    // Partitions that the member has not revoked yet are still assigned to it.
    let mut assigned = member.current.assigned.assignment();
    for (topic, partitions) in member.current.pending_revocation.assignment() {
        assigned.entry(topic).or_default().extend(partitions);
    }
    let encoded = Member::default()
        .with_member_id(text(member.id))
        .with_instance_id(metadata.instance_id.map(text))
        .with_rack_id(metadata.rack.map(text))
        .with_member_epoch(member.current.epoch)
        .with_client_id(text(metadata.client_id))
        .with_client_host(text(metadata.client_host))
        .with_subscribed_topic_names(metadata.topics.into_iter().map(|name| text(name).into()).collect())
        .with_subscribed_topic_regex(Some(text(metadata.topic_pattern.unwrap_or_default())))
        .with_assignment(encode_assignment(assigned, view))
        .with_target_assignment(encode_assignment(member.target, view));
    if version >= MEMBER_TYPE_SINCE { encoded.with_member_type(member_type) } else { encoded }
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
    use milepost_shard::group::{ClassicMemberMetadata, ConsumerMemberMetadata, CurrentAssignment};

    use super::*;
    use crate::common::sample;

    #[test]
    fn the_member_type_is_the_protocol_of_the_member() {
        let type_of = |classic: Option<ClassicMemberMetadata>| {
            let metadata = ConsumerMemberMetadata { classic, ..ConsumerMemberMetadata::default() };
            let current = CurrentAssignment::default();
            let member = ConsumerMemberDescription { id: "a".into(), metadata, current, target: Assignment::new() };
            encode_member(member, &RootState::default(), MEMBER_TYPE_SINCE).member_type
        };
        let classic = ClassicMemberMetadata { session_timeout_ms: 1, protocols: Vec::new() };
        assert_eq!((type_of(Some(classic)), type_of(None)), (CLASSIC_MEMBER, CONSUMER_MEMBER));
    }

    #[test]
    fn a_topic_that_is_being_deleted_is_in_no_assignment() {
        let (view, deleted, new) = sample::cluster_with_a_recreated_topic();
        let topics = encode_assignment([(deleted, [0].into()), (new, [0].into())].into(), &view).topic_partitions;
        assert_eq!((topics.len(), topics[0].topic_id), (1, new.into()));
    }

    #[test]
    fn members_are_hidden_if_one_of_them_has_a_denied_topic() {
        let assignment = |topic: &'static str| {
            let topic = TopicPartitions::default().with_topic_name(StrBytes::from_static_str(topic).into());
            ResponseAssignment::default().with_topic_partitions(vec![topic])
        };
        let member = Member::default().with_assignment(assignment("a")).with_target_assignment(assignment("b"));
        let group = DescribedGroup::default().with_group_id(StrBytes::from_static_str("g").into());
        let group = group.with_members(vec![Member::default(), member]);
        let describe = |topic| (Operation::Describe, Resource::Topic(topic));
        let permitted = sample::permissions(&[describe("a"), describe("b")]);
        assert_eq!(hide_denied_topics(group.clone(), &permitted), group);
        let hidden = hide_denied_topics(group.clone(), &sample::permissions(&[describe("a")]));
        assert_eq!((hidden.error_code, hidden.members.len()), (ErrorCode::TopicAuthorizationFailed.code(), 0));
        assert_eq!(hidden.group_id, group.group_id);
    }
}
