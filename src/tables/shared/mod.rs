//! The broker's files for `--bootstrap`, `--command-config`, TLS and SASL, with the module names that they expect. So both
//! programs accept the same flags and files, and these items stay out of the broker's public interface.
#![allow(dead_code, reason = "the broker uses the other items of these files")]

#[path = "../../base/config/connection_args.rs"]
pub mod config;

#[path = "../../crates/types"]
pub mod types {
    pub mod input;
}

#[path = "../../base/tls"]
pub mod tls {
    mod advice;
    mod connector;
    mod der;
    mod ecdsa;
    mod identity;
    mod keystore;
    mod pem;
    mod provider;
    mod system_cas;
    mod truststore;
    mod verifier;
    mod web_form;

    pub(crate) use advice::with_advice;
    pub(crate) use connector::client_config;
    pub(crate) use keystore::{Keystore, Passwords};
    pub(crate) use pem::read_certificates;
    pub(crate) use provider::crypto_provider;
    pub(crate) use system_cas::system_cas;
}

#[path = "../../base/kafka_client"]
pub mod kafka_client {
    mod connection;
    mod iam_options;
    mod known_keys;
    mod prompt;
    mod properties;

    pub(crate) use connection::{Connection, use_command_config};
    pub(crate) use properties::Properties;

    const COMMAND_CLIENT_ID: &str = "milepost-tables";
}

pub mod security {
    pub use milepost_client::SaslMechanism;
}

impl TryFrom<String> for config::HostPort {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}
