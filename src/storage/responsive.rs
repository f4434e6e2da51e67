//! For a task with many steps: a zone's bucket that hangs or fails is waited for once, not in each step.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost_types::ByteRange;
use tokio::time::timeout;

use crate::zonal::ZoneBucket;
use crate::{
    ChunkedBytes, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError, ZonalStore,
};

/// Below the timeouts of the callers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
const FAILURES_IN_A_ROW_MAX: u32 = 10;

/// A store that gives up on a minority of the zones' buckets.
#[derive(Clone)]
pub struct ResponsiveBuckets {
    pub store: Arc<dyn ObjectStore>,
    skipped: Arc<Mutex<BTreeSet<String>>>,
}

impl ResponsiveBuckets {
    /// The operation in the error of a request to a skipped bucket. It is a refusal, so that nothing retries it.
    pub const SKIPPED: &str = "unavailable bucket";

    pub fn new(store: Arc<dyn ObjectStore>, zone: Option<&str>) -> ResponsiveBuckets {
        let skipped = Arc::default();
        let Some(router) = store.class_router() else { return ResponsiveBuckets { store, skipped } };
        let buckets = router.zonal().buckets();
        let watched = buckets.iter().map(|bucket| ZoneBucket {
            zone: bucket.zone.clone(),
            store: Arc::new(WatchedBucket {
                bucket: bucket.clone(),
                failures_in_a_row: AtomicU32::new(0),
                skipped: Arc::clone(&skipped),
                skipped_max: (buckets.len() - 1) / 2,
            }),
        });
        ResponsiveBuckets { store: Arc::new(router.with_zonal(ZonalStore::new(watched.collect(), zone))), skipped }
    }

    pub fn skipped_zones(&self) -> BTreeSet<String> {
        self.skipped.lock().expect("no holder panics").clone()
    }
}

#[derive(Debug)]
struct WatchedBucket {
    bucket: ZoneBucket,
    failures_in_a_row: AtomicU32,
    skipped: Arc<Mutex<BTreeSet<String>>>,
    skipped_max: usize,
}

impl WatchedBucket {
    async fn send<T>(&self, request: impl Future<Output = Result<T, StorageError>>) -> Result<T, StorageError> {
        self.check(false)?;
        let mut request = pin!(request);
        let Ok(result) = timeout(RESPONSE_TIMEOUT, &mut request).await else {
            self.check(true)?;
            return request.await;
        };
        if result.as_ref().is_err_and(StorageError::is_transient) {
            self.check(self.failures_in_a_row.fetch_add(1, Relaxed) + 1 >= FAILURES_IN_A_ROW_MAX)?;
        } else {
            self.failures_in_a_row.store(0, Relaxed);
        }
        result
    }

    /// Fails if the bucket is skipped. One that `has_failed` is from now on, if a majority remains.
    fn check(&self, has_failed: bool) -> Result<(), StorageError> {
        let zone = &self.bucket.zone;
        let mut skipped = self.skipped.lock().expect("no holder panics");
        if has_failed && skipped.len() < self.skipped_max {
            skipped.insert(zone.clone());
        }
        if skipped.contains(zone) {
            return Err(StorageError::refused(ResponsiveBuckets::SKIPPED, format!("{zone} has not responded")));
        }
        Ok(())
    }
}

#[async_trait]
impl ObjectStore for WatchedBucket {
    fn is_remote(&self) -> bool {
        self.bucket.store.is_remote()
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        self.send(self.bucket.store.put_if_absent(key, bytes)).await
    }

    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        self.send(self.bucket.store.has_content(key, bytes)).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.send(self.bucket.store.get(key)).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        self.send(self.bucket.store.get_range(key, range)).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.send(self.bucket.store.head(key)).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        self.send(self.bucket.store.list(prefix, start)).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        self.send(self.bucket.store.delete(keys)).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.send(self.bucket.store.now()).await
    }
}
