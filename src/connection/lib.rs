//! How commands, mirrors and `milepost-tables` reach a broker: addresses, TLS and SASL.
//!
//! - **In**: flags, variables, files with the properties of Kafka's clients, keys and certificates.
//! - **Out**: a [`Connection`].
//! - **Promises**: errors contain no passwords. The file of a mirror's source is read without any variable.
//! - **Never**: opens a socket.

mod args;
mod connection;
mod iam_options;
mod known_keys;
mod prompt;
mod properties;
pub mod tls;

pub use args::{ClientSecurityArgs, HostPort, broker_address, path, sasl_mechanism};
pub use connection::{Connection, password_from, read_password};
pub use iam_options::IamOptions;
pub use properties::Properties;
