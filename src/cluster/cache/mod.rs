//! The read cache of a broker. Together the caches of a zone's brokers form the cache of the zone. Entries are whole
//! objects, parts of large ones, or blocks of these; each is fetched once for any number of concurrent readers.
//!
//! ```text
//! object   |<------ head: up to object_whole_bytes_max ------>|<- chunk_bytes ->|<- chunk_bytes ->| ...
//! parts                            0                                   1                 2
//!
//! memory ─▶ disk tier ─▶ the object's owner in this zone ─▶ store
//! ```
//! The first reader of an object that fits the head fetches the whole object in one GET, without a HEAD request,
//! because the rest is usually read soon. In each zone one broker owns the object: the one that wrote it, or one that
//! all brokers of the zone compute. The others read the blocks that they need from the owner, and whole parts from the
//! store if the owner is slow or unavailable. Fetch and log cleaning read compacted objects by pages instead (`pages.rs`),
//! and a consumer that is behind may read only short ranges of write-ahead objects (`preload.rs`).
//!
//! - **In**: the name of an object and a byte range, or an object that was just written.
//! - **Out**: slices of the cached buffers.
//! - **Promises**: concurrent readers of a part cause one fetch, which continues if the reader that started it is
//!   dropped. While the store works, record bytes are sent only within a zone. Readers that catch up and other brokers
//!   have separate budgets, so they do not delay readers at the end of a partition.
//! - **Never**: writes to the store, caches errors, patches or parses record batches.
//! - **Limits**: `capacity_bytes` of entries in memory. In addition those in transfer (at most `gets_max` heads, and
//!   the bytes of another `catch_up_gets_max`; half of both again for other brokers; 16 MiB of short GETs), and the bytes that readers still hold;
//!   [`SERVED_PARTS_MAX`] parts being read for other brokers; [`RANGE_PARTS_MAX`] parts in one range; the capacity of
//!   the disk tier.
//!
//! # Decisions
//! **An object has one owner, preferably the broker that wrote it.** The brokers of a zone select the owner by
//! rendezvous hashing over the live brokers, without communication. The broker that wrote an object owns it as long as
//! it is alive, so its zone needs no GET. If brokers disagree for a moment, the cost is an extra GET, but never a
//! deadlock, because an owner serves other brokers only from its cache or the store. A failed owner is skipped for 3 s
//! and the next one is used, so that a zone of three brokers does not fetch an object twice. Owner and readers both
//! keep the bytes in memory; only the owner keeps them on disk.
//!
//! **Brokers read blocks of 256 KiB from an owner.** An object of 4 MiB has batches of about three shards, which the
//! other zones serve through different brokers. In a cluster of 3, 12 or 30 brokers, each loads 0.7, 1.2 or 1.3 times
//! the bytes that its readers need. With whole parts it was 0.7, 1.8 or 2.3 times. The first request for a part only
//! makes the owner load it. Only this one is hedged, so a slow part causes one GET, not one for each block.
//!
//! **There are four budgets for fetches**: tail, catch-up (a reader with more pointers ahead of it), and the same two
//! for other brokers. So no backfill, local or remote, delays readers at the end of a partition. PUTs have no common
//! budget with them, only the network. Catch-up budgets count bytes, so more short reads run at once.
//!
//! **Eviction is LRU, and half of the memory is kept from readers that catch up.** Rejected: S3-FIFO, which first evicts
//! unread entries: read-ahead, and new objects that wait for compaction.

mod checked;
mod damaged_objects;
mod error;
mod fetcher;
mod loads;
mod metrics;
mod other_zones;
mod pages;
mod part_cache;
mod part_key;
mod part_layout;
mod preload;
mod segments;
mod serve;
mod zone_peers;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use milepost_raft::LogLimit;
use tokio::sync::Semaphore;

