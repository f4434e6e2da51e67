//! Four brokers and a topic on three of them: the fourth has no replica and serves its zone like the others.

use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_base::rpc;
use milepost_raft::PeerTraffic;
use milepost_shard::COPIED_OFFSET_MAX;
use milepost_types::BrokerId;
use milepost_wire::protocol::ErrorCode;
use tokio::time::{sleep, timeout};

use crate::leader_epochs::end_of_epoch;
use crate::support::{
    ReservedPort, T0, TEST_TIMEOUT, TOPIC, TestClient, TestCluster, TestTopic, batches, config, idempotent_options,
    record_batch, str_bytes, wait_for_metadata, wait_for_replicas, wait_until,
};

const CLIENT_IDS: [&str; 4] = ["app,zone=z0", "app,zone=z1", "app,zone=z2", "app,zone=z3"];

struct FourBrokers {
    /// By broker id; `None` after the broker was stopped.
    brokers: Vec<Option<BrokerServer>>,
    topic: TestTopic,
    /// The broker without a replica.
    without_replica: usize,
    _cluster: TestCluster,
}

impl FourBrokers {
    async fn start() -> FourBrokers {
        let cluster = TestCluster::new(4);
        let brokers = cluster.start_all(&[0]).await;
        let first = &brokers[0];
        let topic =
            TestTopic::create_replicated(&mut TestClient::connect_as(first, CLIENT_IDS[0]).await, 1, 3, &[]).await;
        let view = first.cluster().view();
        let voters = view.shard(view.topic_by_name(TOPIC).unwrap().placement[0]).unwrap().voters.clone();
        let without_replica =
            view.brokers().find(|b| !voters.contains(&b.node)).expect("three of four brokers have a replica").id.0
                as usize;
        wait_for_replicas(&brokers).await;
        let brokers = brokers.into_iter().map(Some).collect();
        FourBrokers { brokers, topic, without_replica, _cluster: cluster }
    }

    fn broker(&self, id: usize) -> &BrokerServer {
        self.brokers[id].as_ref().expect("not stopped")
    }

    fn replicas(&self) -> Vec<usize> {
        (0..4).filter(|broker| *broker != self.without_replica && self.brokers[*broker].is_some()).collect()
    }

    async fn client(&self, broker: usize) -> TestClient {
        TestClient::connect_as(self.broker(broker), CLIENT_IDS[broker]).await
    }

    /// The partition in a Metadata response of broker `by` to a client in `zone`.
    async fn partition_metadata(&self, zone: usize, by: usize) -> MetadataResponsePartition {
        self.partition_metadata_as(CLIENT_IDS[zone], by).await
    }

