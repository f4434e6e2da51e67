//! Streams groups (KIP-1071) over sockets. Real applications run in tests/conformance.

use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::streams_group_heartbeat_request::{CopartitionGroup, Subtopology, TopicInfo, Topology};
use kafka_protocol::messages::*;
use milepost_wire::protocol::ErrorCode;
use uuid::Uuid;

use crate::support::share_member::set_group_config;
use crate::support::{FEW_PARTITIONS, GROUP_KEY, TOPIC, TestClient, start_broker, start_broker_in, wait_until};

fn group() -> GroupId {
    GroupId("g".into())
}

fn counting() -> Subtopology {
    let changelog = TopicInfo::default().with_name(TopicName("g-changelog".into()));
    Subtopology::default()
        .with_source_topics(vec![TopicName(TOPIC.into())])
        .with_state_changelog_topics(vec![changelog])
}

fn heartbeat(epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest::default()
        .with_group_id(group())
        .with_member_id("m".into())
        .with_member_epoch(epoch)
        .with_active_tasks(Some(vec![]))
        .with_standby_tasks(Some(vec![]))
        .with_warmup_tasks(Some(vec![]))
}

fn join(subtopology: Subtopology) -> StreamsGroupHeartbeatRequest {
    let topology = Topology::default().with_subtopologies(vec![subtopology]);
    heartbeat(0).with_rebalance_timeout_ms(60_000).with_topology(Some(topology))
}

async fn commit(client: &mut TestClient, topic: Uuid, epoch: i32) -> i16 {
    let topic = OffsetCommitRequestTopic::default().with_topic_id(topic);
    let request = OffsetCommitRequest::default()
        .with_group_id(group())
        .with_member_id(if epoch < 0 { "" } else { "m" }.into())
        .with_generation_id_or_member_epoch(epoch)
        .with_topics(vec![topic.with_partitions(vec![OffsetCommitRequestPartition::default()])]);
    client.call(10, &request).await.topics[0].partitions[0].error_code
}

async fn listed(client: &mut TestClient) -> Vec<String> {
    let groups = client.call(5, &ListGroupsRequest::default()).await.groups;
    groups.iter().map(|of| format!("{} {}", of.group_type, of.group_state)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_creates_its_topics_fences_commits_and_outlasts_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    let topic = client.create_topic(TOPIC, 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    set_group_config(&mut client, "streams.initial.rebalance.delay.ms", "0").await;
    wait_until("a simple group has an offset", async || commit(&mut client, topic, -1).await == 0).await;
    let mut response = client.call(1, &join(counting())).await;
    assert_eq!((response.error_code, response.member_epoch), (0, 2));
    wait_until("the member has both tasks", async || {
        response = client.call(1, &heartbeat(response.member_epoch)).await;
        response.active_tasks.iter().flatten().any(|tasks| tasks.partitions == [0, 1])
    })
    .await;
    broker.shut_down().await;

    let (broker, mut client) = start_broker_in(dir.path(), FEW_PARTITIONS).await;
    wait_until("the group is loaded", async || listed(&mut client).await == ["streams Stable"]).await;
    let described = client.call(1, &StreamsGroupDescribeRequest::default().with_group_ids(vec![group()])).await;
    let subtopologies = described.groups[0].topology.clone().unwrap().subtopologies.unwrap();
    assert_eq!(subtopologies[0].state_changelog_topics[0].partitions, 2);
    for (epoch, error) in [(3, ErrorCode::None), (2, ErrorCode::StaleMemberEpoch), (-1, ErrorCode::UnknownMemberId)] {
        assert_eq!(commit(&mut client, topic, epoch).await, error.code());
    }
    assert_eq!(commit(&mut client, Uuid::max(), 3).await, ErrorCode::UnknownTopicId.code());
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
    assert_eq!(client.call(3, &delete).await.results[0].error_code, ErrorCode::NonEmptyGroup.code());
    assert_eq!(client.call(1, &heartbeat(-1)).await.error_code, 0);
    assert_eq!(listed(&mut client).await, ["streams Empty"]);
    assert_eq!(client.call(3, &delete).await.results[0].error_code, 0);
    assert!(listed(&mut client).await.is_empty());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_topology_is_refused_with_its_cause() {
    let (broker, mut client, _dir) = start_broker().await;
    let unwritten = TopicInfo::default().with_name(TopicName("unwritten".into()));
    for (subtopology, cause) in [
        (counting().with_source_topics(vec![]), "no input"),
        (counting().with_source_topics(vec![TopicName("__consumer_offsets".into())]), "__consumer_offsets"),
        (counting().with_repartition_source_topics(vec![unwritten]), "unwritten"),
        (counting().with_copartition_groups(vec![CopartitionGroup::default().with_source_topics(vec![-1])]), "index"),
    ] {
        let response = client.call(1, &join(subtopology)).await;
        assert_eq!(response.error_code, ErrorCode::StreamsInvalidTopology.code());
        assert!(response.error_message.unwrap().contains(cause), "{cause}");
    }
    broker.shut_down().await;
}
