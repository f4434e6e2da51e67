use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_base::config::Config;
use milepost_base::metrics::RequestTrace;
use milepost_types::StorageClass;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep};

use crate::ingest::put_token_bucket::PutTokenBucket;
use crate::upload::{PARTIAL_UPLOADS_MAX, PendingBatch, SealedBuffer, UploadGuard};

/// The most queued calls per storage class.
const QUEUE_MAX: usize = 1024;

/// The most Produce requests per object under light load. Above that (in this object or the previous one) load is
/// heavy: there are fewer and larger objects.
pub const LIGHT_REQUESTS_MAX: usize = 4;

/// Load is also heavy above this mean rate, however few requests it has.
const LIGHT_BYTES_PER_SECOND: f64 = 256e3;
/// The time over which that mean is taken.
const LIGHT_SECONDS: f64 = 10.0;

#[derive(Debug, Clone, Copy)]
pub struct IngestConfig {
    /// Limit for PUT requests; `None` if requests are free.
    pub put_budget: Option<PutBudget>,
    /// A buffer of this size is sealed even if the budget has no token.
    pub object_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub struct PutBudget {
    pub per_second: f64,
    /// The most unused requests that are saved.
    pub capacity: f64,
}

impl From<&Config> for IngestConfig {
    fn from(config: &Config) -> Self {
        let budget = |per_second| PutBudget { per_second, capacity: config.puts_burst.into() };
        IngestConfig { put_budget: config.puts_per_second.map(budget), object_bytes: config.object_bytes }
    }
}

/// How long batches of relaxed topics wait for others.
pub const RELAXED_WAIT_MAX: Duration = Duration::from_secs(1);

/// The batches of one Produce request for one storage class.
#[derive(Default)]
pub struct IngestCall {
    pub batches: Vec<PendingBatch>,
    /// Whether any of the topics does not have `milepost.latency=relaxed`.
    pub is_urgent: bool,
    pub trace: Option<Arc<RequestTrace>>,
}

/// The broker is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the broker is stopping")]
pub struct IngestClosed;

/// The broker's share of the PUT requests that the brokers of its zone may make together. `None` if requests are free.
#[derive(Debug, Clone)]
pub struct PutShare(Option<Arc<Mutex<PutTokenBucket>>>);

impl PutShare {
    /// The rate that this broker adds to the budget of its zone; 0 if requests are free.
    pub fn configured_per_second(&self) -> f64 {
        self.0.as_ref().map_or(0.0, |budget| budget.lock().expect("no holder panics").configured_per_second())
    }

    /// The unused PUT requests that the budget has saved; `None` if requests are free.
    pub fn saved(&self) -> Option<f64> {
        self.0.as_ref().map(|budget| budget.lock().expect("no holder panics").saved(Instant::now()))
    }

    pub fn set(&self, per_second: f64, valid_for: Duration) {
        if let Some(budget) = &self.0 {
            budget.lock().expect("no holder panics").set_share(per_second, Instant::now(), valid_for);
        }
    }
}

/// Accepts validated batches. Cheap to clone.
#[derive(Clone)]
pub struct Ingest {
    put_share: PutShare,
    queues: BTreeMap<StorageClass, mpsc::Sender<IngestCall>>,
}

impl Ingest {
    /// Starts a task for each storage class, which owns the open buffer of that class. The task ends when the last
    /// handle has been dropped and the last buffer is sealed. All classes share one budget.
    pub fn start(
        config: IngestConfig,
        classes: impl IntoIterator<Item = (StorageClass, mpsc::Sender<SealedBuffer>)>,
    ) -> Ingest {
        let budget = match config.put_budget {
            Some(budget) => PutTokenBucket::new(budget.per_second, budget.capacity, Instant::now()),
            None => PutTokenBucket::for_free_requests(Instant::now()),
        };
        let budget = Arc::new(Mutex::new(budget));
        let put_share = PutShare(config.put_budget.map(|_| budget.clone()));
        let start = |(class, uploads)| {
            let (queue, calls) = mpsc::channel(QUEUE_MAX);
            let buffer = Buffer::new(class, config, budget.clone(), uploads);
            tokio::spawn(buffer.run(calls));
            (class, queue)
        };
        Ingest { put_share, queues: classes.into_iter().map(start).collect() }
    }

