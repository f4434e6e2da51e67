//! Several brokers in this process that join, stop and start again.

use std::process::Stdio;

use futures::FutureExt;
use futures::future::join_all;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use milepost::broker::{BrokerServer, StartError};
use milepost_cluster::metadata::{JoinError, RegistrationError, RootRejection};
use milepost_test_support::s3::{S3Server, S3ServerOptions};
use milepost_types::{BrokerEpoch, BrokerId};
use milepost_wire::protocol::ErrorCode;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::{
    TEST_TIMEOUT, TestClient, TestCluster, config, shut_down_all, start_broker_in, str_bytes, wait_for_metadata,
    wait_until,
};

async fn wait_for_root_voters(broker: &BrokerServer, count: usize) {
    // Every voter change is also an entry of the root shard.
    let mut applied = broker.cluster().root().applied();
    let matched = async {
        while broker.cluster().root().voters().len() != count || broker.cluster().root().is_joint() {
            applied.changed().await.unwrap();
        }
    };
    timeout(TEST_TIMEOUT, matched).await.expect("the root shard never had this number of voters");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_needs_only_one_seed() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(0, &[0]).await;
    let follower = cluster.start(1, &[0]).await;
    assert_eq!(follower.cluster().controller(), Some(BrokerId(0)));
    let third = cluster.start(2, &[1]).await;
    wait_for_metadata(&first, |view| view.broker(BrokerId(2)).is_some_and(|b| b.alive)).await;
    shut_down_all(vec![third, follower, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_find_each_other_by_seeds_after_all_addresses_changed() {
    let mut cluster = TestCluster::new(3);
    let brokers = cluster.start_all(&[0, 1, 2]).await;
    wait_for_root_voters(&brokers[0], 3).await;
    let epochs: Vec<BrokerEpoch> = brokers.iter().map(|broker| broker.cluster().epoch()).collect();
    shut_down_all(brokers).await;
    cluster.change_all_ports();
    let starts = (0..3).map(|broker| cluster.start(broker, &[0, 1, 2]));
    let brokers = timeout(TEST_TIMEOUT, join_all(starts)).await.expect("the brokers do not find each other");
    assert!(brokers.iter().zip(epochs).all(|(broker, before)| broker.cluster().epoch() > before));
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_directory_is_rejected() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(0, &[0]).await;
    let replaced = cluster.start(1, &[0]).await;
    let replaced_id = replaced.cluster().node_id();
    replaced.shut_down().await;
    let emptied = cluster.data_dir(2);
    let second = cluster.start_in(&emptied, 1, &[0]).await.unwrap();
    wait_for_metadata(&first, |view| view.broker(BrokerId(1)).is_some_and(|b| b.alive && b.node != replaced_id)).await;
    second.shut_down().await;
    let restarted =
        timeout(TEST_TIMEOUT, cluster.start_in(&cluster.data_dir(1), 1, &[0])).await.expect("it never returns");
    let Err(StartError::Registration(RegistrationError::Replaced { broker, node })) = restarted else {
        panic!("{:?}", restarted.err())
    };
    assert_eq!((broker, node), (BrokerId(1), replaced_id));
    first.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_broker_stays_deregistered() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    wait_for_root_voters(&brokers[0], 3).await;
    let leaving = brokers.remove(0);
    // It led the root shard, and still acknowledges heartbeats of the next leader while it shuts down.
    leaving.shut_down().await;
    wait_for_metadata(&brokers[0], |view| view.broker(BrokerId(0)).is_some_and(|b| !b.ready && !b.alive)).await;
    // The election needs only two votes, so this broker may learn of it later.
    let has_new_controller = async || brokers[0].cluster().controller().is_some_and(|id| id != BrokerId(0));
    wait_until("another controller", has_new_controller).await;
    assert!(brokers[0].cluster().view().broker(BrokerId(0)).is_some_and(|b| !b.ready && !b.alive));
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistyped_prefix_does_not_create_a_second_cluster() {
    let cluster = TestCluster::new(2);
    let first = cluster.start(0, &[0]).await;
    let flags = cluster.flags(1, "z1", &[0]).into_iter();
    let mistyped = flags.map(|flag| if flag.starts_with("--store=") { flag + "x" } else { flag });
    let started = BrokerServer::start(config(&cluster.data_dir(1), &mistyped.collect::<Vec<_>>())).await;
    let Err(StartError::Join(JoinError::SeedClusterMismatch { in_store, .. })) = started else {
        panic!("{:?}", started.err())
    };
    assert_eq!(in_store, "no cluster");
    assert!(!cluster.data_dir(1).join("node.json").exists());
    first.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_cluster_ends_when_it_reaches_most_of_its_seeds_and_does_not_start_again() {
    let cluster = TestCluster::new(3);
    cluster.start(0, &[0]).await.shut_down().await;
    let flags = cluster.flags(2, "z2", &[0, 1, 2]).into_iter();
    let mistyped = Vec::from_iter(flags.map(|flag| if flag.starts_with("--store=") { flag + "x" } else { flag }));
    // No seed listens.
    let stray = BrokerServer::start(config(&cluster.data_dir(2), &mistyped)).await.unwrap();
    let first = cluster.start(0, &[0, 1, 2]).await;
    let second = cluster.start(1, &[0, 1, 2]).await;
    let reason = timeout(TEST_TIMEOUT, stray.failed()).await.expect("the second cluster keeps running");
    assert!(reason.contains("belong to another cluster"), "{reason}");
    stray.shut_down().await;
    let restarted = BrokerServer::start(config(&cluster.data_dir(2), &mistyped)).await;
    assert!(matches!(restarted, Err(StartError::ForeignSeeds { .. })), "{:?}", restarted.err());
    assert!(first.failed().now_or_never().is_none() && second.failed().now_or_never().is_none());
    shut_down_all(vec![second, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expiration_rule_prevents_a_new_cluster_but_not_the_start_of_an_existing_one() {
    let options = S3ServerOptions::for_tests();
    let server = S3Server::start(options.clone()).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = format!("--store=s3://{}/c?endpoint={}", options.bucket, server.url());
    let milepost = |command: &str| {
        let mut milepost = Command::new(env!("CARGO_BIN_EXE_milepost"));
        milepost
            .env_clear()
            .env("AWS_ACCESS_KEY_ID", &options.access_key)
            .env("AWS_SECRET_ACCESS_KEY", &options.secret_key);
        milepost.args(command.split(' ')).args([
            store.as_str(),
            "--listen=127.0.0.1:0",
            "--internal-listen=127.0.0.1:0",
        ]);
        milepost.env("AWS_EC2_METADATA_DISABLED", "true");
        milepost.arg("--data-dir").arg(dir.path()).stderr(Stdio::piped()).kill_on_drop(true);
        milepost
    };
    let set_rule = |has_rule: bool| {
        let rule = has_rule.then(|| ("x-amz-expiration".to_owned(), "rule-id=\"all\"".to_owned()));
        server.control().with_settings(|settings| settings.put_response_headers = rule.into_iter().collect());
    };
    set_rule(true);
    for command in ["config check --probe-store", "serve"] {
        let output = timeout(TEST_TIMEOUT, milepost(command).output()).await.expect("the broker runs").unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && errors.lines().last().unwrap().contains("expiration rule"), "{errors}");
    }
    for has_rule in [false, true] {
        set_rule(has_rule);
        let mut broker = milepost("serve").spawn().unwrap();
        let mut log = BufReader::new(broker.stderr.take().unwrap()).lines();
        while !log.next_line().await.unwrap().expect("the broker has ended").contains("accepting clients") {}
        broker.kill().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_does_not_start_under_another_broker_id() {
    let cluster = TestCluster::new(2);
    cluster.start(0, &[0]).await.shut_down().await;
    let started =
        timeout(TEST_TIMEOUT, cluster.start_in(&cluster.data_dir(0), 1, &[0])).await.expect("it never returns");
    let rejection = RootRejection::BrokerIdChanged { from: BrokerId(0), to: BrokerId(1) };
    assert!(matches!(started, Err(StartError::Registration(RegistrationError::Rejected(found))) if found == rejection));
    cluster.start(0, &[0]).await.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_automatic_creation_adds_no_root_entries() {
    let cluster = TestCluster::new(2);
    let first = cluster.start(0, &[0]).await;
    cluster.start(1, &[0]).await.shut_down().await;
    wait_for_metadata(&first, |view| view.broker(BrokerId(1)).is_some_and(|b| !b.alive)).await;
    let mut client = TestClient::connect(&first).await;
    let topic = MetadataRequestTopic::default().with_name(Some(str_bytes("t").into()));
    let request = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);
    // The controller adds a few entries after a broker has left.
    wait_until("three requests without an entry", async || {
        let before = first.cluster().root().applied().borrow().index;
        for _ in 0..3 {
            // The topic needs two replicas, and one broker is alive.
            let response: MetadataResponse = client.request(ApiKey::Metadata, 9, &request).await;
            assert_eq!(response.topics[0].error_code, ErrorCode::UnknownTopicOrPartition.code());
        }
        first.cluster().root().applied().borrow().index == before
    })
    .await;
    first.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_does_not_join_if_the_metrics_address_is_in_use() {
    let used = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let metrics = format!("--metrics-listen={}", used.local_addr().unwrap());
    let started = BrokerServer::start(config(dir.path(), &[metrics])).await;
    assert!(matches!(started, Err(StartError::Listen { option: "metrics_listen", .. })), "{:?}", started.err());
    assert!(!dir.path().join("node.json").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_fails_after_joining_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let cache_dir = format!("--cache-disk-dir={}", file.display());
    let started = BrokerServer::start(config(dir.path(), &["--cache-disk-bytes=64MiB", &cache_dir])).await;
    assert!(matches!(started, Err(StartError::Cache(_))), "{:?}", started.err());
    // The data directory would be locked if the first start was still running.
    start_broker_in(dir.path(), &[]).await.0.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_the_latest_run_is_rejected_and_the_current_directory_starts() {
    let cluster = TestCluster::new(3);
    // Broker 0 creates the cluster, and stays the controller.
    let mut brokers = Vec::new();
    for broker in 0..3 {
        brokers.push(cluster.start(broker, &[0, 1, 2]).await);
    }
    wait_for_root_voters(&brokers[0], 3).await;
    let copy = cluster.data_dir(7);
    let copied = std::process::Command::new("cp").arg("-r").args([&cluster.data_dir(2), &copy]).status().unwrap();
    assert!(copied.success());
    brokers[2].cluster().next_producer_id().await.unwrap();
    brokers.pop().expect("three").shut_down().await;
    let started = timeout(TEST_TIMEOUT, cluster.start_in(&copy, 2, &[0, 1, 2])).await.expect("it never returns");
    assert!(matches!(
        started,
        Err(StartError::Registration(RegistrationError::Rejected(RootRejection::OutdatedDirectory)))
    ));
    brokers.push(timeout(TEST_TIMEOUT, cluster.start(2, &[0, 1, 2])).await.expect("the current directory starts"));
    shut_down_all(brokers).await;
}

/// The leader of the root shard stops if a voter has lost entries that it had acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_data_directory_is_rejected_before_it_votes() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    wait_for_root_voters(&brokers[0], 3).await;
    brokers.pop().expect("three").shut_down().await;
    let copy = cluster.data_dir(7);
    let copied = std::process::Command::new("cp").arg("-r").args([&cluster.data_dir(2), &copy]).status().unwrap();
    assert!(copied.success());
    cluster.start(2, &[0, 1, 2]).await.shut_down().await;
    for _ in 0..2 {
        let started = timeout(TEST_TIMEOUT, cluster.start_in(&copy, 2, &[0, 1, 2])).await.expect("it never returns");
        assert!(matches!(
            started,
            Err(StartError::Registration(RegistrationError::Rejected(RootRejection::OutdatedDirectory)))
        ));
    }
    brokers.push(timeout(TEST_TIMEOUT, cluster.start(2, &[0, 1, 2])).await.expect("the root shard has no leader"));
    shut_down_all(brokers).await;
}

#[tokio::test]
async fn a_node_without_its_log_does_not_start() {
    let cluster = TestCluster::new(1);
    cluster.start(0, &[0]).await.shut_down().await;
    std::fs::remove_dir_all(cluster.data_dir(0).join("raft")).unwrap();
    let started = cluster.start_in(&cluster.data_dir(0), 0, &[0]).await;
    assert!(matches!(started, Err(StartError::Raft(milepost_raft::NodeError::LogMissing(_)))));
    // It was still recognised as the same directory.
    assert!(!matches!(started, Err(StartError::Join(JoinError::NoSeeds { .. }))));
}
