//! End-to-end load on a real cluster: three brokers in three zones and an S3 server, each in its own process.
//!
//! ```text
//! $ cargo bench --bench load                      all scenarios, about fifteen minutes
//! $ cargo bench --bench load -- paced single      some scenarios: paced, objects, throughput, compaction, compressed,
//!                                                 tls, single, sequential, transactional, partitions, polls,
//!                                                 slow-store, compare
//!       --runs N      number of runs, of which the median is printed [default: 3]
//!       --seconds N   duration of paced load, sequential load and idle measurements [default: 10]
//!       --rate N      MB/s of paced load [default: 5]
//!       --binary PATH broker binary of another build
//!       --baseline PATH  broker binary that `compare` compares with
//!       --mb N        bytes written and read at full rate, in MB [default: 1000]
//! ```
//! CPU time is measured per process by the operating system, so that clients and the S3 server are separate from the
//! brokers. On loopback the sender pays for much of the receiver's work in the kernel. On a busy machine latencies
//! grow, but CPU time grows less: compare CPU time, and only within one run.

mod cluster;
mod consumer;
mod frame;
mod producer;
mod relay;
mod scenarios;
mod statistics;
mod tls;
mod topics;
mod transactions;
mod wire;

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use tokio::signal::unix::{SignalKind, signal};

use crate::scenarios::LoadOptions;

const SCENARIOS: [&str; 13] = [
    "paced",
    "objects",
    "throughput",
    "compaction",
    "compressed",
    "tls",
    "single",
    "sequential",
    "transactional",
    "partitions",
    "polls",
    "slow-store",
    "compare",
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [command, latency_ms, store_bytes, keystore @ ..] = &arguments[..]
        && command == cluster::STORE_COMMAND
    {
        return cluster::serve_store(latency_ms, store_bytes, keystore.first().map(Path::new)).await;
    }
    let (options, scenarios) = parse(arguments)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Kill the child processes when this process is stopped.
    tokio::select! {
        result = run(&options, scenarios) => result,
        _ = terminate.recv() => bail!("terminated"),
        _ = interrupt.recv() => bail!("interrupted"),
    }
}

async fn run(options: &LoadOptions, scenarios: Vec<String>) -> Result<()> {
    for scenario in scenarios {
        match scenario.as_str() {
            "paced" => scenarios::paced(options).await,
            "objects" => scenarios::objects(options).await,
            "throughput" => scenarios::throughput(options).await,
            "compaction" => scenarios::compaction(options).await,
            "compressed" => scenarios::compressed(options).await,
            "tls" => scenarios::tls(options).await,
            "single" => scenarios::single(options).await,
            "sequential" => scenarios::sequential(options).await,
            "transactional" => scenarios::transactional(options).await,
            "partitions" => scenarios::partitions(options).await,
            "polls" => scenarios::polls(options).await,
            "slow-store" => scenarios::slow_store(options).await,
            "compare" => scenarios::compare(options).await,
            other => bail!("unknown scenario {other}, expected one of {SCENARIOS:?}"),
        }
        .with_context(|| format!("scenario {scenario}"))?;
    }
    Ok(())
}

fn parse(arguments: Vec<String>) -> Result<(LoadOptions, Vec<String>)> {
    let binary = env!("CARGO_BIN_EXE_milepost").to_owned();
    let mut options =
        LoadOptions { binary, baseline: None, runs: 3, seconds: 10, rate: 5_000_000, bytes: 1_000_000_000 };
    let mut names = Vec::new();
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let mut next = || arguments.next().context("an argument needs a value");
        match argument.as_str() {
            "--runs" => options.runs = next()?.parse::<usize>()?.max(1),
            "--seconds" => options.seconds = next()?.parse::<u64>()?.max(1),
            "--mb" => options.bytes = next()?.parse::<u64>()? * 1_000_000,
            "--rate" => options.rate = next()?.parse::<u64>()?.max(1) * 1_000_000,
            "--binary" => options.binary = next()?,
            "--baseline" => options.baseline = Some(next()?),
            // cargo passes this argument to every benchmark.
            "--bench" => {}
            other => names.push(other.to_owned()),
        }
    }
    if names.is_empty() {
        names = SCENARIOS.map(str::to_owned).to_vec();
    }
    Ok((options, names))
}
