//! A client of Kafka's protocol. The crate is internal: its interface may change in any release.
//!
//! - **In**: the address of a broker and a request ([`Call`]).
//! - **Out**: the response, or a [`ClientError`] that states whether the request may have taken effect.
//! - **Promises**: connections stay open, and are replaced before their SASL session ends. A request has the highest
//!   version that both sides support, and waits for the throttle time of its broker. A request can be cancelled.
//!   A login that a broker refuses because of their rate is repeated after a pause.
//! - **Never**: repeats a request, chooses a broker, or depends on the broker or on Raft. Sockets come from a
//!   [`Connector`] and time from tokio, so a simulation can replace both.
//! - **Limits**: those of [`ClientConfig`]. A connection has one request at a time; concurrent requests open more.

mod call;
mod client;
#[cfg(test)]
mod client_test;
mod connection;
mod error;
mod login;

pub use call::Call;
pub use client::{Client, ClientConfig};
pub use connection::{Connector, Stream};
pub use error::{BrokerError, ClientError};
pub use login::Login;
pub use milepost_security::SaslMechanism;
