//! The socket of a client listener. It is bound early, so that the address is known to be free, but listens only when the
//! broker can respond. Until then clients are refused and try another broker, instead of waiting in the backlog.

use std::io;
use std::net::SocketAddr;

#[cfg(not(feature = "simulation"))]
use tokio::net::{TcpSocket, lookup_host};

use milepost_base::config::HostPort;
use milepost_base::runtime::net::TcpListener;

/// Connections that the operating system keeps until the broker accepts them (Kafka: `socket.listen.backlog.size`). It
/// ignores others, and their clients try again after a second. The default is 128.
#[cfg(not(feature = "simulation"))]
const LISTEN_BACKLOG: u32 = 4096;

#[cfg(not(feature = "simulation"))]
pub(super) struct ClientSocket(TcpSocket);

/// The simulated network has no socket that is only bound.
#[cfg(feature = "simulation")]
pub(super) struct ClientSocket(TcpListener);

impl ClientSocket {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[cfg(not(feature = "simulation"))]
impl ClientSocket {
    /// Binds the first address of the host that can be bound. Accepted connections get buffers of `buffer_bytes`, unless
    /// that is 0.
    pub async fn bind(address: &HostPort, buffer_bytes: usize) -> io::Result<ClientSocket> {
        let bind = |address: SocketAddr| -> io::Result<ClientSocket> {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            if buffer_bytes > 0 {
                let bytes = buffer_bytes.min(i32::MAX as usize) as u32;
                socket.set_recv_buffer_size(bytes)?;
                socket.set_send_buffer_size(bytes)?;
            }
            socket.bind(address)?;
            Ok(ClientSocket(socket))
        };
        let mut result = Err(io::Error::other("the host name has no address"));
        for address in lookup_host((address.host.as_str(), address.port)).await? {
            result = result.or_else(|_| bind(address));
        }
        result
    }

    pub fn listen(self) -> io::Result<TcpListener> {
        self.0.listen(LISTEN_BACKLOG)
    }
}

#[cfg(feature = "simulation")]
impl ClientSocket {
    pub async fn bind(address: &HostPort, _buffer_bytes: usize) -> io::Result<ClientSocket> {
        TcpListener::bind((address.host.as_str(), address.port)).await.map(ClientSocket)
    }

    pub fn listen(self) -> io::Result<TcpListener> {
        Ok(self.0)
    }
}
