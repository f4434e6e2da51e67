//! Six brokers in three zones with three readers each: an object is fetched once per zone, and never in the zone of its
//! producer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use milepost::broker::BrokerServer;
use milepost_storage::fault::{FaultyStore, StoreOperation};
use milepost_storage::{InMemoryStore, ObjectStore};
use milepost_wire::protocol::ErrorCode;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::support::{TEST_TIMEOUT, TestClient, TestCluster, TestTopic, batches, config};

const BROKERS: usize = 6;
const ZONES: usize = 3;
const READERS_PER_BROKER: usize = 3;
const OBJECTS: usize = 15;

/// A broker with its own runtime, so that it can be killed.
struct KillableBroker {
    runtime: Runtime,
    server: BrokerServer,
}

impl KillableBroker {
    async fn start(cluster: &TestCluster, store: &FaultyStore, broker: usize) -> KillableBroker {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let seeds: Vec<usize> = (0..BROKERS).collect();
        let mut flags = cluster.flags(broker, &format!("az{}", broker % ZONES), &seeds);
        // All GETs are counted, so a slow machine must not cause hedged requests.
        flags.push("--hedge-percent=0".to_owned());
        let config = config(&cluster.data_dir(broker), &flags);
        let store: Arc<dyn ObjectStore> = Arc::new(store.clone());
        let server = runtime.spawn(BrokerServer::start_with_store(store, config)).await.unwrap().unwrap();
        KillableBroker { runtime, server }
    }

    fn kill(self) {
        self.runtime.shutdown_background();
    }
}

/// Waits until all brokers are alive in this broker's metadata and it serves the topic.
async fn wait_until_ready(broker: &KillableBroker, topic: &TestTopic) {
    let mut client = TestClient::connect(&broker.server).await;
    let alive = || broker.server.cluster().view().brokers().filter(|b| b.alive).count();
    while alive() < BROKERS || topic.fetch_partition(&mut client, 12, 0, 1).await.error_code != 0 {
        sleep(Duration::from_millis(20)).await;
    }
}

/// Reads batches `from..to` with one offset each, and waits for new ones.
async fn read(broker: &KillableBroker, topic: &TestTopic, from: i64, to: i64) {
    let mut client = TestClient::connect(&broker.server).await;
    let mut next = from;
    while next < to {
        let response: FetchResponse =
            client.request(ApiKey::Fetch, 12, &topic.fetch_request(12, next, 1 << 20, 5000)).await;
        let partition = &response.responses[0].partitions[0];
        let not_available = ErrorCode::NotLeaderOrFollower as i16;
        assert!([0, not_available].contains(&partition.error_code), "{}", partition.error_code);
        for (base, ..) in batches(partition) {
            assert_eq!(base, next);
            next += 1;
        }
    }
}

/// Produces one object per batch through the first broker while all readers read. Checks the number of GETs: one per
/// object in each other zone. A failed read from another broker of the zone allows one more.
async fn fan_out(store: &FaultyStore, brokers: &[&KillableBroker], topic: &TestTopic, from: i64) {
    let failed = || brokers.iter().map(|b| b.server.cache_metrics().zone_reads_failed.get()).sum::<u64>();
    let before = store.call_count(StoreOperation::Get);
    let failed_before = failed();
    let to = from + OBJECTS as i64;
    let readers = brokers.iter().flat_map(|broker| (0..READERS_PER_BROKER).map(move |_| read(broker, topic, from, to)));
    let produce = async {
        let mut client = TestClient::connect(&brokers[0].server).await;
        for _ in 0..OBJECTS {
            assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
        }
    };
    timeout(TEST_TIMEOUT, async { tokio::join!(join_all(readers), produce) })
        .await
        .expect("a reader or the producer hangs");
    let gets = store.call_count(StoreOperation::Get) - before;
    let expected = (OBJECTS * (ZONES - 1)) as u64;
    let excused = failed() - failed_before;
    assert!(
        (expected..=expected + excused).contains(&gets),
        "{gets} GETs instead of {expected}, {excused} failed reads"
    );
    assert_eq!(brokers[0].server.cache_metrics().gets.get(), 0, "the zone of the producer has its own copy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_object_is_fetched_once_per_zone_even_if_its_owner_is_killed() {
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
    let cluster = TestCluster::new(BROKERS);
    // The first broker creates the cluster.
    let mut brokers = vec![KillableBroker::start(&cluster, &store, 0).await];
    brokers.extend(join_all((1..BROKERS).map(|broker| KillableBroker::start(&cluster, &store, broker))).await);
    let mut client = TestClient::connect(&brokers[0].server).await;
    let topic = TestTopic::create_replicated(&mut client, 1, BROKERS as i16, &[]).await;
    timeout(TEST_TIMEOUT, join_all(brokers.iter().map(|broker| wait_until_ready(broker, &topic))))
        .await
        .expect("not ready");

    let all: Vec<&KillableBroker> = brokers.iter().collect();
    fan_out(&store, &all, &topic, 0).await;
    let prefetches: u64 = all.iter().map(|broker| broker.server.cache_metrics().prefetches.get()).sum();
    assert!(prefetches > 0, "no reader waited when a pointer arrived");
    println!("{prefetches} of {} fetches started before their pointer was committed", OBJECTS * (BROKERS - 1));

    // Brokers 1 and 4 are in one zone. Each owns about half of the objects from other zones.
    brokers.remove(4).kill();
    let left: Vec<&KillableBroker> = brokers.iter().collect();
    fan_out(&store, &left, &topic, OBJECTS as i64).await;
    // Both brokers had cached the objects for their readers, so nothing is lost with the dead one.
    let before = store.call_count(StoreOperation::Get);
    timeout(TEST_TIMEOUT, read(left[1], &topic, 0, 2 * OBJECTS as i64)).await.expect("stuck");
    assert_eq!(store.call_count(StoreOperation::Get), before);

    for broker in brokers {
        broker.server.shut_down().await;
        broker.runtime.shutdown_background();
    }
}
