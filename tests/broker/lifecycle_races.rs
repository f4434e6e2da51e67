//! Races of readers, object compaction and garbage collection, forced by the object store.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost::broker::BrokerServer;
use milepost_base::config::Config;
use milepost_cluster::replica::LocalShard;
use milepost_storage::{
    ChunkedBytes, InMemoryStore, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError,
    list_pages,
};
use milepost_types::ByteRange;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::protocol::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::lifecycle::levels;
use crate::metrics::read_gauge;
use crate::support::{
    FAST, ReservedPort, TEST_TIMEOUT, TestClient, TestCluster, TestTopic, batches, config, record_batch, shut_down_all,
    start_broker_with_store, wait_for_replicas, wait_until,
};

const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

/// A store that waits for certain objects before some of its responses.
#[derive(Debug, Default)]
struct ScriptedStore {
    objects: Arc<InMemoryStore>,
    /// The date is two hours ahead, and listings of compacted objects wait until there is a new one.
    lists_new_objects: bool,
    compacted: AtomicUsize,
    /// The date is two hours ahead, and each listing waits until there is a new topic.
    lists_after_new_topic: bool,
    created_topics: AtomicUsize,
    listed_topics: AtomicUsize,
    listings: AtomicUsize,
    /// GETs of write-ahead objects wait until the object is deleted.
    reads_deleted_objects: AtomicBool,
    late_reads: AtomicUsize,
    /// The date is two hours ahead, and PUTs of compacted objects return after two later listings of them have started.
    acknowledges_late: bool,
    /// PUTs of compacted objects fail.
    refuses_compacted: AtomicBool,
    /// Each date is a month after the one before.
    date_jumps: AtomicBool,
    /// How often the date was read.
    dates: AtomicU32,
}

impl ScriptedStore {
    async fn count(&self, prefix: &KeyPrefix) -> usize {
        let mut pages = std::pin::pin!(list_pages(&*self.objects, prefix, ListStart::Beginning));
        let mut count = 0;
        while let Some(page) = futures::StreamExt::next(&mut pages).await {
            count += page.unwrap().len();
        }
        count
    }
}

#[async_trait]
impl ObjectStore for ScriptedStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let is_compacted = key.as_str().contains("/data/");
        if is_compacted && self.refuses_compacted.load(Ordering::Relaxed) {
            return Err(StorageError::Refused { operation: "put", reason: "injected".to_owned() });
        }
        self.objects.put_if_absent(key, bytes).await?;
        if is_compacted && self.acknowledges_late {
            let listings = self.listings.load(Ordering::Relaxed);
            while self.listings.load(Ordering::Relaxed) < listings + 2 {
                sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.objects.get(key).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if self.reads_deleted_objects.load(Ordering::Relaxed) && key.as_str().contains("/wal/") {
            self.late_reads.fetch_add(1, Ordering::Relaxed);
            while self.objects.head(key).await.is_ok() {
                sleep(Duration::from_millis(20)).await;
            }
        }
        self.objects.get_range(key, range).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.objects.head(key).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        if self.lists_new_objects && prefix.as_str().ends_with("/data/") {
            let deadline = Instant::now() + Duration::from_secs(3);
            while self.count(prefix).await <= self.compacted.load(Ordering::Relaxed) && Instant::now() < deadline {
                sleep(Duration::from_millis(5)).await;
            }
            let count = self.count(prefix).await;
            let has_new_object = count > self.compacted.swap(count, Ordering::Relaxed);
            self.listings.fetch_add(has_new_object.into(), Ordering::Relaxed);
        }
        if self.acknowledges_late && prefix.as_str().ends_with("/data/") {
            self.listings.fetch_add(1, Ordering::Relaxed);
        }
        if self.lists_after_new_topic && !prefix.as_str().ends_with("/owner/") {
            let deadline = Instant::now() + Duration::from_secs(1);
            let listed = self.listed_topics.load(Ordering::Relaxed);
            while self.created_topics.load(Ordering::Relaxed) <= listed && Instant::now() < deadline {
                sleep(Duration::from_millis(5)).await;
            }
            let created = self.created_topics.load(Ordering::Relaxed);
            self.listed_topics.store(created, Ordering::Relaxed);
            self.listings.fetch_add((created > listed).into(), Ordering::Relaxed);
        }
        self.objects.list(prefix, start).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        self.objects.delete(keys).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        let now = self.objects.now().await?;
        let earlier_dates = self.dates.fetch_add(1, Ordering::Relaxed);
        if self.date_jumps.load(Ordering::Relaxed) {
            return Ok(now + MONTH * earlier_dates);
        }
        let is_ahead = self.lists_new_objects || self.lists_after_new_topic || self.acknowledges_late;
        Ok(if is_ahead { now + Duration::from_secs(2 * 3600) } else { now })
    }
}

