//! `health`, the screen Recovery and the metrics name what a restore would lack.

use std::sync::Arc;

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use milepost::broker::BrokerServer;
use milepost_base::config::Config;
use milepost_storage::InMemoryStore;
use milepost_wire::protocol::ErrorCode;

use super::{get, run, wait_for_health, wait_for_page, write_private};
use crate::commands::{log_in, start_secured};
use crate::strict_topics::call;
use crate::support::{
    ReservedPort, TestCluster, config, shut_down_all, start_broker, str_bytes, wait_for_metadata, wait_until,
};

/// The store is in memory, whatever its URL is. The first broker has the console.
struct Zones {
    cluster: TestCluster,
    store: Arc<InMemoryStore>,
    console: ReservedPort,
    brokers: Vec<BrokerServer>,
}

impl Zones {
    fn new() -> Zones {
        Zones { cluster: TestCluster::new(3), store: Arc::default(), console: ReservedPort::new(), brokers: Vec::new() }
    }

    async fn grow_to(&mut self, count: usize, change: impl Fn(&mut Config)) {
        for n in self.brokers.len()..count {
            let mut flags = self.cluster.flags(n, &format!("z{n}"), &[0]);
            flags.extend((n == 0).then(|| format!("--metrics-listen=127.0.0.1:{}", self.console.number)));
            let mut config = config(&self.cluster.data_dir(n), &flags);
            change(&mut config);
            self.brokers.push(BrokerServer::start_with_store(self.store.clone(), config).await.unwrap());
        }
        wait_for_metadata(&self.brokers[0], |view| view.brokers().filter(|broker| broker.alive).count() == count).await;
    }

    async fn ok(&self, line: &str) -> String {
        let (has_succeeded, output) = run(&self.brokers[0], line).await;
        assert!(has_succeeded, "{line}: {output}");
        output
    }

    async fn expect_warning(&self, title: &str, metric: &str) {
        wait_for_health(&self.brokers[0], &format!("warning: {title}")).await;
        wait_for_page(&self.console, "/api/v1/overview", title).await;
        wait_for_page(&self.console, "/api/v1/recovery", title).await;
        wait_for_page(&self.console, "/metrics", metric).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_a_directory_bucket_needs_its_zone() {
    let mut zones = Zones::new();
    zones.grow_to(3, |config| config.store.regional = "s3://m--use1-az1--x-s3".parse().ok()).await;
    zones.expect_warning("The store is lost with zone use1-az1", "restore_risks{kind=\"store_in_one_zone\"} 1").await;
    wait_for_health(&zones.brokers[0], "The cluster needs the zone of its store").await;
    assert!(zones.ok("cluster").await.contains("zone of its store"));
    shut_down_all(zones.brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_store_is_a_notice() {
    let (broker, _client, _dir) = start_broker().await;
    wait_for_health(&broker, "info: The store is lost with the data directory").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_the_key_of_the_archive_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keys");
    let mut zones = Zones::new();
    for (count, keys) in [(1, "ab"), (2, "ba"), (3, "b")] {
        write_private(&file, &keys.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect::<String>());
        zones.grow_to(count, |config| config.archive_key_file = Some(file.clone())).await;
    }
    zones.expect_warning("Broker 2 cannot decrypt what broker 0 archives", "milepost_archive_key_info{key=").await;
    wait_for_health(&zones.brokers[0], "Any one zone may fail, if the store survives that").await;
    shut_down_all(zones.brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_keeps_auto_restore_from_running_is_a_warning() {
    let mut zones = Zones::new();
    zones.grow_to(1, |config| config.auto_restore = true).await;
    zones.ok("topics create fast").await;
    assert!(!get(&zones.console, "/metrics").await.contains("restore_risks{"));
    zones.ok("topics alter fast --config milepost.storage.class=journal").await;
    zones.expect_warning("No automatic restore is possible: 1 topic may", "kind=\"auto_restore_journal\"} 1").await;
    wait_for_health(&zones.brokers[0], "“fast”").await;
    zones.ok("config set milepost.archive.enable=false").await;
    wait_for_health(&zones.brokers[0], "warning: No automatic restore is possible without the log archive").await;
    shut_down_all(zones.brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_auto_restore_too_few_replicas_are_raised_refused_or_named() {
    let mut zones = Zones::new();
    let change = |config: &mut Config| (config.auto_restore, config.default_replication_factor) = (true, 1);
    zones.grow_to(1, change).await;
    let create = async |broker: &BrokerServer, name, topic: CreatableTopic| {
        let topics = vec![topic.with_name(str_bytes(name).into()).with_num_partitions(-1)];
        call(broker, 7, CreateTopicsRequest::default().with_topics(topics)).await.topics.remove(0)
    };
    let with_factor = |factor| CreatableTopic::default().with_replication_factor(factor);
    let on_brokers = |count: i32| {
        let assignment = CreatableReplicaAssignment::default().with_broker_ids((0..count).map(Into::into).collect());
        with_factor(-1).with_assignments(vec![assignment])
    };
    // Without an assignment, the topic would get three replicas by itself.
    assert_eq!(create(&zones.brokers[0], "old", on_brokers(1)).await.error_code, 0);
    zones.grow_to(3, change).await;
    for (name, factor) in [("default", -1), ("one", 1), ("two", 2)] {
        assert_eq!(create(&zones.brokers[0], name, with_factor(factor)).await.replication_factor, 3, "{name}");
    }
    let refused = create(&zones.brokers[0], "assigned", on_brokers(2)).await;
    assert_eq!(refused.error_code, ErrorCode::InvalidReplicaAssignment.code());

    zones.ok("topics delete old").await;
    let title = "One lost disk can start a restore of the whole cluster: 1 topic with";
    zones.expect_warning(title, "kind=\"auto_restore_replicas\"} 1").await;
    zones.ok("topics delete old --purge").await;
    wait_until("the end of the risk", async || !get(&zones.console, "/metrics").await.contains("restore_risks{")).await;
    shut_down_all(zones.brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn findings_name_only_the_topics_that_the_user_may_describe() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &["--auto-restore=true"]).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &broker, user));
    admin.feed("users create alice --password-file -", "alice-secret\n").await;
    admin.ok("acls create --user alice --operation describe --cluster").await;
    admin.ok("topics create payroll --config milepost.storage.class=journal").await;
    for (user, sees_topic) in [(admin, true), (alice, false)] {
        let health = String::from_utf8(user.run("health --json", b"").await.stdout).unwrap();
        assert!(health.contains("No automatic restore") && health.contains("payroll") == sees_topic, "{health}");
    }
    broker.shut_down().await;
}
