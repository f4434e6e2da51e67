//! The network server for Kafka clients.
//!
//! **In:** TCP connections, with or without TLS. **Out:** a [`KafkaRequest`] for the [`Router`], and the encoded
//! response to the client.
//!
//! **Promises**
//! * Requests of one connection start in the order in which they arrive and may run concurrently. Their responses are
//!   sent in the same order. A fetch starts only when all earlier responses are written. ListOffsets and
//!   OffsetForLeaderEpoch wait for an earlier fetch.
//! * A request is charged for the bytes of its frame that have arrived, until it is processed. The announced size of a
//!   frame costs nothing. When there is no memory left, the broker stops reading.
//! * Small requests never wait for large frames ([`memory_pool`]). Decoding has a separate memory budget, which is
//!   charged only while it runs.
//! * Requests that wait for a rebalance have a separate budget. When it is used up, the address with the most loses its
//!   oldest ones.
//! * Responses have their own budget, and slow readers only get a part of it
//!   ([`ResponseMemoryPool`](milepost_types::ResponseMemoryPool)).
//! * Clients that have not authenticated yet share a small part of the memory, and a limited number of connections. One
//!   address cannot keep others from connecting ([`milepost_raft::AddressShares`]).
//! * Invalid data from a client closes its own connection and affects no other.
//! * However many connections are busy, they yield to the other tasks of the broker every few milliseconds
//!   ([`time_slice`]). A single request is interrupted only where its handler yields.
//!
//! **Never:** interprets requests. It only rejects those of clients that have to authenticate first ([`SaslGate`]).
//!
//! **Limits:** [`ServerLimits`]. Frames other than Produce are at most [`ServerLimits::control_bytes_max`] long.
//!
//! ```text
//! socket → frames    → request reader → Router::start → response future → response writer → socket
//!         (size, API) (memory, pipeline)                 (request order)
//! ```
//!
//! # Decisions
//! **Slow readers share a separate budget.** A response acquires memory before its bytes are loaded. If the client does
//! not read it within a second, the response moves to the budget for slow readers, which never waits: if that budget is
//! used up, the connection is closed, unless the client reads at least 64 KiB/s. Other clients therefore get memory
//! back within about a second. Refused: only closing connections after a deadline, because a thousand slow readers
//! could then occupy the whole budget until the deadline. The response to a slow reader is copied out of the cached
//! objects, because a slice of 1 MB could keep 8 MB in memory that are not counted. Fast readers never pay for that
//! copy.

mod address_counter;
mod address_queues;
mod bare_sasl;
mod connection_end;
mod connection_state;
mod deferred_reads;
mod fetched_ends;
mod frames;
mod handshake;
mod jwks;
mod listener;
mod memory;
mod memory_pool;
mod metrics;
mod open_clients;
mod producer_window;
mod proxy_header;
mod redirects;
pub mod request_reader;
mod response_writer;
mod sasl_gate;
mod sasl_policy;
mod session;
mod time_slice;

#[cfg(test)]
mod listener_test;
#[cfg(test)]
mod memory_pool_test;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::future::pending;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use milepost_raft::AddressShare;

pub use address_queues::AddressQueues;
pub use connection_end::{ConnectionEnd, LATE_AFTER_MAX};
pub use connection_state::{ActiveClients, ClientTraffic, ConnectionState, RecordBytes};
pub use deferred_reads::DeferredReads;
pub use fetched_ends::FetchedEnd;
pub use jwks::{Jwks, JwksError};
pub use listener::{KafkaServer, ListenerSecurity};
pub use metrics::ServerMetrics;
pub use open_clients::{Activity, OpenClients};
pub use producer_window::{ProducerWindow, Verdict, WindowCause, WindowLimit};
pub use redirects::RedirectUse;
pub use sasl_gate::SaslGate;
pub use sasl_policy::SaslPolicy;
pub use time_slice::yield_after_long_poll;

use milepost_base::config::Config;
use milepost_security::{AclStore, Authorizer, Caller, Permissions, Principal};
use milepost_types::{MemoryPermit, ResponseMemory, TopicId};

use crate::batch::BufList;
use crate::protocol::{self, ApiKey, StrBytes};

/// Every broker accepts frames of this size, of any API.
pub const CONTROL_FRAME_BYTES: usize = 4 * 1024 * 1024;

