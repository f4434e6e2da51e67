//! During an outage of the store, readers get new records from the memory of brokers in other zones.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foyer::{HybridCacheProperties, Location};
use milepost_base::simulated::limit;
use milepost_storage::{FencedStore, ObjectName};
use milepost_types::{ByteRange, ObjectId, ObjectKind};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::cache::checked::CachedBytes;
use crate::cache::part_key::PartKey;
use crate::cache::{Cache, CacheError, ClusterZonePeers, PartReadRequest, Slice, ZonePeers};
use crate::metadata::Cluster;

/// Without the store, only a cache or a journal can end the usual read. This is enough for them.
const USUAL_READ_TIME: Duration = Duration::from_millis(50);
/// A broker sends bytes to other zones for this time after one of its own requests to the store has failed or hung.
const TROUBLE_TIME: Duration = Duration::from_secs(15);
/// The other requests of a connection wait behind a read, also those that keep a consumer in its group.
const WAIT_MAX: Duration = Duration::from_secs(1);
const READS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct OtherZones {
    peers: ClusterZonePeers,
    store: Arc<FencedStore>,
    reads: Semaphore,
}

impl Cache {
    pub fn connect_other_zones(&self, cluster: Cluster, store: Arc<FencedStore>) {
        let reads = Semaphore::new(limit("other_zone_reads", READS_MAX, 1..=4));
        self.fetcher.source.other_zones.get_or_init(|| OtherZones {
            peers: ClusterZonePeers::new(cluster),
            store,
            reads,
        });
    }

    /// `None` while the store works.
    fn other_zones(&self) -> Option<&OtherZones> {
        self.fetcher.source.other_zones.get().filter(|zones| zones.store.had_trouble_within(TROUBLE_TIME))
    }

    /// Gives up on a read after [`WAIT_MAX`] while the store does not respond. Its GETs continue.
    pub async fn unless_store_is_silent<T>(&self, mut read: impl Future<Output = T> + Unpin) -> Option<T> {
        loop {
            let result = timeout(WAIT_MAX, &mut read).await.ok();
            if result.is_some() || self.other_zones().is_some_and(|zones| zones.store.is_silent()) {
                return result;
            }
        }
    }

    pub(super) async fn slices_from_any_zone(&self, id: ObjectId, range: ByteRange) -> Result<Vec<Slice>, CacheError> {
        match self.other_zones().filter(|_| id.kind == ObjectKind::WriteAhead) {
            Some(zones) => Box::pin(self.slices_in_outage(zones, id, range)).await,
            None => self.slices_of_range(id.into(), range).await,
        }
    }

    async fn slices_in_outage(
        &self,
        zones: &OtherZones,
        id: ObjectId,
        range: ByteRange,
    ) -> Result<Vec<Slice>, CacheError> {
        if let Some(slices) = self.slices_in_memory(id.into(), range) {
            self.metrics().hits.inc();
            return Ok(slices);
        }
        let mut usual = pin!(self.slices_of_range(id.into(), range));
        let wait = if zones.store.is_silent() { USUAL_READ_TIME } else { Duration::MAX };
        let failure = match timeout(wait, &mut usual).await {
            Ok(Err(error @ (CacheError::Unavailable(_) | CacheError::Store(_)))) => Some(error),
            Ok(result) => return result,
            Err(_) => None,
        };
        // In a task, because a Fetch drops this future as soon as another partition has records.
        match (tokio::spawn(self.clone().load_from_other_zone(id, range)).await, failure) {
            (Ok(Some(cached)), _) => self.slices(id.into(), &cached, range, range),
            (_, Some(error)) => Err(error),
            (_, None) => usual.await,
        }
    }

    async fn load_from_other_zone(self, id: ObjectId, range: ByteRange) -> Option<CachedBytes> {
        let OtherZones { peers, reads, .. } = self.other_zones()?;
        let _permit = timeout(self.fetcher.source.get_timeout, reads.acquire()).await.ok()?;
        let request = PartReadRequest { name: id.into(), range, catch_up: false };
        for holder in peers.holders_in_other_zones(id.broker) {
            if let Some(bytes) = peers.read(holder, request).await.ok().filter(|bytes| bytes.len() as u64 == range.len)
            {
                let cached = CachedBytes::from(bytes);
                let in_memory = HybridCacheProperties::default().with_location(Location::InMem);
                self.parts.cache.insert_with_properties(PartKey::of_range(id.into(), range), cached.clone(), in_memory);
                return Some(cached);
            }
        }
        None
    }

    /// `None` unless this broker has trouble with the store too, and has the bytes in memory.
    pub(super) fn read_for_other_zone(&self, request: &[u8]) -> Option<Vec<Bytes>> {
        self.other_zones()?;
        let PartReadRequest { name, range, .. } = PartReadRequest::decode(request).ok()?;
        range.start.checked_add(range.len).filter(|_| range.len > 0)?;
        match self.journal_for(name).and_then(|(journal, id)| journal.read_local(id, range)) {
            Some(bytes) => Some(bytes.into_chunks().collect()),
            None => Some(self.slices_in_memory(name, range)?.into_iter().map(|(slice, _)| slice).collect()),
        }
    }

    fn slices_in_memory(&self, name: ObjectName, range: ByteRange) -> Option<Vec<Slice>> {
        let read = |key: PartKey, of| self.slices(name, self.parts.cache.memory().get(&key)?.value(), of, range).ok();
        let parts = self.layout.parts(range).map(|part| read(PartKey { name, part }, self.layout.range(part)));
        let of_parts = parts.collect::<Option<Vec<_>>>().map(|parts| parts.concat());
        of_parts.or_else(|| read(PartKey::of_range(name, range), range))
    }
}
