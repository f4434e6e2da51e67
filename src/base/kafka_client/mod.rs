//! The shared parts of the Kafka clients in commands and mirrors: addresses, TLS and SASL, and common requests.
//!
//! - **In**: flags, variables, and files with the properties of Kafka's clients.
//! - **Out**: a [`Connection`], and from it the configuration of a [`milepost_client::Client`]; [`requests`] for it.
//! - **Promises**: errors contain no passwords. The file of a mirror's source is read without any variable.
//! - **Never**: sends a request.

mod connection;
mod iam_options;
mod known_keys;
pub(crate) mod partitioner;
mod prompt;
mod properties;
pub(crate) mod requests;

use std::io;

use futures::future::BoxFuture;
use milepost_client::{ClientConfig, Connector, Stream};

pub(crate) use connection::{Connection, password_from, read_password};
pub(crate) use iam_options::IamOptions;
pub(crate) use properties::Properties;

use crate::runtime::net::TcpStream;

/// Brokers that are cut off still respond to this client, so that an operator can examine them.
pub(crate) const COMMAND_CLIENT_ID: &str = "milepost-cli";

/// Uses the simulated network in the simulation.
struct RuntimeConnector;

impl Connector for RuntimeConnector {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let socket = TcpStream::connect((host, port)).await?;
            crate::runtime::prepare_socket(&socket)?;
            Ok(Box::new(socket) as Box<dyn Stream>)
        })
    }
}

impl Connection {
    pub fn client_config(&self) -> ClientConfig {
        let mut config = ClientConfig::new(&self.client_id, RuntimeConnector);
        (config.tls, config.login) = (self.tls.clone(), self.login.clone());
        config
    }
}
