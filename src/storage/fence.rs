//! Keeps a cluster that still runs from acknowledging what its restore would miss.
//!
//! A restore writes the fence, waits for [`FENCE_WAIT`], and only then lists the bucket. A PUT succeeds only if it has ended
//! less than [`LEASE`] after the start of a HEAD that found no fence. So the listing has every object that the old cluster
//! can ever use. Only the rates of the clocks matter.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost_base::runtime;
use milepost_base::simulated::has_mutant;
use milepost_types::ByteRange;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::{
    ChunkedBytes, ClassRouter, FailedKeys, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore,
    PutWindows, RequestCounters, StorageError, contested,
};

pub const FENCE_WAIT: Duration = Duration::from_secs(15);
const LEASE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A longer request is a reason to probe the store.
const USUAL_TIME_MAX: Duration = Duration::from_secs(1);
const _: () = assert!(2 * CHECK_INTERVAL.as_secs() < LEASE.as_secs() && LEASE.as_secs() < FENCE_WAIT.as_secs());

/// The store of one incarnation of a cluster.
#[derive(Debug)]
pub struct FencedStore {
    store: Arc<dyn ObjectStore>,
    fence: ObjectKey,
    /// The start of the latest HEAD that found no fence. The monotonic clock stops while a machine is suspended, and the
    /// wall clock may be set back, so the lease ends on either.
    leased: Mutex<Option<(Instant, SystemTime)>>,
    is_fenced: watch::Sender<bool>,
    has_renewal_failed: AtomicBool,
    is_unclaimed: AtomicBool,
    /// When a request last failed or was slow.
    trouble_at: Mutex<Option<Instant>>,
    pub windows: Arc<PutWindows>,
}

impl FencedStore {
    pub fn new(store: Arc<dyn ObjectStore>, fence: ObjectKey) -> FencedStore {
        FencedStore {
            store,
            fence,
            leased: Mutex::default(),
            is_fenced: watch::Sender::default(),
            has_renewal_failed: AtomicBool::default(),
            is_unclaimed: AtomicBool::default(),
            trouble_at: Mutex::default(),
            windows: Arc::default(),
        }
    }

    pub fn with_windows(self, windows: Arc<PutWindows>) -> FencedStore {
        FencedStore { windows, ..self }
    }

    /// While this is set, nothing is written or deleted: the keys of this broker epoch may belong to a copy of the cluster.
    pub fn set_unclaimed(&self, is_unclaimed: bool) {
        self.is_unclaimed.store(is_unclaimed, Relaxed);
    }

    pub fn is_unclaimed(&self) -> bool {
        self.is_unclaimed.load(Relaxed)
    }

    /// Whether the fence has been seen.
    pub fn is_fenced(&self) -> bool {
        *self.is_fenced.borrow()
    }

    /// The time since the store has last responded to a renewal. `None` before the first one, and with a fence.
    pub fn lease_age(&self) -> Option<Duration> {
        self.leased.lock().expect("no holder panics").filter(|_| !self.is_fenced()).map(|(at, _)| at.elapsed())
    }

    pub fn has_lease(&self) -> bool {
        self.lease_age().is_some_and(|age| age < LEASE) && !self.is_unclaimed()
    }

    /// Whether no PUT can succeed before the next renewal, or the claim, does.
    pub fn is_unreachable(&self) -> bool {
        self.is_unclaimed() || self.has_renewal_failed.load(Relaxed) && !self.has_lease()
    }

    /// Whether a renewal of the lease is overdue. That is the first sign of an outage.
    pub fn is_silent(&self) -> bool {
        self.lease_age().is_none_or(|age| age > CHECK_INTERVAL + 2 * USUAL_TIME_MAX)
    }

    pub fn had_trouble_within(&self, time: Duration) -> bool {
        self.trouble_at.lock().expect("no holder panics").is_some_and(|at| at.elapsed() < time)
    }

