//! TLS in a cluster: its certificates, the settings of its brokers, and the configurations of clients and S3 server.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use milepost_base::tls::{read_certificates, read_private_key};
use rcgen::{CertificateParams, KeyPair};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The connections that use TLS.
#[derive(Clone, Copy)]
pub struct TlsPlan {
    /// From clients to brokers.
    pub clients: bool,
    /// Between brokers, with certificates on both sides.
    pub brokers: bool,
    /// From brokers to the S3 server.
    pub store: bool,
}

impl TlsPlan {
    pub const NONE: TlsPlan = TlsPlan { clients: false, brokers: false, store: false };
}

/// The certificates of a cluster.
pub struct ClusterTls {
    plan: TlsPlan,
    /// Key and certificate that brokers show to clients, and the S3 server to brokers.
    keystore: PathBuf,
    /// Directory with the certificates for connections between brokers.
    internal: PathBuf,
}

impl ClusterTls {
    /// Creates those files in `dir` that the plan requires. Broker ids begin with 1.
    pub fn create(plan: TlsPlan, binary: &str, brokers: usize, dir: &Path) -> Result<ClusterTls> {
        let tls = ClusterTls { plan, keystore: dir.join("keystore.pem"), internal: dir.join("internal") };
        if plan.clients || plan.store {
            create_keystore(&tls.keystore)?;
        }
        if plan.brokers {
            create_certificate(binary, "ca", &tls.internal, &[])?;
            for id in 1..=brokers {
                create_certificate(binary, "broker", &tls.internal, &["--id", &id.to_string()])?;
            }
        }
        Ok(tls)
    }

    /// Adds the listener for clients and all settings for TLS to the command of a broker.
    pub fn configure_broker(&self, command: &mut Command, id: usize, address: &str) {
        if self.plan.clients {
            command.args(["--listeners", &format!("SSL://{address}")]);
            command.arg("--ssl-keystore-location").arg(&self.keystore);
        } else {
            command.args(["--listen", address]);
        }
        if self.plan.brokers {
            command.args(["--internal-tls", "require"]);
            command.arg("--internal-tls-ca").arg(self.internal.join("ca.pem"));
            command.arg("--internal-tls-certificate").arg(self.internal.join(format!("broker-{id}.pem")));
            command.arg("--internal-tls-key").arg(self.internal.join(format!("broker-{id}-key.pem")));
        }
        if self.plan.store {
            command.env("SSL_CERT_FILE", &self.keystore);
        }
    }

    /// For clients. `None` if they connect without TLS.
    pub fn connector(&self) -> Result<Option<TlsConnector>> {
        if !self.plan.clients {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        for certificate in read_certificates(&self.keystore)? {
            roots.add(certificate)?;
        }
        #[expect(deprecated, reason = "the provider of the broker")]
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Some(TlsConnector::from(Arc::new(config))))
    }

    /// Key and certificate of the S3 server. `None` if it uses HTTP.
    pub fn store_keystore(&self) -> Option<&Path> {
        self.plan.store.then_some(self.keystore.as_path())
    }
}

/// For the S3 server.
pub fn acceptor(keystore: &Path) -> Result<TlsAcceptor> {
    #[expect(deprecated, reason = "the provider of the broker")]
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(read_certificates(keystore)?, read_private_key(keystore)?)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Creates a key, and a certificate that it signs itself.
fn create_keystore(path: &Path) -> Result<()> {
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.self_signed(&key)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all((certificate.pem() + &key.serialize_pem()).as_bytes())?;
    Ok(())
}

/// Runs `milepost certificate`.
fn create_certificate(binary: &str, kind: &str, dir: &Path, options: &[&str]) -> Result<()> {
    let mut command = Command::new(binary);
    command.args(["certificate", kind]).arg(dir).args(options).stdout(Stdio::null());
    let status = command.status().context("starting the broker binary")?;
    ensure!(status.success(), "`milepost certificate {kind}` failed");
    Ok(())
}
