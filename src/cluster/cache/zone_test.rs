//! Tests with several caches over one store, like the brokers of one zone.

use std::ops::Range;
use std::sync::{Mutex, OnceLock};

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use milepost_base::rpc::RpcResponse;
use milepost_raft::NodeId;
use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId};

use super::*;

/// Node 1 owns every object. If it is unavailable, node 2 does.
#[derive(Debug)]
struct TestZonePeers {
    local: NodeId,
    caches: Arc<OnceLock<Vec<Cache>>>,
    unavailable: Arc<Mutex<Vec<NodeId>>>,
}

impl ZonePeers for TestZonePeers {
    fn owner(&self, _: &ObjectName) -> Option<NodeId> {
        let unavailable = self.unavailable.lock().unwrap();
        let owner = [NodeId(1), NodeId(2)].into_iter().find(|node| *node == self.local || !unavailable.contains(node));
        owner.filter(|node| *node != self.local)
    }

    fn read(&self, owner: NodeId, request: PartReadRequest) -> BoxFuture<'_, Result<Bytes, StorageError>> {
        if self.unavailable.lock().unwrap().contains(&owner) {
            return futures::future::ready(Err(StorageError::retryable("read", "unavailable"))).boxed();
        }
        let cache = self.caches.get().unwrap()[owner.0 as usize - 1].clone();
        async move {
            match RpcResponse::decode(cache.handle_read(self.local, request.encode()).await).unwrap() {
                RpcResponse::Done(bytes) => Ok(bytes),
                other => Err(StorageError::refused("read", format!("{other:?}"))),
            }
        }
        .boxed()
    }

    fn is_in_same_zone(&self, node: NodeId) -> bool {
        (1..=3).contains(&node.0)
    }
}

struct TestZone {
    store: FaultyStore,
    caches: Vec<Cache>,
    unavailable: Arc<Mutex<Vec<NodeId>>>,
}

const LEN: u64 = 250;

fn id(sequence: u64) -> ObjectId {
    ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(1), sequence, attempt: 1, ..ObjectId::default() }
}

fn bytes() -> Bytes {
    (0..LEN).map(|i| i as u8).collect()
}

async fn zone(config: CacheConfig) -> TestZone {
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
    let paths = ObjectPaths::new("cluster", 1).unwrap();
    for sequence in 0..10 {
        store.put_if_absent(&paths.key(id(sequence)), bytes().into()).await.unwrap();
    }
    let shared = Arc::new(OnceLock::new());
    let unavailable = Arc::default();
    let mut caches = Vec::new();
    for local in [1, 2, 3].map(NodeId) {
        let zone_peers = TestZonePeers { local, caches: shared.clone(), unavailable: Arc::clone(&unavailable) };
        let cache = Cache::open(Arc::new(store.clone()), paths.clone(), Arc::new(zone_peers), config.clone());
        caches.push(cache.await.unwrap());
    }
    shared.set(caches.clone()).unwrap();
    TestZone { store, caches, unavailable }
}

fn whole_objects() -> CacheConfig {
    CacheConfig {
        object_whole_bytes_max: 1000,
        chunk_bytes: 1000,
        block_bytes: 1000,
        hedging: HedgeConfig::from_percent(0.0),
        ..CacheConfig::default()
    }
}

/// An object is one part with 13 blocks; the last has ten bytes.
fn blocks() -> CacheConfig {
    CacheConfig { block_bytes: 20, ..whole_objects() }
}

async fn read(cache: &Cache, range: Range<u64>) {
    let expected = bytes().slice(range.start as usize..range.end as usize);
    assert_eq!(cache.get_range(id(1), range.into()).await.unwrap(), expected);
}

#[tokio::test]
async fn readers_at_all_brokers_of_a_zone_cause_one_get() {
    let zone = zone(whole_objects()).await;
    let reads = (0..30).map(|i| zone.caches[i % 3].get(id(1), LEN));
    assert!(join_all(reads).await.into_iter().all(|read| read.unwrap() == bytes()));
    assert_eq!(zone.store.call_count(StoreOperation::Get), 1);
    let metrics = zone.caches[2].metrics();
    assert_eq!((metrics.gets.get(), metrics.zone_reads.get()), (0, 1));
    assert_eq!(zone.caches[0].metrics().zone_reads_served.get(), 2);
}

