//! The APIs of classic groups, over sockets of real brokers.

use bytes::Bytes;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_wire::protocol::{ErrorCode, StrBytes};
use tokio::time::timeout;

use crate::support::{
    GROUP_KEY, TEST_TIMEOUT, TestClient, TestCluster, coordinator_of, shut_down_all, start_broker_in, str_bytes,
    wait_for_replicas,
};

const FAST: &[&str] = &["--group-initial-rebalance-delay=0s", "--offsets-topic-partitions=5"];

trait ClassicGroupClient {
    async fn find_coordinator_in_version(&mut self, version: i16, group: &'static str) -> (i16, i32, i32);
    async fn join(&mut self, version: i16, group: &'static str, member: &StrBytes) -> JoinGroupResponse;
    async fn sync(&mut self, version: i16, group: &'static str, joined: &JoinGroupResponse) -> SyncGroupResponse;
    async fn heartbeat(&mut self, version: i16, group: &'static str, joined: &JoinGroupResponse) -> i16;
    async fn leave(&mut self, version: i16, group: &'static str, member: &StrBytes) -> i16;
    async fn commit(
        &mut self,
        version: i16,
        group: &'static str,
        member: Option<&JoinGroupResponse>,
        offset: i64,
    ) -> i16;
    async fn fetch_offset(&mut self, version: i16, group: &'static str) -> Result<i64, i16>;
}

impl ClassicGroupClient for TestClient {
    async fn find_coordinator_in_version(&mut self, version: i16, group: &'static str) -> (i16, i32, i32) {
        let request = FindCoordinatorRequest::default();
        let request = match version {
            0..=3 => request.with_key(str_bytes(group)),
            _ => request.with_coordinator_keys(vec![str_bytes(group)]),
        };
        let found: FindCoordinatorResponse = self.request(ApiKey::FindCoordinator, version, &request).await;
        match found.coordinators.first() {
            Some(coordinator) => (coordinator.error_code, coordinator.node_id.0, coordinator.port),
            None => (found.error_code, found.node_id.0, found.port),
        }
    }

    async fn join(&mut self, version: i16, group: &'static str, member: &StrBytes) -> JoinGroupResponse {
        let protocol = JoinGroupRequestProtocol::default().with_name(str_bytes("range"));
        let protocol = protocol.with_metadata(Bytes::from_static(&[0, 0, 0, 0, 0, 1, 0, 1, b't']));
        let request = JoinGroupRequest::default()
            .with_group_id(str_bytes(group).into())
            .with_session_timeout_ms(30_000)
            .with_rebalance_timeout_ms(if version > 0 { 60_000 } else { -1 })
            .with_member_id(member.clone())
            .with_protocol_type(str_bytes("consumer"))
            .with_protocols(vec![protocol]);
        self.request(ApiKey::JoinGroup, version, &request).await
    }

    async fn sync(&mut self, version: i16, group: &'static str, joined: &JoinGroupResponse) -> SyncGroupResponse {
        let assignments = joined.members.iter().map(|member| {
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(Bytes::copy_from_slice(member.member_id.as_bytes()))
        });
        let request = SyncGroupRequest::default()
            .with_group_id(str_bytes(group).into())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_protocol_type((version >= 5).then(|| str_bytes("consumer")))
            .with_protocol_name((version >= 5).then(|| str_bytes("range")))
            .with_assignments(assignments.collect());
        self.request(ApiKey::SyncGroup, version, &request).await
    }

    async fn heartbeat(&mut self, version: i16, group: &'static str, joined: &JoinGroupResponse) -> i16 {
        let request = HeartbeatRequest::default()
            .with_group_id(str_bytes(group).into())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone());
        let response: HeartbeatResponse = self.request(ApiKey::Heartbeat, version, &request).await;
        response.error_code
    }

    async fn leave(&mut self, version: i16, group: &'static str, member: &StrBytes) -> i16 {
        let request = LeaveGroupRequest::default().with_group_id(str_bytes(group).into());
        let request = match version {
            0..=2 => request.with_member_id(member.clone()),
            _ => request.with_members(vec![MemberIdentity::default().with_member_id(member.clone())]),
        };
        let left: LeaveGroupResponse = self.request(ApiKey::LeaveGroup, version, &request).await;
        left.members.first().map_or(left.error_code, |member| member.error_code)
    }

    async fn commit(
        &mut self,
        version: i16,
        group: &'static str,
        member: Option<&JoinGroupResponse>,
        offset: i64,
    ) -> i16 {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(1).with_committed_offset(offset);
        let partition = partition.with_committed_metadata(Some(str_bytes("note")));
        let topic =
            OffsetCommitRequestTopic::default().with_name(str_bytes("t").into()).with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(str_bytes(group).into())
            .with_generation_id_or_member_epoch(member.map_or(-1, |joined| joined.generation_id))
            .with_member_id(member.map(|joined| joined.member_id.clone()).unwrap_or_default())
            .with_topics(vec![topic]);
        let response: OffsetCommitResponse = self.request(ApiKey::OffsetCommit, version, &request).await;
        response.topics[0].partitions[0].error_code
    }

    /// -1 if the group has no offset.
    async fn fetch_offset(&mut self, version: i16, group: &'static str) -> Result<i64, i16> {
        let request = OffsetFetchRequest::default();
        if version < 8 {
            let topic =
                OffsetFetchRequestTopic::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![1]);
            let request = request.with_group_id(str_bytes(group).into()).with_topics(Some(vec![topic]));
            let response: OffsetFetchResponse = self.request(ApiKey::OffsetFetch, version, &request).await;
            let Some(topic) = response.topics.first() else { return Err(response.error_code) };
            let partition = &topic.partitions[0];
            return match partition.error_code {
                0 => Ok(partition.committed_offset),
                error => Err(error),
            };
        }
        let topic =
            OffsetFetchRequestTopics::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![1]);
        let group =
            OffsetFetchRequestGroup::default().with_group_id(str_bytes(group).into()).with_topics(Some(vec![topic]));
        let response: OffsetFetchResponse =
            self.request(ApiKey::OffsetFetch, version, &request.with_groups(vec![group])).await;
        let group = &response.groups[0];
        group.topics.first().map(|topic| topic.partitions[0].committed_offset).ok_or(group.error_code)
    }
}

/// Joins as the only member, until the group is stable.
async fn join_alone(client: &mut TestClient, group: &'static str) -> JoinGroupResponse {
    let first = client.join(9, group, &StrBytes::default()).await;
    assert_eq!(first.error_code, ErrorCode::MemberIdRequired.code());
    let joined = client.join(9, group, &first.member_id).await;
    assert_eq!((joined.error_code, &joined.leader), (0, &joined.member_id));
    assert_eq!(client.sync(5, group, &joined).await.assignment, joined.member_id.as_bytes());
    joined
}

/// `g` has one member, and `none` does not exist.
async fn check_describe_groups(client: &mut TestClient) {
    for version in 0..=6 {
        let ids = ["g", "none", "g"].map(|id| str_bytes(id).into()).to_vec();
        let request = DescribeGroupsRequest::default().with_groups(ids);
        let request = request.with_include_authorized_operations(version >= 3);
        let response: DescribeGroupsResponse = client.request(ApiKey::DescribeGroups, version, &request).await;
        let [group, none] = &response.groups[..] else { panic!("two groups were requested") };
        assert_eq!((group.group_state.as_str(), group.protocol_data.as_str()), ("Stable", "range"));
        assert_eq!(group.members[0].client_id.as_str(), "test,zone=local-0");
        let expected = if version < 6 { 0 } else { ErrorCode::GroupIdNotFound.code() };
        assert_eq!((none.group_state.as_str(), none.error_code), ("Dead", expected));
    }
}

/// Otherwise a small request could have a response of many gigabytes.
async fn check_that_repeated_offsets_are_returned_once(client: &mut TestClient) {
    let topic = OffsetFetchRequestTopics::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![1, 1]);
    let group = OffsetFetchRequestGroup::default().with_group_id(str_bytes("g").into());
    let group = group.with_topics(Some(vec![topic.clone(), topic]));
    let request = OffsetFetchRequest::default().with_groups(vec![group.clone(), group]);
    let response: OffsetFetchResponse = client.request(ApiKey::OffsetFetch, 8, &request).await;
    let partitions = response.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| &topic.partitions);
    assert_eq!((response.groups.len(), partitions.count()), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_version_of_the_group_apis_is_supported() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    client.create_topic("t", 2).await;
    // There is no offsets topic yet.
    assert_eq!(client.fetch_offset(7, "g").await, Err(ErrorCode::NotCoordinator.code()));
    for version in 0..=6 {
        assert_eq!(client.find_coordinator_in_version(version, "g").await, (0, 0, i32::from(broker.address().port())));
    }
    for version in 0..=9 {
        let first = client.join(version, "g", &StrBytes::default()).await;
        let joined = if version < 4 { first } else { client.join(version, "g", &first.member_id).await };
        assert_eq!((joined.error_code, joined.members.len()), (0, 1), "JoinGroup {version}");
        let unknown = client.join(version, "g", &str_bytes("unknown")).await;
        assert_eq!((unknown.error_code, unknown.generation_id), (ErrorCode::UnknownMemberId.code(), -1));
        for version in 0..=5 {
            assert_eq!(client.sync(version, "g", &joined).await.assignment, joined.member_id.as_bytes());
        }
        for version in 0..=4 {
            assert_eq!(client.heartbeat(version, "g", &joined).await, 0);
        }
        for version in 2..=9 {
            let offset = i64::from(version);
            assert_eq!(client.commit(version, "g", Some(&joined), offset).await, 0);
            assert_eq!(client.fetch_offset(version.max(2), "g").await, Ok(offset));
        }
        check_describe_groups(&mut client).await;
        let leave_version = version.min(5);
        assert_eq!(client.leave(leave_version, "g", &str_bytes("unknown")).await, ErrorCode::UnknownMemberId.code());
        assert_eq!(client.leave(leave_version, "g", &joined.member_id).await, 0, "LeaveGroup {leave_version}");
    }
    assert_eq!(client.fetch_offset(1, "g").await, Ok(9));
    check_that_repeated_offsets_are_returned_once(&mut client).await;
    for version in 0..=5 {
        let request = ListGroupsRequest::default();
        let request = if version >= 4 { request.with_states_filter(vec![str_bytes("empty")]) } else { request };
        let request = if version >= 5 { request.with_types_filter(vec![str_bytes("Classic")]) } else { request };
        let response: ListGroupsResponse = client.request(ApiKey::ListGroups, version, &request).await;
        assert_eq!((response.groups.len(), response.groups[0].protocol_type.as_str()), (1, "consumer"));
        if version >= 4 {
            let request = request.with_states_filter(vec![str_bytes("Stable")]);
            let response: ListGroupsResponse = client.request(ApiKey::ListGroups, version, &request).await;
            assert!(response.groups.is_empty());
        }
    }
    let partition = OffsetDeleteRequestPartition::default().with_partition_index(1);
    let partitions = vec![partition, OffsetDeleteRequestPartition::default().with_partition_index(9)];
    let topic = OffsetDeleteRequestTopic::default().with_name(str_bytes("t").into()).with_partitions(partitions);
    let request = OffsetDeleteRequest::default().with_group_id(str_bytes("g").into()).with_topics(vec![topic]);
    let response: OffsetDeleteResponse = client.request(ApiKey::OffsetDelete, 0, &request).await;
    let codes: Vec<i16> = response.topics[0].partitions.iter().map(|partition| partition.error_code).collect();
    assert_eq!(codes, [0, ErrorCode::UnknownTopicOrPartition.code()]);
    let partitions = vec![OffsetDeleteRequestPartition::default()];
    let unknown = OffsetDeleteRequestTopic::default().with_name(str_bytes("none").into()).with_partitions(partitions);
    let cases = [("", ErrorCode::InvalidGroupId), ("none", ErrorCode::GroupIdNotFound), ("g", ErrorCode::None)];
    for ((group, error), topics) in cases.into_iter().flat_map(|case| [(case, vec![unknown.clone()]), (case, vec![])]) {
        let request = OffsetDeleteRequest::default().with_group_id(str_bytes(group).into()).with_topics(topics);
        let response: OffsetDeleteResponse = client.request(ApiKey::OffsetDelete, 0, &request).await;
        assert_eq!(response.error_code, error.code(), "{group}, {}", request.topics.len());
        let codes =
            response.topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| partition.error_code));
        assert!(codes.into_iter().all(|code| code == ErrorCode::UnknownTopicOrPartition.code()));
    }
    assert_eq!(client.fetch_offset(9, "g").await, Ok(-1));
    for version in 0..=2 {
        assert_eq!(client.commit(9, "g", None, 1).await, 0);
        let names = ["g", "none", "g"].map(|name| str_bytes(name).into()).to_vec();
        let request = DeleteGroupsRequest::default().with_groups_names(names);
        let response: DeleteGroupsResponse = client.request(ApiKey::DeleteGroups, version, &request).await;
        let codes: Vec<i16> = response.results.iter().map(|result| result.error_code).collect();
        assert_eq!(codes, [0, ErrorCode::GroupIdNotFound.code()], "DeleteGroups {version}");
        assert_eq!(client.fetch_offset(8, "g").await, Ok(-1));
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_get_the_error_codes_of_kafka() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let no_member_id = StrBytes::default();
    assert_eq!(client.join(9, "", &no_member_id).await.error_code, ErrorCode::InvalidGroupId.code());
    for ms in [5_999, 1_800_001, -1] {
        let request = JoinGroupRequest::default().with_group_id(str_bytes("g").into()).with_session_timeout_ms(ms);
        let response: JoinGroupResponse = client.request(ApiKey::JoinGroup, 5, &request).await;
        assert_eq!(response.error_code, ErrorCode::InvalidSessionTimeout.code());
    }
    let without_protocol = SyncGroupRequest::default().with_group_id(str_bytes("g").into());
    let response: SyncGroupResponse = client.request(ApiKey::SyncGroup, 5, &without_protocol).await;
    assert_eq!(response.error_code, ErrorCode::InconsistentGroupProtocol.code());
    for (key_type, error) in [(1, ErrorCode::None), (2, ErrorCode::InvalidRequest), (9, ErrorCode::InvalidRequest)] {
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        let request = request.with_coordinator_keys(vec![str_bytes("x")]);
        let response: FindCoordinatorResponse = client.request(ApiKey::FindCoordinator, 6, &request).await;
        assert_eq!(response.coordinators[0].error_code, error.code());
    }
    let request = FindCoordinatorRequest::default().with_key_type(9).with_key(str_bytes("x"));
    let response: FindCoordinatorResponse = client.request(ApiKey::FindCoordinator, 2, &request).await;
    assert_eq!((response.error_code, response.error_message), (ErrorCode::InvalidRequest.code(), None));
    let partition = |index: i32, metadata: &str| {
        let metadata = StrBytes::from_string(metadata.to_owned());
        OffsetCommitRequestPartition::default().with_partition_index(index).with_committed_metadata(Some(metadata))
    };
    let topic = |name, partitions| {
        OffsetCommitRequestTopic::default().with_name(str_bytes(name).into()).with_partitions(partitions)
    };
    let large = "x".repeat(4097);
    let topics = vec![
        topic("t", vec![partition(0, ""), partition(2, ""), partition(1, &large)]),
        topic("gone", vec![partition(0, "")]),
    ];
    let request = OffsetCommitRequest::default().with_group_id(str_bytes("g").into()).with_topics(topics);
    let response: OffsetCommitResponse = client.request(ApiKey::OffsetCommit, 9, &request).await;
    let codes: Vec<i16> = response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect();
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    assert_eq!(codes, [0, unknown, ErrorCode::OffsetMetadataTooLarge.code(), unknown]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offsets_topic_is_internal_and_cannot_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let request = MetadataRequest::default().with_topics(None);
    let response: MetadataResponse = client.request(ApiKey::Metadata, 12, &request).await;
    let topic = &response.topics[0];
    assert_eq!((topic.name.as_ref().unwrap().as_str(), topic.partitions.len()), ("__consumer_offsets", 5));
    assert!(topic.is_internal);
    let delete = DeleteTopicState::default().with_name(Some(str_bytes("__consumer_offsets").into()));
    let delete = DeleteTopicsRequest::default().with_topics(vec![delete]).with_timeout_ms(30_000);
    let response: DeleteTopicsResponse = client.request(ApiKey::DeleteTopics, 6, &delete).await;
    assert_eq!(response.responses[0].error_code, ErrorCode::InvalidRequest.code());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_survive_a_restart_and_lose_the_offsets_of_a_deleted_topic() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let joined = join_alone(&mut client, "g").await;
    assert_eq!(client.commit(8, "g", Some(&joined), 11).await, 0);
    broker.shut_down().await;
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    assert_eq!(client.find_coordinator(GROUP_KEY, "g").await.0, 0);
    assert_eq!(client.fetch_offset(8, "g").await, Ok(11));
    assert_eq!(client.heartbeat(4, "g", &joined).await, 0, "the member and its generation are still valid");
    client.delete_topic("t").await;
    client.create_topic("t", 2).await;
    assert_eq!(client.fetch_offset(8, "g").await, Ok(-1));
    let all = OffsetFetchRequestGroup::default().with_group_id(str_bytes("g").into()).with_topics(None);
    let all = OffsetFetchRequest::default().with_groups(vec![all]);
    let response: OffsetFetchResponse = client.request(ApiKey::OffsetFetch, 8, &all).await;
    assert!(response.groups[0].topics.is_empty());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_member_does_not_delay_the_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &["--group-initial-rebalance-delay=1h"]).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let request = JoinGroupRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(str_bytes("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(str_bytes("range"))]);
    client.send(ApiKey::JoinGroup, 3, &request).await;
    let describe = async |client: &mut TestClient| -> String {
        let request = DescribeGroupsRequest::default().with_groups(vec![str_bytes("g").into()]);
        let response: DescribeGroupsResponse = client.request(ApiKey::DescribeGroups, 0, &request).await;
        response.groups[0].group_state.to_string()
    };
    let mut other = TestClient::connect(&broker).await;
    while describe(&mut other).await != "PreparingRebalance" {}
    let stopping = tokio::spawn(broker.shut_down());
    let response: JoinGroupResponse = client.receive(ApiKey::JoinGroup, 3).await;
    assert_eq!(response.error_code, ErrorCode::NotCoordinator.code());
    stopping.await.unwrap();
}

/// Joins as the only member and commits offset 42. Repeated if the coordinator changes, because the leadership of new
/// shards moves to their preferred brokers.
async fn commit_as_member(brokers: &[BrokerServer]) -> (usize, JoinGroupResponse) {
    loop {
        let coordinator = coordinator_of(brokers, GROUP_KEY, "g", |_| true).await;
        let mut client = TestClient::connect(&brokers[coordinator]).await;
        let id = client.join(9, "g", &StrBytes::default()).await.member_id;
        let joined = client.join(9, "g", &id).await;
        if joined.error_code == 0
            && client.sync(5, "g", &joined).await.error_code == 0
            && client.commit(8, "g", Some(&joined), 42).await == 0
        {
            return (coordinator, joined);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_coordinator_has_all_acknowledged_changes() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    let mut client = TestClient::connect(&brokers[2]).await;
    client.create_topic("t", 2).await;
    wait_for_replicas(&brokers).await;
    let first = coordinator_of(&brokers, GROUP_KEY, "g", |_| true).await;
    wait_for_replicas(&brokers).await;
    for (at, broker) in brokers.iter().enumerate().filter(|(at, _)| *at != first) {
        let mut other = TestClient::connect(broker).await;
        let not_coordinator = ErrorCode::NotCoordinator.code();
        assert_eq!(other.fetch_offset(8, "g").await, Err(not_coordinator), "broker {at}");
        assert_eq!(other.join(5, "g", &StrBytes::default()).await.error_code, not_coordinator);
    }
    let committed = timeout(TEST_TIMEOUT, commit_as_member(&brokers)).await;
    let (first, joined) = committed.expect("no stable coordinator");
    let stopped = brokers.remove(first);
    let previous_id = stopped.cluster().broker_id();
    stopped.shut_down().await;
    let next = coordinator_of(&brokers, GROUP_KEY, "g", |id| id != previous_id.0).await;
    let mut client = TestClient::connect(&brokers[next]).await;
    let ready = async { while client.fetch_offset(8, "g").await.is_err() {} };
    timeout(TEST_TIMEOUT, ready).await.expect("the new coordinator did not become ready");
    assert_eq!(client.fetch_offset(8, "g").await, Ok(42));
    assert_eq!(client.heartbeat(4, "g", &joined).await, 0);
    assert_eq!(client.sync(5, "g", &joined).await.assignment, joined.member_id.as_bytes());
    assert_eq!(client.commit(8, "g", Some(&joined), 43).await, 0);
    let older = joined.clone().with_generation_id(joined.generation_id - 1);
    assert_eq!(client.commit(8, "g", Some(&older), 44).await, ErrorCode::IllegalGeneration.code());
    assert_eq!(client.fetch_offset(9, "g").await, Ok(43));
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn librdkafka_gets_committed_offsets_from_every_replica() {
    use kafka_protocol::messages::{ApiVersionsRequest, GroupId, OffsetFetchRequest};
    let cluster = crate::support::TestCluster::new(3);
    let brokers = cluster.start_all(&[0, 1, 2]).await;
    TestClient::connect(&brokers[0]).await.find_coordinator(crate::support::GROUP_KEY, "g").await;
    for (software, expected) in [("apache-kafka-java", 1), ("librdkafka", 3)] {
        let hello = ApiVersionsRequest::default().with_client_software_name(software.into());
        let hello = hello.with_client_software_version("1".into());
        crate::support::wait_until(software, async || {
            let mut served = 0;
            for broker in &brokers {
                let mut client = TestClient::connect(broker).await;
                client.call(3, &hello).await;
                let response = client.call(7, &OffsetFetchRequest::default().with_group_id(GroupId("g".into()))).await;
                served += usize::from(response.error_code == 0);
            }
            served == expected
        })
        .await;
    }
    crate::support::shut_down_all(brokers).await;
}
