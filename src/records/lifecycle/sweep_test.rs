use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use milepost_storage::fault::StoreOperation::{Delete, List};
use milepost_storage::fault::{FaultyStore, StoreFault};
use milepost_storage::zonal::ZoneBucket;
use milepost_storage::{ClassRouter, InMemoryStore, KeyPrefix, PAGE_KEYS_MAX, ZonalStore};
use milepost_types::{ObjectKind, StorageClass};

use super::*;

fn paths() -> ObjectPaths {
    ObjectPaths::new("cluster", 1).unwrap()
}

fn compacted() -> ObjectId {
    ObjectId { kind: ObjectKind::Compacted, ..ObjectId::default() }
}

async fn store_with(objects: &[(ObjectId, u64)]) -> FaultyStore {
    let (store, paths) = (InMemoryStore::new(), paths());
    for (first, count) in objects {
        for sequence in 0..*count {
            store.put_if_absent(&paths.key(ObjectId { sequence, ..*first }), Bytes::new().into()).await.unwrap();
        }
    }
    FaultyStore::new(Arc::new(store), 1)
}

async fn delete_all(store: &dyn ObjectStore) -> (ReferencedObjects, Option<StorageError>) {
    let (paths, metrics) = (paths(), GarbageCollectorMetrics::default());
    let sweep = Sweep::run(store, &paths, &metrics, &|_, _| true).await;
    (sweep.listed, sweep.first_error)
}

async fn count(store: &FaultyStore) -> usize {
    store.clear_faults();
    list_with_retries(store, &KeyPrefix::all()).try_concat().await.unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn any_number_of_objects_is_deleted_although_requests_fail_and_hang() {
    let store = store_with(&[(compacted(), 120_000)]).await;
    for operation in [List, Delete] {
        store.inject(operation, StoreFault::Hang);
        store.inject_at_rate(operation, 0.05, StoreFault::Retryable);
        store.inject_at_rate(operation, 0.05, StoreFault::LostResponse);
    }
    let (listed, error) = delete_all(&store).await;
    assert_eq!((error, count(&store).await), (None, 0));
    assert_eq!(listed, (0..120_000).map(|sequence| ObjectId { sequence, ..compacted() }).collect());
}

#[tokio::test(start_paused = true)]
async fn a_refused_prefix_or_page_keeps_only_its_own_objects() {
    let store = store_with(&[(compacted(), 5), (ObjectId::default(), 2500)]).await;
    store.inject(List, StoreFault::Refused);
    store.inject(Delete, StoreFault::Refused);
    assert!(delete_all(&store).await.1.is_some());
    assert_eq!(count(&store).await, 5 + PAGE_KEYS_MAX);
}

#[tokio::test(start_paused = true)]
async fn copies_are_deleted_together_and_a_hanging_bucket_is_given_up() {
    let regional = store_with(&[(ObjectId::default(), 10)]).await;
    let zonal = [(ObjectId { class: StorageClass::Zonal, ..ObjectId::default() }, 6000)];
    let zones = [store_with(&zonal).await, store_with(&zonal).await, store_with(&zonal).await];
    zones[1].inject_at_rate(List, 1.0, StoreFault::Refused);
    zones[2].inject_at_rate(Delete, 1.0, StoreFault::Hang);
    let bucket = |n: usize| ZoneBucket { zone: format!("az{n}"), store: Arc::new(zones[n].clone()) };
    let store = ClassRouter::new(Some(Arc::new(regional.clone())), ZonalStore::new((0..3).map(bucket).collect(), None));
    assert!(delete_all(&store).await.1.unwrap().to_string().contains("bucket of az2"));
    assert_eq!([&regional, &zones[0], &zones[1]].map(|store| store.call_count(Delete)), [1, 6, 6]);
    assert_eq!((zones[2].call_count(Delete), zones[2].call_count(List)), (3 * u64::from(FAILURES_IN_A_ROW_MAX), 0));
    assert_eq!([count(&regional).await, count(&zones[0]).await, count(&zones[1]).await], [0, 0, 0]);
}
