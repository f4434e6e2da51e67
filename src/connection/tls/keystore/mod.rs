//! Keystores and truststores as PEM, PKCS#12 or JKS. The content decides on the format: Java too opens a PKCS#12 file that
//! is declared as JKS.
//!
//! `yasna` parses ASN.1, and `ring` and RustCrypto have the cryptography. The crate `p12-keystore` is not used, because it
//! has one password for the store and its keys, and cannot skip the check of a truststore without a password.

mod encryption;
mod jks;
#[cfg(test)]
mod keystore_test;
mod pfx;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::tls::pem::{self, PemError};

const FILE_BYTES_MAX: u64 = 16 << 20;

type Certificates = Vec<CertificateDer<'static>>;

#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    #[error(transparent)]
    File(#[from] PemError),
    #[error("{path}: {problem}")]
    Content { path: PathBuf, problem: Problem },
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("the file is damaged or incomplete")]
    Damaged,
    #[error("the content is encrypted, but no password is set")]
    NoPassword,
    #[error("the password of the store is wrong, or the file is damaged")]
    StorePassword,
    #[error("the password of the key is wrong")]
    KeyPassword,
    #[error("the file has more than {0} {1}")]
    Limit(u64, &'static str),
    #[error("the algorithm {0} is not supported: write the file again with the defaults of OpenSSL 3 or keytool")]
    Algorithm(String),
    #[error(
        "JCEKS is not supported: run `keytool -importkeystore -srckeystore OLD -destkeystore NEW -deststoretype PKCS12`"
    )]
    Jceks,
    #[error(
        "it has several keys: copy one with `keytool -importkeystore -srckeystore OLD -srcalias NAME -destkeystore NEW`"
    )]
    SeveralKeys,
}

impl From<yasna::ASN1Error> for Problem {
    fn from(_: yasna::ASN1Error) -> Problem {
        Problem::Damaged
    }
}

/// An empty one is not set.
#[derive(Clone, Default, PartialEq)]
pub struct Passwords {
    /// Without it, the integrity of a store is not checked, as in Java.
    pub store: String,
    /// By default that of the store.
    pub key: String,
}

/// The entries of PKCS#12 or JKS.
#[derive(Default)]
struct Entries {
    trusted: Certificates,
    keys: Vec<(StoredKey, Certificates)>,
}

/// PKCS#8 in DER.
enum StoredKey {
    Plain(Vec<u8>),
    Encrypted(Vec<u8>),
}

/// A file that is not yet decrypted. Unlike decryption, a comparison is fast.
#[derive(PartialEq)]
pub struct Keystore {
    path: PathBuf,
    bytes: Vec<u8>,
    passwords: Passwords,
    is_readable_by_others: bool,
}

impl Keystore {
    /// Errors have `name` in place of a path.
    pub fn new(name: impl Into<PathBuf>, bytes: Vec<u8>, passwords: Passwords) -> Keystore {
        Keystore { path: name.into(), bytes, passwords, is_readable_by_others: false }
    }

    pub fn read(path: &Path, passwords: Passwords) -> Result<Keystore, KeystoreError> {
        let mut store = Keystore::new(path, Vec::new(), passwords);
        let length = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut store.bytes));
        let length = length.map_err(|cause| PemError::Unreadable { path: path.to_owned(), cause })?;
        if length as u64 > FILE_BYTES_MAX {
            return Err(store.error(Problem::Limit(FILE_BYTES_MAX >> 20, "MiB")));
        }
        Ok(Keystore { is_readable_by_others: pem::is_readable_by_others(path), ..store })
    }

    /// At least one. As in Java, the certificate of a key in PKCS#12 or JKS is trusted, but not the rest of its chain.
    pub fn trusted(&self) -> Result<Certificates, KeystoreError> {
        let Some(Entries { mut trusted, keys }) = self.entries()? else { return self.pem_certificates() };
        trusted.extend(keys.into_iter().filter_map(|(_, chain)| chain.into_iter().next()));
        self.at_least_one(trusted)
    }

    /// A chain of at least one certificate, and its key.
    pub fn identity(&self) -> Result<(Certificates, PrivateKeyDer<'static>), KeystoreError> {
        let Some(mut entries) = self.entries()? else { return Ok((self.pem_certificates()?, self.pem_key()?)) };
        let (key, chain) = entries.keys.pop().ok_or_else(|| PemError::NoKey { path: self.path.clone() })?;
        if !entries.keys.is_empty() {
            return Err(self.error(Problem::SeveralKeys));
        }
        let is_encrypted = matches!(key, StoredKey::Encrypted(_));
        let key = match key {
            StoredKey::Plain(key) => PrivateKeyDer::Pkcs8(key.into()),
            StoredKey::Encrypted(key) => encryption::pkcs8_key(&key, self.key_password()).map_err(|e| self.error(e))?,
        };
        self.check_protection(is_encrypted)?;
        Ok((self.at_least_one(chain)?, key))
    }

    /// The key of a PEM file, which needs no certificate.
    pub fn pem_key(&self) -> Result<PrivateKeyDer<'static>, KeystoreError> {
        let text = pem::decode(&self.path, &self.bytes)?;
        let is_encrypted = pem::has_encrypted_key(&text);
        let key = if is_encrypted {
            encryption::pem_key(&text, self.key_password()).map_err(|problem| self.error(problem))?
        } else {
            pem::private_key(&self.path, &text)?
        };
        self.check_protection(is_encrypted)?;
        Ok(key)
    }

    fn pem_certificates(&self) -> Result<Certificates, KeystoreError> {
        Ok(pem::certificates(&self.path, &pem::decode(&self.path, &self.bytes)?)?)
    }

    /// `None` for other formats than PKCS#12 and JKS.
    fn entries(&self) -> Result<Option<Entries>, KeystoreError> {
        let entries = match pem::reject_binary(&self.path, &self.bytes) {
            Err(PemError::JavaKeystore { .. }) => jks::parse(&self.bytes, &self.passwords.store),
            Err(PemError::Pkcs12 { .. }) => pfx::parse(&self.bytes, &self.passwords.store),
            _ => return Ok(None),
        };
        entries.map(Some).map_err(|problem| self.error(problem))
    }

    fn key_password(&self) -> &str {
        if self.passwords.key.is_empty() { &self.passwords.store } else { &self.passwords.key }
    }

    /// A password suffices, because keytool creates files that all users can read.
    fn check_protection(&self, is_encrypted: bool) -> Result<(), PemError> {
        let has_password = is_encrypted && !self.key_password().is_empty();
        if self.is_readable_by_others && !has_password {
            return Err(PemError::ReadableKey { path: self.path.clone() });
        }
        Ok(())
    }

    fn at_least_one(&self, certificates: Certificates) -> Result<Certificates, KeystoreError> {
        if certificates.is_empty() {
            return Err(PemError::NoCertificate { path: self.path.clone() }.into());
        }
        Ok(certificates)
    }

    fn error(&self, problem: Problem) -> KeystoreError {
        let problem = match problem {
            Problem::StorePassword if self.passwords.store.is_empty() => Problem::NoPassword,
            Problem::KeyPassword if self.key_password().is_empty() => Problem::NoPassword,
            other => other,
        };
        KeystoreError::Content { path: self.path.clone(), problem }
    }
}

/// How JKS and PKCS#12 encode a password.
fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}
