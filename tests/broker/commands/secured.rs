//! A secured cluster, of which the commands can use only the port for clients.

use serde_json::json;

use super::{Shell, log_in, start_secured};
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient};
use crate::support::{
    TRANSACTION_KEY, TestCluster, shut_down_all, start_broker_in, wait_for_metadata, wait_for_replicas, wait_until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_cluster_is_set_up_used_and_shrunk() {
    let (cluster, dir) = (TestCluster::new(4), tempfile::tempdir().unwrap());
    let mut brokers = Vec::new();
    for id in 0..4 {
        brokers.push(start_secured(&cluster, dir.path(), id, &[]).await);
    }
    wait_for_metadata(&brokers[1], |view| view.brokers().filter(|broker| broker.alive).count() == 4).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &brokers[1], user));
    admin.feed("users create alice --password-file -", "alice-secret\n").await;
    admin.ok("acls create --user alice --operation read,write,delete --topic orders --group billing").await;
    admin.ok("topics create orders --partitions 1").await;
    wait_for_replicas(&brokers).await;

    assert_eq!(alice.feed("write orders", "a\nb\nc\n").await, "3 records written to orders\n");
    assert_eq!(alice.ok("read orders").await, "a\nb\nc\n");
    alice.ok("groups reset billing --topic orders --to-offset 1 --execute").await;
    assert_eq!(alice.listed("groups list", "lag").await, [2]);
    alice.ok("groups delete billing").await;
    alice.fails("groups describe billing", "does not exist").await;
    admin.ok("quotas set --user alice producer_byte_rate=1MB").await;
    let quota = json!({ "entity": { "user": "alice" }, "values": { "producer_byte_rate": 1e6 } });
    assert_eq!(admin.json("quotas list").await["quotas"], json!([quota]));

    assert_eq!(admin.json("config show --command-config admin").await["brokers"], json!([0, 1, 2, 3]));
    assert_eq!(admin.json("cost --seconds 0").await["missing_brokers"], json!([]));
    assert!(admin.ok("finalize-upgrade --dry-run").await.contains("format level"));
    assert!(String::from_utf8(admin.run("health", b"").await.stdout).unwrap().contains("zone"));
    admin.fails("audit", "--tls-certificate").await;

    admin.fails("brokers remove 3", "stop it first").await;
    assert_eq!(admin.json("brokers drain 3").await["drained"], true);
    brokers.pop().unwrap().shut_down().await;
    admin.ok("brokers remove 3").await;
    assert_eq!(admin.listed("brokers list", "broker").await, [0, 1, 2]);
    assert_eq!(alice.ok("read orders").await, "a\nb\nc\n");
    shut_down_all(brokers).await;
}

