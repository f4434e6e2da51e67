//! TLS between brokers: who can connect to the internal port, and for which requests.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use milepost::broker::{BrokerServer, StartError};
use milepost_base::config::InternalTls;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::tls::internal_tls;
use milepost_cli::certificate::{self, CertificateCommand};
use milepost_cluster::metadata::{RegistrationRequest, RootEntry};
use milepost_raft::{
    CallError, Caller, GroupId, LogPosition, NodeIdentity, PeerClient, RaftConfig, RaftNode, Service, SnapshotStore,
    TransportTls,
};
use milepost_types::BrokerId;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::{
    TEST_TIMEOUT, TestCluster, config, shut_down_all, wait_for_metadata, wait_for_replicas, wait_until,
};

/// A CA, with certificates for a reader and for brokers 0 to 3.
pub struct Certificates(TempDir);

impl Certificates {
    pub fn new() -> Certificates {
        let temporary = tempfile::tempdir().unwrap();
        let dir = || temporary.path().to_owned();
        certificate::run(CertificateCommand::Ca { dir: dir() }).unwrap();
        certificate::run(CertificateCommand::Reader { dir: dir(), days: 1 }).unwrap();
        for id in (0..4).map(BrokerId) {
            certificate::run(CertificateCommand::Broker { dir: dir(), id, host: Vec::new(), days: 1 }).unwrap();
        }
        Certificates(temporary)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(format!("{name}.pem"))
    }

