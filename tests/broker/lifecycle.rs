//! Retention, object compaction and garbage collection of a whole broker.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use milepost::broker::BrokerServer;
use milepost_cluster::replica::LocalShard;
use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault};
use milepost_types::Offset;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{Codec, StoredBatch};
use tokio::time::{sleep, timeout};

use crate::configs::{BROKER_RESOURCE, SET, TOPIC_RESOURCE, alter};
use crate::metrics::read_gauge;
use crate::support::{
    FAST, ReservedPort, T0, TEST_TIMEOUT, TOPIC, TestClient, TestTopic, record_batch, start_broker_in,
    start_broker_with_store, wait_until,
};

/// The number of objects with record batches below the store's directory, by the segment of their keys.
fn objects(data_dir: &Path, segment: &str) -> usize {
    fn count(path: &Path) -> usize {
        let Ok(entries) = std::fs::read_dir(path) else { return 0 };
        entries.flatten().map(|entry| if entry.path().is_dir() { count(&entry.path()) } else { 1 }).sum()
    }
    let clusters = std::fs::read_dir(data_dir.join("objects")).unwrap().flatten();
    clusters.map(|cluster| count(&cluster.path().join(segment))).sum()
}

/// The levels of all pointers into objects.
pub fn levels(broker: &BrokerServer) -> Vec<u8> {
    let shards = broker.shards().all();
    let of_shard = |shard: &Arc<LocalShard>| {
        shard.replica().read(|state| {
            let pointers = state.partitions().flat_map(|partition| partition.pointers.iter().collect::<Vec<_>>());
            pointers.filter(|pointer| pointer.control.is_none()).map(|pointer| pointer.level).collect::<Vec<u8>>()
        })
    };
    shards.iter().flat_map(of_shard).collect()
}

/// Everything that a consumer can read from each offset, and the offsets of some timestamps.
async fn read_all(topic: &TestTopic, client: &mut TestClient, end: i64) -> (Vec<bytes::Bytes>, Vec<(i64, i64)>) {
    let mut fetched = Vec::new();
    for offset in 0..end {
        let response = topic.fetch_partition(client, 12, offset, 1 << 20).await;
        assert_eq!((response.error_code, response.high_watermark), (0, end));
        fetched.push(response.records.unwrap());
    }
    let mut listed = Vec::new();
    for timestamp in (-3..0).chain((0..10).map(|time| crate::support::T0 + time)) {
        listed.push(topic.offset_for_timestamp(client, timestamp).await);
    }
    (fetched, listed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_records_are_read_like_before_and_their_old_objects_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    for codec in [Codec::None, Codec::Lz4, Codec::Zstd].into_iter().cycle().take(9) {
        let batch = record_batch(2, &BatchOptions { codec, ..BatchOptions::default() });
        assert_eq!(topic.produce_batches(&mut client, 9, &[batch.clone(), batch]).await.error_code, 0);
    }
    let before = read_all(&topic, &mut client, 36).await;
    wait_until("object compaction", async || levels(&broker).iter().all(|level| *level > 0)).await;
    assert_eq!(read_all(&topic, &mut client, 36).await, before);
    wait_until("the deletion of the write-ahead objects", async || objects(dir.path(), "wal") == 0).await;
    assert_eq!(read_all(&topic, &mut client, 36).await, before);

    // The objects are in no cache after a restart.
    broker.shut_down().await;
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    assert_eq!(read_all(&topic, &mut client, 36).await, before);
    let produced = topic.produce_records(&mut client, 1).await;
    assert_eq!((produced.error_code, produced.base_offset), (0, 36));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_records_and_deleted_topics_free_their_objects() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    // The records have timestamps in the past.
    let expiring = TestTopic::create(&mut client, 1, &[("retention.ms", "1000")]).await;
    for _ in 0..5 {
        assert_eq!(expiring.produce_records(&mut client, 3).await.error_code, 0);
    }
    wait_until("retention", async || levels(&broker).is_empty()).await;
    let empty = expiring.fetch_partition(&mut client, 12, 15, 1 << 20).await;
    assert_eq!((empty.error_code, empty.log_start_offset, empty.high_watermark), (0, 15, 15));
    let count_all = || objects(dir.path(), "wal") + objects(dir.path(), "data");
    wait_until("the deletion of all objects", async || count_all() == 0).await;

    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("retention.ms", SET, "-1")).await, 0);
    assert_eq!(expiring.produce_records(&mut client, 1).await.base_offset, 15);
    wait_until("object compaction", async || levels(&broker) == [1]).await;
    assert!(objects(dir.path(), "data") > 0);
    client.delete_topic(TOPIC).await;
    wait_until("the deletion of the topic's objects", async || count_all() == 0).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_records_stay_for_their_retention_time_whatever_other_topics_have() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    let mut topics = Vec::new();
    let configs = [
        ("week", "retention.ms", "604800000"),
        ("size", "retention.bytes", "1"),
        ("eight", "retention.ms", "8000"),
        ("one", "retention.ms", "1000"),
    ];
    for (name, config, value) in configs {
        topics.push(TestTopic::with_id(client.create_topic(name, 1).await));
        assert_eq!(alter(&mut client, TOPIC_RESOURCE, name, (config, SET, value)).await, 0);
    }
    let started = Instant::now();
    for topic in topics.iter().chain(&topics) {
        // The timestamps are years old.
        let batch = record_batch(1, &BatchOptions::default());
        assert_eq!(topic.produce_batches(&mut client, 13, &[batch]).await.error_code, 0);
    }
    let mut log_start =
        async |topic: &TestTopic| topic.fetch_partition(&mut client, 13, 2, 1 << 20).await.log_start_offset;
    wait_until("retention after a second", async || log_start(&topics[3]).await == 2).await;
    wait_until("retention after eight seconds", async || log_start(&topics[2]).await > 0).await;
    assert!(started.elapsed() >= Duration::from_secs(8));
    assert_eq!((log_start(&topics[0]).await, log_start(&topics[1]).await), (0, 0));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_expire_after_the_broker_default_of_retention_was_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", ("log.retention.ms", SET, "-1")).await, 0);
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 3).await.error_code, 0);
    wait_until("object compaction", async || levels(&broker) == [1]).await;
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", ("log.retention.ms", SET, "1000")).await, 0);
    wait_until("retention", async || levels(&broker).is_empty()).await;
    assert_eq!(topic.fetch_partition(&mut client, 12, 3, 1 << 20).await.log_start_offset, 3);
    broker.shut_down().await;
}

