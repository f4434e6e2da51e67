use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost_base::runtime;
use milepost_types::ByteRange;

use crate::{
    ChunkedBytes, KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, ObjectKey, ObjectMetadata, ObjectStore,
    PAGE_KEYS_MAX, StorageError, crc32c,
};

/// A store in the memory of this process, for tests and for trying out the broker. Tests can advance its clock.
#[derive(Debug, Default)]
pub struct InMemoryStore {
    state: Mutex<MemoryState>,
}

#[derive(Debug, Default)]
struct MemoryState {
    objects: BTreeMap<String, MemoryObject>,
    clock_offset: Duration,
}

#[derive(Debug, Clone)]
struct MemoryObject {
    bytes: Bytes,
    crc32c: u32,
    last_modified: SystemTime,
}

impl MemoryState {
    fn now(&self) -> SystemTime {
        runtime::now() + self.clock_offset
    }
}

impl InMemoryStore {
    pub fn new() -> Self {
        InMemoryStore::default()
    }

    /// Advances the store's clock, so that the stored objects appear older.
    pub fn advance_clock(&self, by: Duration) {
        self.locked(|state| state.clock_offset += by);
    }

    fn locked<T>(&self, f: impl FnOnce(&mut MemoryState) -> T) -> T {
        f(&mut self.state.lock().expect("nothing panics under this lock"))
    }

    fn find(&self, key: &ObjectKey) -> Result<MemoryObject, StorageError> {
        self.locked(|state| state.objects.get(key.as_str()).cloned())
            .ok_or_else(|| StorageError::NotFound { key: key.clone() })
    }
}

#[async_trait]
impl ObjectStore for InMemoryStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let bytes = bytes.to_bytes();
        let crc32c = crc32c(&bytes);
        self.locked(|state| {
            if state.objects.contains_key(key.as_str()) {
                return Err(StorageError::AlreadyExists { key: key.clone() });
            }
            let last_modified = state.now();
            state.objects.insert(key.to_string(), MemoryObject { bytes, crc32c, last_modified });
            Ok(())
        })
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        Ok(self.find(key)?.bytes)
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if range.len == 0 {
            return Ok(Bytes::new());
        }
        let bytes = self.find(key)?.bytes;
        let len = bytes.len() as u64;
        if range.start >= len {
            return Err(StorageError::OutOfRange { key: key.clone(), start: range.start });
        }
        Ok(bytes.slice(range.start as usize..range.end().min(len) as usize))
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let MemoryObject { bytes, crc32c, last_modified } = self.find(key)?;
        Ok(ObjectMetadata { len: bytes.len() as u64, last_modified, crc32c: Some(crc32c) })
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let after = match &start {
            ListStart::Beginning => "",
            ListStart::After(key) => key.as_str(),
            ListStart::Next(ListCursor(key)) => key,
        };
        let from = if after < prefix.as_str() { Bound::Included(prefix.as_str()) } else { Bound::Excluded(after) };
        self.locked(|state| {
            let below = state.objects.range::<str, _>((from, Bound::Unbounded));
            let mut below = below.take_while(|(key, _)| key.starts_with(prefix.as_str())).peekable();
            let mut objects = Vec::new();
            for (key, object) in
                below.by_ref().take(milepost_base::simulated::limit("keys of a page", PAGE_KEYS_MAX, 3..=30))
            {
                let key = ObjectKey::parse(key)?;
                let len = object.bytes.len() as u64;
                objects.push(ListedObject { key, len, last_modified: object.last_modified });
            }
            let next = below.peek().and(objects.last()).map(|last| ListCursor(last.key.to_string()));
            Ok(ListPage { objects, next })
        })
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        self.locked(|state| keys.iter().for_each(|key| drop(state.objects.remove(key.as_str()))));
        Ok(())
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        Ok(self.locked(|state| state.now()))
    }
}
