//! Connections with certificates.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;

use super::transport_test::response_until_closed;
use super::*;
use crate::testing::{MemoryStore, TEST_TIMEOUT};
use crate::{CallError, Caller, NodeId, NodeIdentity, PeerIdentity, RaftNode, Service};

struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl TestCa {
    fn new() -> TestCa {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).expect("signed");
        TestCa { issuer: Issuer::new(params, key), certificate: certificate.into() }
    }

    /// Configurations with a new certificate for this name.
    fn issue(&self, name: &str) -> TlsConfigs {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(["127.0.0.1".to_owned(), name.to_owned()]).expect("valid names");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let chain: Vec<CertificateDer<'static>> = vec![certificate.into()];
        let key = PrivateKeyDer::from(key);
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).expect("a CA");
        let roots = Arc::new(roots);
        #[expect(deprecated, reason = "the provider of the broker")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .expect("supported")
            .with_client_cert_verifier(verifier.expect("a CA"))
            .with_single_cert(chain.clone(), key.clone_key());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("supported")
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key);
        TlsConfigs { server: Arc::new(server.expect("its key")), client: Arc::new(client.expect("its key")) }
    }

    fn tls(&self, name: &str, is_required: bool) -> Option<TransportTls> {
        Some(TransportTls { is_required, configs: watch::channel(self.issue(name)).1, identify })
    }
}

/// Certificates have the name `reader`, or `member-` with a number from 1 to 9.
fn identify(certificate: &CertificateDer<'_>) -> Option<PeerIdentity> {
    let contains = |name: &str| certificate.windows(name.len()).any(|window| window == name.as_bytes());
    if contains("reader") {
        return Some(PeerIdentity::Reader);
    }
    (1..=9).find(|number| contains(&format!("member-{number}"))).map(PeerIdentity::Member)
}

/// Responds with the identity of the caller.
struct WhoCalls {
    /// The member that node 1 belongs to.
    owner: AtomicI32,
}

impl WhoCalls {
    fn new() -> Arc<WhoCalls> {
        Arc::new(WhoCalls { owner: AtomicI32::new(1) })
    }
}

impl Service for WhoCalls {
    fn call(&self, caller: Caller, _: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move { format!("{:?}", caller.identity).into() })
    }

    fn accepts(&self, caller: Caller) -> bool {
        let owner = PeerIdentity::Member(self.owner.load(Ordering::Relaxed));
        caller.node != NodeId(1) || [owner, PeerIdentity::Unverified].contains(&caller.identity)
    }
}

async fn start(id: u64, data_dir: &Path, tls: Option<TransportTls>, service: Arc<WhoCalls>) -> RaftNode {
    let mut config = RaftConfig::new(([127, 0, 0, 1], 0).into(), data_dir.join(id.to_string()));
    config.tls = tls;
    let identity = NodeIdentity { cluster_id: "test".into(), node_id: NodeId(id) };
    RaftNode::start(config, identity, Arc::new(MemoryStore::default()), service).await.expect("started")
}

async fn call(from: &RaftNode, to: &RaftNode, body: Bytes) -> Result<Bytes, CallError> {
    let node = to.identity().node_id;
    from.set_address(node, to.listen_addr().to_string());
    from.call(node, 5, body, TEST_TIMEOUT).await
}

fn client(tls: Option<TransportTls>) -> PeerClient {
    PeerClient { cluster_id: "test".into(), tls }
}

#[tokio::test]
async fn nodes_identify_each_other_by_their_certificates() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let one = start(1, dir.path(), ca.tls("member-1", true), WhoCalls::new()).await;
    let two = start(2, dir.path(), ca.tls("member-2", true), WhoCalls::new()).await;
    let large = Bytes::from(vec![7; 3 << 20]);
    assert_eq!(call(&one, &two, large).await, Ok("Member(1)".into()));
    assert_eq!(call(&two, &one, Bytes::new()).await, Ok("Member(2)".into()));
    let address = one.listen_addr().to_string();
    let reader = client(ca.tls("reader", true));
    assert_eq!(reader.call(&address, 5, Bytes::new(), TEST_TIMEOUT).await, Ok("Reader".into()));
}

