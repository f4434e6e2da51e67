//! One bucket per zone: an object is written under one key to all of them, and is durable when a majority has it.
//!
//! ```text
//!               ┌─▶ bucket of az1  created ┐
//! put ─▶ bytes ─┼─▶ bucket of az2  created ┴▶ durable: the caller continues
//!               └─▶ bucket of az3  …          late copy: completes in the background, or is recorded as missing
//!
//! get ─▶ bucket of the local zone ── missing, failed or slow ─▶ one more bucket at a time; the first result wins
//! ```
//! - **In**: the buckets, the zone of the reader.
//! - **Out**: an [`ObjectStore`] for objects that one writer writes under one key.
//! - **Promises**: an acknowledged object is in a majority of buckets. So the loss of a minority loses no data, and
//!   unavailable or slow buckets in a minority stop neither writes nor reads. "Not found" needs a response from every
//!   bucket. Missing copies are recorded (up to a limit) or found by comparing listings, and [`CopyRepair`] restores
//!   them.
//! - **Never**: decides between writers of *different* bytes under one key. At most one of them succeeds, possibly
//!   none. Contested keys (the cluster marker) are decided in one bucket, see [`marker`](crate::marker).
//!   Writers of equal bytes count as one writer.
//! - **Limits**: [`LATE_COPIES_MAX`] writes continue in the background, each for at most [`LATE_TIME_MAX`];
//!   [`MISSING_MAX`] missing copies are recorded per bucket. [`ObjectStore::list`] reads the whole prefix for each
//!   page. So a prefix with many keys is listed in each bucket by itself, as repair does.
//!
//! # Decisions
//! **The key contains the storage class.** Zonal objects have keys `zonal/…`, regional ones `wal/…`. So one
//! `ObjectStore` routes by key, and only `ingest` (one open buffer per class) depends on classes. A batch pointer holds
//! the class in the highest bit of the attempt: no cost for a regional object, two bytes per object and shard for a
//! zonal one. Rejected: a list of the copies, which would be stale after every repair.
//!
//! **A majority of buckets decides durability, one bucket decides contests.** With put-if-absent in three buckets in
//! parallel, three competing data directories could each win one bucket, with no way to resolve it. Objects have one
//! writer, so they cannot have this race; the marker is claimed in the first bucket alone. So creating a cluster needs
//! every bucket once, and everything later needs a majority.
//!
//! **Missing copies are found by listing all objects, not by persistent records.** Writers and readers record up to
//! 10,000 missing copies per bucket and repair them within seconds. All others (after a bucket was emptied, a broker
//! failed with its record, or the limit was exceeded) are found by comparing the listings of the buckets range by
//! range, shared among the live brokers. One comparison needs at least 774 LISTs in the whole cluster: 258 ranges in
//! three buckets. That is $0.0009 (S3 Express, $0.00113 per 1,000), or $0.02 a day with one comparison per hour. Each
//! thousand objects need one more LIST per bucket: $0.0034 per million objects (their PUTs cost $3.39). There is no
//! state that could be wrong. Orphans are copied too, until they are deleted.
//!
//! **All three copies are sent in parallel.** Sending two, and the third only after a failure, saves no money (the
//! third copy is needed anyway) and costs a timeout when a bucket hangs. Instead the effect of a hanging bucket is
//! limited: 16 late copies of at most 10 s each; any more are abandoned and recorded as missing.

mod compare;
mod health;
mod list;
mod metrics;
mod missing_copies;
mod put;
mod read;
mod repair;

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tokio::sync::Semaphore;

pub use metrics::ZonalMetrics;
pub use missing_copies::MISSING_MAX;
pub use repair::{CopyRepair, RepairShare};

use milepost_types::ByteRange;

use crate::zonal::health::BucketHealth;
use crate::zonal::missing_copies::MissingCopies;
use crate::{
    ChunkedBytes, FailedKeys, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError,
    paths,
};

/// The most writes that continue after a majority has responded. Each holds an object in memory.
pub const LATE_COPIES_MAX: usize = 16;

/// The longest time that such a write continues.
pub const LATE_TIME_MAX: Duration = Duration::from_secs(10);

/// The bucket of one zone.
#[derive(Debug, Clone)]
pub struct ZoneBucket {
    pub zone: String,
    pub store: Arc<dyn ObjectStore>,
}

/// The buckets of all zones as one store. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ZonalStore {
    inner: Arc<ZonalInner>,
}

