//! The benchmark clients: one process of `zone-load` (tests/clients/rdkafka) per zone, controlled by text commands on
//! its standard input.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::process::{self, ChildProcess};
use crate::zone_network::{Zone, ZoneNetwork, zone_name};

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

pub const VALUE_BYTES: u32 = 1000;

/// How Milepost stores and acknowledges the records of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicClass {
    Default,
    Journal,
    Auto,
    Early,
}

impl TopicClass {
    fn config(self) -> Option<&'static str> {
        match self {
            TopicClass::Default => None,
            TopicClass::Journal => Some("milepost.storage.class=journal"),
            TopicClass::Auto => Some("milepost.storage.class=auto"),
            TopicClass::Early => Some("milepost.acks.early=true"),
        }
    }

    pub fn uses_journal(self) -> bool {
        matches!(self, TopicClass::Journal | TopicClass::Auto)
    }
}

/// The workload of the clients in one zone.
#[derive(Clone, Debug)]
pub struct ClientLoad {
    pub topic: String,
    pub class: TopicClass,
    pub partitions: u32,
    /// Bytes of record values that the zone's producer sends per second.
    pub bytes_per_second: u64,
    pub linger_ms: u32,
    /// The partitions that each reader of the zone reads.
    pub read: ReadAssignment,
    pub readers: u32,
    pub from_beginning: bool,
    /// The zone in `client.id` and `client.rack`, if it is not that of the clients.
    pub wrong_zone: Option<Zone>,
}

#[derive(Clone, Debug)]
pub enum ReadAssignment {
    Partitions(Vec<u32>),
    /// The partitions that the consumer group assigns. Each zone has one member.
    GroupAssignment,
}

pub struct Clients {
    _process: ChildProcess,
    commands: ChildStdin,
    responses: mpsc::Receiver<String>,
}

/// Results of one zone's clients, since their start or between two marks.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ClientStats {
    pub sent_records: u64,
    pub acked_records: u64,
    pub acked_bytes: u64,
    pub failed_records: u64,
    pub read_records: u64,
    pub read_bytes: u64,
    pub ack_us: LatencyHistogram,
    pub end_to_end_us: LatencyHistogram,
    pub errors: BTreeMap<String, u64>,
}

/// A histogram: upper limit in microseconds to number of values.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Vec<(u64, u64)>")]
pub struct LatencyHistogram(BTreeMap<u64, u64>);

/// Builds the program if its sources have changed, and returns its path.
pub fn build() -> Result<PathBuf> {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients");
    let script = ". ./build.sh && build_rdkafka_cases && echo \"$RDKAFKA_ZONE_LOAD\"";
    let output = Command::new("bash").args(["-c", script]).current_dir(clients).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "the clients failed to build");
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}

/// Creates a topic from inside `zone`.
pub async fn create_topic(
    program: &Path,
    network: &ZoneNetwork,
    zone: Zone,
    bootstrap: &str,
    plan: &ClientLoad,
) -> Result<()> {
    let mut command = process::command(&network.zone(zone), program);
    command.args(["create", "--bootstrap", bootstrap, "--topic", &plan.topic]);
    command.args(["--partitions", &plan.partitions.to_string()]);
    if let Some(config) = plan.class.config() {
        command.args(["--configs", config]);
    }
    ChildProcess::spawn(command)?.finish().await.context("the topic could not be created")
}

/// Waits until the metadata from `bootstrap` contains this many brokers.
pub async fn wait_brokers(
    program: &Path,
    network: &ZoneNetwork,
    zone: Zone,
    bootstrap: &str,
    brokers: usize,
) -> Result<()> {
    let mut command = process::command(&network.zone(zone), program);
    command.args(["wait", "--bootstrap", bootstrap, "--brokers", &brokers.to_string()]);
    ChildProcess::spawn(command)?.finish().await.with_context(|| format!("{bootstrap} does not list {brokers} brokers"))
}

