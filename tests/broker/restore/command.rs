//! Restores that are refused, interrupted or repeated.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use milepost_admin::restore::{self, RestoreError, RestoreOptions};
use milepost_storage::fault::StoreOperation::{Get, Head, List, Put};
use milepost_storage::fault::{FaultyStore, StoreFault};
use milepost_storage::{ObjectKey, ObjectStore};
use milepost_wire::batch::HEADER_BYTES;
use tokio::time::timeout;

use super::harness::{Bucket, CHECKPOINTS, SEGMENTS, WRITE_AHEAD, accept_loss, execute};
use crate::support::{TEST_TIMEOUT, wait_until};

async fn with_changed_byte(bucket: &Bucket, key: &ObjectKey, position: usize) -> Bucket {
    let copy = bucket.copy().await;
    let mut bytes = copy.store.get(key).await.unwrap().to_vec();
    bytes[position] ^= 1;
    copy.store.delete(std::slice::from_ref(key)).await.unwrap();
    copy.store.put_if_absent(key, Bytes::from(bytes).into()).await.unwrap();
    copy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_bucket_or_time_is_refused() {
    Bucket::new().expect_refusal(execute(), "contains no cluster").await;
    let bucket = Bucket::new().create("a").await.crash().await;
    let other = bucket.with_flags(&["--cluster-id=MkU3OEVBNTcwNTJENDM2Qk"]);
    other.expect_refusal(execute(), "belongs to cluster").await;
    let mut at_other_url = bucket.clone();
    at_other_url.dir = Bucket::new().dir;
    at_other_url.expect_refusal(execute(), "a copy of").await;
    bucket.expect_refusal(RestoreOptions { to: Some(1), ..execute() }, "before the oldest restore point").await;
    bucket.expect_refusal(RestoreOptions { to: Some(i64::MAX), ..execute() }, "in the future").await;
    bucket.store.delete(&bucket.keys(SEGMENTS).await).await.unwrap();
    bucket.expect_refusal(accept_loss(), "has no log archive").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_archive_is_refused_with_the_key_of_the_object() {
    let bucket = Bucket::new().create("a").await.crash().await;
    let mut segments = bucket.keys(SEGMENTS).await;
    let (newest, previous) = (segments.pop().unwrap(), segments.pop().unwrap());
    for key in [&newest, &previous, &bucket.keys(CHECKPOINTS).await.pop().unwrap()] {
        with_changed_byte(&bucket, key, 5).await.expect_refusal(execute(), key.as_str()).await;
    }
    let report = with_changed_byte(&bucket, &newest, 5).await.run(accept_loss()).await.unwrap();
    assert!(previous.as_str().ends_with(&report.segment) && report.restored_as == Some(2), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deep_verification_finds_a_changed_byte_and_any_finds_a_missing_object() {
    let bucket = Bucket::new().create("a").await.crash().await;
    let objects = bucket.keys(WRITE_AHEAD).await;
    let deep = RestoreOptions { deep: true, ..execute() };
    let damaged = with_changed_byte(&bucket, &objects[0], HEADER_BYTES + 8).await;
    damaged.verify().await;
    damaged.expect_refusal(deep.clone(), objects[0].as_str()).await;
    damaged.store.delete(&objects).await.unwrap();
    damaged.expect_refusal(execute(), objects[0].as_str()).await;
    bucket.run(deep).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_is_fenced_only_with_force_and_its_records_keep_their_offsets() {
    let bucket = Bucket::new();
    let mut broker = bucket.create("a").await;
    bucket.copy().await.expect_refusal(execute(), "the cluster still runs").await;
    let _segments = bucket.store.hold(Put, "-1/archive/log/");
    broker.write("b").await;
    let report = bucket.run(RestoreOptions { force: true, ..execute() }).await.unwrap();
    assert_eq!((report.shards_from_brokers, report.tail_records), (1, 0));
    assert!(timeout(TEST_TIMEOUT, broker.server.failed()).await.unwrap().contains("was restored"));
    // The default store is in the data directory, so nobody may have to empty that.
    let outdated = broker.stop().await;
    bucket.start_with(outdated.clone()).await.expect_records_and_stop("a0 b1").await;
    assert!(outdated.data_dir.join("incarnation-1/node.json").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_can_be_repeated_after_the_failure_of_any_put() {
    let lost = Bucket::after_crash("a", "b").await;
    for failing in 0.. {
        let bucket = lost.copy().await;
        let (mut gate, mut puts) = (bucket.store.hold(Put, ""), 0);
        let mut running = pin!(bucket.run(execute()));
        let result = loop {
            tokio::select! {
                result = &mut running => break result,
                put = gate.request() => if puts < failing { put.release() } else { drop(put) },
            }
            puts += 1;
        };
        drop(gate);
        let Err(error) = result else {
            assert_eq!(failing, 6, "fence, gap, two checkpoints, segment, decision");
            break;
        };
        assert_eq!(matches!(error, RestoreError::Unfinished(_)), failing > 0, "{error:?}");
        bucket.restore().await.expect_records_and_stop("a0 b2").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_concurrent_restores_takes_effect() {
    let bucket = Bucket::after_crash("a", "b").await;
    let mut decisions = bucket.store.hold(Put, "/restored");
    let second = async {
        let first = decisions.request().await;
        let release = async {
            let second = decisions.request().await;
            let key = first.key.clone();
            first.release();
            wait_until("the decision", async || bucket.store.head(&key).await.is_ok()).await;
            second.release();
        };
        tokio::join!(bucket.run(RestoreOptions { offset_gap: Some(100), ..accept_loss() }), release).0
    };
    let (first, second) = tokio::join!(bucket.run(execute()), second);
    let reports = [first, second, bucket.run(execute()).await].map(Result::unwrap);
    let outcomes = reports.map(|report| (report.restored_as, report.was_restored_before));
    assert_eq!(outcomes, [(Some(2), false), (Some(2), true), (Some(2), true)]);
    bucket.start().await.expect_records_and_stop("a0 b2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_lost_before_its_first_round_is_restored_again() {
    let bucket = Bucket::after_crash("a", "b").await;
    bucket.run(execute()).await.unwrap();
    let _segments = bucket.hold_segments();
    let mut broker = bucket.start().await;
    broker.write("c").await;
    let bucket = broker.crash().await;
    assert_eq!(bucket.run(execute()).await.unwrap().restored_as, Some(3));
    bucket.start().await.expect_records_and_stop("a0 b2 c4").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_retries_the_requests_that_a_busy_store_rejects() {
    let lost = Bucket::after_crash("a", "b").await;
    for seed in 0..4 {
        let bucket = lost.copy().await;
        let busy = Arc::new(FaultyStore::new(bucket.store.clone(), seed));
        for operation in [Put, Get, Head, List] {
            busy.inject_at_rate(operation, 0.2, StoreFault::Retryable);
        }
        let options = RestoreOptions { deep: true, ..execute() };
        let report = Box::pin(restore::run(busy, &bucket.config(), &options, &|_| {})).await.unwrap();
        assert_eq!((report.restored_as, report.tail_records), (Some(2), 1), "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_named_kinds_of_loss_are_accepted() {
    let bucket = Bucket::after_crash("a", "").await;
    bucket.store.delete(&bucket.keys(WRITE_AHEAD).await).await.unwrap();
    let shell = bucket.shell().await;
    shell.fails("restore --execute --accept-loss=journal,copy", "needs --accept-loss=damage:").await;
    assert!(shell.ok("restore --execute --force --accept-loss Damage").await.contains("delete nothing"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_to_an_earlier_time_names_what_it_drops() {
    let mut broker = Bucket::new().create("a").await;
    let to = Some(broker.bucket.verify().await.time_ms);
    broker.write("bcd").await;
    broker.client.create_topic("later", 1).await;
    let report =
        broker.crash().await.run(RestoreOptions { to, ..RestoreOptions::default() }).await.unwrap().to_string();
    assert!(report.contains("drops up to 3 records of") && report.contains("drops the topic later"), "{report}");
}