/// Commands that a user with only the resources `own…` may not run.
const DENIED: &str = "topics describe other; topics describe missing; topics create other2; \
    topics alter other --partitions 9; \
    topics delete other; topics delete other-old --purge; topics undelete other-old; topics trim other --to-latest; \
    read other; write other; groups describe other; groups describe missing; groups reset other --to-latest; \
    groups reset own --topic other --to-latest; groups delete other; groups delete own --topic other; \
    transactions describe other; transactions abort other; users list; users create bob --password-file -; \
    users alter admin --password-file -; users delete admin; acls list; acls delete --user alice --execute; \
    acls create --user alice --operation all --cluster; quotas list; quotas set --user a request_percentage=1; \
    quotas delete --user a; config get; config set log.retention.ms=1; config unset log.retention.ms; \
    config show --command-config alice; cluster; health; cost; audit; finalize-upgrade; brokers list; brokers drain 0; \
    brokers remove 0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_user_sees_only_their_own_resources() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &broker, user));
    admin.feed("users create alice --password-file -", "alice-secret").await;
    admin
        .ok("acls create --principal User:alice --operation READ,Write,delete --prefixed --topic own --group own")
        .await;
    for name in ["own", "other"] {
        admin.ok(&format!("topics create {name} --config retention.ms=86400000")).await;
        admin.feed(&format!("write {name}"), "a\nb\n").await;
        admin.ok(&format!("topics create {name}-old")).await;
        admin.ok(&format!("topics delete {name}-old")).await;
    }
    for group in ["own", "other"] {
        admin.ok(&format!("groups reset {group} --topic own --topic other --to-earliest --execute")).await;
    }
    for line in [
        "topics list --all",
        "topics list --deleted",
        "groups list",
        "groups describe own",
        "groups reset own --to-latest",
    ] {
        let (all, own) = (admin.json(line).await.to_string(), alice.json(line).await.to_string());
        assert!(all.contains("other") && own.contains("\"own"), "{line}: {all} {own}");
        assert!(!["other", "__consumer", "retention.ms"].iter().any(|hidden| own.contains(hidden)), "{line}: {own}");
    }
    assert_eq!(admin.listed("groups list", "lag").await, [4, 4]);
    assert_eq!(alice.listed("groups list", "lag").await, [2]);
    let topic = alice.json("topics describe own").await;
    assert_eq!([&topic["configs"], &topic["zones"]], [&json!({}), &json!([])]);
    admin.ok("acls create --user alice --operation describe-configs --topic own").await;
    assert_eq!(alice.json("topics describe own").await["configs"]["retention.ms"], "86400000");
    for line in DENIED.split("; ") {
        alice.fails(line, "AuthorizationFailed").await;
    }
    alice.fails("repair", "permission Describe on Cluster").await;
    admin.ok("acls create --user alice --operation describe-configs --cluster").await;
    assert_eq!(alice.listed("topics list", "topic").await, ["own"]);
    alice.fails("cost", "AuthorizationFailed").await;
    alice.ok("config show --command-config alice").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_are_listed_by_permission_and_can_be_aborted() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [BROKER_ARGS, &["--authorizer=acl", "--allow-everyone-if-no-acl-found=true"]].concat();
    let (broker, mut client) = start_broker_in(dir.path(), &flags).await;
    let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
    shell.ok("topics create t --partitions 1").await;
    wait_until("a coordinator", async || client.find_coordinator(TRANSACTION_KEY, "own").await.0 == 0).await;
    for id in ["own", "other"] {
        let producer = client.init(5, id, None).await.unwrap();
        client.produce(12, id, producer, 0).await.unwrap();
    }
    assert_eq!(shell.listed("transactions list", "transactional_id").await, ["own", "other"]);
    shell.ok("acls create --user bob --operation write --transactional-id other").await;
    assert_eq!(shell.listed("transactions list", "transactional_id").await, ["own"]);
    assert_eq!(shell.json("transactions describe own").await["partitions"], json!({ "t": [0] }));
    shell.ok("transactions abort own").await;
    assert_eq!(client.end_offset(1).await, 2, "only the other transaction is open");
    assert!(shell.listed("transactions list", "state").await.is_empty());
    assert_eq!(shell.listed("transactions list --all", "transactional_id").await, ["own"]);
    shell.fails("transactions abort own", "no transaction to abort").await;
    shell.fails("transactions abort missing", "does not exist").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_acls_quotas_and_configs_are_changed_and_mistakes_change_nothing() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &broker, user));
    admin.feed("users create alice --password-file -", "\u{feff}alice-secret\r\n").await;
    admin.fails("users create alice --password-file -", "exists already").await;
    admin.rejects("users alter alice --password-file -", b"\n", "one line").await;
    alice.ok("topics list --sasl-mechanism scram-sha-256").await;
    admin.feed("users alter alice --password-file -", "new").await;
    alice.fails("topics list --sasl-mechanism plain", "SASL").await;
    admin.ok("users delete alice").await;
    assert_eq!(admin.listed("users list", "user").await, ["admin"]);

    admin.ok("acls create --user a --user b --operation read,write --topic t --group g").await;
    admin.ok("acls create --user a --operation read --topic t --deny --host 127.0.0.1").await;
    admin.fails("acls create --user a --operation read --topic t*", "--prefixed").await;
    admin.fails("acls create --user a --operation read,write --group h", "Write applies to none").await;
    admin.fails("acls delete --execute", "required").await;
    admin.fails("acls delete --user= --execute", "empty").await;
    assert_eq!(admin.listed("acls delete --user b", "operation").await, ["Read", "Write", "Read"]);
    admin.ok("acls delete --user a --topic t --allow --execute").await;
    assert_eq!(admin.listed("acls list --user a", "permission").await, ["Deny", "Allow"]);
    assert_eq!(admin.listed("acls list", "host").await.len(), 5);

    admin.ok("quotas set --default USER --client-id c Consumer-Byte-Rate=1KiB request_percentage=50").await;
    admin.fails("quotas set --user a producer_rate=1", "producer_rate").await;
    admin.ok("quotas delete --default user --client-id c request_percentage").await;
    let quota = json!({ "entity": { "user": null, "client-id": "c" }, "values": { "consumer_byte_rate": 1024.0 } });
    assert_eq!(admin.json("quotas list").await["quotas"], json!([quota]));

    admin.ok("config set log.retention.ms=5000 milepost.rebalance.enable=false").await;
    admin.ok("config set --broker 0 log.retention.ms=7000").await;
    admin.fails("config set log.retention.ms=1 log.retension.bytes=1", "no config \"log.retension.bytes\"").await;
    for (scope, value) in [(" --broker 0", "7000"), ("", "5000")] {
        assert_eq!(admin.json(&format!("config get log.retention.ms{scope}")).await["configs"][0]["value"], value);
    }
    admin.ok("config unset log.retention.ms milepost.rebalance.enable").await;
    assert_eq!(admin.json("config get").await["configs"], json!([]));
    broker.shut_down().await;
}
