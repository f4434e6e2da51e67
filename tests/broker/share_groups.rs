//! The APIs of share groups (KIP-932), over sockets of real brokers.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_wire::protocol::ErrorCode;

use crate::support::{
    FEW_PARTITIONS, GROUP_KEY, TestClient, TestCluster, call_group_coordinator, coordinator_of, shut_down_all,
    start_broker_in, str_bytes, wait_for_replicas,
};

const GROUP_CONFIG: i8 = 32;
const SAFE_DOWNGRADE: i8 = 2;

fn heartbeat(member: &'static str, epoch: i32) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_member_id(str_bytes(member))
        .with_member_epoch(epoch)
}

fn join(member: &'static str) -> ShareGroupHeartbeatRequest {
    heartbeat(member, 0)
        .with_rack_id(Some(str_bytes("az1")))
        .with_subscribed_topic_names(Some(vec![str_bytes("t").into()]))
}

async fn send_heartbeat(client: &mut TestClient, request: &ShareGroupHeartbeatRequest) -> ShareGroupHeartbeatResponse {
    client.request(ApiKey::ShareGroupHeartbeat, 1, request).await
}

fn partitions(response: &ShareGroupHeartbeatResponse) -> BTreeSet<i32> {
    let assignment = response.assignment.as_ref().expect("an assignment");
    assignment.topic_partitions.iter().flat_map(|topic| topic.partitions.clone()).collect()
}

async fn describe(client: &mut TestClient, id: &'static str) -> share_group_describe_response::DescribedGroup {
    let request = ShareGroupDescribeRequest::default().with_group_ids(vec![str_bytes(id).into()]);
    let request = request.with_include_authorized_operations(true);
    let mut response: ShareGroupDescribeResponse = client.request(ApiKey::ShareGroupDescribe, 1, &request).await;
    response.groups.remove(0)
}

async fn delete(client: &mut TestClient) -> i16 {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![str_bytes("g").into()]);
    let response: DeleteGroupsResponse = client.request(ApiKey::DeleteGroups, 2, &request).await;
    response.results[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn share_groups_assign_partitions_and_are_listed_and_described() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    let topic = client.create_topic("t", 2).await;
    assert_eq!(client.find_coordinator(GROUP_KEY, "g").await.0, 0);
    let a = send_heartbeat(&mut client, &join("a")).await;
    assert_eq!((a.error_code, a.heartbeat_interval_ms), (0, 5000), "{:?}", a.error_message);
    assert_eq!((a.member_id.as_deref(), a.member_epoch, partitions(&a)), (Some("a"), 2, [0, 1].into()));
    let b = send_heartbeat(&mut client, &join("b")).await;
    let a = send_heartbeat(&mut client, &heartbeat("a", 2)).await;
    assert_eq!((a.member_epoch, b.member_epoch), (3, 3));
    assert!(partitions(&a).is_disjoint(&partitions(&b)));
    let unchanged = send_heartbeat(&mut client, &heartbeat("a", 3)).await;
    assert_eq!((unchanged.error_code, unchanged.member_epoch, unchanged.assignment), (0, 3, None));

    let group = describe(&mut client, "g").await;
    assert_eq!((group.error_code, group.group_state.as_str(), group.assignor_name.as_str()), (0, "Stable", "simple"));
    assert_eq!((group.group_epoch, group.assignment_epoch, group.members.len()), (3, 3, 2));
    assert!(group.authorized_operations > 0);
    let member = &group.members[0];
    assert_eq!((member.member_id.as_str(), member.rack_id.as_deref(), member.member_epoch), ("a", Some("az1"), 3));
    assert_eq!((member.client_host.as_str(), member.subscribed_topic_names[0].as_str()), ("/127.0.0.1", "t"));
    let assigned = &member.assignment.topic_partitions[0];
    assert_eq!((assigned.topic_id, assigned.topic_name.as_str()), (topic, "t"));
    let list = async |client: &mut TestClient, state: &'static str, kind: &'static str| {
        let request = ListGroupsRequest::default().with_states_filter(vec![str_bytes(state)]);
        let request = request.with_types_filter(vec![str_bytes(kind)]);
        let response: ListGroupsResponse = client.request(ApiKey::ListGroups, 5, &request).await;
        response.groups.len()
    };
    assert_eq!(list(&mut client, "Stable", "Share").await, 1);
    assert_eq!((list(&mut client, "Empty", "share").await, list(&mut client, "Stable", "consumer").await), (0, 0));

    assert_eq!(delete(&mut client).await, ErrorCode::NonEmptyGroup.code());
    for member in ["a", "b"] {
        let left = send_heartbeat(&mut client, &heartbeat(member, -1)).await;
        assert_eq!((left.error_code, left.member_epoch, left.heartbeat_interval_ms), (0, -1, 0));
    }
    assert_eq!(list(&mut client, "empty", "share").await, 1);
    assert_eq!(describe(&mut client, "g").await.group_state.as_str(), "Empty");
    assert_eq!(delete(&mut client).await, 0);
    assert_eq!(describe(&mut client, "g").await.error_code, ErrorCode::GroupIdNotFound.code());
    broker.shut_down().await;
}

