//! One broker, or all of them, lose the store. `tests/gray` has the other partial failures, with real clients.

use std::sync::Arc;

use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse, ProduceResponse};
use milepost::broker::BrokerServer;
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{Configs, IMPAIRED, RootEntry};
use milepost_shard::ShardState;
use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultyStore, StoreFault, StoreOperation};
use milepost_wire::protocol::ErrorCode;

use crate::support::{
    TEST_TIMEOUT, TestClient, TestCluster, TestTopic, config, record_batch, shut_down_all, wait_for_replicas,
    wait_until,
};

const CLIENT_IDS: [&str; 3] = ["app,zone=z0", "app,zone=z1", "app,zone=z2"];

struct Fixture {
    brokers: Vec<BrokerServer>,
    /// The access of each broker to one bucket.
    stores: Vec<FaultyStore>,
    topic: TestTopic,
    _cluster: TestCluster,
}

impl Fixture {
    async fn start(configs: &[(&'static str, &'static str)]) -> Fixture {
        let cluster = TestCluster::new(3);
        let bucket = Arc::new(InMemoryStore::default());
        let stores = Vec::from_iter((0..3).map(|seed| FaultyStore::new(bucket.clone(), seed)));
        let mut brokers = Vec::new();
        for (id, store) in stores.iter().enumerate() {
            let config = config(&cluster.data_dir(id), &cluster.flags(id, &format!("z{id}"), &[0, 1, 2]));
            brokers.push(BrokerServer::start_with_store(Arc::new(store.clone()), config).await.unwrap());
        }
        let topic = TestTopic::create_replicated(&mut TestClient::connect(&brokers[2]).await, 1, 3, configs).await;
        wait_for_replicas(&brokers).await;
        Fixture { brokers, stores, topic, _cluster: cluster }
    }

    async fn client(&self, zone: usize) -> TestClient {
        TestClient::connect_as(&self.brokers[zone], CLIENT_IDS[zone]).await
    }

    /// According to broker 2.
    async fn leader_for(&self, zone: usize) -> i32 {
        let mut client = TestClient::connect_as(&self.brokers[2], CLIENT_IDS[zone]).await;
        let all_topics = MetadataRequest::default().with_topics(None);
        let metadata: MetadataResponse = client.request(ApiKey::Metadata, 12, &all_topics).await;
        metadata.topics[0].partitions[0].leader_id.0
    }

    async fn stop(self) {
        self.stores.iter().for_each(FaultyStore::clear_faults);
        shut_down_all(self.brokers).await;
    }
}

async fn produce_with_one_ack(topic: &TestTopic, client: &mut TestClient) -> i16 {
    let batch = record_batch(1, &Default::default());
    let response: ProduceResponse = client.request(ApiKey::Produce, 9, &topic.produce_request(9, 1, &[batch])).await;
    response.responses[0].partition_responses[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_with_stuck_early_records_gives_up_its_clients_and_leaders_and_stops_no_other_zone() {
    let fixture = Fixture::start(&[("milepost.acks.early", "true")]).await;
    let (topic, impaired) = (&fixture.topic, &fixture.brokers[0]);
    fixture.stores[0].inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Hang);
    let mut client = fixture.client(0).await;
    assert_eq!(produce_with_one_ack(topic, &mut client).await, 0);

    wait_until("another leader for the zone", async || fixture.leader_for(0).await != 0).await;
    assert!(client.is_closed().await);
    let mut client = fixture.client(0).await;
    let not_leader = ErrorCode::NotLeaderOrFollower.code();
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, not_leader);
    assert_eq!(topic.fetch_partition(&mut client, 12, 0, 1000).await.error_code, not_leader);
    let own = Some(impaired.cluster().node_id());
    let leads = || {
        impaired.cluster().root().leadership().borrow().leader == own
            || impaired.shards().all().iter().any(|shard| shard.leader() == own)
    };
    wait_until("other leaders", async || !leads()).await;

    let mut other = fixture.client(1).await;
    assert_eq!(produce_with_one_ack(topic, &mut other).await, 0);
    // This waits for the log archive.
    other.create_topic("u", 1).await;
    fixture.stores[0].clear_faults();
    wait_until("both records", async || topic.list_offsets(&mut other, -1).await.offset == 2).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_lease_all_brokers_keep_their_clients_and_neither_acknowledge_nor_hold_records() {
    let fixture = Fixture::start(&[("milepost.acks.early", "true")]).await;
    for store in &fixture.stores {
        store.inject_at_rate(StoreOperation::Head, 1.0, StoreFault::Refused);
    }
    let (topic, mut client) = (&fixture.topic, fixture.client(0).await);
    let refused = ErrorCode::NotEnoughReplicas.code();
    wait_until("the end of the lease", async || topic.produce_records(&mut client, 1).await.error_code == refused)
        .await;
    assert_eq!(produce_with_one_ack(topic, &mut client).await, refused);
    assert_eq!([fixture.leader_for(0).await, fixture.leader_for(1).await], [0, 1]);

    fixture.stores.iter().for_each(FaultyStore::clear_faults);
    wait_until("a write", async || topic.produce_records(&mut client, 1).await.error_code == 0).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_segments_of_a_writer_without_the_store_are_settled_after_the_upload_of_its_backup() {
    let fixture = Fixture::start(&[("milepost.storage.class", "journal")]).await;
    fixture.stores[1].inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Hang);
    assert_eq!(fixture.topic.produce_records(&mut fixture.client(1).await, 1).await.error_code, 0);
    let is_settled = |state: &ShardState| {
        state.partitions().flat_map(|partition| partition.pointers.iter()).any(|pointer| state.is_settled(&pointer))
    };
    let shards = fixture.brokers[0].shards().all();
    wait_until("a settled pointer", async || shards.iter().any(|shard| shard.replica().read(is_settled))).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_idempotent_producers_are_sent_back_to_a_reinstated_broker() {
    let fixture = Fixture::start(&[]).await;
    wait_until("a leader in the zone", async || fixture.leader_for(1).await == 1).await;
    let (topic, other) = (&fixture.topic, &fixture.brokers[2]);
    let mut client = TestClient::connect_as(other, CLIENT_IDS[1]).await;
    wait_until("a write", async || topic.produce_idempotent(&mut client, 7, 0, 1).await.error_code == 0).await;

    let key = format!("milepost.reinstated.1.{}", fixture.brokers[1].cluster().epoch());
    let after = Configs::from([(key, now_ms().to_string())]);
    let reinstate = RootEntry::AlterConfigs { resource: IMPAIRED, before: Configs::new(), after };
    other.cluster().propose(reinstate, TEST_TIMEOUT).await.unwrap();
    assert_eq!(topic.produce_idempotent(&mut client, 7, 1, 1).await.error_code, ErrorCode::NotLeaderOrFollower.code());
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    assert_eq!(topic.produce_idempotent(&mut fixture.client(1).await, 7, 1, 1).await.error_code, 0);
    fixture.stop().await;
}
