//! With an authorizer, the internal port is closed to callers without the cluster's certificate, and no command needs more.

use std::collections::BTreeSet;
use std::fs;
use std::process::Output;
use std::time::Duration;

use bytes::Bytes;
use clap::{Command, CommandFactory};
use milepost::broker::{BrokerServer, StartError};
use milepost_base::config::Config;
use milepost_cli::Cli;
use milepost_raft::{CallError, PeerClient};
use tokio::time::{Instant, sleep, timeout};

use super::Shell;
use crate::internal_tls::Certificates;
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient};
use crate::support::{
    ReservedPort, TEST_TIMEOUT, TRANSACTION_KEY, TestClient, TestCluster, config, shut_down_all, start_broker,
    wait_for_metadata, wait_until,
};

const ACLS: [&str; 2] = ["--authorizer=acl", "--super-users=User:ANONYMOUS"];

/// They connect to no broker.
const LOCAL: &str = "serve; inspect raft-log; inspect object; certificate ca; certificate broker; certificate reader; \
    config check; config reference; completions";

/// In an order in which each succeeds. The standard input is `salary`.
const WITH_ONE_BROKER: &str = "topics create payroll --partitions 1; topics alter payroll --config retention.ms=-1; \
    write payroll; read payroll; groups reset accountants --topic payroll --to-latest --execute; topics list; \
    topics describe payroll; groups list; groups describe accountants; cluster; health; brokers list; \
    cost --seconds 0; finalize-upgrade --dry-run; repair --topic payroll; connections; \
    support-bundle bundle.json; topics restore payroll --to 1s --as payroll-old --execute; \
    groups restore accountants --to 1s --execute; topics trim payroll-old --to-latest; topics delete payroll-old; \
    topics undelete payroll-old; groups reset unused --topic payroll --to-latest --execute; groups delete unused; \
    transactions list; transactions describe open; transactions abort open; users create bob --password-file -; \
    users alter bob --password-file -; users list; users delete bob; acls create --user bob --operation read --topic t; \
    acls list; acls delete --user bob --execute; quotas set --user bob producer_byte_rate=1MB; quotas list; \
    quotas delete --user bob; config set log.retention.ms=86400000; config get; config unset log.retention.ms; \
    config show --command-config client.properties; mirror create old --topics copied; mirror list; mirror describe old; \
    mirror alter old --rate 20MB; mirror pause old; mirror resume old; read copied --count 1 --follow; \
    mirror verify old --topics copied --source-file old.properties; mirror promote old --topics copied --quiet 0s; \
    mirror copy-back old --topics copied --source-file old.properties; mirror demote old --topics copied; \
    mirror recopy old --topics copied; mirror delete old";

/// Those that have the flag `--internal`, except for `audit` and `brokers drain`.
const REPORTS: &str = "topics list; topics describe payroll; groups list; groups describe accountants; \
    cluster; health; brokers list; cost --seconds 0; finalize-upgrade --dry-run; config show";

fn acl_config(cluster: &TestCluster, id: usize, seeds: &[usize], more: &[String]) -> Config {
    let mut flags = cluster.flags(id, &format!("z{}", id % 3), seeds);
    flags.retain(|flag| flag != "--seeds=");
    flags.extend(ACLS.iter().chain(BROKER_ARGS).map(|flag| flag.to_string()).chain(more.iter().cloned()));
    config(&cluster.data_dir(id), &flags)
}

async fn start(config: Config) -> Result<BrokerServer, StartError> {
    timeout(TEST_TIMEOUT, BrokerServer::start(config)).await.expect("the broker neither starts nor refuses")
}

async fn expect_refusal(config: Config, cause: &str) {
    let error = start(config).await.err().expect("the broker has started").to_string();
    assert!(error.starts_with("internal_tls: must be \"require\"") && error.contains(cause), "{error}");
}

fn internal_address(broker: &BrokerServer) -> String {
    broker.cluster().node().listen_addr().to_string()
}

fn store_flag(cluster: &TestCluster) -> String {
    cluster.flags(0, "", &[]).into_iter().find(|flag| flag.starts_with("--store=")).unwrap()
}

async fn expect_closed_port(broker: &BrokerServer) {
    for tls in [None, Certificates::new().tls("broker-1")] {
        let stranger = PeerClient { cluster_id: broker.cluster().cluster_id().to_owned(), tls };
        for kind in 0..128 {
            let response = stranger.call(&internal_address(broker), kind, Bytes::new(), TEST_TIMEOUT).await;
            assert!(matches!(response, Err(CallError::Unreachable(_))), "kind {kind}: {response:?}");
        }
    }
}

/// The names of all commands that match, such as `topics list`.
fn command_names(parent: &Command, matches: fn(&Command) -> bool) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for command in parent.get_subcommands() {
        let name = command.get_name();
        names.extend(command_names(command, matches).iter().map(|inner| format!("{name} {inner}")));
        names.extend((!command.has_subcommands() && matches(command)).then(|| name.to_owned()));
    }
    names
}

