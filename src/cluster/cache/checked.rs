//! Reads whose bytes the caller checks. A range is checked once for as long as it stays in memory.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_storage::{ChunkedBytes, StorageError, buckets_of_key, retry};
use milepost_types::{ByteRange, ObjectId};
use tokio::time::Instant;
use tracing::warn;

use crate::cache::pages::page_layout;
use crate::cache::part_key::PartKey;
use crate::cache::{Cache, CacheError, GET_ATTEMPTS_MAX};

/// Shorter ranges are checked at each read. So the list of checked ranges needs under 1 % of the memory of a part.
const REMEMBERED_BYTES_MIN: u64 = 4096;

/// A part or block in the cache.
#[derive(Debug, Clone)]
pub(super) struct CachedBytes {
    pub bytes: ChunkedBytes,
    pub checked: CheckedRanges,
}

#[derive(Debug, Clone)]
pub(super) enum CheckedRanges {
    /// This broker has validated the batches, and they have never left its memory.
    All,
    /// Start and length in the object.
    Only(Arc<Mutex<BTreeSet<(u64, u64)>>>),
}

impl CheckedRanges {
    fn contains(&self, range: ByteRange) -> bool {
        let CheckedRanges::Only(ranges) = self else { return true };
        ranges.lock().expect("no holder panics").contains(&(range.start, range.len))
    }

    fn insert(&self, range: ByteRange) {
        if let CheckedRanges::Only(ranges) = self
            && range.len >= REMEMBERED_BYTES_MIN
        {
            ranges.lock().expect("no holder panics").insert((range.start, range.len));
        }
    }
}

impl From<Bytes> for CachedBytes {
    fn from(bytes: Bytes) -> CachedBytes {
        CachedBytes { bytes: bytes.into(), checked: CheckedRanges::Only(Arc::default()) }
    }
}

/// The disk tier has only the bytes, in the format of [`Bytes`], so they are checked again.
impl foyer::Code for CachedBytes {
    fn encode(&self, writer: &mut impl Write) -> foyer::Result<()> {
        self.bytes.len().encode(writer)?;
        self.bytes.chunks().try_for_each(|chunk| writer.write_all(chunk)).map_err(foyer::Error::io_error)
    }

    fn decode(reader: &mut impl Read) -> foyer::Result<Self> {
        Bytes::decode(reader).map(CachedBytes::from)
    }

    fn estimated_size(&self) -> usize {
        size_of::<usize>() + self.bytes.len()
    }
}

/// The copies of a range in the buckets.
pub enum StoredCopies {
    Intact(Bytes),
    /// Every bucket has responded. Has the bytes of those with the object; fewer than requested if it is truncated.
    Damaged(Vec<Bytes>),
}

impl Cache {
    /// Like [`Cache::get_range`]. Returns `None` if the object is too short, or if `is_intact` rejects the bytes.
    pub async fn get_checked(
        &self,
        object: ObjectId,
        range: ByteRange,
        is_intact: impl FnOnce(&Bytes) -> bool,
    ) -> Result<Option<ChunkedBytes>, CacheError> {
        let slices = match self.slices_from_any_zone(object, range).await {
            Err(CacheError::OutOfRange { .. }) => return Ok(None),
            slices => slices?,
        };
        if slices.iter().all(|(_, checked)| checked.contains(range)) {
            return Ok(Some(slices.into_iter().map(|(slice, _)| slice).collect()));
        }
        // The caller would have to join a batch in two slices anyway.
        let bytes = slices.iter().map(|(slice, _)| slice.clone()).collect::<ChunkedBytes>().into_joined();
        if !is_intact(&bytes.to_bytes()) {
            return Ok(None);
        }
        slices.iter().for_each(|(_, checked)| checked.insert(range));
        self.damaged.withdraw(object, range.start);
        Ok(Some(bytes))
    }

    /// Reads a range from each bucket with a copy of the object, past all caches, until one is intact.
    ///
    /// # Errors
    /// No copy is intact, but a bucket has failed or refused. That is no evidence of damage.
    pub async fn read_copies(
        &self,
        object: ObjectId,
        range: ByteRange,
        is_intact: impl Fn(&Bytes) -> bool,
    ) -> Result<StoredCopies, CacheError> {
        let source = &*self.fetcher.source;
        let key = &source.paths.key(object);
        let _permit = self.fetcher.acquire(Some(u64::MAX)).await;
        let deadline = Instant::now() + source.get_timeout;
        // First, because a segment moves from the journals to the bucket.
        let in_journal = match self.journal_for(object.into()) {
            Some((journal, id)) => Box::pin(journal.search(id, range)).await,
            None => Ok(None),
        };
        let mut reads = FuturesUnordered::new();
        for bucket in buckets_of_key(&*source.store, key) {
            let get = move || {
                source.metrics.gets.inc();
                bucket.store.get_range(key, range)
            };
            reads.push(async move { (bucket, retry::with_retries("get", GET_ATTEMPTS_MAX, deadline, get).await) });
        }
        let (mut copies, mut failure) = (Vec::new(), None);
        while let Some((bucket, result)) = reads.next().await {
            source.metrics.get_bytes.inc_by(result.as_ref().map_or(0, |bytes| bytes.len() as u64));
            match result {
                Ok(bytes) if is_intact(&bytes) => return Ok(StoredCopies::Intact(bytes)),
                Ok(bytes) => copies.push(bytes),
                Err(StorageError::OutOfRange { .. }) => copies.push(Bytes::new()),
                Err(StorageError::NotFound { .. }) => {}
                Err(error) => failure = Some(CacheError::from_store(key.clone(), range, bucket.annotate_error(error))),
            }
        }
        match in_journal {
            Ok(Some(bytes)) if is_intact(&bytes) => return Ok(StoredCopies::Intact(bytes)),
            Err(error) if copies.iter().all(|copy| (copy.len() as u64) < range.len) => {
                failure = Some(CacheError::Unavailable(error))
            }
            _ => {}
        }
        failure.map_or(Ok(StoredCopies::Damaged(copies)), Err)
    }

    /// Removes bytes from memory and the disk tier that are damaged there, but intact in a bucket.
    pub fn evict_damaged(&self, object: ObjectId, range: ByteRange) {
        let name = object.into();
        let key = self.fetcher.source.paths.key(object);
        warn!(%key, start = range.start, "damaged bytes were read, but a bucket has an intact copy");
        self.damaged.recovered_reads.inc();
        self.damaged.withdraw(object, range.start);
        self.parts.cache.memory().remove(&PartKey::of_range(name, range));
        for part in self.layout.parts(range) {
            self.parts.cache.remove(&PartKey { name, part });
        }
        for page in page_layout().parts(range) {
            self.parts.cache.remove(&PartKey::of_page(name, page));
        }
        for block in self.blocks.parts(range) {
            self.parts.cache.memory().remove(&PartKey::of_block(name, block));
        }
    }
}