/// Larger frames use a separate part of the memory.
const SMALL_FRAME_BYTES_MAX: usize = 64 * 1024;

/// One request without its header.
#[derive(Clone)]
pub struct KafkaRequest {
    pub api: ApiKey,
    /// A supported version of the API, or [`UNSUPPORTED_VERSION`].
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<StrBytes>,
    /// A slice of the frame, without a copy.
    pub body: Bytes,
    /// The length of the whole frame, which a slice of the body keeps in memory.
    pub frame_bytes: usize,
    /// The memory charged for the frame. Held until there is a response, and longer by code that keeps bytes of the
    /// frame.
    /// For Produce, only the handler holds it.
    pub memory: MemoryPermit,
    /// Memory for the response. Handlers with large responses acquire it before they load the data.
    pub response_memory: ResponseMemory,
    /// How long a fetch may wait for new records.
    pub poll_time_max: Duration,
}

/// The connection of a Kafka client.
#[derive(Debug)]
pub struct ClientConnection {
    /// Unique within this process.
    pub id: u64,
    pub address: SocketAddr,
    /// The name of the listener that accepted it.
    pub listener: Arc<str>,
    /// Name and version of the client software, if the client has sent them (KIP-511).
    pub software: OnceLock<Arc<(String, String)>>,
    pub state: Arc<ConnectionState>,
    /// Not used by the broker, which orders the requests of a transactional producer across connections.
    pub adding_partitions: tokio::sync::Mutex<()>,
    /// A hash of the group id. See [`ClientConnection::is_new_offset_change`].
    changed_group: AtomicU64,
    /// See [`ClientConnection::is_first_redirect`].
    redirected_topics: Mutex<BTreeSet<TopicId>>,
    identity: Mutex<ClientIdentity>,
    sasl: Option<SaslGate>,
}

/// Who the client is, and what it may do according to the latest ACLs.
#[derive(Debug)]
struct ClientIdentity {
    principal: Principal,
    permissions: Permissions,
    /// Counts the connection until the client has authenticated. `None` also if it does not have to.
    unauthenticated: Option<AddressShare>,
}

impl ClientIdentity {
    fn new(principal: Principal) -> ClientIdentity {
        ClientIdentity { principal, permissions: Permissions::unrestricted(), unauthenticated: None }
    }
}

impl ClientConnection {
    /// A connection without authentication.
    pub fn new(id: u64, address: SocketAddr, listener: Arc<str>) -> ClientConnection {
        // A listener for both families has IPv4 clients as ::ffff:a.b.c.d.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let identity = ClientIdentity::new(Principal::anonymous());
        ClientConnection {
            id,
            address,
            state: Arc::new(ConnectionState::new(address.ip(), listener.clone())),
            listener,
            software: OnceLock::new(),
            adding_partitions: tokio::sync::Mutex::new(()),
            changed_group: AtomicU64::new(0),
            redirected_topics: Mutex::default(),
            identity: Mutex::new(identity),
            sasl: None,
        }
    }

    /// The client has to authenticate with SASL before it can send other requests.
    pub fn requiring_sasl(self, policy: Arc<SaslPolicy>) -> ClientConnection {
        ClientConnection { sasl: Some(SaslGate::new(&policy)), ..self }
    }

    /// `None` on a listener without SASL.
    pub fn sasl(&self) -> Option<&SaslGate> {
        self.sasl.as_ref()
    }

    pub fn principal(&self) -> Principal {
        self.identity.lock().expect("no holder panics").principal.clone()
    }

    /// `None` while the client still has to authenticate.
    pub fn authenticated_principal(&self) -> Option<Principal> {
        let identity = self.identity.lock().expect("no holder panics");
        identity.unauthenticated.is_none().then(|| identity.principal.clone())
    }

    /// The client has authenticated as this principal.
    pub fn set_principal(&self, principal: Principal) {
        *self.identity.lock().expect("no holder panics") = ClientIdentity::new(principal);
    }

    /// Call when the client commits offsets without being a member of the group. Returns whether its previous commit
    /// was for another group. Tools reset offsets in this way, but some consumers do this every few seconds.
    pub fn is_new_offset_change(&self, group: &str) -> bool {
        let mut hasher = DefaultHasher::new();
        group.hash(&mut hasher);
        let hash = hasher.finish();
        self.changed_group.swap(hash, Relaxed) != hash
    }

