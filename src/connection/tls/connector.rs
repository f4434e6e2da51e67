//! TLS for commands that connect to a listener for clients.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::tls::identity::identity;
use crate::tls::truststore::Truststore;
use crate::tls::verifier::PeerVerifier;

/// Trusts `cas`. `own` is the certificate chain of the client, with its key.
///
/// # Errors
/// The key has an unsupported type, or is not that of the first certificate.
pub fn client_config(
    cas: Vec<CertificateDer<'static>>,
    own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<ClientConfig, rustls::Error> {
    let mut trusted = Truststore::default();
    // The CAs of a system may include malformed ones.
    cas.into_iter().for_each(|ca| _ = trusted.add(&ca));
    let config = ClientConfig::builder_with_provider(Arc::new(super::crypto_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PeerVerifier::new(trusted)));
    Ok(match own {
        Some((chain, key)) => config.with_client_cert_resolver(identity(&chain, &key)?),
        None => config.with_no_client_auth(),
    })
}