/// Otherwise garbage collection would delete an object that was written after the references were collected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_is_written_during_a_cycle_is_kept_even_if_the_date_is_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(ScriptedStore { lists_new_objects: true, ..ScriptedStore::default() });
    let broker = start_broker_with_store(store.clone(), dir.path(), FAST).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    let mut end = 0;
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(8) || store.listings.load(Ordering::Relaxed) <= 2 {
        assert!(started.elapsed() < TEST_TIMEOUT, "several cycles list new objects");
        assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
        end += 1;
        sleep(Duration::from_millis(20)).await;
    }
    broker.shut_down().await;

    let broker = start_broker_with_store(store, dir.path(), FAST).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let mut next = 0;
    while next < end {
        let partition = topic.fetch_partition(&mut client, 12, next, 1 << 20).await;
        assert_eq!(partition.error_code, 0, "offset {next} of {end}");
        next = batches(&partition).last().map_or(next, |(base_offset, ..)| base_offset + 1);
    }
    broker.shut_down().await;
}

/// The object has no reference in several cycles, because its PUT has not returned yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_object_is_kept_until_its_job_has_published_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(ScriptedStore { acknowledges_late: true, ..ScriptedStore::default() });
    let broker = start_broker_with_store(store.clone(), dir.path(), FAST).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    wait_until("object compaction", async || levels(&broker) == [1]).await;
    broker.shut_down().await;

    // The object is in no cache after a restart.
    let broker = start_broker_with_store(store, dir.path(), FAST).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let partition = topic.fetch_partition(&mut client, 12, 0, 1 << 20).await;
    assert_eq!((partition.error_code, batches(&partition).len()), (0, 1));
    broker.shut_down().await;
}

/// Retention and log cleaning each read the date once per second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_record_expires_while_the_date_jumps() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(ScriptedStore::default());
    let flags = ["--compaction-delay-max=1s", "--gc-interval=1h"];
    let broker = start_broker_with_store(store.clone(), dir.path(), &flags).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "1000")]).await;
    let short = TestTopic::with_id(client.create_topic("short", 1).await);
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, "short", ("retention.ms", SET, "1000")).await, 0);
    // The first record expires in half an hour.
    let future = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 1_800_000;
    for (topic, timestamp) in [(&topic, future), (&short, 1)] {
        let batch = batch(&[NewRecord::value(b"value", timestamp)], &BatchOptions::default());
        assert_eq!(topic.produce_batches(&mut client, 13, &[batch]).await.error_code, 0);
    }
    let log_start = async |client: &mut TestClient, topic: &TestTopic| {
        topic.fetch_partition(client, 13, 1, 1 << 20).await.log_start_offset
    };
    // So the first record could expire too, because it was written before.
    wait_until("the expiry of the second record", async || log_start(&mut client, &short).await == 1).await;
    store.date_jumps.store(true, Ordering::Relaxed);
    let dates = store.dates.load(Ordering::Relaxed);
    wait_until("several checks of retention", async || store.dates.load(Ordering::Relaxed) > dates + 10).await;
    assert_eq!(log_start(&mut client, &topic).await, 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_are_throttled_until_object_compaction_has_caught_up() {
    let port = ReservedPort::new();
    let metrics = SocketAddr::from(([127, 0, 0, 1], port.number));
    let dir = tempfile::tempdir().unwrap();
    let metrics_flag = format!("--metrics-listen={metrics}");
    let flags = [FAST, &[metrics_flag.as_str()]].concat();
    let config = Config { throttle_pointers_min: 3, ..config(dir.path(), &flags) };
    let store = Arc::new(ScriptedStore::default());
    store.refuses_compacted.store(true, Ordering::Relaxed);
    let broker = BrokerServer::start_with_store(store.clone(), config).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    for _ in 0..4 {
        assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    }
    let throttled_shards = async || read_gauge(metrics, "milepost_throttled_shards").await;
    wait_until("throttled producers", async || throttled_shards().await == 1.0).await;
    store.refuses_compacted.store(false, Ordering::Relaxed);
    wait_until("object compaction", async || throttled_shards().await == 0.0).await;
    while levels(&broker).len() < 5 {
        assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
        wait_until("object compaction", async || !levels(&broker).contains(&0)).await;
    }
    assert_eq!(throttled_shards().await, 0.0, "extents do not count");
    broker.shut_down().await;
}

/// The collector has requested the references of the existing shards when the topic is created.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_created_during_a_cycle_keeps_its_records() {
    const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(ScriptedStore { lists_after_new_topic: true, ..ScriptedStore::default() });
    let broker = start_broker_with_store(store.clone(), dir.path(), FAST).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let mut topics = Vec::new();
    for name in NAMES {
        let topic = TestTopic::with_id(client.create_topic(name, 1).await);
        assert_eq!(
            topic.produce_batches(&mut client, 13, &[record_batch(1, &BatchOptions::default())]).await.error_code,
            0
        );
        topics.push(topic);
        store.created_topics.fetch_add(1, Ordering::Relaxed);
        sleep(Duration::from_millis(500)).await;
    }
    assert!(store.listings.load(Ordering::Relaxed) > 5, "topics were created during several cycles");
    broker.shut_down().await;

    let broker = start_broker_with_store(store, dir.path(), FAST).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    for (topic, name) in topics.iter().zip(NAMES) {
        let partition = topic.fetch_partition(&mut client, 13, 0, 1 << 20).await;
        assert_eq!((partition.error_code, batches(&partition).len()), (0, 1), "topic {name}");
    }
    broker.shut_down().await;
}