pub use checked::StoredCopies;
pub use damaged_objects::DamagedObjects;
pub use error::{CacheError, CacheOpenError};
pub use metrics::CacheMetrics;
pub use pages::{CONSUMER_GET_BYTES, join_ranges};
pub use part_cache::DiskCacheConfig;
pub use part_layout::DEFAULT_LAYOUT;
pub use zone_peers::{ClusterZonePeers, NoZonePeers, PartReadRequest, ZonePeers};

use milepost_base::config::Config;
use milepost_base::metrics::{FetchStage, MemoryUsage, RequestTrace};
use milepost_base::runtime::in_own_task;
use milepost_storage::{ChunkedBytes, HedgeConfig, ObjectName, ObjectPaths, ObjectStore, StorageError};
use milepost_types::ByteRange;

use crate::cache::checked::{CachedBytes, CheckedRanges};
use crate::cache::fetcher::{FetchPurpose, FetchSource, Fetcher};
use crate::cache::loads::Loads;
use crate::cache::part_cache::PartCache;
use crate::cache::part_key::PartKey;
use crate::cache::part_layout::PartLayout;

/// The most parts of one range: 256 MiB of chunks of 4 MiB.
pub const RANGE_PARTS_MAX: u64 = 64;

/// The most requests of other brokers that are handled at the same time. A request counts until its part is in memory,
/// not until the response is sent.
pub const SERVED_PARTS_MAX: usize = 16;

const GET_ATTEMPTS_MAX: u32 = 4;

/// Number of owners that are tried before the store.
const OWNERS_TRIED_MAX: usize = 2;

#[derive(Debug, Clone, PartialEq)]
pub struct CacheConfig {
    pub capacity_bytes: usize,
    /// The disk tier; `None` for a cache in memory only.
    pub disk: Option<DiskCacheConfig>,
    /// Objects up to this length are fetched whole.
    pub object_whole_bytes_max: u64,
    /// Larger objects are split after that length into chunks of this length.
    pub chunk_bytes: u64,
    /// Parts that are longer than this are read from other brokers in blocks of this length.
    pub block_bytes: u64,
    /// The most concurrent fetches for readers at the end of a partition.
    pub gets_max: usize,
    /// The most concurrent fetches of whole parts for readers that catch up.
    pub catch_up_gets_max: usize,
    /// Time limit for one part, retries included. A GET has it again after the wait for its budget. In a broker, a remote store
    /// interrupts only a GET that makes no progress.
    pub get_timeout: Duration,
    /// For GETs and for reads from other brokers, with separate budgets.
    pub hedging: HedgeConfig,
}

impl Default for CacheConfig {
    fn default() -> Self {
        CacheConfig {
            capacity_bytes: 512 << 20,
            disk: None,
            object_whole_bytes_max: DEFAULT_LAYOUT.head_bytes,
            chunk_bytes: DEFAULT_LAYOUT.chunk_bytes,
            block_bytes: 256 << 10,
            gets_max: 16,
            catch_up_gets_max: 8,
            get_timeout: Duration::from_secs(15),
            hedging: HedgeConfig::from_percent(5.0),
        }
    }
}

impl From<&Config> for CacheConfig {
    fn from(config: &Config) -> Self {
        let defaults = CacheConfig::default();
        let disk = config.cache_disk.clone();
        // Each concurrent GET needs memory for one part, in addition to the cache.
        let gets_max = (config.cache_bytes >> 24).min(defaults.gets_max).max(config.cache_bytes >> 25).clamp(4, 128);
        CacheConfig {
            capacity_bytes: config.cache_bytes,
            gets_max,
            catch_up_gets_max: gets_max / 2,
            disk: disk.map(|disk| DiskCacheConfig { dir: disk.dir, capacity_bytes: disk.bytes }),
            hedging: HedgeConfig::from_percent(config.hedge_percent),
            ..defaults
        }
    }
}

/// Bytes of a part or block, with the ranges of it that were checked.
type Slice = (Bytes, CheckedRanges);

