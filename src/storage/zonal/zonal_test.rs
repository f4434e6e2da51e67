use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_types::ByteRange;
use tokio::time::{Instant, timeout};

use crate::fault::{FaultGate, StoreFault, StoreOperation};
use crate::zonal::LATE_COPIES_MAX;
use crate::zonal::testing::{deadline, key, keys, test_zones};
use crate::{CopyState, KeyPrefix, ListStart, ObjectStore, StorageError, copy_states, put_idempotent};

#[tokio::test]
async fn a_majority_suffices_and_the_third_copy_is_written_later() {
    let zones = test_zones();
    let gate = FaultGate::default();
    zones.buckets[2].inject_put(StoreFault::WaitAt(gate.clone()));
    zones.put(&key("a"), b"bytes").await.unwrap();
    assert_eq!(zones.zonal.get(&key("a")).await.unwrap(), "bytes");
    gate.wait_for_call().await;
    assert!(!zones.has_object(2, &key("a")).await);
    gate.open();
    zones.wait_until_stored(2, &key("a")).await;
    assert_eq!(zones.zonal.metrics().late_copies.get(), 1);
    assert_eq!(zones.zonal.inner.missing.keys_of_bucket(2), []);
}

#[tokio::test]
async fn any_single_bucket_may_be_unavailable() {
    for unavailable in 0..3 {
        for fault in [StoreFault::Hang, StoreFault::Unknown, StoreFault::Retryable, StoreFault::Refused] {
            let zones = test_zones();
            zones.put(&key("before"), b"1").await.unwrap();
            zones.wait_until_stored(unavailable, &key("before")).await;
            zones.inject_fault(unavailable, &fault);
            zones.put(&key("after"), b"22").await.unwrap();
            for (name, bytes) in [("before", "1"), ("after", "22")] {
                assert_eq!(zones.zonal.get(&key(name)).await.unwrap(), bytes, "{fault:?} of {unavailable}");
                assert_eq!(zones.zonal.head(&key(name)).await.unwrap().len, bytes.len() as u64);
                assert_eq!(zones.zonal.get_range(&key(name), ByteRange::new(0, 1)).await.unwrap(), bytes[..1]);
            }
            assert_eq!(keys(&zones.zonal).await, [key("after"), key("before")]);
            zones.zonal.now().await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_emptied_bucket_loses_no_object() {
    for emptied in 0..3 {
        let zones = test_zones();
        zones.put(&key("a"), b"bytes").await.unwrap();
        zones.wait_until_stored(emptied, &key("a")).await;
        zones.clear_bucket(emptied).await;
        assert_eq!(zones.zonal.get(&key("a")).await.unwrap(), "bytes");
        assert_eq!(keys(&zones.zonal).await, [key("a")]);
        // A reader records the missing copy if the bucket is that of its zone.
        let recorded = if emptied == 0 { vec![key("a")] } else { vec![] };
        assert_eq!(zones.zonal.inner.missing.keys_of_bucket(emptied), recorded);
    }
}

#[tokio::test]
async fn no_write_is_acknowledged_without_a_majority() {
    let zones = test_zones();
    zones.inject_fault(0, &StoreFault::Hang);
    zones.inject_fault(2, &StoreFault::Retryable);
    let soon = Instant::now() + Duration::from_millis(50);
    let error = put_idempotent(&zones.zonal, &key("a"), Bytes::from_static(b"bytes"), soon).await.unwrap_err();
    assert!(matches!(error, StorageError::OutcomeUnknown { .. }), "{error}");
    // The outcome is unknown, so the same writer may retry.
    zones.buckets.iter().for_each(|bucket| bucket.clear_faults());
    put_idempotent(&zones.zonal, &key("a"), Bytes::from_static(b"bytes"), deadline()).await.unwrap();
    for bucket in 0..3 {
        zones.wait_until_stored(bucket, &key("a")).await;
    }
}

#[tokio::test]
async fn a_refusal_is_returned_only_if_it_prevents_a_majority() {
    let zones = test_zones();
    zones.buckets[1].inject_put(StoreFault::Refused);
    zones.put(&key("a"), b"bytes").await.unwrap();
    while zones.zonal.inner.missing.keys_of_bucket(1).is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(zones.zonal.inner.missing.keys_of_bucket(1), [key("a")]);
    zones.buckets[0].inject_put(StoreFault::Refused);
    zones.buckets[1].inject_put(StoreFault::Refused);
    assert!(matches!(zones.put(&key("b"), b"bytes").await, Err(StorageError::Refused { .. })));
}

#[tokio::test]
async fn lost_responses_are_recognised_in_every_bucket() {
    let zones = test_zones();
    zones.buckets.iter().for_each(|bucket| bucket.inject_put(StoreFault::LostResponse));
    zones.put(&key("a"), b"bytes").await.unwrap();
    for bucket in 0..3 {
        zones.wait_until_stored(bucket, &key("a")).await;
    }
    assert!(zones.zonal.has_content(&key("a"), &Bytes::from_static(b"bytes").into()).await.unwrap());
}

#[tokio::test]
async fn a_key_with_other_bytes_is_never_a_success() {
    let zones = test_zones();
    zones.put(&key("a"), b"first").await.unwrap();
    zones.wait_until_stored(2, &key("a")).await;
    let other = zones.put(&key("a"), b"second").await;
    assert_eq!(other, Err(StorageError::AlreadyExists { key: key("a") }));
    // One copy is not enough if the two others hold the bytes of another writer.
    zones.clear_bucket(0).await;
    let other = put_idempotent(&zones.zonal, &key("a"), Bytes::from_static(b"second"), deadline()).await;
    assert_eq!(other, Err(StorageError::AlreadyExists { key: key("a") }));
    assert!(!zones.zonal.has_content(&key("a"), &Bytes::from_static(b"second").into()).await.unwrap());
    assert!(zones.zonal.has_content(&key("a"), &Bytes::from_static(b"first").into()).await.unwrap());
    assert_eq!(copy_states(&zones.router(), &key("a")).await["az2"], CopyState::Different);
}

#[tokio::test(flavor = "multi_thread")]
async fn at_most_one_of_many_writers_succeeds() {
    for round in 0..20 {
        let zones = Arc::new(test_zones());
        let contested = key(&format!("race/{round}"));
        let writers = (0..16u8).map(|writer| {
            let zones = zones.clone();
            let contested = contested.clone();
            tokio::spawn(
                async move { zones.zonal.put_if_absent(&contested, Bytes::from(vec![writer; 10]).into()).await },
            )
        });
        let results = join_all(writers).await;
        assert!(results.into_iter().filter(|result| matches!(result, Ok(Ok(())))).count() <= 1);
    }
}

#[tokio::test]
async fn not_found_needs_a_response_from_every_bucket() {
    let zones = test_zones();
    let not_found = Err(StorageError::NotFound { key: key("a") });
    assert_eq!(zones.zonal.get(&key("a")).await, not_found);
    zones.inject_fault(2, &StoreFault::Unknown);
    let error = zones.zonal.get(&key("a")).await.unwrap_err();
    assert!(matches!(error, StorageError::Retryable { .. }), "{error}");
    zones.buckets[2].clear_faults();
    assert_eq!(zones.zonal.get(&key("a")).await, not_found);
}

#[tokio::test]
async fn only_the_bucket_of_the_local_zone_is_read() {
    let zones = test_zones();
    zones.put(&key("a"), b"bytes").await.unwrap();
    zones.wait_until_stored(0, &key("a")).await;
    for _ in 0..5 {
        zones.zonal.get(&key("a")).await.unwrap();
    }
    let gets: Vec<u64> = zones.buckets.iter().map(|bucket| bucket.call_count(StoreOperation::Get)).collect();
    assert_eq!(gets, [5, 0, 0]);
    assert_eq!(zones.zonal.metrics().other_zone_reads.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_long_range_has_time_for_its_bytes_and_is_then_read_from_one_more_bucket() {
    let zones = test_zones();
    zones.put(&key("a"), b"bytes").await.unwrap();
    let read_100_times = async |p50, p99| {
        let latency = crate::fault::Latency { p50: Duration::from_millis(p50), p99: Duration::from_millis(p99) };
        zones.buckets.iter().for_each(|bucket| bucket.set_latency(StoreOperation::Get, latency));
        for _ in 0..100 {
            zones.zonal.get_range(&key("a"), ByteRange::new(0, 8_000_000)).await.unwrap();
        }
        [0, 1, 2].map(|bucket| zones.buckets[bucket].call_count(StoreOperation::Get))
    };
    // 50 MB/s, and half of that for one request in a hundred.
    assert_eq!(read_100_times(160, 320).await, [100, 0, 0]);
    assert_eq!(read_100_times(600, 600).await, [200, 100, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_bucket_is_bypassed_and_then_read_last() {
    let zones = test_zones();
    zones.put(&key("a"), b"bytes").await.unwrap();
    zones.wait_until_stored(1, &key("a")).await;
    zones.inject_fault(0, &StoreFault::Hang);
    for _ in 0..5 {
        assert_eq!(zones.zonal.get(&key("a")).await.unwrap(), "bytes");
    }
    // Read until it counted as unavailable, then once per interval.
    assert!(zones.buckets[0].call_count(StoreOperation::Get) <= 4);
    assert_eq!(zones.zonal.metrics().other_zone_reads.get(), 5);
}

#[tokio::test]
async fn late_copies_are_limited_and_the_others_are_recorded_as_missing() {
    let zones = test_zones();
    zones.buckets[1].inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Hang);
    let key = |number: usize| key(&format!("k/{number}"));
    for number in 0..LATE_COPIES_MAX + 2 {
        zones.put(&key(number), b"bytes").await.unwrap();
    }
    let recorded = zones.zonal.inner.missing.keys_of_bucket(1);
    assert_eq!(recorded, [key(LATE_COPIES_MAX), key(LATE_COPIES_MAX + 1)]);
}

#[tokio::test]
async fn dropping_a_write_aborts_it_in_every_bucket() {
    let zones = test_zones();
    let gate = FaultGate::default();
    for bucket in &zones.buckets {
        bucket.inject_put(StoreFault::WaitAt(gate.clone()));
    }
    let put = timeout(Duration::from_millis(20), zones.put(&key("a"), b"bytes")).await;
    assert!(put.is_err());
    (0..3).for_each(|_| gate.open());
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    for bucket in 0..3 {
        assert!(!zones.has_object(bucket, &key("a")).await);
    }
}

#[tokio::test]
async fn a_listing_contains_every_acknowledged_object() {
    let zones = test_zones();
    zones.buckets[0].inject_put(StoreFault::Refused);
    zones.put(&key("b"), b"bytes").await.unwrap();
    zones.put(&key("a"), b"bytes").await.unwrap();
    zones.wait_until_stored(2, &key("a")).await;
    zones.inject_fault(2, &StoreFault::Retryable);
    assert_eq!(keys(&zones.zonal).await, [key("a"), key("b")]);
    // With two unavailable buckets the listing could be incomplete.
    zones.inject_fault(1, &StoreFault::Retryable);
    assert!(zones.zonal.list(&KeyPrefix::all(), ListStart::Beginning).await.is_err());
}

#[tokio::test]
async fn a_delete_succeeds_only_if_every_bucket_has_deleted_the_object() {
    let zones = test_zones();
    zones.put(&key("a"), b"bytes").await.unwrap();
    zones.wait_until_stored(2, &key("a")).await;
    zones.buckets[1].inject(StoreOperation::Delete, StoreFault::Retryable);
    assert!(zones.zonal.delete(&[key("a")]).await.is_err());
    zones.zonal.delete(&[key("a")]).await.unwrap();
    assert_eq!(keys(&zones.zonal).await, []);
}
