use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI16, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use milepost_types::StorageClass;
use tokio::time::Instant;

use crate::metrics::{FetchStage, ProduceStage};

tokio::task_local! {
    static CURRENT: Arc<RequestTrace>;
}

/// The result and the stages of one request. Like a span of `tracing`, it is available to all code that the handler
/// calls; outside of a request, the functions without `self` do nothing.
#[derive(Debug)]
pub struct RequestTrace {
    started: Instant,
    /// The first error code in the response.
    error: AtomicI16,
    /// The end of each [`ProduceStage`] in microseconds after the start; 0 if it has not ended.
    stage_ends: [AtomicU64; ProduceStage::ALL.len()],
    is_zonal: AtomicBool,
    wait_micros: AtomicU64,
    /// The slowest source of records, as an index of [`FetchStage::ALL`]; 0 if none were read.
    source: AtomicU8,
}

impl RequestTrace {
    pub fn start() -> Arc<RequestTrace> {
        Arc::new(RequestTrace {
            started: Instant::now(),
            error: AtomicI16::default(),
            stage_ends: Default::default(),
            is_zonal: AtomicBool::default(),
            wait_micros: AtomicU64::default(),
            source: AtomicU8::default(),
        })
    }

    /// Makes this the current trace while the future is polled.
    pub fn scope<F: Future>(self: &Arc<Self>, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }

    /// The current trace, for work that continues in another task.
    pub fn current() -> Option<Arc<RequestTrace>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// The time since the start of the current request; zero without one.
    pub fn current_age() -> Duration {
        CURRENT.try_with(|trace| trace.started.elapsed()).unwrap_or_default()
    }

    fn update_current(update: impl FnOnce(&RequestTrace)) {
        let _ = CURRENT.try_with(|trace| update(trace));
    }

    /// Records an error code of the response, unless it is 0 or there is an earlier one.
    pub fn record_error(code: i16) {
        if code != 0 {
            Self::update_current(|trace| _ = trace.error.compare_exchange(0, code, Relaxed, Relaxed));
        }
    }

    /// Records that the current Fetch has read records from this source.
    pub fn record_source(source: FetchStage) {
        Self::update_current(|trace| _ = trace.source.fetch_max(source as u8, Relaxed));
    }

    /// Runs a future in which the current Fetch waits for new records.
    pub async fn measure_wait<F: Future>(wait: F) -> F::Output {
        let started = Instant::now();
        let output = wait.await;
        let micros = started.elapsed().as_micros() as u64;
        Self::update_current(|trace| _ = trace.wait_micros.fetch_add(micros, Relaxed));
        output
    }

    /// Ends a stage of the current Produce request.
    pub fn end_current_stage(stage: ProduceStage) {
        Self::update_current(|trace| trace.end_stage(stage, Instant::now()));
    }

    /// For a request with batches in several objects, the latest call counts.
    pub fn end_stage(&self, stage: ProduceStage, now: Instant) {
        let micros = now.saturating_duration_since(self.started).as_micros() as u64;
        self.stage_ends[stage as usize].fetch_max(micros.max(1), Relaxed);
    }

    /// Records that the upload of an object with batches of this request has ended, with or without success.
    pub fn end_put(&self, class: StorageClass, now: Instant) {
        self.is_zonal.store(class == StorageClass::Zonal, Relaxed);
        self.end_stage(ProduceStage::Put, now);
    }

    /// The first error code in the response; 0 if there is none.
    pub fn error(&self) -> i16 {
        self.error.load(Relaxed)
    }

    /// The time since the start, without the wait for new records.
    pub fn duration(&self) -> Duration {
        self.started.elapsed().saturating_sub(self.wait())
    }

    pub(super) fn wait(&self) -> Duration {
        Duration::from_micros(self.wait_micros.load(Relaxed))
    }

    pub(super) fn source(&self) -> Option<FetchStage> {
        Some(FetchStage::ALL[usize::from(self.source.load(Relaxed))]).filter(|stage| *stage != FetchStage::Wait)
    }

    pub(super) fn class(&self) -> StorageClass {
        if self.is_zonal.load(Relaxed) { StorageClass::Zonal } else { StorageClass::Regional }
    }

    /// Divides the duration of a Produce request among its stages. `None` if no batch was accepted.
    pub(super) fn produce_stages(&self, duration: Duration) -> Option<[Duration; ProduceStage::ALL.len()]> {
        let end_of = |stage: ProduceStage| {
            Some(self.stage_ends[stage as usize].load(Relaxed)).filter(|end| *end > 0).map(Duration::from_micros)
        };
        end_of(ProduceStage::Admit)?;
        // A request that times out has its results before its earlier stages end.
        let results = end_of(ProduceStage::Commit).unwrap_or(duration).min(duration);
        let mut start = Duration::ZERO;
        Some(ProduceStage::ALL.map(|stage| {
            let latest = if stage == ProduceStage::Respond { duration } else { results };
            let end = end_of(stage).unwrap_or(latest).clamp(start, latest);
            end - std::mem::replace(&mut start, end)
        }))
    }
}
