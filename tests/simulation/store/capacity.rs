//! What the store and the links to it carry for each broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_storage::StorageError;
use milepost_types::{BrokerId, ObjectId, ObjectKind};
use tokio::time::{Instant, sleep};

use crate::trace;

/// A transfer keeps its share of the link for this time.
const STEP: Duration = Duration::from_millis(50);

/// In bytes per second, except for requests.
#[derive(Debug, Clone, Copy)]
pub enum StoreLimit {
    /// All PUTs of a broker share it equally.
    Uplink(f64),
    /// The same for GETs.
    Downlink(f64),
    /// Further PUTs get status 503.
    PutBytes(f64),
    PutRequests(f64),
    /// The PUTs of a broker pass one after the other. One that would wait for more than this time gets status 503.
    Queue(f64, Duration),
}

#[derive(Debug, Default)]
pub struct Capacity(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    limit: Option<StoreLimit>,
    /// Each transfer holds a clone.
    links: BTreeMap<BrokerId, Arc<()>>,
    /// Until when the accepted PUTs have used the limit.
    used_until: BTreeMap<BrokerId, Duration>,
    compacted_bytes: BTreeMap<BrokerId, u64>,
    /// Of the write-ahead objects and segments, whichever broker has stored them.
    written_bytes: BTreeMap<ObjectId, u64>,
}

fn slow_down() -> StorageError {
    StorageError::Retryable { operation: "put", reason: "503 SlowDown".into() }
}

impl Capacity {
    pub fn set_limit(&self, limit: StoreLimit) {
        self.state().limit = Some(limit);
    }

    pub fn is_limited(&self) -> bool {
        self.state().limit.is_some()
    }

    pub async fn put(&self, broker: BrokerId, len: usize) -> Result<(), StorageError> {
        let limit = self.state().limit;
        match limit {
            Some(StoreLimit::Uplink(rate)) => self.transfer(broker, len, rate).await,
            Some(StoreLimit::PutBytes(rate)) => self.throttle(broker, len as f64 / rate)?,
            Some(StoreLimit::PutRequests(rate)) => self.throttle(broker, 1.0 / rate)?,
            Some(StoreLimit::Queue(rate, wait_max)) => sleep(self.enqueue(broker, len as f64 / rate, wait_max)?).await,
            Some(StoreLimit::Downlink(_)) | None => {}
        }
        Ok(())
    }

    pub async fn get(&self, broker: BrokerId, len: usize) {
        let limit = self.state().limit;
        if let Some(StoreLimit::Downlink(rate)) = limit {
            self.transfer(broker, len, rate).await;
        }
    }

    pub fn add_stored(&self, broker: BrokerId, object: ObjectId, len: usize) {
        if object.kind == ObjectKind::Compacted {
            *self.state().compacted_bytes.entry(broker).or_default() += len as u64;
        } else {
            self.state().written_bytes.insert(object, len as u64);
        }
    }

    /// Of the records that a broker has accepted, and that the bucket has.
    pub fn written_bytes(&self, broker: i32) -> u64 {
        self.state().written_bytes.iter().filter(|(object, _)| object.broker.0 == broker).map(|(_, len)| len).sum()
    }

    /// Of the compacted objects that a broker has stored.
    pub fn compacted_bytes(&self, broker: i32) -> u64 {
        self.state().compacted_bytes.get(&BrokerId(broker)).copied().unwrap_or(0)
    }

    async fn transfer(&self, broker: BrokerId, len: usize, rate: f64) {
        let (link, mut left) = (self.state().links.entry(broker).or_default().clone(), len as f64);
        while left > 0.0 {
            let (share, started) = (rate / (Arc::strong_count(&link) - 1) as f64, Instant::now());
            sleep(STEP.min(Duration::from_secs_f64(left / share) + Duration::from_micros(1))).await;
            left -= share * started.elapsed().as_secs_f64();
        }
    }

    /// The limit of one unused second is saved.
    fn throttle(&self, broker: BrokerId, seconds: f64) -> Result<(), StorageError> {
        let (mut state, now) = (self.state(), trace::now());
        let used_until = state.used_until.entry(broker).or_default();
        if *used_until > now {
            return Err(slow_down());
        }
        *used_until = (*used_until).max(now.saturating_sub(Duration::from_secs(1))) + Duration::from_secs_f64(seconds);
        Ok(())
    }

    /// Returns the time until the end of the PUT. It keeps its place if it is cancelled.
    fn enqueue(&self, broker: BrokerId, seconds: f64, wait_max: Duration) -> Result<Duration, StorageError> {
        let (mut state, now) = (self.state(), trace::now());
        let used_until = state.used_until.entry(broker).or_default();
        if *used_until > now + wait_max {
            return Err(slow_down());
        }
        *used_until = (*used_until).max(now) + Duration::from_secs_f64(seconds);
        Ok(*used_until - now)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("lock is not poisoned")
    }
}
