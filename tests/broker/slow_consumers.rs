//! Each partition of a consumer advances, although it pauses between requests and another partition is always cached.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_storage::fault::{FaultyStore, Latency, StoreOperation::Get};
use milepost_storage::zonal::ZoneBucket;
use milepost_storage::{ClassRouter, InMemoryStore, ObjectStore, ZonalStore};
use milepost_wire::batch::build::BatchOptions;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::lifecycle::levels;
use crate::support::gated_store::GatedStore;
use crate::support::share_member::{ShareTestMember, set_group_config};
use crate::support::{
    TestClient, TestCluster, TestTopic, batches, config, record_batch, shut_down_all, str_bytes, wait_for_metadata,
    wait_for_replicas, wait_until,
};

const CLASS: &str = "milepost.storage.class";
/// The name of a topic, and its config.
const CLASSES: [(&str, &str, &str); 5] = [
    ("regional", CLASS, "regional"),
    ("zonal", CLASS, "zonal"),
    ("journal", CLASS, "journal"),
    ("auto", CLASS, "auto"),
    ("early", "milepost.acks.early", "true"),
];
const GET_TIME: Duration = Duration::from_millis(30);
/// The work of a consumer before each request.
const PAUSE: Duration = Duration::from_millis(250);
/// The broker of the consumers, and one in another zone.
const NEAR: usize = 0;
const FAR: usize = 1;
/// Epochs of a first Fetch.
const WITH_SESSION: i32 = 0;
const WITHOUT_SESSION: i32 = -1;

struct Zones {
    brokers: Vec<BrokerServer>,
    regional: Arc<GatedStore>,
    _cluster: TestCluster,
}

fn with_latency(store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
    let store = FaultyStore::new(store, 1);
    store.set_latency(Get, Latency { p50: GET_TIME, p99: GET_TIME });
    Arc::new(store)
}

impl Zones {
    async fn start(extra_flags: &[&str]) -> Zones {
        let cluster = TestCluster::new(3);
        let regional = Arc::new(GatedStore::default());
        let zones = ["z0", "z1", "z2"].map(|zone| (zone, with_latency(Arc::new(InMemoryStore::new()))));
        let mut brokers = Vec::new();
        for (broker, (zone, _)) in zones.iter().enumerate() {
            let mut flags = cluster.flags(broker, zone, &[0]);
            // It only enables the class. The broker gets its store below.
            flags.push("--store=z0=file:///z0,z1=file:///z1,z2=file:///z2".to_owned());
            flags.extend(extra_flags.iter().map(|flag| flag.to_string()));
            let buckets = zones.iter().map(|(zone, store)| ZoneBucket { zone: zone.to_string(), store: store.clone() });
            let zonal = ZonalStore::new(buckets.collect(), Some(*zone));
            let store = Arc::new(ClassRouter::new(Some(with_latency(regional.clone())), zonal));
            let config = config(&cluster.data_dir(broker), &flags);
            brokers.push(BrokerServer::start_with_store(store, config).await.unwrap());
        }
        for broker in &brokers {
            wait_for_metadata(broker, |view| view.brokers().filter(|broker| broker.alive).count() == 3).await;
        }
        Zones { brokers, regional, _cluster: cluster }
    }

    async fn client(&self, broker: usize) -> TestClient {
        TestClient::connect_as(&self.brokers[broker], ["test,zone=z0", "test,zone=z1"][broker]).await
    }

