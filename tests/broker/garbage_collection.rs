//! Garbage collection and retention continue while requests, shards and brokers fail.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use milepost::broker::BrokerServer;
use milepost_cluster::metadata::{ConfigResourceId, RootEntry};
use milepost_storage::fault::StoreOperation::{Delete, Get, Head, List, Now, Put};
use milepost_storage::fault::{FaultyStore, StoreFault};
use milepost_storage::{InMemoryStore, KeyPrefix, ListStart, ObjectKey, ObjectPaths, ObjectStore, list_pages};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId};

use crate::lifecycle::levels;
use crate::metrics::read_gauge;
use crate::reassignments::unregister;
use crate::support::{
    FAST, ReservedPort, TOPIC, TestClient, TestCluster, TestTopic, config, shut_down_all, start_broker_with_store,
    wait_for_metadata, wait_for_replicas, wait_until,
};

/// The metrics port of a broker.
pub struct Metrics {
    port: ReservedPort,
    flag: String,
}

impl Metrics {
    pub fn new() -> Metrics {
        let port = ReservedPort::new();
        Metrics { flag: format!("--metrics-listen=127.0.0.1:{}", port.number), port }
    }

    pub fn fast_flags(&self) -> Vec<&str> {
        [FAST, &[&self.flag]].concat()
    }

    pub async fn read(&self, name: &str) -> f64 {
        read_gauge(([127, 0, 0, 1], self.port.number).into(), name).await
    }