    async fn partition_metadata_as(&self, client_id: &'static str, by: usize) -> MetadataResponsePartition {
        let mut client = TestClient::connect_as(self.broker(by), client_id).await;
        let topic = MetadataRequestTopic::default().with_name(Some(str_bytes(TOPIC).into()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let response: MetadataResponse = client.request(ApiKey::Metadata, 9, &request).await;
        response.topics[0].partitions[0].clone()
    }

    async fn describe_partition(&self, zone: usize, by: usize) -> DescribeTopicPartitionsResponsePartition {
        let topics = TopicRequest::default().with_name(str_bytes(TOPIC).into());
        let request = DescribeTopicPartitionsRequest::default().with_topics(vec![topics]);
        let request = request.with_response_partition_limit(10).with_cursor(None);
        let mut client = TestClient::connect_as(self.broker(by), CLIENT_IDS[zone]).await;
        let response: DescribeTopicPartitionsResponse =
            client.request(ApiKey::DescribeTopicPartitions, 0, &request).await;
        response.topics[0].partitions[0].clone()
    }

    fn sent(&self, broker: usize, kind: u8) -> impl Iterator<Item = PeerTraffic> {
        let traffic = self.broker(broker).cluster().node().traffic();
        traffic.into_iter().filter(move |line| line.kind == kind && line.frames_sent > 0)
    }

    fn queries_sent(&self, broker: usize) -> u64 {
        self.sent(broker, rpc::QUERY_REPLICA).map(|line| line.frames_sent).sum()
    }

    /// The broker whose replica this one follows.
    fn followed_by(&self, broker: usize) -> usize {
        let followed = self.sent(broker, rpc::FOLLOW_REPLICA).max_by_key(|line| line.frames_sent).expect("subscribed");
        self.broker(broker).cluster().view().broker_by_node(followed.peer).expect("registered").id.0 as usize
    }

    async fn stop_broker(&mut self, broker: usize) {
        self.brokers[broker].take().expect("not stopped").shut_down().await;
    }

    async fn stop(self) {
        join_all(self.brokers.into_iter().flatten().map(BrokerServer::shut_down)).await;
    }
}

/// Retries errors that every client retries.
async fn fetch_with_retries(topic: &TestTopic, client: &mut TestClient, offset: i64) -> PartitionData {
    let served = async {
        loop {
            // Without any wait, each Fetch would ask for a read index.
            let request = topic.fetch_request(12, offset, 1 << 20, 1);
            let response: FetchResponse = client.request(ApiKey::Fetch, 12, &request).await;
            let response = response.responses[0].partitions[0].clone();
            if response.error_code != ErrorCode::NotLeaderOrFollower.code() {
                return response;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, served).await.expect("no response without an error")
}

async fn produce_records(topic: &TestTopic, client: &mut TestClient, records: i64) -> i64 {
    let response = topic.produce_records(client, records).await;
    assert_eq!(response.error_code, 0);
    response.base_offset
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_a_replica_serves_all_requests() {
    let cluster = FourBrokers::start().await;
    let topic = &cluster.topic;
    let without_replica = cluster.without_replica;
    let mut client = cluster.client(without_replica).await;
    assert_eq!(produce_records(topic, &mut client, 10).await, 0);
    assert_eq!(produce_records(topic, &mut cluster.client(cluster.replicas()[0]).await, 10).await, 10);

    let all = fetch_with_retries(topic, &mut client, 0).await;
    assert_eq!((all.error_code, all.high_watermark, all.last_stable_offset), (0, 20, 20));
    assert_eq!(batches(&all).iter().map(|(base, _, count)| (*base, *count)).collect::<Vec<_>>(), [(0, 10), (10, 10)]);
    assert_eq!(
        batches(&fetch_with_retries(topic, &mut client, 15).await)[0].0,
        10,
        "the batch that contains the offset"
    );
    let end = fetch_with_retries(topic, &mut client, 20).await;
    assert_eq!((end.error_code, batches(&end).len()), (0, 0));
    for outside in [-1, 21] {
        assert_eq!(
            fetch_with_retries(topic, &mut client, outside).await.error_code,
            ErrorCode::OffsetOutOfRange.code()
        );
    }

    assert_eq!(topic.offset_for_timestamp(&mut client, -1).await.0, 20);
    assert_eq!(topic.offset_for_timestamp(&mut client, -2).await.0, 0);
    assert_eq!(topic.offset_for_timestamp(&mut client, T0 + 7).await, (7, T0 + 7));
    assert_eq!(topic.offset_for_timestamp(&mut client, T0 + 10).await, (-1, -1));
    assert_eq!(topic.offset_for_timestamp(&mut client, -3).await, (9, T0 + 9));

    let epoch = cluster.partition_metadata(without_replica, without_replica).await.leader_epoch;
    let partition = OffsetForLeaderPartition::default().with_partition(0).with_leader_epoch(epoch);
    let topics = OffsetForLeaderTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_replica_id((-2).into()).with_topics(vec![topics]);
    let response: OffsetForLeaderEpochResponse = client.request(ApiKey::OffsetForLeaderEpoch, 4, &request).await;
    let end = &response.topics[0].partitions[0];
    assert_eq!((end.error_code, end.leader_epoch, end.end_offset), (0, epoch, 20));

    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let allocated: InitProducerIdResponse = client.request(ApiKey::InitProducerId, 4, &init).await;
    assert_eq!(allocated.error_code, 0);
    for (sequence, expected_offset) in [(0, 20), (5, 25), (0, 20)] {
        let batch = record_batch(5, &idempotent_options(allocated.producer_id.0, sequence));
        let response = topic.produce_batches(&mut client, 9, &[batch]).await;
        assert_eq!((response.error_code, response.base_offset), (0, expected_offset));
    }
    let grow = CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(2).with_assignments(None);
    let grow = CreatePartitionsRequest::default().with_topics(vec![grow]).with_timeout_ms(30_000);
    let grown: CreatePartitionsResponse = client.request(ApiKey::CreatePartitions, 3, &grow).await;
    assert_eq!(grown.results[0].error_code, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn librdkafka_sees_no_truncation_after_it_has_fetched_past_the_end_of_its_epoch() {
    let mut cluster = FourBrokers::start().await;
    let serving = cluster.without_replica;
    let mut client = cluster.client(serving).await;
    produce_records(&cluster.topic, &mut client, 10).await;
    let old_epoch = cluster.topic.list_offsets(&mut client, -1).await.leader_epoch;
    let shard = cluster.broker(serving).cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    let leads = |id: &usize| {
        let broker = cluster.broker(*id);
        broker.shards().get(shard).unwrap().leader() == Some(broker.cluster().node_id())
    };
    cluster.stop_broker(cluster.replicas().into_iter().find(leads).expect("a leader")).await;
    produce_records(&cluster.topic, &mut client, 10).await;
    let new_epoch = cluster.topic.list_offsets(&mut client, -1).await.leader_epoch;
    assert!(new_epoch > old_epoch);

    let mut fetch = cluster.topic.fetch_request(12, 10, 1 << 20, 60_000);
    fetch.topics[0].partitions[0].current_leader_epoch = old_epoch;
    let fetched: FetchResponse = client.request(ApiKey::Fetch, 12, &fetch).await;
    assert_eq!(batches(&fetched.responses[0].partitions[0]).len(), 1);
    // With `client.rack`, the Fetch is on another connection.
    for client in [&mut client, &mut cluster.client(serving).await] {
        assert_eq!(end_of_epoch(client, 2, old_epoch, new_epoch).await, (0, COPIED_OFFSET_MAX.0));
        assert_eq!(end_of_epoch(client, 4, old_epoch, new_epoch).await, (0, 10));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_fetch_without_a_local_replica_returns_after_an_append() {
    let cluster = FourBrokers::start().await;
    let mut reader = cluster.client(cluster.without_replica).await;
    assert_eq!(fetch_with_retries(&cluster.topic, &mut reader, 0).await.high_watermark, 0);
    // Longer than the maximum wait of a query to another broker.
    reader.send(ApiKey::Fetch, 12, &cluster.topic.fetch_request(12, 0, 1 << 20, 50_000)).await;
    produce_records(&cluster.topic, &mut cluster.client(cluster.replicas()[0]).await, 3).await;
    let response: FetchResponse =
        timeout(TEST_TIMEOUT, reader.receive(ApiKey::Fetch, 12)).await.expect("the fetch never returned");
    let partition = &response.responses[0].partitions[0];
    assert_eq!((partition.error_code, batches(partition).len()), (0, 1));
    cluster.stop().await;
}

/// Otherwise each fetch would send a request to another broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_a_shard_share_a_subscription_that_moves_to_another_replica() {
    let mut cluster = FourBrokers::start().await;
    let without_replica = cluster.without_replica;
    let mut client = cluster.client(without_replica).await;
    let mut end = 0;
    for _ in 0..2 {
        // Reads until ten fetches in a row sent no request.
        let subscribed = async {
            let mut fetches_without_query = 0;
            while fetches_without_query < 10 {
                let sent = cluster.queries_sent(without_replica);
                let partition = fetch_with_retries(&cluster.topic, &mut client, end).await;
                assert_eq!((partition.error_code, partition.high_watermark), (0, end));
                fetches_without_query =
                    if cluster.queries_sent(without_replica) == sent { fetches_without_query + 1 } else { 0 };
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TEST_TIMEOUT, subscribed).await.expect("every fetch sends a request");
        let sent = cluster.queries_sent(without_replica);
        client.send(ApiKey::Fetch, 12, &cluster.topic.fetch_request(12, end, 1 << 20, 20_000)).await;
        produce_records(&cluster.topic, &mut cluster.client(without_replica).await, 3).await;
        let response: FetchResponse = client.receive(ApiKey::Fetch, 12).await;
        let partition = &response.responses[0].partitions[0];
        assert_eq!((partition.error_code, partition.high_watermark, batches(partition).len()), (0, end + 3, 1));
        assert_eq!(cluster.queries_sent(without_replica), sent);
        end += 3;
        let followed = cluster.followed_by(without_replica);
        if cluster.replicas().len() == 3 {
            cluster.stop_broker(followed).await;
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_directed_to_the_broker_of_their_zone_while_it_is_alive() {
    let mut cluster = FourBrokers::start().await;
    let without_replica = cluster.without_replica;
    let truth = cluster.partition_metadata(without_replica, cluster.replicas()[0]).await;
    assert!(truth.leader_epoch >= 0);
    let sorted = |replicas: &[_]| std::collections::BTreeSet::from_iter(replicas.to_vec());
    for by in 0..4 {
        // The controller may assign the partition between two requests.
        wait_until("DescribeTopicPartitions to ignore the client's zone", async || {
            let without_zone = cluster.partition_metadata_as("app", by).await.leader_id;
            let described = join_all((0..4).map(|zone| cluster.describe_partition(zone, by))).await;
            described.iter().all(|partition| partition.leader_id == without_zone)
        })
        .await;
        wait_until("the same leader epoch for all clients", async || {
            let epoch = cluster.partition_metadata(0, cluster.replicas()[0]).await.leader_epoch;
            let by_zone = join_all((0..4).map(|zone| cluster.partition_metadata(zone, by))).await;
            let described = cluster.describe_partition(without_replica, by).await;
            by_zone.iter().all(|partition| partition.leader_epoch == epoch) && described.leader_epoch == epoch
        })
        .await;
        let described = cluster.describe_partition(without_replica, by).await;
        assert_eq!(sorted(&described.replica_nodes), sorted(&truth.replica_nodes));
        for zone in 0..4 {
            let partition_metadata = cluster.partition_metadata(zone, by).await;
            assert_eq!(partition_metadata.leader_id.0 as usize, zone, "client in z{zone}, response of broker {by}");
            assert_eq!(
                sorted(&partition_metadata.replica_nodes),
                sorted(&truth.replica_nodes),
                "the same for all clients"
            );
            assert!(zone == without_replica || partition_metadata.replica_nodes[0] == partition_metadata.leader_id);
            assert!(!partition_metadata.replica_nodes.contains(&(without_replica as i32).into()));
        }
    }
    let epoch = cluster.partition_metadata(without_replica, without_replica).await.leader_epoch;
    cluster.stop_broker(without_replica).await;
    for by in cluster.replicas() {
        wait_for_metadata(cluster.broker(by), |view| !view.broker(BrokerId(without_replica as i32)).unwrap().alive)
            .await;
        let moved = cluster.partition_metadata(without_replica, by).await;
        assert_ne!(moved.leader_id.0 as usize, without_replica);
        assert!(moved.leader_epoch > epoch, "librdkafka 2.4 to 2.6 would ignore the new leader");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_reads_continue_with_another_replica_when_one_stops() {
    let mut cluster = FourBrokers::start().await;
    let without_replica = cluster.without_replica;
    let mut client = cluster.client(without_replica).await;
    for stops in 0..2 {
        assert_eq!(produce_records(&cluster.topic, &mut client, 5).await, 5 * stops);
        let expected = 5 * (stops + 1);
        let all = async {
            // The copy of the partition on this broker may be a moment behind.
            while fetch_with_retries(&cluster.topic, &mut client, 0).await.high_watermark != expected {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TEST_TIMEOUT, all).await.expect("the records never appear");
        if stops == 0 {
            let first = cluster.replicas()[0];
            cluster.stop_broker(first).await;
            // The high watermark never goes back, whichever replica responds.
            let after = fetch_with_retries(&cluster.topic, &mut client, 5).await;
            assert_eq!((after.error_code, after.high_watermark), (0, 5));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_preferred_read_replica_is_the_serving_broker_in_the_readers_rack() {
    let cluster = FourBrokers::start().await;
    let at = cluster.replicas()[0];
    let near = cluster.replicas()[1];
    let mut client = cluster.client(at).await;
    produce_records(&cluster.topic, &mut client, 1).await;
    let rack = &CLIENT_IDS[cluster.without_replica]["app,zone=".len()..];
    wait_for_metadata(cluster.broker(at), |view| {
        view.shards().all(|shard| shard.partition_count == 0 || shard.serving.contains_key(rack))
    })
    .await;
    let mut hint = async |rack: usize| {
        let request = cluster
            .topic
            .fetch_request(12, 0, 1 << 20, 0)
            .with_rack_id(str_bytes(&CLIENT_IDS[rack]["app,zone=".len()..]));
        let response: FetchResponse = client.request(ApiKey::Fetch, 12, &request).await;
        let partition = &response.responses[0].partitions[0];
        (partition.preferred_read_replica.0, batches(partition).len())
    };
    assert_eq!(hint(cluster.without_replica).await, (cluster.without_replica as i32, 0));
    assert_eq!(hint(near).await, (near as i32, 0));
    assert_eq!(hint(at).await, (-1, 1), "this broker is in the rack itself");
    wait_until("records for a client that ignores it", async || hint(cluster.without_replica).await == (-1, 1)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_a_zone_listener_get_addresses_of_that_listener() {
    let dir = tempfile::tempdir().unwrap();
    let held = [ReservedPort::new(), ReservedPort::new()];
    let ports = [held[0].number, held[1].number];
    let listeners = format!("--zone-listeners=far=127.0.0.1:{},near=127.0.0.1:{}@broker.example:7", ports[0], ports[1]);
    let broker = BrokerServer::start(config(dir.path(), &["--zone=far", &listeners])).await.unwrap();
    let mut addresses = Vec::new();
    for port in [broker.address().port(), ports[0], ports[1]] {
        let mut client = TestClient::connect_to(([127, 0, 0, 1], port).into(), "app").await;
        let response: MetadataResponse = client.request(ApiKey::Metadata, 9, &MetadataRequest::default()).await;
        addresses.push((response.brokers[0].host.to_string(), response.brokers[0].port));
    }
    let local = |port: u16| ("127.0.0.1".to_owned(), i32::from(port));
    assert_eq!(addresses, [local(broker.address().port()), local(ports[0]), ("broker.example".to_owned(), 7)]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_deleted_through_any_broker_are_deleted_on_all() {
    let cluster = FourBrokers::start().await;
    let topic = &cluster.topic;
    let mut client = cluster.client(cluster.without_replica).await;
    assert_eq!(produce_records(topic, &mut client, 10).await, 0);
    assert_eq!(produce_records(topic, &mut client, 10).await, 10);
    let partition = DeleteRecordsPartition::default().with_partition_index(0).with_offset(12);
    let requested = DeleteRecordsTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![requested]).with_timeout_ms(10_000);
    let response: DeleteRecordsResponse = client.request(ApiKey::DeleteRecords, 2, &request).await;
    let deleted = &response.topics[0].partitions[0];
    assert_eq!((deleted.error_code, deleted.low_watermark), (0, 12));
    for broker in 0..4 {
        let mut client = cluster.client(broker).await;
        assert_eq!(topic.offset_for_timestamp(&mut client, -2).await.0, 12, "earliest, at broker {broker}");
        assert_eq!(topic.offset_for_timestamp(&mut client, T0).await, (12, T0 + 2), "by time, at broker {broker}");
        assert_eq!(fetch_with_retries(topic, &mut client, 11).await.error_code, ErrorCode::OffsetOutOfRange.code());
        let rest = fetch_with_retries(topic, &mut client, 12).await;
        assert_eq!((rest.error_code, rest.log_start_offset, rest.high_watermark), (0, 12, 20));
    }
    cluster.stop().await;
}
