//! Certificates and private keys from PEM files.

use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Permissions of other users of the machine.
#[cfg(unix)]
const OTHER_USERS: u32 = 0o007;

#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error("cannot read {path}: {cause}")]
    Unreadable { path: PathBuf, cause: std::io::Error },
    #[error("{path} is not a PEM file: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error("{path} contains no certificate")]
    NoCertificate { path: PathBuf },
    #[error("{path} contains no private key")]
    NoKey { path: PathBuf },
    #[error("the private key in {path} is encrypted: decrypt it with `openssl pkey -in {path} -out KEY`")]
    EncryptedKey { path: PathBuf },
    #[error("other users can read the private key {path}: run `chmod o-rwx {path}`")]
    ReadableKey { path: PathBuf },
    #[error(
        "{path} is a Java keystore: convert it with `keytool -importkeystore` to PKCS#12, then with `openssl pkcs12 -nodes`"
    )]
    JavaKeystore { path: PathBuf },
    #[error("{path} is a PKCS#12 file: convert it with `openssl pkcs12 -in {path} -nodes -out FILE`")]
    Pkcs12 { path: PathBuf },
}

/// All certificates of a file, in their order.
///
/// # Errors
/// The file is unreadable, has another format, or contains none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = read(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let certificates = certificates.map_err(|e| malformed(path, &e))?;
    if certificates.is_empty() {
        return Err(PemError::NoCertificate { path: path.to_owned() });
    }
    Ok(certificates)
}

/// The first private key of a file that may also contain certificates.
///
/// # Errors
/// The file is unreadable, has another format, contains no key or an encrypted one, or other users can read it.
pub fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = read(path)?;
    if is_readable_by_others(path) {
        return Err(PemError::ReadableKey { path: path.to_owned() });
    }
    if text.windows(ENCRYPTED_KEY.len()).any(|window| window == ENCRYPTED_KEY) {
        return Err(PemError::EncryptedKey { path: path.to_owned() });
    }
    match PrivateKeyDer::from_pem_slice(&text) {
        Ok(key) => Ok(key),
        Err(pem::Error::NoItemsFound) => Err(PemError::NoKey { path: path.to_owned() }),
        Err(e) => Err(malformed(path, &e)),
    }
}

const ENCRYPTED_KEY: &[u8] = b"ENCRYPTED";
const JAVA_KEYSTORE: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];
/// A DER sequence with a two-byte length.
const DER_SEQUENCE: &[u8] = &[0x30, 0x82];

fn read(path: &Path) -> Result<Vec<u8>, PemError> {
    let bytes = std::fs::read(path).map_err(|cause| PemError::Unreadable { path: path.to_owned(), cause })?;
    if bytes.starts_with(JAVA_KEYSTORE) {
        return Err(PemError::JavaKeystore { path: path.to_owned() });
    }
    if bytes.starts_with(DER_SEQUENCE) {
        return Err(PemError::Pkcs12 { path: path.to_owned() });
    }
    Ok(bytes)
}

fn malformed(path: &Path, error: &pem::Error) -> PemError {
    PemError::Malformed { path: path.to_owned(), reason: error.to_string() }
}

/// Whether users can read the file who are not in its group. Kubernetes gives secrets to a group.
#[cfg(unix)]
pub fn is_readable_by_others(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & OTHER_USERS != 0)
}