#[tokio::test]
async fn parts_of_a_large_object_are_read_from_the_owner_too() {
    let zone = zone(CacheConfig { object_whole_bytes_max: 100, chunk_bytes: 40, ..blocks() }).await;
    for cache in &zone.caches {
        assert_eq!(cache.get(id(1), LEN).await.unwrap(), bytes());
    }
    assert_eq!(zone.store.call_count(StoreOperation::Get), 5);
}

#[tokio::test]
async fn only_the_blocks_that_readers_need_pass_between_brokers_and_each_once() {
    let zone = zone(blocks()).await;
    let reader = &zone.caches[2];
    let received = || reader.metrics().zone_read_bytes.get();
    read(reader, 45..65).await;
    assert_eq!(received(), 40);
    read(reader, 50..80).await;
    assert_eq!(received(), 40, "cached");
    read(reader, 225..250).await;
    assert_eq!(received(), 40 + 30, "the last block is shorter");
    // Readers of 25 partitions, for which the bytes are also prefetched.
    let reads = (0..25).map(|i| read(reader, 10 * i..10 * i + 10));
    tokio::join!(join_all(reads), reader.prefetch(id(1), ByteRange::new(0, LEN)));
    assert_eq!(received(), LEN);
    assert!(matches!(reader.get_range(id(1), ByteRange::new(245, 6)).await, Err(CacheError::OutOfRange { .. })));
    assert_eq!(zone.store.call_count(StoreOperation::Get), 1);
}

#[tokio::test]
async fn blocks_are_prefetched() {
    let zone = zone(blocks()).await;
    let reader = &zone.caches[2];
    for range in [0..30u64, 100..120] {
        reader.prefetch(id(1), range.into()).await;
    }
    assert_eq!(reader.metrics().zone_read_bytes.get(), 40 + 20);
    zone.unavailable.lock().unwrap().extend([NodeId(1), NodeId(2)]);
    read(reader, 5..25).await;
    read(reader, 100..120).await;
    assert_eq!(zone.store.call_count(StoreOperation::Get), 1);
}

#[tokio::test]
async fn missing_blocks_are_read_from_the_next_owner_or_the_store() {
    let zone = zone(blocks()).await;
    let gets = || zone.store.call_count(StoreOperation::Get);
    read(&zone.caches[1], 0..20).await;
    read(&zone.caches[2], 0..20).await;
    assert_eq!(gets(), 1);
    // The next owner has only a block so far.
    zone.unavailable.lock().unwrap().push(NodeId(1));
    read(&zone.caches[2], 20..60).await;
    read(&zone.caches[1], 20..60).await;
    assert_eq!(gets(), 2);
    zone.unavailable.lock().unwrap().push(NodeId(2));
    join_all((0..10).map(|i| read(&zone.caches[2], 20 * i..20 * i + 20))).await;
    assert_eq!(gets(), 3, "the whole part is read from the store");
}

#[tokio::test]
async fn a_block_that_the_owner_can_no_longer_return_is_read_again() {
    let zone = zone(blocks()).await;
    read(&zone.caches[2], 0..20).await;
    zone.caches[0].parts.cache.memory().clear();
    zone.store.inject_get(StoreFault::Refused);
    read(&zone.caches[2], 20..40).await;
    assert_eq!(zone.caches[2].metrics().zone_reads_failed.get(), 1);
}

#[tokio::test]
async fn objects_written_by_the_owner_need_no_get_in_its_zone() {
    let zone = zone(whole_objects()).await;
    zone.caches[0].insert(id(77), bytes());
    assert_eq!(zone.caches[2].get(id(77), LEN).await.unwrap(), bytes());
    assert_eq!(zone.store.call_count(StoreOperation::Get), 0);
}

#[tokio::test]
async fn if_the_owner_is_unavailable_another_broker_owns_the_object() {
    let zone = zone(whole_objects()).await;
    zone.unavailable.lock().unwrap().push(NodeId(1));
    for cache in &zone.caches[1..] {
        assert_eq!(cache.get(id(1), LEN).await.unwrap(), bytes());
    }
    assert_eq!(zone.store.call_count(StoreOperation::Get), 1);
    zone.unavailable.lock().unwrap().push(NodeId(2));
    assert_eq!(zone.caches[2].get(id(2), LEN).await.unwrap(), bytes());
}