fn expect_all(matches: fn(&Command) -> bool, lines: &[String]) {
    let mut names = command_names(&Cli::command(), matches);
    assert!(!names.is_empty());
    names.retain(|name| !lines.iter().any(|line| format!("{line} ").starts_with(&format!("{name} "))));
    assert!(names.is_empty(), "add these commands to the test: {names:?}");
}

/// Repeats the command, because a copy or a restore point may not be there yet.
async fn succeed(shell: &Shell, line: &str) {
    // `health` also exits with 1 after a report with warnings.
    let has_worked =
        |output: &Output| output.status.success() || line.starts_with("health") && !output.stdout.is_empty();
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let output = shell.run(line, b"salary\n").await;
        if has_worked(&output) {
            return;
        }
        assert!(Instant::now() < deadline && output.status.code() != Some(2), "{line}: {output:?}");
        sleep(Duration::from_millis(500)).await;
    }
}

/// Runs commands as several callers, and records them.
struct Callers {
    admin: Shell,
    /// May only describe the configs of the cluster, which have the internal address.
    monitor: Shell,
    /// Knows no port for clients.
    outsider: Shell,
    own: Certificates,
    foreign: Certificates,
    at_client_port: Vec<String>,
    at_internal_port: Vec<String>,
}

impl Callers {
    async fn use_client_port(&mut self, line: &str) {
        let output = self.monitor.run(line, b"salary\n").await;
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(!["payroll", "accountants", "salary"].iter().any(|secret| text.contains(secret)), "{line}: {text}");
        succeed(&self.admin, line).await;
        self.at_client_port.push(line.to_owned());
    }

    async fn use_internal_port(&mut self, line: &str, broker: &BrokerServer) {
        let line = format!("{line} --internal={}", internal_address(broker));
        self.outsider.fails(&line, "--tls-certificate").await;
        self.outsider.fails(&format!("{line} {}", self.foreign.reader()), "no live broker responded").await;
        succeed(&self.outsider, &format!("{line} {}", self.own.reader())).await;
        self.at_internal_port.push(line);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_works_but_gets_nothing_from_the_internal_port_without_the_certificate() {
    let (cluster, own, sasl) = (TestCluster::new(4), Certificates::new(), ReservedPort::new());
    let (source, _, dir) = start_broker().await;
    let start_broker = async |id: usize, own: &Certificates, sasl: u16| {
        let mut flags = own.flags("require", &format!("broker-{id}"));
        flags.push(format!("--listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:{sasl}"));
        flags.push("--sasl-enabled-mechanisms=SCRAM-SHA-512".to_owned());
        flags.push(format!("--mirror-sources-dir={}", dir.path().display()));
        start(acl_config(&cluster, id, &[0], &flags)).await.unwrap()
    };
    let mut brokers = vec![start_broker(0, &own, sasl.number).await];
    let admin = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &brokers[0].address().to_string())]);
    let monitor = [
        ("MILEPOST_BOOTSTRAP", &*format!("127.0.0.1:{}", sasl.number)),
        ("MILEPOST_SASL_MECHANISM", "SCRAM-SHA-512"),
        ("MILEPOST_SASL_USERNAME", "monitor"),
        ("MILEPOST_SASL_PASSWORD", "secret"),
    ];
    let (monitor, outsider) = (Shell::new(dir.path(), &monitor), Shell::new(dir.path(), &[]));
    fs::write(dir.path().join("client.properties"), "client.id=test\n").unwrap();
    fs::write(dir.path().join("old.properties"), format!("bootstrap.servers={}\n", source.address())).unwrap();
    admin.ok(&format!("topics create copied --bootstrap {}", source.address())).await;
    admin.feed(&format!("write copied --bootstrap {}", source.address()), "a\n").await;
    admin.feed("users create monitor --password-file -", "secret").await;
    admin.ok("acls create --user monitor --operation describe-configs --cluster").await;
    monitor.ok("config get").await;
    let (foreign, at_client_port, at_internal_port) = (Certificates::new(), Vec::new(), Vec::new());
    let mut callers = Callers { admin, monitor, outsider, own, foreign, at_client_port, at_internal_port };

    expect_closed_port(&brokers[0]).await;
    for line in WITH_ONE_BROKER.split("; ") {
        if line == "transactions list" {
            open_transaction(&callers.admin, &brokers[0]).await;
        }
        callers.use_client_port(line).await;
    }
    let log_level = set_log_level(&callers.outsider).await;
    let store = store_flag(&cluster);
    for line in REPORTS.split("; ").chain([&*format!("audit {store}")]) {
        callers.use_internal_port(line, &brokers[0]).await;
    }
    callers.admin.fails("audit", "--tls-certificate").await;
    let restore = format!("restore --verify {store} {}", callers.own.flags("require", "reader").join(" "));
    succeed(&callers.outsider, &restore).await;

    for id in 1..4 {
        brokers.push(start_broker(id, &callers.own, 0).await);
    }
    wait_for_metadata(&brokers[0], |view| view.brokers().filter(|broker| broker.alive).count() == 4).await;
    callers.use_client_port("brokers drain 3").await;
    callers.use_internal_port("brokers drain 3", &brokers[0]).await;
    brokers.pop().unwrap().shut_down().await;
    callers.use_client_port("brokers remove 3").await;

    let Callers { at_client_port, at_internal_port, .. } = callers;
    expect_all(|command| command.get_arguments().any(|flag| flag.get_long() == Some("internal")), &at_internal_port);
    let others = LOCAL.split("; ").map(str::to_owned).chain([restore, log_level]).collect();
    expect_all(|_| true, &[at_client_port, at_internal_port, others].concat());
    brokers.push(source);
    shut_down_all(brokers).await;
}

