//! Restores to a time at which the log archive was behind, or only idle.

use std::path::Path;
use std::time::Duration;

use milepost::broker::BrokerServer;
use milepost_admin::restore::{self, RestoreOptions};
use milepost_base::config::Config;
use milepost_base::runtime::now_ms;
use tokio::time::sleep;

use super::harness::{Broker, Bucket, SEGMENTS};
use crate::commands::Shell;
use crate::support::{TestCluster, TestTopic, shut_down_all, wait_until};

const INTERVAL: Duration = Duration::from_millis(250);

fn config(bucket: &Bucket) -> Config {
    let mut config = bucket.config();
    config.archive_interval = INTERVAL;
    config
}

fn shell(broker: &BrokerServer) -> Shell {
    Shell::new(Path::new("."), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())])
}

/// The archive has the record `a`.
async fn start() -> (Broker, Shell) {
    let bucket = Bucket::new();
    let mut broker = bucket.start_with(config(&bucket)).await;
    TestTopic::create(&mut broker.client, 1, &[("retention.ms", "-1")]).await;
    broker.write("a").await;
    broker.archive().await;
    let shell = shell(&broker.server);
    (broker, shell)
}

/// A time at which an archive without a fault has all changes so far.
async fn later_time() -> i64 {
    sleep(4 * INTERVAL).await;
    now_ms()
}

/// Returns the restore points that the refusal names.
async fn refused(shell: &Shell, line: &str) -> Vec<String> {
    let output = shell.run(line, b"").await;
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && text.contains("was behind"), "{line}: {text}");
    let words = text.split("restore point ").skip(1).filter_map(|rest| rest.split(' ').next());
    words.filter(|word| word.ends_with('Z')).map(str::to_owned).collect()
}

async fn verify(bucket: &Bucket, time: i64) -> Result<(), String> {
    let options = RestoreOptions { to: Some(time), ..RestoreOptions::default() };
    let verified = Box::pin(restore::run(bucket.store.clone(), &config(bucket), &options, &|_| {})).await;
    verified.map(drop).map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_in_a_stall_is_refused_and_the_printed_points_are_restored() {
    let (mut broker, shell) = start().await;
    let segments = broker.bucket.hold_segments();
    broker.write("bc").await;
    let time = later_time().await;
    let line = format!("topics restore t --to {time} --as copy --execute");
    assert_eq!(refused(&shell, &line).await.len(), 1, "there is no later point yet");
    let without_later_point = verify(&broker.bucket, time).await.unwrap_err();
    assert!(without_later_point.contains("A restore without --to"), "{without_later_point}");

    drop(segments);
    broker.archive().await;
    let [before, after] = &refused(&shell, &line).await[..] else { panic!("two points") };
    assert!(!shell.ok("topics list").await.contains("copy"));
    let of_cluster = verify(&broker.bucket, time).await.unwrap_err();
    assert!(of_cluster.contains(before) && of_cluster.contains(after), "{of_cluster}");
    for (point, name, records) in [(before, "before", 1), (after, "after", 3)] {
        shell.ok(&format!("topics restore t --to {point} --as {name} --execute")).await;
        assert_eq!(shell.ok(&format!("read {name}")).await.lines().count(), records);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stall_without_records_is_refused_too() {
    let (broker, shell) = start().await;
    shell.ok("groups reset g --topic t --to-earliest --execute").await;
    broker.archive().await;
    let segments = broker.bucket.hold_segments();
    shell.ok("groups reset g --to-latest --execute").await;
    let time = later_time().await;
    drop(segments);
    broker.archive().await;
    shell.ok("groups delete g").await;
    let points = refused(&shell, &format!("groups restore g --to {time} --execute")).await;
    assert!(verify(&broker.bucket, time).await.is_err_and(|error| error.contains("was behind")));
    for (point, offset) in [(&points[0], 0), (&points[1], 1)] {
        let report = shell.ok(&format!("groups restore g --to {point} --json")).await;
        assert!(report.contains(&format!("\"new_offset\": {offset}")), "{report}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_time_is_restored_although_the_store_refuses_segments() {
    let (mut broker, shell) = start().await;
    // The controller's work on the new topic changes the root shard.
    wait_until("an idle archive", async || {
        let before = broker.bucket.keys(SEGMENTS).await;
        sleep(12 * INTERVAL).await;
        broker.bucket.keys(SEGMENTS).await == before
    })
    .await;
    let segments = broker.bucket.hold_segments();
    let time = later_time().await;
    let line = format!("topics restore t --to {time} --as copy");
    shell.ok(&line).await;
    drop(segments);
    broker.write("b").await;
    broker.archive().await;
    verify(&broker.bucket, time).await.unwrap();
    shell.ok(&format!("{line} --execute")).await;
    assert_eq!(shell.ok("read copy").await.lines().count(), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_that_the_archive_has_not_reached_concerns_only_its_topics() {
    let cluster = TestCluster::new(2);
    let mut brokers = cluster.start_all(&[0]).await;
    let shell = shell(&brokers[0]);
    shell.ok("topics create a,b --partitions 1 --replication-factor 1").await;
    let (view, node) = (brokers[0].cluster().view(), brokers[0].cluster().node_id());
    let mut names = ["a", "b"];
    names.sort_by_key(|name| view.shard(view.topic_by_name(name).unwrap().placement[0]).unwrap().voters != [node]);
    let [reached, absent] = names;
    brokers.remove(1).shut_down().await;
    let restore = |name: &str, time: i64| format!("topics restore {name} --to {time} --as copy");
    let is_refused = async |name: &str, time: i64| !shell.run(&restore(name, time), b"").await.status.success();
    let mut time = 0;
    wait_until("a time at which only one topic is refused", async || {
        time = now_ms();
        is_refused(absent, time).await && !is_refused(reached, time).await
    })
    .await;
    // The first segments after the time lack the shard too.
    for n in 0..20 {
        shell.ok(&format!("topics alter {reached} --config max.message.bytes={}", 10_000 + n)).await;
    }
    brokers.push(cluster.start(1, &[0]).await);
    wait_until("a later point", async || refused(&shell, &restore(absent, time)).await.len() == 2).await;
    shut_down_all(brokers).await;
}