/// A slow reader on another broker gets its records from the compacted object.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_whose_object_was_deleted_finds_the_records_in_another_one() {
    let cluster = TestCluster::new(2);
    let start = async |broker: usize, store: Arc<ScriptedStore>| {
        let mut flags = cluster.flags(broker, &format!("z{broker}"), &[0]);
        flags.extend(FAST.iter().map(|flag| (*flag).to_owned()));
        let config = config(&cluster.data_dir(broker), &flags);
        BrokerServer::start_with_store(store, config).await.unwrap()
    };
    let objects = Arc::new(InMemoryStore::new());
    let stores = [0, 1].map(|_| Arc::new(ScriptedStore { objects: objects.clone(), ..ScriptedStore::default() }));
    let brokers = [start(0, stores[0].clone()).await, start(1, stores[1].clone()).await];
    let mut client = TestClient::connect(&brokers[0]).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    // The leader compacts the records, so the other broker has the slow reader.
    let is_leader = |broker: &BrokerServer| {
        let shards = broker.shards().all();
        let has_topic = |shard: &Arc<LocalShard>| shard.replica().read(|state| state.partitions().next().is_some());
        shards.iter().any(|shard| shard.group.leadership().borrow().is_ready && has_topic(shard))
    };
    let leader = timeout(TEST_TIMEOUT, async {
        loop {
            if let Some(leader) = brokers.iter().position(is_leader) {
                return leader;
            }
            sleep(Duration::from_millis(20)).await;
        }
    });
    let leader = leader.await.expect("the shard has a leader");
    wait_for_replicas(&brokers).await;
    let slow = &stores[1 - leader];
    slow.reads_deleted_objects.store(true, Ordering::Relaxed);
    let mut client = TestClient::connect(&brokers[leader]).await;
    assert_eq!(topic.produce_records(&mut client, 3).await.error_code, 0);
    let mut client = TestClient::connect(&brokers[1 - leader]).await;
    let read = async {
        loop {
            let partition = topic.fetch_partition(&mut client, 12, 0, 1 << 20).await;
            assert_ne!(partition.error_code, ErrorCode::KafkaStorageError.code());
            if partition.records.as_ref().is_some_and(|records| !records.is_empty()) {
                return batches(&partition);
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let read = timeout(TEST_TIMEOUT, read).await.expect("the records are readable");
    assert_eq!(read[0].0, 0);
    assert!(slow.late_reads.load(Ordering::Relaxed) > 0);
    shut_down_all(brokers.into()).await;
}