/// Cheap to clone; clones share the cache.
#[derive(Debug, Clone)]
pub struct Cache {
    parts: PartCache,
    layout: PartLayout,
    /// All blocks have the same length.
    blocks: PartLayout,
    fetcher: Fetcher,
    uses_pages: bool,
    loads: Arc<Mutex<Loads>>,
    serve_permits: Arc<Semaphore>,
    damaged: Arc<DamagedObjects>,
    failure_log: Arc<LogLimit>,
}

impl Cache {
    /// # Errors
    /// The disk tier cannot be used.
    ///
    /// # Panics
    /// If a length or count in the config is zero, or if a block could be in two parts.
    pub async fn open(
        store: Arc<dyn ObjectStore>,
        paths: ObjectPaths,
        zone_peers: Arc<dyn ZonePeers>,
        config: CacheConfig,
    ) -> Result<Cache, CacheOpenError> {
        let layout = PartLayout::new(config.object_whole_bytes_max, config.chunk_bytes);
        let blocks = PartLayout::new(config.block_bytes, config.block_bytes);
        let is_aligned = |part_bytes: u64| part_bytes.is_multiple_of(config.block_bytes);
        assert!(is_aligned(layout.head_bytes) && is_aligned(layout.chunk_bytes), "parts must consist of whole blocks");
        assert!(config.gets_max > 0 && config.catch_up_gets_max > 0, "the limits for GETs must not be zero");
        let disk = config.disk.as_ref();
        let parts = PartCache::open(config.capacity_bytes, &layout, paths.cluster_prefix(), disk).await?;
        let damaged = Arc::new(DamagedObjects::new(paths.clone()));
        let source = Arc::new(FetchSource::new(store, paths, zone_peers, &config));
        let fetcher = Fetcher { source, purpose: FetchPurpose::Tail, serves_consumers: false };
        let serve_permits = Arc::new(Semaphore::new(SERVED_PARTS_MAX));
        let (uses_pages, loads, failure_log) = Default::default();
        Ok(Cache { parts, layout, blocks, fetcher, uses_pages, loads, damaged, serve_permits, failure_log })
    }

    /// Returns a handle on the same cache with a separate budget for fetches, so that reading old data does not delay
    /// readers at the end of a partition.
    pub fn for_catch_up(&self) -> Cache {
        self.for_purpose(FetchPurpose::CatchUp)
    }

    fn for_purpose(&self, purpose: FetchPurpose) -> Cache {
        Cache { fetcher: Fetcher { purpose, ..self.fetcher.clone() }, ..self.clone() }
    }

    pub fn metrics(&self) -> &CacheMetrics {
        &self.fetcher.source.metrics
    }

