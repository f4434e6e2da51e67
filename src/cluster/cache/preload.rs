//! Turns the ranges that readers will need into GETs, within one budget.
//!
//! | object | loaded bytes |
//! |---|---|
//! | compacted | the pages with the ranges |
//! | write-ahead | only the ranges, if they are within [`SHORT_GET_BYTES`] and the first that this broker needs; otherwise all of it |
//!
//! So a small topic is read without the busy ones in the same objects, and many such topics cause at most two GETs for an object.

use std::collections::HashMap;

use bytes::Bytes;
use foyer::{Hint, HybridCacheProperties, Location};
use milepost_base::metrics::{FetchStage, RequestTrace};
use milepost_base::simulated::limit;
use milepost_storage::ObjectName;
use milepost_types::{ByteRange, ObjectId};

use crate::cache::fetcher::SHORT_GET_BYTES;
use crate::cache::loads::{Entry, LOAD_BYTES_MIN};
use crate::cache::pages::page_layout;
use crate::cache::part_key::PartKey;
use crate::cache::{Cache, CacheError, Slice};

/// More would wait for seconds, even with all GETs of the budget running.
const LOADS_MAX: usize = 4096;

/// From the first to the last byte.
fn span(ranges: &[ByteRange]) -> ByteRange {
    let start = ranges.iter().map(|range| range.start).min().unwrap_or(0);
    (start..ranges.iter().map(|range| range.end()).max().unwrap_or(0)).into()
}

impl Cache {
    /// More bytes could be evicted before they are read. Catch-up reads may have only half of the cache, and LRU keeps their
    /// consumed bytes as long as the unread ones.
    pub fn preload_bytes_max(&self) -> u64 {
        self.parts.cache.memory().capacity() as u64 / 4
    }

    /// The objects that [`Cache::preload`] can load short ranges of.
    pub fn preload_objects_max(&self) -> usize {
        limit("preloads", LOADS_MAX, 4..=64).min((self.preload_bytes_max() / LOAD_BYTES_MIN) as usize).max(1)
    }

    /// Whether so much is being loaded that read-ahead would evict it, or delay readers.
    pub fn is_saturated(&self) -> bool {
        let loads = self.loads();
        loads.bytes > self.preload_bytes_max() || loads.count > self.preload_objects_max()
    }

    /// The charge for these ranges of an object against [`Cache::preload_bytes_max`].
    pub fn preload_bytes(&self, object: ObjectId, ranges: &[ByteRange]) -> u64 {
        let wanted: u64 = ranges.iter().map(|range| range.len).sum();
        let is_exact = self.has_pages(object.into()) || self.is_short(object, ranges);
        wanted.max(if is_exact { 0 } else { self.usual_object_bytes() }).max(LOAD_BYTES_MIN)
    }

    /// Starts to load the missing bytes of the ranges, in the order in which their objects first occur, as far as
    /// [`Cache::preload_bytes_max`] allows. Needs a handle [by pages](Cache::by_pages). Returns the number of new loads.
    pub fn preload(&self, ranges: impl Iterator<Item = (ObjectId, ByteRange)>) -> usize {
        let (mut objects, mut positions) = (Vec::<(ObjectId, Vec<ByteRange>)>::new(), HashMap::new());
        for (object, range) in ranges.filter(|(_, range)| range.len > 0 && self.uses_pages) {
            let position = *positions.entry(object).or_insert_with(|| {
                objects.push((object, Vec::new()));
                objects.len() - 1
            });
            objects[position].1.push(range);
        }
        let (mut bytes_left, mut started) = (self.preload_bytes_max(), 0);
        for (object, ranges) in objects {
            started += if self.has_pages(object.into()) {
                self.preload_pages(object.into(), &ranges, &mut bytes_left)
            } else {
                let Some(rest) = bytes_left.checked_sub(self.preload_bytes(object, &ranges)) else { break };
                bytes_left = rest;
                usize::from(self.preload_write_ahead(object, ranges))
            };
        }
        started
    }

    fn preload_pages(&self, name: ObjectName, ranges: &[ByteRange], bytes_left: &mut u64) -> usize {
        let layout = page_layout();
        let mut pages: Vec<u64> = ranges.iter().flat_map(|range| layout.parts(*range)).collect();
        pages.sort_unstable();
        pages.dedup();
        pages.truncate((*bytes_left / layout.chunk_bytes) as usize);
        *bytes_left -= pages.len() as u64 * layout.chunk_bytes;
        let is_missing = |page: &u64| self.parts.cache.memory().get(&PartKey::of_page(name, *page)).is_none();
        self.load_pages(&mut self.loads(), name, pages.into_iter().filter(is_missing))
    }

    /// Another owner may have the object already, and a segment has hundreds of short ranges.
    fn is_short(&self, object: ObjectId, ranges: &[ByteRange]) -> bool {
        span(ranges).len <= limit("short_range_bytes", SHORT_GET_BYTES as usize, 200..=2000) as u64
            && !object.is_segment()
            && self.fetcher.source.zone_peers.owner(&object.into()).is_none()
    }

    /// Returns whether it has started a load.
    fn preload_write_ahead(&self, object: ObjectId, mut ranges: Vec<ByteRange>) -> bool {
        let (name, memory) = (object.into(), self.parts.cache.memory());
        // Empty entry: some ranges of the object have been loaded.
        let (whole, note) = (PartKey { name, part: 0 }, PartKey::of_range(name, ByteRange::new(0, 0)));
        let (is_short, bytes) = (self.is_short(object, &ranges), self.preload_bytes(object, &ranges));
        let mut loads = self.loads();
        let is_there = |key: &PartKey| memory.contains(key) || loads.contains(key);
        ranges.retain(|range| !is_there(&PartKey::of_range(name, *range)));
        if ranges.is_empty() || is_there(&whole) && !self.is_at_owner(&whole) || loads.contains(&whole) {
            return false;
        }
        if is_short && !memory.contains(&note) && !self.parts.cache.contains(&whole) {
            let properties = HybridCacheProperties::default().with_hint(Hint::Low).with_location(Location::InMem);
            self.parts.cache.insert_with_properties(note, Bytes::new().into(), properties);
            ranges.sort_unstable_by_key(|range| range.start);
            let entries = ranges.iter().map(|range| Entry { key: PartKey::of_range(name, *range), range: *range });
            self.start_get(&mut loads, name, span(&ranges), entries.collect());
        } else {
            // Readers join the fetch of its part, and get the error.
            let (this, bytes) = (self.clone(), bytes.max(self.usual_object_bytes()));
            self.start_load(&mut loads, vec![whole], bytes, async move {
                drop(this.slices_of_range(name, ranges[0]).await);
                Ok([].into())
            });
        }
        true
    }

    /// `None` unless exactly this range was preloaded.
    pub(super) async fn slices_of_preloaded(
        &self,
        name: ObjectName,
        range: ByteRange,
    ) -> Option<Result<Vec<Slice>, CacheError>> {
        let key = PartKey::of_range(name, range);
        let pending = self.uses_pages.then(|| self.loads().get(&key))?;
        let cached = match pending {
            Some(pending) => {
                RequestTrace::record_source(FetchStage::Get);
                Box::pin(self.wait_for(pending, name, range)).await
            }
            None => {
                let cached = self.parts.cache.memory().get(&key)?.value().clone();
                RequestTrace::record_source(FetchStage::Cache);
                self.metrics().hits.inc();
                Ok(cached)
            }
        };
        Some(cached.and_then(|cached| self.slices(name, &cached, range, range)))
    }
}
