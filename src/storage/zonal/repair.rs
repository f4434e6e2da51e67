use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use futures::future::{join, join_all, try_join_all};
use futures::stream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, error, info, warn};

use crate::marker::{self, ClusterMarker};
use crate::zonal::ZonalStore;
use crate::zonal::compare::{ListedCopy, ListingComparison};
use crate::{
    ClassRouter, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectPaths, ObjectStore, StorageError, put_idempotent,
};

/// Copies in progress per bucket with missing copies, and for the comparison. Each holds an object in memory.
const PARALLEL_COPIES: usize = 4;

/// The most recorded missing copies that are processed in one round.
const ROUND_KEYS_MAX: usize = 256;

/// Copies that a reader found missing are often only late. Repair waits this long before it checks again.
const LATE_COPY_DELAY: Duration = Duration::from_secs(1);

/// Time limit for one copy, from reading the object to its acknowledgement.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for a request without a body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay before the next request to a bucket that fails. It doubles with every failure.
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// A comparison needs at least two buckets.
const COMPARED_BUCKETS_MIN: usize = 2;

/// Younger objects are ignored, because their writer may not have finished. Longer than the time limit of all writers.
pub(super) const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// The most keys kept while one range is compared (about 30 MB). If there are more, the range is split into twice as
/// many parts.
const COMPARED_KEYS_MAX: usize = 100_000;

/// The ranges that this broker compares: all numbers with the remainder `index` modulo `count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairShare {
    pub index: usize,
    pub count: usize,
}

impl RepairShare {
    fn contains(self, range: usize) -> bool {
        self.count > 0 && range % self.count == self.index
    }
}

/// The bucket and the error that stopped a comparison.
struct CompareError {
    bucket: usize,
    error: StorageError,
}

/// Restores missing copies: recorded ones within seconds, all others by comparing the listings of the buckets. It does
/// no harm if two brokers restore the same copy, because copies are written with put-if-absent.
#[derive(Debug)]
pub struct CopyRepair {
    router: ClassRouter,
    paths: ObjectPaths,
    archive: Option<KeyPrefix>,
    marker: ClusterMarker,
    /// Time between the starts of two comparisons.
    interval: Duration,
    /// Notified when a failing bucket accepts copies again.
    recovered: Notify,
}

impl CopyRepair {
    pub fn new(router: ClassRouter, paths: ObjectPaths, marker: ClusterMarker, interval: Duration) -> CopyRepair {
        CopyRepair { archive: None, router, paths, marker, interval, recovered: Notify::new() }
    }

    /// Also compares the copies of the log archive.
    pub fn with_archive(self, archive: KeyPrefix) -> CopyRepair {
        CopyRepair { archive: Some(archive), ..self }
    }

    /// Runs until it is dropped. Calls `share` before each range, because the set of live brokers changes.
    pub async fn run(self, share: impl Fn() -> RepairShare + Send + Sync) {
        let buckets = 0..self.zonal().buckets().len();
        let recorded = join_all(buckets.map(|bucket| self.copy_recorded(bucket)));
        join(recorded, self.compare_periodically(&share)).await;
    }

    fn zonal(&self) -> &ZonalStore {
        self.router.zonal()
    }

    /// Restores the copies that are recorded as missing in one bucket.
    async fn copy_recorded(&self, bucket: usize) {
        let mut delay = RETRY_DELAY_INITIAL;
        loop {
            let keys = self.zonal().inner.missing.take(bucket, ROUND_KEYS_MAX).await;
            let taken = keys.len();
            sleep(LATE_COPY_DELAY).await;
            let copies = stream::iter(keys).map(|key| async move { (self.copy_if_missing(&key, bucket).await, key) });
            let failed: Vec<ObjectKey> = copies
                .buffer_unordered(PARALLEL_COPIES)
                .filter_map(|(copied, key)| std::future::ready(copied.is_err().then_some(key)))
                .collect()
                .await;
            failed.iter().for_each(|key| self.zonal().inner.missing.add(bucket, key));
            if failed.len() == taken {
                sleep(delay).await;
                delay = (delay * 2).min(RETRY_DELAY_MAX);
            } else if delay > RETRY_DELAY_INITIAL {
                delay = RETRY_DELAY_INITIAL;
                // More copies may be missing in that bucket than were recorded.
                self.recovered.notify_one();
            }
        }
    }

