//! Three brokers in this process. They connect to each other through relays, which can isolate a broker from the others
//! while clients still reach it. A relay reads the calling broker from the first bytes of a connection.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use milepost::broker::BrokerServer;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::replica::read_replica_state;
use milepost_shard::{ShardState, invariants};
use milepost_storage::InMemoryStore;
use milepost_storage::fault::FaultyStore;
use milepost_types::varint::VarintReader;
use milepost_types::{ROOT_SHARD, ShardId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::support::{ReservedPort, TestClient, call_shard, shut_down_all, start_broker_with_store, wait_until};

pub struct ThreeBrokers {
    pub brokers: Vec<BrokerServer>,
    /// Shared by all brokers.
    pub store: FaultyStore,
    relays: Vec<Relay>,
    isolated: watch::Sender<BTreeSet<usize>>,
    dir: tempfile::TempDir,
}

struct Relay {
    address: SocketAddr,
    /// The port of the broker's listener.
    target: ReservedPort,
}

impl ThreeBrokers {
    /// Starts the brokers one after the other, so that broker n is Raft node n + 1.
    pub async fn start() -> ThreeBrokers {
        let (isolated, _) = watch::channel(BTreeSet::new());
        let mut relays = Vec::new();
        for broker in 0..3 {
            relays.push(relay(broker, isolated.clone()).await);
        }
        let dir = tempfile::tempdir().unwrap();
        let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
        let mut three = ThreeBrokers { brokers: Vec::new(), store, relays, isolated, dir };
        for id in 0..3 {
            let broker = three.start_broker(id).await;
            three.brokers.push(broker);
        }
        wait_until("three root voters", async || three.brokers[0].cluster().root().voters().len() == 3).await;
        three
    }

    pub async fn start_broker(&self, broker: usize) -> BrokerServer {
        let seeds: Vec<String> = self.relays.iter().map(|relay| relay.address.to_string()).collect();
        let flags = [
            format!("--broker-id={broker}"),
            format!("--zone=az{broker}"),
            format!("--internal-listen=127.0.0.1:{}", self.relays[broker].target.number),
            format!("--internal-advertise={}", self.relays[broker].address),
            format!("--seeds={}", seeds.join(",")),
            // Required, but not used: the test passes the store.
            "--store=file:///".to_owned(),
            // Each PUT is sent once, so that the injected faults hit the intended calls.
            "--hedge-percent=0".to_owned(),
        ];
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        start_broker_with_store(Arc::new(self.store.clone()), &self.data_dir(broker), &flags).await.unwrap()
    }

    pub fn data_dir(&self, broker: usize) -> PathBuf {
        self.dir.path().join(broker.to_string())
    }

    /// Interrupts the network between this broker and the others. Clients still reach it.
    pub fn isolate(&self, broker: usize) {
        self.isolated.send_modify(|isolated| {
            isolated.insert(broker);
        });
    }

    pub fn reconnect(&self) {
        self.isolated.send_modify(BTreeSet::clear);
    }

    pub async fn client(&self, broker: usize) -> TestClient {
        TestClient::connect(&self.brokers[broker]).await
    }

    /// The shard of the only topic.
    pub fn shard(&self) -> ShardId {
        self.brokers[0].cluster().view().topics().next().expect("created").placement[0]
    }

    /// The preferred leader of the topic's shard.
    pub fn leader(&self) -> usize {
        let view = self.brokers[0].cluster().view();
        let preferred = view.shard(self.shard()).expect("placed").preferred_leader;
        view.broker_by_node(preferred).expect("registered").id.0 as usize
    }

    /// Waits until all replicas have applied the same entries, checks that their states are equal (invariant 8) and
    /// returns the state.
    pub async fn wait_for_equal_replicas(&self) -> ShardState {
        let shard = self.shard();
        let mut common_state = None;
        wait_until("equal replicas", async || {
            let mut states = Vec::new();
            for broker in &self.brokers {
                let Some((applied, state)) = replica(broker, shard).await else { return false };
                assert!(invariants::hold(&state));
                states.push((applied, state));
            }
            let newest = states[0].0;
            if states.iter().any(|(applied, _)| *applied != newest) {
                return false;
            }
            assert!(states.iter().all(|(_, state)| state.digest() == states[0].1.digest()));
            common_state = states.pop().map(|(_, state)| state);
            true
        })
        .await;
        common_state.expect("set by the last poll")
    }

    pub async fn stop(self) {
        shut_down_all(self.brokers).await;
    }
}

pub async fn shard_state(broker: &BrokerServer, shard: ShardId) -> ShardState {
    replica(broker, shard).await.expect("the broker has a replica").1
}

/// The applied index and the state of a replica; `None` if the broker has none.
async fn replica(broker: &BrokerServer, shard: ShardId) -> Option<(u64, ShardState)> {
    assert_ne!(shard, ROOT_SHARD);
    let call = async |body: Bytes| {
        let mut r = VarintReader::new(&body);
        r.u64()?;
        let body = &body[body.len() - r.remaining()..];
        match call_shard(broker, rpc::REPLICA_SNAPSHOT, shard, body).await {
            RpcResponse::Done(page) => anyhow::Ok(Some(page)),
            _ => Ok(None),
        }
    };
    let (applied, state) = read_replica_state(shard, call).await.unwrap()?;
    Some((applied, ShardState::read_snapshot(state).unwrap()))
}

/// The first bytes of a connection between nodes: magic "MPRT", two versions (u16), class (u8), node id of the caller.
const HELLO_BYTES: usize = 17;

async fn relay(broker: usize, isolated: watch::Sender<BTreeSet<usize>>) -> Relay {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let target = ReservedPort::new();
    let target_port = target.number;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(forward(stream, broker, target_port, isolated.subscribe()));
        }
    });
    Relay { address, target }
}

/// Forwards both directions until one side closes the connection or a broker is isolated.
async fn forward(mut caller: TcpStream, to: usize, target: u16, mut isolated: watch::Receiver<BTreeSet<usize>>) {
    let mut hello = [0; HELLO_BYTES];
    if caller.read_exact(&mut hello).await.is_err() {
        return;
    }
    let from = u64::from_le_bytes(hello[9..].try_into().expect("eight bytes"));
    let from = usize::try_from(from).ok().and_then(|node| node.checked_sub(1));
    let forwarding = async {
        let mut listener = TcpStream::connect(("127.0.0.1", target)).await?;
        listener.write_all(&hello).await?;
        copy_bidirectional(&mut caller, &mut listener).await
    };
    let is_isolated =
        |isolated: &BTreeSet<usize>| isolated.contains(&to) || from.is_some_and(|from| isolated.contains(&from));
    tokio::select! {
        biased;
        _ = isolated.wait_for(is_isolated) => {}
        _ = forwarding => {}
    }
}
