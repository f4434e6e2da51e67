use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use milepost_base::metrics::RequestTrace;
use milepost_types::{MemoryPermit, ResponseMemory};
use tokio::io::AsyncRead;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

use crate::protocol::{ApiKey, RequestHeader};
use crate::server::frames::{IncomingFrame, RequestFrameReader};
use crate::server::memory::RequestMemory;
use crate::server::{
    ApiSupport, ClientConnection, ConnectionError, KafkaRequest, KafkaServer, ResponseFuture, SMALL_FRAME_BYTES_MAX,
    UNSUPPORTED_VERSION, bare_sasl, sasl_gate,
};

/// Factor between the size of a request and the memory that decoding takes. The worst case is a body of many empty
/// structs: an array reserves as many elements as there are bytes left, and grows by doubling. `decoders_test` verifies
/// this for every API; the largest factor found was 158.
pub const DECODING_EXPANSION: usize = 192;

/// A request other than Produce is charged this many times its frame size until it is processed, so that thousands of
/// long polls do not use up the budget.
pub(super) const PENDING_REQUEST_FACTOR: usize = 4;

/// A large Fetch is a long poll of a client with very many partitions. Its decoded form is dropped early.
const PENDING_FETCH_FACTOR: usize = 32;

/// Concurrent requests of one connection with handlers that do not acquire response memory first. Their responses are
/// built immediately and then wait to be written: 512 of them could take as many megabytes. Kafka processes one request
/// at a time.
const UNBUDGETED_REQUESTS_MAX: usize = 8;

/// A century. Longer times may overflow an [`Instant`].
const IDLE_TIMEOUT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// Reads requests from a socket and starts them one after the other.
pub(super) struct RequestReader<R> {
    pub(super) server: Arc<KafkaServer>,
    pub(super) client: Arc<ClientConnection>,
    pub(super) frames: RequestFrameReader<R>,
    /// Limits the requests in progress on this connection: see [`permits`].
    pub(super) pipeline: Arc<Semaphore>,
    /// No request is started before this time.
    pub(super) muted_until: watch::Receiver<Option<Instant>>,
    /// Completes at shutdown. Nothing is read after that.
    pub(super) shutdown: BoxFuture<'static, ()>,
    /// The idle timeout. Postponing a timer is cheaper than a new one for each request.
    pub(super) idle: Pin<Box<Sleep>>,
    /// A fetch may be in progress.
    pub(super) has_fetched: bool,
}

/// A request that is in progress.
pub(super) struct StartedRequest {
    pub(super) context: ResponseContext,
    pub(super) response: ResponseFuture,
    /// Memory of the frame, held until the result of the request is known.
    pub(super) memory: Option<MemoryPermit>,
    /// Notified when another client needs this memory.
    pub(super) displaced: Option<Arc<Notify>>,
}

/// Data for encoding and sending the response to a request.
pub(super) struct ResponseContext {
    pub(super) api: ApiKey,
    pub(super) version: i16,
    pub(super) correlation_id: i32,
    /// See [`bare_sasl`].
    pub(super) is_bare: bool,
    pub(super) charge: RequestCharge,
    pub(super) trace: Arc<RequestTrace>,
}

/// Resources that a request holds until its response is written.
pub(super) struct RequestCharge {
    /// Memory of the response. Zero until the handler acquires it.
    pub(super) response_memory: ResponseMemory,
    _pipeline: OwnedSemaphorePermit,
}

#[cfg(test)]
impl RequestCharge {
    /// Holds only response memory.
    pub(super) fn for_tests(response_memory: ResponseMemory) -> RequestCharge {
        let pipeline = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("one permit is available");
        RequestCharge { response_memory, _pipeline: pipeline }
    }
}

impl<R: AsyncRead + Unpin> RequestReader<R> {
    /// Starts and returns the next request; `None` when the client has closed the connection, when it is idle for too
    /// long, or at shutdown.
    pub(super) async fn next(&mut self) -> Result<Option<StartedRequest>, ConnectionError> {
        let deadline = match self.client.sasl() {
            Some(gate) => gate.wait_until_unlocked().await?,
            None => None,
        };
        self.frames.is_bare = deadline.is_some() && self.client.sasl().is_some_and(|gate| gate.has_bare_messages());
        match deadline {
            Some(deadline) => {
                let client = self.client.clone();
                let started = pin!(timeout_at(deadline, self.start_next()));
                tokio::select! {
                    error = client.displaced() => Err(error),
                    started = started => started.unwrap_or_else(|_| Err(sasl_gate::timed_out())),
                }
            }
            None => self.start_next().await,
        }
    }

