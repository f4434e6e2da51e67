//! A source or a copy is restored from its bucket.

use milepost_admin::restore::RestoreOptions;
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::RootEntry;
use milepost_types::LeaderEpoch;
use serde_json::json;

use super::harness::*;
use super::races::start_copy;
use super::two_clusters::start_regions;
use crate::restore::harness::{Broker, accept_loss};
use crate::support::transactional_client::TransactionalClient;
use crate::support::{TEST_TIMEOUT, TOPIC, TestClient, wait_for_metadata};

/// Returns a time to which the broker can be restored.
async fn restore_point(broker: &Broker) -> i64 {
    broker.archive().await;
    now_ms()
}

async fn restore_to(broker: Broker, time: i64) -> Broker {
    broker.archive().await;
    let bucket = broker.crash().await;
    bucket.run(RestoreOptions { to: Some(time), ..accept_loss() }).await.unwrap();
    bucket.start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_the_source_that_moves_copied_records_fails_the_topic() {
    let (mut a, mut b) = start_regions().await;
    a.archive().await;
    let _segments = a.bucket.hold_segments();
    a.write("c").await;
    b.client.wait_for_end(3).await;
    let mut a = a.crash().await.restore().await;
    assert_eq!(a.read(0).await, "a0 b1 c3");
    write_source_file(b.bucket.dir.path(), "old", a.server.address());
    b.client.wait_for_failure(TOPIC, "lacks the copy's batch at offset 2").await;
    assert_eq!(b.read(0).await, "a0 b1 c2");
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_the_source_whose_gap_covers_the_end_of_the_copy_fails_the_topic() {
    let (mut a, mut b) = start_regions().await;
    let before = restore_point(&a).await;
    a.write("c").await;
    b.client.wait_for_end(3).await;
    b.client.pause_mirror(true).await;
    // A fetch may be in progress.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    a.write("d").await;
    let a = restore_to(a, before).await;
    write_source_file(b.bucket.dir.path(), "old", a.server.address());
    b.client.pause_mirror(false).await;
    b.client.wait_for_failure(TOPIC, "lacks the copy's batch").await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_the_source_whose_gap_ends_with_the_copy_fails_the_topic() {
    let (mut a, mut b) = start_regions().await;
    let before = restore_point(&a).await;
    a.write("c").await;
    b.client.wait_for_end(3).await;
    let a = restore_to(a, before).await;
    write_source_file(b.bucket.dir.path(), "old", a.server.address());
    b.client.wait_for_failure(TOPIC, "lacks the copy's batch").await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_topic_with_a_gap_in_place_of_records_fails() {
    let (mut a, mut b) = start_regions().await;
    let before = restore_point(&a).await;
    a.write("c").await;
    b.client.wait_for_end(3).await;
    b.client.promote(TOPIC, true).await;
    let mut a = restore_to(a, before).await;
    a.client.demote(TOPIC).await;
    a.client.create_mirror("old").await;
    a.client.wait_for_failure(TOPIC, "has diverged").await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_to_a_time_before_the_promotion_reuse_no_offset() {
    let (_source, mut target) = start_copy().await;
    let before = restore_point(&target).await;
    target.client.promote(TOPIC, false).await;
    target.write("cd").await;
    for _ in 0..2 {
        target = restore_to(target, before).await;
        target.client.wait_for_failure(TOPIC, "before its promotion").await;
    }
    assert_eq!(target.client.promote(TOPIC, true).await["end_offsets"], json!([2]));
    target.write("e").await;
    assert_eq!(target.read(2).await, "e4");
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_a_promoted_and_purged_topic_reuses_no_offset() {
    let (_source, mut target) = start_copy().await;
    let before = restore_point(&target).await;
    target.client.promote(TOPIC, false).await;
    target.write("cd").await;
    let id = target.server.cluster().view().topic_by_name(TOPIC).unwrap().id;
    target
        .server
        .cluster()
        .propose(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(0) }, TEST_TIMEOUT)
        .await
        .unwrap();
    wait_for_metadata(&target.server, |view| view.topic(id).is_none()).await;
    let mut target = restore_to(target, before).await;
    target.client.wait_for_failure(TOPIC, "before its promotion").await;
    assert!(target.client.end_offset(0).await >= 4);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_bucket_does_not_complete_a_planned_promotion_again() {
    let (source, mut target) = start_copy().await;
    source.state().is_down = true;
    target.client.start_promotion(TOPIC, false).await;
    target.archive().await;
    let bucket = target.crash().await;
    bucket.run(RestoreOptions { offset_gap: Some(50), ..accept_loss() }).await.unwrap();
    let mut target = bucket.start().await;
    assert_eq!(target.client.end_offset(0).await, 52);
    target.client.wait_for_failure(TOPIC, "during its promotion").await;
    target.stop().await;
}

/// Each step of a promotion waits for a round of the archive. Restores end after each of these rounds: of the bucket as it
/// was then, of a copy of it, and of the final bucket to that time.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_to_the_middle_of_a_promotion_completes_it_and_reuses_no_offset() {
    let (_source, mut target) = start_copy().await;
    target.archive().await;
    let (mut segments, mut client) = (target.bucket.hold_segments(), TestClient::connect(&target.server).await);
    let mut points = Vec::new();
    let record_points = async {
        loop {
            let segment = segments.request().await;
            let copy = target.bucket.copy().await;
            copy.store.copy_put(&segment).await;
            points.push((copy, now_ms()));
            // The next round has a later time.
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            segment.release();
        }
    };
    tokio::select! {
        _ = client.promote(TOPIC, true) => {}
        _ = record_points => {}
    }
    drop((segments, client));
    assert!(points.len() >= 2, "the decision, and the writer of the shard");
    target.write("cd").await;
    target.archive().await;
    let last = target.crash().await;

    for (bucket, time) in points {
        let cases =
            [(bucket.copy().await, None, None), (bucket, None, Some(50)), (last.copy().await, Some(time), None)];
        for (bucket, to, offset_gap) in cases {
            bucket.run(RestoreOptions { to, offset_gap, ..accept_loss() }).await.unwrap();
            let mut restored = bucket.start().await;
            let promoted = restored.client.wait_for_topic(TOPIC, |topic| topic["state"] == "promoted").await;
            // A copy of the bucket may not know where the gap begins.
            assert!(
                promoted["end_offsets"] == json!([2]) || offset_gap.is_some(),
                "{promoted} after a restore to {to:?}"
            );
            let end = restored.client.end_offset(0).await;
            assert!(end >= if to.is_some() || offset_gap.is_some() { 4 } else { 2 }, "{end} after a restore to {to:?}");
            restored.write("e").await;
            assert_eq!(restored.read(2).await, format!("e{end}"));
            restored.stop().await;
        }
    }
}
