//! HTTPS and HTTP on one port, so that probes and scrapes need no change when the console gets a certificate.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::serve::{IncomingStream, Listener};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::config::Config;
use milepost_base::tls::{CertificateExpiry, ListenerTls, ListenerTlsError};
use rustls::ServerConfig;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use crate::console::LISTENER;
use crate::console::limited_listener::{LimitedListener, LimitedStream};

/// The first byte of a TLS client (RFC 8446, 5.1). No HTTP method begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// Reads `console_keystore`, if it is set, and follows its changes.
pub fn open_tls(config: &Config, expiry: &CertificateExpiry) -> Result<Option<ListenerTls>, ListenerTlsError> {
    let tls = config.console_tls.clone().map(|settings| ListenerTls::open(settings, LISTENER, expiry));
    tls.transpose().map_err(|error| match error.setting {
        "ssl_keystore_location" => ListenerTlsError { setting: "console_keystore", ..error },
        _ => error,
    })
}

/// The client of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    pub address: SocketAddr,
    pub is_encrypted: bool,
}

impl Peer {
    /// The address is unspecified if the request has no [`ConnectInfo`].
    pub fn of(request: &Request) -> Peer {
        let unknown = Peer { address: (Ipv4Addr::UNSPECIFIED, 0).into(), is_encrypted: false };
        request.extensions().get::<ConnectInfo<Peer>>().map_or(unknown, |peer| peer.0)
    }
}

impl Connected<IncomingStream<'_, TlsListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, TlsListener>) -> Peer {
        *stream.remote_addr()
    }
}

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

type Accepted = (Box<dyn Socket>, Peer);

pub(super) struct TlsListener {
    listener: LimitedListener,
    tls: Option<ListenerTls>,
    /// They share one task, and so one core. `listener` limits their number and duration.
    handshakes: FuturesUnordered<BoxFuture<'static, io::Result<Accepted>>>,
}

impl TlsListener {
    pub fn new(listener: LimitedListener, tls: Option<ListenerTls>) -> TlsListener {
        TlsListener { listener, tls, handshakes: FuturesUnordered::new() }
    }
}

impl Listener for TlsListener {
    type Io = Box<dyn Socket>;
    type Addr = Peer;

    async fn accept(&mut self) -> Accepted {
        loop {
            tokio::select! {
                (stream, address) = self.listener.accept() => match &self.tls {
                    Some(tls) => self.handshakes.push(Box::pin(handshake(stream, address, tls.config()))),
                    None => return (Box::new(stream), Peer { address, is_encrypted: false }),
                },
                Some(result) = self.handshakes.next() => match result {
                    Ok(accepted) => return accepted,
                    Err(error) => debug!(%error, "handshake with a client of the console failed"),
                },
            }
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer { address: self.listener.local_addr()?, is_encrypted: self.tls.is_some() })
    }
}

async fn handshake(stream: LimitedStream, address: SocketAddr, config: Arc<ServerConfig>) -> io::Result<Accepted> {
    let mut stream = BufReader::new(stream);
    let is_encrypted = stream.fill_buf().await?.first() == Some(&HANDSHAKE_RECORD);
    let socket: Box<dyn Socket> =
        if is_encrypted { Box::new(TlsAcceptor::from(config).accept(stream).await?) } else { Box::new(stream) };
    Ok((socket, Peer { address, is_encrypted }))
}
