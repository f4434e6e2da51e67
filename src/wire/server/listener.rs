use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::available_parallelism;
use std::time::Duration;

use futures::FutureExt;
use ipnet::IpNet;
use milepost_base::metrics::MemoryUsage;
use milepost_base::runtime::net::{TcpListener, TcpStream};
use milepost_base::tls::ListenerTls;
use milepost_raft::{AddressShares, LogLimit, SocketHandle};
use milepost_types::ResponseMemoryPool;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use crate::server::address_counter::{AddressCounter, CountedConnection};
use crate::server::handshake::Handshakes;
use crate::server::memory::SharedRequestMemory;
use crate::server::request_reader::{DECODING_EXPANSION, PENDING_REQUEST_FACTOR};
use crate::server::time_slice::TimeSlice;
use crate::server::{
    ActiveClients, ClientConnection, ConnectionError, ConnectionRejection, OpenClients, Router, SMALL_FRAME_BYTES_MAX,
    SaslPolicy, ServerLimits, ServerMetrics, proxy_header, sasl_gate, session,
};

/// Pause after a failed accept, for example without free file descriptors, so that other connections can close.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Proxies send their header at once. If more headers are missing, the oldest connection is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const HEADERS_MAX: usize = 256;

/// Small requests get this fraction of the decoding memory: enough for at least five of the largest small requests.
/// Requests of clients that have not authenticated yet get as much.
const SMALL_DECODING_SHARE: usize = 12;

/// Memory for all requests of clients that have not authenticated yet.
const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// It is less if the memory for requests is small: one byte in this many.
const UNAUTHENTICATED_MEMORY_SHARE: usize = 16;

/// The connections of clients that have not authenticated yet, as a fraction (one in this many) of all connections.
const UNAUTHENTICATED_CONNECTIONS_SHARE: usize = 10;

/// There are also at most this many per core. As many TLS handshakes can start within two seconds.
const UNAUTHENTICATED_CONNECTIONS_PER_CORE: usize = 1000;

/// Requests that wait for a rebalance have this much in addition to the memory for requests: one byte in this many.
const REBALANCE_MEMORY_SHARE: usize = 4;

/// Memory of either all small or all large requests, or of those before authentication. None waits for the others.
pub(super) struct MemoryBudget {
    pub(super) memory: Arc<SharedRequestMemory>,
    /// Additional memory for requests that are being decoded.
    decoding: Arc<Semaphore>,
    decoding_bytes_max: usize,
}

impl MemoryBudget {
    fn new(memory: Arc<SharedRequestMemory>, decoding_bytes_max: usize) -> MemoryBudget {
        MemoryBudget { memory, decoding: Arc::new(Semaphore::new(decoding_bytes_max)), decoding_bytes_max }
    }

    /// Waits for the memory to decode a frame. To avoid deadlock, the holder must not wait for anything that is
    /// released only after another request is decoded.
    pub(super) async fn acquire_decoding(&self, frame_bytes: usize) -> OwnedSemaphorePermit {
        let bytes = (frame_bytes * DECODING_EXPANSION).min(self.decoding_bytes_max);
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.decoding.clone().acquire_many_owned(permits).await.expect("the semaphore is never closed")
    }
}

/// How the clients of a listener connect.
#[derive(Debug, Clone, Default)]
pub struct ListenerSecurity {
    /// `None` for connections without encryption.
    pub tls: Option<Arc<ListenerTls>>,
    /// `None` for clients without SASL.
    pub sasl: Option<Arc<SaslPolicy>>,
}

impl ListenerSecurity {
    /// Whether a connection begins with an exchange of messages before the first requests.
    fn has_handshake(&self) -> bool {
        self.sasl.is_some() || self.tls.is_some()
    }
}

/// The state shared by all connections of all listeners.
pub struct KafkaServer {
    router: Arc<dyn Router>,
    limits: ServerLimits,
    small: MemoryBudget,
    large: MemoryBudget,
    unauthenticated: MemoryBudget,
    pub(super) rebalance_memory: Arc<AddressShares>,
    response_pool: Arc<ResponseMemoryPool>,
    metrics: ServerMetrics,
    active_clients: Arc<ActiveClients>,
    open_clients: Arc<OpenClients>,
    handshakes: Handshakes,
    time_slice: TimeSlice,
    connections: Arc<AddressCounter>,
    unauthenticated_connections: Arc<AddressShares>,
    rejection_log: LogLimit,
    closed_log: LogLimit,
    pub(super) large_frame_log: LogLimit,
    next_client_id: AtomicU64,
}

