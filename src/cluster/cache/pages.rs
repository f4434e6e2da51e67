//! Range reads of compacted objects. A reader usually wants few of its extents, so whole parts would be
//! mostly wasted. The cache keeps short **pages** instead, and one GET loads many adjacent ones.
//!
//! Pages do not pass between brokers: in each zone, one broker serves a partition.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use foyer::{Hint, HybridCacheProperties, Load, Location};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, try_join_all};

use crate::cache::checked::CachedBytes;
use crate::cache::part_key::PartKey;
use crate::cache::part_layout::{DEFAULT_LAYOUT, PartLayout};
use crate::cache::{Cache, CacheError, Slice};
use crate::metrics::{FetchStage, RequestTrace};
use crate::simulated::limit;
use crate::storage::{ChunkedBytes, ObjectName, StorageError};
use crate::types::{ByteRange, ObjectId, ObjectKind};

/// The keys of the disk tier depend on it.
const PAGE_BYTES: usize = 64 << 10;
/// Unneeded bytes between two ranges that are read to save a request.
const GAP_BYTES_MAX: u64 = 128 << 10;
const GET_BYTES_MAX: u64 = DEFAULT_LAYOUT.head_bytes;

/// A running GET with the number of its first page.
type PageLoad = (u64, Shared<BoxFuture<'static, Result<Arc<[CachedBytes]>, StorageError>>>);

pub(super) type PageLoads = Arc<Mutex<HashMap<PartKey, PageLoad>>>;

pub(super) fn page_layout() -> PartLayout {
    let bytes = limit("page_bytes", PAGE_BYTES, 200..=2000) as u64;
    PartLayout::new(bytes, bytes)
}

/// Joins ascending ranges of one object that one request should read. Each is completely in one of the results.
pub(crate) fn join_ranges(ranges: impl Iterator<Item = ByteRange>) -> Vec<ByteRange> {
    let mut joined: Vec<ByteRange> = Vec::new();
    for range in ranges {
        let is_near = |last: &&mut ByteRange| {
            range.start.saturating_sub(last.end()) <= GAP_BYTES_MAX && range.end() - last.start <= GET_BYTES_MAX
        };
        match joined.last_mut().filter(is_near) {
            Some(last) => *last = (last.start..last.end().max(range.end())).into(),
            None => joined.push(range),
        }
    }
    joined
}

impl Cache {
    /// Returns a handle that reads compacted objects by pages. Each read is a GET, unless [`Cache::preload`] came first.
    pub(crate) fn by_pages(&self) -> Cache {
        Cache { uses_pages: true, ..self.clone() }
    }

    pub(super) fn has_pages(&self, name: ObjectName) -> bool {
        self.uses_pages && matches!(name, ObjectName::Batches(object) if object.kind == ObjectKind::Compacted)
    }

    /// More bytes could be evicted before they are read.
    pub(crate) fn preload_bytes_max(&self) -> u64 {
        self.parts.cache.memory().capacity() as u64 / 4
    }

    /// Whether so many pages are being loaded that read-ahead would evict them.
    pub(crate) fn is_saturated(&self) -> bool {
        let pages = self.page_loads.lock().expect("no holder panics").len() as u64;
        pages * page_layout().chunk_bytes > self.preload_bytes_max()
    }

    /// Starts to load the missing pages of the ranges, as far as they fit into [`Cache::preload_bytes_max`]. Ignores
    /// objects that are not read by pages. Returns the number of new GETs.
    pub(crate) fn preload(&self, ranges: impl Iterator<Item = (ObjectId, ByteRange)>) -> usize {
        let (layout, mut wanted) = (page_layout(), BTreeSet::new());
        let ranges = ranges.filter(|(object, range)| range.len > 0 && self.has_pages((*object).into()));
        for page in ranges.flat_map(|(object, range)| layout.parts(range).map(move |page| (object, page))) {
            if wanted.len() as u64 >= self.preload_bytes_max() / layout.chunk_bytes {
                break;
            }
            wanted.insert(page);
        }
        let start = |of_object: &[(ObjectId, u64)]| {
            let (name, mut loads) = (of_object[0].0.into(), self.page_loads.lock().expect("no holder panics"));
            let is_missing = |page: &u64| self.parts.cache.memory().get(&PartKey::of_page(name, *page)).is_none();
            self.start_loads(&mut loads, name, of_object.iter().map(|(_, page)| *page).filter(is_missing))
        };
        Vec::from_iter(wanted).chunk_by(|a, b| a.0 == b.0).map(start).sum()
    }

    pub(super) async fn slices_of_pages(&self, name: ObjectName, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        let layout = page_layout();
        let sources: Vec<Result<CachedBytes, PageLoad>> = {
            let mut loads = self.page_loads.lock().expect("no holder panics");
            let get = |page| self.parts.cache.memory().get(&PartKey::of_page(name, page)).ok_or(page);
            let cached: Vec<_> = layout.parts(range).map(|page| get(page).map(|entry| entry.value().clone())).collect();
            self.start_loads(&mut loads, name, cached.iter().filter_map(|page| page.as_ref().err().copied()));
            cached.into_iter().map(|page| page.map_err(|page| loads[&PartKey::of_page(name, page)].clone())).collect()
        };
        let is_hit = sources.iter().all(Result::is_ok);
        RequestTrace::record_source(if is_hit { FetchStage::Cache } else { FetchStage::Get });
        self.metrics().hits.inc_by(is_hit.into());
        let mut slices = Vec::with_capacity(sources.len());
        for (page, source) in layout.parts(range).zip(sources) {
            let cached = match source {
                Ok(cached) => cached,
                Err((first, load)) => {
                    let pages = load.await.map_err(|error| self.store_error(name, range, error))?;
                    pages.get((page - first) as usize).cloned().ok_or_else(|| self.out_of_range(name, range))?
                }
            };
            slices.extend(self.slices(name, &cached, layout.range(page), range)?);
        }
        Ok(slices)
    }

    /// Afterwards each of the ascending pages is in `loads`. Returns the number of new GETs.
    fn start_loads(
        &self,
        loads: &mut HashMap<PartKey, PageLoad>,
        name: ObjectName,
        pages: impl Iterator<Item = u64>,
    ) -> usize {
        let layout = page_layout();
        let missing = pages.filter(|page| !loads.contains_key(&PartKey::of_page(name, *page)));
        let ranges = join_ranges(missing.map(|page| layout.range(page)));
        for range in &ranges {
            let task = tokio::spawn(self.clone().load_pages(name, *range));
            let load = task.map(|ended| ended.map_err(|e| StorageError::retryable("get", e))?).boxed().shared();
            let pages = layout.parts(*range);
            loads.extend(pages.clone().map(|page| (PartKey::of_page(name, page), (pages.start, load.clone()))));
        }
        ranges.len()
    }

    async fn load_pages(self, name: ObjectName, range: ByteRange) -> Result<Arc<[CachedBytes]>, StorageError> {
        let layout = page_layout();
        let insert = |page: u64, cached: &CachedBytes, location| {
            let properties = HybridCacheProperties::default().with_hint(Hint::Low).with_location(location);
            self.parts.cache.insert_with_properties(PartKey::of_page(name, page), cached.clone(), properties);
        };
        // Copy: a slice would keep the whole response in memory.
        let copy = |page: &[u8]| CachedBytes::from(Bytes::copy_from_slice(page));
        let split = |bytes: Bytes| bytes.chunks(layout.chunk_bytes as usize).map(copy).collect::<Arc<[_]>>();
        let (result, location) = match self.read_from_disk(name, range).await {
            Some(pages) => (Ok(pages.into()), Location::InMem),
            None => (self.fetcher.read_range(None, name, range).await.map(split), Location::Default),
        };
        for (page, cached) in layout.parts(range).zip(result.as_deref().unwrap_or_default()) {
            insert(page, cached, location);
        }
        let mut loads = self.page_loads.lock().expect("no holder panics");
        layout.parts(range).for_each(|page| drop(loads.remove(&PartKey::of_page(name, page))));
        result
    }

    /// `None` unless the disk tier has all pages, and the fetch budget allows the read in time.
    async fn read_from_disk(&self, name: ObjectName, range: ByteRange) -> Option<Vec<CachedBytes>> {
        let disk = self.parts.cache.is_hybrid().then(|| self.parts.cache.storage())?;
        let permit = self.fetcher.acquire(Some(range.len));
        let _permit = tokio::time::timeout(self.fetcher.source.get_timeout, permit).await.ok()?;
        let mut found = Vec::new();
        for page in page_layout().parts(range) {
            let loaded = disk.load(&PartKey::of_page(name, page)).await;
            found.push(match loaded.inspect_err(|error| tracing::warn!(%error, "disk cache read failed")).ok()? {
                Load::Entry { value, .. } => value,
                Load::Piece { piece, .. } => piece.value().clone(),
                Load::Throttled | Load::Miss => return None,
            });
        }
        self.metrics().disk_hits.inc();
        Some(found)
    }

    /// Reads a range without adding it to this broker's cache. Only the owner of a write-ahead
    /// object loads all of it, because other jobs need the rest. The result may be shorter if the object is.
    pub(crate) async fn read_once(&self, object: ObjectId, range: ByteRange) -> Result<ChunkedBytes, CacheError> {
        let name = object.into();
        if object.kind == ObjectKind::Compacted {
            let starts = (range.start..range.end()).step_by(GET_BYTES_MAX as usize);
            let ranges = starts.map(|start| ByteRange::new(start, GET_BYTES_MAX.min(range.end() - start)));
            let chunks = try_join_all(ranges.map(|range| self.fetcher.read_range(None, name, range))).await;
            return chunks.map(ChunkedBytes::from_iter).map_err(|error| self.store_error(name, range, error));
        }
        let is_in_memory = |key: PartKey| self.parts.cache.memory().contains(&key);
        let has_blocks = || self.blocks.parts(range).all(|block| is_in_memory(PartKey::of_block(name, block)));
        if let Some(key) = self.layout.part_containing(range).map(|part| PartKey { name, part })
            && (!is_in_memory(key) || self.is_at_owner(&key) && !has_blocks())
            && let Some(owner) = self.fetcher.source.zone_peers.owner(&name)
            && let Ok(bytes) = self.fetcher.read_range(Some(owner), name, range).await
            && bytes.len() as u64 == range.len
        {
            return Ok(bytes.into());
        }
        self.get_range(object, range).await
    }
}

#[cfg(test)]
#[path = "pages_test.rs"]
mod tests;
