//! The object store of all simulated brokers, with injected faults. It is not restarted with the brokers, so a delayed
//! write takes effect even if the broker that sent it has crashed.

mod capacity;
mod faults;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost_storage::paths::parse_key;
use milepost_storage::{
    ChunkedBytes, InMemoryStore, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectName, ObjectStore,
    StorageError,
};
use milepost_types::{BrokerId, ByteRange, ObjectId, ObjectKind};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use self::capacity::Capacity;
pub use self::capacity::StoreLimit;
pub use self::faults::{BrokerStoreFault, Effect, SimulatedStoreFault, StoreRequest};
use crate::trace;

/// The steps of a compaction job that the store can observe.
#[derive(Debug, Clone, Copy)]
pub enum JobStep {
    /// The inputs were read. The PUT has had no effect yet.
    BeforePut,
    /// The object is stored. The broker has not received the response.
    AfterPut,
    /// The broker has received the response, and proposes the entry that replaces the pointers.
    Publishing,
    /// The first two steps on a worker that is not the leader.
    WorkerBeforePut,
    WorkerAfterPut,
}

/// The first PUT of a segment that took effect.
#[derive(Debug, Clone, Copy)]
pub struct StoredSegment {
    pub len: u64,
    pub at: Duration,
    pub is_from_backup: bool,
}

/// One of the buckets. They have the same faults.
#[derive(Debug, Clone)]
pub struct SimulatedStore {
    /// The regional bucket, then those of the zones.
    pub buckets: Arc<[InMemoryStore; 4]>,
    pub capacity: Arc<Capacity>,
    bucket: usize,
    /// The broker that has opened it.
    broker: BrokerId,
    /// While it is set, HEAD requests for a fence hang.
    misses_fence: Arc<AtomicBool>,
    loses_objects: bool,
    state: Arc<Mutex<SimulatedStoreState>>,
}

#[derive(Debug)]
struct SimulatedStoreState {
    rng: StdRng,
    fault_rates: BTreeMap<SimulatedStoreFault, f64>,
    broker_faults: BTreeMap<BrokerId, BrokerStoreFault>,
    counts: BTreeMap<SimulatedStoreFault, u64>,
    delayed_puts: Vec<(Duration, usize, BrokerId, ObjectKey, ChunkedBytes)>,
    delayed_deletes: Vec<(Duration, usize, Vec<ObjectKey>)>,
    /// When a delayed PUT has last created a segment of the log archive.
    late_segment_at: Duration,
    /// Deleted objects that were not checked yet.
    deleted: Vec<ObjectKey>,
    deletion_count: u64,
    job_steps: Vec<(BrokerId, JobStep)>,
    record_objects: BTreeSet<(usize, ObjectId)>,
    segments: BTreeMap<ObjectId, StoredSegment>,
    incarnation: u32,
    /// By the incarnation in the key.
    put_counts: BTreeMap<u32, u64>,
    has_owner_conflict: bool,
    claims: BTreeSet<ObjectKey>,
    claim_listing_delay: Duration,
    refuses_segments: bool,
}

impl SimulatedStore {
    pub fn new(seed: u64, loses_objects: bool) -> Arc<SimulatedStore> {
        let state = SimulatedStoreState {
            rng: StdRng::seed_from_u64(seed ^ 0x5704_e000),
            fault_rates: BTreeMap::new(),
            broker_faults: BTreeMap::new(),
            counts: BTreeMap::new(),
            delayed_puts: Vec::new(),
            delayed_deletes: Vec::new(),
            late_segment_at: Duration::ZERO,
            deleted: Vec::new(),
            deletion_count: 0,
            job_steps: Vec::new(),
            record_objects: BTreeSet::new(),
            segments: BTreeMap::new(),
            incarnation: 1,
            put_counts: BTreeMap::new(),
            has_owner_conflict: false,
            claims: BTreeSet::new(),
            claim_listing_delay: Duration::ZERO,
            refuses_segments: false,
        };
        let (buckets, capacity, bucket, broker, misses_fence) = Default::default();
        Arc::new(SimulatedStore {
            buckets,
            capacity,
            bucket,
            broker,
            misses_fence,
            loses_objects,
            state: Arc::new(Mutex::new(state)),
        })
    }

    /// A bucket for one process.
    pub fn open(&self, bucket: usize, broker: BrokerId, misses_fence: Arc<AtomicBool>) -> Arc<SimulatedStore> {
        Arc::new(SimulatedStore { bucket, broker, misses_fence, ..self.clone() })
    }

    fn objects(&self) -> &InMemoryStore {
        &self.buckets[self.bucket]
    }

