use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foyer::{HybridCacheProperties, Location};
use milepost_raft::NodeId;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::cache::checked::CachedBytes;
use crate::cache::part_key::PartKey;
use crate::cache::{CacheConfig, CacheMetrics, GET_ATTEMPTS_MAX, OWNERS_TRIED_MAX, PartReadRequest, ZonePeers};
use crate::storage::{Hedger, ObjectName, ObjectPaths, ObjectStore, StorageError, retry};
use crate::types::ByteRange;

/// The purpose of a fetch. Each has its own budget, so that none delays another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchPurpose {
    /// For a reader at the end of its partition, or one that expects to reach it.
    Tail,
    /// For a reader that is far behind.
    CatchUp,
    /// For another broker of the zone. Reads only from the store: otherwise two brokers that disagree about the owner
    /// could wait for each other.
    ZonePeer { catch_up: bool },
}

/// Fetches bytes that are not in the cache.
#[derive(Debug)]
pub(super) struct FetchSource {
    pub store: Arc<dyn ObjectStore>,
    pub paths: ObjectPaths,
    pub zone_peers: Arc<dyn ZonePeers>,
    pub get_timeout: Duration,
    store_hedger: Hedger,
    peer_hedger: Hedger,
    pub metrics: CacheMetrics,
    tail: Semaphore,
    catch_up: Semaphore,
    zone_peer_tail: Semaphore,
    zone_peer_catch_up: Semaphore,
}

impl FetchSource {
    pub fn new(
        store: Arc<dyn ObjectStore>,
        paths: ObjectPaths,
        zone_peers: Arc<dyn ZonePeers>,
        config: &CacheConfig,
    ) -> FetchSource {
        let store_hedger = Hedger::new(config.hedging);
        let peer_hedger = Hedger::new(config.hedging);
        let metrics = CacheMetrics::new(store_hedger.metrics.clone(), peer_hedger.metrics.clone());
        FetchSource {
            store,
            paths,
            zone_peers,
            get_timeout: config.get_timeout,
            store_hedger,
            peer_hedger,
            metrics,
            tail: Semaphore::new(config.gets_max),
            catch_up: Semaphore::new(config.catch_up_gets_max),
            zone_peer_tail: Semaphore::new(config.gets_max.div_ceil(2)),
            zone_peer_catch_up: Semaphore::new(config.catch_up_gets_max.div_ceil(2)),
        }
    }

    pub fn budget(&self, purpose: FetchPurpose) -> &Semaphore {
        match purpose {
            FetchPurpose::Tail => &self.tail,
            FetchPurpose::CatchUp => &self.catch_up,
            FetchPurpose::ZonePeer { catch_up: false } => &self.zone_peer_tail,
            FetchPurpose::ZonePeer { catch_up: true } => &self.zone_peer_catch_up,
        }
    }
}

/// Fetches parts and blocks for one purpose. A fetch continues if the reader that started it is dropped.
#[derive(Debug, Clone)]
pub(super) struct Fetcher {
    pub source: Arc<FetchSource>,
    pub purpose: FetchPurpose,
}

impl Fetcher {
    /// Fetches the part or block with this range. A part is empty if its owner returns it in blocks.
    pub async fn fetch(
        self,
        key: PartKey,
        range: ByteRange,
    ) -> Result<(CachedBytes, HybridCacheProperties), StorageError> {
        let deadline = Instant::now() + self.source.get_timeout;
        let permit = async { Ok(self.source.budget(self.purpose).acquire().await.expect("never closed")) };
        let _permit = retry::with_deadline("get", deadline, permit).await?;
        // The owner keeps the part on its disk.
        let in_memory_only =
            |bytes: Bytes| (bytes.into(), HybridCacheProperties::default().with_location(Location::InMem));
        if key.is_block() {
            return self.read_block(key.name, range, deadline).await.map(in_memory_only);
        }
        if let Some(bytes) = self.read_from_peers(key.name, range, deadline).await {
            return Ok(in_memory_only(bytes));
        }
        Ok((self.read_from_store(key.name, range, deadline).await?.into(), HybridCacheProperties::default()))
    }

    /// Reads a block from the owner of its object. Without hedging, because the owner has already loaded the part.
    ///
    /// # Errors
    /// Always transient: fetch the part again, from another owner or the store.
    async fn read_block(&self, name: ObjectName, range: ByteRange, deadline: Instant) -> Result<Bytes, StorageError> {
        let owner = self.source.zone_peers.owner(&name);
        let owner = owner.ok_or_else(|| StorageError::retryable("read", "this broker is the owner now"))?;
        self.read_from_peer(owner, name, range, deadline).await.map_err(|error| {
            self.source.metrics.zone_reads_failed.inc();
            StorageError::retryable("read", error)
        })
    }

    async fn read_from_peer(
        &self,
        owner: NodeId,
        name: ObjectName,
        range: ByteRange,
        deadline: Instant,
    ) -> Result<Bytes, StorageError> {
        let FetchSource { zone_peers, metrics, .. } = &*self.source;
        let request = PartReadRequest { name, range, catch_up: self.purpose == FetchPurpose::CatchUp };
        let bytes = retry::with_deadline("read", deadline, zone_peers.read(owner, request)).await?;
        metrics.zone_reads.inc();
        metrics.zone_read_bytes.inc_by(bytes.len() as u64);
        Ok(bytes)
    }

    /// Reads a part from the owner of the object. `None` if this broker has to read from the store.
    async fn read_from_peers(&self, name: ObjectName, range: ByteRange, deadline: Instant) -> Option<Bytes> {
        if matches!(self.purpose, FetchPurpose::ZonePeer { .. }) {
            return None;
        }
        let FetchSource { zone_peers, peer_hedger, metrics, .. } = &*self.source;
        for _ in 0..OWNERS_TRIED_MAX {
            let owner = zone_peers.owner(&name)?;
            let read = self.read_from_peer(owner, name, range, deadline);
            // If the owner is slow, read from the store in parallel, within the budget for second requests.
            let error = match peer_hedger.run(read, || self.read_from_store(name, range, deadline)).await {
                Ok(bytes) => return Some(bytes),
                Err(error) => error,
            };
            metrics.zone_reads_failed.inc();
            tracing::debug!(owner = owner.0, ?name, %error, "read from another broker of the zone failed");
            if !error.is_transient() {
                return None;
            }
        }
        None
    }

    async fn read_from_store(
        &self,
        name: ObjectName,
        range: ByteRange,
        deadline: Instant,
    ) -> Result<Bytes, StorageError> {
        let FetchSource { store, paths, store_hedger, metrics, .. } = &*self.source;
        let key = paths.key(name);
        let get = || {
            metrics.gets.inc();
            store.get_range(&key, range)
        };
        let first = retry::with_retries("get", GET_ATTEMPTS_MAX, deadline, get);
        let bytes = store_hedger.run(first, || retry::with_deadline("get", deadline, get())).await?;
        metrics.store_reads.inc();
        metrics.get_bytes.inc_by(bytes.len() as u64);
        metrics.objects_fetched.inc_by((range.start == 0).into());
        Ok(bytes)
    }
}
