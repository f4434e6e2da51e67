//! A Fetch in a session visits only the partitions that have changed, and returns the same as one that visits all.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::*;
use milepost_wire::batch::build::BatchOptions;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::delete_records::delete;
use crate::metrics::{read_gauge, start_broker_with_metrics};
use crate::support::transactional_client::{TransactionalClient, start_coordinator};
use crate::support::{
    TOPIC, TestClient, TestCluster, TestTopic, batches, record_batch, shut_down_all, str_bytes, wait_for_replicas,
    wait_until,
};

const PARTITIONS: i32 = 8;

/// Error, high watermark and log start offset.
type Known = (i16, i64, i64);

struct Consumer {
    client: TestClient,
    id: i32,
    epoch: i32,
    isolation: i8,
    offsets: BTreeMap<i32, i64>,
    /// The offsets in the session.
    sent: BTreeMap<i32, i64>,
    known: BTreeMap<i32, Known>,
}

fn known(of: &PartitionData) -> Known {
    (of.error_code, of.high_watermark, of.log_start_offset)
}

impl Consumer {
    fn new(client: TestClient, partitions: i32) -> Consumer {
        let offsets = (0..partitions).map(|index| (index, 0)).collect();
        Consumer { client, id: 0, epoch: 0, isolation: 0, offsets, sent: BTreeMap::new(), known: BTreeMap::new() }
    }

    fn request(&self, includes: impl Fn(i32) -> bool) -> FetchRequest {
        let partitions = self.offsets.iter().filter(|(index, _)| includes(**index)).map(|(index, offset)| {
            FetchPartition::default()
                .with_partition(*index)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(1 << 20)
        });
        let topic = FetchTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(partitions.collect());
        FetchRequest::default().with_min_bytes(1).with_isolation_level(self.isolation).with_topics(vec![topic])
    }

    async fn send(&mut self, request: &FetchRequest) -> (i32, Vec<PartitionData>) {
        let response: FetchResponse = self.client.request(ApiKey::Fetch, 12, request).await;
        assert_eq!(response.error_code, 0);
        (response.session_id, response.responses.into_iter().flat_map(|topic| topic.partitions).collect())
    }

    /// Returns the partitions with records.
    async fn poll(&mut self, wait_ms: i32) -> BTreeSet<i32> {
        let forgotten = self.sent.keys().copied().filter(|index| !self.offsets.contains_key(index)).collect();
        let forgotten = ForgottenTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(forgotten);
        let request = self.request(|index| self.sent.get(&index) != self.offsets.get(&index)).with_max_wait_ms(wait_ms);
        let request = request.with_session_id(self.id).with_session_epoch(self.epoch);
        let (id, partitions) = self.send(&request.with_forgotten_topics_data(vec![forgotten])).await;
        (self.id, self.epoch, self.sent) = (id, self.epoch + 1, self.offsets.clone());
        self.known.extend(partitions.iter().map(|of| (of.partition_index, known(of))));
        self.known.retain(|index, _| self.offsets.contains_key(index));
        partitions.iter().filter(|of| !batches(of).is_empty()).map(|of| of.partition_index).collect()
    }

    /// Without a session: the errors and watermarks, and the partitions with unread records.
    async fn full_pass(&mut self) -> (BTreeMap<i32, Known>, BTreeSet<i32>) {
        let (_, partitions) = self.send(&self.request(|_| true).with_session_epoch(-1)).await;
        let end = |of: &PartitionData| if self.isolation == 1 { of.last_stable_offset } else { of.high_watermark };
        let unread = partitions.iter().filter(|of| self.offsets[&of.partition_index] < end(of));
        let unread = unread.map(|of| of.partition_index).collect();
        (partitions.iter().map(|of| (of.partition_index, known(of))).collect(), unread)
    }

    /// Compares only while the log stands still: a replica may apply a change after its response.
    async fn compare(&mut self, context: &str) {
        let mut served = BTreeSet::new();
        wait_until(context, async || {
            let before = self.full_pass().await;
            served.extend(self.poll(0).await);
            let is_still = self.full_pass().await == before;
            assert!(!is_still || self.known == before.0, "{context}: {:?}, not {:?}", self.known, before.0);
            // A response may defer a partition whose records are not in the cache.
            is_still && served.is_superset(&before.1)
        })
        .await;
    }
}

