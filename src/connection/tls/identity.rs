//! The own certificate chain of a broker or command, with its private key.

use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{CertificateError, Error, InconsistentKeys};

use crate::tls::advice::NEW_KEY;
use crate::tls::{der, ecdsa};

/// In an `ECPrivateKey` (RFC 5915).
const PUBLIC_KEY_TAG: u64 = 1;

/// Unlike `with_single_cert` of rustls, this accepts X.509 version 1, and EC keys without their optional public part.
///
/// # Errors
/// The key has an unsupported type, or is not that of the first certificate.
pub fn identity(chain: &[CertificateDer<'static>], key: &PrivateKeyDer<'_>) -> Result<Arc<SingleCertAndKey>, Error> {
    let own = chain.first().ok_or(Error::NoCertificatesPresented)?;
    let (_, own) = x509_parser::parse_x509_certificate(own).map_err(|_| CertificateError::BadEncoding)?;
    let public_key = own.public_key().raw;
    let signer = any_supported_type(key).ok().or_else(|| any_supported_type(&with_public_key(key, public_key)?).ok());
    let signer = signer.or_else(|| on_p521(key).filter(|signer| signer.public_key().as_deref() == Some(public_key)));
    let signer = signer.ok_or_else(|| {
        Error::General(format!("the key is not supported, or is not that of the first certificate: {NEW_KEY}"))
    })?;
    if signer.public_key().as_deref() != Some(public_key) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(Arc::new(CertifiedKey::new(chain.to_vec(), signer).into()))
}

/// Adds the point of a `SubjectPublicKeyInfo` to an EC key. `ring` checks that it belongs to the private part.
fn with_public_key(key: &PrivateKeyDer<'_>, public_key: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let [version, secret] = version_and_secret(key)?;
    let point = der::tagged(PUBLIC_KEY_TAG, der::items(public_key)?.last()?);
    Some(PrivateKeyDer::Sec1(der::sequence(&[version, secret, point]).into()))
}

/// Takes any EC key for one on P-521. Only the public part shows whether it is.
fn on_p521(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let [_, secret] = version_and_secret(key)?;
    ecdsa::p521_key(&yasna::parse_der(&secret, |reader| reader.read_bytes()).ok()?)
}

/// The first fields of an `ECPrivateKey`.
fn version_and_secret(key: &PrivateKeyDer<'_>) -> Option<[Vec<u8>; 2]> {
    let mut fields = der::items(key.secret_der())?;
    if let PrivateKeyDer::Pkcs8(_) = key {
        // After the version and the algorithm.
        fields = der::items(&yasna::parse_der(fields.get(2)?, |reader| reader.read_bytes()).ok()?)?;
    }
    fields.first_chunk().cloned()
}
