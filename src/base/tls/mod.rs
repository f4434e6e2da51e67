//! TLS: certificates and keys from files, and the configurations of rustls that are made from them.
//!
//! - **In**: PEM, PKCS#12 and JKS files, and their passwords.
//! - **Out**: configurations for the listeners of clients and of brokers, and for commands.
//! - **Promises**: a file that cannot be used is refused with the reason and the cure. A running broker keeps its old
//!   certificate instead.
//! - **Never**: reads or writes sockets.

mod advice;
mod client_listener;
mod connector;
mod der;
mod ecdsa;
mod expiry;
#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod handshake_test;
mod identity;
mod internal;
mod keystore;
mod listener_files;
mod pem;
mod provider;
mod subject;
mod system_cas;
mod truststore;
mod verifier;
mod web_form;

pub(crate) use advice::with_advice;
pub use client_listener::{ListenerTls, ListenerTlsError};
pub(crate) use connector::client_config;
pub use expiry::CertificateExpiry;
pub use internal::{InternalTlsError, certificate_uri, internal_tls, monitored_internal_tls};
pub(crate) use keystore::{Keystore, Passwords};
pub use pem::{PemError, is_readable_by_others, read_certificates, read_private_key};
pub(crate) use provider::crypto_provider;
pub(crate) use system_cas::{intact_cas, system_cas};