impl KafkaServer {
    /// The server keeps `open_clients` up to date.
    pub fn new(router: Arc<dyn Router>, limits: ServerLimits, open_clients: Arc<OpenClients>) -> Arc<KafkaServer> {
        let metrics = ServerMetrics::default();
        let memory =
            |bytes, request_bytes_max| SharedRequestMemory::new(bytes, request_bytes_max, metrics.memory_waits.clone());
        let half = limits.memory_bytes_max / 2;
        let small = memory(half, SMALL_FRAME_BYTES_MAX * PENDING_REQUEST_FACTOR);
        let large = memory(half, limits.request_bytes_max.max(limits.control_bytes_max() * PENDING_REQUEST_FACTOR));
        let part = UNAUTHENTICATED_BYTES_MAX.min(limits.memory_bytes_max / UNAUTHENTICATED_MEMORY_SHARE);
        let unauthenticated = memory(part, sasl_gate::FRAME_BYTES_MAX * PENDING_REQUEST_FACTOR);
        let decoding = limits.memory_bytes_max.min(limits.control_bytes_max() * DECODING_EXPANSION);
        let small_decoding = decoding / SMALL_DECODING_SHARE;
        let cores = available_parallelism().map_or(1, NonZero::get);
        let unauthenticated_max = limits.connections_max / UNAUTHENTICATED_CONNECTIONS_SHARE;
        let unauthenticated_max = unauthenticated_max.clamp(1, UNAUTHENTICATED_CONNECTIONS_PER_CORE * cores);
        Arc::new(KafkaServer {
            router,
            small: MemoryBudget::new(small, small_decoding),
            large: MemoryBudget::new(large, decoding - 2 * small_decoding),
            unauthenticated: MemoryBudget::new(unauthenticated, small_decoding),
            rebalance_memory: AddressShares::new(limits.memory_bytes_max / REBALANCE_MEMORY_SHARE),
            response_pool: ResponseMemoryPool::new(limits.response_bytes_max),
            limits,
            metrics,
            active_clients: Arc::default(),
            open_clients,
            handshakes: Handshakes::new(),
            time_slice: TimeSlice::new(Handle::current().metrics().num_workers()),
            connections: Arc::default(),
            unauthenticated_connections: AddressShares::new(unauthenticated_max),
            rejection_log: LogLimit::default(),
            closed_log: LogLimit::default(),
            large_frame_log: LogLimit::default(),
            next_client_id: AtomicU64::new(0),
        })
    }

    pub fn metrics(&self) -> &ServerMetrics {
        &self.metrics
    }

    /// The memory budgets for requests and responses.
    pub fn memory_usage(&self) -> [MemoryUsage; 6] {
        let budgets = [&self.small, &self.large, &self.unauthenticated];
        let decoding_max: usize = budgets.iter().map(|budget| budget.decoding_bytes_max).sum();
        let decoding_free: usize = budgets.iter().map(|budget| budget.decoding.available_permits()).sum();
        let (rebalances, rebalances_max) = self.rebalance_memory.usage();
        let (responses, responses_max) = self.response_pool.usage();
        [
            self.small.memory.usage("small_requests"),
            self.large.memory.usage("large_requests"),
            self.unauthenticated.memory.usage("unauthenticated_requests"),
            MemoryUsage { budget: "decoding", bytes: decoding_max - decoding_free, limit_bytes: decoding_max },
            MemoryUsage { budget: "rebalances", bytes: rebalances, limit_bytes: rebalances_max },
            MemoryUsage { budget: "responses", bytes: responses, limit_bytes: responses_max },
        ]
    }

    pub fn active_clients(&self) -> &Arc<ActiveClients> {
        &self.active_clients
    }

    pub(super) fn limits(&self) -> &ServerLimits {
        &self.limits
    }

    pub(super) fn response_pool(&self) -> &Arc<ResponseMemoryPool> {
        &self.response_pool
    }

    pub(super) fn router(&self) -> &dyn Router {
        &*self.router
    }

    pub(super) fn memory_budget(&self, frame_bytes: usize, is_authenticated: bool) -> &MemoryBudget {
        if !is_authenticated {
            &self.unauthenticated
        } else if frame_bytes <= SMALL_FRAME_BYTES_MAX {
            &self.small
        } else {
            &self.large
        }
    }