#[derive(Debug)]
struct ZonalInner {
    buckets: Vec<ZoneBucket>,
    /// Index of the bucket in the reader's zone, if there is one.
    local_bucket: Option<usize>,
    health: Mutex<Vec<BucketHealth>>,
    missing: MissingCopies,
    late_copies: Arc<Semaphore>,
    metrics: ZonalMetrics,
}

impl ZonalStore {
    /// `zone` is the zone of this broker; its bucket is read first.
    ///
    /// # Panics
    /// With fewer than three buckets: the loss of one would stop writes.
    pub fn new(buckets: Vec<ZoneBucket>, zone: Option<&str>) -> ZonalStore {
        assert!(buckets.len() >= 3, "a majority must survive the loss of a zone");
        let local_bucket = buckets.iter().position(|bucket| Some(bucket.zone.as_str()) == zone);
        let metrics = ZonalMetrics::default();
        let health = Mutex::new(buckets.iter().map(|_| BucketHealth::default()).collect());
        let missing = MissingCopies::new(buckets.len(), metrics.clone());
        let late_copies = Arc::new(Semaphore::new(LATE_COPIES_MAX));
        ZonalStore { inner: Arc::new(ZonalInner { buckets, local_bucket, health, missing, late_copies, metrics }) }
    }

    pub fn buckets(&self) -> &[ZoneBucket] {
        &self.inner.buckets
    }

    pub fn metrics(&self) -> &ZonalMetrics {
        &self.inner.metrics
    }

    /// The zone of each bucket, and false if the last requests of this broker to it have failed.
    pub fn availability(&self) -> Vec<(&str, bool)> {
        let health = self.inner.health.lock().expect("no holder panics");
        let zones = self.buckets().iter().map(|bucket| bucket.zone.as_str());
        zones.zip(health.iter().map(BucketHealth::is_available)).collect()
    }

    fn majority(&self) -> usize {
        self.buckets().len() / 2 + 1
    }

    /// Sends a HEAD request to every bucket. Results are in the order of the buckets.
    pub async fn head_all(&self, key: &ObjectKey) -> Vec<Result<ObjectMetadata, StorageError>> {
        join_all(self.buckets().iter().map(|bucket| bucket.store.head(key))).await
    }

    /// Records whether a request to a bucket succeeded, and logs when the bucket becomes unavailable or available.
    fn record_result(&self, bucket: usize, is_success: bool) {
        let has_changed = {
            let mut health = self.inner.health.lock().expect("no holder panics");
            if is_success { health[bucket].record_success() } else { health[bucket].record_failure() }
        };
        let zone = &self.buckets()[bucket].zone;
        if has_changed && is_success {
            tracing::info!(zone, "bucket available again");
        } else if has_changed {
            tracing::warn!(zone, "bucket unavailable: reading from other zones first");
        }
    }
}

#[async_trait]
impl ObjectStore for ZonalStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        self.put(key, bytes).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        let get = |store: Arc<dyn ObjectStore>, key: ObjectKey| async move { store.get(&key).await };
        self.read("get", key, read::OBJECT_BYTES, None, get).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        let get = move |store: Arc<dyn ObjectStore>, key: ObjectKey| async move { store.get_range(&key, range).await };
        self.read("get", key, range.len, None, get).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let head = |store: Arc<dyn ObjectStore>, key: ObjectKey| async move { store.head(&key).await };
        self.read("head", key, 0, None, head).await
    }

    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        let results = join_all(self.buckets().iter().map(|bucket| bucket.store.has_content(key, bytes))).await;
        let equal = results.iter().filter(|result| matches!(result, Ok(true))).count();
        let unknown = results.iter().filter(|result| result.as_ref().is_err_and(StorageError::is_transient)).count();
        if equal >= self.majority() {
            Ok(true)
        } else if equal + unknown < self.majority() {
            Ok(false)
        } else {
            let reason = format!("{equal} copies exist, {unknown} buckets are unavailable");
            Err(StorageError::outcome_unknown("head", reason))
        }
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        self.list_merged(prefix, start).await
    }

    /// Succeeds only if every bucket has deleted the keys: repair would restore the object from a remaining copy.
    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        try_join_all(self.buckets().iter().map(|bucket| bucket.store.delete(keys))).await.map(drop)
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        Ok(try_join_all(self.buckets().iter().map(|bucket| bucket.store.delete_each(keys))).await?.concat())
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        let now = |store: Arc<dyn ObjectStore>, _| async move { store.now().await };
        self.read("now", &paths::absent_key(), 0, None, now).await
    }
}

#[cfg(test)]
mod compare_test;
#[cfg(test)]
mod repair_test;
pub mod testing;
#[cfg(test)]
mod zonal_test;
