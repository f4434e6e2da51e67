use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::SystemTime;

use bytes::Bytes;
use milepost_types::ByteRange;

use super::*;
use crate::{ChunkedBytes, InMemoryStore, ObjectMetadata, PAGE_KEYS_MAX};

async fn store_with(keys: impl Iterator<Item = String>) -> InMemoryStore {
    let store = InMemoryStore::new();
    for key in keys {
        store.put_if_absent(&ObjectKey::parse(&key).unwrap(), Bytes::new().into()).await.unwrap();
    }
    store
}

async fn listed(store: &dyn ObjectStore, scan: Scan<'_>) -> Vec<String> {
    let (prefix, mut keys) = (KeyPrefix::below(&ObjectKey::parse("c/wal").unwrap()), Vec::new());
    visit_listed(store, &prefix, scan, |listed| keys.push(listed.key.to_string())).await.unwrap();
    keys
}

#[tokio::test]
async fn a_listing_by_hash_has_each_key_once() {
    for count in [0, PAGE_KEYS_MAX, 3 * PAGE_KEYS_MAX] {
        let store =
            store_with((0..count).map(|n| format!("c/wal/{:02x}/{n}", if n % 2 == 0 { 0xff } else { n % 256 }))).await;
        let keys = listed(&store, Scan::ByHash).await;
        assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (count, count));
    }
}

#[tokio::test]
async fn a_listing_skips_after_its_first_page() {
    let store = store_with((10_000..15_000).map(|n| format!("c/wal/{n}"))).await;
    let keys = listed(&store, Scan::Skipping(&|_| ObjectKey::parse("c/wal/14997").ok())).await;
    assert_eq!(keys[PAGE_KEYS_MAX..], ["c/wal/14998", "c/wal/14999"]);
}

fn middle(last: &ObjectKey, end: Option<&ObjectKey>) -> Option<ObjectKey> {
    let number = |key: &ObjectKey| key.as_str()["c/wal/".len()..].parse::<u32>().unwrap();
    ObjectKey::parse(&format!("c/wal/{}", number(last).midpoint(end.map_or(30_000, number)))).ok()
}

#[tokio::test]
async fn a_halved_listing_has_each_key_once() {
    for (count, step) in [(0, 1), (1000, 1), (1001, 1), (7000, 1), (7000, 3), (30_000, 1)] {
        let all = Vec::from_iter((0..count).map(|n| format!("c/wal/{}", 10_000 + n * step)));
        let mut keys = listed(&store_with(all.iter().cloned()).await, Scan::Halving(&middle)).await;
        keys.sort();
        assert!(keys == all, "{} of {count} keys", keys.len());
    }
}

/// Only lists, at most 12 pages. Ignores the key after which a listing should begin.
#[derive(Debug)]
struct FromBeginning(InMemoryStore, AtomicUsize);

#[async_trait::async_trait]
impl ObjectStore for FromBeginning {
    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        assert!(self.1.fetch_add(1, Relaxed) < 12, "the listing does not end");
        self.0.list(prefix, if let ListStart::After(_) = start { ListStart::Beginning } else { start }).await
    }
    async fn put_if_absent(&self, _: &ObjectKey, _: ChunkedBytes) -> Result<(), StorageError> {
        unreachable!()
    }
    async fn get(&self, _: &ObjectKey) -> Result<Bytes, StorageError> {
        unreachable!()
    }
    async fn get_range(&self, _: &ObjectKey, _: ByteRange) -> Result<Bytes, StorageError> {
        unreachable!()
    }
    async fn head(&self, _: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        unreachable!()
    }
    async fn delete(&self, _: &[ObjectKey]) -> Result<(), StorageError> {
        unreachable!()
    }
    async fn now(&self) -> Result<SystemTime, StorageError> {
        unreachable!()
    }
}

#[tokio::test]
async fn a_store_that_cannot_begin_at_a_key_is_listed_page_by_page() {
    let all = Vec::from_iter((10_000..16_000).map(|n| format!("c/wal/{n}")));
    for scan in [Scan::Halving(&middle), Scan::Skipping(&|last| middle(last, None))] {
        let store = FromBeginning(store_with(all.iter().cloned()).await, AtomicUsize::new(0));
        assert!(listed(&store, scan).await == all);
    }
}
