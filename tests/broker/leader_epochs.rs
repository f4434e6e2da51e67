//! Leader epochs that no batch has: those that Metadata advertises after a change of serving brokers, and 0.

use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_cluster::metadata::{RootEntry, SLICES, to_ranges};
use milepost_types::BrokerId;
use milepost_wire::protocol::ErrorCode;

use crate::support::{
    TEST_TIMEOUT, TOPIC, TestClient, TestCluster, TestTopic, batches, shut_down_all, start_broker, str_bytes,
    wait_until,
};

/// More than the leader epochs that a partition stores.
const CHANGES: i32 = 20;

/// Writes a record after each change of a serving broker. Returns the topic, and the epoch of its log.
async fn topic_with_leader_changes(broker: &BrokerServer, client: &mut TestClient) -> (TestTopic, i32) {
    let topic = TestTopic::create_replicated(client, 1, 1, &[]).await;
    let is_assigned = async || {
        let view = broker.cluster().view();
        view.shard(view.topic_by_name(TOPIC).unwrap().placement[0]).unwrap().serving.contains_key("")
    };
    wait_until("the first assignment", is_assigned).await;
    let shard = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    for change in 0..CHANGES {
        let before = advertised_epoch(client).await;
        let shards = vec![(shard, to_ranges(&[BrokerId(change); SLICES]))];
        broker.cluster().propose(RootEntry::SetServing { zone: "other".into(), shards }, TEST_TIMEOUT).await.unwrap();
        assert!(advertised_epoch(client).await > before);
        assert_eq!(topic.produce_records(client, 1).await.error_code, 0);
    }
    let log_epoch = topic.list_offsets(client, -1).await.leader_epoch;
    (topic, log_epoch)
}

async fn advertised_epoch(client: &mut TestClient) -> i32 {
    let all = MetadataRequest::default().with_topics(None);
    let response: MetadataResponse = client.request(ApiKey::Metadata, 12, &all).await;
    let topic = response.topics.iter().find(|topic| topic.name.as_ref().is_some_and(|name| name.as_str() == TOPIC));
    topic.unwrap().partitions[0].leader_epoch
}

