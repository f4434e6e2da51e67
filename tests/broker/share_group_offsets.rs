//! Share group offsets on a real broker, over sockets: describe, alter, delete.

use std::time::Duration;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::*;
use milepost_wire::protocol::ErrorCode;

use crate::restore::harness::{Broker, Bucket};
use crate::support::share_member::{ACCEPT, ShareTestMember, start_broker_with_records};
use crate::support::{TEST_TIMEOUT, TOPIC, TestClient, str_bytes, wait_for_metadata};

/// Creates the group: a member joins and leaves.
async fn create_group(client: &mut TestClient) {
    let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![str_bytes("g")]);
    let heartbeat = |epoch| {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(str_bytes("g").into())
            .with_member_id(str_bytes("m"))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(Some(vec![str_bytes(TOPIC).into()]))
    };
    let join = async {
        loop {
            let found: FindCoordinatorResponse = client.request(ApiKey::FindCoordinator, 4, &request).await;
            let joined: ShareGroupHeartbeatResponse =
                client.request(ApiKey::ShareGroupHeartbeat, 1, &heartbeat(0)).await;
            if (found.coordinators[0].error_code, joined.error_code) == (0, 0) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, join).await.expect("a coordinator is available");
    let start = alter(client, 0).await;
    assert_eq!(start, Err(ErrorCode::NonEmptyGroup.code()), "the group has a member");
    assert_eq!(
        describe(client, true).await.map(|offsets| offsets.len()),
        Ok(1),
        "subscribed partitions are listed before the first fetch"
    );
    let left: ShareGroupHeartbeatResponse = client.request(ApiKey::ShareGroupHeartbeat, 1, &heartbeat(-1)).await;
    assert_eq!(left.error_code, 0);
}

async fn describe(client: &mut TestClient, all: bool) -> Result<Vec<i64>, i16> {
    let topic = DescribeShareGroupOffsetsRequestTopic::default().with_topic_name(str_bytes(TOPIC).into());
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(str_bytes("g").into())
        .with_topics((!all).then(|| vec![topic.with_partitions(vec![0])]));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let response: DescribeShareGroupOffsetsResponse =
        client.request(ApiKey::DescribeShareGroupOffsets, 0, &request).await;
    match response.groups[0].error_code {
        0 => Ok(response.groups[0].topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.start_offset).collect()),
        error => Err(error),
    }
}

async fn alter(client: &mut TestClient, start: i64) -> Result<i16, i16> {
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(start);
    let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(str_bytes(TOPIC).into());
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response: AlterShareGroupOffsetsResponse = client.request(ApiKey::AlterShareGroupOffsets, 0, &request).await;
    match response.error_code {
        0 => Ok(response.responses[0].partitions[0].error_code),
        error => Err(error),
    }
}

