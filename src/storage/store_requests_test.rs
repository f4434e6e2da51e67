use std::collections::BTreeSet;

use super::*;
use crate::storage::{InMemoryStore, PAGE_KEYS_MAX};

async fn store_with(keys: impl Iterator<Item = String>) -> InMemoryStore {
    let store = InMemoryStore::new();
    for key in keys {
        store.put_if_absent(&ObjectKey::parse(&key).unwrap(), bytes::Bytes::new().into()).await.unwrap();
    }
    store
}

async fn listed(store: &InMemoryStore, scan: Scan<'_>) -> Vec<String> {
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
