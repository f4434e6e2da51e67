//! Starts from disk snapshots, and the restores after them.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use milepost::broker::BrokerServer;
use milepost_admin::restore::RestoreOptions;
use milepost_base::config::Config;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};

use super::elections::three_brokers;
use super::harness::{Broker, Bucket, SEGMENTS, accept_loss, execute, topic};
use crate::support::TestClient;

/// The configuration of a broker on a copy of this data directory.
fn snapshot(config: &Config) -> Config {
    let data_dir = config.data_dir.with_extension("old");
    assert!(Command::new("cp").arg("-rT").args([&config.data_dir, &data_dir]).status().unwrap().success());
    Config { data_dir, ..config.clone() }
}

/// Slow listings leave an archiver the time to write.
async fn expect_refused_starts(bucket: &Bucket, old: &Config) {
    let before = bucket.keys("-1/").await;
    let slow = Arc::new(FaultyStore::new(bucket.store.clone(), 1));
    let gate = FaultGate::default();
    slow.inject_at_rate(StoreOperation::List, 1.0, StoreFault::WaitAt(gate.clone()));
    tokio::spawn(async move {
        loop {
            gate.wait_for_call().await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            gate.open();
        }
    });
    for _ in 0..2 {
        let refusal = BrokerServer::start_with_store(slow.clone(), old.clone()).await.err().expect("a refusal");
        assert_eq!(bucket.keys("-1/").await, before);
        assert!(refusal.to_string().contains("milepost restore"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_start_writes_nothing_to_the_bucket() {
    let bucket = Bucket::new();
    let current = bucket.create("a").await.stop().await;
    let old = snapshot(&current);
    let mut broker = bucket.start_with(current).await;
    broker.write("b").await;
    broker.archive().await;
    broker.stop().await;
    expect_refused_starts(&bucket, &old).await;
    bucket.restore().await.expect_records_and_stop("a0 b1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_with_the_newest_claim_is_refused_if_the_archive_is_ahead() {
    for later in [&["b"][..], &["b", ""]] {
        let mut broker = Bucket::new().create("a").await;
        // The first cycle of garbage collection claims the bucket.
        crate::support::wait_until("the claims", async || broker.bucket.keys("/owner/").await.len() > 1).await;
        let old = snapshot(&broker.config);
        for keys in later {
            broker.write(keys).await;
            if keys.is_empty() {
                broker.set_topic_config("retention.bytes", "-1").await;
            }
            broker.archive().await;
        }
        let current = broker.config.clone();
        let bucket = broker.crash().await;
        expect_refused_starts(&bucket, &old).await;
        bucket.copy().await.start_with(current).await.expect_records_and_stop("a0 b1").await;
        bucket.restore().await.expect_records_and_stop("a0 b1").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_shard_that_was_rolled_back_gets_no_leader() {
    let bucket = Bucket::new();
    // The first broker has the only replica of the topic.
    let mut brokers = three_brokers(&bucket, Duration::from_millis(200)).await;
    brokers[0].write("a").await;
    let old = snapshot(&brokers[0].config);
    brokers[0].write("bc").await;
    bucket.wait_until_archived().await;
    let shard = brokers[0].shard().id;
    let mut configs = join_all(brokers.into_iter().map(Broker::stop)).await;
    configs[0] = old;
    let start = async |config| BrokerServer::start_with_store(bucket.store.clone(), config).await.unwrap();
    let mut servers = join_all(configs.drain(1..).map(&start)).await;
    let rolled_back = start(configs.remove(0)).await;
    assert!(!rolled_back.shards().get(shard).unwrap().group.leadership().borrow().is_ready);
    assert_ne!(topic().list_offsets(&mut TestClient::connect(&rolled_back).await, -1).await.error_code, 0);
    bucket.run(RestoreOptions { force: true, ..execute() }).await.unwrap();
    servers.push(rolled_back);
    join_all(servers.into_iter().map(BrokerServer::shut_down)).await;
    bucket.start().await.expect_records_and_stop("a0 b1 c2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_branches_an_operator_or_the_owner_of_the_bucket_chooses_one() {
    let bucket = Bucket::new();
    let current = bucket.create("a").await.stop().await;
    let (old, other) = (snapshot(&current), bucket.copy().await);
    let mut broker = bucket.start_with(current).await;
    for key in ["b", "c", "d"] {
        broker.write(key).await;
        broker.archive().await;
    }
    let current = broker.stop().await;
    // The old state reaches a higher term, and higher numbers.
    for _ in 0..3 {
        other.start_with(old.clone()).await.stop().await;
    }
    let copy = other.start_with(old).await;
    for round in 0..30 {
        copy.set_broker_config("log.retention.bytes", &format!("{}", 1_000_000 + round)).await;
    }
    copy.stop().await;
    let (right, wrong) = (bucket.verify().await.segment, other.verify().await.segment);
    other.copy_to(&*bucket.store, "/archive/").await;
    for tip in [&right, &wrong] {
        bucket.expect_refusal(accept_loss(), tip).await;
    }
    let report = bucket.shell().await.ok(&format!("restore --verify --branch {right}")).await;
    assert!(report.contains(&right) && report.contains("4 referenced"), "{report}");

    let broker = bucket.start_with(Config { gc_interval: Duration::from_secs(1), ..current }).await;
    let foreign = other.keys(&format!("{SEGMENTS}4-")).await;
    bucket.wait_for_deletion(&foreign[0]).await;
    assert_eq!(bucket.keys(&format!("{SEGMENTS}{wrong}")).await, [], "the tip is deleted first");
    bucket.wait_until_archived().await;
    broker.stop().await;
    bucket.restore().await.expect_records_and_stop("a0 b1 c2 d3").await;
}
