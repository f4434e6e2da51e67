//! `/live` and `/ready` in every state of a broker.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{ApiKey, CreateTopicsRequest, CreateTopicsResponse};
use milepost::broker::BrokerServer;
use milepost_admin::console::{Readiness, ReadinessState};
use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::metrics::read_gauge;
use crate::support::{
    ReservedPort, TEST_TIMEOUT, TOPIC, TestClient, TestCluster, config, shut_down_all, start_broker_in, str_bytes,
    wait_until,
};

/// The HTTP port of a broker.
struct Probe(ReservedPort);

impl Probe {
    fn new() -> Probe {
        Probe(ReservedPort::new())
    }

    fn flag(&self) -> String {
        format!("--metrics-listen=127.0.0.1:{}", self.0.number)
    }

    async fn connect(&self) -> Option<TcpStream> {
        TcpStream::connect(("127.0.0.1", self.0.number)).await.ok()
    }

    /// The status code and the body, as `200 ready`. Empty if the port is closed.
    async fn get(&self, path: &str) -> String {
        let Some(mut stream) = self.connect().await else { return String::new() };
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(TEST_TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        format!("{} {}", head.split(' ').nth(1).unwrap(), body.trim_end())
    }

    /// Waits until the response of `/ready` begins with `expected`. `/live` and `/metrics` must agree with it.
    async fn wait_for(&self, expected: &str) {
        wait_until(expected, async || self.get("/ready").await.starts_with(expected)).await;
        assert_eq!(self.get("/live").await, "200 live");
        let gauge = read_gauge(([127, 0, 0, 1], self.0.number).into(), "milepost_ready").await;
        assert_eq!(gauge, if expected.starts_with("200") { 1.0 } else { 0.0 });
    }

    /// Starts a broker of the cluster with this port, and does not wait for it.
    fn spawn(&self, cluster: &TestCluster, broker: usize) -> JoinHandle<BrokerServer> {
        let mut flags = cluster.flags(broker, &format!("z{broker}"), &[0]);
        flags.push(self.flag());
        let config = config(&cluster.data_dir(broker), &flags);
        tokio::spawn(async { BrokerServer::start(config).await.unwrap() })
    }
}

async fn wait_for_three_voters(brokers: &[BrokerServer]) {
    let has_three = |broker: &BrokerServer| {
        let root = broker.cluster().root();
        root.voters().len() == 3 && root.is_membership_stable()
    };
    wait_until("three voters", async || brokers.iter().all(has_three)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_port_is_open_from_before_the_store_responds_until_the_broker_has_stopped() {
    let probe = Probe::new();
    let dir = tempfile::tempdir().unwrap();
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
    let gate = FaultGate::default();
    store.inject_put(StoreFault::WaitAt(gate.clone()));
    let starting = tokio::spawn(BrokerServer::start_with_store(Arc::new(store), config(dir.path(), &[probe.flag()])));
    probe.wait_for("503 joining: waiting for the object store").await;
    gate.open();
    let broker = starting.await.unwrap().unwrap();
    probe.wait_for("200 ready").await;

    let mut stopping = pin!(broker.shut_down());
    assert!(futures::poll!(&mut stopping).is_pending());
    probe.wait_for("503 stopping").await;
    stopping.await;
    assert!(probe.connect().await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_is_not_ready_before_a_slow_start_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let (probe, readiness) = (Probe::new(), Readiness::default());
    let mut starting = pin!(BrokerServer::start_with_readiness(readiness.clone(), config(dir.path(), &[probe.flag()])));
    let broker = loop {
        if let Poll::Ready(started) = futures::poll!(&mut starting) {
            break started.unwrap();
        }
        // Only the start is delayed, not the tasks that it has spawned.
        let is_joining = matches!(readiness.state(), ReadinessState::Joining(_));
        sleep(Duration::from_millis(if is_joining { 1 } else { 200 })).await;
        assert!(!readiness.is_ready());
    };
    probe.wait_for("200 ready").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_broker_names_the_seeds_that_do_not_respond_and_refuses_clients() {
    let cluster = TestCluster::new(2);
    let probe = Probe::new();
    cluster.start(0, &[0]).await.shut_down().await;
    let clients = Probe::new();
    let mut flags = cluster.flags(1, "z1", &[0]);
    flags.extend([probe.flag(), format!("--listen=127.0.0.1:{}", clients.0.number)]);
    let joining = tokio::spawn(BrokerServer::start(config(&cluster.data_dir(1), &flags)));
    probe.wait_for("503 joining: no seed responds (127.0.0.1:").await;
    assert!(clients.connect().await.is_none());
    let first = cluster.start(0, &[0]).await;
    probe.wait_for("200 ready").await;
    assert!(clients.connect().await.is_some());
    shut_down_all(vec![first, joining.await.unwrap().unwrap()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_voter_nor_a_learner_is_ready_without_a_quorum() {
    let cluster = TestCluster::new(4);
    let probes = [Probe::new(), Probe::new()];
    let mut brokers = vec![probes[0].spawn(&cluster, 0).await.unwrap()];
    brokers.extend([cluster.start(1, &[0]).await, cluster.start(2, &[0]).await]);
    wait_for_three_voters(&brokers).await;
    // In a zone that has a voter already.
    let mut flags = cluster.flags(3, "z0", &[0]);
    flags.push(probes[1].flag());
    let learner = BrokerServer::start(config(&cluster.data_dir(3), &flags)).await.unwrap();
    for probe in &probes {
        probe.wait_for("200 ready").await;
    }
    shut_down_all(brokers.split_off(1)).await;
    for probe in &probes {
        probe.wait_for("503 no quorum: the root shard has had no leader since 2").await;
    }
    brokers.extend([cluster.start(1, &[0]).await, learner]);
    for probe in &probes {
        probe.wait_for("200 ready").await;
    }
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_broker_waits_for_the_root_shard_and_then_for_its_other_replicas() {
    let cluster = TestCluster::new(3);
    let probe = Probe::new();
    let brokers = cluster.start_all(&[0]).await;
    wait_for_three_voters(&brokers).await;
    let topic = CreatableTopic::default()
        .with_name(str_bytes(TOPIC).into())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![CreatableReplicaAssignment::default().with_broker_ids(vec![0.into(), 1.into()])]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    let mut client = TestClient::connect(&brokers[0]).await;
    let response: CreateTopicsResponse = client.request(ApiKey::CreateTopics, 5, &request).await;
    assert_eq!(response.topics[0].error_code, 0);
    let shard = brokers[0].cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    shut_down_all(brokers).await;

    let starting = probe.spawn(&cluster, 0);
    probe.wait_for("503 joining: the root shard has no leader; it needs a majority of ").await;
    let third = cluster.start(2, &[0]).await;
    probe.wait_for(&format!("503 catching up: shard {shard} has no leader")).await;
    let second = cluster.start(1, &[0]).await;
    probe.wait_for("200 ready").await;
    shut_down_all(vec![starting.await.unwrap(), second, third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_block_a_probe() {
    let probe = Probe::new();
    let dir = tempfile::tempdir().unwrap();
    let (broker, _client) = start_broker_in(dir.path(), &[&probe.flag()]).await;
    let mut idle = Vec::new();
    for _ in 0..150 {
        idle.push(probe.connect().await.unwrap());
    }
    assert_eq!(probe.get("/live").await, "200 live");
    // The newest one is still open, so the probe has not waited until they expired.
    let newest = idle.last_mut().unwrap();
    newest.write_all(b"GET /live HTTP/1.0\r\n\r\n").await.unwrap();
    assert_ne!(newest.read(&mut [0; 16]).await.unwrap(), 0);
    broker.shut_down().await;
}
