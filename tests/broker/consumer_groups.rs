//! The APIs of consumer groups (KIP-848), over sockets of real brokers.

use std::collections::BTreeSet;

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::*;
use milepost_wire::protocol::{ErrorCode, StrBytes};
use uuid::Uuid;

use crate::support::{
    FEW_PARTITIONS, GROUP_KEY, TestClient, TestCluster, call_group_coordinator, coordinator_of, shut_down_all,
    start_broker_in, str_bytes, wait_for_replicas,
};

/// The client state of a member of group `g`.
struct ConsumerMember {
    id: StrBytes,
    epoch: i32,
    owned: BTreeSet<i32>,
}

fn heartbeat(member: &StrBytes, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_member_id(member.clone())
        .with_member_epoch(epoch)
}

fn join(member: &StrBytes) -> ConsumerGroupHeartbeatRequest {
    heartbeat(member, 0)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![str_bytes("t").into()]))
        .with_topic_partitions(Some(Vec::new()))
}

async fn send_heartbeat(
    client: &mut TestClient,
    version: i16,
    request: &ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    client.request(ApiKey::ConsumerGroupHeartbeat, version, request).await
}

impl ConsumerMember {
    async fn new_joined(client: &mut TestClient, id: &'static str) -> ConsumerMember {
        let mut member = ConsumerMember::new(id);
        assert_eq!(member.join(client).await, 0);
        member
    }

    fn new(id: &'static str) -> ConsumerMember {
        ConsumerMember { id: str_bytes(id), epoch: 0, owned: BTreeSet::new() }
    }

    async fn join(&mut self, client: &mut TestClient) -> i16 {
        let response = send_heartbeat(client, 1, &join(&self.id)).await;
        if response.error_code == 0 {
            self.apply_response(&response);
        }
        response.error_code
    }

    fn apply_response(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            self.owned = assignment.topic_partitions.iter().flat_map(|topic| topic.partitions.clone()).collect();
        }
    }

    /// Sends the partitions that it owns, after the revocations of the last response. Returns the error code.
    async fn reconcile(&mut self, client: &mut TestClient, topic: Uuid) -> i16 {
        let owned =
            TopicPartitions::default().with_topic_id(topic).with_partitions(self.owned.iter().copied().collect());
        let owned = if self.owned.is_empty() { Vec::new() } else { vec![owned] };
        let response =
            send_heartbeat(client, 1, &heartbeat(&self.id, self.epoch).with_topic_partitions(Some(owned))).await;
        if response.error_code == 0 {
            self.apply_response(&response);
        }
        response.error_code
    }

    fn commit_request(&self, epoch: i32, offset: i64) -> OffsetCommitRequest {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(0).with_committed_offset(offset);
        let topic =
            OffsetCommitRequestTopic::default().with_name(str_bytes("t").into()).with_partitions(vec![partition]);
        OffsetCommitRequest::default()
            .with_group_id(str_bytes("g").into())
            .with_generation_id_or_member_epoch(epoch)
            .with_member_id(self.id.clone())
            .with_topics(vec![topic])
    }

    async fn commit(&self, client: &mut TestClient, epoch: i32, offset: i64) -> i16 {
        let response: OffsetCommitResponse =
            client.request(ApiKey::OffsetCommit, 9, &self.commit_request(epoch, offset)).await;
        response.topics[0].partitions[0].error_code
    }

    async fn fetch_offset(&self, client: &mut TestClient, epoch: i32) -> Result<i64, i16> {
        let topic =
            OffsetFetchRequestTopics::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![0]);
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(str_bytes("g").into())
            .with_member_id(Some(self.id.clone()))
            .with_member_epoch(epoch)
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let response: OffsetFetchResponse = client.request(ApiKey::OffsetFetch, 9, &request).await;
        let topic = response.groups[0].topics.first();
        topic.map(|topic| topic.partitions[0].committed_offset).ok_or(response.groups[0].error_code)
    }
}

