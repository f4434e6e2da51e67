//! Mutual TLS between brokers. The CA belongs to the cluster, and an alternative name in the certificate says who the
//! caller is: `milepost://broker/3` or `milepost://reader`.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use milepost_raft::{PeerIdentity, TlsConfigs, TransportTls};
use milepost_types::BrokerId;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};
use x509_parser::extensions::GeneralName;

use crate::config::InternalTls;
use crate::runtime::spawn_blocking;
use crate::tls::Peer;
use crate::tls::PeerVerifier;
use crate::tls::Truststore;
use crate::tls::expiry::ExpiryMonitor;
use crate::tls::identity;
use crate::tls::{CertificateExpiry, PemError, read_certificates, read_private_key, with_advice};

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The name of the internal port in [`CertificateExpiry`]. Those of listeners for clients are in upper case.
const LISTENER: &str = "internal";
const URI_SCHEME: &str = "milepost://";
const READER: &str = "reader";
const BROKER_PREFIX: &str = "broker/";

#[derive(Debug, thiserror::Error)]
pub enum InternalTlsError {
    #[error(transparent)]
    File(#[from] PemError),
    #[error("{path}: {reason}")]
    Unusable { path: PathBuf, reason: String },
}

/// The alternative name in the certificate of a broker, or of a reader if there is no broker id.
pub fn certificate_uri(broker: Option<BrokerId>) -> String {
    match broker {
        Some(id) => format!("{URI_SCHEME}{BROKER_PREFIX}{id}"),
        None => format!("{URI_SCHEME}{READER}"),
    }
}

/// Returns who a certificate was issued to.
fn identify(certificate: &CertificateDer<'_>) -> Option<PeerIdentity> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    names.iter().find_map(|name| {
        let GeneralName::URI(uri) = name else { return None };
        match uri.strip_prefix(URI_SCHEME)? {
            READER => Some(PeerIdentity::Reader),
            broker => broker.strip_prefix(BROKER_PREFIX)?.parse().ok().map(PeerIdentity::Member),
        }
    })
}

/// Reads the certificate for requests between brokers, and reads it again every 10 s as long as the result is in use.
///
/// # Errors
/// A file cannot be used, or the certificate does not belong to `broker`. Commands have no broker id.
pub fn internal_tls(files: InternalTls, broker: Option<BrokerId>) -> Result<TransportTls, InternalTlsError> {
    monitored_internal_tls(files, broker, &CertificateExpiry::default())
}

/// As [`internal_tls`]. `expiry` gets the time at which the certificate expires.
///
/// # Errors
/// As for [`internal_tls`].
pub fn monitored_internal_tls(
    files: InternalTls,
    broker: Option<BrokerId>,
    expiry: &CertificateExpiry,
) -> Result<TransportTls, InternalTlsError> {
    let (credentials, configs) = read(&files, broker)?;
    let is_required = files.is_required;
    let (renewal, configs) = watch::channel(configs);
    let monitor = expiry.monitor(LISTENER, &files.certificate);
    tokio::spawn(reload(files, broker, credentials, renewal, monitor));
    Ok(TransportTls { is_required, configs, identify })
}

async fn reload(
    files: InternalTls,
    broker: Option<BrokerId>,
    mut current: Credentials,
    configs: watch::Sender<TlsConfigs>,
    mut monitor: ExpiryMonitor,
) {
    loop {
        monitor.check(&current.chain);
        tokio::select! {
            () = configs.closed() => return,
            () = sleep(RELOAD_INTERVAL) => {}
        }
        let reading = files.clone();
        match spawn_blocking(move || read(&reading, broker)).await {
            Ok(Ok((credentials, _))) if credentials == current => {}
            Ok(Ok((credentials, latest))) => {
                info!(certificate = %files.certificate.display(), "renewed the certificate for other brokers");
                configs.send_replace(latest);
                current = credentials;
            }
            Ok(Err(error)) => warn!(%error, "the old certificate for other brokers stays in use"),
            Err(error) => warn!(%error, "reading the certificate for other brokers failed"),
        }
    }
}

/// The content of the files.
#[derive(PartialEq)]
struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    ca: Vec<CertificateDer<'static>>,
}