    async fn start_next(&mut self) -> Result<Option<StartedRequest>, ConnectionError> {
        const OPEN: &str = "our semaphores are never closed";
        let Some(arriving) = self.arriving().await? else {
            return Ok(None);
        };
        let (api, version) = self.check_frame(arriving)?;
        let is_fetch = matches!(api, ApiKey::Fetch | ApiKey::ShareFetch);
        // An end offset that is read during an earlier long poll can be below the records that this poll returns. librdkafka
        // would then assume that the log was truncated.
        let reads_end_offsets = matches!(api, ApiKey::OffsetForLeaderEpoch | ApiKey::ListOffsets);
        if is_fetch || (reads_end_offsets && self.has_fetched) {
            if !self.wait_for_earlier_responses().await {
                return Ok(None);
            }
            self.has_fetched = is_fetch;
        }
        let permits = permits(api, self.server.limits().pipeline_max);
        let pipeline = self.pipeline.clone().acquire_many_owned(permits).await.expect(OPEN);
        if !self.wait_until_unmuted().await {
            return Ok(None);
        }
        // After waiting, because the session may have expired in the meantime.
        let is_authenticated = match self.client.sasl() {
            Some(gate) => gate.check_request(api, arriving.bytes).await?,
            None => true,
        };
        let trace = RequestTrace::start();
        let budget = self.server.memory_budget(arriving.bytes, is_authenticated);
        let mut memory = budget.memory.request(self.client.address.ip(), charged_bytes(api, arriving.bytes));
        let frame = tokio::select! {
            biased;
            frame = self.frames.read_frame(arriving, &mut memory) => frame?,
            () = &mut self.shutdown => return Ok(None),
        };
        memory.charge_complete().await?;
        let poll_time_max = memory.poll_time_max();
        let metrics = self.server.metrics();
        metrics.count_request(api);
        let response_memory = ResponseMemory::new(self.server.response_pool());
        // No deadlock: a request that waits here already has its whole frame, and a request that is being decoded waits
        // for no other memory.
        let decoding = match api {
            // The decoder of Produce shares the frame and limits its other allocations.
            ApiKey::Produce => None,
            _ => Some(budget.acquire_decoding(frame.len() * nesting_factor(api)).await),
        };
        let (memory, displaced) = self.memory_until_processed(api, frame.len(), memory)?;
        let RequestHeader { client_id, body } = match version {
            UNSUPPORTED_VERSION => RequestHeader { client_id: None, body: Bytes::new() },
            _ if self.frames.is_bare => RequestHeader { client_id: None, body: bare_sasl::request_body(frame)? },
            _ => RequestHeader::parse(api, version, frame)?,
        };
        self.client.state.activity.add_request(api, arriving.bytes);
        self.client.state.set_client_id(client_id.as_deref().unwrap_or(""));
        let request = KafkaRequest {
            api,
            version,
            correlation_id: arriving.prefix.correlation_id,
            client_id,
            body,
            frame_bytes: arriving.bytes,
            memory: memory.clone(),
            response_memory: response_memory.clone(),
            poll_time_max,
        };
        let response = trace.scope(self.server.router().start(&self.client, request)).await;
        drop(decoding);
        self.server.active_clients().add(&self.client.state);
        let context = ResponseContext {
            api,
            version: version.max(0),
            correlation_id: arriving.prefix.correlation_id,
            is_bare: self.frames.is_bare,
            charge: RequestCharge { response_memory, _pipeline: pipeline },
            trace,
        };
        // The handler of Produce holds the memory itself, and releases it before it waits for the log archive.
        let memory = (api != ApiKey::Produce).then_some(memory);
        Ok(Some(StartedRequest { context, response, memory, displaced }))
    }

    /// JoinGroup and SyncGroup wait for other members, for as long as these choose. So they move to a separate budget, in
    /// which other clients can displace them.
    fn memory_until_processed(
        &self,
        api: ApiKey,
        frame_bytes: usize,
        memory: RequestMemory,
    ) -> Result<(MemoryPermit, Option<Arc<Notify>>), ConnectionError> {
        if !matches!(api, ApiKey::JoinGroup | ApiKey::SyncGroup) {
            return Ok((Arc::new(memory), None));
        }
        // The frame, and the coordinator's copy.
        let share = self.server.rebalance_memory.add(self.client.address.ip(), 2 * frame_bytes);
        let share = share.ok_or(ConnectionError::NoMemory)?;
        let displaced = share.displaced.clone();
        Ok((Arc::new(share), Some(displaced)))
    }

