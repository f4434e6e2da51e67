//! Range reads of compacted objects. A reader usually wants few of its extents, so whole parts would be
//! mostly wasted. The cache keeps short **pages** instead, and one GET loads many adjacent ones.
//!
//! Pages do not pass between brokers: in each zone, one broker serves a partition.

use futures::future::try_join_all;
use milepost_base::metrics::{FetchStage, RequestTrace};
use milepost_base::simulated::limit;
use milepost_storage::{ChunkedBytes, ObjectName};
use milepost_types::{ByteRange, ObjectId, ObjectKind};

use crate::cache::checked::CachedBytes;
use crate::cache::loads::{Entry, Loads, Pending};
use crate::cache::part_key::PartKey;
use crate::cache::part_layout::{DEFAULT_LAYOUT, PartLayout};
use crate::cache::{Cache, CacheError, Slice};

/// The keys of the disk tier depend on it.
const PAGE_BYTES: usize = 64 << 10;
/// Unneeded bytes between two ranges that are read to save a request.
const GAP_BYTES_MAX: u64 = 128 << 10;
const GET_BYTES_MAX: u64 = DEFAULT_LAYOUT.head_bytes;
/// A consumer waits for its GETs. So these are short, and run side by side.
pub const CONSUMER_GET_BYTES: u64 = 2 << 20;

pub(super) fn page_layout() -> PartLayout {
    let bytes = limit("page_bytes", PAGE_BYTES, 200..=2000) as u64;
    PartLayout::new(bytes, bytes)
}

/// Joins ascending ranges of one object that one request should read. Each is completely in one of the results.
pub fn join_ranges(ranges: impl Iterator<Item = ByteRange>) -> Vec<ByteRange> {
    join_up_to(GET_BYTES_MAX, ranges)
}

fn join_up_to(bytes_max: u64, ranges: impl Iterator<Item = ByteRange>) -> Vec<ByteRange> {
    let mut joined: Vec<ByteRange> = Vec::new();
    for range in ranges {
        let is_near = |last: &&mut ByteRange| {
            range.start.saturating_sub(last.end()) <= GAP_BYTES_MAX && range.end() - last.start <= bytes_max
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
    pub fn by_pages(&self) -> Cache {
        Cache { uses_pages: true, ..self.clone() }
    }

    /// Returns a handle for consumers that are behind.
    pub fn for_consumers_behind(&self) -> Cache {
        let mut cache = self.for_catch_up().by_pages();
        cache.fetcher.serves_consumers = true;
        cache
    }

    pub(super) fn has_pages(&self, name: ObjectName) -> bool {
        self.uses_pages && matches!(name, ObjectName::Batches(object) if object.kind == ObjectKind::Compacted)
    }

    pub(super) async fn slices_of_pages(&self, name: ObjectName, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        let layout = page_layout();
        let sources: Vec<Result<CachedBytes, Pending>> = {
            let mut loads = self.loads();
            let get = |page| self.parts.cache.memory().get(&PartKey::of_page(name, page)).ok_or(page);
            let cached: Vec<_> = layout.parts(range).map(|page| get(page).map(|entry| entry.value().clone())).collect();
            self.load_pages(&mut loads, name, cached.iter().filter_map(|page| page.as_ref().err().copied()));
            let pending = |page| loads.get(&PartKey::of_page(name, page)).expect("it was started");
            cached.into_iter().map(|page| page.map_err(pending)).collect()
        };
        let is_hit = sources.iter().all(Result::is_ok);
        RequestTrace::record_source(if is_hit { FetchStage::Cache } else { FetchStage::Get });
        self.metrics().hits.inc_by(is_hit.into());
        let mut slices = Vec::with_capacity(sources.len());
        for (page, source) in layout.parts(range).zip(sources) {
            let cached = match source {
                Ok(cached) => cached,
                Err(pending) => self.wait_for(pending, name, range).await?,
            };
            slices.extend(self.slices(name, &cached, layout.range(page), range)?);
        }
        Ok(slices)
    }

    /// Afterwards each of the ascending pages is in `loads`. Returns the number of new GETs.
    pub(super) fn load_pages(&self, loads: &mut Loads, name: ObjectName, pages: impl Iterator<Item = u64>) -> usize {
        let layout = page_layout();
        let missing = pages.filter(|page| !loads.contains(&PartKey::of_page(name, *page)));
        let bytes_max = if self.fetcher.serves_consumers { CONSUMER_GET_BYTES } else { GET_BYTES_MAX };
        let ranges = join_up_to(bytes_max, missing.map(|page| layout.range(page)));
        for range in &ranges {
            let entry = |page| Entry { key: PartKey::of_page(name, page), range: layout.range(page) };
            self.start_get(loads, name, *range, layout.parts(*range).map(entry).collect());
        }
        ranges.len()
    }

    /// Reads a range without adding it to this broker's cache. Only the owner of a write-ahead
    /// object loads all of it, because other jobs need the rest. The result may be shorter if the object is.
    pub async fn read_once(&self, object: ObjectId, range: ByteRange) -> Result<ChunkedBytes, CacheError> {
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
