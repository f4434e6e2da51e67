//! Counts the bytes of a TCP connection as a network interface does: with headers, acknowledgements, retransmissions and
//! the overhead of TLS. Headers are nine tenths of the traffic between idle nodes.

use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use tokio::io::AsyncWrite;

use crate::runtime::net::TcpStream;
use crate::sync::lock;

/// Ethernet, IPv4 and TCP headers of a segment, without options.
const HEADER_BYTES: u64 = 14 + 20 + 20;
/// The header of IPv6 is longer by this much.
const IPV6_BYTES: u64 = 20;
/// The TCP option with timestamps (RFC 7323).
const TIMESTAMP_BYTES: u64 = 12;

/// Bytes on the network, with headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WireBytes {
    pub sent: u64,
    pub received: u64,
}

/// Identifies the socket of a stream, also after the stream was split or wrapped by TLS.
#[derive(Debug, Clone, Copy)]
pub struct SocketHandle {
    fd: Option<RawFd>,
    is_ipv6: bool,
}

impl SocketHandle {
    pub fn of(stream: &TcpStream) -> SocketHandle {
        #[cfg(feature = "simulation")]
        let fd = None;
        #[cfg(not(feature = "simulation"))]
        let fd = Some(std::os::fd::AsRawFd::as_raw_fd(stream));
        SocketHandle { fd, is_ipv6: stream.local_addr().is_ok_and(|address| address.ip().to_canonical().is_ipv6()) }
    }
}

/// The counters of the kernel for one socket.
#[derive(Debug, Clone, Copy, Default)]
struct TcpCounters {
    payload: WireBytes,
    segments_sent: u32,
    segments_received: u32,
    has_timestamps: bool,
    is_established: bool,
}

/// Reads the counters of one socket on demand, so sending and receiving cost nothing extra. Needs Linux 4.19; elsewhere
/// and in the simulation it counts nothing.
#[derive(Debug, Default)]
pub struct SocketMeter(Mutex<MeterState>);

#[derive(Debug, Default)]
struct MeterState {
    /// `None` before the socket is attached, and from just before it is closed: its number may then be reused.
    socket: Option<SocketHandle>,
    previous: TcpCounters,
    untaken: WireBytes,
}

impl SocketMeter {
    /// Counts all bytes of the socket from its start until the returned writer is dropped. `writer` must keep the socket
    /// open.
    pub fn attach<W>(self: &Arc<Self>, socket: SocketHandle, writer: W) -> MeteredWriter<W> {
        lock(&self.0).socket = Some(socket);
        MeteredWriter { meter: self.clone(), writer }
    }

    /// The bytes since the previous call.
    pub fn take(&self) -> WireBytes {
        let mut state = lock(&self.0);
        state.read_counters();
        std::mem::take(&mut state.untaken)
    }

    /// Whether the peer has closed or reset the connection, even if its last bytes are not read yet. False if unknown.
    pub fn is_closed_by_peer(&self) -> bool {
        let state = lock(&self.0);
        state.socket.and_then(|socket| tcp_counters(socket.fd?)).is_some_and(|counters| !counters.is_established)
    }

    pub(crate) fn is_attached(&self) -> bool {
        lock(&self.0).socket.is_some()
    }
}

impl MeterState {
    fn read_counters(&mut self) {
        let Some(socket) = self.socket else { return };
        let Some(now) = socket.fd.and_then(tcp_counters) else { return };
        let previous = std::mem::replace(&mut self.previous, now);
        let header =
            HEADER_BYTES + u64::from(socket.is_ipv6) * IPV6_BYTES + u64::from(now.has_timestamps) * TIMESTAMP_BYTES;
        let headers = |now: u32, previous: u32| u64::from(now.wrapping_sub(previous)) * header;
        self.untaken.sent += now.payload.sent.saturating_sub(previous.payload.sent);
        self.untaken.sent += headers(now.segments_sent, previous.segments_sent);
        self.untaken.received += now.payload.received.saturating_sub(previous.payload.received);
        self.untaken.received += headers(now.segments_received, previous.segments_received);
    }
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no safe interface returns TCP_INFO")]
fn tcp_counters(fd: RawFd) -> Option<TcpCounters> {
    /// TCPI_OPT_TIMESTAMPS in `linux/tcp.h`.
    const TIMESTAMPS: u8 = 1;
    /// TCP_ESTABLISHED in `net/tcp_states.h`.
    const ESTABLISHED: u8 = 1;
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the struct has only integers, so zeros are a valid value. The kernel writes at most `len` bytes to it.
    let (result, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        (libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len), info)
    };
    (result == 0).then_some(TcpCounters {
        payload: WireBytes { sent: info.tcpi_bytes_sent, received: info.tcpi_bytes_received },
        segments_sent: info.tcpi_segs_out,
        segments_received: info.tcpi_segs_in,
        has_timestamps: info.tcpi_options & TIMESTAMPS != 0,
        is_established: info.tcpi_state == ESTABLISHED,
    })
}

#[cfg(not(target_os = "linux"))]
fn tcp_counters(_: RawFd) -> Option<TcpCounters> {
    None
}

/// The writing half of a socket. Reads the counters a last time before the socket is closed.
#[derive(Debug)]
pub struct MeteredWriter<W> {
    meter: Arc<SocketMeter>,
    writer: W,
}

impl<W> Drop for MeteredWriter<W> {
    fn drop(&mut self) {
        let mut state = lock(&self.meter.0);
        state.read_counters();
        state.socket = None;
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for MeteredWriter<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}