    pub fn put_share(&self) -> &PutShare {
        &self.put_share
    }

    /// Whether this broker has a store for objects of this storage class.
    pub fn accepts(&self, class: StorageClass) -> bool {
        self.queues.contains_key(&class)
    }

    /// Queues batches; returns when they are in the queue. Calls of one task for one class keep their order.
    ///
    /// # Errors
    /// The broker is stopping, or has no store for this class.
    pub async fn submit(&self, class: StorageClass, call: IngestCall) -> Result<(), IngestClosed> {
        self.queues.get(&class).ok_or(IngestClosed)?.send(call).await.map_err(|_| IngestClosed)
    }
}

struct Buffer {
    class: StorageClass,
    config: IngestConfig,
    budget: Arc<Mutex<PutTokenBucket>>,
    /// Whether a token has been taken from the budget for this buffer.
    has_token: bool,
    /// Since when the budget has had no token for this buffer.
    waits_since: Option<Instant>,
    budget_wait: Duration,
    pending: Vec<PendingBatch>,
    traces: Vec<Arc<RequestTrace>>,
    bytes: usize,
    /// When the first batch was added.
    started: Instant,
    /// Urgent Produce requests in this buffer.
    requests: usize,
    previous_requests: usize,
    /// The moving average of bytes per second when the previous buffer was sealed, and that time.
    byte_rate: (f64, Instant),
    /// Closed when the upload of the previous buffer has ended.
    previous_upload: watch::Receiver<()>,
    upload_slots: Arc<Semaphore>,
    uploads: mpsc::Sender<SealedBuffer>,
}

impl Buffer {
    fn new(
        class: StorageClass,
        config: IngestConfig,
        budget: Arc<Mutex<PutTokenBucket>>,
        uploads: mpsc::Sender<SealedBuffer>,
    ) -> Buffer {
        Buffer {
            class,
            config,
            budget,
            has_token: false,
            waits_since: None,
            budget_wait: Duration::ZERO,
            pending: Vec::new(),
            traces: Vec::new(),
            bytes: 0,
            started: Instant::now(),
            requests: 0,
            previous_requests: 0,
            byte_rate: (0.0, Instant::now()),
            previous_upload: watch::channel(()).1,
            upload_slots: Arc::new(Semaphore::new(PARTIAL_UPLOADS_MAX)),
            uploads,
        }
    }

    async fn run(mut self, mut calls: mpsc::Receiver<IngestCall>) {
        let mut is_open = true;
        while is_open {
            match calls.recv().await {
                Some(call) => self.add(call),
                None => is_open = false,
            }
            while is_open && !self.pending.is_empty() {
                self.add_queued(&mut calls);
                if !self.may_seal() {
                    // Check this before `is_light`: an upload that ends in between is then noticed by one of the two.
                    let is_uploading = !self.is_previous_stored();
                    let is_light = self.is_light();
                    let wait_for_token = || self.budget().time_until_token(Instant::now(), is_light);
                    let wait = self.relaxed_wait().unwrap_or_else(wait_for_token);
                    tokio::select! {
                        call = calls.recv() => match call {
                            Some(call) => self.add(call),
                            None => is_open = false,
                        },
                        () = sleep(wait) => {}
                        _ = self.previous_upload.changed(), if is_uploading => {}
                    }
                    continue;
                }
                // While an older buffer waits for the uploader, this one grows up to the size of an object.
                tokio::select! {
                    biased;
                    slots = self.reserve_upload() => match slots {
                        Some((queue_slot, upload_slot)) => drop(queue_slot.send(self.seal(upload_slot))),
                        None => return,
                    },
                    call = calls.recv(), if self.bytes < self.config.object_bytes => match call {
                        Some(call) => self.add(call),
                        None => is_open = false,
                    },
                }
            }
        }
        if !self.pending.is_empty() {
            let last = self.seal(None);
            // If the uploader has stopped, the result senders are dropped, and the producers get an unknown outcome.
            let _ = self.uploads.send(last).await;
        }
    }

