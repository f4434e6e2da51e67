//! `milepost certificate`: certificates for TLS between brokers, for clusters without a tool that issues them.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use milepost_base::runtime::now;
use milepost_base::tls::certificate_uri;
use milepost_types::{BrokerId, input};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Create a CA, which signs the other certificates. Needed once per cluster
    Ca {
        /// Directory for the files
        dir: PathBuf,
    },
    /// Create a certificate for a broker
    Broker {
        /// Directory with the files of the CA
        dir: PathBuf,
        /// Id of the broker
        #[arg(long)]
        id: BrokerId,
        /// Host names and addresses of the broker, separated by commas. Brokers do not check them, other programs may
        #[arg(long, value_delimiter = ',')]
        host: Vec<String>,
        /// Days until the certificate expires
        #[arg(long, default_value_t = CERTIFICATE_DAYS)]
        days: u16,
    },
    /// Create a certificate for audit, and for reports over the internal port
    Reader {
        /// Directory with the files of the CA
        dir: PathBuf,
        /// Days until the certificate expires
        #[arg(long, default_value_t = CERTIFICATE_DAYS)]
        days: u16,
    },
}

const CERTIFICATE_DAYS: u16 = 30;

const CA: &str = "ca";
const CA_DAYS: u16 = 3650;
const DAY: Duration = Duration::from_secs(86_400);
/// Certificates are valid this long before they are created, for machines with slow clocks.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(3600);

/// Runs `milepost certificate`. Certificate and key are written to `NAME.pem` and `NAME-key.pem`. The name is `ca`,
/// `reader`, or `broker-` with the id.
pub fn run(command: CertificateCommand) -> anyhow::Result<()> {
    match command {
        CertificateCommand::Ca { dir } => create_ca(&dir),
        CertificateCommand::Broker { dir, id, host, days } => issue(&dir, Some(id), host, days),
        CertificateCommand::Reader { dir, days } => issue(&dir, None, Vec::new(), days),
    }
}

/// Fails if there is a CA already, because no certificate would be valid with a new one.
fn create_ca(dir: &Path) -> anyhow::Result<()> {
    create_dir(dir)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let files = write(dir, CA, &ca_params()?.self_signed(&key)?.pem(), &key)?;
    print_created(&files);
    Ok(())
}

fn issue(dir: &Path, broker: Option<BrokerId>, hosts: Vec<String>, days: u16) -> anyhow::Result<()> {
    let ca_path = dir.join(format!("{CA}-key.pem"));
    let ca_key = input::read_text(&ca_path)
        .with_context(|| format!("{}: create a CA with `milepost certificate ca`", ca_path.display()))?;
    let ca = Issuer::new(ca_params()?, KeyPair::from_pem(&ca_key).with_context(|| ca_path.display().to_string())?);
    print_created(&sign(&ca, dir, broker, hosts, days)?);
    Ok(())
}

/// Replaces the certificates of a CA, the broker and a reader. The key of the CA is not stored, so there are no others.
pub fn create_for_single_broker(dir: &Path, broker: BrokerId) -> anyhow::Result<()> {
    create_dir(dir)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let ca_path = dir.join(format!("{CA}.pem"));
    let _ = fs::remove_file(&ca_path);
    write_private(&ca_path, &ca_params()?.self_signed(&key)?.pem())?;
    let ca = Issuer::new(ca_params()?, key);
    // The broker is last: if its certificate is valid, all files are complete.
    sign(&ca, dir, None, Vec::new(), CA_DAYS)?;
    sign(&ca, dir, Some(broker), Vec::new(), CA_DAYS).map(drop)
}

/// Creates a certificate for a broker, or for readers if there is no broker id. Replaces the previous one.
fn sign(
    ca: &Issuer<'_, KeyPair>,
    dir: &Path,
    broker: Option<BrokerId>,
    hosts: Vec<String>,
    days: u16,
) -> anyhow::Result<[PathBuf; 2]> {
    let name = broker.map_or("reader".to_owned(), |id| format!("broker-{id}"));
    let mut params = params(&name, hosts, days)?;
    params.subject_alt_names.push(SanType::URI(certificate_uri(broker).try_into()?));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if broker.is_some() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, ca)?;
    for file in [format!("{name}.pem"), format!("{name}-key.pem")] {
        let _ = fs::remove_file(dir.join(file));
    }
    write(dir, &name, &certificate.pem(), &key)
}

/// Must not change: the name of the CA is part of the certificates that it signs.
fn ca_params() -> anyhow::Result<CertificateParams> {
    let mut params = params("Milepost CA", Vec::new(), CA_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

fn params(name: &str, hosts: Vec<String>, days: u16) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::from_iter(input::items(&hosts.join(","), ',').map(str::to_owned)))?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now() - CLOCK_DIFFERENCE).into();
    params.not_after = (now() + DAY * u32::from(days)).into();
    Ok(params)
}

fn create_dir(dir: &Path) -> anyhow::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(|| dir.display().to_string())
}

/// Returns the paths of the key and the certificate.
fn write(dir: &Path, name: &str, certificate: &str, key: &KeyPair) -> anyhow::Result<[PathBuf; 2]> {
    let (key_path, path) = (dir.join(format!("{name}-key.pem")), dir.join(format!("{name}.pem")));
    write_private(&key_path, &key.serialize_pem())?;
    write_private(&path, certificate)?;
    Ok([key_path, path])
}

/// Creates a file that only its owner can read.
fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    created.and_then(|mut file| file.write_all(text.as_bytes())).with_context(|| path.display().to_string())
}

fn print_created(files: &[PathBuf]) {
    for file in files {
        println!("created {}", file.display());
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use milepost_base::config::InternalTls;
    use milepost_base::tls::internal_tls;

    use super::*;

    #[tokio::test]
    async fn certificates_are_valid_for_their_broker_and_private() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("certificates");
        let host = vec!["broker-3.example".to_owned(), "10.0.0.3".to_owned()];
        run(CertificateCommand::Ca { dir: dir.clone() }).unwrap();
        for _ in 0..2 {
            let host = host.clone();
            run(CertificateCommand::Broker { dir: dir.clone(), id: BrokerId(3), host, days: 1 }).unwrap();
        }
        run(CertificateCommand::Reader { dir: dir.clone(), days: 1 }).unwrap();
        assert!(run(CertificateCommand::Ca { dir: dir.clone() }).is_err(), "the CA is not replaced");
        let tls = |name: &str, broker| {
            let file = |suffix| dir.join(format!("{name}{suffix}.pem"));
            let (certificate, key) = (file(""), file("-key"));
            internal_tls(InternalTls { is_required: true, certificate, key, ca: dir.join("ca.pem") }, broker)
        };
        assert!(tls("broker-3", Some(BrokerId(3))).is_ok());
        assert!(tls("broker-3", Some(BrokerId(4))).is_err());
        assert!(tls("reader", None).is_ok());
        assert!(tls("reader", Some(BrokerId(3))).is_err());
        for file in fs::read_dir(&dir).unwrap() {
            assert_eq!(file.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}
