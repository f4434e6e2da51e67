//! TLS: certificates and keys from files, and the configurations of rustls that are made from them.
//!
//! - **In**: PEM files.
//! - **Out**: configurations for the listeners of clients and of brokers.
//! - **Promises**: a file that cannot be used is refused with the reason and the cure. A running broker keeps its old
//!   certificate instead.
//! - **Never**: reads or writes sockets.

mod client_listener;
mod expiry;
mod internal;
mod pem;
mod subject;

pub use client_listener::{ListenerTls, ListenerTlsError};
pub use expiry::CertificateExpiry;
pub use internal::{InternalTlsError, certificate_uri, internal_tls, monitored_internal_tls};
pub use pem::{PemError, is_readable_by_others, read_certificates, read_private_key};