    /// A topic with three partitions.
    async fn create(&self, (name, key, value): (&'static str, &'static str, &'static str)) -> Uuid {
        let mut client = self.client(NEAR).await;
        let id = client.create_topic(name, 3).await;
        for change in [(key, SET, value), ("retention.ms", SET, "-1")] {
            assert_eq!(alter(&mut client, TOPIC_RESOURCE, name, change).await, 0);
        }
        wait_for_replicas(&self.brokers).await;
        id
    }

    /// One batch for each partition. That of partition 1 has `far_records` records and comes from another zone. The others
    /// have one record.
    async fn write(&self, topic: Uuid, far_records: i64) {
        let write = |(partition, broker, records): (i32, usize, i64)| async move {
            let batch = record_batch(records, &BatchOptions::default());
            let mut request = TestTopic::with_id(topic).produce_request(13, -1, &[batch]).with_timeout_ms(60_000);
            request.topic_data[0].partition_data[0].index = partition;
            let response: ProduceResponse = self.client(broker).await.request(ApiKey::Produce, 13, &request).await;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        };
        let before = self.record_count(topic);
        join_all([(0, NEAR, 1), (1, FAR, far_records), (2, NEAR, 1)].map(write)).await;
        wait_until("the commits", async || self.record_count(topic) == before + far_records + 2).await;
    }

    fn record_count(&self, topic: Uuid) -> i64 {
        let shards = self.brokers[NEAR].shards().all();
        let partitions =
            shards.iter().flat_map(|shard| shard.replica().read(|state| Vec::from_iter(state.partitions().cloned())));
        partitions.filter(|of| Uuid::from(of.id.topic) == topic).map(|of| of.high_watermark.0).sum()
    }
}

struct Consumer {
    client: TestClient,
    request: FetchRequest,
}

impl Consumer {
    async fn new(zones: &Zones, topic: Uuid, epoch: i32, partition_bytes_max: i32) -> Consumer {
        let mut request = TestTopic::with_id(topic).fetch_request(13, 0, partition_bytes_max, 500);
        let partitions = &mut request.topics[0].partitions;
        *partitions = (0..3).map(|index| partitions[0].clone().with_partition(index)).collect();
        Consumer { client: zones.client(NEAR).await, request: request.with_session_epoch(epoch) }
    }

    /// Returns the partitions that have advanced. They come last in the next request (KIP-74), which a session ignores.
    async fn poll(&mut self) -> Vec<i32> {
        sleep(PAUSE).await;
        let response: FetchResponse = self.client.request(ApiKey::Fetch, 13, &self.request).await;
        assert_eq!(response.error_code, 0);
        if self.request.session_epoch != WITHOUT_SESSION {
            self.request.session_id = response.session_id;
            self.request.session_epoch += 1;
        }
        let requested = &mut self.request.topics[0].partitions;
        let mut advanced = Vec::new();
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            assert_eq!(data.error_code, 0);
            let partition = requested.iter_mut().find(|of| of.partition == data.partition_index).unwrap();
            for (base_offset, _, count) in batches(data) {
                assert_eq!(base_offset, partition.fetch_offset);
                partition.fetch_offset += i64::from(count);
                advanced.push(data.partition_index);
            }
        }
        requested.sort_by_key(|of| advanced.contains(&of.partition));
        advanced
    }
}

/// Writes before each poll. Any `requests` consecutive polls must return records of all partitions.
async fn assert_progress(zones: &Zones, topic: Uuid, requests: usize, mut poll: impl AsyncFnMut() -> Vec<i32>) {
    let mut polls = Vec::new();
    for _ in 0..requests + 3 {
        zones.write(topic, 10).await;
        polls.push(poll().await);
    }
    let has_all = |polls: &[Vec<i32>]| (0..3).all(|partition| polls.concat().contains(&partition));
    let view = zones.brokers[NEAR].cluster().view();
    assert!(polls.windows(requests).all(has_all), "{}: {polls:?}", view.topic(topic.into()).unwrap().name);
}