    /// Call while the broker is stopping. Returns true once per topic, for the request that gets an error.
    pub fn is_first_redirect(&self, topic: TopicId) -> bool {
        self.redirected_topics.lock().expect("no holder panics").insert(topic)
    }

    fn count_until_authenticated(&self, counted: AddressShare) {
        self.identity.lock().expect("no holder panics").unauthenticated = Some(counted);
    }

    /// Returns when the connection must be closed in favor of another one. Never after the client has authenticated.
    async fn displaced(&self) -> ConnectionError {
        let displaced = {
            let identity = self.identity.lock().expect("no holder panics");
            identity.unauthenticated.as_ref().map(|counted| counted.displaced.clone())
        };
        match displaced {
            Some(displaced) => displaced.notified().await,
            None => pending().await,
        }
        ConnectionError::Closed("too many unauthenticated connections".into())
    }

    /// What the client may do according to these ACLs.
    pub fn permissions(&self, authorizer: &Arc<Authorizer>, acls: &AclStore) -> Permissions {
        let mut identity = self.identity.lock().expect("no holder panics");
        if !identity.permissions.is_current(authorizer, acls) {
            let caller = Caller { principal: identity.principal.clone(), address: self.address.ip() };
            identity.permissions = Permissions::new(authorizer, acls, &caller);
        }
        identity.permissions.clone()
    }
}

impl fmt::Display for ClientConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{} ({})", self.listener, self.id, self.address)
    }
}

/// The result of a request.
#[derive(Debug)]
pub enum RequestOutcome {
    /// The body of the response. The connection adds the response header of the right version.
    Response(BufList),
    /// The client expects no response (acks = 0).
    NoResponse,
    /// Like one of the above, but afterwards the broker does not read from the connection for this time (KIP-219).
    Throttled(Option<BufList>, Duration),
    /// The connection is closed after the responses to earlier requests are written.
    Close(Cow<'static, str>),
}

impl From<BufList> for RequestOutcome {
    fn from(body: BufList) -> RequestOutcome {
        RequestOutcome::Response(body)
    }
}

impl From<(BufList, Duration)> for RequestOutcome {
    /// A response and the client's throttle time.
    fn from((body, throttle_time): (BufList, Duration)) -> RequestOutcome {
        if throttle_time.is_zero() {
            return RequestOutcome::Response(body);
        }
        RequestOutcome::Throttled(Some(body), throttle_time)
    }
}

/// Whether an API key and version are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiSupport {
    Supported(ApiKey),
    /// ApiVersions of a newer version. The request gets [`UNSUPPORTED_VERSION`] and no body, and its response has
    /// version 0, so that the client can retry with a served version (KIP-511).
    UnsupportedApiVersions,
    /// The connection is closed.
    Unsupported,
}

/// The version of an ApiVersions request whose real version is not served.
pub const UNSUPPORTED_VERSION: i16 = -1;

/// The remaining work of a request. Polled together with the other requests of the connection.
pub type ResponseFuture = BoxFuture<'static, RequestOutcome>;

/// Dispatches requests to their handlers.
#[async_trait]
pub trait Router: Send + Sync + 'static {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport;

    /// Decodes, validates and enqueues a request. Called in request order: the next request of the connection is only
    /// read when this returns, so a handler can apply back-pressure by waiting. The returned future yields the
    /// response, which may take longer. It is dropped when the connection closes.
    async fn start(&self, client: &Arc<ClientConnection>, request: KafkaRequest) -> ResponseFuture;

    /// Called for each new connection. Returns the time for which the listener accepts no other one.
    fn accept_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Called for each new connection. `count` is the number of open connections from its address, including this one.
    ///
    /// # Errors
    /// The address has too many connections, or too many new ones.
    fn admit_connection(&self, _address: IpAddr, _count: usize) -> Result<(), ConnectionRejection> {
        Ok(())
    }

    /// Called when a client could not connect with TLS, for example because of its certificate.
    fn handshake_failed(&self, _connection: &ClientConnection, _reason: &str) {}

    /// Called for each new connection. When the future ends, the connection is closed without its pending responses.
    fn eviction(&self, _connection: &ClientConnection) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Called when a connection has closed for any reason.
    fn connection_closed(&self, _connection: &ClientConnection) {}
}