async fn describe(
    client: &mut TestClient,
    version: i16,
    id: &'static str,
) -> consumer_group_describe_response::DescribedGroup {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![str_bytes(id).into()]);
    let request = request.with_include_authorized_operations(true);
    let mut response: ConsumerGroupDescribeResponse =
        client.request(ApiKey::ConsumerGroupDescribe, version, &request).await;
    response.groups.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_version_of_the_consumer_protocol_is_supported() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    let topic = client.create_topic("t", 2).await;
    assert_eq!(
        send_heartbeat(&mut client, 1, &join(&str_bytes("a"))).await.error_code,
        ErrorCode::NotCoordinator.code()
    );
    assert_eq!(client.find_coordinator(GROUP_KEY, "g").await.0, 0);
    for version in 0..=1 {
        // In version 0, the coordinator generates the member id.
        let id = if version == 0 { StrBytes::default() } else { str_bytes("a") };
        let response = send_heartbeat(&mut client, version, &join(&id)).await;
        assert_eq!((response.error_code, response.heartbeat_interval_ms), (0, 5000), "{:?}", response.error_message);
        let mut member = ConsumerMember { id: response.member_id.clone().unwrap(), epoch: 0, owned: BTreeSet::new() };
        assert!(!member.id.is_empty());
        member.apply_response(&response);
        assert_eq!(member.owned, [0, 1].into());
        let unchanged = send_heartbeat(&mut client, version, &heartbeat(&member.id, member.epoch)).await;
        assert_eq!((unchanged.error_code, unchanged.member_epoch, unchanged.assignment), (0, member.epoch, None));
        assert_eq!(member.commit(&mut client, member.epoch, 7).await, 0);
        assert_eq!(member.commit(&mut client, member.epoch + 1, 8).await, ErrorCode::StaleMemberEpoch.code());
        assert_eq!(member.fetch_offset(&mut client, member.epoch).await, Ok(7));
        let stale = member.fetch_offset(&mut client, member.epoch + 1).await;
        assert_eq!(stale, Err(ErrorCode::StaleMemberEpoch.code()));
        let group = describe(&mut client, version, "g").await;
        assert_eq!(
            (group.error_code, group.group_state.as_str(), group.assignor_name.as_str()),
            (0, "Stable", "uniform")
        );
        assert_eq!((group.group_epoch, group.assignment_epoch), (member.epoch, member.epoch));
        assert!(group.authorized_operations > 0);
        let described = &group.members[0];
        assert_eq!((described.member_epoch, described.client_id.as_str()), (member.epoch, "test,zone=local-0"));
        assert_eq!(described.member_type, if version == 0 { -1 } else { 1 });
        let assigned = &described.assignment.topic_partitions[0];
        assert_eq!((assigned.topic_id, assigned.topic_name.as_str()), (topic, "t"));
        assert_eq!((&assigned.partitions, &described.assignment), (&vec![0, 1], &described.target_assignment));
        let left = send_heartbeat(&mut client, version, &heartbeat(&member.id, -1)).await;
        assert_eq!((left.error_code, left.member_epoch), (0, -1));
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_commits_are_applied_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let member = ConsumerMember::new_joined(&mut client, "a").await;
    for offset in 0..100 {
        client.send(ApiKey::OffsetCommit, 9, &member.commit_request(member.epoch, offset)).await;
    }
    for _ in 0..100 {
        let response: OffsetCommitResponse = client.receive(ApiKey::OffsetCommit, 9).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }
    assert_eq!(member.fetch_offset(&mut client, member.epoch).await, Ok(99));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_groups_are_listed_described_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let member = ConsumerMember::new_joined(&mut client, "a").await;
    let list = async |client: &mut TestClient, state: &'static str, kind: &'static str| {
        let filter = |value: &'static str| if value.is_empty() { Vec::new() } else { vec![str_bytes(value)] };
        let request = ListGroupsRequest::default().with_states_filter(filter(state)).with_types_filter(filter(kind));
        let response: ListGroupsResponse = client.request(ApiKey::ListGroups, 5, &request).await;
        let response =
            response.groups.iter().map(|group| (group.group_state.to_string(), group.group_type.to_string()));
        response.collect::<Vec<_>>()
    };
    let stable = vec![("Stable".to_owned(), "consumer".to_owned())];
    assert_eq!(list(&mut client, "", "").await, stable);
    assert_eq!(list(&mut client, "stable", "Consumer").await, stable);
    assert_eq!(list(&mut client, "Empty", "").await, []);
    assert_eq!(list(&mut client, "", "classic").await, []);
    let request = DescribeGroupsRequest::default().with_groups(vec![str_bytes("g").into()]);
    let response: DescribeGroupsResponse = client.request(ApiKey::DescribeGroups, 6, &request).await;
    assert_eq!(response.groups[0].error_code, ErrorCode::GroupIdNotFound.code(), "it is not a classic group");
    ConsumerMember::new_joined(&mut client, "b").await;
    send_heartbeat(&mut client, 1, &heartbeat(&member.id, member.epoch)).await;
    let group = describe(&mut client, 1, "g").await;
    let partitions =
        |assignment: &consumer_group_describe_response::Assignment| assignment.topic_partitions[0].partitions.clone();
    let described = &group.members[0];
    assert_eq!(partitions(&described.assignment), [0, 1], "partition 1 is not revoked yet");
    assert_eq!(partitions(&described.target_assignment), [0]);
    send_heartbeat(&mut client, 1, &heartbeat(&str_bytes("b"), -1)).await;
    let none = describe(&mut client, 1, "none").await;
    assert_eq!(none.error_message.as_deref(), Some("Group none not found."));
    assert_eq!(none.error_code, ErrorCode::GroupIdNotFound.code());
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![str_bytes("g").into()]);
    let response: DeleteGroupsResponse = client.request(ApiKey::DeleteGroups, 2, &delete).await;
    assert_eq!(response.results[0].error_code, ErrorCode::NonEmptyGroup.code());
    send_heartbeat(&mut client, 1, &heartbeat(&member.id, -1)).await;
    assert_eq!(describe(&mut client, 1, "g").await.group_state.as_str(), "Empty");
    let response: DeleteGroupsResponse = client.request(ApiKey::DeleteGroups, 2, &delete).await;
    assert_eq!(response.results[0].error_code, 0);
    assert_eq!(list(&mut client, "", "").await, []);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_heartbeats_get_the_error_codes_of_kafka() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let a = str_bytes("a");
    let blank = Some(str_bytes(" "));
    let invalid = ErrorCode::InvalidRequest;
    let cases = [
        (join(&a).with_group_id(str_bytes("").into()), invalid),
        (join(&StrBytes::default()), invalid),
        (join(&a).with_instance_id(blank.clone()), invalid),
        (join(&a).with_rack_id(blank), invalid),
        (join(&a).with_rebalance_timeout_ms(-1), invalid),
        (join(&a).with_topic_partitions(None), invalid),
        (join(&a).with_topic_partitions(Some(vec![TopicPartitions::default()])), invalid),
        (join(&a).with_subscribed_topic_names(None), invalid),
        (heartbeat(&a, -2), invalid),
        (heartbeat(&a, -3), invalid),
        (join(&a).with_server_assignor(Some(str_bytes("sticky"))), ErrorCode::UnsupportedAssignor),
        (join(&a).with_subscribed_topic_regex(Some(str_bytes("t["))), ErrorCode::InvalidRegularExpression),
        (heartbeat(&a, 3), ErrorCode::GroupIdNotFound),
    ];
    for (request, error) in cases {
        let response = send_heartbeat(&mut client, 1, &request).await;
        assert_eq!(response.error_code, error.code(), "{request:?}");
        assert!(response.error_message.is_some());
    }
    let by_pattern = join(&a).with_subscribed_topic_names(None).with_subscribed_topic_regex(Some(str_bytes("t.*")));
    let response = send_heartbeat(&mut client, 1, &by_pattern).await;
    assert_eq!(response.assignment.unwrap().topic_partitions[0].partitions, [0, 1]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_partition_is_assigned_twice_when_the_coordinator_fails_during_a_revocation() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    let mut client = TestClient::connect(&brokers[2]).await;
    let topic = client.create_topic("t", 2).await;
    wait_for_replicas(&brokers).await;
    let mut a = ConsumerMember::new("a");
    let mut b = ConsumerMember::new("b");
    let error_code = |code: &i16| *code;
    assert_eq!(call_group_coordinator(&brokers, &mut client, async |c| a.join(c).await, error_code).await, 0);
    assert_eq!(call_group_coordinator(&brokers, &mut client, async |c| a.commit(c, 2, 42).await, error_code).await, 0);
    assert_eq!(call_group_coordinator(&brokers, &mut client, async |c| b.join(c).await, error_code).await, 0);
    // The coordinator fails after it has requested A to revoke partition 1, and before A has confirmed that.
    let unchanged = heartbeat(&a.id, a.epoch);
    let revoked = call_group_coordinator(
        &brokers,
        &mut client,
        async |c| send_heartbeat(c, 1, &unchanged).await,
        |response| response.error_code,
    )
    .await;
    assert_eq!(revoked.assignment.as_ref().unwrap().topic_partitions[0].partitions, [0]);
    let lost = coordinator_of(&brokers, GROUP_KEY, "g", |_| true).await;
    brokers.remove(lost).shut_down().await;
    client = TestClient::connect(&brokers[0]).await;
    assert_eq!(
        call_group_coordinator(&brokers, &mut client, async |c| b.reconcile(c, topic).await, error_code).await,
        0
    );
    assert_eq!((b.epoch, &b.owned), (3, &BTreeSet::new()), "a still owns partition 1");
    assert_eq!(
        call_group_coordinator(&brokers, &mut client, async |c| a.reconcile(c, topic).await, error_code).await,
        0
    );
    assert_eq!(a.epoch, 2, "a has not revoked partition 1");
    assert_eq!(
        call_group_coordinator(&brokers, &mut client, async |c| b.reconcile(c, topic).await, error_code).await,
        0
    );
    assert!(b.owned.is_empty());
    a.apply_response(&revoked);
    assert_eq!(
        call_group_coordinator(&brokers, &mut client, async |c| a.reconcile(c, topic).await, error_code).await,
        0
    );
    assert_eq!(a.epoch, 3);
    assert_eq!(
        call_group_coordinator(&brokers, &mut client, async |c| b.reconcile(c, topic).await, error_code).await,
        0
    );
    assert_eq!(b.owned, BTreeSet::from([1]));
    // No member had to rejoin. A commit with the previous epoch is accepted only from A, for the partition that it has
    // kept.
    assert_eq!(call_group_coordinator(&brokers, &mut client, async |c| a.commit(c, 2, 43).await, error_code).await, 0);
    let stale = call_group_coordinator(&brokers, &mut client, async |c| b.commit(c, 2, 44).await, error_code).await;
    assert_eq!(stale, ErrorCode::StaleMemberEpoch.code());
    let offset = call_group_coordinator(
        &brokers,
        &mut client,
        async |c| a.fetch_offset(c, 3).await,
        |offset| offset.err().unwrap_or(0),
    )
    .await;
    assert_eq!(offset, Ok(43));
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_classic_group_whose_assignment_has_user_data_is_not_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--group-initial-rebalance-delay=0s", "--offsets-topic-partitions=3"];
    let (broker, mut client) = start_broker_in(dir.path(), &flags).await;
    client.create_topic("t", 1).await;
    let refused = ErrorCode::GroupIdNotFound.code();
    // Each group has the name of its assignor.
    let cases: [(&str, &[u8], i16, &str); 4] = [
        ("cooperative-sticky", &[0, 0, 0, 1, 7], 0, "consumer"),
        ("null", &[0xff; 4], 0, "consumer"),
        ("empty", &[0; 4], 0, "consumer"),
        ("custom", &[0, 0, 0, 1, 7], refused, "classic"),
    ];
    for (group, user_data, error, group_type) in cases {
        assert_eq!(client.find_coordinator(GROUP_KEY, group).await.0, 0);
        let group_id = GroupId(str_bytes(group));
        let protocol = join_group_request::JoinGroupRequestProtocol::default()
            .with_name(str_bytes(group))
            .with_metadata(vec![0, 0, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 0].into());
        let request = JoinGroupRequest::default()
            .with_group_id(group_id.clone())
            .with_session_timeout_ms(30_000)
            .with_protocol_type(str_bytes("consumer"))
            .with_protocols(vec![protocol]);
        let joined: JoinGroupResponse = client.request(ApiKey::JoinGroup, 0, &request).await;
        // Version 0, without partitions.
        let assignment = sync_group_request::SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment([&[0u8; 6][..], user_data].concat().into());
        let request = SyncGroupRequest::default()
            .with_group_id(group_id.clone())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id)
            .with_assignments(vec![assignment]);
        let synced: SyncGroupResponse = client.request(ApiKey::SyncGroup, 0, &request).await;
        assert_eq!(synced.error_code, 0);

        let request = join(&str_bytes("new")).with_group_id(group_id.clone());
        assert_eq!(send_heartbeat(&mut client, 1, &request).await.error_code, error, "{group}");
        let listed: ListGroupsResponse = client.request(ApiKey::ListGroups, 5, &ListGroupsRequest::default()).await;
        let listed = listed.groups.iter().find(|listed| listed.group_id == group_id).unwrap();
        assert_eq!(listed.group_type.to_lowercase(), group_type);
    }
    broker.shut_down().await;
}
