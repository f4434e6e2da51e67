use futures::future::join_all;
use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId};

use super::*;

fn id(sequence: u64) -> ObjectId {
    ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(1), sequence, attempt: 0, ..ObjectId::default() }
}

fn bytes(len: usize) -> Bytes {
    (0..len).map(|i| (i % 251) as u8).collect()
}

/// A config with heads of 100 bytes, chunks of 40, blocks of 20, and enough capacity for all objects.
fn small_parts() -> CacheConfig {
    CacheConfig {
        capacity_bytes: 1 << 20,
        object_whole_bytes_max: 100,
        chunk_bytes: 40,
        block_bytes: 20,
        get_timeout: Duration::from_secs(10),
        // Tests count GETs, so there must be no hedged ones.
        hedging: HedgeConfig::from_percent(0.0),
        ..CacheConfig::default()
    }
}

async fn cache_with(objects: &[(u64, usize)], config: CacheConfig) -> (FaultyStore, Cache) {
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
    let paths = ObjectPaths::new("cluster", 1).unwrap();
    for (sequence, len) in objects {
        store.put_if_absent(&paths.key(id(*sequence)), bytes(*len).into()).await.unwrap();
    }
    let cache = Cache::open(Arc::new(store.clone()), paths, Arc::new(NoZonePeers), config).await.unwrap();
    (store, cache)
}

#[tokio::test]
async fn a_small_object_is_fetched_with_one_get() {
    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    assert_eq!(cache.get_range(id(1), ByteRange::new(30, 10)).await.unwrap(), bytes(100)[30..40]);
    assert_eq!(cache.get_range(id(1), ByteRange::new(90, 10)).await.unwrap(), bytes(100)[90..]);
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
    assert_eq!(store.call_count(StoreOperation::Get), 1);
    let metrics = cache.metrics();
    assert_eq!((metrics.hits.get(), metrics.store_reads.get(), metrics.gets.get()), (2, 1, 1));
}

#[tokio::test]
async fn returned_bytes_share_the_cached_allocation() {
    let (_, cache) = cache_with(&[(1, 100)], small_parts()).await;
    let whole = cache.get(id(1), 100).await.unwrap();
    let part = cache.get_range(id(1), ByteRange::new(20, 5)).await.unwrap();
    assert_eq!(part.to_bytes().as_ptr(), whole.to_bytes()[20..].as_ptr());
}

#[tokio::test]
async fn returned_bytes_share_the_chunks_of_an_inserted_object() {
    let (_, cache) = cache_with(&[], small_parts()).await;
    let chunks = [bytes(10), bytes(20), bytes(30), bytes(5)];
    cache.insert(id(1), ChunkedBytes::from_iter(chunks.clone()));
    let range = cache.get_range(id(1), ByteRange::new(15, 20)).await.unwrap();
    let found: Vec<_> = range.chunks().map(|chunk| chunk.as_ptr_range()).collect();
    assert_eq!(found, [chunks[1][5..].as_ptr_range(), chunks[2][..5].as_ptr_range()]);
}

#[tokio::test]
async fn spare_bytes_in_shared_buffers_count_as_used() {
    let (_, cache) = cache_with(&[], small_parts()).await;
    cache.insert(id(1), bytes(10));
    let without_spare_bytes = cache.memory_usage().bytes;
    cache.insert(id(2), ChunkedBytes::from(bytes(10)).with_spare_bytes(7));
    assert_eq!(cache.memory_usage().bytes, 2 * without_spare_bytes + 7);
}

#[tokio::test]
async fn a_large_object_is_fetched_in_parts() {
    let (store, cache) = cache_with(&[(1, 250)], small_parts()).await;
    assert_eq!(cache.get_range(id(1), ByteRange::new(145, 30)).await.unwrap(), bytes(250)[145..175]);
    assert_eq!(store.call_count(StoreOperation::Get), 1);
    assert_eq!(cache.get_range(id(1), ByteRange::new(90, 155)).await.unwrap(), bytes(250)[90..245]);
    assert_eq!(store.call_count(StoreOperation::Get), 4 + 1);
    assert_eq!(cache.get(id(1), 250).await.unwrap(), bytes(250));
    assert_eq!(store.call_count(StoreOperation::Get), 5);
}

