//! `connections`, `log-level` and `support-bundle`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use serde_json::{Value, json};

use super::s3_broker::{AWS_SECRETS, S3Broker};
use super::{Shell, log_in, start_secured};
use crate::configs::{BROKER_RESOURCE, SET, alter};
use crate::support::{GROUP_KEY, TestClient, TestCluster, shut_down_all, wait_for_metadata, wait_until};

#[track_caller]
fn assert_absent(text: &str, secret: &str) {
    for form in [secret.to_owned(), hex::encode(secret), BASE64_STANDARD_NO_PAD.encode(secret)] {
        assert_eq!(text.lines().find(|line| line.contains(&form)), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_connections_of_all_brokers_are_listed_until_they_close() {
    let (cluster, dir) = (TestCluster::new(2), tempfile::tempdir().unwrap());
    let brokers = cluster.start_all(&[0]).await;
    wait_for_metadata(&brokers[0], |view| view.brokers().filter(|broker| broker.alive).count() == 2).await;
    let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &brokers[0].address().to_string())]);
    let mut quiet = TestClient::connect_as(&brokers[0], "app\u{1b}[2J\u{202e}").await;
    let mut busy = TestClient::connect_as(&brokers[1], "app-busy").await;
    quiet.find_coordinator(GROUP_KEY, "g").await;
    for _ in 0..9 {
        busy.find_coordinator(GROUP_KEY, "g").await;
    }
    let line = "connections --client-id app";
    assert_eq!(shell.listed(line, "broker").await, [1, 0]);
    assert_eq!(shell.listed(line, "requests").await, [9, 1]);
    assert!(shell.listed(line, "sent_bytes").await.iter().all(|bytes| bytes.as_u64() > Some(0)));
    assert!(shell.ok(line).await.contains("app?[2J?"));
    assert!(shell.ok(&format!("{line} --limit 1")).await.ends_with("and 1 more (--limit)\n"));
    for (flag, count) in
        [("broker 0", 1), ("user User:ANONYMOUS", 2), ("user bob", 0), ("address 127.0.0.1", 2), ("address ::1", 0)]
    {
        assert_eq!(shell.json(&format!("{line} --{flag}")).await["matching"], count, "{flag}");
    }
    shell.fails("connections --broker 5", "broker 5 is not running").await;
    drop(busy);
    wait_until("the connection to close", async || shell.listed(line, "broker").await == [0]).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_level_applies_at_once_and_a_mistake_changes_nothing() {
    let broker = S3Broker::start("info").await;
    let shell = &broker.shell;
    let before = shell.json("log-level").await;
    for (levels, reason) in [
        ("loud", "none of TRACE"),
        ("debug fetch=debug", "milepost.fetch"),
        ("root=trace", "credentials"),
        ("milepost=", "expected a level"),
        ("debug --reset", "cannot be used with"),
    ] {
        shell.fails(&format!("log-level {levels}"), reason).await;
    }
    assert_eq!(shell.json("log-level").await, before);
    assert!(!broker.log().contains("DEBUG"));
    let levels = &shell.json("log-level Warning,milepost::server=debug").await["brokers"]["7"];
    assert_eq!([&levels["root"], &levels["milepost.fetch"], &levels["milepost.server"]], ["INFO", "WARN", "DEBUG"]);
    wait_until("a line for the closed connection", async || broker.log().contains("DEBUG")).await;
    assert_eq!(shell.json("log-level --reset").await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bundle_and_the_log_at_trace_have_no_credentials_of_the_store() {
    let broker = S3Broker::start("trace,openraft=warn").await;
    let mut client = TestClient::connect_to(broker.address, "app").await;
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "7", ("plugin.token", SET, "config-secret")).await, 0);
    broker.shell.ok("config set log.retention.ms=123456789").await;
    broker.shell.ok("support-bundle bundle.json").await;
    let text = fs::read_to_string(broker.dir.path().join("bundle.json")).unwrap();
    let bundle: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(bundle["configs"]["7"]["log.retention.ms"], "123456789");
    assert_eq!(bundle["log_levels"]["7"]["milepost"], "TRACE");
    let log = broker.log();
    assert!(text.contains("s3://records") && text.contains("plugin.token"), "{text}");
    assert!(log.contains("TRACE") && log.contains("aws_"));
    for secret in AWS_SECRETS.into_iter().chain(["config-secret"]) {
        assert_absent(&text, secret);
        assert_absent(&log, secret);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bundle_of_a_secured_cluster_has_no_password_key_or_record() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let keys = dir.path().join("archive-keys");
    fs::write(&keys, "0123456789abcdef".repeat(4)).unwrap();
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o600)).unwrap();
    let broker = start_secured(&cluster, dir.path(), 0, &[&format!("--archive-key-file={}", keys.display())]).await;
    let admin = log_in(dir.path(), &broker, "admin");
    admin.feed("users create alice --password-file -", "alice-secret\n").await;
    admin.ok("topics create orders --partitions 1").await;
    admin.feed("write orders --key-separator :", "private-key-1:private-value-1\n").await;
    admin.ok("groups reset billing --topic orders --to-earliest --execute").await;
    admin.ok("support-bundle bundle.json").await;

    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    let text = read("bundle.json");
    let bundle: Value = serde_json::from_str(&text).unwrap();
    assert!(bundle.as_object().unwrap().values().all(|part| !part.is_null()), "{text}");
    for (part, name) in
        [("topics", "orders"), ("groups", "billing"), ("settings", "archive-keys"), ("connections", "admin")]
    {
        assert!(bundle[part].to_string().contains(name), "{part}: {text}");
    }
    let files = ["archive-keys", "broker-0-key.pem", "users"].map(read);
    let secrets = ["admin-secret", "alice-secret", "private-key-1", "private-value-1"];
    files.iter().flat_map(|file| file.lines()).chain(secrets).for_each(|secret| assert_absent(&text, secret));

    assert_eq!(fs::metadata(dir.path().join("bundle.json")).unwrap().permissions().mode() & 0o077, 0);
    admin.fails("support-bundle -", "name of a file").await;
    admin.fails("support-bundle bundle.json", "exists").await;
    assert_eq!(read("bundle.json"), text);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_command_and_each_part_of_the_bundle_needs_its_permission() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &broker, user));
    admin.feed("users create alice --password-file -", "alice-secret\n").await;
    admin.ok("topics create payroll").await;
    for line in ["connections", "log-level", "log-level debug", "support-bundle bundle.json"] {
        alice.fails(line, "ClusterAuthorizationFailed").await;
    }
    let file = dir.path().join("bundle.json");
    assert!(!file.exists());

    admin.ok("acls create --user alice --operation describe --cluster").await;
    let _stranger = tokio::net::TcpStream::connect(broker.address()).await.unwrap();
    let users = alice.listed("connections", "user").await;
    assert!(users.contains(&json!("alice")) && users.contains(&Value::Null), "{users:?}");
    assert_eq!(alice.run("support-bundle bundle.json", b"").await.status.code(), Some(1));
    let bundle: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    assert!(bundle["health"].is_object() && bundle["topics"]["topics"] == json!([]), "{bundle}");
    for part in ["settings", "configs", "log_levels"] {
        assert!(bundle[part].is_null() && bundle["errors"].to_string().contains(part), "{bundle}");
    }

    admin.ok("acls create --user alice --operation describe-configs --cluster").await;
    alice.ok("log-level").await;
    alice.fails("log-level debug", "ClusterAuthorizationFailed").await;
    broker.shut_down().await;
}