    /// Settings with the certificate of this name.
    fn settings(&self, name: &str) -> [(&'static str, PathBuf); 3] {
        [
            ("internal-tls-certificate", self.file(name)),
            ("internal-tls-key", self.file(&format!("{name}-key"))),
            ("internal-tls-ca", self.file("ca")),
        ]
    }

    pub fn flags(&self, mode: &str, name: &str) -> Vec<String> {
        let files = self.settings(name).map(|(name, file)| format!("--{name}={}", file.display()));
        [format!("--internal-tls={mode}")].into_iter().chain(files).collect()
    }

    /// The flags with which a command presents the reader's certificate.
    pub fn reader(&self) -> String {
        self.settings("reader")
            .map(|(name, file)| format!("-{}={}", &name["internal".len()..], file.display()))
            .join(" ")
    }

    pub fn tls(&self, name: &str) -> Option<TransportTls> {
        let [certificate, key, ca] = self.settings(name).map(|(_, file)| file);
        Some(internal_tls(InternalTls { is_required: true, certificate, key, ca }, None).unwrap())
    }

    async fn start(&self, cluster: &TestCluster, broker: usize, mode: &str) -> BrokerServer {
        self.start_with(cluster, broker, mode, &format!("broker-{broker}")).await.unwrap()
    }

    async fn start_with(
        &self,
        cluster: &TestCluster,
        broker: usize,
        mode: &str,
        certificate: &str,
    ) -> Result<BrokerServer, StartError> {
        let mut flags = cluster.flags(broker, &format!("z{broker}"), &[0]);
        flags.extend(self.flags(mode, certificate));
        let starting = BrokerServer::start(config(&cluster.data_dir(broker), &flags));
        timeout(TEST_TIMEOUT, starting).await.expect("the brokers do not reach each other")
    }

    async fn start_all(&self, cluster: &TestCluster, mode: &str) -> Vec<BrokerServer> {
        let mut brokers = Vec::new();
        for broker in 0..3 {
            brokers.push(self.start(cluster, broker, mode).await);
        }
        wait_for_metadata(&brokers[0], |view| view.brokers().filter(|b| b.alive).count() == 3).await;
        wait_for_replicas(&brokers).await;
        brokers
    }
}

fn client(broker: &BrokerServer, tls: Option<TransportTls>) -> PeerClient {
    PeerClient { cluster_id: broker.cluster().cluster_id().to_owned(), tls }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_without_a_certificate_can_do_nothing_and_readers_can_read() {
    let cluster = TestCluster::new(3);
    let certificates = Certificates::new();
    let brokers = certificates.start_all(&cluster, "require").await;
    let address = brokers[0].cluster().node().listen_addr().to_string();
    let strangers = [client(&brokers[0], None), client(&brokers[0], Certificates::new().tls("broker-1"))];
    let reader = client(&brokers[0], certificates.tls("reader"));
    for kind in 0..128 {
        for stranger in &strangers {
            let response = stranger.call(&address, kind, Bytes::new(), TEST_TIMEOUT).await;
            assert!(matches!(response, Err(CallError::Unreachable(_))), "kind {kind}: {response:?}");
        }
        let response = reader.call(&address, kind, Bytes::new(), TEST_TIMEOUT).await.unwrap();
        let response = RpcResponse::decode(response).unwrap();
        let reason =
            if rpc::min_level(kind).is_some() { "the caller may not send" } else { "does not support requests" };
        let is_rejected = matches!(&response, RpcResponse::Rejected(e) if e.contains(reason));
        let reads_state = [
            rpc::REPLICA_SNAPSHOT,
            rpc::BROKER_STATUS,
            rpc::TOPIC_STATUS,
            rpc::CONSOLE_HISTORY,
            rpc::SHARD_GROUPS,
            rpc::SHARD_LAG,
            rpc::SHARD_TOPICS,
            rpc::COST_REPORT,
            rpc::BROKER_SETTINGS,
            rpc::ARCHIVE_STATUS,
        ]
        .contains(&kind);
        assert_eq!(is_rejected, !reads_state, "kind {kind}: {response:?}");
    }
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_need_only_the_internal_port() {
    let cluster = TestCluster::new(3);
    let certificates = Certificates::new();
    let brokers = certificates.start_all(&cluster, "require").await;
    let run = async |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_milepost"));
        command.args(arguments);
        for (name, file) in certificates.settings("reader") {
            command.env(format!("MILEPOST_{}", name.replace('-', "_").to_uppercase()), file);
        }
        command.output().await.unwrap()
    };
    let bootstrap = format!("--bootstrap={}", brokers[0].address());
    let internal = format!("--internal={}", brokers[0].cluster().node().listen_addr());
    for address in [&bootstrap, &internal] {
        let output = run(&["cluster", "--json", address]).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(status["cluster"], brokers[0].cluster().cluster_id());
        assert!(status["brokers"].as_array().unwrap().iter().all(|broker| broker["answers"] == true), "{status}");
    }
    let flags = cluster.flags(0, "z0", &[]);
    let store = flags.iter().find(|flag| flag.starts_with("--store=")).unwrap();
    let audit = run(&["audit", &internal, store]).await;
    assert!(String::from_utf8_lossy(&audit.stdout).ends_with(" faults\n"), "{audit:?}");
    let health = run(&["health", &internal]).await;
    let text = String::from_utf8_lossy(&health.stdout);
    assert!(text.contains("zone") && !text.contains("were not checked"), "{health:?}");
    let drain = run(&["brokers", "drain", "1", &internal]).await;
    assert!(String::from_utf8_lossy(&drain.stderr).contains("with kafka-configs first"), "{drain:?}");
    shut_down_all(brokers).await;
}

/// For a node that only sends requests.
struct Unused;

impl Service for Unused {
    fn call(&self, _: Caller, _: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        unreachable!("no other node has its address")
    }
}

impl SnapshotStore for Unused {
    fn new_key(&self, _: GroupId, _: LogPosition) -> String {
        unreachable!("the node has no group")
    }

    fn put_part(&self, _: &str, _: u32, _: Bytes) -> BoxFuture<'_, io::Result<()>> {
        unreachable!("the node has no group")
    }

    fn get_part(&self, _: &str, _: u32) -> BoxFuture<'_, io::Result<Bytes>> {
        unreachable!("the node has no group")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_cannot_act_as_another_one() {
    let cluster = TestCluster::new(3);
    let certificates = Certificates::new();
    let brokers = certificates.start_all(&cluster, "require").await;
    let address = brokers[0].cluster().node().listen_addr().to_string();

    // With the broker id of another one.
    let registration = RegistrationRequest { broker: BrokerId(1), ..RegistrationRequest::default() };
    let join = rmp_serde::to_vec(&("directory", &registration)).unwrap();
    let register = RootEntry::RegisterBroker(registration).encode();
    let caller = client(&brokers[0], certificates.tls("broker-2"));
    for (kind, body) in [(rpc::JOIN, Bytes::from(join)), (rpc::PROPOSE_ROOT_ENTRY, register)] {
        let response = RpcResponse::decode(caller.call(&address, kind, body, TEST_TIMEOUT).await.unwrap());
        let reason = "the certificate of the caller is not that of broker 1";
        assert_eq!(response, Ok(RpcResponse::Rejected(reason.to_owned())));
    }

    // With its node id.
    let dir = tempfile::tempdir().unwrap();
    let mut raft_config = RaftConfig::new(([127, 0, 0, 1], 0).into(), dir.path());
    raft_config.tls = certificates.tls("broker-2");
    let identity = NodeIdentity { cluster_id: caller.cluster_id, node_id: brokers[1].cluster().node_id() };
    let node = RaftNode::start(raft_config, identity, Arc::new(Unused), Arc::new(Unused)).await.unwrap();
    let to = brokers[0].cluster().node_id();
    node.set_address(to, address);
    for kind in 0..128 {
        let response = node.call(to, kind, Bytes::new(), TEST_TIMEOUT).await;
        assert!(matches!(response, Err(CallError::Unreachable(_))), "kind {kind}: {response:?}");
    }
    node.shutdown().await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_does_not_start_with_the_certificate_of_another_one() {
    let cluster = TestCluster::new(1);
    let certificates = Certificates::new();
    for certificate in ["broker-1", "reader"] {
        let started = certificates.start_with(&cluster, 0, "require", certificate).await;
        assert!(matches!(started, Err(StartError::InternalTls(_))), "{:?}", started.err());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_changes_over_to_tls_in_two_rolling_restarts() {
    let cluster = TestCluster::new(3);
    let certificates = Certificates::new();
    let mut brokers = certificates.start_all(&cluster, "off").await;
    for mode in ["accept", "require"] {
        for restarted in 0..3 {
            let has_three_voters = async || brokers[0].cluster().root().voters().len() == 3;
            wait_until("three voters of the root shard", has_three_voters).await;
            brokers.remove(0).shut_down().await;
            brokers.push(certificates.start(&cluster, restarted, mode).await);
        }
    }
    wait_for_metadata(&brokers[0], |view| view.brokers().filter(|b| b.alive).count() == 3).await;
    shut_down_all(brokers).await;
}
