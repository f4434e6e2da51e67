use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::*;

use crate::connection::EncodedRequest;
use crate::requests::NamedRequest;
use crate::target::Target;

/// No group has this member, so its requests change nothing.
const UNKNOWN_MEMBER: &str = "unknown";

// Key types of FindCoordinator.
pub const GROUP: i8 = 0;
pub const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// Requests for groups and their offsets. Those for groups with members are first, because the members send no further
/// heartbeats and expire after 45 s.
pub const GROUP_REQUESTS: &[NamedRequest] = &[
    ("ConsumerGroupDescribe", |to| {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![to.consumer_group()]);
        EncodedRequest::new(&request.with_include_authorized_operations(true))
    }),
    ("ShareGroupDescribe", |to| {
        let request = ShareGroupDescribeRequest::default().with_group_ids(vec![to.share_group()]);
        EncodedRequest::new(&request.with_include_authorized_operations(true))
    }),
    ("DescribeShareGroupOffsets", |to| {
        let topic = DescribeShareGroupOffsetsRequestTopic::default();
        describe_share_group_offsets(to, Some(vec![topic.with_topic_name(to.topic()).with_partitions(vec![0])]))
    }),
    ("DescribeShareGroupOffsets.all", |to| describe_share_group_offsets(to, None)),
    ("AlterShareGroupOffsets", |to| {
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(to.topic())
            .with_partitions(vec![AlterShareGroupOffsetsRequestPartition::default()]);
        let request = AlterShareGroupOffsetsRequest::default().with_group_id(to.share_group());
        EncodedRequest::new(&request.with_topics(vec![topic]))
    }),
    ("DeleteShareGroupOffsets", |to| {
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(to.topic());
        let request = DeleteShareGroupOffsetsRequest::default().with_group_id(to.share_group());
        EncodedRequest::new(&request.with_topics(vec![topic]))
    }),
    // Kafka's response has no partition if max_records is 0, or max_wait_ms expires before the share state is loaded.
    ("ShareFetch", |to| {
        let topic = FetchTopic::default().with_topic_id(to.topic_id).with_partitions(vec![FetchPartition::default()]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(to.share_group()))
            .with_member_id(Some(UNKNOWN_MEMBER.into()))
            .with_max_records(1)
            .with_batch_size(1)
            .with_max_wait_ms(2_000)
            .with_topics(vec![topic]);
        EncodedRequest::new(&request)
    }),
    // Without a session, the response does not depend on topics.
    ("ShareAcknowledge", |to| {
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(to.share_group()))
            .with_member_id(Some(UNKNOWN_MEMBER.into()))
            .with_share_session_epoch(1);
        EncodedRequest::new(&request)
    }),
    ("ShareGroupHeartbeat", |to| {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(to.share_group())
            .with_member_id(UNKNOWN_MEMBER.into())
            .with_member_epoch(1)
            .with_subscribed_topic_names(Some(vec![to.topic()]));
        EncodedRequest::new(&request)
    }),
    ("ConsumerGroupHeartbeat", |to| {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(to.consumer_group())
            .with_member_id(UNKNOWN_MEMBER.into())
            .with_member_epoch(1)
            .with_subscribed_topic_names(Some(vec![to.topic()]));
        EncodedRequest::new(&request)
    }),
    ("FindCoordinator", |to| find_coordinator(to, GROUP)),
    ("FindCoordinator.of_transaction", |to| find_coordinator(to, TRANSACTION)),
    // The key is invalid, because Milepost has no coordinators for share groups.
    ("FindCoordinator.of_share_group", |to| find_coordinator(to, SHARE)),
    ("JoinGroup", |to| {
        let protocol = JoinGroupRequestProtocol::default().with_name("range".into());
        let request = JoinGroupRequest::default()
            .with_group_id(to.group())
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(10_000)
            .with_member_id(UNKNOWN_MEMBER.into())
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);
        EncodedRequest::new(&request)
    }),
    ("SyncGroup", |to| {
        let request = SyncGroupRequest::default()
            .with_group_id(to.group())
            .with_member_id(UNKNOWN_MEMBER.into())
            .with_protocol_type(Some("consumer".into()))
            .with_protocol_name(Some("range".into()));
        EncodedRequest::new(&request)
    }),
    ("Heartbeat", |to| {
        let request = HeartbeatRequest::default().with_group_id(to.group()).with_member_id(UNKNOWN_MEMBER.into());
        EncodedRequest::new(&request)
    }),
    ("LeaveGroup", |to| {
        let member = MemberIdentity::default().with_member_id(UNKNOWN_MEMBER.into());
        EncodedRequest::new(&LeaveGroupRequest::default().with_group_id(to.group()).with_members(vec![member]))
    }),
    ("OffsetCommit", |to| EncodedRequest::new(&commit_offset(to))),
    ("OffsetFetch", |to| {
        let topic = OffsetFetchRequestTopics::default().with_name(to.topic()).with_partition_indexes(vec![0]);
        fetch_offsets(to, Some(vec![topic]))
    }),
    ("OffsetFetch.all", |to| fetch_offsets(to, None)),
    ("OffsetDelete", |to| {
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(to.topic())
            .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
        EncodedRequest::new(&OffsetDeleteRequest::default().with_group_id(to.group()).with_topics(vec![topic]))
    }),
    ("DescribeGroups", |to| {
        let request = DescribeGroupsRequest::default().with_groups(vec![to.group()]);
        EncodedRequest::new(&request.with_include_authorized_operations(true))
    }),
    ("ListGroups", |_| EncodedRequest::new(&ListGroupsRequest::default())),
    ("DeleteGroups", |to| EncodedRequest::new(&DeleteGroupsRequest::default().with_groups_names(vec![to.group()]))),
];

/// Commits offset 0 of the topic for the group without members.
pub fn commit_offset(to: &Target) -> OffsetCommitRequest {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(to.topic())
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    OffsetCommitRequest::default().with_group_id(to.group()).with_topics(vec![topic])
}

fn fetch_offsets(to: &Target, topics: Option<Vec<OffsetFetchRequestTopics>>) -> EncodedRequest {
    let group = OffsetFetchRequestGroup::default().with_group_id(to.group()).with_topics(topics);
    EncodedRequest::new(&OffsetFetchRequest::default().with_groups(vec![group]))
}

fn find_coordinator(to: &Target, key_type: i8) -> EncodedRequest {
    let request = FindCoordinatorRequest::default().with_key_type(key_type).with_coordinator_keys(vec![to.name()]);
    EncodedRequest::new(&request)
}

fn describe_share_group_offsets(
    to: &Target,
    topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
) -> EncodedRequest {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(to.share_group()).with_topics(topics);
    EncodedRequest::new(&DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]))
}