/// A new connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionRejection {
    pub reason: &'static str,
    /// The connection is kept open for this time, so that the client does not reconnect immediately (KIP-612).
    pub close_after: Duration,
}

/// Resource limits for clients.
#[derive(Debug, Clone)]
pub struct ServerLimits {
    /// Largest Produce frame.
    pub request_bytes_max: usize,
    /// Budget for all requests in progress on all connections: half for small ones, half for large ones. Decoding uses
    /// as much in addition. Clients that have not authenticated yet use up to 64
    /// MiB in addition, and requests that wait for a rebalance a quarter of this value.
    pub memory_bytes_max: usize,
    /// Budget for all responses that are being loaded or written. Slow readers have half as much in addition.
    pub response_bytes_max: usize,
    pub connections_max: usize,
    /// A connection without a request in progress is closed after this time.
    pub idle_timeout: Duration,
    /// Requests of one connection that may be in progress. librdkafka sends one per partition and linger time. With a
    /// lower limit, an upload that collects data for a second would wait for requests that are still in the socket. A
    /// request other than Produce and Fetch counts as an eighth of the limit: see `request_reader.rs`.
    pub pipeline_max: usize,
    /// A client that takes longer to read one response counts as slow: see
    /// [`ResponseMemoryPool`](milepost_types::ResponseMemoryPool).
    pub slow_reader_timeout: Duration,
    /// A connection is closed if its client reads nothing for this time, or almost nothing for longer.
    pub write_stall_timeout: Duration,
    /// Limit for writing the remaining responses after the last request was read.
    pub drain_timeout: Duration,
}

impl ServerLimits {
    /// Largest frame of any API except Produce: one that can be decoded within the memory, whatever it contains.
    pub fn control_bytes_max(&self) -> usize {
        (self.memory_bytes_max / request_reader::DECODING_EXPANSION)
            .min(self.request_bytes_max)
            .max(CONTROL_FRAME_BYTES)
    }
}

impl Default for ServerLimits {
    fn default() -> Self {
        ServerLimits {
            request_bytes_max: 100 * 1024 * 1024,
            memory_bytes_max: 1024 * 1024 * 1024,
            response_bytes_max: 256 * 1024 * 1024,
            connections_max: 20_000,
            idle_timeout: Duration::from_secs(600),
            pipeline_max: 512,
            slow_reader_timeout: Duration::from_secs(1),
            write_stall_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

/// Memory for responses, as a fraction (one in this many) of the memory for requests.
const RESPONSE_MEMORY_SHARE: usize = 4;

impl From<&Config> for ServerLimits {
    fn from(config: &Config) -> Self {
        ServerLimits {
            request_bytes_max: config.request_bytes_max,
            memory_bytes_max: config.memory_bytes_max,
            response_bytes_max: config.memory_bytes_max / RESPONSE_MEMORY_SHARE,
            connections_max: config.connections_max,
            idle_timeout: config.connections_max_idle,
            ..ServerLimits::default()
        }
    }
}

/// The reason why the broker closed a connection. Logged and counted.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("socket: {0}")]
    Io(io::Error),
    #[error("invalid frame length {0}")]
    InvalidFrameLength(i32),
    #[error("{api:?} frame of {bytes} bytes exceeds the limit of {max}")]
    FrameTooLarge { api: ApiKey, bytes: usize, max: usize },
    #[error("the client uses TLS, but the listener does not")]
    TlsNotEnabled,
    #[error("TLS handshake failed: {0}")]
    Handshake(Cow<'static, str>),
    #[error("connection closed within a frame")]
    IncompleteFrame,
    #[error("frame of {bytes} bytes arrives too slowly")]
    SlowFrame { bytes: usize },
    #[error("no memory for the request")]
    NoMemory,
    #[error("API {key} version {version} is not supported")]
    Unsupported { key: i16, version: i16 },
    #[error(transparent)]
    Protocol(#[from] protocol::ProtocolError),
    #[error("client reads its responses too slowly")]
    SlowReader,
    #[error("responses not written before the drain timeout")]
    DrainTimeout,
    #[error("{0}")]
    Closed(Cow<'static, str>),
}

impl From<io::Error> for ConnectionError {
    fn from(cause: io::Error) -> Self {
        ConnectionError::Io(cause)
    }
}
