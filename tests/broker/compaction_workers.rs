//! Compaction jobs that overlap, and that run on other brokers than the leader.

use std::sync::Arc;
use std::time::Duration;

use milepost::broker::BrokerServer;
use milepost_base::config::Config;
use milepost_shard::ErasurePosition;
use milepost_storage::ObjectStore;
use milepost_storage::fault::StoreOperation::{Delete, Put};
use tokio::time::{sleep, timeout};

use crate::lifecycle::levels;
use crate::support::gated_store::GatedStore;
use crate::support::{FAST, TestClient, TestCluster, TestTopic, batches, config, shut_down_all, wait_until};

const COMPACTED: &str = "/data/";

/// Broker 0 has the only replica of the topic. Each broker is in its own zone, and has its own gates.
struct Brokers {
    all: Vec<BrokerServer>,
    stores: Vec<Arc<GatedStore>>,
    topic: TestTopic,
    _cluster: TestCluster,
}

impl Brokers {
    async fn start(count: usize) -> Brokers {
        let (cluster, objects) = (TestCluster::new(count), Arc::default());
        let stores: Vec<_> = (0..count).map(|_| Arc::new(GatedStore::new(Arc::clone(&objects)))).collect();
        let (mut all, mut topic) = (Vec::new(), None);
        for (broker, store) in stores.iter().enumerate() {
            let mut flags = cluster.flags(broker, &format!("z{broker}"), &[0]);
            flags.extend(FAST.iter().map(|flag| (*flag).to_owned()));
            // Each batch fills an object, and a PUT may take two minutes.
            let (compacted_object_bytes, compaction_delay_max) = (100, Duration::from_secs(12));
            let config =
                Config { compacted_object_bytes, compaction_delay_max, ..config(&cluster.data_dir(broker), &flags) };
            all.push(BrokerServer::start_with_store(store.clone(), config).await.unwrap());
            if broker == 0 {
                let mut client = TestClient::connect(&all[0]).await;
                topic = Some(TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await);
            }
        }
        Brokers { all, stores, topic: topic.unwrap(), _cluster: cluster }
    }

    async fn produce_at(&self, broker: usize) {
        let mut client = TestClient::connect(&self.all[broker]).await;
        assert_eq!(self.topic.produce_records(&mut client, 1).await.error_code, 0);
    }

    /// Waits for this many extents, and reads them from the store.
    async fn finish(self, extents: usize) {
        wait_until("object compaction", async || levels(&self.all[0]) == vec![1; extents]).await;
        let read = self.topic.fetch_partition(&mut TestClient::connect(&self.all[0]).await, 12, 0, 1 << 20).await;
        assert!(batches(&read).iter().map(|batch| batch.0).eq(0..extents as i64));
        shut_down_all(self.all).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_job_of_a_partition_runs_beside_an_earlier_one_but_is_not_published_without_it() {
    let brokers = Brokers::start(1).await;
    let mut puts = brokers.stores[0].hold(Put, COMPACTED);
    brokers.produce_at(0).await;
    let first = puts.request().await;
    brokers.produce_at(0).await;
    puts.request().await.release();
    drop(first);
    let repeated = puts.request().await;
    assert_eq!(levels(&brokers.all[0]), [0, 0]);
    drop((repeated, puts));
    brokers.finish(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_zone_that_wrote_the_records_compacts_them_and_its_object_is_kept_until_it_is_published() {
    let brokers = Brokers::start(2).await;
    let mut puts = brokers.stores[1].hold(Put, COMPACTED);
    let mut deletes = brokers.stores[0].hold(Delete, COMPACTED);
    brokers.produce_at(1).await;
    let first = puts.request().await;
    brokers.produce_at(1).await;
    puts.request().await.release();
    assert!(timeout(Duration::from_secs(7), deletes.request()).await.is_err(), "deleted within three cycles");
    first.release();
    brokers.finish(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_takes_over_from_a_failed_worker_whose_late_put_is_garbage() {
    let brokers = Brokers::start(2).await;
    let mut puts = brokers.stores[1].hold(Put, COMPACTED);
    brokers.produce_at(1).await;
    let key = puts.request().await.key;
    wait_until("object compaction", async || levels(&brokers.all[0]) == [1]).await;
    let objects = brokers.stores[0].objects.clone();
    objects.put_if_absent(&key, bytes::Bytes::from_static(b"late").into()).await.unwrap();
    wait_until("garbage collection", async || objects.head(&key).await.is_err()).await;
    brokers.finish(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_lists_no_objects_while_an_earlier_job_may_publish_deleted_records() {
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::new(GatedStore::default()));
    let mut puts = store.hold(Put, COMPACTED);
    let config = config(dir.path(), &[FAST, &["--erase-interval=1s"]].concat());
    let config = Config { compaction_delay_max: Duration::from_secs(12), ..config };
    let broker = BrokerServer::start_with_store(store, config).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    let job = puts.request().await;
    assert_eq!(crate::delete_records::delete(&mut client, 2, &[(0, 1)]).await[0].error_code, 0);
    let progress = || broker.shards().all().iter().find_map(|shard| shard.replica().read(|state| state.erasure()));
    let is_at_objects = || progress().is_some_and(|of| matches!(of.position, ErasurePosition::Object(_)));
    wait_until("the third phase", async || is_at_objects()).await;
    let waiting = progress();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(progress(), waiting);
    job.release();
    wait_until("the end of the pass", async || progress() != waiting).await;
    broker.shut_down().await;
}