impl Clients {
    /// Starts the clients of a zone and waits until they are ready.
    pub async fn start(
        program: &Path,
        network: &ZoneNetwork,
        zone: Zone,
        (bootstrap, consumer_bootstrap): (&str, &str),
        plan: &ClientLoad,
    ) -> Result<Clients> {
        let mut command = process::command(&network.zone(zone), program);
        command.args(["run", "--bootstrap", bootstrap, "--consumer-bootstrap", consumer_bootstrap]);
        command.args(["--zone", &zone_name(plan.wrong_zone.unwrap_or(zone)), "--topic", &plan.topic]);
        command.args(["--acks", if plan.class == TopicClass::Early { "1" } else { "all" }]);
        match &plan.read {
            ReadAssignment::Partitions(partitions) => {
                let partitions: Vec<String> = partitions.iter().map(u32::to_string).collect();
                command.args(["--read", &partitions.join(",")]);
            }
            ReadAssignment::GroupAssignment => {
                command.args(["--group", &plan.topic]);
            }
        }
        let numbers = [
            ("--partitions", u64::from(plan.partitions)),
            ("--bytes-per-second", plan.bytes_per_second),
            ("--value-bytes", u64::from(VALUE_BYTES)),
            ("--linger-ms", u64::from(plan.linger_ms)),
            ("--readers", u64::from(plan.readers)),
        ];
        for (name, number) in numbers {
            command.args([name, &number.to_string()]);
        }
        command.args(["--from", if plan.from_beginning { "beginning" } else { "end" }]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = ChildProcess::spawn(command)?;
        let commands = process.child().stdin.take().context("no input")?;
        let output = BufReader::new(process.child().stdout.take().context("no output")?);
        let (lines, responses) = mpsc::channel(4);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if lines.blocking_send(line).is_err() {
                    return;
                }
            }
        });
        let mut clients = Clients { _process: process, commands, responses };
        let ready = clients.receive_line(READY_TIMEOUT).await?;
        ensure!(ready == "ready", "unexpected output of the clients: {ready}");
        Ok(clients)
    }

    pub fn begin(&mut self) -> Result<()> {
        self.send_command("begin")
    }

    /// Returns the results since the last mark.
    pub async fn mark(&mut self) -> Result<ClientStats> {
        self.send_command("mark")?;
        Ok(serde_json::from_str(&self.receive_line(RESPONSE_TIMEOUT).await?)?)
    }

    /// Stops the producer. Returns when the result of every record is known.
    pub async fn halt(&mut self) -> Result<ClientStats> {
        self.send_command("halt")?;
        Ok(serde_json::from_str(&self.receive_line(RESPONSE_TIMEOUT).await?)?)
    }

    fn send_command(&mut self, command: &str) -> Result<()> {
        writeln!(self.commands, "{command}").context("the clients have exited")
    }

    async fn receive_line(&mut self, time: Duration) -> Result<String> {
        let line = tokio::time::timeout(time, self.responses.recv()).await;
        line.with_context(|| format!("no output from the clients for {time:?}"))?.context("the clients have exited")
    }
}

impl ClientStats {
    pub fn since(mut self, before: &ClientStats) -> ClientStats {
        self.sent_records -= before.sent_records;
        self.acked_records -= before.acked_records;
        self.acked_bytes -= before.acked_bytes;
        self.failed_records -= before.failed_records;
        self.read_records -= before.read_records;
        self.read_bytes -= before.read_bytes;
        self.ack_us.subtract(&before.ack_us);
        self.end_to_end_us.subtract(&before.end_to_end_us);
        self.errors.iter_mut().for_each(|(error, count)| *count -= before.errors.get(error).unwrap_or(&0));
        self
    }

    pub fn add(&mut self, other: &ClientStats) {
        self.sent_records += other.sent_records;
        self.acked_records += other.acked_records;
        self.acked_bytes += other.acked_bytes;
        self.failed_records += other.failed_records;
        self.read_records += other.read_records;
        self.read_bytes += other.read_bytes;
        self.ack_us.add(&other.ack_us);
        self.end_to_end_us.add(&other.end_to_end_us);
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
    }
}

impl From<Vec<(u64, u64)>> for LatencyHistogram {
    fn from(buckets: Vec<(u64, u64)>) -> LatencyHistogram {
        let mut times = LatencyHistogram::default();
        for (up_to, count) in buckets {
            *times.0.entry(up_to).or_default() += count;
        }
        times
    }
}

impl LatencyHistogram {
    /// The time in milliseconds that `share` of the values do not exceed, or `None` without values.
    pub fn ms(&self, share: f64) -> Option<f64> {
        let target = (self.0.values().sum::<u64>() as f64 * share).ceil().max(1.0) as u64;
        let mut passed = 0;
        let reached = self.0.iter().find(|(_, count)| {
            passed += **count;
            passed >= target
        });
        reached.map(|(up_to_us, _)| *up_to_us as f64 / 1e3)
    }

    fn add(&mut self, other: &LatencyHistogram) {
        other.0.iter().for_each(|(up_to, count)| *self.0.entry(*up_to).or_default() += count);
    }

    fn subtract(&mut self, before: &LatencyHistogram) {
        before.0.iter().for_each(|(up_to, count)| *self.0.entry(*up_to).or_default() -= count);
        self.0.retain(|_, count| *count > 0);
    }
}
