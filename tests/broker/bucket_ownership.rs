//! Clusters that start from old or copied data directories.

use std::process::Command;
use std::sync::Arc;

use milepost::broker::{BrokerServer, StartError};
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};
use milepost_storage::{InMemoryStore, ObjectStore, paths};
use tempfile::TempDir;

use crate::garbage_collection::{Metrics, keys};
use crate::lifecycle::levels;
use crate::support::{FAST, TestClient, TestTopic, batches, start_broker_with_store, wait_until};

/// The data directories "original" and "copy" of one stopped broker, and their bucket.
struct Copied {
    dir: TempDir,
    store: Arc<InMemoryStore>,
}

impl Copied {
    async fn new() -> Copied {
        let copied = Copied { dir: tempfile::tempdir().unwrap(), store: Arc::default() };
        copied.start("original", &["--cluster-id=production"]).await.unwrap().shut_down().await;
        copied.copy();
        copied
    }

    fn copy(&self) {
        let status = Command::new("cp").args(["-rT", "original", "copy"]).current_dir(&self.dir).status();
        assert!(status.unwrap().success());
    }

    async fn start(&self, name: &str, flags: &[&str]) -> Result<BrokerServer, StartError> {
        start_broker_with_store(self.store.clone(), &self.dir.path().join(name), flags).await
    }

    async fn refusal(&self, name: &str) -> String {
        self.start(name, &["--cluster-id=production"]).await.err().expect("the start is refused").to_string()
    }

    async fn delete_archive(&self) {
        self.store.delete(&keys(&*self.store, "/archive/").await).await.unwrap();
    }

    async fn delete_claims(&self) {
        self.store.delete(&keys(&*self.store, "/owner/").await).await.unwrap();
    }
}

async fn write_and_compact(broker: &BrokerServer) -> TestTopic {
    let mut client = TestClient::connect(broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    assert_eq!(topic.produce_records(&mut client, 3).await.error_code, 0);
    wait_until("object compaction", async || levels(broker) == [1]).await;
    topic
}

async fn assert_readable(broker: &BrokerServer, topic: &TestTopic) {
    let fetched = topic.fetch_partition(&mut TestClient::connect(broker).await, 12, 0, 1 << 20).await;
    assert_eq!(batches(&fetched).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_data_directory_is_refused_and_does_not_disturb_the_current_one() {
    let copied = Copied::new().await;
    let original = copied.start("original", FAST).await.unwrap();
    let topic = write_and_compact(&original).await;
    assert!(copied.refusal("copy").await.contains("old or copied"));
    wait_until("garbage collection", async || keys(&*copied.store, "/wal/").await.is_empty()).await;
    wait_until("the deletion of old claims", async || keys(&*copied.store, "/owner/").await.len() == 2).await;
    original.shut_down().await;
    assert!(copied.refusal("copy").await.contains("old or copied"));
    let original = copied.start("original", FAST).await.unwrap();
    assert_readable(&original, &topic).await;
    original.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_data_directory_that_is_given_the_bucket_reuses_no_broker_epoch() {
    let copied = Copied::new().await;
    let mut used = Vec::new();
    for _ in 0..4 {
        let original = copied.start("original", &[]).await.unwrap();
        used.push(original.cluster().epoch());
        original.shut_down().await;
    }
    copied.refusal("copy").await;
    copied.delete_archive().await;
    copied.delete_claims().await;
    let copy = copied.start("copy", &[]).await.unwrap();
    assert!(used.iter().all(|epoch| *epoch < copy.cluster().epoch()));
    copy.shut_down().await;
    assert!(copied.refusal("original").await.contains("old or copied"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_running_copies_delete_nothing_until_an_operator_decides() {
    let copied = Copied::new().await;
    let [of_original, of_copy] = [Metrics::new(), Metrics::new()];
    let store = Arc::new(FaultyStore::new(copied.store.clone(), 1));
    let dir = copied.dir.path().join("original");
    let original = start_broker_with_store(store.clone(), &dir, &of_original.fast_flags()).await.unwrap();
    let topic = write_and_compact(&original).await;

    // The copy claims first, while the collector, the renewal and the rehearsal of the original wait.
    let gate = FaultGate::default();
    store.inject_at_rate(StoreOperation::List, 1.0, StoreFault::WaitAt(gate.clone()));
    for _ in 0..3 {
        gate.wait_for_call().await;
    }
    copied.delete_archive().await;
    copied.delete_claims().await;
    copied.start("copy", &[]).await.unwrap().shut_down().await;
    store.clear_faults();
    (0..3).for_each(|_| gate.open());
    wait_until("the conflict", async || of_original.read("milepost_bucket_conflict").await == 1.0).await;

    let copy = copied.start("copy", &of_copy.fast_flags()).await.unwrap();
    wait_until("the conflict", async || of_copy.read("milepost_bucket_conflict").await == 1.0).await;
    wait_until("cycles of the copy", async || of_copy.cycles("failed").await >= 2.0).await;
    copy.shut_down().await;
    original.shut_down().await;
    let original = copied.start("original", &of_original.fast_flags()).await.unwrap();
    assert_readable(&original, &topic).await;

    wait_until("the conflict", async || of_original.read("milepost_bucket_conflict").await == 1.0).await;
    copied.delete_claims().await;
    wait_until("its end", async || of_original.read("milepost_bucket_conflict").await == 0.0).await;
    wait_until("garbage collection", async || of_original.cycles("complete").await >= 2.0).await;
    assert!(copied.refusal("copy").await.contains("old or copied"));
    original.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_is_created_over_the_objects_of_one_with_the_same_id() {
    let copied = Copied::new().await;
    let original = copied.start("original", FAST).await.unwrap();
    write_and_compact(&original).await;
    original.shut_down().await;
    copied.delete_claims().await;
    copied.store.delete(&[paths::marker_key()]).await.unwrap();
    for _ in 0..2 {
        assert!(copied.refusal("empty").await.contains("objects below production-1/, but no milepost.json"));
    }
    assert!(copied.store.head(&paths::marker_key()).await.is_err());
    copied.start("empty", &["--cluster-id=other"]).await.unwrap().shut_down().await;
}