    /// Accepts connections until `shutdown` becomes true. Returns when the last connection has closed: requests in
    /// progress may finish within `drain_timeout`.
    /// Connections from `proxies` must begin with a PROXY header.
    pub async fn serve(
        self: Arc<Self>,
        proxies: &[IpNet],
        listener: TcpListener,
        name: &str,
        security: ListenerSecurity,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let name: Arc<str> = name.into();
        let mut proxied = JoinSet::new();
        let mut awaited = VecDeque::new();
        let mut sessions = JoinSet::new();
        let session_shutdown = shutdown.clone();
        loop {
            let (socket, address) = tokio::select! {
                () = shutdown_requested(&mut shutdown) => break,
                Some(ended) = sessions.join_next() => {
                    // A panic in a request handler closes only the connection of that request, and must be logged.
                    if let Err(error) = ended {
                        error!(listener = %name, %error, "connection failed");
                    }
                    continue;
                }
                Some(named) = proxied.join_next() => match named {
                    Ok(Some(connection)) => connection,
                    _ => continue,
                },
                accepted = listener.accept() => match accepted {
                    Ok((socket, address)) if proxies.iter().any(|of| of.contains(&address.ip().to_canonical())) => {
                        awaited.retain(|task: &AbortHandle| !task.is_finished());
                        awaited.push_back(proxied.spawn(self.clone().name_client(socket, address)));
                        if awaited.len() > HEADERS_MAX && let Some(oldest) = awaited.pop_front() {
                            oldest.abort();
                            self.reject_proxy(address, &io::Error::other("too many connections send no PROXY header"));
                        }
                        continue;
                    }
                    Ok(connection) => connection,
                    Err(error) => {
                        if let Some(omitted) = self.rejection_log.admit() {
                            warn!(listener = %name, %error, omitted, "failed to accept connection");
                        }
                        sleep(ACCEPT_PAUSE).await;
                        continue;
                    }
                },
            };
            let delay = self.router.accept_delay();
            if !delay.is_zero() {
                let _ = timeout(delay, shutdown_requested(&mut shutdown)).await;
            }
            let client = ClientConnection::new(self.next_client_id.fetch_add(1, Relaxed), address, name.clone());
            let client = match &security.sasl {
                Some(policy) => client.requiring_sasl(policy.clone()),
                None => client,
            };
            self.clone().open(Arc::new(client), socket, &security, &mut sessions, session_shutdown.clone());
        }
        drop(proxied);
        drop(listener);
        let all = async { while sessions.join_next().await.is_some() {} };
        // Each session drains by itself. Only sessions that wait for a handler to accept a request have to be aborted.
        if timeout(self.limits.drain_timeout * 2, all).await.is_err() {
            sessions.shutdown().await;
        }
    }

    /// Returns the socket with the address of the client behind a proxy.
    async fn name_client(self: Arc<Self>, mut socket: TcpStream, proxy: SocketAddr) -> Option<(TcpStream, SocketAddr)> {
        let read = timeout(HEADER_TIMEOUT, proxy_header::read_client(&mut socket)).await;
        match read.unwrap_or_else(|_| Err(io::Error::other("there is no PROXY header in time"))) {
            Ok(client) => return Some((socket, client.unwrap_or(proxy))),
            // A health check that only connects.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || is_disconnect(&error) => {}
            Err(error) => self.reject_proxy(proxy, &error),
        }
        None
    }

    fn reject_proxy(&self, proxy: SocketAddr, error: &io::Error) {
        self.metrics.connections_refused.fetch_add(1, Relaxed);
        if let Some(omitted) = self.rejection_log.admit() {
            warn!(%proxy, %error, omitted, "connection rejected");
        }
    }

    fn open(
        self: Arc<Self>,
        client: Arc<ClientConnection>,
        socket: TcpStream,
        security: &ListenerSecurity,
        sessions: &mut JoinSet<()>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let open = OpenConnection::new(self.clone(), client.clone());
        let admitted = self.admit(&client, open.counted.count, security.has_handshake());
        if let Err(ConnectionRejection { reason, close_after }) = admitted {
            self.metrics.connections_refused.fetch_add(1, Relaxed);
            if let Some(omitted) = self.rejection_log.admit() {
                warn!(%client, reason, omitted, "connection rejected");
            }
            if !close_after.is_zero() {
                sessions.spawn(async move {
                    let _held = (open, socket);
                    let _ = timeout(close_after, shutdown_requested(&mut shutdown)).await;
                });
            }
            return;
        }
        self.metrics.connections_accepted.fetch_add(1, Relaxed);
        self.open_clients.add(&client);
        let tls = security.tls.clone();
        sessions.spawn(async move {
            let _open = open;
            let connection = pin!(async {
                match tls {
                    // Boxed, so that connections without TLS do not reserve memory for a handshake.
                    Some(tls) => self.clone().run_encrypted(client.clone(), socket, tls, shutdown).boxed().await,
                    None => self.clone().run_plain(client.clone(), socket, shutdown).await,
                }
            });
            let result = self.time_slice.run(connection).await;
            match &result {
                Ok(()) | Err(ConnectionError::Io(_) | ConnectionError::IncompleteFrame) => {
                    client.state.end.mark_closed_by_client()
                }
                Err(_) => client.state.end.mark_closed_by_broker(),
            }
            match result {
                Ok(()) => debug!(%client, "connection closed"),
                Err(ConnectionError::Io(error)) if is_disconnect(&error) => {
                    debug!(%client, %error, "client disconnected")
                }
                Err(error) => {
                    if error.is_caused_by_frame() {
                        self.metrics.invalid_frames.fetch_add(1, Relaxed);
                    }
                    if matches!(error, ConnectionError::SlowReader) {
                        self.metrics.slow_readers_closed.fetch_add(1, Relaxed);
                    }
                    if let ConnectionError::Handshake(reason) = &error {
                        self.router.handshake_failed(&client, reason);
                    }
                    if let Some(omitted) = self.closed_log.admit() {
                        // As a string, because it may contain text from the client, and is then quoted.
                        info!(%client, error = error.to_string(), omitted, "connection closed by broker");
                    }
                }
            }
        });
    }

