//! The requests and bytes that reading and cleaning compacted records takes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, FetchResponse, ProduceResponse};
use milepost::broker::BrokerServer;
use milepost_cluster::metadata::{SLICES, slice_of};
use milepost_shard::PartitionState;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use tempfile::TempDir;

use crate::lifecycle::levels;
use crate::support::{T0, TestClient, TestTopic, batches, config, start_broker_in, wait_until};

const RECORD_BYTES: usize = 100_000;

struct Backlog {
    broker: BrokerServer,
    client: TestClient,
    topic: TestTopic,
    _dir: TempDir,
}

impl Backlog {
    /// One object with an extent of each partition. Each record is a batch, and all have the same key.
    async fn write(partitions: i32, records: usize, policy: &'static str) -> Backlog {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), &["--compaction-delay-max=1s", "--hedge-percent=0"]);
        let broker = BrokerServer::start(config).await.unwrap();
        let mut client = TestClient::connect(&broker).await;
        let topic =
            TestTopic::create(&mut client, partitions, &[("retention.ms", "-1"), ("cleanup.policy", policy)]).await;
        let record: Bytes = batch(&[NewRecord::new(b"key", &[7; RECORD_BYTES], T0)], &BatchOptions::default());
        let mut request = topic.produce_request(9, -1, &vec![record; records]);
        let data = &mut request.topic_data[0].partition_data;
        *data = (0..partitions).map(|index| data[0].clone().with_index(index)).collect();
        let response: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
        assert!(response.responses[0].partition_responses.iter().all(|partition| partition.error_code == 0));
        wait_until("object compaction", async || levels(&broker) == vec![1; partitions as usize]).await;
        Backlog { broker, client, topic, _dir: dir }
    }

    fn partitions(&self) -> Vec<Arc<PartitionState>> {
        let shards = self.broker.shards().all();
        shards
            .iter()
            .flat_map(|shard| shard.replica().read(|state| Vec::from_iter(state.partitions().cloned())))
            .collect()
    }

    /// Returns the number of records.
    async fn fetch(&mut self, partitions: &[i32], offset: i64) -> usize {
        let mut request = self.topic.fetch_request(12, offset, 1 << 20, 0).with_max_bytes(50 << 20);
        let requested = &mut request.topics[0].partitions;
        *requested = partitions.iter().map(|index| requested[0].clone().with_partition(*index)).collect();
        let response: FetchResponse = self.client.request(ApiKey::Fetch, 12, &request).await;
        response.responses[0].partitions.iter().map(|partition| batches(partition).len()).sum()
    }

    /// GETs, and their bytes in whole records.
    fn loaded(&self) -> (u64, usize) {
        let metrics = self.broker.cache_metrics();
        (metrics.gets.get(), metrics.get_bytes.get() as usize / RECORD_BYTES)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_get_loads_the_partitions_of_a_serving_broker_and_no_others() {
    let mut backlog = Backlog::write(24, 2, "delete").await;
    let served = backlog.partitions().into_iter().filter(|partition| slice_of(&partition.id) < SLICES / 3);
    let served: Vec<i32> = served.map(|partition| partition.id.index).collect();
    wait_until("all records", async || backlog.fetch(&served, 0).await == 2 * served.len()).await;
    assert_eq!(backlog.loaded(), (1, 2 * served.len()));
    backlog.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_reader_that_continues_gets_read_ahead_and_no_byte_is_loaded_twice() {
    let mut backlog = Backlog::write(1, 120, "delete").await;
    assert_eq!(backlog.fetch(&[0], 0).await, 10);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(backlog.loaded(), (1, 18));
    for offset in (10..120).step_by(10) {
        assert_eq!(backlog.fetch(&[0], offset).await, 10);
        if offset == 30 {
            wait_until("the next records", async || backlog.loaded().1 > 50).await;
        }
    }
    assert_eq!(backlog.loaded().1, 120);
    backlog.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_partitions_are_cleaned_with_one_get_and_one_put() {
    let mut backlog = Backlog::write(24, 3, "compact").await;
    wait_until("log cleaning", async || backlog.partitions().iter().all(|of| of.cleaning.first_dirty.0 == 2)).await;
    let objects: HashSet<_> = backlog.partitions().iter().map(|of| of.pointers.first().unwrap().object).collect();
    assert_eq!((backlog.loaded().0, objects.len()), (1, 1));
    assert_eq!(backlog.fetch(&[5], 0).await, 2);
    backlog.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_by_time_loads_one_block() {
    let mut backlog = Backlog::write(1, 120, "delete").await;
    assert_eq!(backlog.topic.offset_for_timestamp(&mut backlog.client, T0).await, (0, T0));
    assert!(backlog.loaded().1 <= 4, "{:?}", backlog.loaded());
    backlog.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_loads_its_records_beside_the_index() {
    let mut backlog = Backlog::write(1, 120, "delete").await;
    assert_eq!(backlog.fetch(&[0], 112).await, 8);
    let (gets, records) = backlog.loaded();
    assert!(gets == 2 && records < 13, "{gets} GETs, {records} records");
    backlog.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_topic_is_loaded_without_the_busy_ones_in_its_objects() {
    // More objects than one response may load with this cache.
    const OBJECTS: usize = 200;
    let (dir, flags) =
        (tempfile::tempdir().unwrap(), ["--puts-per-second=1000", "--hedge-percent=0", "--cache-bytes=8MiB"]);
    let (broker, mut client) = start_broker_in(dir.path(), &flags).await;
    let topic = TestTopic::create(&mut client, 2, &[("retention.ms", "-1")]).await;
    let record = |bytes: usize| batch(&[NewRecord::new(b"key", &vec![7; bytes], T0)], &BatchOptions::default());
    let mut request = topic.produce_request(9, -1, &[record(100)]);
    let data = &mut request.topic_data[0].partition_data;
    data.push(data[0].clone().with_index(1).with_records(Some(record(20_000))));
    for _ in 0..OBJECTS {
        let _: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
    }
    broker.shut_down().await;
    let (broker, client) = start_broker_in(dir.path(), &flags).await;
    let (mut backlog, mut read) = (Backlog { broker, client, topic, _dir: dir }, 0);
    // The last records are near enough to the end for whole objects.
    wait_until("the records", async || {
        read += backlog.fetch(&[0], read as i64).await;
        read >= OBJECTS - 50
    })
    .await;
    let (gets, records) = backlog.loaded();
    assert!(gets as usize <= OBJECTS && records == 0, "{gets} GETs, {records} large records");
    backlog.broker.shut_down().await;
}
