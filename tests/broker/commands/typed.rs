//! Commands do what was typed, or say that they do not.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::Stdio;

use nix::pty::openpty;
use nix::sys::termios::{LocalFlags, tcgetattr};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::records::start;
use super::{Shell, log_in, properties, start_secured};
use crate::support::{TEST_TIMEOUT, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn properties_select_their_own_brokers_or_say_that_they_have_none() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let text = properties(&broker, "admin");
    let line = "topics list --command-config /dev/stdin";
    // The variable, and then the missing user, keep the command from the default address.
    let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", "invalid")]);
    shell.feed(line, &text.replace("bootstrap.servers", "metadata.broker.list")).await;
    assert!(shell.run(line, &[&b"# f\xfcr Tests\n"[..], text.as_bytes()].concat()).await.status.success());
    shell.rejects(line, text.replace(".servers", ".server").as_bytes(), "did you mean bootstrap.servers").await;
    let shell = Shell::new(dir.path(), &[("MILEPOST_SASL_MECHANISM", "plain")]);
    shell.rejects(line, b"client.id=a", "have no bootstrap.servers").await;
    shell.rejects(line, b"bootstrap.servers=", "selects no broker").await;
    shell.warns("config check --mirror-sources-dir missing", "", "is no directory").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_quotas_and_names_are_understood_or_reported() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let admin = log_in(dir.path(), &broker, "admin");
    admin.ok("topics create t -p 3 -c retention.ms=7d --config milepost.storage.class=Regional").await;
    let configs = json!({ "retention.ms": "604800000", "milepost.storage.class": "regional" });
    assert_eq!(admin.json("topics describe t").await["configs"], configs);
    admin.ok("topics alter t --delete-config Retention.ms,milepost.storage.class -c retention.bytes=1KiB").await;
    assert_eq!(admin.json("topics describe t").await["configs"], json!({ "retention.bytes": "1024" }));
    admin.fails("config set log.retention.hours=24", "log.retention.ms=24h").await;
    admin.warns("config set log.retention.ms=24h", "", "using log.retention.ms=86400000").await;
    assert_eq!(admin.json("config get LOG_RETENTION_MS").await["configs"][0]["value"], "86400000");

    admin.ok("quotas set --user (default) producer_byte_rate=10MB/s,request_percentage=500%").await;
    let quota =
        json!({ "entity": { "user": null }, "values": { "producer_byte_rate": 1e7, "request_percentage": 500.0 } });
    assert_eq!(admin.json("quotas list").await["quotas"], json!([quota]));
    admin.warns("acls create --deny --user alice,bob --operation read --topic t", "", "not a list").await;
    admin.warns("acls create --user Admin --operation read --topic t", "", "letter case").await;
    assert_eq!(
        admin.listed("acls create --user CN=a,OU=b --operation read --topic t", "principal").await,
        ["User:CN=a,OU=b"]
    );
    admin.fails(&format!("users create {} --password-file -", "a".repeat(40_000)), "at most 1024 bytes").await;

    let group = "a\u{9b}31m\u{202e}b";
    admin.ok(&format!("groups reset {group} --topic t --to-time now --execute")).await;
    let text = admin.ok("groups list --json").await;
    assert!(text.is_ascii(), "{text:?}");
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["groups"][0]["group"], group);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_misread_or_expire_and_empty_ranges_have_a_warning() {
    let (shell, broker, _, _dir) = start().await;
    shell.feed("write t -p 0 --format json", "{\"value\":{\"a\":1}}\n{\"topic\":\"t\",\"value\":\"v\"}").await;
    assert_eq!(shell.ok("read t --from -1h --to now").await, "{\"a\":1}\nv\n");
    shell.warns("read t --from 1h --to 2h", "", "the range is empty").await;
    let export = shell.ok("read t --json").await;
    shell.warns("write t --json", &export, "--format json").await;
    shell.warns("write t", &export, "--format json").await;
    let old = json!({ "value": "v", "timestamp": "2020-01-01" }).to_string() + "\n";
    shell.warns("write t --format json", &old.repeat(2), "older than the topic's retention.ms (7days)").await;
    shell.ok("topics alter t -c retention.ms=30d").await;
    let output = shell.run("write t --json --format value --timestamp 20d", export.as_bytes()).await;
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_line_is_written_after_one_that_the_topic_rejects() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &broker, user));
    admin.feed("users create alice --password-file -", "alice-secret").await;
    admin.ok("acls create --user alice --operation write --topic *").await;
    let large = json!({ "key": 6, "value": "x".repeat(2000) });
    for (topic, user, sixth) in [
        ("large", &admin, &large),
        ("hidden-configs", &alice, &large),
        ("no-key", &admin, &json!({ "value": 6 })),
        ("future", &admin, &json!({ "key": 6, "value": 6, "timestamp": "2999-01-01" })),
    ] {
        admin.ok(&format!("topics create {topic} -p 3 -c max.message.bytes=1000,cleanup.policy=compact")).await;
        let mut lines: Vec<_> = (1..=20).map(|n| json!({ "key": n, "value": n }).to_string()).collect();
        lines[5] = sixth.to_string();
        user.rejects(&format!("write {topic} --format json"), lines.join("\n").as_bytes(), "5 lines: line 6").await;
        let mut written: Vec<i32> =
            admin.ok(&format!("read {topic}")).await.lines().map(|n| n.parse().unwrap()).collect();
        written.sort_unstable();
        assert_eq!(written, [1, 2, 3, 4, 5], "{topic}");
    }
    admin.feed("write large --format json --compression zstd", &large.to_string()).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminal_shows_no_password_and_has_its_echo_again_also_after_ctrl_c() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    fs::write(dir.path().join("admin"), properties(&broker, "admin")).unwrap();
    for (typed, succeeds) in [("alice\x03", false), ("alice-secret\n", true)] {
        let terminal = openpty(None, None).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_milepost"));
        command.args("users create alice --password-file - --command-config admin".split(' '));
        command.current_dir(dir.path()).env_clear().kill_on_drop(true);
        let mut child = command.stdin(terminal.slave.try_clone().unwrap()).stderr(Stdio::piped()).spawn().unwrap();
        timeout(TEST_TIMEOUT, child.stderr.as_mut().unwrap().read_u8()).await.expect("a prompt").unwrap();
        let mut user = File::from(terminal.master);
        user.write_all(typed.as_bytes()).unwrap();
        assert_eq!(timeout(TEST_TIMEOUT, child.wait()).await.unwrap().unwrap().success(), succeeds);
        assert!(tcgetattr(&terminal.slave).unwrap().local_flags.contains(LocalFlags::ECHO | LocalFlags::ISIG));
        let mut first_shown = [0];
        user.write_all(b"!").unwrap();
        user.read_exact(&mut first_shown).unwrap();
        assert_eq!(&first_shown, b"!");
    }
    log_in(dir.path(), &broker, "alice").ok("topics list").await;
    broker.shut_down().await;
}