    /// Notes a failure, and each second in which the request hangs.
    async fn watch<T>(&self, request: impl Future<Output = Result<T, StorageError>>) -> Result<T, StorageError> {
        let mut request = pin!(request);
        loop {
            let result = timeout(USUAL_TIME_MAX, &mut request).await.ok();
            if result.as_ref().is_none_or(|result| result.as_ref().is_err_and(StorageError::is_failure_of_access)) {
                *self.trouble_at.lock().expect("no holder panics") = Some(Instant::now());
            }
            if let Some(result) = result {
                return result;
            }
        }
    }

    pub async fn fenced(&self) {
        let _ = self.is_fenced.subscribe().wait_for(|is_fenced| *is_fenced).await;
    }

    /// Renews the lease, so that PUTs need not wait for that. Returns when there is a fence.
    pub async fn renew_until_fenced(&self) {
        let renewing = async {
            loop {
                let result = self.renew().await.inspect_err(|error| debug!(%error, "lease of the bucket not renewed"));
                self.has_renewal_failed.store(result.is_err(), Relaxed);
                sleep(if result.is_ok() { CHECK_INTERVAL } else { RETRY_PAUSE }).await;
            }
        };
        tokio::select! {
            biased;
            () = self.fenced() => {}
            () = renewing => {}
        }
    }

    async fn renew(&self) -> Result<(), StorageError> {
        let started = (Instant::now(), runtime::now());
        if self.watch(contested::exists(&*self.store, &self.fence)).await? && !has_mutant("fence") {
            self.is_fenced.send_replace(true);
        } else {
            let mut leased = self.leased.lock().expect("no holder panics");
            *leased = (*leased).max(Some(started));
            self.windows.saturation.record_response();
        }
        self.expect_no_fence()
    }

    pub(super) fn expect_no_fence(&self) -> Result<(), StorageError> {
        if self.is_fenced() { Err(StorageError::refused("write", "a restore has fenced this cluster")) } else { Ok(()) }
    }

    fn expect_claim(&self) -> Result<(), StorageError> {
        if self.is_unclaimed() {
            return Err(StorageError::retryable("write", "this broker has not reached the store since its start"));
        }
        Ok(())
    }

    /// Succeeds if any restore will list the objects that exist now.
    pub async fn confirm(&self) -> Result<(), StorageError> {
        self.expect_claim()?;
        let is_valid = |(at, wall): (Instant, SystemTime)| at.elapsed() < LEASE && runtime::now() < wall + LEASE;
        if self.leased.lock().expect("no holder panics").is_some_and(is_valid) {
            return Ok(());
        }
        self.renew().await.map_err(|e| if e.is_transient() { StorageError::outcome_unknown("fence", e) } else { e })
    }
}

#[async_trait]
impl ObjectStore for FencedStore {
    fn is_remote(&self) -> bool {
        self.store.is_remote()
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        self.expect_no_fence().and(self.expect_claim())?;
        self.watch(self.store.put_if_absent(key, bytes)).await?;
        self.confirm().await
    }

    /// This is how a repeated PUT succeeds.
    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        let has_content = self.store.has_content(key, bytes).await?;
        self.confirm().await.map(|()| has_content)
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        self.expect_no_fence().and(self.expect_claim())?;
        self.watch(self.store.delete(keys)).await
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        self.expect_no_fence().and(self.expect_claim())?;
        let failed = self.watch(self.store.delete_each(keys)).await?;
        if failed.iter().any(|(_, error)| error.is_failure_of_access()) {
            *self.trouble_at.lock().expect("no holder panics") = Some(Instant::now());
        }
        Ok(failed)
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.watch(self.store.get(key)).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        self.watch(self.store.get_range(key, range)).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.watch(self.store.head(key)).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        self.watch(self.store.list(prefix, start)).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.store.now().await
    }

    fn class_router(&self) -> Option<&ClassRouter> {
        self.store.class_router()
    }

    fn request_counters(&self) -> Option<&RequestCounters> {
        self.store.request_counters()
    }

    fn put_windows(&self) -> Option<&PutWindows> {
        Some(&self.windows)
    }
}

#[cfg(test)]
#[path = "fence_test.rs"]
mod tests;
