//! TLS for clients: the configuration of a listener, which follows changes of the files.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use milepost_security::{Principal, PrincipalMapper};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedCipherSuite};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::config::{ClientCertificates, ListenerTlsConfig, TlsVersion};
use crate::runtime::spawn_blocking;
use crate::tls::PeerVerifier;
use crate::tls::Truststore;
use crate::tls::expiry::ExpiryMonitor;
use crate::tls::identity;
use crate::tls::listener_files::ListenerFiles;
use crate::tls::subject::format_subject;
use crate::tls::{CertificateExpiry, Keystore, with_advice};

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

pub(super) const KEYSTORE: &str = "ssl_keystore_location";
pub(super) const TRUSTSTORE: &str = "ssl_truststore_location";

/// A setting for TLS cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: {reason}")]
pub struct ListenerTlsError {
    pub setting: &'static str,
    pub reason: String,
}

pub(super) fn unusable(setting: &'static str, reason: impl Display) -> ListenerTlsError {
    ListenerTlsError { setting, reason: reason.to_string() }
}

/// TLS for the clients of a listener. New connections use the latest certificates.
#[derive(Debug)]
pub struct ListenerTls {
    configs: watch::Receiver<Arc<ServerConfig>>,
    principals: PrincipalMapper,
    first_certificate: Option<CertificateDer<'static>>,
}

impl ListenerTls {
    /// Reads the certificates, and reads them again every 10 s as long as the result is in use. `expiry` gets the time
    /// at which that of the listener expires.
    ///
    /// # Errors
    /// A setting or one of the files cannot be used.
    pub fn open(
        settings: ListenerTlsConfig,
        listener: &str,
        expiry: &CertificateExpiry,
    ) -> Result<ListenerTls, ListenerTlsError> {
        let principals = settings.principal_mapping_rules.parse::<PrincipalMapper>();
        let principals = principals.map_err(|reason| unusable("ssl_principal_mapping_rules", reason))?;
        let current = Credentials::decrypt(ListenerFiles::read(&settings)?)?;
        let (configs, latest) = watch::channel(Arc::new(current.server_config(&settings)?));
        let monitor = expiry.monitor(listener, &settings.keystore);
        let first_certificate = current.chain.first().cloned();
        tokio::spawn(CertificateReloader { settings, current, configs, monitor }.run());
        Ok(ListenerTls { configs: latest, principals, first_certificate })
    }

    /// A warning, unless the certificate has the advertised host. A proxy may show clients another one, so this is no error.
    pub fn check_host(&self, host: &str) -> Option<String> {
        let certificate = webpki::EndEntityCert::try_from(self.first_certificate.as_ref()?).ok()?;
        certificate.verify_is_valid_for_subject_name(&ServerName::try_from(host).ok()?).err()?;
        Some(format!(
            "{KEYSTORE}: the advertised host {host} is no alternative name of the certificate, so clients may refuse it"
        ))
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.configs.borrow().clone()
    }

    /// The principal of a client with this certificate.
    ///
    /// # Errors
    /// No rule of `ssl_principal_mapping_rules` applies to its subject.
    pub fn principal(&self, certificate: &CertificateDer<'_>) -> Result<Principal, String> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        let subject = format_subject(certificate.subject());
        let name = self.principals.name(&subject);
        name.map(Principal::user).ok_or_else(|| format!("no rule of ssl_principal_mapping_rules applies to {subject}"))
    }
}

/// Replaces the configuration of a listener when its files have changed.
struct CertificateReloader {
    settings: ListenerTlsConfig,
    current: Credentials,
    configs: watch::Sender<Arc<ServerConfig>>,
    monitor: ExpiryMonitor,
}

