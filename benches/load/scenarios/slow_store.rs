//! Throughput of one broker with a store whose requests are slow.

use std::time::{Duration, Instant};

use anyhow::Result;
use milepost_test_support::usage;

use crate::cluster::{BenchCluster, ClusterPlan, touch_memory};
use crate::producer::Pace;
use crate::scenarios::{LoadOptions, create_topic, produce, producer_plans};
use crate::statistics::{mb_per_second, ms};

/// With five requests of 1 MB each, they have 2 GB in flight.
const PRODUCERS: usize = 400;
const PARTITIONS: i32 = 16;
const SLOW: Duration = Duration::from_millis(1500);

/// Records stay in the memory for requests until their PUT ends. With enough of it, CPU time should be the limit.
/// While the last PUT is delayed, the producers have nothing left to send, so the last column omits that time.
/// The S3 server needs 12 times `--mb` of memory.
pub async fn slow_store(options: &LoadOptions) -> Result<()> {
    println!("\nfull rate into one broker, {PRODUCERS} producers");
    println!(
        "| PUT +, ms | memory_bytes_max | MB/s | busy cores: brokers, S3 server and clients | without the last delay |"
    );
    println!("|---|---|---|---|---|");
    for (latency, memory) in [(Duration::ZERO, "8GiB"), (SLOW, "8GiB"), (SLOW, "4GiB"), (SLOW, "1GiB")] {
        let arguments = &["--memory-bytes-max", memory];
        let plan =
            ClusterPlan { latency, store_bytes: 12 * options.bytes, arguments, ..ClusterPlan::new(&options.binary) };
        let cluster = create_topic(BenchCluster::start(plan).await?, PARTITIONS).await?;
        let pace = Pace::Closed { bytes: 8 * options.bytes / PRODUCERS as u64 };
        let mut plans = producer_plans(&cluster, PRODUCERS, |_, _| (0..PARTITIONS).collect(), pace);
        plans.truncate(PRODUCERS);
        // For the requests in flight. Otherwise page faults may stall a client within a frame until it is disconnected.
        touch_memory(4 * options.bytes);
        let cpu = || anyhow::Ok(cluster.broker_cpu()? + cluster.store_cpu()? + usage::cpu(std::process::id())?);
        let cpu_before = cpu()?;
        let started = Instant::now();
        let bytes = produce(plans, started).await?.bytes;
        let elapsed = started.elapsed();
        let cpu = cpu()? - cpu_before;
        let sending = elapsed - latency;
        println!(
            "| {} | {memory} | {:.0} | {:.2} | {:.0} MB/s, {:.2} cores |",
            ms(latency),
            mb_per_second(bytes, elapsed),
            cpu.div_duration_f64(elapsed),
            mb_per_second(bytes, sending),
            cpu.div_duration_f64(sending),
        );
    }
    Ok(())
}
