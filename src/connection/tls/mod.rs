//! Keys and certificates from PEM, PKCS#12 and JKS files, and the checks of a peer's certificate. A file that cannot be used is
//! refused with the reason and the cure.

mod advice;
mod connector;
pub mod der;
mod ecdsa;
pub mod fixtures;
mod identity;
mod keystore;
mod pem;
mod provider;
mod system_cas;
mod truststore;
mod verifier;
mod web_form;

pub use advice::with_advice;
pub use connector::client_config;
pub use identity::identity;
pub use keystore::{Keystore, Passwords};
pub use pem::{PemError, is_readable_by_others, read_certificates, read_private_key};
pub use provider::crypto_provider;
pub use system_cas::{intact_cas, system_cas};
pub use truststore::Truststore;
pub use verifier::PeerVerifier;
pub use web_form::Peer;
