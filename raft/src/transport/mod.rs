//! Connections and frames between nodes.
//!
//! **In:** requests of openraft and of the application to a node id. **Out:** their responses; requests of other nodes,
//! which go to [`crate::dispatch`].
//!
//! A node opens at most one connection per peer and [`ConnectionClass`] and sends its requests on it; the responses
//! arrive on the same connection. With [`TransportTls`], both sides present certificates first, and the application
//! compares that of the caller with its node id. A handshake verifies the cluster and the nodes. All frames in the
//! queue of a peer are sent with one write. Heartbeats and their responses may linger a little, to share a packet with
//! other frames.
//!
//! **Promises:** requests of one task and one connection class arrive in order while the connection is open. An error
//! shows whether the request may have been delivered. A connection without progress is closed.
//!
//! **Never:** retries a request, or trusts a length in received data.
//!
//! **Limits:** frame length, queued bytes per connection, connections, concurrent requests per connection: see
//! [`crate::RaftConfig`]. [`admission`] has those that all incoming connections share.

mod admission;
mod client;
mod connection;
pub(crate) mod frame;
pub(crate) mod handshake;
mod listener;
mod peers;
mod sender;
mod tls;
mod traffic;

#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod tls_test;
#[cfg(test)]
mod transport_test;

use std::time::Duration;

use tokio::time::Instant;

use crate::RaftConfig;

pub(crate) use admission::CallerLimits;
pub use client::PeerClient;
pub(crate) use connection::SentRequest;
pub(crate) use listener::{PeerListener, PeerResponder};
pub(crate) use peers::PeerConnections;
pub use tls::{TlsConfigs, TransportTls};
pub use traffic::PeerTraffic;
pub(crate) use traffic::TrafficCounters;

/// Request kinds from this one on belong to Raft, lower ones to the application.
pub(crate) const FIRST_RAFT_KIND: u8 = 128;

pub(crate) mod kind {
    pub(crate) const APPEND: u8 = 128;
    pub(crate) const HEARTBEAT: u8 = 129;
    /// A heartbeat that a read waits for. It does not linger.
    pub(crate) const URGENT_HEARTBEAT: u8 = 130;
    pub(crate) const VOTE: u8 = 131;
    pub(crate) const PRE_VOTE: u8 = 132;
    pub(crate) const INSTALL_SNAPSHOT: u8 = 133;
    pub(crate) const TRANSFER_LEADER: u8 = 134;
    pub(crate) const CHECKSUM: u8 = 135;
    /// The only kind of Raft on connections for bulk data.
    pub(crate) const SNAPSHOT_PART: u8 = 136;
    pub(crate) const HANDSHAKE: u8 = 254;
    pub(crate) const PING: u8 = 255;
}

/// The kind of requests with log entries, in [`PeerTraffic`].
pub const APPEND_KIND: u8 = kind::APPEND;

/// Name of a Raft request kind, for metrics; `None` for the kinds of the application.
pub fn raft_kind_name(kind: u8) -> Option<&'static str> {
    Some(match kind {
        kind::APPEND => "append",
        kind::HEARTBEAT => "heartbeat",
        kind::URGENT_HEARTBEAT => "urgent_heartbeat",
        kind::VOTE => "vote",
        kind::PRE_VOTE => "pre_vote",
        kind::INSTALL_SNAPSHOT => "snapshot",
        kind::TRANSFER_LEADER => "transfer",
        kind::CHECKSUM => "checksum",
        kind::SNAPSHOT_PART => "snapshot_part",
        kind::HANDSHAKE => "handshake",
        kind::PING => "ping",
        _ => return None,
    })
}

/// Each class has its own connection to a peer, so that large frames delay neither the small frames of the application
/// nor Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionClass {
    Raft = 0,
    Application = 1,
    Bulk = 2,
}

pub(crate) const CONNECTION_CLASSES: usize = 3;

/// Limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransportLimits {
    pub(crate) frame_bytes_max: usize,
    pub(crate) queue_bytes_max: usize,
    pub(crate) requests_max: usize,
    pub(crate) connections_max: usize,
    pub(crate) connect_timeout: Duration,
    pub(crate) progress_timeout: Duration,
    pub(crate) heartbeat_linger: Duration,
    /// Start of the clock for lingering frames. It is the same for all connections of a node, so that the heartbeats of
    /// many groups to one peer are sent together.
    pub(crate) first_tick: Instant,
}

impl TransportLimits {
    pub(crate) fn of(config: &RaftConfig) -> Self {
        TransportLimits {
            // A Raft message adds a few hundred bytes to the payload.
            frame_bytes_max: config.body_bytes_max + (64 << 10),
            queue_bytes_max: config.peer_queue_bytes_max,
            requests_max: config.inbound_requests_max,
            connections_max: config.connections_max,
            connect_timeout: config.connect_timeout,
            progress_timeout: config.progress_timeout,
            heartbeat_linger: config.heartbeat_linger,
            first_tick: Instant::now(),
        }
    }
}