async fn delete(client: &mut TestClient) -> i16 {
    let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(str_bytes(TOPIC).into());
    let request =
        DeleteShareGroupOffsetsRequest::default().with_group_id(str_bytes("g").into()).with_topics(vec![topic]);
    let response: DeleteShareGroupOffsetsResponse = client.request(ApiKey::DeleteShareGroupOffsets, 0, &request).await;
    assert_eq!(response.error_code, 0);
    response.responses[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_can_be_described_altered_and_deleted() {
    let (broker, mut client, _, id, _dir) = start_broker_with_records(10).await;
    create_group(&mut client).await;
    assert_eq!(describe(&mut client, true).await, Ok(vec![]));
    assert_eq!(describe(&mut client, false).await, Ok(vec![-1]));
    assert_eq!(delete(&mut client).await, ErrorCode::UnknownTopicOrPartition.code());
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    assert_eq!(a.acquire(4, 10_000).await, [(0, 3, 1)]);
    assert_eq!(a.acknowledge(0, 1, &[ACCEPT]).await, 0);
    assert_eq!(describe(&mut client, true).await, Ok(vec![2]));
    assert_eq!(alter(&mut client, 7).await, Ok(0));
    assert_eq!(describe(&mut client, false).await, Ok(vec![7]));
    assert_eq!(a.acquire(100, 10_000).await, [(7, 9, 1)]);
    assert_eq!(a.acknowledge(2, 3, &[ACCEPT]).await, 0, "acknowledgements below the start offset are ignored");
    assert_eq!(delete(&mut client).await, 0);
    assert_eq!(describe(&mut client, true).await, Ok(vec![]));
    assert_eq!(a.acquire(100, 10_000).await, [(0, 9, 1)], "delivery restarts");
    let request = DeleteGroupsRequest::default().with_groups_names(vec![str_bytes("g").into()]);
    let deleted: DeleteGroupsResponse = client.request(ApiKey::DeleteGroups, 2, &request).await;
    assert_eq!(deleted.results[0].error_code, 0);
    assert_eq!(describe(&mut client, true).await, Ok(vec![]), "the group is deleted");
    assert_eq!(describe(&mut client, false).await, Ok(vec![-1]));
    assert_eq!(alter(&mut client, 5).await, Ok(0), "creates the group");
    assert_eq!(describe(&mut client, true).await, Ok(vec![5]));
    let deleted: DeleteGroupsResponse = client.request(ApiKey::DeleteGroups, 2, &request).await;
    assert_eq!(deleted.results[0].error_code, 0);
    create_group(&mut client).await;
    assert_eq!(describe(&mut client, true).await, Ok(vec![]), "no state of the deleted group remains");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_added_to_a_topic_are_read_from_the_beginning() {
    let (broker, mut client, _, id, _dir) = start_broker_with_records(3).await;
    create_group(&mut client).await;
    assert_eq!(ShareTestMember::new(&broker, "a", id).await.acquire(2, 10_000).await, [(0, 1, 1)]);
    let topic =
        CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(2).with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    let response: CreatePartitionsResponse = client.request(ApiKey::CreatePartitions, 3, &request).await;
    assert_eq!(response.results[0].error_code, 0);
    assert_eq!(describe(&mut client, true).await, Ok(vec![0, 0]), "initialized before the first fetch");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_partition_in_another_shard_is_read_from_the_beginning() {
    let bucket = Bucket::new();
    let Broker { server: broker, mut client, .. } = bucket.create("a").await;
    create_group(&mut client).await;
    assert_eq!(alter(&mut client, 1).await, Ok(0));
    let seeds = format!("--seeds={}", broker.cluster().node().listen_addr());
    let second = bucket.with_flags(&["--broker-id=1", &seeds]).start().await;
    wait_for_metadata(&broker, |view| view.brokers().filter(|broker| broker.alive).count() == 2).await;
    let replicas = vec![CreatePartitionsAssignment::default().with_broker_ids(vec![1.into()])];
    let topic = CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(2);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(Some(replicas))]);
    let response: CreatePartitionsResponse =
        client.request(ApiKey::CreatePartitions, 3, &request.with_timeout_ms(60_000)).await;
    assert_eq!(response.results[0].error_code, 0);
    let placement = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement.clone();
    assert_ne!(placement[0], placement[1]);
    assert_eq!(describe(&mut client, true).await, Ok(vec![1, 0]), "initialized before the first fetch");
    tokio::join!(broker.shut_down(), second.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_offsets_return_the_errors_of_kafka() {
    let (broker, mut client, _, _, _dir) = start_broker_with_records(1).await;
    create_group(&mut client).await;
    let topics = |names: &[&'static str], index| {
        let partition = AlterShareGroupOffsetsRequestPartition::default().with_partition_index(index);
        let topic =
            |name: &&'static str| AlterShareGroupOffsetsRequestTopic::default().with_topic_name(str_bytes(name).into());
        names.iter().map(|name| topic(name).with_partitions(vec![partition.clone()])).collect::<Vec<_>>()
    };
    let alter =
        async |client: &mut TestClient, group: &'static str, topics: Vec<AlterShareGroupOffsetsRequestTopic>| {
            let request =
                AlterShareGroupOffsetsRequest::default().with_group_id(str_bytes(group).into()).with_topics(topics);
            let response: AlterShareGroupOffsetsResponse =
                client.request(ApiKey::AlterShareGroupOffsets, 0, &request).await;
            response
        };
    let delete = async |client: &mut TestClient, group: &'static str, topic: &'static str| {
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(str_bytes(topic).into());
        let request = DeleteShareGroupOffsetsRequest::default().with_group_id(str_bytes(group).into());
        let request = request.with_topics(vec![topic]);
        let response: DeleteShareGroupOffsetsResponse =
            client.request(ApiKey::DeleteShareGroupOffsets, 0, &request).await;
        response
    };
    for requested in [topics(&["none"], 0), topics(&[TOPIC], 9), Vec::new()] {
        let response = alter(&mut client, "new", requested).await;
        assert_eq!(response.error_code, 0);
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let expected =
                (ErrorCode::UnknownTopicOrPartition.code(), "This server does not host this topic-partition.");
            assert_eq!((partition.error_code, partition.error_message.as_deref().unwrap_or_default()), expected);
        }
    }
    let response = delete(&mut client, "new", TOPIC).await;
    let expected = (ErrorCode::GroupIdNotFound.code(), Some("Group new not found."));
    assert_eq!((response.error_code, response.error_message.as_deref()), expected, "the group was not created");
    let expected = (ErrorCode::InvalidGroupId.code(), Some("The group id is invalid."));
    let response = alter(&mut client, "", topics(&[TOPIC], 0)).await;
    assert_eq!((response.error_code, response.error_message.as_deref()), expected);
    let response = delete(&mut client, "", TOPIC).await;
    assert_eq!((response.error_code, response.error_message.as_deref()), expected);
    for (topic, message) in [
        (TOPIC, "There is no offset information to delete."),
        ("none", "This server does not host this topic-partition."),
    ] {
        let response = delete(&mut client, "g", topic).await;
        let partition = &response.responses[0];
        let expected = (ErrorCode::UnknownTopicOrPartition.code(), Some(message));
        assert_eq!((partition.error_code, partition.error_message.as_deref()), expected);
    }
    // If a partition is named twice, the last offset is used.
    let twice = topics(&[TOPIC, TOPIC], 0).into_iter().enumerate().map(|(index, mut topic)| {
        topic.partitions[0].start_offset = index as i64;
        topic
    });
    let response = alter(&mut client, "g", twice.collect()).await;
    assert!(response.responses.iter().all(|topic| topic.partitions[0].error_code == 0));
    assert_eq!(describe(&mut client, true).await, Ok(vec![1]));
    broker.shut_down().await;
}
