use std::sync::Arc;

use bytes::Bytes;
use milepost_storage::fault::{FaultyStore, StoreFault, StoreOperation};
use milepost_storage::{HedgeConfig, InMemoryStore, ObjectPaths, ObjectStore};

use super::*;
use crate::cache::{CacheConfig, DiskCacheConfig, NoZonePeers};

const PAGE: u64 = PAGE_BYTES as u64;

/// A cache of 64 pages, and an object of 100 and a half.
async fn open(disk: Option<DiskCacheConfig>) -> (Cache, FaultyStore, ObjectId, Bytes) {
    let (store, paths) = (FaultyStore::new(Arc::new(InMemoryStore::new()), 1), ObjectPaths::new("c", 1).unwrap());
    let object = ObjectId { kind: ObjectKind::Compacted, ..ObjectId::default() };
    let bytes = Bytes::from(Vec::from_iter(0..=200).repeat(PAGE_BYTES / 2));
    store.put_if_absent(&paths.key(object), bytes.clone().into()).await.unwrap();
    let hedging = HedgeConfig::from_percent(0.0);
    let config = CacheConfig { capacity_bytes: 64 * PAGE_BYTES, disk, hedging, ..CacheConfig::default() };
    let cache = Cache::open(Arc::new(store.clone()), paths, Arc::new(NoZonePeers), config).await.unwrap();
    (cache.for_catch_up().by_pages(), store, object, bytes)
}

#[test]
fn near_ranges_are_joined_up_to_the_size_of_a_get() {
    let count = |start, len| join_ranges([ByteRange::new(0, 1), ByteRange::new(start, len)].into_iter()).len();
    assert_eq!([count(GAP_BYTES_MAX + 1, 1), count(GAP_BYTES_MAX + 2, 1)], [1, 2]);
    assert_eq!([count(1, GET_BYTES_MAX - 1), count(1, GET_BYTES_MAX)], [1, 2]);
}

#[tokio::test]
async fn readers_share_the_gets_of_a_preload_which_is_limited() {
    let (cache, store, object, bytes) = open(None).await;
    let ranges = [5..PAGE + 5, 3 * PAGE..4 * PAGE, 50 * PAGE..100 * PAGE].map(|range| (object, range.into()));
    assert_eq!([(); 2].map(|()| cache.preload(ranges.into_iter())), [2, 0]);
    for start in [7, 61 * PAGE_BYTES] {
        let read = cache.get_range(object, ByteRange::new(start as u64, 2 * PAGE)).await.unwrap();
        assert!(read == bytes[start..][..2 * PAGE_BYTES]);
    }
    assert_eq!((store.call_count(StoreOperation::Get), cache.metrics().get_bytes.get()), (2, 17 * PAGE));
}

#[tokio::test(start_paused = true)]
async fn errors_are_not_cached_and_bytes_after_the_end_are_one() {
    let (cache, store, object, _) = open(None).await;
    store.inject_get(StoreFault::Hang);
    let read = async |len| cache.get_range(object, ByteRange::new(100 * PAGE, len)).await;
    assert!(matches!(read(1).await, Err(CacheError::Unavailable(_))));
    assert!(matches!(read(2 * PAGE).await, Err(CacheError::OutOfRange { .. })));
    assert!(read(PAGE / 2).await.is_ok() && cache.loads().bytes == 0);
}

#[tokio::test]
async fn a_replay_keeps_new_objects_in_memory_and_its_pages_go_to_the_disk_tier() {
    let dir = tempfile::tempdir().unwrap();
    let (cache, store, object, bytes) =
        open(Some(DiskCacheConfig { dir: dir.path().into(), capacity_bytes: 64 << 20 })).await;
    cache.insert(ObjectId::default(), bytes.slice(..20 * PAGE_BYTES));
    for _ in 0..2 {
        assert!(cache.get(object, bytes.len() as u64).await.unwrap() == bytes);
        assert!(cache.parts.cache.memory().contains(&PartKey { name: ObjectId::default().into(), part: 0 }));
        cache.parts.cache.storage().wait().await;
    }
    assert_eq!(store.call_count(StoreOperation::Get), 1);
}

#[tokio::test]
async fn a_write_ahead_object_is_loaded_in_a_short_range_once_and_then_whole() {
    let (cache, store, _, bytes) = open(None).await;
    let (object, bytes) = (ObjectId::default(), bytes.slice(..4 * PAGE_BYTES));
    store.put_if_absent(&cache.fetcher.source.paths.key(object), bytes.clone().into()).await.unwrap();
    cache.fetcher.source.usual_object_bytes.store(4 * PAGE, std::sync::atomic::Ordering::Relaxed);
    let read = async |starts: &[u64]| {
        cache.preload(starts.iter().map(|start| (object, ByteRange::new(*start, 100))));
        for start in starts {
            let read = cache.get_range(object, ByteRange::new(*start, 100)).await.unwrap();
            assert!(read == bytes[*start as usize..][..100]);
        }
        (store.call_count(StoreOperation::Get), cache.metrics().get_bytes.get())
    };
    assert_eq!([read(&[1900, 1000]).await, read(&[1000]).await], [(1, 1000); 2]);
    assert_eq!([read(&[5000]).await, read(&[9000]).await], [(2, 1000 + 4 * PAGE); 2]);
}

#[tokio::test]
async fn a_short_range_after_the_end_of_its_object_is_an_error() {
    let (cache, store, _, bytes) = open(None).await;
    let object = ObjectId::default();
    store.put_if_absent(&cache.fetcher.source.paths.key(object), bytes.slice(..150).into()).await.unwrap();
    let ranges = [0, 100, 200].map(|start| ByteRange::new(start, 100));
    assert_eq!(cache.preload(ranges.into_iter().map(|range| (object, range))), 1);
    assert!(cache.get_range(object, ranges[0]).await.is_ok());
    for range in &ranges[1..] {
        assert!(matches!(cache.get_range(object, *range).await, Err(CacheError::OutOfRange { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn the_budget_limits_the_number_of_short_loads() {
    let (cache, ..) = open(None).await;
    let ranges =
        |from| (from..from + 100).map(|sequence| (ObjectId { sequence, ..ObjectId::default() }, (0..9).into()));
    assert_eq!((cache.preload(ranges(0)), cache.is_saturated()), (64, false));
    assert_eq!((cache.preload(ranges(100)), cache.is_saturated()), (64, true));
}

#[tokio::test(start_paused = true)]
async fn consumers_that_are_behind_pause_while_the_store_refuses_many_gets() {
    let (cache, store, object, _) = open(None).await;
    let (cache, started) = (cache.for_consumers_behind(), tokio::time::Instant::now());
    (0..100).for_each(|_| store.inject_get(StoreFault::Retryable));
    let read = |page| cache.get_range(object, ByteRange::new(page * PAGE, 1));
    try_join_all((0..100).map(read)).await.unwrap();
    assert_eq!((store.call_count(StoreOperation::Get), started.elapsed().as_millis() / 100), (200, 5));
}