    /// Reads from the store without their retries and hedged requests, by their reader.
    pub fn store_reads(&self) -> [(&'static str, u64); 3] {
        let fetcher::StoreReads { live, behind, background } = &self.fetcher.source.store_reads;
        [("live", live), ("behind", behind), ("background", background)]
            .map(|(reader, count)| (reader, count.load(Relaxed)))
    }

    pub fn damaged(&self) -> &Arc<DamagedObjects> {
        &self.damaged
    }

    /// A store that fails does so for all objects. See [`LogLimit::admit`].
    pub fn admit_failure_line(&self) -> Option<u64> {
        self.failure_log.admit()
    }

    pub fn memory_usage(&self) -> MemoryUsage {
        let memory = self.parts.cache.memory();
        MemoryUsage { budget: "cache", bytes: memory.usage(), limit_bytes: memory.capacity() }
    }

    /// All bytes of new objects that have entered the memory: written ones, and those of readers at the end of a partition.
    pub fn added_bytes(&self) -> u64 {
        self.fetcher.source.added_bytes.load(Relaxed)
    }

    /// About the largest of the last objects that readers have caught up through.
    fn usual_object_bytes(&self) -> u64 {
        self.fetcher.source.usual_object_bytes.load(Relaxed)
    }

    /// Caches an object that this broker has just written. Must be called before others can refer to the object.
    pub fn insert(&self, object: impl Into<ObjectName>, bytes: impl Into<ChunkedBytes>) {
        let name = object.into();
        let bytes = bytes.into();
        self.fetcher.source.added_bytes.fetch_add(bytes.memory_bytes() as u64, Relaxed);
        if bytes.len() as u64 <= self.layout.head_bytes {
            self.parts.cache.insert(PartKey { name, part: 0 }, CachedBytes { bytes, checked: CheckedRanges::All });
            return;
        }
        for part in self.layout.parts(ByteRange::new(0, bytes.len() as u64)) {
            let range = self.layout.range(part);
            let part_bytes: ChunkedBytes = bytes.slices(range.start as usize..range.end() as usize).collect();
            // Copy: slices would keep buffers with bytes of other parts in memory as long as this part is cached.
            let bytes = part_bytes.copy_to_bytes().into();
            self.parts.cache.insert(PartKey { name, part }, CachedBytes { bytes, checked: CheckedRanges::All });
        }
    }

    /// Fetches the missing bytes of a range that will be read soon. Errors are ignored; the reader will get them.
    pub async fn prefetch(&self, object: impl Into<ObjectName>, range: ByteRange) {
        let name = object.into();
        if range.len == 0 || self.journal_for(name).is_some_and(|(journal, id)| journal.is_recent(id)) {
            return;
        }
        for part in self.layout.parts(range).take(RANGE_PARTS_MAX as usize) {
            let key = PartKey { name, part };
            if self.parts.cache.contains(&key) && !self.is_at_owner(&key) {
                continue;
            }
            self.metrics().prefetches.inc();
            if self.slices_of_part(name, part, range).await.is_err() {
                return;
            }
        }
    }

    /// Returns a whole object of known length.
    ///
    /// # Errors
    /// As for [`Cache::get_range`].
    pub async fn get(&self, object: impl Into<ObjectName>, len: u64) -> Result<ChunkedBytes, CacheError> {
        self.get_range(object, ByteRange::new(0, len)).await
    }

    /// Returns exactly the bytes of the range. They share the cached buffers.
    ///
    /// # Errors
    /// [`CacheError::NotFound`]: look up the location of the batches again. [`CacheError::OutOfRange`]: the range was
    /// wrong. [`CacheError::Unavailable`]: retry later. [`CacheError::Store`]: retrying will not help.
    pub async fn get_range(&self, object: impl Into<ObjectName>, range: ByteRange) -> Result<ChunkedBytes, CacheError> {
        Ok(self.slices_of_range(object.into(), range).await?.into_iter().map(|(slice, _)| slice).collect())
    }

    async fn slices_of_range(&self, name: ObjectName, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        if range.len == 0 {
            return Ok(Vec::new());
        }
        let parts = self.layout.parts(range);
        if parts.end - parts.start > RANGE_PARTS_MAX {
            return Err(self.out_of_range(name, range));
        }
        if self.has_pages(name) {
            return Box::pin(self.slices_of_pages(name, range)).await;
        }
        match self.journal_for(name) {
            Some((journal, id)) => Box::pin(self.slices_of_segment(journal, id, range)).await,
            None => match self.slices_of_preloaded(name, range).await {
                Some(slices) => slices,
                None => self.slices_of_parts(name, range).await,
            },
        }
    }

    async fn slices_of_parts(&self, name: ObjectName, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        let slices = try_join_all(self.layout.parts(range).map(|part| self.slices_of_part(name, part, range))).await?;
        Ok(slices.into_iter().flatten().collect())
    }

    /// Returns the bytes of the range that are in one part: slices of the part, or of its blocks.
    async fn slices_of_part(&self, name: ObjectName, part: u64, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        let key = PartKey { name, part };
        let part_range = self.layout.range(part);
        let in_part: ByteRange = (range.start.max(part_range.start)..range.end().min(part_range.end())).into();
        let mut owners_left = OWNERS_TRIED_MAX;
        loop {
            let cached = self.load(key, part_range).await?;
            if !cached.bytes.is_empty() {
                return self.slices(name, &cached, part_range, in_part);
            }
            let slices = self.blocks.parts(in_part).map(|block| self.slices_of_block(name, block, in_part));
            match try_join_all(slices).await {
                Err(CacheError::Unavailable(_)) if owners_left > 0 => owners_left -= 1,
                result => return Ok(result?.concat()),
            }
            self.forget_owner(&key);
        }
    }

    async fn slices_of_block(&self, name: ObjectName, block: u64, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        let block_range = self.blocks.range(block);
        let bytes = self.load(PartKey::of_block(name, block), block_range).await?;
        self.slices(name, &bytes, block_range, range)
    }

    /// Returns those bytes of `range` that are in the part or block with the range `of`.
    fn slices(
        &self,
        name: ObjectName,
        CachedBytes { bytes, checked }: &CachedBytes,
        of: ByteRange,
        range: ByteRange,
    ) -> Result<Vec<Slice>, CacheError> {
        let start = range.start.max(of.start) - of.start;
        let end = range.end().min(of.end()) - of.start;
        if end > bytes.len() as u64 {
            return Err(self.out_of_range(name, range));
        }
        Ok(bytes.slices(start as usize..end as usize).map(|slice| (slice, checked.clone())).collect())
    }

    /// Whether the cache has only a note that the owner returns this part in blocks: an empty entry.
    fn is_at_owner(&self, key: &PartKey) -> bool {
        self.parts.cache.memory().get(key).is_some_and(|entry| entry.value().bytes.is_empty())
    }

    /// Removes this note, so that the part is fetched from a new owner or the store.
    fn forget_owner(&self, key: &PartKey) {
        if self.is_at_owner(key) {
            self.parts.cache.memory().remove(key);
        }
    }

    /// Returns a part or block with this range, from the cache if possible. A part is empty if its owner returns it in
    /// blocks.
    async fn load(&self, key: PartKey, range: ByteRange) -> Result<CachedBytes, CacheError> {
        if let Some(entry) = self.parts.cache.memory().get(&key) {
            RequestTrace::record_source(FetchStage::Cache);
            self.metrics().hits.inc_by((!entry.value().bytes.is_empty()).into());
            return Ok(entry.value().clone());
        }
        let fetched = self.parts.cache.get_or_fetch(&key, || self.fetcher.clone().fetch(key, range)).await;
        let error = match fetched {
            Ok(entry) => {
                // If the source is not this fetch, it is the disk tier or its write buffer.
                self.metrics().disk_hits.inc_by((entry.source() != foyer::Source::Outer).into());
                RequestTrace::record_source(match (entry.source(), entry.properties().location()) {
                    // Bytes from other brokers are never written to the disk tier.
                    (foyer::Source::Outer, foyer::Location::InMem) => FetchStage::ZoneCache,
                    (foyer::Source::Outer, _) => FetchStage::Get,
                    _ => FetchStage::Cache,
                });
                return Ok(entry.value().clone());
            }
            Err(error) => error,
        };
        RequestTrace::record_source(FetchStage::Get);
        let cache_error = |error| self.store_error(key.name, range, error);
        match error.downcast_ref::<StorageError>() {
            Some(error) => Err(cache_error(error.clone())),
            // The error is not from a fetch, but from the disk tier. Reads must not depend on that.
            None => {
                tracing::warn!(%error, "disk cache read failed");
                in_own_task(self.fetcher.clone().fetch(key, range)).await.map(|(bytes, _)| bytes).map_err(cache_error)
            }
        }
    }

    fn store_error(&self, name: ObjectName, range: ByteRange, error: StorageError) -> CacheError {
        CacheError::from_store(self.fetcher.source.paths.key(name), range, error)
    }

    fn out_of_range(&self, name: ObjectName, range: ByteRange) -> CacheError {
        CacheError::OutOfRange { key: self.fetcher.source.paths.key(name), range }
    }
}

#[cfg(test)]
mod golden_test;
#[cfg(test)]
#[path = "cache_test.rs"]
mod tests;
#[cfg(test)]
mod zone_test;
