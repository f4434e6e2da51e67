//! The commands for the daily work, as processes against running brokers.

mod aws_profiles;
mod connecting;
mod copy_acls;
mod diagnosis;
mod direct_reads;
mod internal_port;
mod many_acls;
mod mirror;
mod records;
mod s3_broker;
mod secured;
mod several_topics;
mod typed;
mod undated;
mod undo;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use milepost::broker::BrokerServer;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::support::{TEST_TIMEOUT, TestCluster, config};

/// Runs `milepost` in a directory, with only these variables. Command lines are split at spaces.
pub struct Shell {
    dir: PathBuf,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    pub fn new(dir: &Path, variables: &[(&'static str, &str)]) -> Shell {
        Shell {
            dir: dir.to_owned(),
            variables: variables.iter().map(|(name, value)| (*name, value.to_string())).collect(),
        }
    }

    pub fn spawn(&self, line: &str) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_milepost"));
        command
            .args(line.split(' '))
            .current_dir(&self.dir)
            .env_clear()
            .envs(self.variables.clone())
            .kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    pub async fn run(&self, line: &str, input: &[u8]) -> Output {
        let mut child = self.spawn(line);
        // A command that fails may not read its input.
        drop(child.stdin.take().unwrap().write_all(input).await);
        timeout(TEST_TIMEOUT, child.wait_with_output()).await.expect(line).unwrap()
    }

    pub async fn feed(&self, line: &str, input: &str) -> String {
        let output = self.run(line, input.as_bytes()).await;
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub async fn ok(&self, line: &str) -> String {
        self.feed(line, "").await
    }

    pub async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json")).await).unwrap()
    }

    /// A field of each item of the list with the name of the command.
    async fn listed(&self, line: &str, field: &str) -> Vec<Value> {
        let list = &self.json(line).await[line.split(' ').next().unwrap()];
        list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
    }

    async fn warns(&self, line: &str, input: &str, warning: &str) {
        let output = self.run(line, input.as_bytes()).await;
        let count = String::from_utf8_lossy(&output.stderr).matches(warning).count();
        assert!(output.status.success() && count == 1, "{line}: {output:?}");
    }

    pub async fn fails(&self, line: &str, reason: &str) {
        self.rejects(line, b"text\n", reason).await;
    }

    async fn rejects(&self, line: &str, input: &[u8], reason: &str) {
        let output = self.run(line, input).await;
        let has_reason = String::from_utf8_lossy(&output.stderr).contains(reason);
        assert!(
            matches!(output.status.code(), Some(1 | 2)) && has_reason && output.stdout.is_empty(),
            "{line}: {output:?}"
        );
    }
}

/// Starts a broker with SASL over TLS, ACLs and the super user `admin`. Its internal port requires a certificate.
pub async fn start_secured(cluster: &TestCluster, dir: &Path, id: usize, more_flags: &[&str]) -> BrokerServer {
    let shell = Shell::new(dir, &[]);
    if id == 0 {
        shell.ok("certificate ca .").await;
    }
    shell.ok(&format!("certificate broker . --id {id} --host 127.0.0.1")).await;
    let (certificate, key) = (format!("broker-{id}.pem"), format!("broker-{id}-key.pem"));
    let keystore = format!("keystore-{id}.pem");
    let pem = [&key, &certificate].map(|name| fs::read_to_string(dir.join(name)).unwrap()).concat();
    for (name, text) in
        [(keystore.as_str(), pem.as_str()), ("users", "SCRAM-SHA-512=[name=admin,password=admin-secret]")]
    {
        fs::write(dir.join(name), text).unwrap();
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let files = [
        ("internal-tls-ca", "ca.pem"),
        ("internal-tls-certificate", &certificate),
        ("internal-tls-key", &key),
        ("ssl-keystore-location", &keystore),
        ("initial-credentials-file", "users"),
    ];
    let fixed = "--listeners=SASL_SSL://127.0.0.1:0 --sasl-enabled-mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512 \
                 --internal-tls=require --authorizer=acl --super-users=User:admin --offsets-topic-partitions=1 \
                 --transaction-topic-partitions=1";
    let mut flags = cluster.flags(id, &format!("z{}", id % 3), &[0]);
    flags.extend(files.map(|(flag, name)| format!("--{flag}={}", dir.join(name).display())));
    flags.extend(fixed.split(' ').chain(more_flags.iter().copied()).map(str::to_owned));
    BrokerServer::start(config(&cluster.data_dir(id), &flags)).await.unwrap()
}

/// The properties of docs/security.md.
fn properties(broker: &BrokerServer, user: &str) -> String {
    format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.pem\n\
         sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\\n    \
         username=\"{user}\" password=\"{user}-secret\";\n",
        broker.address()
    )
}

pub fn log_in(dir: &Path, broker: &BrokerServer, user: &str) -> Shell {
    fs::write(dir.join(user), properties(broker, user)).unwrap();
    Shell::new(dir, &[("MILEPOST_COMMAND_CONFIG", user)])
}