    pub async fn cycles(&self, result: &str) -> f64 {
        self.read(&format!(r#"milepost_lifecycle_jobs_total{{kind="garbage_collection",result="{result}"}}"#)).await
    }
}

/// The keys that contain `part`.
pub async fn keys(store: &dyn ObjectStore, part: &str) -> Vec<ObjectKey> {
    let all = list_pages(store, &KeyPrefix::all(), ListStart::Beginning).try_concat().await.unwrap();
    all.into_iter().map(|listed| listed.key).filter(|key| key.as_str().contains(part)).collect()
}

/// Writes objects without references, as a broker with this id did in an earlier epoch.
async fn put_orphans(store: &dyn ObjectStore, broker: &BrokerServer, writer: i32, count: u64) {
    let paths = ObjectPaths::new(broker.cluster().cluster_id(), 1).unwrap();
    for sequence in 0..count {
        let object = ObjectId { broker: BrokerId(writer), epoch: BrokerEpoch(0), sequence, ..ObjectId::default() };
        store.put_if_absent(&paths.key(object), Bytes::new().into()).await.unwrap();
    }
}

async fn start_some(
    cluster: &TestCluster,
    store: &Arc<InMemoryStore>,
    flags: &[&str],
    count: usize,
) -> Vec<BrokerServer> {
    let mut brokers = Vec::new();
    for n in 0..count {
        let mut all = cluster.flags(n, &format!("z{n}"), &[0]);
        all.extend(flags.iter().map(|flag| flag.to_string()));
        brokers.push(BrokerServer::start_with_store(store.clone(), config(&cluster.data_dir(n), &all)).await.unwrap());
    }
    brokers
}

async fn start_all(cluster: &TestCluster, store: &Arc<InMemoryStore>, flags: &[&str]) -> Vec<BrokerServer> {
    let brokers = start_some(cluster, store, flags, 3).await;
    wait_until("three voters", async || brokers[0].cluster().root().voters().len() == 3).await;
    wait_for_replicas(&brokers).await;
    brokers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cycle_fails_while_a_tenth_of_all_requests_fails() {
    let (dir, metrics, objects) = (tempfile::tempdir().unwrap(), Metrics::new(), Arc::new(InMemoryStore::new()));
    let store = Arc::new(FaultyStore::new(objects.clone(), 1));
    let broker = start_broker_with_store(store.clone(), dir.path(), &metrics.fast_flags()).await.unwrap();
    for operation in [Put, Get, Head, List, Delete, Now] {
        store.inject_at_rate(operation, 0.1, StoreFault::Retryable);
    }
    put_orphans(&*objects, &broker, 0, 20_000).await;
    wait_until("garbage collection", async || {
        assert_eq!(metrics.cycles("failed").await, 0.0);
        metrics.read("milepost_gc_objects_deleted_total").await == 20_000.0
    })
    .await;
    assert_eq!(keys(&*objects, "/wal/").await, []);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_shard_without_partitions_does_not_stop_garbage_collection() {
    // With a third broker, every shard would get three voters.
    let (cluster, store) = (TestCluster::new(2), Arc::default());
    let mut brokers = start_some(&cluster, &store, FAST, 2).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    TestTopic::create(&mut client, 1, &[]).await;
    let node = brokers[1].cluster().node_id();
    wait_for_metadata(&brokers[0], |view| view.shards().any(|shard| shard.voters == [node])).await;
    client.delete_topic(TOPIC).await;
    wait_for_metadata(&brokers[0], |view| view.topics().next().is_none()).await;
    brokers.remove(1).shut_down().await;
    put_orphans(&*store, &brokers[0], 0, 1).await;
    wait_until("garbage collection", async || keys(&*store, "/wal/").await.is_empty()).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_records_of_an_unregistered_broker_expire() {
    let (cluster, store) = (TestCluster::new(3), Arc::default());
    let mut brokers = start_all(&cluster, &store, &["--compaction-delay-max=3s"]).await;
    let mut client = TestClient::connect(&brokers[2]).await;
    let topic = TestTopic::create_replicated(&mut client, 1, 3, &[("retention.ms", "1000")]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    // Like a crash: the controller gets no further watermark.
    let dead = brokers.remove(2);
    dead.cluster().node().shutdown().await;
    let mut client = TestClient::connect(&brokers[0]).await;
    wait_until("the removal of the broker", async || unregister(&mut client, 2).await == 0).await;
    wait_until("retention", async || levels(&brokers[0]).is_empty()).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_of_a_broker_that_only_the_bucket_knows_are_deleted() {
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::new(InMemoryStore::new()));
    let broker = start_broker_with_store(store.clone(), dir.path(), FAST).await.unwrap();
    put_orphans(&*store, &broker, 7, 1).await;
    wait_until("garbage collection", async || keys(&*store, "/wal/").await.is_empty()).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_is_deleted_from_a_store_without_room_for_a_claim() {
    let (dir, objects) = (tempfile::tempdir().unwrap(), Arc::new(InMemoryStore::new()));
    let store = Arc::new(FaultyStore::new(objects.clone(), 1));
    let broker = start_broker_with_store(store.clone(), dir.path(), FAST).await.unwrap();
    store.inject_at_rate(Put, 1.0, StoreFault::Full);
    // The log archive keeps all objects until it can be written, or is switched off.
    let after = [("milepost.archive.enable".to_owned(), "false".to_owned())].into();
    let off = RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Default::default(), after };
    broker.cluster().propose(off, Duration::from_secs(30)).await.unwrap();
    put_orphans(&*objects, &broker, 0, 1).await;
    wait_until("garbage collection", async || keys(&*objects, "/wal/").await.is_empty()).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_object_that_nobody_reads_is_reported_until_it_returns() {
    let (dir, metrics, store) = (tempfile::tempdir().unwrap(), Metrics::new(), Arc::new(InMemoryStore::new()));
    let broker =
        start_broker_with_store(store.clone(), dir.path(), &["--gc-interval=1s", &metrics.flag]).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    let lost = keys(&*store, "/wal/").await;
    let bytes = store.get(&lost[0]).await.unwrap();
    store.delete(&lost).await.unwrap();
    wait_until("the report", async || metrics.read("milepost_damaged_objects").await == 1.0).await;
    store.put_if_absent(&lost[0], bytes.into()).await.unwrap();
    wait_until("its end", async || metrics.read("milepost_damaged_objects").await == 0.0).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_controller_reports_missing_objects_at_once() {
    let (dir, metrics, store) = (tempfile::tempdir().unwrap(), Metrics::new(), Arc::new(InMemoryStore::new()));
    let broker = start_broker_with_store(store.clone(), dir.path(), &[]).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    wait_until("a cycle", async || !keys(&*store, "/sweep/").await.is_empty()).await;
    drop(client);
    broker.shut_down().await;
    store.delete(&keys(&*store, "/wal/").await).await.unwrap();
    let broker = start_broker_with_store(store, dir.path(), &[&metrics.flag]).await.unwrap();
    wait_until("the report", async || metrics.read("milepost_damaged_objects").await == 1.0).await;
    broker.shut_down().await;
}
