use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, StorageClass};
use tokio::sync::Notify;

use super::*;
use crate::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};
use crate::{Durable, InMemoryStore, ObjectPaths, ObjectStore};

const FIRST: ObjectId = ObjectId {
    broker: BrokerId(1),
    epoch: BrokerEpoch(1),
    sequence: 7,
    attempt: 1,
    class: StorageClass::Regional,
    kind: ObjectKind::WriteAhead,
};
const SECOND: ObjectId = ObjectId { attempt: 2, ..FIRST };

/// A hedger that repeats requests after 5 ms, at most twice.
fn fast_hedger() -> Hedger {
    Hedger::new(HedgeConfig::with_fixed_delay(Duration::from_millis(5), 2.0))
}

/// The second requests that lost, won, and were not sent.
fn counts(hedger: &Hedger) -> (u64, u64, u64) {
    (hedger.metrics.lost.get(), hedger.metrics.won.get(), hedger.metrics.over_budget.get())
}

struct HedgeFixture {
    memory: Arc<InMemoryStore>,
    store: FaultyStore,
    paths: ObjectPaths,
    hedger: Hedger,
}

impl HedgeFixture {
    fn new() -> HedgeFixture {
        let memory = Arc::new(InMemoryStore::new());
        let store = FaultyStore::new(memory.clone(), 1);
        HedgeFixture { memory, store, paths: ObjectPaths::new("c", 1).unwrap(), hedger: fast_hedger() }
    }

    async fn put(&self) -> Result<Durable<ObjectId>, StorageError> {
        let deadline = Instant::now() + Duration::from_secs(30);
        let bytes = Bytes::from_static(b"records");
        Durable::put_hedged(&self.store, &self.paths, FIRST, bytes.into(), deadline, &self.hedger, None).await
    }

    async fn has_object(&self, id: ObjectId) -> bool {
        self.memory.head(&self.paths.key(id)).await.is_ok()
    }
}

#[tokio::test]
async fn a_fast_put_is_not_repeated() {
    let fixture = HedgeFixture::new();
    assert_eq!(*fixture.put().await.unwrap().id(), FIRST);
    assert_eq!((fixture.store.call_count(StoreOperation::Put), counts(&fixture.hedger)), (1, (0, 0, 0)));
}

#[tokio::test]
async fn the_second_put_replaces_a_hanging_one_and_uses_another_key() {
    let fixture = HedgeFixture::new();
    let late = FaultGate::default();
    fixture.store.inject_put(StoreFault::HangWithLateEffectAt(late.clone()));
    assert_eq!(*fixture.put().await.unwrap().id(), SECOND);
    assert!(fixture.has_object(SECOND).await && !fixture.has_object(FIRST).await);
    late.wait_for_call().await;
    late.open();
    late.wait_for_call().await;
    assert!(fixture.has_object(FIRST).await, "the first PUT took effect later, under its own key");
    assert_eq!(counts(&fixture.hedger), (0, 1, 0));
}

#[tokio::test]
async fn the_first_put_is_used_if_it_returns_before_the_second() {
    let fixture = HedgeFixture::new();
    let first = FaultGate::default();
    let second = FaultGate::default();
    fixture.store.inject_put(StoreFault::WaitAt(first.clone()));
    fixture.store.inject_put(StoreFault::HangWithLateEffectAt(second.clone()));
    let put = fixture.put();
    let release_first = async {
        second.wait_for_call().await;
        first.open();
    };
    assert_eq!(*tokio::join!(put, release_first).0.unwrap().id(), FIRST);
    second.open();
    second.wait_for_call().await;
    assert!(
        fixture.has_object(FIRST).await && fixture.has_object(SECOND).await,
        "both are stored, and one is referenced"
    );
    assert_eq!(counts(&fixture.hedger), (1, 0, 0));
}

#[tokio::test]
async fn if_one_request_fails_the_other_is_awaited() {
    let error = || StorageError::retryable("get", "no");
    let hedger = fast_hedger();
    let second_failed = Notify::new();
    let second_started = Notify::new();
    // The second fails, then the first succeeds.
    let first = second_failed.notified().map(|()| Ok(1));
    let second = async {
        second_failed.notify_one();
        Err(error())
    };
    assert_eq!(hedger.run(first, || second).await, Ok(1));
    // The first fails, then the second succeeds.
    let first = second_started.notified().map(|()| Err(error()));
    let second = async {
        second_started.notify_one();
        tokio::task::yield_now().await;
        Ok(2)
    };
    assert_eq!(hedger.run(first, || second).await, Ok(2));
    assert_eq!(counts(&hedger), (1, 1, 0));
}

#[tokio::test]
async fn a_permanent_error_is_returned_immediately() {
    let hedger = fast_hedger();
    let second_started = Notify::new();
    let first = second_started.notified().map(|()| Err::<(), _>(StorageError::refused("get", "no")));
    let second = async {
        second_started.notify_one();
        std::future::pending().await
    };
    assert!(matches!(hedger.run(first, || second).await, Err(StorageError::Refused { .. })));
    // An error before there is a second request.
    let failed = hedger.run(async { Err::<(), _>(StorageError::retryable("get", "busy")) }, std::future::pending).await;
    assert!(matches!(failed, Err(StorageError::Retryable { .. })));
    assert_eq!(hedger.metrics.lost.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn without_a_budget_only_the_first_request_is_awaited() {
    let hedger = fast_hedger();
    let slow = || tokio::time::sleep(Duration::from_millis(20)).map(|()| Ok(()));
    for _ in 0..3 {
        hedger.run(slow(), std::future::pending).await.unwrap();
    }
    assert_eq!(counts(&hedger), (2, 0, 1));
}
