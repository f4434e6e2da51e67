//! Clients that connect with TLS.

use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse, ProduceResponse};
use milepost::broker::BrokerServer;
use milepost_wire::batch::build::BatchOptions;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::metrics::read_gauge;
use crate::quotas::limit_of;
use crate::support::{ReservedPort, TestClient, TestTopic, batches, config, record_batch, wait_until};

/// A CA that signs the certificates of the broker and its clients. Its directory has the files of the broker.
struct Certificates {
    ca: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Certificates {
    fn new() -> Certificates {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let certificates = Certificates { ca, dir: tempfile::tempdir().unwrap() };
        fs::write(certificates.dir.path().join("ca.pem"), certificates.ca.pem()).unwrap();
        certificates.renew();
        certificates
    }

    /// Writes a new certificate and key for the broker.
    fn renew(&self) {
        let (certificate, key) = self.issue("broker");
        let path = self.dir.path().join("broker.pem");
        fs::write(&path, certificate.pem() + &key.serialize_pem()).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    }

    fn issue(&self, name: &str) -> (rcgen::Certificate, KeyPair) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.ca).unwrap(), key)
    }

    /// Starts a broker with TLS for clients.
    async fn start_broker(&self, flags: &[&str]) -> BrokerServer {
        let file = |name: &str| self.dir.path().join(name).display().to_string();
        let tls = [
            "--listeners=SSL://127.0.0.1:0".to_owned(),
            format!("--ssl-keystore-location={}", file("broker.pem")),
            format!("--ssl-truststore-location={}", file("ca.pem")),
        ];
        let flags: Vec<String> = tls.into_iter().chain(flags.iter().map(|&flag| flag.to_owned())).collect();
        BrokerServer::start(config(&self.dir.path().join("data"), &flags)).await.unwrap()
    }

    /// Connects with a certificate of this name, or without one.
    async fn connect(&self, broker: &BrokerServer, name: Option<&str>) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.der().clone()).unwrap();
        #[expect(deprecated, reason = "the provider of the broker")]
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match name.map(|name| self.issue(name)) {
            Some((certificate, key)) => config.with_client_auth_cert(vec![certificate.into()], key.into()).unwrap(),
            None => config.with_no_client_auth(),
        };
        let socket = TcpStream::connect(broker.address()).await?;
        TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("127.0.0.1").unwrap(), socket).await
    }

    async fn client(&self, broker: &BrokerServer, name: &str) -> TestClient {
        TestClient::with_connection(self.connect(broker, Some(name)).await.unwrap(), "test")
    }

    /// The certificate that the broker shows to a new client.
    async fn shown_by(&self, broker: &BrokerServer) -> CertificateDer<'static> {
        let connection = self.connect(broker, None).await.unwrap();
        connection.get_ref().1.peer_certificates().unwrap()[0].clone()
    }
}

async fn visible_topics(client: &mut TestClient) -> usize {
    let request = MetadataRequest::default().with_topics(None);
    let response: MetadataResponse = client.request(ApiKey::Metadata, 12, &request).await;
    response.topics.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_authenticate_with_their_certificates() {
    let certificates = Certificates::new();
    let flags = ["--ssl-client-auth=required", "--authorizer=acl", "--super-users=User:CN=alice"];
    let broker = certificates.start_broker(&flags).await;
    let mut alice = certificates.client(&broker, "alice").await;
    let topic = TestTopic::create(&mut alice, 1, &[]).await;
    // Larger than the buffers of TLS.
    assert_eq!(topic.produce_records(&mut alice, 10_000).await.error_code, 0);
    let fetched = topic.fetch_partition(&mut alice, 12, 0, 10 << 20).await;
    assert_eq!(batches(&fetched).iter().map(|(_, _, records)| records).sum::<i32>(), 10_000);
    let mut bob = certificates.client(&broker, "bob").await;
    assert_eq!((visible_topics(&mut alice).await, visible_topics(&mut bob).await), (1, 0));

    let refused = match certificates.connect(&broker, None).await {
        Ok(mut connection) => connection.read_u8().await.map(drop),
        Err(error) => Err(error),
    };
    assert!(refused.is_err(), "a certificate is required");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_apply_to_principals() {
    let certificates = Certificates::new();
    let broker = certificates.start_broker(&["--ssl-client-auth=required"]).await;
    let mut alice = certificates.client(&broker, "alice").await;
    let mut bob = certificates.client(&broker, "bob").await;
    let topic = TestTopic::create(&mut bob, 1, &[]).await;
    limit_of(&mut bob, "user", Some("CN=alice"), "producer_byte_rate", Some(1.0)).await;
    let request = topic.produce_request(9, -1, &[record_batch(20, &BatchOptions::default())]);
    for (client, is_throttled) in [(&mut alice, true), (&mut bob, false)] {
        let produced: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
        assert_eq!(produced.throttle_time_ms > 0, is_throttled);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_without_tls_are_disconnected() {
    let certificates = Certificates::new();
    let broker = certificates.start_broker(&[]).await;
    let mut client = TcpStream::connect(broker.address()).await.unwrap();
    client.write_all(b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\xff\xff").await.unwrap();
    // Ends when the broker closes the connection.
    let _ = client.read_to_end(&mut Vec::new()).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_certificate_is_used_without_a_restart() {
    let certificates = Certificates::new();
    let broker = certificates.start_broker(&[]).await;
    let mut client = certificates.client(&broker, "alice").await;
    let old = certificates.shown_by(&broker).await;
    certificates.renew();
    wait_until("the renewed certificate", async || certificates.shown_by(&broker).await != old).await;
    assert_eq!(visible_topics(&mut client).await, 0, "open connections stay");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_metric_contains_the_time_at_which_a_certificate_expires() {
    let certificates = Certificates::new();
    let port = ReservedPort::new();
    let address = SocketAddr::from(([127, 0, 0, 1], port.number));
    let broker = certificates.start_broker(&[&format!("--metrics-listen={address}")]).await;
    let expires = read_gauge(address, "milepost_certificate_not_after_seconds{listener=\"SSL\"}").await;
    assert_eq!(expires, date_time_ymd(4096, 1, 1).unix_timestamp() as f64);
    broker.shut_down().await;
}
