//! Runs `milepost` against the brokers of these tests.

use tokio::time::timeout;

use super::harness::*;
use crate::commands::Shell;
use crate::restore::harness::Broker;
use crate::support::{TEST_TIMEOUT, TOPIC, TestTopic};

pub const PROMOTE: &str = "mirror promote old --topics t --quiet 0s";
pub const RECOPY: &str = "mirror recopy old --topics t";
pub const VERIFY: &str = "mirror verify old --topics t --source-file old.properties";
pub const COPY_BACK: &str = "mirror copy-back old --topics t --source-file old.properties";

/// Returns both outputs.
async fn run(broker: &Broker, line: &str, code: i32, parts: &[&str]) -> String {
    let shell = Shell::new(broker.bucket.dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.server.address().to_string())]);
    let output = timeout(TEST_TIMEOUT, shell.spawn(line).wait_with_output()).await.expect(line).unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(code) && parts.iter().all(|part| text.contains(part)), "{line}: {text}");
    text
}

pub async fn ok(broker: &Broker, line: &str) -> String {
    run(broker, line, 0, &[]).await
}

pub async fn says(broker: &Broker, line: &str, parts: &[&str]) {
    run(broker, line, 0, parts).await;
}

pub async fn fails(broker: &Broker, line: &str, parts: &[&str]) {
    run(broker, line, 1, parts).await;
}

/// With authorizers. The first has [`TOPIC`] with four records. Each has the other as its source `old`.
pub async fn start_pair() -> (Broker, Broker) {
    let flags = ["--authorizer=acl", "--super-users=User:ANONYMOUS"];
    let (mut a, mut b) = (start_target(&flags).await, start_target(&flags).await);
    write_source_file(a.bucket.dir.path(), "old", b.server.address());
    write_source_file(b.bucket.dir.path(), "old", a.server.address());
    TestTopic::create(&mut a.client, 1, &[("retention.ms", "-1")]).await;
    tokio::join!(a.find_coordinators(), b.find_coordinators());
    a.write("abcd").await;
    (a, b)
}

/// Returns the output of the command when [`TOPIC`] is copied.
pub async fn start_mirror(target: &mut Broker, flags: &str) -> String {
    let output = ok(target, &format!("mirror create old {flags}")).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["state"] == "mirroring").await;
    output
}