impl CertificateReloader {
    async fn run(mut self) {
        let file = self.settings.keystore.display().to_string();
        loop {
            self.monitor.check(&self.current.chain);
            tokio::select! {
                () = self.configs.closed() => return,
                () = sleep(RELOAD_INTERVAL) => {}
            }
            match self.reload().await {
                Ok(false) => {}
                Ok(true) => info!(file, "new connections of clients use the renewed certificates"),
                Err(error) => warn!(%error, "the old certificates for clients stay in use"),
            }
        }
    }

    /// Returns false if nothing has changed.
    async fn reload(&mut self) -> Result<bool, ListenerTlsError> {
        let settings = self.settings.clone();
        let files = spawn_blocking(move || ListenerFiles::read(&settings)).await;
        let files = files.map_err(|error| unusable(KEYSTORE, error))??;
        if files == self.current.files {
            return Ok(false);
        }
        let latest = spawn_blocking(move || Credentials::decrypt(files)).await;
        self.replace(latest.map_err(|error| unusable(KEYSTORE, error))??)?;
        Ok(true)
    }

    fn replace(&mut self, latest: Credentials) -> Result<(), ListenerTlsError> {
        let config = latest.server_config(&self.settings)?;
        check_names(&self.current.certificate()?, &latest.certificate()?, &self.settings)?;
        self.configs.send_replace(Arc::new(config));
        self.current = latest;
        Ok(())
    }
}

/// A wrong file would lock out the clients that check these names.
fn check_names(
    old: &X509Certificate<'_>,
    new: &X509Certificate<'_>,
    settings: &ListenerTlsConfig,
) -> Result<(), ListenerTlsError> {
    let [old_subject, new_subject] = [old, new].map(|certificate| format_subject(certificate.subject()));
    if !settings.allow_dn_changes && !new_subject.eq_ignore_ascii_case(&old_subject) {
        let reason = format!("the subject has changed to {new_subject}, which ssl_allow_dn_changes would allow");
        return Err(unusable(KEYSTORE, reason));
    }
    let new_names = alternative_names(new);
    match alternative_names(old).iter().find(|name| !new_names.contains(name)) {
        Some(name) if !settings.allow_san_changes => {
            let reason = format!("the alternative name {name} is missing, which ssl_allow_san_changes would allow");
            Err(unusable(KEYSTORE, reason))
        }
        _ => Ok(()),
    }
}

fn alternative_names<'c, 'a>(certificate: &'c X509Certificate<'a>) -> &'c [GeneralName<'a>] {
    match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        _ => &[],
    }
}

/// The content of the files.
struct Credentials {
    files: ListenerFiles,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// Empty if clients do not need a certificate.
    client_cas: Vec<CertificateDer<'static>>,
}

impl Credentials {
    fn decrypt(files: ListenerFiles) -> Result<Credentials, ListenerTlsError> {
        let (chain, key) = files.keystore.identity().map_err(|error| unusable(KEYSTORE, error))?;
        let client_cas = files.truststore.as_ref().map(Keystore::trusted).transpose();
        let client_cas = client_cas.map_err(|error| unusable(TRUSTSTORE, error))?.unwrap_or_default();
        Ok(Credentials { files, chain, key, client_cas })
    }