fn read(files: &InternalTls, broker: Option<BrokerId>) -> Result<(Credentials, TlsConfigs), InternalTlsError> {
    let credentials = Credentials {
        chain: read_certificates(&files.certificate)?,
        key: read_private_key(&files.key)?,
        ca: read_certificates(&files.ca)?,
    };
    let unusable = |path: &Path, reason: String| InternalTlsError::Unusable { path: path.to_owned(), reason };
    let identity = identify(&credentials.chain[0]);
    let expected = broker.map(|id| PeerIdentity::Member(id.0));
    if identity.is_none() || (expected.is_some() && identity != expected) {
        let uri = certificate_uri(broker);
        return Err(unusable(&files.certificate, format!("the certificate does not have the alternative name {uri}")));
    }
    let parsed = x509_parser::parse_x509_certificate(&credentials.chain[0]);
    if !parsed.is_ok_and(|(_, certificate)| certificate.validity().is_valid()) {
        return Err(unusable(&files.certificate, "the certificate has expired, or is not valid yet".to_owned()));
    }
    let trusted = Truststore::new(&credentials.ca).map_err(|e| unusable(&files.ca, e.to_string()))?;
    let configs = credentials.configs(&trusted).map_err(|e| unusable(&files.certificate, with_advice(&e)))?;
    Ok((credentials, configs))
}

impl Credentials {
    /// # Errors
    /// The own certificate is refused. Otherwise only the other brokers would notice that.
    fn verifier(&self, trusted: &Truststore) -> Result<PeerVerifier, rustls::Error> {
        static WARNING: Once = Once::new();
        let accepting_own = |trusted: Truststore| {
            let verifier = PeerVerifier::new(trusted).strict();
            verifier.verify(Peer::Client, &self.chain[0], &self.chain[1..], UnixTime::now()).map(|_| verifier)
        };
        accepting_own(trusted.clone()).or_else(|error| {
            // A cluster whose CA lacks the extensions of one must still start.
            let verifier = trusted.with_one_more_issuer().find_map(|wider| accepting_own(wider).ok()).ok_or(error)?;
            WARNING.call_once(|| warn!("internal_tls_ca: the issuer of this broker lacks CA:TRUE or keyCertSign"));
            Ok(verifier)
        })
    }

    fn configs(&self, trusted: &Truststore) -> Result<TlsConfigs, rustls::Error> {
        let provider = Arc::new(super::crypto_provider());
        let peers = Arc::new(self.verifier(trusted)?);
        let own = identity(&self.chain, &self.key)?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(peers.clone())
            .with_cert_resolver(own.clone());
        // A resumed session would not check the certificate again.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let brokers = Arc::new(BrokerVerifier(peers));
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(brokers)
            .with_client_cert_resolver(own);
        client.resumption = Resumption::disabled();
        Ok(TlsConfigs { server: Arc::new(server), client: Arc::new(client) })
    }
}

/// Accepts the certificates of brokers. Host names are not compared, since the CA signs nothing else.
#[derive(Debug)]
struct BrokerVerifier(Arc<PeerVerifier>);

impl ServerCertVerifier for BrokerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.0.verify(Peer::Server, certificate, intermediates, now)?;
        match identify(certificate) {
            Some(PeerIdentity::Member(_)) => Ok(ServerCertVerified::assertion()),
            _ => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};

    use super::*;

    #[test]
    fn a_certificate_of_another_ca_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let files = InternalTls { is_required: true, certificate: path("own"), key: path("key"), ca: path("ca") };
        let [ca, other] = [(); 2].map(|()| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
        });
        fs::write(&files.ca, ca.pem()).unwrap();
        let reads = |issuer: &CertifiedIssuer<'_, KeyPair>| {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.subject_alt_names.push(SanType::URI(certificate_uri(None).as_str().try_into().unwrap()));
            fs::write(&files.certificate, params.signed_by(&key, issuer).unwrap().pem()).unwrap();
            fs::write(&files.key, key.serialize_pem()).unwrap();
            fs::set_permissions(&files.key, Permissions::from_mode(0o600)).unwrap();
            read(&files, None).map(drop)
        };
        reads(&ca).unwrap();
        assert!(matches!(reads(&other), Err(InternalTlsError::Unusable { .. })));
    }

    #[test]
    fn a_certificate_identifies_a_broker_or_a_reader() {
        let identity = |uri: &str| {
            let mut params = CertificateParams::new(["host".to_owned()]).unwrap();
            params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
            identify(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        assert_eq!(identity(&certificate_uri(Some(BrokerId(3)))), Some(PeerIdentity::Member(3)));
        assert_eq!(identity(&certificate_uri(None)), Some(PeerIdentity::Reader));
        for uri in ["https://broker/3", "milepost://", "milepost://broker/", "milepost://broker/x", "milepost://admin"]
        {
            assert_eq!(identity(uri), None, "{uri}");
        }
    }
}