/// The error codes of the APIs for offsets, while share groups are disabled.
async fn use_disabled_offsets(client: &mut TestClient) -> [i16; 3] {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(str_bytes("g").into());
    let describe = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let described: DescribeShareGroupOffsetsResponse =
        client.request(ApiKey::DescribeShareGroupOffsets, 0, &describe).await;
    let alter = AlterShareGroupOffsetsRequest::default().with_group_id(str_bytes("g").into());
    let altered: AlterShareGroupOffsetsResponse = client.request(ApiKey::AlterShareGroupOffsets, 0, &alter).await;
    let delete = DeleteShareGroupOffsetsRequest::default().with_group_id(str_bytes("g").into());
    let deleted: DeleteShareGroupOffsetsResponse = client.request(ApiKey::DeleteShareGroupOffsets, 0, &delete).await;
    [described.groups[0].error_code, altered.error_code, deleted.error_code]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_get_the_error_codes_of_kafka() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let blank = str_bytes(" ");
    let cases = [
        (join("a").with_group_id(str_bytes("").into()), ErrorCode::InvalidRequest),
        (join("a").with_member_id(blank.clone()), ErrorCode::InvalidRequest),
        (join("this id has more characters than a UUID"), ErrorCode::InvalidRequest),
        (join("a").with_rack_id(Some(blank)), ErrorCode::InvalidRequest),
        (join("a").with_subscribed_topic_names(None), ErrorCode::InvalidRequest),
        (join("a").with_subscribed_topic_names(Some(vec![])), ErrorCode::InvalidRequest),
        (heartbeat("a", -2), ErrorCode::InvalidRequest),
        (heartbeat("a", 3), ErrorCode::GroupIdNotFound),
        (heartbeat("a", -1), ErrorCode::GroupIdNotFound),
    ];
    for (request, error) in cases {
        let response = send_heartbeat(&mut client, &request).await;
        assert_eq!(response.error_code, error.code(), "{request:?}");
        assert!(response.error_message.is_some());
    }
    assert_eq!(send_heartbeat(&mut client, &join("a")).await.error_code, 0);
    let stale = send_heartbeat(&mut client, &heartbeat("a", 9)).await;
    assert_eq!(stale.error_code, ErrorCode::FencedMemberEpoch.code());

    let protocol = JoinGroupRequestProtocol::default().with_name(str_bytes("range"));
    let request = JoinGroupRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_protocol_type(str_bytes("consumer"))
        .with_protocols(vec![protocol]);
    let joined: JoinGroupResponse = client.request(ApiKey::JoinGroup, 9, &request).await;
    assert_eq!(joined.error_code, ErrorCode::InconsistentGroupProtocol.code());
    let partition = OffsetCommitRequestPartition::default().with_partition_index(0).with_committed_offset(1);
    let topic = OffsetCommitRequestTopic::default().with_name(str_bytes("t").into()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(str_bytes("g").into()).with_topics(vec![topic]);
    let response: OffsetCommitResponse = client.request(ApiKey::OffsetCommit, 9, &request).await;
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::GroupIdNotFound.code());
    let topic = OffsetFetchRequestTopics::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default().with_group_id(str_bytes("g").into()).with_topics(Some(vec![topic]));
    let request = OffsetFetchRequest::default().with_groups(vec![group.with_member_epoch(-1)]);
    let response: OffsetFetchResponse = client.request(ApiKey::OffsetFetch, 9, &request).await;
    assert_eq!(response.groups[0].topics[0].partitions[0].committed_offset, -1);
    let request = DescribeGroupsRequest::default().with_groups(vec![str_bytes("g").into()]);
    let response: DescribeGroupsResponse = client.request(ApiKey::DescribeGroups, 6, &request).await;
    assert_eq!(response.groups[0].error_code, ErrorCode::GroupIdNotFound.code());
    assert_eq!(response.groups[0].error_message.as_deref(), Some("Group g is not a classic group."));
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![str_bytes("g").into()]);
    let response: ConsumerGroupDescribeResponse = client.request(ApiKey::ConsumerGroupDescribe, 1, &request).await;
    assert_eq!(response.groups[0].error_code, ErrorCode::GroupIdNotFound.code());
    assert_eq!(response.groups[0].error_message.as_deref(), Some("Group g is not a consumer group."));

    let disabled = FeatureUpdateKey::default().with_feature(str_bytes("share.version")).with_max_version_level(0);
    let request =
        UpdateFeaturesRequest::default().with_feature_updates(vec![disabled.with_upgrade_type(SAFE_DOWNGRADE)]);
    let response: UpdateFeaturesResponse =
        client.request(ApiKey::UpdateFeatures, 2, &request.with_timeout_ms(30_000)).await;
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
    let unsupported = ErrorCode::UnsupportedVersion.code();
    assert_eq!(send_heartbeat(&mut client, &heartbeat("a", 1)).await.error_code, unsupported);
    assert_eq!(describe(&mut client, "g").await.error_code, unsupported);
    assert_eq!(use_disabled_offsets(&mut client).await, [unsupported; 3]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_get_the_heartbeat_interval_of_the_group_config() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let set = |name, value| AlterableConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default().with_resource_type(GROUP_CONFIG).with_resource_name(str_bytes("g"));
    let configs = vec![set("share.heartbeat.interval.ms", "6000"), set("consumer.heartbeat.interval.ms", "7000")];
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(configs)]);
    let response: IncrementalAlterConfigsResponse = client.request(ApiKey::IncrementalAlterConfigs, 1, &request).await;
    assert_eq!(response.responses[0].error_code, 0, "{:?}", response.responses[0].error_message);
    assert_eq!(send_heartbeat(&mut client, &join("a")).await.heartbeat_interval_ms, 6000);
    send_heartbeat(&mut client, &heartbeat("a", -1)).await;
    assert_eq!(delete(&mut client).await, 0);
    let consumer = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_member_id(str_bytes("a"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![str_bytes("t").into()]))
        .with_topic_partitions(Some(Vec::new()));
    let response: ConsumerGroupHeartbeatResponse = client.request(ApiKey::ConsumerGroupHeartbeat, 1, &consumer).await;
    assert_eq!((response.error_code, response.heartbeat_interval_ms), (0, 7000));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_coordinator_keeps_the_members_and_their_assignments() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    let mut client = TestClient::connect(&brokers[2]).await;
    client.create_topic("t", 2).await;
    wait_for_replicas(&brokers).await;
    let code = |response: &ShareGroupHeartbeatResponse| response.error_code;
    let call = async |client: &mut TestClient, brokers: &[BrokerServer], request: ShareGroupHeartbeatRequest| {
        call_group_coordinator(brokers, client, async |client| send_heartbeat(client, &request).await, code).await
    };
    let a = call(&mut client, &brokers, join("a")).await;
    let b = call(&mut client, &brokers, join("b")).await;
    assert_eq!((a.member_epoch, b.member_epoch), (2, 3));
    let lost = coordinator_of(&brokers, GROUP_KEY, "g", |_| true).await;
    brokers.remove(lost).shut_down().await;
    client = TestClient::connect(&brokers[0]).await;
    let unchanged = call(&mut client, &brokers, heartbeat("b", 3)).await;
    assert_eq!((unchanged.error_code, unchanged.member_epoch, unchanged.assignment), (0, 3, None));
    let a = call(&mut client, &brokers, heartbeat("a", 2)).await;
    assert_eq!((a.error_code, a.member_epoch), (0, 3));
    assert!(partitions(&a).is_disjoint(&partitions(&b)));
    shut_down_all(brokers).await;
}
