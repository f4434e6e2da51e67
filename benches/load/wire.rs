//! Connections to brokers, with or without TLS.

use std::fmt;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use milepost_test_support::kafka::{ByteStream, KafkaConnection};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

/// Where a broker accepts clients.
#[derive(Clone)]
pub struct BrokerAddress {
    /// Host and port. The host is always 127.0.0.1.
    pub socket: String,
    /// `None` for a listener without TLS.
    pub tls: Option<TlsConnector>,
    /// Size of the client's send buffer; `None` lets the kernel choose.
    pub send_buffer_bytes: Option<u32>,
}

impl fmt::Display for BrokerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.socket)
    }
}

impl BrokerAddress {
    pub async fn connect(&self, client_id: &str) -> Result<KafkaConnection> {
        let context = || format!("connecting to {self}");
        let socket = TcpSocket::new_v4()?;
        if let Some(bytes) = self.send_buffer_bytes {
            socket.set_send_buffer_size(bytes)?;
        }
        let socket = socket.connect(self.socket.parse()?).await.with_context(context)?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn ByteStream> = match &self.tls {
            Some(tls) => Box::new(tls.connect(Ipv4Addr::LOCALHOST.into(), socket).await.with_context(context)?),
            None => Box::new(socket),
        };
        Ok(KafkaConnection::new(stream, client_id))
    }
}
