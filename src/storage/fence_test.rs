use super::*;
use crate::InMemoryStore;
use crate::fault::{FaultyStore, Latency, StoreFault, StoreOperation};
use crate::zonal::testing::key;

fn stores() -> (Arc<InMemoryStore>, FaultyStore, FencedStore) {
    let objects = Arc::new(InMemoryStore::new());
    let faulty = FaultyStore::new(objects.clone(), 1);
    (objects, faulty.clone(), FencedStore::new(Arc::new(faulty), key("end")))
}

async fn put(store: &dyn ObjectStore, name: &str) -> Result<(), StorageError> {
    store.put_if_absent(&key(name), Bytes::new().into()).await
}

#[tokio::test(start_paused = true)]
async fn a_put_that_ends_after_the_lease_fails_behind_a_fence() {
    let (objects, faulty, store) = stores();
    store.renew().await.unwrap();
    put(&*objects, "end").await.unwrap();
    put(&store, "within").await.unwrap();
    faulty.set_latency(StoreOperation::Put, Latency { p50: LEASE, p99: LEASE });
    assert!(matches!(put(&store, "paused").await, Err(StorageError::Refused { .. })));
    assert!(store.has_content(&key("paused"), &Bytes::new().into()).await.is_err());
    assert!(store.delete(&[key("within")]).await.is_err());
    assert!(put(&store, "later").await.is_err() && objects.head(&key("later")).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_lease_counts_from_the_start_of_its_request() {
    let (objects, faulty, store) = stores();
    faulty.set_latency(StoreOperation::Head, Latency { p50: LEASE / 2, p99: LEASE / 2 });
    store.renew().await.unwrap();
    put(&*objects, "end").await.unwrap();
    sleep(LEASE / 2).await;
    assert!(put(&store, "object").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_lease_ends_while_the_machine_is_suspended() {
    let (objects, _, store) = stores();
    *store.leased.lock().unwrap() = Some((Instant::now(), runtime::now() - 2 * LEASE));
    put(&*objects, "end").await.unwrap();
    assert!(put(&store, "object").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_outcome_of_a_put_is_unknown_until_the_fence_can_be_checked() {
    let (_, faulty, store) = stores();
    faulty.inject_at_rate(StoreOperation::Head, 1.0, StoreFault::Retryable);
    assert!(matches!(put(&store, "object").await, Err(StorageError::OutcomeUnknown { .. })));
    faulty.clear_faults();
    assert_eq!(store.has_content(&key("object"), &Bytes::new().into()).await, Ok(true));
}