/// Needs a broker in a process of its own. Returns the command.
async fn set_log_level(shell: &Shell) -> String {
    let port = ReservedPort::new();
    let listen = format!("--listen=127.0.0.1:{} --internal-listen=127.0.0.1:0", port.number);
    let _broker = shell.spawn(&format!("serve {listen} {}", ACLS.join(" ")));
    let line = format!("log-level milepost.fetch=info --bootstrap=127.0.0.1:{}", port.number);
    succeed(shell, &line).await;
    line
}

async fn open_transaction(admin: &Shell, broker: &BrokerServer) {
    admin.ok("topics create t --partitions 1").await;
    let mut client = TestClient::connect(broker).await;
    wait_until("a coordinator", async || client.find_coordinator(TRANSACTION_KEY, "open").await.0 == 0).await;
    let producer = client.init(5, "open", None).await.unwrap();
    client.produce(12, "open", producer, 0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_broker_creates_its_certificate_and_needs_one_of_a_ca_to_grow() {
    let cluster = TestCluster::new(2);
    let shell = Shell::new(cluster.data_dir(0).parent().unwrap(), &[]);
    let reader = "--tls-ca broker0/internal-tls/ca.pem --tls-certificate broker0/internal-tls/reader.pem \
                  --tls-key broker0/internal-tls/reader-key.pem";
    let ca = cluster.data_dir(0).join("internal-tls/ca.pem");
    let mut cas = Vec::new();
    for start_number in 0..3 {
        if start_number == 2 {
            fs::write(&ca, "damaged").unwrap();
        }
        let broker = start(acl_config(&cluster, 0, &[], &[])).await.unwrap();
        expect_closed_port(&broker).await;
        shell.ok(&format!("topics create t{start_number} --bootstrap {}", broker.address())).await;
        shell.ok(&format!("audit --bootstrap {} {reader}", broker.address())).await;
        let restore = format!("restore --execute {} --data-dir broker0 --authorizer acl", store_flag(&cluster));
        let output = shell.run(&restore, b"").await;
        assert!(String::from_utf8_lossy(&output.stderr).contains("is its controller"), "{output:?}");
        cas.push(fs::read(&ca).unwrap());
        broker.shut_down().await;
    }
    assert!(cas[0] == cas[1] && cas[1] != cas[2], "usable files stay");
    assert!(!ca.with_file_name("ca-key.pem").exists());

    let certificates = Certificates::new();
    let mut brokers = Vec::new();
    for (id, seeds) in [(0, &[][..]), (1, &[0])] {
        let flags = certificates.flags("require", &format!("broker-{id}"));
        brokers.push(start(acl_config(&cluster, id, seeds, &flags)).await.unwrap());
    }
    wait_for_metadata(&brokers[1], |view| view.topic_by_name("t2").is_some()).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_with_acls_does_not_start_with_an_open_port() {
    let (cluster, certificates) = (TestCluster::new(2), Certificates::new());
    expect_refusal(acl_config(&cluster, 0, &[0, 1], &[]), "seeds").await;
    expect_refusal(acl_config(&cluster, 0, &[], &certificates.flags("accept", "broker-0")), "accept").await;
    let dir = tempfile::tempdir().unwrap();
    let check = format!("config check {}", cluster.flags(0, "z", &[1]).join(" "));
    Shell::new(dir.path(), &[]).fails(&format!("{check} --authorizer=acl"), "internal_tls").await;
    Shell::new(dir.path(), &[]).ok(&format!("{check} --authorizer=report")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_with_acls_and_peers_needs_their_ca_although_it_has_no_seeds() {
    for (count, voters) in [(2, 1), (3, 3)] {
        let cluster = TestCluster::new(count);
        let mut brokers = cluster.start_all(&[0]).await;
        wait_until("the voters", async || brokers[0].cluster().root().voters().len() >= voters).await;
        brokers.remove(0).shut_down().await;
        expect_refusal(acl_config(&cluster, 0, &[], &[]), "other brokers").await;
        brokers.push(cluster.start(0, &[0]).await);
        shut_down_all(brokers).await;
    }
}