#[tokio::test]
async fn inserted_objects_need_no_get() {
    let (store, cache) = cache_with(&[], small_parts()).await;
    for len in [100, 101, 250] {
        cache.insert(id(len), bytes(len as usize));
        assert_eq!(cache.get(id(len), len).await.unwrap(), bytes(len as usize));
    }
    assert_eq!(store.call_count(StoreOperation::Get), 0);
}

#[tokio::test]
async fn missing_bytes_are_an_error() {
    let (_, cache) = cache_with(&[(1, 50), (2, 250)], small_parts()).await;
    for (object, start, len) in [(1, 45, 6), (1, 50, 1), (1, 100, 1), (2, 245, 6), (2, 250, 1), (2, 0, u64::MAX)] {
        let past_end = cache.get_range(id(object), ByteRange::new(start, len)).await;
        assert!(matches!(past_end, Err(CacheError::OutOfRange { .. })), "{object} {start} {len} {past_end:?}");
    }
    let missing = cache.get(id(3), 10).await;
    assert!(matches!(missing, Err(CacheError::NotFound { .. })), "{missing:?}");
    assert_eq!(cache.get_range(id(3), ByteRange::new(7, 0)).await.unwrap(), "");
}

#[tokio::test]
async fn a_hundred_concurrent_readers_cause_one_get() {
    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    let readers = (0..100).map(|_| cache.get(id(1), 100));
    assert!(join_all(readers).await.into_iter().all(|read| read.unwrap() == bytes(100)));
    assert_eq!(store.call_count(StoreOperation::Get), 1);
}

#[tokio::test]
async fn a_fetch_continues_if_the_reader_that_started_it_is_dropped() {
    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    let gate = FaultGate::default();
    store.inject_get(StoreFault::WaitAt(gate.clone()));
    let read = |cache: Cache| tokio::spawn(async move { cache.get(id(1), 100).await });
    let first = read(cache.clone());
    gate.wait_for_call().await;
    let second = read(cache.clone());
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    gate.open();
    assert_eq!(second.await.unwrap().unwrap(), bytes(100));
    assert_eq!(store.call_count(StoreOperation::Get), 1);
}

#[tokio::test]
async fn an_insert_during_a_fetch_serves_the_waiting_readers() {
    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    let gate = FaultGate::default();
    store.inject_get(StoreFault::WaitAt(gate.clone()));
    let reader = tokio::spawn({
        let cache = cache.clone();
        async move { cache.get(id(1), 100).await }
    });
    gate.wait_for_call().await;
    cache.insert(id(1), bytes(100));
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
    gate.open();
    assert_eq!(reader.await.unwrap().unwrap(), bytes(100));
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
    assert_eq!(store.call_count(StoreOperation::Get), 1);
}

#[tokio::test]
async fn transient_errors_are_retried_and_never_cached() {
    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    store.inject_get(StoreFault::Retryable);
    store.inject_get(StoreFault::Unknown);
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
    assert_eq!(store.call_count(StoreOperation::Get), 3);

    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    (0..GET_ATTEMPTS_MAX).for_each(|_| store.inject_get(StoreFault::Retryable));
    assert!(matches!(cache.get(id(1), 100).await, Err(CacheError::Unavailable(_))));
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
}

#[tokio::test]
async fn permanent_errors_are_not_retried() {
    let (store, cache) = cache_with(&[(1, 100)], small_parts()).await;
    store.inject_get(StoreFault::Refused);
    assert!(matches!(cache.get(id(1), 100).await, Err(CacheError::Store(StorageError::Refused { .. }))));
    assert!(matches!(cache.get(id(2), 100).await, Err(CacheError::NotFound { .. })));
    assert_eq!(store.call_count(StoreOperation::Get), 2);
}

#[tokio::test]
async fn a_hanging_get_times_out() {
    let (store, cache) =
        cache_with(&[(1, 100)], CacheConfig { get_timeout: Duration::from_millis(30), ..small_parts() }).await;
    store.inject_get(StoreFault::Hang);
    assert!(matches!(cache.get(id(1), 100).await, Err(CacheError::Unavailable(_))));
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
}