#[tokio::test]
async fn if_the_owner_is_slow_the_store_is_read() {
    let hedging = HedgeConfig::with_fixed_delay(Duration::from_millis(5), 1.0);
    let zone = zone(CacheConfig { hedging, ..whole_objects() }).await;
    // The owner's GET hangs, and so does its hedged one.
    zone.store.inject_get(StoreFault::Hang);
    zone.store.inject_get(StoreFault::Hang);
    let owner_cache = zone.caches[0].clone();
    let owner = tokio::spawn(async move { owner_cache.get(id(1), LEN).await });
    while zone.store.call_count(StoreOperation::Get) < 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(zone.caches[2].get(id(1), LEN).await.unwrap(), bytes());
    owner.abort();
}

#[tokio::test]
async fn if_the_owner_returns_an_error_the_store_is_read() {
    let zone = zone(whole_objects()).await;
    assert!(matches!(zone.caches[2].get(id(50), LEN).await, Err(CacheError::NotFound { .. })));
    zone.store.inject_get(StoreFault::Refused);
    assert_eq!(zone.caches[2].get(id(1), LEN).await.unwrap(), bytes());
}

#[tokio::test]
async fn catching_up_at_another_broker_does_not_delay_local_readers() {
    let zone = zone(CacheConfig { gets_max: 1, catch_up_gets_max: 1, ..whole_objects() }).await;
    let gate = FaultGate::default();
    zone.store.inject_get(StoreFault::WaitAt(gate.clone()));
    let catch_up_reader = zone.caches[2].for_catch_up();
    let catch_up_reader = tokio::spawn(async move { catch_up_reader.get(id(1), LEN).await });
    gate.wait_for_call().await;
    assert_eq!(zone.caches[0].get(id(2), LEN).await.unwrap(), bytes());
    assert_eq!(zone.caches[0].for_catch_up().get(id(3), LEN).await.unwrap(), bytes());
    assert_eq!(zone.caches[2].get(id(4), LEN).await.unwrap(), bytes());
    gate.open();
    assert_eq!(catch_up_reader.await.unwrap().unwrap(), bytes());
}

#[tokio::test]
async fn requests_from_other_zones_and_malformed_requests_are_rejected() {
    let zone = zone(whole_objects()).await;
    let request = |range| PartReadRequest { name: id(1).into(), range, catch_up: false }.encode();
    let part_range = ByteRange::new(0, 1000);
    let rejected = [
        zone.caches[0].handle_read(NodeId(4), request(part_range)).await,
        zone.caches[0].handle_read(NodeId(2), request(ByteRange::new(999, 2))).await,
        zone.caches[0].handle_read(NodeId(2), request(ByteRange::new(0, 0))).await,
        zone.caches[0].handle_read(NodeId(2), Bytes::from_static(b"\x07")).await,
    ];
    let rejected = rejected.map(|response| RpcResponse::decode(response).unwrap());
    assert!(rejected.iter().all(|response| matches!(response, RpcResponse::Rejected(_))), "{rejected:?}");
    assert_eq!(zone.store.call_count(StoreOperation::Get), 0);
    assert_eq!(zone.caches[0].handle_read(NodeId(2), request(part_range)).await, RpcResponse::Done(bytes()).encode());
}

#[tokio::test]
async fn evicted_parts_are_found_on_disk_even_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Some(DiskCacheConfig { dir: dir.path().to_owned(), capacity_bytes: 64 << 20 });
    let config = CacheConfig { capacity_bytes: 1000, disk, ..whole_objects() };
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
    let open = || {
        let paths = ObjectPaths::new("cluster", 1).unwrap();
        Cache::open(Arc::new(store.clone()), paths, Arc::new(NoZonePeers), config.clone())
    };
    let cache = open().await.unwrap();
    assert!(open().await.is_err(), "a directory can be used by one broker only");
    for sequence in 0..10 {
        cache.insert(id(sequence), bytes());
    }
    assert_eq!(cache.get(id(0), LEN).await.unwrap(), bytes());
    assert!(cache.metrics().disk_hits.get() > 0);
    cache.parts.cache.close().await.unwrap();
    drop(cache);
    let cache = open().await.unwrap();
    assert_eq!(cache.get(id(0), LEN).await.unwrap(), bytes());
    assert_eq!(store.call_count(StoreOperation::Get), 0);
}
