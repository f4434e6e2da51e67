use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::InMemoryStore;
use crate::fault::{FaultyStore, StoreFault, StoreOperation};

fn key() -> ObjectKey {
    ObjectKey::parse("wal/1").unwrap()
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

fn soon() -> Instant {
    Instant::now() + Duration::from_millis(50)
}

fn store() -> (Arc<InMemoryStore>, FaultyStore) {
    let memory = Arc::new(InMemoryStore::new());
    (memory.clone(), FaultyStore::new(memory, 1))
}

async fn put(store: &dyn ObjectStore, bytes: &'static [u8], deadline: Instant) -> Result<(), StorageError> {
    put_idempotent(store, &key(), Bytes::from_static(bytes), deadline).await
}

#[tokio::test]
async fn a_lost_response_is_recognised() {
    let (memory, store) = store();
    store.inject_put(StoreFault::LostResponse);
    put(&store, b"mine", deadline()).await.unwrap();
    assert_eq!(memory.get(&key()).await.unwrap(), "mine");
    assert_eq!(store.call_count(StoreOperation::Put), 2);
}

#[tokio::test]
async fn transient_errors_are_retried() {
    let (memory, store) = store();
    store.inject_put(StoreFault::Retryable);
    store.inject_put(StoreFault::Unknown);
    store.inject_put(StoreFault::LostResponse);
    store.inject(StoreOperation::Head, StoreFault::Retryable);
    put(&store, b"mine", deadline()).await.unwrap();
    assert_eq!(memory.get(&key()).await.unwrap(), "mine");
}

#[tokio::test]
async fn other_bytes_under_the_key_are_an_error() {
    let (_, store) = store();
    put(&store, b"them", deadline()).await.unwrap();
    put(&store, b"them", deadline()).await.unwrap();
    for other in [b"mine".as_slice(), b"longer"] {
        let error = put_idempotent(&store, &key(), Bytes::copy_from_slice(other), deadline()).await.unwrap_err();
        assert_eq!(error, StorageError::AlreadyExists { key: key() });
    }
}

#[tokio::test]
async fn a_late_effect_and_a_second_attempt_create_one_object() {
    let (memory, store) = store();
    store.inject_put(StoreFault::LateEffect(Duration::ZERO));
    put(&store, b"mine", deadline()).await.unwrap();
    assert_eq!(memory.get(&key()).await.unwrap(), "mine");
}

#[tokio::test]
async fn after_the_deadline_the_error_distinguishes_unknown_outcome_from_no_effect() {
    let (_, without_effect) = store();
    without_effect.inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Retryable);
    assert!(matches!(put(&without_effect, b"mine", soon()).await, Err(StorageError::Retryable { .. })));

    let (_, hanging) = store();
    hanging.inject_put(StoreFault::Hang);
    assert!(matches!(put(&hanging, b"mine", soon()).await, Err(StorageError::OutcomeUnknown { .. })));

    let (_, maybe_written) = store();
    maybe_written.inject_put(StoreFault::Unknown);
    maybe_written.inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Retryable);
    assert!(matches!(put(&maybe_written, b"mine", soon()).await, Err(StorageError::OutcomeUnknown { .. })));
}

#[tokio::test]
async fn a_refusal_is_not_retried() {
    let (_, store) = store();
    store.inject_put(StoreFault::Refused);
    assert!(matches!(put(&store, b"mine", deadline()).await, Err(StorageError::Refused { .. })));
    assert_eq!(store.call_count(StoreOperation::Put), 1);
}
