use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::future::join_all;
use milepost::broker::{BrokerServer, StartError};
use milepost_base::rpc::RpcResponse;
use milepost_cluster::metadata::RootState;
use milepost_cluster::replica::LocalShard;
use milepost_records::commit::with_shard;
use milepost_types::{BrokerId, ShardId};
use milepost_wire::protocol::ErrorCode;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::support::{GROUP_KEY, TEST_TIMEOUT, TestClient, config, wait_until};

/// Brokers of one cluster in this process, each in its own zone unless started otherwise.
pub struct TestCluster {
    dir: TempDir,
    /// Ports of the internal listeners, by broker id.
    ports: Vec<ReservedPort>,
}

impl TestCluster {
    pub fn new(brokers: usize) -> TestCluster {
        TestCluster { dir: tempfile::tempdir().unwrap(), ports: (0..brokers).map(|_| ReservedPort::new()).collect() }
    }

    /// For tests that need `health` without a warning, also if the disk of the machine is nearly full.
    pub fn in_memory(brokers: usize) -> TestCluster {
        let on_disk = TestCluster::new(brokers);
        TestCluster { dir: tempfile::tempdir_in("/dev/shm").unwrap_or(on_disk.dir), ports: on_disk.ports }
    }

    /// Gives every broker a new internal address.
    pub fn change_all_ports(&mut self) {
        self.ports = self.ports.iter().map(|_| ReservedPort::new()).collect();
    }

    pub fn data_dir(&self, broker: usize) -> PathBuf {
        self.dir.path().join(format!("broker{broker}"))
    }

    /// Starts a broker in this data directory, with these brokers as seeds.
    pub async fn start_in(&self, data_dir: &Path, broker: usize, seeds: &[usize]) -> Result<BrokerServer, StartError> {
        BrokerServer::start(config(data_dir, &self.flags(broker, &format!("z{broker}"), seeds))).await
    }

    pub fn flags(&self, broker: usize, zone: &str, seeds: &[usize]) -> Vec<String> {
        let seeds: Vec<String> = seeds.iter().map(|seed| format!("127.0.0.1:{}", self.ports[*seed].number)).collect();
        vec![
            format!("--broker-id={broker}"),
            format!("--zone={zone}"),
            format!("--internal-listen=127.0.0.1:{}", self.ports[broker].number),
            format!("--store=file://{}", self.dir.path().join("store").display()),
            format!("--seeds={}", seeds.join(",")),
        ]
    }

    pub async fn start(&self, broker: usize, seeds: &[usize]) -> BrokerServer {
        self.start_in(&self.data_dir(broker), broker, seeds).await.unwrap()
    }

    /// Starts all brokers one after the other, with these brokers as seeds. Returns when each sees all others alive.
    pub async fn start_all(&self, seeds: &[usize]) -> Vec<BrokerServer> {
        let mut brokers = Vec::new();
        for broker in 0..self.ports.len() {
            brokers.push(self.start(broker, seeds).await);
        }
        for broker in &brokers {
            wait_for_metadata(broker, |view| view.brokers().filter(|b| b.alive).count() == brokers.len()).await;
        }
        wait_for_replicas(&brokers).await;
        brokers
    }
}

/// A port that no other process or connection gets before a broker listens on it.
pub struct ReservedPort {
    pub number: u16,
    /// Never listens.
    _socket: TcpSocket,
}

impl ReservedPort {
    pub fn new() -> ReservedPort {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        ReservedPort { number: socket.local_addr().unwrap().port(), _socket: socket }
    }
}

/// Waits until this broker has applied metadata that matches.
pub async fn wait_for_metadata(broker: &BrokerServer, matches: impl Fn(&RootState) -> bool) {
    let mut applied = broker.cluster().root().applied();
    let matched = async {
        while !matches(&broker.cluster().view()) {
            applied.changed().await.unwrap();
        }
    };
    timeout(TEST_TIMEOUT, matched).await.expect("the metadata never matched");
}

/// Waits until every replica on these brokers has a leader, and has reached its shard's current highest applied index.
///
/// A response proves only that a majority has a change. Call this before reading the change at another broker.
pub async fn wait_for_replicas(brokers: &[BrokerServer]) {
    let root = brokers.iter().map(|broker| broker.cluster().root().applied().borrow().index).max().unwrap();
    let mut shards = BTreeMap::new();
    for shard in brokers.iter().flat_map(|broker| broker.shards().all()) {
        let index: &mut u64 = shards.entry(shard.id).or_default();
        *index = shard.replica().applied().0.max(shard.group.applied().borrow().index).max(*index);
    }
    for broker in brokers {
        let cluster = broker.cluster();
        cluster.root().wait_applied(root, TEST_TIMEOUT).await.expect("a replica of the root shard is behind");
        wait_until("a controller", async || cluster.controller().is_some()).await;
        for (&id, &index) in &shards {
            let is_voter = || cluster.view().shard(id).is_some_and(|shard| shard.voters.contains(&cluster.node_id()));
            let is_current =
                |shard: &LocalShard| shard.group.applied().borrow().index >= index && shard.leader().is_some();
            let is_done = async || !is_voter() || broker.shards().get(id).is_some_and(|shard| is_current(&shard));
            wait_until("a replica to catch up", is_done).await;
        }
    }
}

/// Repeats FindCoordinator until the coordinator is one of these brokers and `condition` holds for its id. Returns its
/// position in `brokers`.
pub async fn coordinator_of(
    brokers: &[BrokerServer],
    key_type: i8,
    key: &'static str,
    condition: impl Fn(i32) -> bool,
) -> usize {
    let mut client = TestClient::connect(brokers.last().unwrap()).await;
    let found = async {
        loop {
            let (error, id) = client.find_coordinator(key_type, key).await;
            let position = brokers.iter().position(|broker| broker.cluster().broker_id() == BrokerId(id));
            if let Some(position) = position.filter(|_| error == 0 && condition(id)) {
                return position;
            }
        }
    };
    timeout(TEST_TIMEOUT, found).await.expect("coordinator not found")
}

/// Sends a request to the coordinator of the group `g`. Retries when the coordinator moves.
pub async fn call_group_coordinator<R>(
    brokers: &[BrokerServer],
    client: &mut TestClient,
    mut request: impl AsyncFnMut(&mut TestClient) -> R,
    error_code: impl Fn(&R) -> i16,
) -> R {
    let retriable =
        [ErrorCode::CoordinatorLoadInProgress, ErrorCode::CoordinatorNotAvailable, ErrorCode::NotCoordinator];
    let call = async {
        loop {
            let response = request(client).await;
            if !retriable.map(ErrorCode::code).contains(&error_code(&response)) {
                return response;
            }
            *client = TestClient::connect(&brokers[coordinator_of(brokers, GROUP_KEY, "g", |_| true).await]).await;
        }
    };
    timeout(TEST_TIMEOUT, call).await.expect("no coordinator became ready")
}

/// Sends a request for a shard to this broker, on a new connection, as another broker would.
pub async fn call_shard(broker: &BrokerServer, kind: u8, shard: ShardId, body: &[u8]) -> RpcResponse {
    let address = broker.cluster().node().listen_addr().to_string();
    let body: Bytes = with_shard(shard, body);
    let response = broker.cluster().node().client().call(&address, kind, body, TEST_TIMEOUT).await;
    RpcResponse::decode(response.unwrap()).unwrap()
}

pub async fn shut_down_all(brokers: Vec<BrokerServer>) {
    join_all(brokers.into_iter().map(BrokerServer::shut_down)).await;
}