/// Offsets and keys of all records from the log start on, and the end that a consumer reaches.
async fn read_records(topic: &TestTopic, client: &mut TestClient) -> (Vec<(i64, String)>, i64) {
    let mut read = Vec::new();
    let mut offset = 0;
    loop {
        let response = topic.fetch_partition(client, 12, offset, 1 << 20).await;
        assert_eq!(response.error_code, 0);
        let mut rest = response.records.unwrap_or_default();
        if rest.is_empty() {
            return (read, offset);
        }
        while !rest.is_empty() {
            let batch = StoredBatch::split_from(&mut rest).unwrap();
            offset = batch.last_offset().0 + 1;
            for record in batch.records(1 << 20).unwrap().iter() {
                let record = record.unwrap();
                read.push((record.offset.0, String::from_utf8(record.key.unwrap().to_vec()).unwrap()));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_topics_keep_the_newest_record_of_each_key() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")];
    let topic = TestTopic::create(&mut client, 1, &configs).await;
    for round in 0..10 {
        let value = format!("value {round}");
        let records = ["a", "b", "c"].map(|key| NewRecord::new(key.as_bytes(), value.as_bytes(), T0));
        let batch = batch(&records, &BatchOptions::default());
        assert_eq!(topic.produce_batches(&mut client, 9, &[batch]).await.error_code, 0);
    }
    // The last record of a partition is never cleaned.
    let last = batch(&[NewRecord::new(b"d", b"last", T0)], &BatchOptions::default());
    assert_eq!(topic.produce_batches(&mut client, 9, &[last]).await.error_code, 0);
    let expected: Vec<(i64, String)> = (27..).zip(["a", "b", "c", "d"].map(str::to_owned)).collect();
    let poll = async {
        loop {
            // Consumers always reach the end, also while the partition is cleaned.
            let (records, end) = read_records(&topic, &mut client).await;
            assert_eq!(end, 31);
            if records == expected {
                return;
            }
            assert!(records.ends_with(&expected), "{records:?}");
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TEST_TIMEOUT, poll).await.expect("the topic is cleaned");
    broker.shut_down().await;
}

/// Writes records of these keys, each in a batch of its own, and waits until object compaction has replaced the batches.
async fn write_keys(
    broker: &BrokerServer,
    client: &mut TestClient,
    topic: &TestTopic,
    records: &[(&str, Option<&str>)],
) {
    for (key, value) in records {
        let record = NewRecord { value: value.map(str::as_bytes), ..NewRecord::new(key.as_bytes(), b"", T0) };
        assert_eq!(topic.produce_batches(client, 9, &[batch(&[record], &BatchOptions::default())]).await.error_code, 0);
    }
    wait_until("object compaction", async || levels(broker).iter().all(|level| *level > 0)).await;
}

async fn wait_for_keys(client: &mut TestClient, topic: &TestTopic, expected: &str) {
    let poll = async {
        while read_keys(client, topic).await != expected {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, poll).await.unwrap_or_else(|_| panic!("the keys are never {expected}"));
}

async fn read_keys(client: &mut TestClient, topic: &TestTopic) -> String {
    read_records(topic, client).await.0.into_iter().map(|(_, key)| key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_cleaning_is_charged_to_the_cost_budget() {
    let port = ReservedPort::new();
    let metrics = SocketAddr::from(([127, 0, 0, 1], port.number));
    let metrics_flag = format!("--metrics-listen={metrics}");
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &[FAST, &[metrics_flag.as_str()]].concat()).await;
    // No partition exceeds this ratio.
    let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "1")];
    let topic = TestTopic::create(&mut client, 1, &configs).await;
    write_keys(&broker, &mut client, &topic, &[("a", Some("1")), ("a", Some("2")), ("b", Some("3"))]).await;
    let cost = async || read_gauge(metrics, "milepost_compaction_cost_dollars").await;
    let cost_before = cost().await;
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("min.cleanable.dirty.ratio", SET, "0")).await, 0);
    // Before the first Fetch, which would fill the cache and save the cleaner its GET.
    wait_until("the price of a PUT and a GET", async || cost().await - cost_before > 5.3e-6).await;
    wait_for_keys(&mut client, &topic, "ab").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_configs_of_compacted_topics_take_effect() {
    const VALUE: Option<&str> = Some("value");
    // Longer than the pause between two passes.
    const PASS: Duration = Duration::from_secs(2);
    let set = async |client: &mut TestClient, name, value| {
        assert_eq!(alter(client, TOPIC_RESOURCE, TOPIC, (name, SET, value)).await, 0, "{name}");
    };
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FAST).await;
    // No partition exceeds this ratio. All records are from 2023.
    let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "1")];
    let topic = TestTopic::create(&mut client, 1, &configs).await;
    write_keys(&broker, &mut client, &topic, &[("a", VALUE), ("a", VALUE), ("b", VALUE), ("c", VALUE)]).await;
    sleep(PASS).await;
    assert_eq!(read_keys(&mut client, &topic).await, "aabc");
    set(&mut client, "max.compaction.lag.ms", "1000").await;
    wait_for_keys(&mut client, &topic, "abc").await;

    set(&mut client, "max.compaction.lag.ms", "9223372036854775807").await;
    set(&mut client, "min.compaction.lag.ms", "1577880000000").await; // 50 years
    set(&mut client, "min.cleanable.dirty.ratio", "0").await;
    write_keys(&broker, &mut client, &topic, &[("a", VALUE), ("d", VALUE)]).await;
    sleep(PASS).await;
    assert_eq!(read_keys(&mut client, &topic).await, "abcad");
    set(&mut client, "min.compaction.lag.ms", "0").await;
    wait_for_keys(&mut client, &topic, "bcad").await;

    // The first pass sets the delete horizon of the tombstone, the second one removes it.
    set(&mut client, "delete.retention.ms", "0").await;
    write_keys(&broker, &mut client, &topic, &[("b", None), ("e", VALUE)]).await;
    wait_for_keys(&mut client, &topic, "cadbe").await;
    sleep(PASS).await;
    assert_eq!(read_keys(&mut client, &topic).await, "cadbe");
    write_keys(&broker, &mut client, &topic, &[("f", VALUE)]).await;
    wait_for_keys(&mut client, &topic, "cadef").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cleaning_pass_that_fails_after_its_first_object_loses_no_record_and_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
    // A pass publishes an object as soon as it is half full.
    let flags = [FAST, &["--compacted-object-bytes=1MiB"]].concat();
    let start = async || {
        let broker = start_broker_with_store(Arc::new(store.clone()), dir.path(), &flags).await.unwrap();
        let client = TestClient::connect(&broker).await;
        (broker, client)
    };
    let (broker, mut client) = start().await;
    // No partition exceeds this ratio.
    let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "1")];
    let topic = TestTopic::create(&mut client, 1, &configs).await;
    let value = "x".repeat(600_000);
    let large = Some(value.as_str());
    let small = Some("value");
    write_keys(&broker, &mut client, &topic, &[("a", small), ("b", large)]).await;
    write_keys(&broker, &mut client, &topic, &[("c", small), ("a", small), ("c", small), ("d", small)]).await;
    assert_eq!(read_keys(&mut client, &topic).await, "abcacd");

    let first_put = FaultGate::default();
    let second_put = FaultGate::default();
    first_put.open();
    store.inject_put(StoreFault::WaitAt(first_put));
    store.inject_put(StoreFault::RefusedAt(second_put.clone()));
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("min.cleanable.dirty.ratio", SET, "0")).await, 0);
    second_put.wait_for_call().await;
    assert_eq!(read_keys(&mut client, &topic).await, "bcacd");
    let is_dirty = |shard: &Arc<LocalShard>| {
        shard.replica().read(|state| state.partitions().all(|partition| partition.cleaning.first_dirty == Offset(0)))
    };
    assert!(broker.shards().all().iter().all(is_dirty));
    second_put.open();
    // After a restart, the next pass begins immediately.
    broker.shut_down().await;
    let (broker, mut client) = start().await;
    wait_for_keys(&mut client, &topic, "bacd").await;
    broker.shut_down().await;
}