    /// Waits until the uploader accepts this buffer. `None` if it has stopped.
    async fn reserve_upload(&self) -> Option<(mpsc::OwnedPermit<SealedBuffer>, Option<OwnedSemaphorePermit>)> {
        let upload_slot = match self.upload_slots.clone().try_acquire_owned() {
            Ok(slot) => Some(slot),
            Err(_) if self.is_full() => None,
            Err(_) => self.upload_slots.clone().acquire_owned().await.ok(),
        };
        Some((self.uploads.clone().reserve_owned().await.ok()?, upload_slot))
    }

    /// A full buffer is sealed without a token too.
    fn may_seal(&mut self) -> bool {
        if !self.is_full() && self.relaxed_wait().is_some() {
            return false;
        }
        // Take the token now: otherwise two buffers could be sealed for one token.
        if !self.has_token {
            let is_light = self.is_light();
            let taken = self.budget().take_in_turn(self.class, Instant::now(), is_light);
            self.has_token = taken;
        }
        let may_seal = self.has_token || self.is_full();
        if !may_seal {
            self.waits_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.waits_since.take() {
            self.budget_wait += since.elapsed();
        }
        may_seal
    }

    /// How long a buffer without urgent requests still waits for one.
    fn relaxed_wait(&self) -> Option<Duration> {
        let wait = RELAXED_WAIT_MAX.saturating_sub(self.started.elapsed());
        (self.requests == 0 && !wait.is_zero()).then_some(wait)
    }

    fn is_light(&self) -> bool {
        let is_free = self.config.put_budget.is_none();
        let has_few_requests = self.requests.max(self.previous_requests) <= LIGHT_REQUESTS_MAX;
        self.is_previous_stored() && (is_free || has_few_requests && self.byte_rate() <= LIGHT_BYTES_PER_SECOND)
    }

    fn byte_rate(&self) -> f64 {
        let (rate, time) = self.byte_rate;
        rate * (-time.elapsed().as_secs_f64() / LIGHT_SECONDS).exp()
    }

    fn is_previous_stored(&self) -> bool {
        self.previous_upload.has_changed().is_err()
    }

    fn budget(&self) -> MutexGuard<'_, PutTokenBucket> {
        self.budget.lock().expect("no holder panics")
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.config.object_bytes
    }

    fn add(&mut self, call: IngestCall) {
        if self.pending.is_empty() {
            self.started = Instant::now();
        }
        self.requests += usize::from(call.is_urgent);
        self.bytes += call.batches.iter().map(|p| p.batch.bytes().len()).sum::<usize>();
        self.pending.extend(call.batches);
        self.traces.extend(call.trace);
    }

    /// Adds the batches of queued calls without waiting.
    fn add_queued(&mut self, calls: &mut mpsc::Receiver<IngestCall>) {
        while !self.is_full()
            && let Ok(call) = calls.try_recv()
        {
            self.add(call);
        }
    }

    fn seal(&mut self, upload_slot: Option<OwnedSemaphorePermit>) -> SealedBuffer {
        // A full buffer without a token takes the refilled fraction. Otherwise the next token would soon seal a small object
        // between two full ones.
        if !std::mem::take(&mut self.has_token) {
            self.budget().take_fraction(Instant::now());
        }
        // Limited, so that light load is recognized within seconds after a heavy one.
        let rate = (self.byte_rate() + self.bytes as f64 / LIGHT_SECONDS).min(1.5 * LIGHT_BYTES_PER_SECOND);
        (self.byte_rate, self.bytes) = ((rate, Instant::now()), 0);
        self.previous_requests = std::mem::take(&mut self.requests);
        let (ended, previous_upload) = watch::channel(());
        self.previous_upload = previous_upload;
        let upload_guard = UploadGuard { ended, slot: upload_slot };
        SealedBuffer {
            class: self.class,
            pending: std::mem::take(&mut self.pending),
            traces: std::mem::take(&mut self.traces),
            budget_wait: std::mem::take(&mut self.budget_wait),
            upload_guard,
        }
    }
}