    /// Returns whether a copy was made.
    async fn copy_if_missing(&self, key: &ObjectKey, bucket: usize) -> Result<bool, StorageError> {
        match with_timeout("head", self.zonal().buckets()[bucket].store.head(key)).await {
            Ok(_) => Ok(false),
            Err(StorageError::NotFound { .. }) => self.copy(key, bucket).await,
            Err(error) => Err(error),
        }
    }

    async fn compare_periodically(&self, share: &(impl Fn() -> RepairShare + Send + Sync)) {
        // Not immediately: a new cluster has nothing to compare.
        let mut next = Instant::now() + self.interval / 2;
        loop {
            // Several recoveries within a short time cause one comparison.
            let earliest = Instant::now() + self.interval / 10;
            tokio::select! {
                () = sleep_until(next) => {}
                () = self.recovered.notified() => sleep_until(earliest.min(next)).await,
            }
            next = Instant::now() + self.interval;
            if !self.compare(share).await {
                // The unavailable bucket may recover before the next regular comparison.
                next = Instant::now() + self.interval / 10;
            }
        }
    }

    /// Compares this broker's share of the ranges once. A bucket that fails for half a minute is left out if at least
    /// two remain; those get their missing copies. Returns whether all buckets were compared.
    pub(super) async fn compare(&self, share: &(impl Fn() -> RepairShare + Send + Sync)) -> bool {
        let all = self.zonal().buckets().len();
        let mut buckets: Vec<usize> = (0..all).collect();
        let started = Instant::now();
        if share().contains(0)
            && let Err(error) = marker::replicate(&self.router, &self.marker, started + COPY_TIMEOUT).await
        {
            debug!(%error, "cluster marker missing in a bucket");
        }
        let mut copies = 0;
        let mut ranges = 0;
        for (number, range) in self.paths.zonal_prefixes().chain(self.archive.clone()).enumerate() {
            let mut delay = RETRY_DELAY_INITIAL;
            while share().contains(number) {
                match self.compare_range(&range, &buckets).await {
                    Ok(copied) => {
                        copies += copied;
                        ranges += 1;
                        break;
                    }
                    Err(CompareError { bucket, error })
                        if delay == RETRY_DELAY_MAX && buckets.len() > COMPARED_BUCKETS_MIN =>
                    {
                        let zone = &self.zonal().buckets()[bucket].zone;
                        warn!(zone, %error, "bucket unavailable: comparing the other zones' buckets without it");
                        buckets.retain(|other| *other != bucket);
                        delay = RETRY_DELAY_INITIAL;
                    }
                    Err(CompareError { error, .. }) => {
                        debug!(range = range.as_str(), %error, "range not compared");
                        sleep(delay).await;
                        delay = (delay * 2).min(RETRY_DELAY_MAX);
                    }
                }
            }
        }
        self.zonal().metrics().comparisons.inc();
        let ms = started.elapsed().as_millis();
        if copies > 0 {
            info!(ranges, copies, ms, "missing copies restored");
        } else {
            debug!(ranges, ms, "no missing copies found");
        }
        buckets.len() == all
    }

    /// Compares one range and returns the number of restored copies.
    async fn compare_range(&self, range: &KeyPrefix, buckets: &[usize]) -> Result<u64, CompareError> {
        let mut parts = 1;
        loop {
            if let Some(copied) = self.compare_parts(range, buckets, parts).await? {
                return Ok(copied);
            }
            parts *= 2;
            warn!(range = range.as_str(), parts, "too many keys to compare: splitting the range");
        }
    }

    /// Compares a range in several parts. `None` if one of them has too many keys.
    async fn compare_parts(
        &self,
        range: &KeyPrefix,
        buckets: &[usize],
        parts: u32,
    ) -> Result<Option<u64>, CompareError> {
        let mut copied = 0;
        for part in 0..parts {
            match self.compare_part(range, buckets, part, parts).await? {
                Some(copies) => copied += copies,
                None => return Ok(None),
            }
        }
        Ok(Some(copied))
    }