/// The error code and the end offset.
pub async fn end_of_epoch(client: &mut TestClient, version: i16, epoch: i32, current: i32) -> (i16, i64) {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch).with_current_leader_epoch(current);
    let topic = OffsetForLeaderTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let response: OffsetForLeaderEpochResponse = client.request(ApiKey::OffsetForLeaderEpoch, version, &request).await;
    let end = &response.topics[0].partitions[0];
    (end.error_code, end.end_offset)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_may_have_every_epoch_up_to_the_advertised_one_and_the_log_keeps_its_own() {
    let (broker, mut client, _dir) = start_broker().await;
    let (topic, log_epoch) = topic_with_leader_changes(&broker, &mut client).await;
    let advertised = advertised_epoch(&mut client).await;
    let unknown = ErrorCode::UnknownLeaderEpoch.code();
    for (current, error) in [(0, 0), (log_epoch, 0), (advertised, 0), (advertised + 1, unknown)] {
        let mut fetch = topic.fetch_request(12, 0, 1 << 20, 60_000);
        fetch.topics[0].partitions[0].current_leader_epoch = current;
        let fetched: FetchResponse = client.request(ApiKey::Fetch, 12, &fetch).await;
        let fetched = &fetched.responses[0].partitions[0];
        assert_eq!(fetched.error_code, error, "{current}");
        assert!(error != 0 || batches(fetched).iter().all(|(_, epoch, _)| *epoch == log_epoch));

        let latest = ListOffsetsPartition::default().with_timestamp(-1).with_current_leader_epoch(current);
        let latest = ListOffsetsTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![latest]);
        let list = ListOffsetsRequest::default().with_topics(vec![latest]);
        let listed: ListOffsetsResponse = client.request(ApiKey::ListOffsets, 7, &list).await;
        assert_eq!(listed.topics[0].partitions[0].error_code, error, "{current}");
        assert_eq!(end_of_epoch(&mut client, 4, log_epoch, current).await.0, error, "{current}");
    }
    let end = i64::from(CHANGES);
    for (epoch, expected) in [(0, end), (log_epoch, end), (advertised, end), (advertised + 1, -1)] {
        assert_eq!(end_of_epoch(&mut client, 4, epoch, advertised).await, (0, expected), "{epoch}");
    }

    client.delete_topic(TOPIC).await;
    let topic = TestTopic::create_replicated(&mut client, 1, 1, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 100).await.error_code, 0);
    assert!(advertised_epoch(&mut client).await > advertised);
    for (version, epoch) in [(2, log_epoch), (2, advertised), (4, log_epoch)] {
        assert_eq!(end_of_epoch(&mut client, version, epoch, -1).await, (0, 0), "epoch {epoch} of the deleted topic");
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committed_epoch_that_is_zero_or_from_metadata_is_unknown() {
    let (broker, mut client, _dir) = start_broker().await;
    let (_, log_epoch) = topic_with_leader_changes(&broker, &mut client).await;
    wait_until("the coordinator", async || client.find_coordinator(0, "g").await.0 == 0).await;
    let advertised = advertised_epoch(&mut client).await;
    let later = advertised + 100;
    for (epoch, expected) in [(0, -1), (log_epoch, log_epoch), (log_epoch + 1, -1), (advertised, -1), (later, later)] {
        wait_until("the commit", async || is_committed(&mut client, &commit_request(9, epoch)).await).await;
        assert_eq!(committed(&mut client).await, (9, expected), "{epoch}");
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_commits_keep_their_order_at_a_coordinator_without_a_replica_of_the_topic() {
    let cluster = TestCluster::new(2);
    let brokers = cluster.start_all(&[0]).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    wait_until("the coordinator", async || client.find_coordinator(0, "g").await.0 == 0).await;
    let coordinator = client.find_coordinator(0, "g").await.1;
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![(1 - coordinator).into()]);
    let topic = CreatableTopic::default().with_name(str_bytes(TOPIC).into()).with_assignments(vec![assignment]);
    let create = CreateTopicsRequest::default().with_timeout_ms(60_000);
    let create = create.with_topics(vec![topic.with_num_partitions(-1).with_replication_factor(-1)]);
    let broker = &brokers[coordinator as usize];
    let mut client = TestClient::connect(broker).await;
    assert_eq!(client.request::<CreateTopicsResponse>(ApiKey::CreateTopics, 7, &create).await.topics[0].error_code, 0);
    let shard = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    for serving in [0, 1] {
        let shards = vec![(shard, to_ranges(&[BrokerId(serving); SLICES]))];
        broker.cluster().propose(RootEntry::SetServing { zone: "other".into(), shards }, TEST_TIMEOUT).await.unwrap();
    }
    let advertised = advertised_epoch(&mut client).await;
    wait_until("a commit", async || is_committed(&mut client, &commit_request(0, -1)).await).await;
    for offset in (1..40).step_by(2) {
        client.send(ApiKey::OffsetCommit, 8, &commit_request(offset, advertised)).await;
        client.send(ApiKey::OffsetCommit, 8, &commit_request(offset + 1, -1)).await;
        for _ in 0..2 {
            let response: OffsetCommitResponse = client.receive(ApiKey::OffsetCommit, 8).await;
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        }
        assert_eq!(committed(&mut client).await.0, offset + 1);
    }
    shut_down_all(brokers).await;
}

fn commit_request(offset: i64, epoch: i32) -> OffsetCommitRequest {
    let offset =
        OffsetCommitRequestPartition::default().with_committed_offset(offset).with_committed_leader_epoch(epoch);
    let topic = OffsetCommitRequestTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![offset]);
    OffsetCommitRequest::default().with_group_id(str_bytes("g").into()).with_topics(vec![topic])
}

async fn is_committed(client: &mut TestClient, request: &OffsetCommitRequest) -> bool {
    let response: OffsetCommitResponse = client.request(ApiKey::OffsetCommit, 8, request).await;
    response.topics[0].partitions[0].error_code == 0
}

/// The offset and its leader epoch.
async fn committed(client: &mut TestClient) -> (i64, i32) {
    let all = OffsetFetchRequest::default().with_group_id(str_bytes("g").into()).with_topics(None);
    let fetched: OffsetFetchResponse = client.request(ApiKey::OffsetFetch, 7, &all).await;
    let fetched = &fetched.topics[0].partitions[0];
    (fetched.committed_offset, fetched.committed_leader_epoch)
}
