use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;

use super::*;
use crate::fault::{FaultyStore, StoreFault, StoreOperation};
use crate::zonal::testing::test_zones;
use crate::{ChunkedBytes, ClassRouter, InMemoryStore, ListPage, ObjectMetadata, ZonalStore};

/// Ways in which a store can violate the contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    Overwrites,
    IsNotAtomic,
    IgnoresRanges,
    ListsNothing,
    IgnoresDeletes,
    DeniesWrites,
}

#[derive(Debug)]
struct ViolatingStore {
    inner: InMemoryStore,
    violation: Violation,
    puts: AtomicU32,
}

#[async_trait]
impl ObjectStore for ViolatingStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let put = self.puts.fetch_add(1, Ordering::Relaxed);
        match self.violation {
            Violation::DeniesWrites => Err(StorageError::refused("put", "AccessDenied")),
            Violation::IsNotAtomic if put < 4 => {
                self.inner.delete(std::slice::from_ref(key)).await?;
                self.inner.put_if_absent(key, bytes).await
            }
            // Only writes after the race overwrite.
            Violation::Overwrites if put >= WRITERS => {
                self.inner.delete(std::slice::from_ref(key)).await?;
                self.inner.put_if_absent(key, bytes).await
            }
            _ => self.inner.put_if_absent(key, bytes).await,
        }
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.inner.get(key).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if self.violation == Violation::IgnoresRanges {
            self.get(key).await
        } else {
            self.inner.get_range(key, range).await
        }
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.inner.head(key).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let mut page = self.inner.list(prefix, start).await?;
        if self.violation == Violation::ListsNothing {
            page.objects.clear();
        }
        Ok(page)
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        if self.violation == Violation::IgnoresDeletes { Ok(()) } else { self.inner.delete(keys).await }
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.inner.now().await
    }
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

#[tokio::test]
async fn the_error_names_the_violated_part_of_the_contract() {
    let cases = [
        (Violation::Overwrites, "If-None-Match"),
        (Violation::IsNotAtomic, "not atomic"),
        (Violation::IgnoresRanges, "Range"),
        (Violation::ListsNothing, "list"),
        (Violation::IgnoresDeletes, "deleted"),
        (Violation::DeniesWrites, "AccessDenied"),
    ];
    for (violation, name) in cases {
        let store = ViolatingStore { inner: InMemoryStore::new(), violation, puts: AtomicU32::new(0) };
        match probe(&store, deadline()).await {
            Err(StorageError::Refused { reason, .. }) => assert!(reason.contains(name), "{violation:?}: {reason}"),
            other => panic!("{violation:?}: {other:?}"),
        }
        // In one of three zones, only a refusal lets a broker start.
        let mut buckets = test_zones().zonal.buckets().to_vec();
        buckets[2].store = Arc::new(ViolatingStore { inner: InMemoryStore::new(), violation, puts: AtomicU32::new(0) });
        let started = probe_at_start(&ClassRouter::new(None, ZonalStore::new(buckets, None)), deadline()).await;
        assert_eq!(started.is_ok(), violation == Violation::DeniesWrites, "{violation:?}");
    }
}

#[tokio::test]
async fn transient_errors_are_not_violations() {
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 7);
    for operation in
        [StoreOperation::Get, StoreOperation::Head, StoreOperation::List, StoreOperation::Delete, StoreOperation::Now]
    {
        store.inject(operation, StoreFault::Retryable);
    }
    // The first writer would have won.
    store.inject_put(StoreFault::LostResponse);
    probe(&store, deadline()).await.unwrap();
    assert_eq!(store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects, []);
}

/// Found by the simulation: a broker that started while one PUT hung never became available.
#[tokio::test(start_paused = true)]
async fn a_hanging_write_delays_the_probe_by_seconds_only() {
    let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 7);
    store.inject_put(StoreFault::Hang);
    let began = Instant::now();
    probe(&store, deadline()).await.unwrap();
    assert!(began.elapsed() <= RACE_TIMEOUT + Duration::from_secs(1), "{:?}", began.elapsed());
}

/// The futures of the start-up must be `Send`, because they run in a task.
#[tokio::test]
async fn the_start_up_can_run_in_a_task() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemoryStore::new());
    let started = tokio::spawn(async move {
        probe(&*store, deadline()).await?;
        crate::marker::claim(&*store, "cluster", "directory", "h:1", deadline()).await?;
        crate::inspect(&*store, &paths::marker_key()).await
    });
    assert_eq!(started.await.unwrap().unwrap().key, "milepost.json");
}

#[tokio::test]
async fn a_minority_of_buckets_may_be_unavailable_but_none_may_violate_the_contract() {
    let zones = test_zones();
    zones.inject_fault(1, &StoreFault::Retryable);
    let soon = || Instant::now() + Duration::from_millis(300);
    probe(&zones.router(), soon()).await.unwrap();
    zones.inject_fault(2, &StoreFault::Retryable);
    assert!(probe(&zones.router(), soon()).await.unwrap_err().is_transient());
    zones.buckets[2].clear_faults();
    zones.buckets[2].inject_put(StoreFault::Refused);
    let error = probe(&zones.router(), soon()).await.unwrap_err();
    assert!(matches!(&error, StorageError::Refused { .. }) && error.to_string().contains("az3"), "{error}");
}

#[tokio::test]
async fn a_broker_starts_while_a_minority_of_buckets_refuses_but_creates_no_cluster() {
    use crate::marker;
    let zones = test_zones();
    let router = zones.router();
    zones.inject_fault(0, &StoreFault::Refused);
    assert!(matches!(marker::read(&router, deadline()).await, Err(StorageError::Refused { .. })));
    zones.buckets[0].clear_faults();
    marker::claim(&router, "cluster", "directory", "h:1", deadline()).await.unwrap();

    zones.inject_fault(0, &StoreFault::Refused);
    assert!(probe(&router, deadline()).await.is_err());
    probe_at_start(&router, deadline()).await.unwrap();
    let found = marker::read(&router, deadline()).await.unwrap();
    marker::replicate(&router, &found, deadline()).await.unwrap();
    for _ in 0..3 {
        router.get(&paths::marker_key()).await.unwrap();
    }
    assert_eq!(zones.zonal.availability()[0], ("az1", false));
    zones.inject_fault(1, &StoreFault::Refused);
    assert!(matches!(probe_at_start(&router, deadline()).await, Err(StorageError::Refused { .. })));
}