async fn produce(client: &mut TestClient, partitions: &BTreeSet<i32>) {
    let records = [record_batch(2, &BatchOptions::default())];
    let mut request = TestTopic::with_id(Default::default()).produce_request(9, -1, &records);
    let data = &mut request.topic_data[0].partition_data;
    *data = partitions.iter().map(|index| data[0].clone().with_index(*index)).collect();
    let _: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
}

/// Partition 0 stays in the session, which would otherwise end.
async fn change(consumer: &mut Consumer, writer: &mut TestClient, random: &mut StdRng) {
    let index = random.random_range(0..PARTITIONS);
    let end = consumer.known.get(&index).map_or(0, |known| known.1.max(0));
    match random.random_range(0..16) {
        0..=3 => produce(writer, &BTreeSet::from([index, random.random_range(0..PARTITIONS)])).await,
        4 => _ = delete(writer, 2, &[(index, random.random_range(0..=end))]).await,
        5 | 6 if index > 0 => _ = consumer.offsets.remove(&index),
        7 => _ = consumer.offsets.insert(index, random.random_range(0..=end + 1)),
        8 => consumer.isolation = 1 - consumer.isolation,
        9 | 10 => _ = consumer.offsets.insert(index, end),
        _ => consumer.offsets.extend(consumer.known.iter().map(|(index, known)| (*index, known.1.max(0)))),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_agrees_with_the_full_pass_through_transactions_and_new_topics() {
    let (broker, mut writer, _dir) = start_coordinator().await;
    let mut consumer = Consumer::new(TestClient::connect(&broker).await, PARTITIONS);
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        writer.delete_topic(TOPIC).await;
        writer.create_topic(TOPIC, PARTITIONS).await;
        let (producer, mut sequence, mut is_open) = (writer.init(4, "x", None).await.unwrap(), 0, false);
        for step in 0..100 {
            if random.random_ratio(7, 8) {
                change(&mut consumer, &mut writer, &mut random).await;
            } else if is_open {
                writer.end(3, "x", producer, random.random()).await.unwrap();
                writer.wait_for_completion("x").await;
                is_open = false;
            } else {
                assert_eq!(writer.add_partition(3, "x", producer, TOPIC).await, 0);
                writer.produce(11, "x", producer, sequence).await.unwrap();
                (sequence, is_open) = (sequence + 2, true);
            }
            if random.random_ratio(3, 4) {
                consumer.compare(&format!("seed {seed}, step {step}")).await;
            }
        }
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_agrees_with_the_full_pass_on_brokers_with_and_without_a_replica() {
    let cluster = TestCluster::new(4);
    let brokers = cluster.start_all(&[0]).await;
    let mut writer = TestClient::connect(&brokers[0]).await;
    TestTopic::create_replicated(&mut writer, PARTITIONS, 3, &[]).await;
    wait_for_replicas(&brokers).await;
    for (seed, broker) in (0..).zip(&brokers) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut consumer = Consumer::new(TestClient::connect(broker).await, PARTITIONS);
        for step in 0..60 {
            change(&mut consumer, &mut writer, &mut random).await;
            consumer.compare(&format!("seed {seed}, step {step}")).await;
        }
    }
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_work_of_a_fetch_does_not_grow_with_its_idle_partitions() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut writer, metrics, _port) = start_broker_with_metrics(dir.path()).await;
    writer.create_topic(TOPIC, 500).await;
    let mut consumer = Consumer::new(TestClient::connect(&broker).await, 500);
    consumer.compare("the first request").await;
    consumer.poll(0).await;
    let lookups = async || read_gauge(metrics, "milepost_partition_lookups_total").await;
    let before = lookups().await;
    for index in 1..=10 {
        let changed = BTreeSet::from([index]);
        assert_eq!(tokio::join!(consumer.poll(600_000), produce(&mut writer, &changed)).0, changed);
        consumer.offsets.insert(index, 2);
        // The Java client takes partitions out of its session while it has their records.
        consumer.offsets.remove(&(100 + index));
    }
    let visits = lookups().await - before;
    assert!((10.0..100.0).contains(&visits), "{visits}");
    broker.shut_down().await;
}
