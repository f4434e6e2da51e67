//! The running loads of readers that are behind. Each is one GET, and becomes several entries of the cache.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use foyer::{Hint, HybridCacheProperties, Load, Location};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use milepost_storage::{ObjectName, StorageError};
use milepost_types::ByteRange;

use crate::cache::checked::CachedBytes;
use crate::cache::part_key::PartKey;
use crate::cache::{Cache, CacheError};

/// The least that a load counts for.
pub(super) const LOAD_BYTES_MIN: u64 = 16 << 10;

type Loaded = Result<Arc<[CachedBytes]>, StorageError>;

pub(super) struct Entry {
    pub key: PartKey,
    pub range: ByteRange,
}

/// A load, and the position of an entry among its results.
#[derive(Debug, Clone)]
pub(super) struct Pending(Shared<BoxFuture<'static, Loaded>>, usize);

#[derive(Debug, Default)]
pub(super) struct Loads {
    by_key: HashMap<PartKey, Pending>,
    pub count: usize,
    pub bytes: u64,
}

impl Loads {
    pub fn contains(&self, key: &PartKey) -> bool {
        self.by_key.contains_key(key)
    }

    pub fn get(&self, key: &PartKey) -> Option<Pending> {
        self.by_key.get(key).cloned()
    }
}

impl Cache {
    pub(super) fn loads(&self) -> MutexGuard<'_, Loads> {
        self.loads.lock().expect("no holder panics")
    }

    /// Runs `load` in a task. Until it ends, `loads` has its keys and counts its bytes.
    pub(super) fn start_load(
        &self,
        loads: &mut Loads,
        keys: Vec<PartKey>,
        bytes: u64,
        load: impl Future<Output = Loaded> + Send + 'static,
    ) {
        let (all, ended_keys, bytes) = (self.loads.clone(), keys.clone(), bytes.max(LOAD_BYTES_MIN));
        let task = tokio::spawn(async move {
            let result = load.await;
            let mut loads = all.lock().expect("no holder panics");
            ended_keys.iter().for_each(|key| drop(loads.by_key.remove(key)));
            (loads.count, loads.bytes) = (loads.count - 1, loads.bytes - bytes);
            result
        });
        let shared = task.map(|ended| ended.map_err(|e| StorageError::retryable("get", e))?).boxed().shared();
        loads.by_key.extend(keys.into_iter().enumerate().map(|(at, key)| (key, Pending(shared.clone(), at))));
        (loads.count, loads.bytes) = (loads.count + 1, loads.bytes + bytes);
    }

    /// The entries are ascending, and within the range.
    pub(super) fn start_get(&self, loads: &mut Loads, name: ObjectName, range: ByteRange, entries: Vec<Entry>) {
        let keys = entries.iter().map(|entry| entry.key).collect();
        self.start_load(loads, keys, range.len, self.clone().get_entries(name, range, entries));
    }

    /// `range` is that of the reader, for errors.
    pub(super) async fn wait_for(
        &self,
        Pending(load, at): Pending,
        name: ObjectName,
        range: ByteRange,
    ) -> Result<CachedBytes, CacheError> {
        let entries = load.await.map_err(|error| self.store_error(name, range, error))?;
        entries.get(at).cloned().ok_or_else(|| self.out_of_range(name, range))
    }

    /// Leaves out the entries after the end of the object. Only pages use the disk tier.
    async fn get_entries(self, name: ObjectName, range: ByteRange, entries: Vec<Entry>) -> Loaded {
        let are_pages = self.has_pages(name);
        let on_disk = if are_pages { self.read_from_disk(range.len, &entries).await } else { None };
        let location = if are_pages && on_disk.is_none() { Location::Default } else { Location::InMem };
        let loaded = match on_disk {
            Some(loaded) => loaded,
            None => split(&self.fetcher.read_range(None, name, range).await?, range.start, &entries),
        };
        for (entry, cached) in entries.iter().zip(&loaded) {
            let properties = HybridCacheProperties::default().with_hint(Hint::Low).with_location(location);
            self.parts.cache.insert_with_properties(entry.key, cached.clone(), properties);
        }
        Ok(loaded.into())
    }

    /// `None` unless the disk tier has all entries, and the fetch budget allows the read in time.
    async fn read_from_disk(&self, bytes: u64, entries: &[Entry]) -> Option<Vec<CachedBytes>> {
        let disk = self.parts.cache.is_hybrid().then(|| self.parts.cache.storage())?;
        let permit = self.fetcher.acquire(Some(bytes));
        let _permit = tokio::time::timeout(self.fetcher.source.get_timeout, permit).await.ok()?;
        let mut found = Vec::new();
        for entry in entries {
            let loaded = disk.load(&entry.key).await;
            found.push(match loaded.inspect_err(|error| tracing::warn!(%error, "disk cache read failed")).ok()? {
                Load::Entry { value, .. } => value,
                Load::Piece { piece, .. } => piece.value().clone(),
                Load::Throttled | Load::Miss => return None,
            });
        }
        self.metrics().disk_hits.inc();
        Some(found)
    }
}

/// Copies, because a slice would keep the whole response in memory.
fn split(bytes: &[u8], start: u64, entries: &[Entry]) -> Vec<CachedBytes> {
    let copy = |entry: &Entry| {
        let rest = bytes.get((entry.range.start - start) as usize..).filter(|rest| !rest.is_empty())?;
        Some(Bytes::copy_from_slice(&rest[..rest.len().min(entry.range.len as usize)]).into())
    };
    entries.iter().map_while(copy).collect()
}
