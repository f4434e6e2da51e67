//! One pass of garbage collection over all buckets: lists them, and deletes the garbage of each page. A failed key, prefix
//! or bucket does not keep the garbage of the others.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;

use futures::StreamExt;
use futures::future::join_all;
use milepost_base::simulated::limit;
use milepost_storage::store_requests::list_with_retries;
use milepost_storage::{
    BucketRef, ListedObject, ObjectKey, ObjectName, ObjectPaths, ObjectStore, StorageError, buckets,
    delete_with_retries,
};
use milepost_types::ObjectId;
use tracing::info;

use crate::lifecycle::metrics::GarbageCollectorMetrics;
use crate::lifecycle::referenced_objects::ReferencedObjects;

/// A bucket gets no more requests in this pass after so many in a row had no result. Each may take minutes.
const FAILURES_IN_A_ROW_MAX: u32 = 3;
/// Listed objects that are converted to ranges together.
const UNMERGED_MAX: usize = 65_536;

struct Bucket<'a> {
    bucket: BucketRef<'a>,
    failures_in_a_row: u32,
    bytes_kept: u64,
}

impl Bucket<'_> {
    fn is_available(&self) -> bool {
        self.failures_in_a_row < FAILURES_IN_A_ROW_MAX
    }
}

pub(super) struct Sweep<'a> {
    buckets: Vec<Bucket<'a>>,
    paths: &'a ObjectPaths,
    metrics: &'a GarbageCollectorMetrics,
    objects_kept: u64,
    objects_deleted: u64,
    bytes_deleted: u64,
    unmerged: Vec<ObjectId>,
    /// All objects with batches that the listings have returned.
    pub listed: ReferencedObjects,
    pub first_error: Option<StorageError>,
}

impl<'a> Sweep<'a> {
    pub async fn run(
        store: &'a dyn ObjectStore,
        paths: &'a ObjectPaths,
        metrics: &'a GarbageCollectorMetrics,
        is_garbage: &(dyn Fn(ObjectName, &ListedObject) -> bool + Sync),
    ) -> Sweep<'a> {
        let buckets = buckets(store).into_iter().map(|bucket| Bucket { bucket, failures_in_a_row: 0, bytes_kept: 0 });
        let mut sweep = Sweep {
            buckets: buckets.collect(),
            paths,
            metrics,
            objects_kept: 0,
            objects_deleted: 0,
            bytes_deleted: 0,
            unmerged: Vec::new(),
            listed: ReferencedObjects::default(),
            first_error: None,
        };
        // Each bucket is listed by itself, because some stores list in no order that could be merged.
        for position in 0..sweep.buckets.len() {
            for prefix in [paths.compacted_prefix()].into_iter().chain(paths.uncompacted_prefixes()) {
                let mut pages = pin!(list_with_retries(sweep.buckets[position].bucket.store, &prefix));
                while sweep.buckets[position].is_available()
                    && let Some(page) = pages.next().await
                    && let Some(page) = sweep.record(position, page)
                {
                    let garbage = sweep.select_garbage(position, page, is_garbage);
                    sweep.delete(position, &garbage).await;
                }
            }
        }
        sweep.merge_listed();
        sweep
    }

    fn select_garbage(
        &mut self,
        position: usize,
        mut page: Vec<ListedObject>,
        is_garbage: impl Fn(ObjectName, &ListedObject) -> bool,
    ) -> Vec<ListedObject> {
        page.retain(|listed| {
            let name = self.paths.object_name(&listed.key);
            if let Some(ObjectName::Batches(object)) = name {
                self.unmerged.push(object);
            }
            let is_garbage = name.is_some_and(|name| is_garbage(name, listed));
            if !is_garbage {
                self.objects_kept += 1;
                self.buckets[position].bytes_kept += listed.len;
            }
            is_garbage
        });
        if self.unmerged.len() >= limit("unmerged listed objects", UNMERGED_MAX, 1..=8) {
            self.merge_listed();
        }
        page
    }

    fn merge_listed(&mut self) {
        self.listed.merge(self.unmerged.drain(..).collect());
    }

    /// Deletes the objects of a zone's bucket in all zones at the same time. Otherwise the repair of missing copies would
    /// restore them from the buckets that are listed later.
    async fn delete(&mut self, listed_in: usize, garbage: &[ListedObject]) {
        if garbage.is_empty() {
            return;
        }
        let keys: &[ObjectKey] = &garbage.iter().map(|listed| listed.key.clone()).collect::<Vec<_>>();
        let is_zonal = self.buckets[listed_in].bucket.zone.is_some();
        let mut deletes = Vec::new();
        for (position, target) in self.buckets.iter().enumerate() {
            let BucketRef { zone, store } = target.bucket;
            if zone.is_some() == is_zonal && target.is_available() {
                deletes.push(async move { (position, delete_with_retries(store, keys).await) });
            }
        }
        for (position, deletion) in join_all(deletes).await {
            self.record(position, deletion.result);
            if position == listed_in {
                let deleted = garbage.iter().filter(|listed| !deletion.remaining.contains(&listed.key));
                let objects = deleted.clone().count() as u64;
                let bytes: u64 = deleted.map(|listed| listed.len).sum();
                self.objects_deleted += objects;
                self.bytes_deleted += bytes;
                self.metrics.objects_deleted.fetch_add(objects, Relaxed);
                self.metrics.bytes_deleted.fetch_add(bytes, Relaxed);
            }
        }
    }

    /// Counts a request to a bucket, and keeps its error.
    fn record<T>(&mut self, position: usize, result: Result<T, StorageError>) -> Option<T> {
        self.metrics.requests.fetch_add(1, Relaxed);
        let target = &mut self.buckets[position];
        let has_no_result = result.as_ref().is_err_and(StorageError::is_transient);
        target.failures_in_a_row = if has_no_result { target.failures_in_a_row + 1 } else { 0 };
        result.map_err(|e| self.first_error.get_or_insert(target.bucket.annotate_error(e))).ok()
    }

    /// Publishes the totals of a pass without errors.
    pub fn report(&self, referenced_bytes: u64) {
        let Sweep { objects_kept, objects_deleted, bytes_deleted, .. } = *self;
        let bytes_kept = self.buckets.iter().map(|bucket| bucket.bytes_kept).sum();
        let zones = self.buckets.iter().filter(|b| b.bucket.zone.is_some()).count() as u64;
        let one_copy: u64 = self.buckets.iter().map(|b| b.bytes_kept / b.bucket.zone.map_or(1, |_| zones)).sum();
        self.metrics.objects_kept.store(objects_kept, Relaxed);
        self.metrics.bytes_kept.store(bytes_kept, Relaxed);
        self.metrics.bytes_unreferenced.store(one_copy.saturating_sub(referenced_bytes), Relaxed);
        info!(objects_deleted, bytes_deleted, objects_kept, bytes_kept, "garbage collection complete");
    }
}

#[cfg(test)]
#[path = "sweep_test.rs"]
mod tests;