    /// The newest incarnation that is published.
    pub fn incarnation(&self) -> u32 {
        self.with_state(|state| state.incarnation)
    }

    pub fn delay_claim_listings(&self, delay: Duration) {
        self.with_state(|state| state.claim_listing_delay = delay);
    }

    /// Stalls the log archive.
    pub fn set_refuses_segments(&self, refuses: bool) {
        self.with_state(|state| state.refuses_segments = refuses);
    }

    pub fn claim_count(&self) -> usize {
        self.with_state(|state| state.claims.len())
    }

    pub fn deletion_count(&self) -> u64 {
        self.with_state(|state| state.deletion_count)
    }

    pub fn put_count(&self, incarnation: u32) -> u64 {
        self.with_state(|state| state.put_counts.get(&incarnation).copied().unwrap_or(0))
    }

    pub fn set_fault_rate(&self, fault: SimulatedStoreFault, rate: f64) {
        self.with_state(|state| state.fault_rates.insert(fault, rate));
    }

    pub fn set_broker_fault(&self, broker: i32, fault: BrokerStoreFault) {
        self.with_state(|state| state.broker_faults.insert(BrokerId(broker), fault));
    }

    pub fn clear_broker_faults(&self) {
        self.with_state(|state| state.broker_faults.clear());
    }

    pub fn late_segment_at(&self) -> Duration {
        self.with_state(|state| state.late_segment_at)
    }

    /// Delayed requests take effect ten times sooner, so that the run does not end before them.
    pub fn clear_faults(&self) {
        let now = trace::now();
        self.with_state(|state| {
            state.fault_rates.clear();
            let puts = state.delayed_puts.iter_mut().map(|(due, ..)| due);
            for due in puts.chain(state.delayed_deletes.iter_mut().map(|(due, ..)| due)) {
                *due = now + due.saturating_sub(now) / 10;
            }
        });
    }

    /// The write-ahead objects and compacted objects that exist.
    pub fn record_objects(&self) -> BTreeSet<ObjectId> {
        self.with_state(|state| state.record_objects.iter().map(|(_, object)| *object).collect())
    }

    /// Also if it was deleted since.
    pub fn segment(&self, segment: ObjectId) -> Option<StoredSegment> {
        self.with_state(|state| state.segments.get(&segment).copied())
    }

    pub fn segments_from_backups(&self) -> u64 {
        self.with_state(|state| state.segments.values().filter(|segment| segment.is_from_backup).count() as u64)
    }

    /// Whether a broker has tried to report that two clusters use the bucket.
    pub fn has_owner_conflict(&self) -> bool {
        self.with_state(|state| state.has_owner_conflict)
    }

    pub fn counts(&self) -> BTreeMap<SimulatedStoreFault, u64> {
        self.with_state(|state| state.counts.clone())
    }

    /// The objects that were deleted since the last call.
    pub fn take_deleted(&self) -> Vec<ObjectKey> {
        self.with_state(|state| std::mem::take(&mut state.deleted))
    }

    /// The steps that compaction jobs have reached since the last call, with the brokers that run them.
    pub fn take_job_steps(&self) -> Vec<(BrokerId, JobStep)> {
        self.with_state(|state| std::mem::take(&mut state.job_steps))
    }

    async fn put_with_faults(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let fault = self.start_request(StoreRequest::Put).await?;
        self.capacity.put(self.broker, bytes.len()).await?;
        object_id(key).inspect(|object| self.capacity.add_stored(self.broker, *object, bytes.len()));
        match fault {
            Some(SimulatedStoreFault::DelayedPut) => {
                self.put_later(key, bytes);
                Err(response_lost())
            }
            Some(SimulatedStoreFault::RepeatedPut) => {
                self.put_later(key, bytes.clone());
                self.put_now(key, bytes).await
            }
            Some(SimulatedStoreFault::LostResponse) => {
                self.put_now(key, bytes).await?;
                Err(response_lost())
            }
            Some(SimulatedStoreFault::PutRejectedAfterEffect) => {
                self.put_now(key, bytes).await?;
                Err(StorageError::AlreadyExists { key: key.clone() })
            }
            _ if self.loses_objects
                && object_id(key).is_some()
                && self.with_state(|state| state.rng.random_bool(0.05)) =>
            {
                Ok(())
            }
            _ => self.put_now(key, bytes).await,
        }
    }

