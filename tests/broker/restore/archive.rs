//! Rounds, checkpoints and garbage collection.

use std::time::Duration;

use milepost_admin::restore::RestoreOptions;
use milepost_base::config::RaftLogConfig;
use milepost_cluster::metadata::{Configs, IMPAIRED, RootEntry};
use milepost_storage::ObjectStore;
use milepost_storage::fault::StoreOperation::{Delete, Get};

use super::harness::{ARCHIVE_ENABLE, Bucket, CHECKPOINTS, SEGMENTS, WRITE_AHEAD, execute};
use crate::support::{FAST, TEST_TIMEOUT, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_rounds_write_nothing() {
    let bucket = Bucket::new();
    let broker = bucket.create("a").await;
    // Background tasks add a few entries after the start.
    wait_until("ten rounds without a PUT", async || {
        let before = bucket.keys("/archive/").await;
        for _ in 0..10 {
            broker.archive().await;
        }
        bucket.keys("/archive/").await == before
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_entries_cause_a_checkpoint() {
    let bucket = Bucket::new();
    let mut config = bucket.create("").await.stop().await;
    config.raft_log = Some(RaftLogConfig { snapshot_entries: 20_000, kept_entries: 5, caught_up_entries: 5 });
    config.archive_interval = Duration::from_millis(10);
    let mut broker = bucket.start_with(config).await;
    let (segments, shard) = (bucket.hold_segments(), broker.shard());
    let archived = shard.group.applied().borrow().index;
    broker.write("abcdefghij").await;
    shard.group.snapshot_now().await.unwrap();
    wait_until("the purge", async || shard.group.applied_entries(archived, archived + 1, 1).is_none()).await;
    let checkpoints = format!("{CHECKPOINTS}{}/", shard.id);
    assert_eq!(bucket.keys(&checkpoints).await, []);
    drop(segments);
    bucket.wait_until_archived().await;
    assert!(!bucket.keys(&checkpoints).await.is_empty());

    broker.write("k").await;
    bucket.wait_until_archived().await;
    let records = broker.read(0).await;
    broker.crash().await.restore().await.expect_records_and_stop(&records).await;
}

/// It raises leader epochs. Without it, a restore would apply the later entries to another state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_impairment_causes_a_checkpoint_of_the_root_shard() {
    let bucket = Bucket::new();
    let broker = bucket.create("a").await;
    broker.archive().await;
    let checkpoints = async || bucket.keys(&format!("{CHECKPOINTS}0/")).await;
    let earlier = checkpoints().await;
    let after = Configs::from([("milepost.impaired.7.1".to_owned(), "store its PUT requests fail".to_owned())]);
    let impair = RootEntry::AlterConfigs { resource: IMPAIRED, before: Configs::new(), after };
    broker.server.cluster().propose(impair, TEST_TIMEOUT).await.unwrap();
    broker.archive().await;
    assert!(checkpoints().await.iter().any(|key| !earlier.contains(key)));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_archive_objects_are_pruned_and_missing_ones_are_replaced() {
    let bucket = Bucket::new().with_flags(&["--gc-interval=1s"]);
    let broker = bucket.create("ab").await;
    let old = [bucket.keys(SEGMENTS).await, bucket.keys(&format!("{CHECKPOINTS}0/")).await].concat();
    broker.set_broker_config("log.retention.ms", "-1").await;
    for key in &old {
        bucket.wait_for_deletion(key).await;
    }
    bucket.verify().await;
    bucket.store.delete(&bucket.keys(CHECKPOINTS).await).await.unwrap();
    bucket.wait_until_archived().await;
    broker.stop().await;
    bucket.restore().await.expect_records_and_stop("a0 b1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_was_switched_off_is_restorable_only_when_it_is_on_again() {
    let bucket = Bucket::new();
    let mut broker = bucket.create("a").await;
    broker.set_broker_config(ARCHIVE_ENABLE, "false").await;
    let segments = bucket.keys(SEGMENTS).await;
    broker.write("b").await;
    broker.archive().await;
    assert_eq!(bucket.keys(SEGMENTS).await, segments);
    bucket.copy().await.expect_refusal(execute(), "switched off").await;
    broker.set_broker_config(ARCHIVE_ENABLE, "true").await;
    bucket.wait_until_archived().await;
    broker.crash().await.restore().await.expect_records_and_stop("a0 b1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_stays_for_the_restore_window() {
    let bucket = Bucket::new().with_flags(&[FAST, &["--restore-window=1h"]].concat());
    let broker = bucket.create("a").await;
    let first = bucket.verify().await;
    broker.wait_for_compaction().await;
    let cycles = bucket.keys("/archive/gc/").await.len();
    wait_until("four cycles", async || bucket.keys("/archive/gc/").await.len() >= cycles + 4).await;
    assert_eq!(bucket.verify().await.oldest_time_ms, first.oldest_time_ms);
    let (garbage, cycles) = (bucket.keys(WRITE_AHEAD).await, bucket.keys("/archive/gc/").await);
    assert!(!garbage.is_empty());

    // The next controller has only the stored cycles.
    let config = broker.stop().await;
    bucket.store.objects.advance_clock(Duration::from_secs(3601));
    let broker = bucket.start_with(config).await;
    bucket.wait_for_deletion(&garbage[0]).await;
    bucket.wait_for_deletion(&cycles[0]).await;
    assert!(bucket.verify().await.oldest_time_ms > first.time_ms);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_stay_until_the_replacement_of_their_pointers_is_archived() {
    let bucket = Bucket::new();
    let mut config = bucket.create("a").await.stop().await;
    let (mut segments, objects) = (bucket.hold_segments(), bucket.keys(WRITE_AHEAD).await);
    (config.compaction_delay_max, config.gc_interval) = (Duration::from_secs(1), Duration::from_secs(1));
    config.restore_window = config.gc_interval;
    let broker = bucket.start_with(config).await;
    broker.wait_for_compaction().await;
    broker.request_round().await;
    // With their pauses, these failed rounds take longer than two cycles.
    for _ in 0..12 {
        drop(segments.request().await);
    }
    assert_eq!(bucket.keys(WRITE_AHEAD).await, objects);
    drop(segments);
    bucket.wait_for_deletion(&objects[0]).await;
    bucket.verify().await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_that_arrives_after_the_restore_removes_nothing_that_it_needs() {
    let bucket = Bucket::new().with_flags(FAST);
    let mut deletes = bucket.store.hold(Delete, WRITE_AHEAD);
    let broker = bucket.create("a").await;
    let late = deletes.request().await;
    let bucket = broker.crash().await.with_flags(&[]);
    let to = Some(bucket.verify().await.oldest_time_ms);
    bucket.run(RestoreOptions { to, ..execute() }).await.unwrap();
    bucket.store.delete(&[late.key]).await.unwrap();
    bucket.start().await.expect_records_and_stop("a0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verification_begins_again_if_the_collector_deletes_its_checkpoint() {
    let bucket = Bucket::new().with_flags(&["--gc-interval=1s"]);
    let broker = bucket.create("a").await;
    let mut reads = bucket.store.hold(Get, CHECKPOINTS);
    let collect = async {
        let read = reads.request().await;
        drop(reads);
        broker.set_broker_config("log.retention.ms", "-1").await;
        bucket.wait_for_deletion(&read.key).await;
        read.release();
    };
    let (report, ()) = tokio::join!(bucket.verify(), collect);
    assert_eq!((report.topics, report.objects_referenced), (1, 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_controller_continues_garbage_collection_within_the_window_of_the_cluster() {
    let bucket = Bucket::new().with_flags(&["--compaction-delay-max=1s"]);
    let mut broker = bucket.create("a").await;
    broker.wait_for_compaction().await;
    broker.set_broker_config("milepost.restore.window.ms", "9000000").await;
    let mut stored = Vec::new();
    // Each controller runs one cycle. That of hour 1 finds the garbage, and is old enough at hour 4.
    for hour in 0..=4 {
        wait_until("a cycle", async || matches!(&bucket.keys("/sweep/").await[..], [key] if !stored.contains(key)))
            .await;
        stored = bucket.keys("/sweep/").await;
        assert!(hour == 3 || bucket.keys(WRITE_AHEAD).await.is_empty() == (hour == 4), "hour {hour}");
        let config = broker.stop().await;
        bucket.store.objects.advance_clock(Duration::from_secs(3601));
        broker = bucket.start_with(config).await;
    }
    broker.expect_records_and_stop("a0").await;
}
