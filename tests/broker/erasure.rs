//! Deleted records leave the bucket, also if they share an object with live ones.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use milepost::broker::BrokerServer;
use milepost_storage::{InMemoryStore, KeyPrefix, ListStart, ObjectKey, ObjectStore};
use milepost_wire::batch::StoredBatch;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use tempfile::TempDir;

use crate::configs::{BROKER_RESOURCE, SET, TOPIC_RESOURCE, alter};
use crate::delete_records::delete;
use crate::lifecycle::levels;
use crate::metrics::read_gauge;
use crate::support::transactional_client::TransactionalClient;
use crate::support::{
    FAST, ReservedPort, T0, TOPIC, TRANSACTION_KEY, TestClient, TestTopic, start_broker_with_store, wait_until,
};

const ERASING: &str = "--erase-interval=1s";
const NOT_ERASING: &str = "--erase-interval=0s";

struct Bucket {
    broker: BrokerServer,
    client: TestClient,
    store: Arc<InMemoryStore>,
    dir: TempDir,
    port: ReservedPort,
}

impl Bucket {
    /// Nothing is compacted before the first [`Bucket::restart`], so all topics get the same object.
    async fn start() -> Bucket {
        let (dir, port, store) = (tempfile::tempdir().unwrap(), ReservedPort::new(), Arc::new(InMemoryStore::new()));
        let broker = start_broker_with_store(store.clone(), dir.path(), &[]).await.unwrap();
        let mut client = TestClient::connect(&broker).await;
        assert_eq!(alter(&mut client, BROKER_RESOURCE, "", ("log.retention.ms", SET, "-1")).await, 0);
        Bucket { broker, client, store, dir, port }
    }

    /// Empties the caches, and waits until all records are compacted.
    async fn restart(self, erase_flag: &str) -> Bucket {
        self.broker.shut_down().await;
        let listen = format!("--metrics-listen=127.0.0.1:{}", self.port.number);
        let flags = [FAST, &[erase_flag, &listen]].concat();
        let broker = start_broker_with_store(self.store.clone(), self.dir.path(), &flags).await.unwrap();
        wait_until("object compaction", async || levels(&broker).iter().min().is_some_and(|level| *level > 0)).await;
        Bucket { client: TestClient::connect(&broker).await, broker, ..self }
    }

    async fn create(&mut self, name: &'static str, values: &[&str]) -> TestTopic {
        let topic = TestTopic::with_id(self.client.create_topic(name, 1).await);
        let records: Vec<_> = values.iter().map(|value| NewRecord::new(b"key", value.as_bytes(), T0)).collect();
        self.produce(&topic, &records).await;
        topic
    }

