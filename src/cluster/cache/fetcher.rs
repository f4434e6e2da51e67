use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use foyer::{Hint, HybridCacheProperties, Location};
use milepost_base::simulated::limit;
use milepost_raft::NodeId;
use milepost_storage::{Hedger, ObjectKey, ObjectName, ObjectPaths, ObjectStore, StorageError, retry};
use milepost_types::{ByteRange, ObjectKind};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};

use crate::cache::checked::CachedBytes;
use crate::cache::other_zones::OtherZones;
use crate::cache::part_key::PartKey;
use crate::cache::{CacheConfig, CacheMetrics, GET_ATTEMPTS_MAX, OWNERS_TRIED_MAX, PartReadRequest, ZonePeers};
use crate::journal::Journal;

/// The permits of a budget for a whole part. A shorter fetch that catches up takes fewer, at least one.
const PERMITS_PER_PART: usize = 8;
/// A light load leaves thousands of short objects and ranges, whose GETs hardly need memory. They have their own budget.
pub(super) const SHORT_GET_BYTES: u64 = 64 << 10;
const SHORT_GETS_MAX: usize = 256;
/// After this many short objects in a row, the next ones are expected to be short.
const SHORT_OBJECTS_MIN: u64 = 4;
/// Each failed GET adds this pause for consumers that are behind, up to the maximum. A store that throttles then has room for the others.
const PAUSE_PER_FAILURE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A remote store ends an attempt itself when its bytes stop arriving. A cache outside of a broker keeps the limit of its config.
const REMOTE_GET_TIMEOUT: Duration = Duration::from_secs(600);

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

/// Counts of reads from the store: for readers at the end of a log, for consumers that are behind, and for all others.
#[derive(Debug, Default)]
pub(super) struct StoreReads {
    pub live: AtomicU64,
    pub behind: AtomicU64,
    pub background: AtomicU64,
}

/// Fetches bytes that are not in the cache.
#[derive(Debug)]
pub(super) struct FetchSource {
    pub store: Arc<dyn ObjectStore>,
    pub paths: ObjectPaths,
    pub zone_peers: Arc<dyn ZonePeers>,
    pub journal: OnceLock<Weak<Journal>>,
    pub other_zones: OnceLock<OtherZones>,
    pub get_timeout: Duration,
    store_hedger: Hedger,
    /// Its GETs are longer, and would delay the hedging of the others.
    catch_up_hedger: Hedger,
    peer_hedger: Hedger,
    part_bytes: u64,
    pub added_bytes: AtomicU64,
    /// The length of a write-ahead object is unknown until it is fetched.
    pub usual_object_bytes: AtomicU64,
    pub metrics: CacheMetrics,
    pub store_reads: StoreReads,
    /// See [`PAUSE_PER_FAILURE`].
    paused_until: std::sync::Mutex<Instant>,
    queue: Mutex<()>,
    tail: Semaphore,
    catch_up: Semaphore,
    short_gets: Semaphore,
    short_in_a_row: watch::Sender<u64>,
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
        let mut catch_up_hedger = Hedger::new(config.hedging);
        catch_up_hedger.metrics = store_hedger.metrics.clone();
        let budget = |parts: usize| Semaphore::new(parts * PERMITS_PER_PART);
        let peer_hedger = Hedger::new(config.hedging);
        let metrics = CacheMetrics::new(store_hedger.metrics.clone(), peer_hedger.metrics.clone());
        FetchSource {
            store,
            paths,
            zone_peers,
            journal: OnceLock::new(),
            other_zones: OnceLock::new(),
            get_timeout: config.get_timeout,
            store_hedger,
            catch_up_hedger,
            peer_hedger,
            part_bytes: config.object_whole_bytes_max,
            added_bytes: AtomicU64::new(0),
            usual_object_bytes: AtomicU64::new(config.object_whole_bytes_max),
            metrics,
            store_reads: Default::default(),
            paused_until: Instant::now().into(),
            queue: Mutex::default(),
            tail: budget(config.gets_max),
            catch_up: budget(config.catch_up_gets_max),
            short_gets: Semaphore::new(limit("short_gets", SHORT_GETS_MAX, 1..=4)),
            short_in_a_row: watch::Sender::default(),
            zone_peer_tail: budget(config.gets_max.div_ceil(2)),
            zone_peer_catch_up: budget(config.catch_up_gets_max.div_ceil(2)),
        }
    }

    fn budget(&self, purpose: FetchPurpose) -> &Semaphore {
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
    /// Not background work, which also catches up.
    pub serves_consumers: bool,
}

