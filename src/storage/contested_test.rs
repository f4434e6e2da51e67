use super::*;
use crate::fault::StoreFault;
use crate::zonal::testing::{key, test_zones};

#[tokio::test(start_paused = true)]
async fn the_first_decision_stays_whichever_bucket_is_down() {
    for (before, after) in (0..9).map(|case| (case / 3, case % 3)) {
        let zones = test_zones();
        let (store, key) = (zones.router(), key("decision"));
        zones.inject_fault(before, &StoreFault::Hang);
        assert_eq!(exists(&store, &key).await, Ok(false));
        assert_eq!(decide(&store, &key, "first".into()).await.unwrap(), "first");
        zones.buckets[before].clear_faults();
        zones.inject_fault(after, &StoreFault::Retryable);
        assert_eq!(exists(&store, &key).await, Ok(true));
        assert_eq!(decide(&store, &key, "second".into()).await.unwrap(), "first");
        zones.buckets[after].clear_faults();
        assert_eq!(decided(&store, &key).await, Ok(Some(Bytes::from("first"))), "{before}, {after}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_minority_decides_nothing_and_a_reader_completes_its_write() {
    let zones = test_zones();
    let (store, key) = (zones.router(), key("decision"));
    (1..3).for_each(|bucket| zones.inject_fault(bucket, &StoreFault::Retryable));
    assert!(exists(&store, &key).await.is_err());
    assert!(decide(&store, &key, "first".into()).await.is_err());
    zones.buckets[0].put_if_absent(&key, Bytes::from("first").into()).await.unwrap();
    zones.buckets[1].clear_faults();
    assert_eq!(decided(&store, &key).await, Ok(Some(Bytes::from("first"))));
    assert!(zones.has_object(1, &key).await);
}