    async fn produce(&mut self, topic: &TestTopic, records: &[NewRecord<'_>]) {
        let batch = batch(records, &BatchOptions::default());
        assert_eq!(topic.produce_batches(&mut self.client, 13, &[batch]).await.error_code, 0);
    }

    async fn fetch(&mut self, topic: &TestTopic, offset: i64) -> Bytes {
        let response = topic.fetch_partition(&mut self.client, 13, offset, 1 << 20).await;
        assert_eq!(response.error_code, 0);
        response.records.unwrap()
    }

    async fn objects_with(&self, text: &str) -> Vec<ObjectKey> {
        let mut keys = Vec::new();
        for object in self.store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects {
            let bytes = self.store.get(&object.key).await.unwrap_or_default();
            keys.extend(bytes.windows(text.len()).any(|part| part == text.as_bytes()).then_some(object.key));
        }
        keys
    }

    async fn wait_until_erased(&self, text: &str) {
        wait_until(text, async || self.objects_with(text).await.is_empty()).await;
    }

    async fn metric(&self, name: &str) -> f64 {
        read_gauge(SocketAddr::from(([127, 0, 0, 1], self.port.number)), &format!("milepost_{name}")).await
    }

    async fn wait_for_jobs(&self, kind: &str, result: &str, count: f64) {
        let name = format!(r#"lifecycle_jobs_total{{kind="{kind}",result="{result}"}}"#);
        let before = self.metric(&name).await;
        wait_until(&name, async || self.metric(&name).await >= before + count).await;
    }
}

fn offsets(mut batches: Bytes) -> Vec<i64> {
    let mut offsets = Vec::new();
    while !batches.is_empty() {
        let records = StoredBatch::split_from(&mut batches).unwrap().records(1 << 20).unwrap();
        offsets.extend(records.iter().map(|record| record.unwrap().offset.0));
    }
    offsets
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_leave_the_bucket_after_every_kind_of_deletion() {
    const DELETED: [&str; 4] = ["of a deleted topic", "below the log start", "expired", "before a tombstone"];
    let mut test = Bucket::start().await;
    let live = test.create("live", &["stays"]).await;
    test.create("deleted", &[DELETED[0]]).await;
    let trimmed = test.create(TOPIC, &[DELETED[1], "at the log start", "after it"]).await;
    test.create("expiring", &[DELETED[2]]).await;
    let table = test.create("table", &[DELETED[3]]).await;
    let tombstone = NewRecord { value: None, ..NewRecord::new(b"key", b"", T0) };
    test.produce(&table, &[tombstone, NewRecord::new(b"other", b"last", T0)]).await;
    let before = test.fetch(&live, 0).await;

    let mut test = test.restart(ERASING).await;
    for (kind, text) in DELETED.into_iter().enumerate() {
        let is_shared =
            async || matches!(&test.objects_with(text).await[..], all @ [_] if all == test.objects_with("stays").await);
        wait_until("one object with both records", is_shared).await;
        match kind {
            0 => test.client.delete_topic("deleted").await,
            1 => assert_eq!(delete(&mut test.client, 2, &[(0, 1)]).await[0].error_code, 0),
            2 => assert_eq!(alter(&mut test.client, TOPIC_RESOURCE, "expiring", ("retention.ms", SET, "1")).await, 0),
            _ => assert_eq!(
                alter(&mut test.client, TOPIC_RESOURCE, "table", ("cleanup.policy", SET, "compact")).await,
                0
            ),
        }
        test.wait_until_erased(text).await;
    }

    let mut test = test.restart(ERASING).await;
    assert_eq!(test.fetch(&live, 0).await, before);
    assert_eq!(offsets(test.fetch(&trimmed, 1).await), [1, 2]);
    assert_eq!(offsets(test.fetch(&table, 0).await), [1, 2]);
    assert_eq!(trimmed.offset_for_timestamp(&mut test.client, T0).await, (1, T0));
    test.wait_for_jobs("erasure", "complete", 3.0).await;
    assert_eq!(test.metric("compaction_bytes_written_total").await, 0.0, "nothing is left to rewrite");
    test.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_object_fails_each_pass_but_does_not_keep_the_records_of_others() {
    let mut test = Bucket::start().await;
    test.create("damaged", &["in the first object"]).await;
    let mut test = test.restart(NOT_ERASING).await;
    test.broker.shut_down().await;
    test.broker = start_broker_with_store(test.store.clone(), test.dir.path(), &[]).await.unwrap();
    test.client = TestClient::connect(&test.broker).await;
    test.create("live", &["stays"]).await;
    test.create("deleted", &["secret"]).await;
    let mut test = test.restart(NOT_ERASING).await;
    test.client.delete_topic("deleted").await;
    test.wait_for_jobs("garbage_collection", "complete", 4.0).await;
    assert_eq!(test.objects_with("secret").await.len(), 1, "without erasure");
    test.store.delete(&test.objects_with("in the first object").await).await.unwrap();

    let mut test = test.restart(ERASING).await;
    test.wait_until_erased("secret").await;
    test.wait_for_jobs("erasure", "failed", 2.0).await;
    let age = test.metric("erasure_age_seconds").await;
    test.wait_for_jobs("erasure", "failed", 1.0).await;
    assert!(test.metric("erasure_age_seconds").await > age);
    test.client.delete_topic("damaged").await;
    wait_until("a complete pass", async || test.metric("erasure_age_seconds").await < age).await;
    test.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_began_below_the_log_start_stays_aborted() {
    let mut test = Bucket::start().await;
    let topic = test.create(TOPIC, &["secret"]).await;
    wait_until("a coordinator", async || test.client.find_coordinator(TRANSACTION_KEY, "id").await.0 == 0).await;
    wait_until("a loaded coordinator", async || test.client.init(5, "id", None).await.is_ok()).await;
    let mut producer = test.client.init(5, "id", None).await.unwrap();
    // Aborted: 1 and 2, then 4 and 5. Committed: 7 and 8.
    for commit in [false, false, true] {
        test.client.produce(12, "id", producer, 0).await.unwrap();
        producer = test.client.end(5, "id", producer, commit).await.unwrap();
        test.client.wait_for_completion("id").await;
    }
    let mut test = test.restart(ERASING).await;
    assert_eq!(delete(&mut test.client, 2, &[(0, 5)]).await[0].error_code, 0);
    test.wait_until_erased("secret").await;

    let request = topic.fetch_request(12, 5, 1 << 20, 0).with_isolation_level(1);
    let mut response: FetchResponse = test.client.request(ApiKey::Fetch, 12, &request).await;
    let partition = response.responses[0].partitions.remove(0);
    let aborted: Vec<i64> = partition.aborted_transactions.unwrap().iter().map(|txn| txn.first_offset).collect();
    assert_eq!((aborted, offsets(partition.records.unwrap())), (vec![4], vec![5, 6, 7, 8, 9]));
    test.broker.shut_down().await;
}
