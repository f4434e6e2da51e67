use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use milepost_base::metrics::{Histogram, HistogramSnapshot, RequestTrace, StageHistograms};

use crate::protocol::{ApiKey, ErrorCode};
use crate::server::RequestOutcome;

/// Largest API key + 1.
const API_KEYS: usize = 94;

/// Results of a request: its connection was closed, or an error code from -1 on.
const RESULTS: usize = 192;
const FIRST_CODE: i16 = ErrorCode::UnknownServerError as i16;

/// The finished requests of one API.
#[derive(Debug)]
struct ApiMetrics {
    durations: Histogram,
    results: [AtomicU64; RESULTS],
}

/// Metrics of the server. Updated by the connections.
#[derive(Debug)]
pub struct ServerMetrics {
    pub connections_open: AtomicU64,
    /// Without the rejected ones.
    pub connections_accepted: AtomicU64,
    /// Connections that were rejected because too many were open or came from one address.
    pub connections_refused: AtomicU64,
    /// Accepted and rejected connections that have ended.
    pub connections_closed: AtomicU64,
    /// Invalid frames. Each closes its connection.
    pub invalid_frames: AtomicU64,
    /// Requests that had to wait for memory.
    pub memory_waits: Arc<AtomicU64>,
    /// Connections that were closed because the client read its responses too slowly.
    pub slow_readers_closed: AtomicU64,
    pub bytes_out: AtomicU64,
    pub stages: Arc<StageHistograms>,
    requests: [AtomicU64; API_KEYS],
    finished: Vec<ApiMetrics>,
}

impl Default for ServerMetrics {
    fn default() -> Self {
        let api = |_| ApiMetrics { durations: Histogram::default(), results: [const { AtomicU64::new(0) }; RESULTS] };
        ServerMetrics {
            connections_open: AtomicU64::new(0),
            connections_accepted: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            connections_closed: AtomicU64::new(0),
            invalid_frames: AtomicU64::new(0),
            memory_waits: Arc::default(),
            slow_readers_closed: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            stages: Arc::default(),
            requests: [const { AtomicU64::new(0) }; API_KEYS],
            finished: (0..API_KEYS).map(api).collect(),
        }
    }
}

impl ServerMetrics {
    /// Number of started requests of an API.
    pub fn requests(&self, api: ApiKey) -> u64 {
        self.requests.get(api as usize).map_or(0, |count| count.load(Relaxed))
    }

    /// The durations of the finished requests of an API.
    pub fn durations(&self, api: ApiKey) -> HistogramSnapshot {
        self.finished.get(api as usize).map(|api| api.durations.snapshot()).unwrap_or_default()
    }

    /// Numbers of finished requests of an API, by the first error code in the response. `None` is for requests that closed
    /// their connection without a response.
    pub fn results(&self, api: ApiKey) -> impl Iterator<Item = (Option<i16>, u64)> {
        let codes = std::iter::once(None).chain((FIRST_CODE..).map(Some));
        let counts = self.finished.get(api as usize).into_iter().flat_map(|api| &api.results);
        codes.zip(counts.map(|count| count.load(Relaxed)))
    }

    /// Called when the response to a request is the next one to be written.
    pub(super) fn observe_response(&self, api: ApiKey, trace: &RequestTrace, outcome: &RequestOutcome) {
        let Some(finished) = self.finished.get(api as usize) else { return };
        let result = match outcome {
            RequestOutcome::Close(_) => 0,
            _ => trace.error().abs_diff(FIRST_CODE) as usize + 1,
        };
        if let Some(count) = finished.results.get(result) {
            count.fetch_add(1, Relaxed);
        }
        let duration = trace.duration();
        finished.durations.observe(duration);
        match api {
            ApiKey::Produce => self.stages.observe_produce(trace, duration),
            ApiKey::Fetch => self.stages.observe_fetch(trace, duration),
            _ => {}
        }
    }

    pub(super) fn count_request(&self, api: ApiKey) {
        if let Some(count) = self.requests.get(api as usize) {
            count.fetch_add(1, Relaxed);
        }
    }
}