    /// `count` is the number of connections from the address of the client.
    ///
    /// # Errors
    /// There are too many connections.
    fn admit(&self, client: &ClientConnection, count: usize, has_handshake: bool) -> Result<(), ConnectionRejection> {
        let rejected = |reason| Err(ConnectionRejection { reason, close_after: Duration::ZERO });
        if self.metrics.connections_open.load(Relaxed) > self.limits.connections_max as u64 {
            return rejected("too many connections");
        }
        let address = client.address.ip();
        self.router.admit_connection(address, count)?;
        if has_handshake {
            match self.unauthenticated_connections.add(address, 1) {
                Some(counted) => client.count_until_authenticated(counted),
                None => return rejected("too many unauthenticated connections"),
            }
        }
        Ok(())
    }

    async fn run_plain(
        self: Arc<Self>,
        client: Arc<ClientConnection>,
        socket: TcpStream,
        shutdown: watch::Receiver<bool>,
    ) -> Result<(), ConnectionError> {
        milepost_base::runtime::prepare_socket(&socket)?;
        let handle = SocketHandle::of(&socket);
        let (read, write) = socket.into_split();
        let write = client.state.socket.attach(handle, write);
        session::run(self, client, (read, write), shutdown).await
    }

    async fn run_encrypted(
        self: Arc<Self>,
        client: Arc<ClientConnection>,
        socket: TcpStream,
        tls: Arc<ListenerTls>,
        mut shutdown: watch::Receiver<bool>,
    ) -> Result<(), ConnectionError> {
        milepost_base::runtime::prepare_socket(&socket)?;
        let stream = tokio::select! {
            () = shutdown_requested(&mut shutdown) => return Ok(()),
            error = client.displaced() => return Err(error),
            // Boxed, so that its memory is free again after the handshake.
            stream = self.handshakes.accept(&tls, &client, socket).boxed() => stream?,
        };
        let handle = SocketHandle::of(stream.get_ref().0);
        let (read, write) = tokio::io::split(stream);
        let write = client.state.socket.attach(handle, write);
        session::run(self, client, (read, write), shutdown).await
    }
}

/// Counts a connection as open until it is dropped.
struct OpenConnection {
    server: Arc<KafkaServer>,
    client: Arc<ClientConnection>,
    counted: CountedConnection,
}

impl OpenConnection {
    fn new(server: Arc<KafkaServer>, client: Arc<ClientConnection>) -> Self {
        server.metrics.connections_open.fetch_add(1, Relaxed);
        let counted = server.connections.add(client.address.ip().to_canonical());
        OpenConnection { server, client, counted }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.server.metrics.connections_open.fetch_sub(1, Relaxed);
        self.server.metrics.connections_closed.fetch_add(1, Relaxed);
        self.server.active_clients.add(&self.client.state);
        self.server.open_clients.remove(&self.client);
        self.server.router.connection_closed(&self.client);
    }
}

/// Returns when the shutdown has been requested, or when its sender was dropped.
pub(super) async fn shutdown_requested(shutdown: &mut watch::Receiver<bool>) {
    let _ = shutdown.wait_for(|stop| *stop).await;
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

impl ConnectionError {
    /// True if data that the client sent caused the connection to close.
    fn is_caused_by_frame(&self) -> bool {
        match self {
            ConnectionError::InvalidFrameLength(_)
            | ConnectionError::FrameTooLarge { .. }
            | ConnectionError::TlsNotEnabled
            | ConnectionError::IncompleteFrame
            | ConnectionError::SlowFrame { .. }
            | ConnectionError::Unsupported { .. }
            | ConnectionError::Protocol(_) => true,
            ConnectionError::Io(_)
            | ConnectionError::Handshake(_)
            | ConnectionError::NoMemory
            | ConnectionError::SlowReader
            | ConnectionError::DrainTimeout
            | ConnectionError::Closed(_) => false,
        }
    }
}