    fn certificate(&self) -> Result<X509Certificate<'_>, ListenerTlsError> {
        let parsed = x509_parser::parse_x509_certificate(&self.chain[0]);
        parsed.map(|(_, certificate)| certificate).map_err(|error| unusable(KEYSTORE, error))
    }

    fn server_config(&self, settings: &ListenerTlsConfig) -> Result<ServerConfig, ListenerTlsError> {
        if !self.certificate()?.validity().is_valid() {
            return Err(unusable(KEYSTORE, "the certificate has expired, or is not valid yet"));
        }
        let cipher_suites = settings.cipher_suites.as_deref().map(find_cipher_suites).transpose()?;
        let provider = super::crypto_provider();
        let cipher_suites = cipher_suites.unwrap_or_else(|| provider.cipher_suites.clone());
        let provider = Arc::new(CryptoProvider { cipher_suites, ..provider });
        let versions = settings.versions.iter().map(|version| match version {
            TlsVersion::V12 => &TLS12,
            TlsVersion::V13 => &TLS13,
        });
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions.collect::<Vec<_>>())
            .map_err(|error| unusable("ssl_enabled_protocols", error))?;
        let config = match &settings.client_certificates {
            Some(clients) => config.with_client_cert_verifier(self.client_verifier(clients)?),
            None => config.with_no_client_auth(),
        };
        let own = identity(&self.chain, &self.key).map_err(|error| unusable(KEYSTORE, with_advice(&error)))?;
        let mut config = config.with_cert_resolver(own);
        if settings.client_certificates.is_some() {
            // A resumed session would not check the certificate again.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(config)
    }

    fn client_verifier(&self, clients: &ClientCertificates) -> Result<Arc<dyn ClientCertVerifier>, ListenerTlsError> {
        let trusted = Truststore::new(&self.client_cas).map_err(|error| unusable(TRUSTSTORE, error))?;
        let verifier = PeerVerifier::new(trusted);
        Ok(Arc::new(if clients.are_required { verifier } else { verifier.optional() }))
    }
}

