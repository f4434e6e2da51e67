//! Compares the cross-zone traffic of Milepost and Apache Kafka with the same clients. The kernel counts the bytes.
//!
//! ```text
//! # cargo bench --bench cross_zone                     about 45 minutes; needs root, iproute2, Java and Maven
//! # cargo bench --bench cross_zone -- --quick          less than eight minutes, both systems
//!       --system NAME      only milepost, kafka or kafka-follower-fetching
//!       --workload LETTER  only a, b, c, d, g, h or i; e and f run after a
//!       --seconds N        measured time of each workload
//!       --rate N           MB/s of each zone's producer [default: 5]
//!       --latency-ms N     latency that the object store adds to each request [default: 0]
//!       --binary PATH      broker binary of another Milepost build
//!       --chart FILE       additional file for the chart
//! $ cargo bench --bench cross_zone -- --check-model target/cross_zone/report.json
//!       fails if the model of `milepost cost` differs from these results by more than 15 %
//! ```
//! Each zone is a network namespace with one link to the other zones and one to the store (`zone_network.rs`). All
//! systems have the same librdkafka clients (`tests/clients/rdkafka`, `zone-load`), which send their zone in
//! `client.id` and `client.rack` and write with `acks=all`. The results are in `target/cross_zone/report.json` and
//! `chart.svg`.
//!
//! | workload | partitions | clients in each zone |
//! |---|---|---|
//! | a | 16 | a producer for all partitions, a consumer in one group with those of the other zones |
//! | b | 100, objects of 300 KB | the same |
//! | c | 1,000 | the same |
//! | d | 16 | a producer, three consumers, each in such a group |
//! | e | after a | one zone reads everything from the beginning |
//! | f | after e | a broker stops and loses its disk, and an empty one replaces it |
//! | g | 16, storage class `journal` | as in a, and without consumers |
//! | h | 16, early acknowledgement | as in a, with `acks=1` |
//! | i | 16, storage class `auto` | as in a, and with 1 MB/s in total |
//!
//! After each workload the cost that Milepost's brokers report must be within 2 % of what the store and the kernel have
//! counted (`accounting.rs`). Before e, this is checked again with a second topic and clients in the wrong zone.
//!
//! To add a system, add a file like `kafka.rs` and a line in `suite.rs`.

mod accounting;
mod chart;
mod kafka;
mod load;
mod measure;
mod milepost;
mod model_check;
mod process;
mod report;
mod sockets;
mod store;
mod suite;
mod system;
mod targets;
mod workloads;
mod zone_network;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ::milepost_cluster::cost::Prices;
use anyhow::{Context as _, Result, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};

use crate::workloads::{BenchmarkRun, RunDurations};
use crate::zone_network::ZoneNetwork;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [command, url] if command == process::GET_COMMAND => return process::http_get(url),
        [command, latency_ms] if command == store::COMMAND => return store::serve(latency_ms).await,
        // cargo appends an argument.
        [flag, report, ..] if flag == "--check-model" => return model_check::check(Path::new(report)),
        _ => {}
    }
    let options = CrossZoneOptions::parse(arguments)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // When this program is stopped, dropping the future stops all child processes.
    tokio::select! {
        done = run(&options) => done,
        _ = terminate.recv() => bail!("terminated"),
        _ = interrupt.recv() => bail!("interrupted"),
    }
}

struct CrossZoneOptions {
    is_quick: bool,
    system: Option<String>,
    workload: Option<String>,
    seconds: Option<u64>,
    rate: u64,
    latency: Duration,
    binary: PathBuf,
    chart: Option<PathBuf>,
}

impl CrossZoneOptions {
    fn parse(arguments: Vec<String>) -> Result<CrossZoneOptions> {
        let mut options = CrossZoneOptions {
            is_quick: false,
            system: None,
            workload: None,
            seconds: None,
            rate: 5_000_000,
            latency: Duration::ZERO,
            binary: env!("CARGO_BIN_EXE_milepost").into(),
            chart: None,
        };
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let mut next = || arguments.next().with_context(|| format!("{argument} needs a value"));
            match argument.as_str() {
                "--quick" => options.is_quick = true,
                "--system" => options.system = Some(next()?),
                "--workload" => options.workload = Some(next()?),
                "--seconds" => options.seconds = Some(next()?.parse::<u64>()?.max(1)),
                "--rate" => options.rate = next()?.parse::<u64>()?.max(1) * 1_000_000,
                "--latency-ms" => options.latency = Duration::from_millis(next()?.parse()?),
                "--binary" => options.binary = next()?.into(),
                "--chart" => options.chart = Some(next()?.into()),
                // cargo passes this to every benchmark.
                "--bench" => {}
                other => bail!("unknown argument {other}"),
            }
        }
        Ok(options)
    }

    fn times(&self) -> RunDurations {
        let times = suite::times(self.is_quick);
        RunDurations { measured: self.seconds.map_or(times.measured, Duration::from_secs), ..times }
    }
}

async fn run(options: &CrossZoneOptions) -> Result<()> {
    let clients = load::build()?;
    let prices = Prices::default();
    let started = Instant::now();
    let mut rows = Vec::new();
    let mut problems = Vec::new();
    for item in suite::items(options.is_quick, options.rate, options.latency) {
        let is_selected =
            |selected: &Option<String>, name: &str| selected.as_ref().is_none_or(|selected| name == selected);
        let letter = item.workload.name.split(':').next().unwrap_or_default();
        if !is_selected(&options.system, item.which.name()) || !is_selected(&options.workload, letter) {
            continue;
        }
        // A new network for each run, so that the counters start at zero.
        let network = ZoneNetwork::new()?;
        let run = BenchmarkRun {
            network: &network,
            clients: clients.clone(),
            times: options.times(),
            workload: item.workload.clone(),
            system: item.system(&options.binary, clients.clone())?,
        };
        let name = format!("{}, {}", item.which.name(), item.workload.name);
        for row in run.rows(&mut problems).await.context(name)? {
            rows.push(row.priced(&prices));
        }
        println!("\n{}", report::table(&rows));
    }
    ensure!(!rows.is_empty(), "no such system or workload");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/cross_zone");
    report::write(&dir.join("report.json"), &rows)?;
    let chart = chart::draw(&rows);
    std::fs::write(dir.join("chart.svg"), &chart)?;
    if let Some(path) = &options.chart {
        std::fs::write(path, &chart).with_context(|| path.display().to_string())?;
    }
    let (targets, missed) = targets::check_targets(&rows);
    println!("{targets}");
    println!("{} after {:.0} s", dir.join("report.json").display(), started.elapsed().as_secs_f64());
    ensure!(problems.is_empty(), "cost accounting is wrong: {}", problems.join("; "));
    ensure!(missed == 0, "missed targets: {missed}");
    Ok(())
}
