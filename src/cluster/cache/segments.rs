//! Reads of journal segments. A stored one is an object like any other. Before that it still grows, so the cache keeps only
//! the ranges that were read.

use std::sync::Arc;

use bytes::Bytes;
use foyer::{HybridCacheProperties, Location};
use milepost_base::metrics::{FetchStage, RequestTrace};
use milepost_storage::{ObjectName, StorageError};
use milepost_types::{ByteRange, ObjectId};

use crate::cache::checked::{CachedBytes, CheckedRanges};
use crate::cache::part_key::PartKey;
use crate::cache::{Cache, CacheError, Slice};
use crate::journal::Journal;

impl Cache {
    pub fn connect_journal(self: &Arc<Self>, journal: &Arc<Journal>) {
        self.fetcher.source.journal.get_or_init(|| Arc::downgrade(journal));
        let cache = Arc::downgrade(self);
        let insert = move |id: ObjectId, bytes: Bytes| _ = cache.upgrade().map(|cache| cache.insert(id, bytes));
        journal.segments.on_stored.get_or_init(|| Box::new(insert));
    }

    /// `None` unless the object is a segment.
    pub(super) fn journal_for(&self, name: ObjectName) -> Option<(Arc<Journal>, ObjectId)> {
        match name {
            ObjectName::Batches(id) if id.is_segment() => Some((self.fetcher.source.journal.get()?.upgrade()?, id)),
            _ => None,
        }
    }

    pub(super) async fn slices_of_segment(
        &self,
        journal: Arc<Journal>,
        id: ObjectId,
        range: ByteRange,
    ) -> Result<Vec<Slice>, CacheError> {
        let (name, memory) = (id.into(), self.parts.cache.memory());
        let local = journal.read_local(id, range).map(|bytes| CachedBytes { bytes, checked: CheckedRanges::All });
        if let Some(cached) = local.or_else(|| Some(memory.get(&PartKey::of_range(name, range))?.value().clone())) {
            RequestTrace::record_source(FetchStage::Cache);
            self.metrics().hits.inc();
            return self.slices(name, &cached, range, range);
        }
        if journal.is_recent(id) && !memory.contains(&PartKey { name, part: 0 }) {
            let journal = journal.clone();
            let missing = || StorageError::retryable("read", "the writer did not return the segment");
            let read = async move { journal.read_recent(id, range).await.ok_or_else(missing) };
            if let Ok(slices) = self.load_range(name, range, read).await {
                return Ok(slices);
            }
        }
        let (stored, fetcher) = (self.slices_of_parts(name, range).await, self.fetcher.clone());
        // If the stored segment is too short, a journal may have kept the longer copy.
        let Err(CacheError::NotFound { .. } | CacheError::Unavailable(_) | CacheError::OutOfRange { .. }) = stored
        else {
            return stored;
        };
        let search = async move {
            match journal.search(id, range).await? {
                Some(bytes) => Ok(bytes),
                // Journals keep a segment until it is stored, so the bucket is read last.
                None => match fetcher.read_range(None, name, range).await? {
                    bytes if bytes.len() as u64 == range.len => Ok(bytes),
                    _ => Err(StorageError::OutOfRange { key: fetcher.source.paths.key(name), start: range.start }),
                },
            }
        };
        self.load_range(name, range, search).await
    }

    /// Concurrent readers share one read, which continues if they are dropped.
    async fn load_range(
        &self,
        name: ObjectName,
        range: ByteRange,
        read: impl Future<Output = Result<Bytes, StorageError>> + Send + 'static,
    ) -> Result<Vec<Slice>, CacheError> {
        let in_memory = HybridCacheProperties::default().with_location(Location::InMem);
        let fetch = || async move { read.await.map(|bytes| (CachedBytes::from(bytes), in_memory)) };
        let entry = self.parts.cache.get_or_fetch(&PartKey::of_range(name, range), fetch).await.map_err(|error| {
            let of_read = error.downcast_ref::<StorageError>().cloned();
            self.store_error(name, range, of_read.unwrap_or_else(|| StorageError::retryable("read", error)))
        })?;
        RequestTrace::record_source(FetchStage::ZoneCache);
        self.slices(name, entry.value(), range, range)
    }
}
