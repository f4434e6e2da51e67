//! Damaged and missing objects of the archive.

use milepost_admin::restore::RestoreOptions;
use milepost_storage::ObjectStore;

use super::harness::{Bucket, SEGMENTS, accept_loss, execute};
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_recovers_from_a_changed_bit_in_each_kind_of_object() {
    let bucket = Bucket::after_crash("a", "").await.with_flags(&["--gc-interval=1s", "--restore-window=2s"]);
    let mut broker = bucket.restore().await;
    broker.write("b").await;
    let of_topic = format!("-2/archive/state/{}/", broker.shard().id);
    for kind in
        ["/gc/", "-2/archive/sweep/", "/restored", "/founder", "-2/archive/log/", &of_topic, "-2/archive/state/0/"]
    {
        wait_until(kind, async || !bucket.keys(kind).await.is_empty()).await;
        let damaged = bucket.damage(kind).await;
        bucket.wait_until_archived().await;
        if kind.ends_with('/') {
            bucket.wait_for_deletion(&damaged[0]).await;
        }
    }
    bucket.start_with(broker.stop().await).await.stop().await;
    bucket.restore().await.expect_records_and_stop("a0 b1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_broker_stands_in_for_a_damaged_checkpoint() {
    for is_root in [false, true] {
        let bucket = Bucket::after_crash("a", "").await;
        let mut broker = bucket.restore().await;
        broker.write("b").await;
        broker.archive().await;
        let _no_repair = bucket.store.hold(milepost_storage::fault::StoreOperation::Put, "-2/archive/state/");
        bucket.damage(&format!("-2/archive/state/{}/", if is_root { 0 } else { broker.shard().id.0 })).await;
        assert_eq!(bucket.run(RestoreOptions::default()).await.unwrap().losses.len(), 1);
        let options = if is_root { accept_loss() } else { execute() };
        bucket.run(RestoreOptions { force: true, ..options }).await.unwrap();
        bucket.start_with(broker.stop().await).await.expect_records_and_stop("a0 b1").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earlier_restore_points_survive_the_loss_of_the_newest_segment() {
    let bucket = Bucket::new();
    let mut broker = bucket.create("a").await;
    let earlier = bucket.verify().await;
    broker.write("b").await;
    broker.archive().await;
    let config = broker.stop().await;
    let mut later = bucket.keys(SEGMENTS).await;
    later.retain(|key| key.as_str().rsplit('/').next().unwrap() > earlier.segment.as_str());
    bucket.store.delete(&later).await.unwrap();
    let broker = bucket.start_with(config).await;
    broker.archive().await;
    bucket.wait_until_archived().await;
    assert_eq!(bucket.verify().await.oldest_time_ms, earlier.oldest_time_ms);
    broker.stop().await;
    bucket.run(RestoreOptions { to: Some(earlier.time_ms), ..execute() }).await.unwrap();
    bucket.start().await.expect_records_and_stop("a0").await;
}