impl Fetcher {
    fn is_catching_up(&self) -> bool {
        matches!(self.purpose, FetchPurpose::CatchUp | FetchPurpose::ZonePeer { catch_up: true })
    }

    /// `bytes` is `None` for a whole write-ahead object.
    pub async fn acquire(&self, bytes: Option<u64>) -> SemaphorePermit<'_> {
        let FetchSource { part_bytes, queue, usual_object_bytes, .. } = &*self.source;
        if self.purpose == FetchPurpose::CatchUp
            && bytes.is_some_and(|bytes| bytes <= SHORT_GET_BYTES.min(part_bytes / 8))
        {
            return self.source.short_gets.acquire().await.expect("never closed");
        }
        // The estimate is read at the head of the queue, when earlier fetches have improved it.
        let _head = if self.purpose == FetchPurpose::CatchUp { Some(queue.lock().await) } else { None };
        let bytes = if self.is_catching_up() { bytes.unwrap_or(usual_object_bytes.load(Relaxed)) } else { *part_bytes };
        let permits = (bytes.clamp(1, *part_bytes) * PERMITS_PER_PART as u64).div_ceil(*part_bytes);
        self.source.budget(self.purpose).acquire_many(permits as u32).await.expect("never closed")
    }

    /// Reads exactly this range, from the owner if one is given.
    pub async fn read_range(
        &self,
        owner: Option<NodeId>,
        name: ObjectName,
        range: ByteRange,
    ) -> Result<Bytes, StorageError> {
        let deadline = Instant::now() + self.source.get_timeout;
        let _permit = retry::with_deadline("get", deadline, async { Ok(self.acquire(Some(range.len)).await) }).await?;
        match owner {
            Some(owner) => self.read_from_peer(owner, name, range, deadline).await,
            None => self.read_from_store(name, range).await,
        }
    }

    /// Fetches the part or block with this range. A part is empty if its owner returns it in blocks.
    pub async fn fetch(
        self,
        key: PartKey,
        range: ByteRange,
    ) -> Result<(CachedBytes, HybridCacheProperties), StorageError> {
        let deadline = Instant::now() + self.source.get_timeout;
        let FetchSource { added_bytes, usual_object_bytes, .. } = &*self.source;
        let is_whole =
            key.part == 0 && matches!(key.name, ObjectName::Batches(of) if of.kind == ObjectKind::WriteAhead);
        let permit = || {
            retry::with_deadline("get", deadline, async { Ok(self.acquire((!is_whole).then_some(range.len)).await) })
        };
        let may_be_short = is_whole
            && self.purpose == FetchPurpose::CatchUp
            && range.len > SHORT_GET_BYTES
            && self.source.zone_peers.owner(&key.name).is_none();
        let mut shorts = self.source.short_in_a_row.subscribe();
        let granted = tokio::select! {
            biased;
            granted = permit() => Some(granted?),
            _ = shorts.wait_for(|count| *count >= SHORT_OBJECTS_MIN), if may_be_short => None,
        };
        let short = if granted.is_none() { self.read_if_short(key.name, deadline).await? } else { None };
        let _permit = if granted.is_none() && short.is_none() { Some(permit().await?) } else { granted };
        // The owner keeps the part on its disk.
        let (bytes, location) = if let Some(bytes) = short {
            (bytes, Location::Default)
        } else if key.is_block() {
            (self.read_block(key.name, range, deadline).await?, Location::InMem)
        } else if let Some(bytes) = self.read_from_peers(key.name, range, deadline).await {
            (bytes, Location::InMem)
        } else {
            (self.read_from_store(key.name, range).await?, Location::Default)
        };
        let len = bytes.len() as u64;
        if !self.is_catching_up() {
            added_bytes.fetch_add(len, Relaxed);
        } else if is_whole && len > 0 {
            usual_object_bytes.store(len.max(usual_object_bytes.load(Relaxed) / 4 * 3), Relaxed);
            self.source.short_in_a_row.send_modify(|count| *count = if len < SHORT_GET_BYTES { *count + 1 } else { 0 });
        }
        let hint = if self.is_catching_up() { Hint::Low } else { Hint::Normal };
        Ok((bytes.into(), HybridCacheProperties::default().with_location(location).with_hint(hint)))
    }

    /// Returns the whole object, unless it or an earlier one turns out to be long.
    async fn read_if_short(&self, name: ObjectName, deadline: Instant) -> Result<Option<Bytes>, StorageError> {
        let _permit =
            retry::with_deadline("get", deadline, async { Ok(self.source.short_gets.acquire().await) }).await?;
        if *self.source.short_in_a_row.borrow() < SHORT_OBJECTS_MIN {
            return Ok(None);
        }
        let bytes = self.read_from_store(name, ByteRange::new(0, SHORT_GET_BYTES)).await?;
        if bytes.len() as u64 == SHORT_GET_BYTES {
            self.source.short_in_a_row.send_replace(0);
            return Ok(None);
        }
        Ok(Some(bytes))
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
            let error = match peer_hedger.run(read, || self.read_from_store(name, range)).await {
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

    async fn get_once(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        let paused_until = || self.source.paused_until.lock().expect("no holder panics");
        let pause = self.serves_consumers.then(|| *paused_until()).filter(|end| *end > Instant::now());
        if let Some(end) = pause {
            sleep_until(end).await;
        }
        self.source.metrics.gets.inc();
        let result = self.source.store.get_range(key, range).await;
        if result.as_ref().is_err_and(StorageError::is_transient) {
            let (mut end, now) = (paused_until(), Instant::now());
            *end = (now.max(*end) + PAUSE_PER_FAILURE).min(now + PAUSE_MAX);
        }
        result
    }

    async fn read_from_store(&self, name: ObjectName, range: ByteRange) -> Result<Bytes, StorageError> {
        let FetchSource { store, paths, store_hedger, catch_up_hedger, metrics, .. } = &*self.source;
        let hedger = if self.is_catching_up() { catch_up_hedger } else { store_hedger };
        let key = paths.key(name);
        let get = || self.get_once(&key, range);
        // The wait for the budget must not shorten a GET, and all GETs of the budget may share a saturated link. Otherwise
        // they would be interrupted late, and nothing would be read.
        let is_brokers_link = store.is_remote() && store.put_windows().is_some();
        let deadline = Instant::now() + if is_brokers_link { REMOTE_GET_TIMEOUT } else { self.source.get_timeout };
        let first = retry::with_retries("get", GET_ATTEMPTS_MAX, deadline, get);
        let bytes = hedger.run(first, || retry::with_deadline("get", deadline, get())).await?;
        metrics.store_reads.inc();
        let StoreReads { live, behind, background } = &self.source.store_reads;
        let reads = match (self.is_catching_up(), self.serves_consumers) {
            (false, _) => live,
            (true, true) => behind,
            (true, false) => background,
        };
        reads.fetch_add(1, Relaxed);
        metrics.get_bytes.inc_by(bytes.len() as u64);
        metrics.objects_fetched.inc_by((range.start == 0).into());
        Ok(bytes)
    }
}
