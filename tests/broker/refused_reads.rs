//! The store refuses GETs. Java's consumers repeat a fetch with KAFKA_STORAGE_ERROR without a pause.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{ApiKey, FetchResponse};
use milepost::broker::BrokerServer;
use milepost_storage::fault::StoreOperation::Get;
use milepost_wire::protocol::ErrorCode;
use tempfile::TempDir;

use crate::support::gated_store::GatedStore;
use crate::support::share_member::{ShareTestMember, produce, set_group_config, topic_id};
use crate::support::{FEW_PARTITIONS, TestClient, TestTopic, start_broker_with_store, wait_until};

/// The record is only in the store.
async fn start_with_a_record() -> (BrokerServer, TestTopic, Arc<GatedStore>, TempDir) {
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::new(GatedStore::default()));
    let start = async || start_broker_with_store(store.clone(), dir.path(), FEW_PARTITIONS).await.unwrap();
    let broker = start().await;
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    set_group_config(&mut client, "share.auto.offset.reset", "earliest").await;
    produce(&mut client, &topic, 1).await;
    broker.shut_down().await;
    (start().await, topic, store, dir)
}

/// `fetch` gets the longest wait in milliseconds, and returns the error code and whether there are records.
async fn expect_no_busy_loop(store: &GatedStore, mut fetch: impl AsyncFnMut(i32) -> (i16, bool)) {
    let failed = (ErrorCode::KafkaStorageError.code(), false);
    let (mut gate, gets, started) = (store.hold(Get, "/wal/"), Cell::new(0), Instant::now());
    let fetches = async {
        wait_until("the error", async || fetch(0).await == failed).await;
        for _ in 0..100 {
            assert_eq!(fetch(0).await, failed);
        }
        for (wait_ms, held_ms) in [(300, 300), (60_000, 1000)] {
            let sent = Instant::now();
            assert_eq!(fetch(wait_ms).await, failed);
            assert!((Duration::from_millis(held_ms)..Duration::from_secs(30)).contains(&sent.elapsed()));
        }
    };
    tokio::select! {
        () = fetches => {}
        () = async { loop { gate.request().await; gets.update(|count| count + 1); } } => {}
    }
    assert!(gets.get() <= 2 * (1 + started.elapsed().as_secs()), "{gets:?} GETs in {:?}", started.elapsed());
    drop(gate);
    wait_until("the record", async || fetch(0).await == (0, true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_with_a_storage_error_is_held_and_its_get_is_repeated_once_a_second() {
    let (broker, topic, store, _dir) = start_with_a_record().await;
    let mut client = TestClient::connect(&broker).await;
    expect_no_busy_loop(&store, async |wait_ms| {
        let request = topic.fetch_request(12, 0, 1 << 20, wait_ms);
        let response: FetchResponse = client.request(ApiKey::Fetch, 12, &request).await;
        let partition = &response.responses[0].partitions[0];
        (partition.error_code, partition.records.as_ref().is_some_and(|records| !records.is_empty()))
    })
    .await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_share_fetch_with_a_storage_error_is_held_and_its_get_is_repeated_once_a_second() {
    let (broker, _, store, _dir) = start_with_a_record().await;
    let id = topic_id(&mut TestClient::connect(&broker).await).await;
    let mut member = ShareTestMember::new(&broker, "m", id).await;
    expect_no_busy_loop(&store, async |wait_ms| {
        let response = member.fetch(1, wait_ms, &[]).await;
        let partition = response.responses.first().and_then(|topic| topic.partitions.first());
        partition.map_or((0, false), |partition| (partition.error_code, !partition.acquired_records.is_empty()))
    })
    .await;
    broker.shut_down().await;
}