    async fn put_now(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        self.with_state(|state| {
            state.record_objects.extend(object_id(key).map(|object| (self.bucket, object)));
            if let Some(segment) = object_id(key).filter(|object| object.is_segment()) {
                let (len, is_from_backup) = (bytes.len() as u64, self.broker != segment.broker);
                state.segments.entry(segment).or_insert(StoredSegment { len, at: trace::now(), is_from_backup });
            }
            state.claims.extend(key.as_str().contains("/owner/").then(|| key.clone()));
            let Some(incarnation) = incarnation_of(key) else { return };
            *state.put_counts.entry(incarnation).or_default() += 1;
            if key.as_str().ends_with("/restored") {
                state.incarnation = state.incarnation.max(incarnation);
            }
        });
        self.objects().put_if_absent(key, bytes).await
    }

    fn put_later(&self, key: &ObjectKey, bytes: ChunkedBytes) {
        self.with_state(|state| {
            let due = trace::now() + Duration::from_millis(state.rng.random_range(100..40_000));
            state.delayed_puts.push((due, self.bucket, self.broker, key.clone(), bytes));
        });
    }

    async fn delete_now(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        for key in keys {
            if self.objects().head(key).await.is_ok() {
                self.with_state(|state| state.deleted.push(key.clone()));
                self.with_state(|state| state.deletion_count += u64::from(incarnation_of(key).is_some()));
                self.with_state(|state| {
                    object_id(key).map(|object| state.record_objects.remove(&(self.bucket, object)))
                });
            }
        }
        self.objects().delete(keys).await
    }

    fn with_state<T>(&self, f: impl FnOnce(&mut SimulatedStoreState) -> T) -> T {
        f(&mut self.state.lock().expect("lock is not poisoned"))
    }

    /// Simulates the latency and most faults of a request. Returns a fault that the caller has to simulate.
    async fn start_request(&self, request: StoreRequest) -> Result<Option<SimulatedStoreFault>, StorageError> {
        self.apply_delayed_requests().await;
        let of_broker = self.with_state(|state| state.broker_faults.get(&self.broker).copied());
        if let Some(fault) = of_broker.filter(|fault| fault.request.is_none_or(|kind| kind == request)) {
            sleep(Duration::from_millis(20)).await;
            match fault.effect {
                Effect::Slow => sleep(Duration::from_secs(3)).await,
                Effect::Hang => std::future::pending().await,
                Effect::Error => return Err(StorageError::Retryable { operation: "any", reason: "503".into() }),
                Effect::Refusal => return Err(StorageError::Refused { operation: "any", reason: "403".into() }),
            }
        }
        let (latency_ms, fault) = self.with_state(|state| {
            let latency_ms = state.rng.random_range(3..40);
            let random: f64 = state.rng.random();
            let mut rate_sum = 0.0;
            let fault = state.fault_rates.iter().filter(|(fault, _)| fault.applies_to(request)).find(|(_, rate)| {
                rate_sum += **rate;
                random < rate_sum
            });
            let fault = fault.map(|(fault, _)| *fault);
            if let Some(fault) = fault {
                *state.counts.entry(fault).or_default() += 1;
            }
            (latency_ms, fault)
        });
        sleep(Duration::from_millis(latency_ms)).await;
        match fault {
            Some(SimulatedStoreFault::SlowDown | SimulatedStoreFault::FailedList) => {
                Err(StorageError::Retryable { operation: "any", reason: "503".into() })
            }
            Some(SimulatedStoreFault::InternalError) => {
                Err(StorageError::OutcomeUnknown { operation: "any", reason: "500".into() })
            }
            Some(SimulatedStoreFault::Hang) => std::future::pending().await,
            Some(SimulatedStoreFault::SlowGet) => {
                let delay_ms = self.with_state(|state| state.rng.random_range(500..6_000));
                sleep(Duration::from_millis(delay_ms)).await;
                Ok(None)
            }
            other => Ok(other),
        }
    }

    async fn apply_delayed_requests(&self) {
        let now = trace::now();
        let due: Vec<_> = self.with_state(|state| state.delayed_puts.extract_if(.., |(at, ..)| *at <= now).collect());
        for (_, bucket, broker, key, bytes) in due {
            // The caller received its response long ago.
            let result = self.open(bucket, broker, Arc::default()).put_now(&key, bytes).await;
            tracing::debug!(%key, ?result, "delayed PUT took effect");
            if result.is_ok() && key.to_string().contains("/archive/log/") {
                self.with_state(|state| state.late_segment_at = now);
            }
        }
        let due: Vec<_> =
            self.with_state(|state| state.delayed_deletes.extract_if(.., |(at, ..)| *at <= now).collect());
        for (_, bucket, keys) in due {
            let result = self.open(bucket, self.broker, Arc::default()).delete_now(&keys).await;
            tracing::debug!(keys = keys.len(), ?result, "delayed DELETE took effect");
        }
    }
}

pub fn object_id(key: &ObjectKey) -> Option<ObjectId> {
    match parse_key(key)?.2 {
        ObjectName::Batches(object) => Some(object),
        ObjectName::Snapshot { .. } => None,
    }
}

