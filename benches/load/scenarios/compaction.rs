//! CPU time of object compaction.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milepost_test_support::usage;

use crate::cluster::{BROKERS, BenchCluster, ClusterPlan};
use crate::producer::{Pace, SharedLoad};
use crate::scenarios::{LoadOptions, MB, create_topic, produce, producer_plans};
use crate::statistics::{cpu_per_gb, median};

const PRODUCERS_PER_BROKER: usize = 32;
/// The last records fill no object, and wait for minutes.
const REMAINING_BYTES_MAX: u64 = 100 * MB;
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Produces at full rate, then measures the brokers while they compact. Compaction begins ten seconds after the start, so
/// with a large `--mb` only its end is measured.
pub async fn compaction(options: &LoadOptions) -> Result<()> {
    println!("\nobject compaction of 64 KB batches, without clients");
    println!("| brokers that write each partition | CPU-s per GB rewritten | largest sampled resident set, MB |");
    println!("|---|---|---|");
    for writers in [1, BROKERS] {
        let (mut cpu, mut memory) = (Vec::new(), Vec::new());
        for _ in 0..options.runs {
            let run = measure(options, writers).await?;
            cpu.push(run.cpu_per_gb);
            memory.push((run.resident_bytes_max / MB) as f64);
        }
        println!("| {writers} | {:.2} | {:.0} |", median(cpu), median(memory));
    }
    Ok(())
}

struct CompactionRun {
    cpu_per_gb: f64,
    resident_bytes_max: u64,
}

async fn measure(options: &LoadOptions, writers: usize) -> Result<CompactionRun> {
    let partitions = BROKERS * PRODUCERS_PER_BROKER / writers;
    let plan = ClusterPlan { store_bytes: 2 * options.bytes, ..ClusterPlan::new(&options.binary) };
    let cluster = create_topic(BenchCluster::start(plan).await?, partitions as i32).await?;
    let partition = |broker: usize, n: usize| vec![((broker * PRODUCERS_PER_BROKER + n) % partitions) as i32];
    let pace = Pace::ClosedTogether(SharedLoad::new(options.bytes));
    let started = Instant::now();
    produce(producer_plans(&cluster, PRODUCERS_PER_BROKER, partition, pace), started).await?;

    let mut uploaded = cluster.uploaded_bytes()?;
    let uploaded_before = uploaded;
    let mut cpu_before = cluster.broker_cpu()?;
    let mut cpu = Duration::ZERO;
    let mut previous_interval_cpu = Duration::ZERO;
    let mut resident_bytes_max = 0;
    while uploaded + REMAINING_BYTES_MAX < 2 * options.bytes {
        ensure!(started.elapsed() < WAIT_MAX, "compaction has not ended after {WAIT_MAX:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
        let added = cluster.uploaded_bytes()? - uploaded;
        let cpu_now = cluster.broker_cpu()?;
        let interval_cpu = cpu_now - std::mem::replace(&mut cpu_before, cpu_now);
        // The wait for the settled watermarks does not count, except its last interval, in which jobs may have begun to read.
        if added > 0 {
            cpu += std::mem::take(&mut previous_interval_cpu) + interval_cpu;
        } else {
            previous_interval_cpu = interval_cpu;
        }
        uploaded += added;
        for broker in &cluster.brokers {
            resident_bytes_max = resident_bytes_max.max(usage::resident_bytes(broker.pid())?);
        }
    }
    let rewritten = uploaded - uploaded_before;
    ensure!(rewritten > 0, "nothing was left to compact");
    Ok(CompactionRun { cpu_per_gb: cpu_per_gb(cpu, rewritten), resident_bytes_max })
}
