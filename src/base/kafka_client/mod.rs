//! Shared by the Kafka clients of commands and mirrors: the configuration of a [`milepost_client::Client`], and [`requests`] for it.

pub mod partitioner;
pub mod requests;

use std::io;

use futures::future::BoxFuture;
use milepost_client::{ClientConfig, Connector, Stream};

pub use milepost_connection::{Connection, IamOptions, Properties, password_from, read_password};

use crate::runtime::net::TcpStream;

/// Brokers that are cut off still respond to this client, so that an operator can examine them.
pub const COMMAND_CLIENT_ID: &str = "milepost-cli";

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

pub fn client_config(connection: &Connection) -> ClientConfig {
    let mut config = ClientConfig::new(&connection.client_id, RuntimeConnector);
    (config.tls, config.login) = (connection.tls.clone(), connection.login.clone());
    config
}
