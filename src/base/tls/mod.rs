//! TLS of brokers: the configurations of rustls for the listeners of clients and of other brokers.
//!
//! - **In**: PEM, PKCS#12 and JKS files, and their passwords.
//! - **Promises**: a running broker keeps its old certificate if the new files cannot be used.
//! - **Never**: reads or writes sockets.

mod client_listener;
mod expiry;
#[cfg(test)]
mod handshake_test;
mod internal;
mod listener_files;
mod subject;

pub use client_listener::{ListenerTls, ListenerTlsError};
pub use expiry::CertificateExpiry;
pub use internal::{InternalTlsError, certificate_uri, internal_tls, monitored_internal_tls};
pub use milepost_connection::tls::*;