async fn fetch_each_class(epoch: i32, bytes_max: i32, partition_bytes_max: i32, requests: usize) {
    let zones = &Zones::start(&[]).await;
    let consumers = CLASSES.map(|class| async move {
        let topic = zones.create(class).await;
        let mut consumer = Consumer::new(zones, topic, epoch, partition_bytes_max).await;
        consumer.request.max_bytes = bytes_max;
        assert_progress(zones, topic, requests, async || consumer.poll().await).await;
    });
    join_all(consumers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_another_zone_arrive_within_two_requests() {
    join_all([WITH_SESSION, WITHOUT_SESSION].map(|epoch| fetch_each_class(epoch, i32::MAX, 1 << 20, 2))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_whose_batches_exceed_its_byte_limit_gets_its_turn() {
    join_all([WITH_SESSION, WITHOUT_SESSION].map(|epoch| fetch_each_class(epoch, i32::MAX, 500, 3))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_take_turns_in_a_response_with_room_for_one_batch() {
    fetch_each_class(WITH_SESSION, 1, 1 << 20, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_backlog_advances_beside_cached_partitions() {
    let zones = Zones::start(&["--compaction-delay-max=1s"]).await;
    let topic = zones.create(CLASSES[0]).await;
    zones.write(topic, 10).await;
    wait_until("object compaction", async || !levels(&zones.brokers[NEAR]).contains(&0)).await;
    let mut consumer = Consumer::new(&zones, topic, WITH_SESSION, 1 << 20).await;
    consumer.request.topics[0].partitions[0].fetch_offset = 1;
    assert_progress(&zones, topic, 2, async || consumer.poll().await).await;
    shut_down_all(zones.brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_get_stops_no_cached_partition_and_a_later_request_loads_the_bytes_again() {
    let zones = Zones::start(&[]).await;
    let topic = zones.create(CLASSES[0]).await;
    let mut consumer = Consumer::new(&zones, topic, WITH_SESSION, 1 << 20).await;
    let gets = zones.regional.hold(Get, "/wal/");
    for _ in 0..2 {
        zones.write(topic, 1).await;
        let mut advanced = timeout(Duration::from_secs(10), consumer.poll()).await.expect("it waits for the GET");
        advanced.sort_unstable();
        assert_eq!(advanced, [0, 2]);
    }
    // The GETs fail, so the cache is as after an eviction.
    drop(gets);
    zones.write(topic, 1).await;
    assert!(consumer.poll().await.contains(&1));
    shut_down_all(zones.brokers).await;
}

/// Returns the partitions with acquired records. Two ShareAcknowledge requests follow, which also advance the session's epoch.
async fn share_poll(member: &mut ShareTestMember, records_max: i32, bytes_max: i32) -> Vec<i32> {
    sleep(PAUSE).await;
    let mut request = member.fetch_request(records_max, 500, &[]).with_max_bytes(bytes_max);
    let partitions = &mut request.topics[0].partitions;
    *partitions = (0..3).map(|index| partitions[0].clone().with_partition_index(index)).collect();
    let response: ShareFetchResponse = member.client.request(ApiKey::ShareFetch, 1, &request).await;
    assert_eq!(response.error_code, 0);
    for later in 1..=2 {
        let acknowledge = ShareAcknowledgeRequest::default()
            .with_group_id(Some(str_bytes("g").into()))
            .with_member_id(request.member_id.clone())
            .with_share_session_epoch(member.epoch + later);
        let response: ShareAcknowledgeResponse = member.client.request(ApiKey::ShareAcknowledge, 1, &acknowledge).await;
        assert_eq!(response.error_code, 0);
    }
    member.epoch += 3;
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.filter(|data| !data.acquired_records.is_empty()).map(|data| data.partition_index).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_share_group_gets_all_partitions_within_any_limits() {
    let zones = &Zones::start(&[]).await;
    set_group_config(&mut zones.client(NEAR).await, "share.auto.offset.reset", "earliest").await;
    let members = CLASSES.map(|class| async move {
        let topic = zones.create(class).await;
        let mut member = ShareTestMember::new(&zones.brokers[NEAR], class.0, topic).await;
        for (records_max, bytes_max, requests) in [(500, 1 << 20, 2), (1, 1 << 20, 3), (500, 1, 3)] {
            let poll = async || share_poll(&mut member, records_max, bytes_max).await;
            assert_progress(zones, topic, requests, poll).await;
        }
    });
    join_all(members).await;
}
