use super::*;
use crate::InMemoryStore;

fn key(number: u32) -> ObjectKey {
    ObjectKey::parse(&format!("k/{number}")).unwrap()
}

fn faulty(seed: u64) -> (Arc<InMemoryStore>, FaultyStore) {
    let memory = Arc::new(InMemoryStore::new());
    (memory.clone(), FaultyStore::new(memory, seed))
}

#[tokio::test]
async fn the_same_seed_gives_the_same_faults() {
    let run = async |seed| {
        let (_, store) = faulty(seed);
        store.inject_at_rate(StoreOperation::Put, 0.3, StoreFault::Retryable);
        store.inject_at_rate(StoreOperation::Put, 0.3, StoreFault::LostResponse);
        let mut results = Vec::new();
        for number in 0..64 {
            results.push(store.put_if_absent(&key(number), Bytes::new().into()).await);
        }
        results
    };
    let first = run(1).await;
    assert_eq!(first, run(1).await);
    assert_ne!(first, run(2).await);
    assert!(first.iter().any(Result::is_ok));
    assert!(first.iter().any(|result| matches!(result, Err(StorageError::Retryable { .. }))));
    assert!(first.iter().any(|result| matches!(result, Err(StorageError::OutcomeUnknown { .. }))));
}

#[tokio::test]
async fn incomplete_listings_lack_keys() {
    let (_, store) = faulty(1);
    for number in 0..10 {
        store.put_if_absent(&key(number), Bytes::new().into()).await.unwrap();
    }
    store.inject(StoreOperation::List, StoreFault::IncompleteList);
    assert_eq!(store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects.len(), 5);
    assert_eq!(store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects.len(), 10);
}

#[tokio::test]
async fn a_gate_blocks_a_call_until_it_is_opened() {
    let (memory, store) = faulty(1);
    let gate = FaultGate::default();
    store.inject_put(StoreFault::WaitAt(gate.clone()));
    let late = tokio::spawn({
        let store = store.clone();
        async move { store.put_if_absent(&key(1), Bytes::new().into()).await }
    });
    gate.wait_for_call().await;
    assert!(matches!(memory.head(&key(1)).await, Err(StorageError::NotFound { .. })));
    gate.open();
    late.await.unwrap().unwrap();
    memory.head(&key(1)).await.unwrap();
}

#[tokio::test]
async fn clearing_removes_all_faults() {
    let (_, store) = faulty(1);
    store.inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Refused);
    store.inject_put(StoreFault::Hang);
    store.clear_faults();
    store.put_if_absent(&key(1), Bytes::new().into()).await.unwrap();
    assert_eq!(store.call_count(StoreOperation::Put), 1);
}

#[test]
fn latency_has_the_configured_quantiles() {
    let latency = Latency { p50: Duration::from_millis(30), p99: Duration::from_millis(200) };
    let mut rng = StdRng::seed_from_u64(1);
    let mut samples: Vec<Duration> = (0..10_000).map(|_| latency.sample(&mut rng)).collect();
    samples.sort_unstable();
    let near = |sample: Duration, millis: f64| (sample.as_secs_f64() * 1000.0 / millis - 1.0).abs() < 0.15;
    assert!(near(samples[5000], 30.0), "{:?}", samples[5000]);
    assert!(near(samples[9900], 200.0), "{:?}", samples[9900]);
}