/// Finds cipher suites by their official names, which Kafka uses too.
fn find_cipher_suites(names: &[String]) -> Result<Vec<SupportedCipherSuite>, ListenerTlsError> {
    let official_name = |suite: &SupportedCipherSuite| {
        let name = suite.suite().as_str().unwrap_or_default();
        name.replace("TLS13_", "TLS_")
    };
    let find = |name: &String| {
        let found = ring::ALL_CIPHER_SUITES.iter().copied().find(|suite| official_name(suite) == *name);
        found.ok_or_else(|| {
            let supported: Vec<String> = ring::ALL_CIPHER_SUITES.iter().map(official_name).collect();
            unusable("ssl_cipher_suites", format!("{name} is not one of {}", supported.join(", ")))
        })
    };
    names.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
    use tempfile::TempDir;

    use super::*;
    use crate::config::PasswordFiles;
    use crate::tls::fixtures;

    fn params(host: &str) -> CertificateParams {
        CertificateParams::new([host.to_owned()]).unwrap()
    }

    /// Writes a keystore with this certificate. Its key belongs to another one if `is_matching` is false.
    fn write_keystore(path: &Path, params: &CertificateParams, is_matching: bool) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let key = if is_matching { key } else { KeyPair::generate().unwrap() };
        fs::write(path, certificate.pem() + &key.serialize_pem()).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    }

    fn settings(dir: &TempDir) -> ListenerTlsConfig {
        ListenerTlsConfig {
            password_files: PasswordFiles::default(),
            keystore: dir.path().join("broker.pem"),
            client_certificates: None,
            versions: vec![TlsVersion::V12, TlsVersion::V13],
            cipher_suites: None,
            principal_mapping_rules: "DEFAULT".to_owned(),
            allow_dn_changes: false,
            allow_san_changes: false,
        }
    }

    fn open(settings: &ListenerTlsConfig) -> Result<ListenerTls, ListenerTlsError> {
        ListenerTls::open(settings.clone(), "SSL", &CertificateExpiry::default())
    }

    #[tokio::test]
    async fn unusable_settings_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir);
        let rejected = |settings: &ListenerTlsConfig| open(settings).unwrap_err().setting;
        assert_eq!(rejected(&settings), KEYSTORE);
        write_keystore(&settings.keystore, &params("a"), false);
        assert_eq!(rejected(&settings), KEYSTORE);
        let mut expired = params("a");
        expired.not_after = date_time_ymd(2000, 1, 1);
        write_keystore(&settings.keystore, &expired, true);
        assert_eq!(rejected(&settings), KEYSTORE);

        write_keystore(&settings.keystore, &params("a"), true);
        assert!(open(&settings).is_ok());
        let suites = |names: &[&str]| ListenerTlsConfig {
            cipher_suites: Some(names.iter().map(|&name| name.to_owned()).collect()),
            ..settings.clone()
        };
        let supported = ["TLS_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"];
        assert!(open(&suites(&supported)).is_ok());
        assert_eq!(rejected(&suites(&["TLS_RSA_WITH_AES_128_CBC_SHA"])), "ssl_cipher_suites");
        let rules = ListenerTlsConfig { principal_mapping_rules: "RULE".to_owned(), ..settings.clone() };
        assert_eq!(rejected(&rules), "ssl_principal_mapping_rules");
        let clients = ClientCertificates { truststore: dir.path().join("missing.pem"), are_required: true };
        assert_eq!(rejected(&ListenerTlsConfig { client_certificates: Some(clients), ..settings }), TRUSTSTORE);
    }

    #[test]
    fn a_renewed_certificate_is_used_if_it_has_the_same_names() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir);
        write_keystore(&settings.keystore, &params("a"), true);
        let read = || Credentials::decrypt(ListenerFiles::read(&settings).unwrap()).unwrap();
        let current = read();
        let (configs, mut latest) = watch::channel(Arc::new(current.server_config(&settings).unwrap()));
        let monitor = CertificateExpiry::default().monitor("SSL", &settings.keystore);
        let mut reloader = CertificateReloader { settings: settings.clone(), current, configs, monitor };
        let mut reload = |params: &CertificateParams, is_matching| {
            write_keystore(&settings.keystore, params, is_matching);
            let replaced = reloader.replace(read());
            assert_eq!(latest.has_changed().unwrap(), replaced.is_ok());
            latest.mark_unchanged();
            replaced.is_ok()
        };
        assert!(reload(&params("a"), true));
        assert!(!reload(&params("a"), false), "wrong key");
        assert!(!reload(&params("b"), true), "without the alternative name");
        let mut other_subject = params("a");
        other_subject.distinguished_name.push(DnType::CommonName, "other");
        assert!(!reload(&other_subject, true));
        assert!(reload(&CertificateParams::new(["a".to_owned(), "b".to_owned()]).unwrap(), true));
    }

    #[tokio::test(start_paused = true)]
    async fn files_are_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir);
        write_keystore(&settings.keystore, &params("a"), true);
        let expiry = CertificateExpiry::default();
        let mut tls = ListenerTls::open(settings.clone(), "SSL", &expiry).unwrap();
        let mut renewed = params("a");
        renewed.not_after = date_time_ymd(2050, 1, 1);
        write_keystore(&settings.keystore, &renewed, true);
        tls.configs.changed().await.unwrap();
        assert_eq!(expiry.periods()["SSL"].end, renewed.not_after.unix_timestamp());
    }

    #[tokio::test(start_paused = true)]
    async fn a_keystore_with_a_new_password_is_used_when_both_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir);
        let password = tempfile::NamedTempFile::new().unwrap();
        fs::write(&password, fixtures::KEY).unwrap();
        fs::write(&settings.keystore, fixtures::bytes("pkcs8.pem")).unwrap();
        let password_files = PasswordFiles { keystore: Some(password.path().into()), ..PasswordFiles::default() };
        let mut tls = ListenerTls::open(
            ListenerTlsConfig { password_files, ..settings.clone() },
            "SSL",
            &CertificateExpiry::default(),
        )
        .unwrap();
        let mut is_renewed =
            async || tokio::time::timeout(5 * RELOAD_INTERVAL / 2, tls.configs.changed()).await.is_ok();
        fs::write(&settings.keystore, fixtures::bytes("openssl.p12")).unwrap();
        assert!(!is_renewed().await);
        fs::write(&password, fixtures::STORE).unwrap();
        assert!(is_renewed().await);
        assert!(!is_renewed().await, "nothing has changed");
    }
}