fn incarnation_of(key: &ObjectKey) -> Option<u32> {
    key.as_str().split_once('/')?.0.rsplit_once('-')?.1.parse().ok()
}

fn response_lost() -> StorageError {
    StorageError::OutcomeUnknown { operation: "put", reason: "response lost".into() }
}

#[async_trait]
impl ObjectStore for SimulatedStore {
    fn is_remote(&self) -> bool {
        self.capacity.is_limited()
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        if key.as_str().contains("/archive/log/") && self.with_state(|state| state.refuses_segments) {
            return Err(StorageError::Retryable { operation: "put", reason: "503".into() });
        }
        self.with_state(|state| state.has_owner_conflict |= key.as_str().contains("/owner/conflict"));
        let Some(compacted) = object_id(key).filter(|object| object.kind == ObjectKind::Compacted) else {
            return self.put_with_faults(key, bytes).await;
        };
        let record = |step| self.with_state(|state| state.job_steps.push((compacted.broker, step)));
        let worker = Some(self.broker).filter(|worker| *worker != compacted.broker);
        let record_at_worker = |step| self.with_state(|state| state.job_steps.extend(worker.map(|id| (id, step))));
        record_at_worker(JobStep::WorkerBeforePut);
        record(JobStep::BeforePut);
        self.put_with_faults(key, bytes).await?;
        record_at_worker(JobStep::WorkerAfterPut);
        record(JobStep::AfterPut);
        // Longer than a step of the simulation, so that the broker can crash before it receives the response.
        sleep(Duration::from_millis(3)).await;
        record(JobStep::Publishing);
        Ok(())
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.start_request(StoreRequest::Get).await?;
        self.objects().get(key).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        self.start_request(StoreRequest::Get).await?;
        let bytes = self.objects().get_range(key, range).await?;
        self.capacity.get(self.broker, bytes.len()).await;
        Ok(bytes)
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.start_request(StoreRequest::Head).await?;
        if self.misses_fence.load(Ordering::Relaxed) && key.as_str().ends_with("/fence") {
            return std::future::pending().await;
        }
        self.objects().head(key).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        if prefix.as_str().ends_with("/owner/") {
            sleep(self.with_state(|state| state.claim_listing_delay)).await;
        }
        let fault = self.start_request(StoreRequest::List).await?;
        let mut page = self.objects().list(prefix, start).await?;
        page.objects.iter_mut().for_each(|object| object.last_modified = whole_seconds(object.last_modified));
        if fault == Some(SimulatedStoreFault::IncompleteList) {
            let objects = std::mem::take(&mut page.objects);
            let copies = |_: &_| self.with_state(|state| state.rng.random_range(0..3));
            page.objects = objects.into_iter().flat_map(|object| vec![object.clone(); copies(&object)]).collect();
        }
        Ok(page)
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        let fault = self.start_request(StoreRequest::Delete).await?;
        if matches!(fault, Some(SimulatedStoreFault::DelayedDelete | SimulatedStoreFault::RepeatedDelete)) {
            self.with_state(|state| {
                let due = trace::now() + Duration::from_millis(state.rng.random_range(100..40_000));
                state.delayed_deletes.push((due, self.bucket, keys.to_vec()));
            });
        }
        match fault {
            Some(SimulatedStoreFault::DelayedDelete) => {
                return Err(StorageError::OutcomeUnknown { operation: "delete", reason: "response lost".into() });
            }
            Some(SimulatedStoreFault::FailedDelete) => {
                self.delete_now(&keys[..keys.len() / 2]).await?;
                return Err(StorageError::Retryable { operation: "delete", reason: "503".into() });
            }
            Some(SimulatedStoreFault::LostDelete) => return Ok(()),
            Some(SimulatedStoreFault::PausedCollector) => {
                let pause_ms = self.with_state(|state| state.rng.random_range(2_000..20_000));
                sleep(Duration::from_millis(pause_ms)).await;
            }
            _ => {}
        }
        self.delete_now(keys).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        const HOUR: Duration = Duration::from_secs(3600);
        let fault = self.start_request(StoreRequest::Now).await?;
        let now = self.objects().now().await?;
        Ok(match fault {
            Some(SimulatedStoreFault::WrongDate) if self.with_state(|state| state.rng.random()) => now + HOUR,
            Some(SimulatedStoreFault::WrongDate) => now - HOUR,
            _ => now,
        })
    }
}

/// As all times of Amazon S3.
fn whole_seconds(time: SystemTime) -> SystemTime {
    time - Duration::from_nanos(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().subsec_nanos().into())
}