#[tokio::test]
async fn catching_up_does_not_delay_readers_at_the_end() {
    let config = CacheConfig { gets_max: 1, catch_up_gets_max: 1, ..small_parts() };
    let (store, cache) = cache_with(&[(1, 100), (2, 100), (3, 100)], config).await;
    let gate = FaultGate::default();
    store.inject_get(StoreFault::WaitAt(gate.clone()));
    let read = |cache: Cache, sequence| tokio::spawn(async move { cache.get(id(sequence), 100).await });
    let first = read(cache.for_catch_up(), 1);
    gate.wait_for_call().await;
    let waiting = read(cache.for_catch_up(), 2);
    assert_eq!(cache.get(id(3), 100).await.unwrap(), bytes(100));
    assert_eq!(store.call_count(StoreOperation::Get), 2, "the second catch-up reader waits for the first");
    gate.open();
    for reader in [first, waiting] {
        assert_eq!(reader.await.unwrap().unwrap(), bytes(100));
    }
}

#[tokio::test]
async fn short_objects_pass_the_budget_for_catching_up_and_a_long_one_is_never_cut() {
    let objects = Vec::from_iter((0..20).map(|n| (n, if n == 19 { 100_000 } else { 100 })));
    let config = CacheConfig { catch_up_gets_max: 1, hedging: small_parts().hedging, ..CacheConfig::default() };
    let (store, cache) = cache_with(&objects, config).await;
    let cache = cache.for_catch_up();
    for n in 0..4 {
        cache.get(id(n), 100).await.unwrap();
    }
    let whole_budget = cache.fetcher.acquire(Some(u64::MAX)).await;
    assert!(join_all((4..19).map(|n| cache.get(id(n), 100))).await.iter().all(Result::is_ok));
    let (long, ()) = tokio::join!(cache.get(id(19), 100_000), async {
        while store.call_count(StoreOperation::Get) < 20 {
            tokio::task::yield_now().await;
        }
        drop(whole_budget);
    });
    assert_eq!(long.unwrap(), bytes(100_000));
    assert_eq!(store.call_count(StoreOperation::Get), 21);
}

#[tokio::test]
async fn a_hanging_get_is_hedged() {
    let hedging = HedgeConfig::with_fixed_delay(Duration::from_millis(5), 1.0);
    let (store, cache) = cache_with(&[(1, 100)], CacheConfig { hedging, ..small_parts() }).await;
    store.inject_get(StoreFault::Hang);
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
    assert_eq!((store.call_count(StoreOperation::Get), cache.metrics().gets.get()), (2, 2));
}

#[tokio::test]
async fn prefetched_parts_are_not_fetched_again_by_their_reader() {
    let (store, cache) = cache_with(&[(1, 100), (2, 250)], small_parts()).await;
    tokio::join!(cache.prefetch(id(1), ByteRange::new(30, 10)), cache.prefetch(id(1), ByteRange::new(50, 10)));
    cache.prefetch(id(1), ByteRange::new(0, 100)).await;
    cache.prefetch(id(2), ByteRange::new(120, 50)).await;
    cache.prefetch(id(9), ByteRange::new(0, 100)).await;
    assert_eq!(store.call_count(StoreOperation::Get), 1 + 2 + 1);
    assert_eq!(cache.get_range(id(2), ByteRange::new(120, 50)).await.unwrap(), bytes(250)[120..170]);
    assert_eq!(cache.get(id(1), 100).await.unwrap(), bytes(100));
    assert_eq!(store.call_count(StoreOperation::Get), 4);
}

#[tokio::test]
async fn the_cache_stays_within_its_capacity() {
    let config = CacheConfig { capacity_bytes: 4000, ..small_parts() };
    let objects: Vec<_> = (0..100).map(|sequence| (sequence, 100)).collect();
    let (_, cache) = cache_with(&objects, config).await;
    for (sequence, _) in objects {
        cache.get(id(sequence), 100).await.unwrap();
        assert!(cache.parts.cache.memory().usage() <= 4000);
    }
    assert!(cache.parts.cache.memory().entries() > 5);
}