#[tokio::test]
async fn callers_without_a_certificate_of_the_ca_are_rejected_and_learn_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let one = start(1, dir.path(), ca.tls("member-1", true), WhoCalls::new()).await;
    let address = one.listen_addr().to_string();
    for tls in [None, TestCa::new().tls("member-2", true), ca.tls("unknown", true)] {
        let rejected = client(tls).call(&address, 5, Bytes::new(), TEST_TIMEOUT).await;
        assert!(matches!(rejected, Err(CallError::Unreachable(_))), "{rejected:?}");
    }
    let mut request = b"MPRT\x05\x00\x05\x00\x01".to_vec();
    request.extend_from_slice(&[0; 16]);
    request.extend_from_slice(b"\x04test");
    let response = response_until_closed(one.listen_addr(), &request).await;
    assert!(!response.starts_with(b"MPRT"), "{response:?}");
}

#[tokio::test]
async fn a_node_id_can_only_be_used_with_the_certificate_of_its_owner() {
    let dir = tempfile::tempdir().expect("a directory");
    let other_dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let service = WhoCalls::new();
    let one = start(1, dir.path(), ca.tls("member-1", true), WhoCalls::new()).await;
    let two = start(2, dir.path(), ca.tls("member-2", true), service.clone()).await;
    let other = start(1, other_dir.path(), ca.tls("member-3", true), WhoCalls::new()).await;
    let reader = start(4, dir.path(), ca.tls("reader", true), WhoCalls::new()).await;
    for (node, id) in [(&other, 1), (&reader, 4)] {
        let rejected = call(node, &two, Bytes::new()).await;
        let reason = format!("rejected: the certificate is not that of node {id}");
        assert!(matches!(&rejected, Err(CallError::Unreachable(e)) if e.ends_with(&reason)), "{rejected:?}");
    }
    assert_eq!(call(&one, &two, Bytes::new()).await, Ok("Member(1)".into()));
    // The connection is open.
    service.owner.store(3, Ordering::Relaxed);
    let rejected = call(&one, &two, Bytes::new()).await;
    assert!(rejected.is_err(), "{rejected:?}");
}

#[tokio::test]
async fn nodes_connect_without_tls_only_if_it_is_not_required() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let plain = start(1, dir.path(), None, WhoCalls::new()).await;
    let both = start(2, dir.path(), ca.tls("member-2", false), WhoCalls::new()).await;
    let strict = start(3, dir.path(), ca.tls("member-3", true), WhoCalls::new()).await;
    for (from, to, identity) in [
        (&plain, &both, "Unverified"),
        (&both, &plain, "Unverified"),
        (&strict, &both, "Member(3)"),
        (&both, &strict, "Member(2)"),
    ] {
        assert_eq!(call(from, to, Bytes::new()).await, Ok(identity.into()));
    }
    assert!(call(&plain, &strict, Bytes::new()).await.is_err());
    assert!(call(&strict, &plain, Bytes::new()).await.is_err());
}

#[tokio::test]
async fn only_callers_with_a_certificate_can_ask_for_the_cluster_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let one = start(1, dir.path(), ca.tls("member-1", false), WhoCalls::new()).await;
    let address = one.listen_addr().to_string();
    let discover = async |ca: &TestCa| {
        let tls = ca.tls("reader", false).expect("a certificate");
        PeerClient::discover(&address, tls, TEST_TIMEOUT).await
    };
    let reader = discover(&ca).await.expect("accepted");
    assert_eq!(reader.cluster_id, "test");
    assert_eq!(reader.call(&address, 5, Bytes::new(), TEST_TIMEOUT).await, Ok("Reader".into()));
    assert!(discover(&TestCa::new()).await.is_err());
    let without_certificate = PeerClient { cluster_id: handshake::ANY_CLUSTER.into(), tls: None };
    assert_eq!(without_certificate.is_same_cluster(&address, TEST_TIMEOUT).await, Ok(false));
}

#[tokio::test]
async fn new_connections_use_the_renewed_certificate() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let one = start(1, dir.path(), ca.tls("member-1", true), WhoCalls::new()).await;
    let address = one.listen_addr().to_string();
    let (renewal, configs) = watch::channel(ca.issue("member-2"));
    let client = client(Some(TransportTls { is_required: true, configs, identify }));
    for identity in ["Member(2)", "Member(3)"] {
        assert_eq!(client.call(&address, 5, Bytes::new(), TEST_TIMEOUT).await, Ok(identity.into()));
        renewal.send_replace(ca.issue("member-3"));
    }
}
