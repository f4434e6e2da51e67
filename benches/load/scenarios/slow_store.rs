//! Throughput of one broker with a store whose requests are slow.

use std::time::{Duration, Instant};

use anyhow::Result;
use milepost_test_support::usage;

use crate::cluster::{BenchCluster, ClusterPlan};
use crate::producer::Pace;
use crate::scenarios::{LoadOptions, create_topic, produce, producer_plans};
use crate::statistics::{mb_per_second, ms};

/// With five requests of 1 MB each, they have 2 GB in flight.
const PRODUCERS: usize = 400;
const PARTITIONS: i32 = 16;
const SLOW: Duration = Duration::from_millis(1500);

/// Records stay in the memory for requests until their PUT ends. With enough of it, CPU time should be the limit.
/// The S3 server needs 12 times `--mb` of memory.
pub async fn slow_store(options: &LoadOptions) -> Result<()> {
    println!("\nfull rate into one broker, {PRODUCERS} producers");
    println!("| PUT +, ms | memory_bytes_max | MB/s | busy cores: brokers, S3 server and clients |");
    println!("|---|---|---|---|");
    for (latency, memory) in [(Duration::ZERO, "4GiB"), (SLOW, "4GiB"), (SLOW, "1GiB")] {
        let arguments = &["--memory-bytes-max", memory];
        let plan =
            ClusterPlan { latency, store_bytes: 12 * options.bytes, arguments, ..ClusterPlan::new(&options.binary) };
        let cluster = create_topic(BenchCluster::start(plan).await?, PARTITIONS).await?;
        let pace = Pace::Closed { bytes: 8 * options.bytes / PRODUCERS as u64 };
        let mut plans = producer_plans(&cluster, PRODUCERS, |_, _| (0..PARTITIONS).collect(), pace);
        plans.truncate(PRODUCERS);
        let cpu = || anyhow::Ok(cluster.broker_cpu()? + cluster.store_cpu()? + usage::cpu(std::process::id())?);
        let cpu_before = cpu()?;
        let started = Instant::now();
        let bytes = produce(plans, started).await?.bytes;
        let elapsed = started.elapsed();
        let cores = (cpu()? - cpu_before).as_secs_f64() / elapsed.as_secs_f64();
        println!("| {} | {memory} | {:.0} | {cores:.2} |", ms(latency), mb_per_second(bytes, elapsed));
    }
    Ok(())
}