    /// Compares one part of a range. `None` if it has too many keys.
    async fn compare_part(
        &self,
        range: &KeyPrefix,
        buckets: &[usize],
        part: u32,
        parts: u32,
    ) -> Result<Option<u64>, CompareError> {
        let dates = try_join_all(buckets.iter().map(|bucket| self.date(*bucket))).await?;
        let mut comparison = ListingComparison::new(buckets.len(), part, parts);
        let mut starts: Vec<Option<ListStart>> = vec![Some(ListStart::Beginning); buckets.len()];
        let mut copied = 0;
        while starts.iter().any(Option::is_some) {
            let unfinished = starts.iter_mut().enumerate().filter_map(|(index, start)| Some((index, start.take()?)));
            let list = |(index, start): (usize, ListStart)| async move {
                Ok::<_, CompareError>((index, self.list(buckets[index], range, start).await?))
            };
            for (index, page) in try_join_all(unfinished.map(list)).await? {
                for listed in page.objects {
                    let age = dates[index].duration_since(listed.last_modified).unwrap_or_default();
                    comparison.add(listed.key, ListedCopy { bucket: index, is_settled: age >= SETTLED_AFTER });
                }
                match page.next {
                    Some(next) => starts[index] = Some(ListStart::Next(next)),
                    None => comparison.finish_bucket(index),
                }
            }
            let missing = comparison.take_missing().into_iter();
            let copies =
                missing.flat_map(|(key, lacking)| lacking.into_iter().map(move |index| (key.clone(), buckets[index])));
            copied += self.copy_missing(copies.collect()).await?;
            if comparison.len() > COMPARED_KEYS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(copied))
    }

    async fn date(&self, bucket: usize) -> Result<SystemTime, CompareError> {
        let date = with_timeout("now", self.zonal().buckets()[bucket].store.now()).await;
        date.map_err(|error| CompareError { bucket, error })
    }

    async fn list(&self, bucket: usize, range: &KeyPrefix, start: ListStart) -> Result<ListPage, CompareError> {
        self.zonal().metrics().list_requests.inc();
        let page = with_timeout("list", self.zonal().buckets()[bucket].store.list(range, start)).await;
        page.map_err(|error| CompareError { bucket, error })
    }

    async fn copy_missing(&self, missing: Vec<(ObjectKey, usize)>) -> Result<u64, CompareError> {
        let copies = stream::iter(missing).map(|(key, bucket)| async move {
            self.copy(&key, bucket).await.map_err(|error| CompareError { bucket, error })
        });
        let mut copies = copies.buffer_unordered(PARALLEL_COPIES);
        let mut copied = 0;
        while let Some(copy) = copies.next().await {
            copied += u64::from(copy?);
        }
        Ok(copied)
    }

    /// Copies the object into the bucket from any other. Returns false if no other bucket has the object: then it was
    /// never acknowledged, or has been deleted since.
    ///
    /// # Errors
    /// The bucket does not accept the copy now, or the object cannot be read from any other.
    async fn copy(&self, key: &ObjectKey, bucket: usize) -> Result<bool, StorageError> {
        let deadline = Instant::now() + COPY_TIMEOUT;
        let zone = &self.zonal().buckets()[bucket].zone;
        let copied = timeout_at(deadline, async {
            let get = |store: Arc<dyn ObjectStore>, key: ObjectKey| async move { store.get(&key).await };
            let bytes = match self.zonal().read("get", key, super::read::OBJECT_BYTES, Some(bucket), get).await {
                Err(StorageError::NotFound { .. }) => return Ok(false),
                bytes => bytes?,
            };
            let put = put_idempotent(&*self.zonal().buckets()[bucket].store, key, bytes, deadline).await;
            put.map(|()| true)
        });
        match copied.await.unwrap_or_else(|_| Err(StorageError::outcome_unknown("copy", "no response in time"))) {
            Ok(true) => {
                self.zonal().record_result(bucket, true);
                self.zonal().metrics().repaired_copies.inc();
                Ok(true)
            }
            Ok(false) => Ok(false),
            Err(error) if error.is_transient() => {
                debug!(zone, %key, %error, "copy failed, will be retried");
                Err(error)
            }
            // Retrying would not help, and the other copies must not wait.
            Err(error) => {
                error!(zone, %key, %error, "copy failed permanently");
                Ok(false)
            }
        }
    }
}

async fn with_timeout<T>(
    operation: &'static str,
    request: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let result = timeout(REQUEST_TIMEOUT, request).await;
    result.unwrap_or_else(|_| Err(StorageError::retryable(operation, "no response in time")))
}
