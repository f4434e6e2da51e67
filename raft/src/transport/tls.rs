//! Mutual TLS for the connections between nodes.

use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::runtime::net::TcpStream;
use crate::{PeerIdentity, SocketHandle};

/// The first byte of every TLS connection. Other connections begin with the magic bytes of the handshake.
const TLS_FIRST_BYTE: u8 = 0x16;

/// TLS for the connections of a node.
#[derive(Clone, Debug)]
pub struct TransportTls {
    /// If false, connections without TLS are accepted too, and this node connects without TLS if it fails with TLS.
    pub is_required: bool,
    /// New connections use the latest value, so that certificates can be renewed.
    pub configs: watch::Receiver<TlsConfigs>,
    /// Returns who a valid certificate was issued to. Callers for which it returns `None` are rejected.
    pub identify: fn(&CertificateDer<'_>) -> Option<PeerIdentity>,
}

/// Both configurations must verify the certificate of the other side.
#[derive(Clone, Debug)]
pub struct TlsConfigs {
    pub server: Arc<ServerConfig>,
    /// Gets the IP address of the node as the name of the server.
    pub client: Arc<ClientConfig>,
}

/// An open connection.
pub(super) enum PeerStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl PeerStream {
    pub(super) fn socket(&self) -> SocketHandle {
        match self {
            PeerStream::Plain(stream) => SocketHandle::of(stream),
            PeerStream::Tls(stream) => SocketHandle::of(stream.get_ref().0),
        }
    }
}

impl TransportTls {
    /// Whether an accepted connection has to complete a TLS handshake. May wait for the first byte.
    pub(super) async fn applies_to(&self, stream: &mut TcpStream) -> io::Result<bool> {
        if self.is_required {
            return Ok(true);
        }
        let mut first_byte = [0];
        stream.peek(&mut first_byte).await?;
        Ok(first_byte == [TLS_FIRST_BYTE])
    }

    /// # Errors
    /// The caller has no valid certificate. It receives nothing but a TLS alert.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<(TlsStream<TcpStream>, PeerIdentity)> {
        let config = self.configs.borrow().server.clone();
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        match certificate.and_then(self.identify) {
            Some(identity) => Ok((stream.into(), identity)),
            None => Err(io::Error::new(io::ErrorKind::PermissionDenied, "the certificate names no known caller")),
        }
    }

    pub(super) async fn connect(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = self.configs.borrow().client.clone();
        let server_name = ServerName::from(stream.peer_addr()?.ip());
        Ok(TlsConnector::from(config).connect(server_name, stream).await?.into())
    }
}
