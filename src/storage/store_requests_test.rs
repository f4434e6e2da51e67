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