    async fn arriving(&mut self) -> Result<Option<IncomingFrame>, ConnectionError> {
        loop {
            self.idle.as_mut().reset(Instant::now() + self.server.limits().idle_timeout.min(IDLE_TIMEOUT_MAX));
            tokio::select! {
                biased;
                () = &mut self.shutdown => return Ok(None),
                arriving = self.frames.next() => {
                    if matches!(arriving, Ok(None) | Err(ConnectionError::Io(_))) {
                        self.client.state.end.mark_closed_by_client();
                    }
                    return arriving;
                }
                () = &mut self.idle => {}
            }
            // A request in progress may take longer than the idle timeout.
            if self.pipeline.available_permits() == self.server.limits().pipeline_max {
                return Ok(None);
            }
        }
    }

    /// Waits until all earlier responses are written; false at shutdown. Fetches acquire the memory of their response
    /// themselves. Behind a long poll they would hold it for as long as the client likes, and the response to that poll
    /// could wait for it for ever. Kafka also processes the fetches of a connection one at a time.
    async fn wait_for_earlier_responses(&mut self) -> bool {
        let all = u32::try_from(self.server.limits().pipeline_max).unwrap_or(u32::MAX);
        tokio::select! {
            biased;
            _ = self.pipeline.acquire_many(all) => true,
            () = &mut self.shutdown => false,
        }
    }

    /// Waits until the client is no longer throttled; false at shutdown. Called between two frames, so that a throttled
    /// client holds no memory that others could use.
    async fn wait_until_unmuted(&mut self) -> bool {
        loop {
            let until = *self.muted_until.borrow();
            let Some(until) = until.filter(|until| *until > Instant::now()) else { return true };
            tokio::select! {
                () = &mut self.shutdown => return false,
                () = sleep_until(until) => {}
            }
        }
    }

    /// Accepts or rejects a frame by API, version and size.
    fn check_frame(&self, arriving: IncomingFrame) -> Result<(ApiKey, i16), ConnectionError> {
        let prefix = arriving.prefix;
        let (api, version) = match self.server.router().support(prefix.api_key, prefix.version) {
            ApiSupport::Supported(api) => (api, prefix.version),
            ApiSupport::UnsupportedApiVersions => (ApiKey::ApiVersions, UNSUPPORTED_VERSION),
            ApiSupport::Unsupported => {
                return Err(ConnectionError::Unsupported { key: prefix.api_key, version: prefix.version });
            }
        };
        let limits = self.server.limits();
        let max = match api {
            ApiKey::Produce => limits.request_bytes_max,
            _ if STREAMS_APIS.contains(&api) => limits.control_bytes_max() / nesting_factor(api),
            _ => limits.control_bytes_max(),
        };
        if arriving.bytes > max {
            return Err(ConnectionError::FrameTooLarge { api, bytes: arriving.bytes, max });
        }
        if arriving.bytes > max / 5 * 4 && self.server.large_frame_log.admit().is_some() {
            let setting = if api == ApiKey::Produce { "request_bytes_max" } else { "memory" };
            tracing::warn!(client = %self.client, ?api, bytes = arriving.bytes, max, setting, "request near the limit of its size");
        }
        Ok((api, version))
    }
}

/// Their frames are smaller by their [`nesting_factor`], so that they need no more memory than others.
const STREAMS_APIS: [ApiKey; 3] =
    [ApiKey::StreamsGroupHeartbeat, ApiKey::StreamsGroupDescribe, ApiKey::StreamsGroupTopologyDescriptionUpdate];

/// Multiplies [`DECODING_EXPANSION`] for requests with nested arrays of large structs, each of which reserves memory.
pub fn nesting_factor(api: ApiKey) -> usize {
    match api {
        ApiKey::OffsetFetch => 2,
        _ if STREAMS_APIS.contains(&api) => 4,
        _ => 1,
    }
}

/// The number of pipeline permits that a request takes.
fn permits(api: ApiKey, pipeline_max: usize) -> u32 {
    match api {
        // Responses of Produce are small, and Fetch acquires memory before it reads.
        ApiKey::Produce | ApiKey::Fetch => 1,
        _ => u32::try_from(pipeline_max / UNBUDGETED_REQUESTS_MAX).unwrap_or(u32::MAX).max(1),
    }
}

/// The memory that a request is charged until it is processed.
fn charged_bytes(api: ApiKey, frame_bytes: usize) -> usize {
    match api {
        ApiKey::Produce => frame_bytes,
        ApiKey::Fetch if frame_bytes > SMALL_FRAME_BYTES_MAX => frame_bytes * PENDING_FETCH_FACTOR,
        _ => frame_bytes * PENDING_REQUEST_FACTOR,
    }
}
