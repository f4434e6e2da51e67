//! Throughput of one broker with a store whose requests are slow.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use milepost_test_support::usage;
use tokio::time::sleep;

use crate::cluster::{BenchCluster, ClusterPlan, touch_memory};
use crate::producer::{self, Pace, SharedLoad};
use crate::scenarios::{LoadOptions, create_topic, producer_plans};
use crate::statistics::{mb_per_second, ms};

/// With five requests of 1 MB each, they have 2.6 GB in flight. That is enough for 1.7 GB/s.
const PRODUCERS: usize = 500;
const PARTITIONS: i32 = 16;
const SLOW: Duration = Duration::from_millis(1500);
/// For both ends of the producers' connections. With buffers of its own choice, Linux may exceed `tcp_mem`. It then
/// drops packets, and connections stall for seconds.
const SOCKET_BUFFER_BYTES: u32 = 256 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Records stay in the memory for requests until their PUT ends. With enough memory, CPU time should be the limit.
///
/// The steady state lasts from when a quarter of the bytes is acknowledged until the last request is sent. It omits
/// the first PUTs, during which nothing can be acknowledged, and the last ones, during which the producers have nothing
/// to send. The S3 server needs 13 times `--mb` of memory.
pub async fn slow_store(options: &LoadOptions) -> Result<()> {
    println!(
        "\nfull rate into one broker, {PRODUCERS} producers; busy cores of brokers, S3 server and clients together"
    );
    println!("| PUT +, ms | memory_bytes_max | whole run | steady state |");
    println!("|---|---|---|---|");
    let socket_buffer = SOCKET_BUFFER_BYTES.to_string();
    // The slowest run is shorter, because object compaction would fill the S3 server.
    for (latency, memory, factor) in
        [(Duration::ZERO, "8GiB", 10), (SLOW, "8GiB", 10), (SLOW, "4GiB", 10), (SLOW, "1GiB", 5)]
    {
        let arguments = &["--memory-bytes-max", memory, "--socket-buffer-bytes", &socket_buffer];
        let plan =
            ClusterPlan { latency, store_bytes: 13 * options.bytes, arguments, ..ClusterPlan::new(&options.binary) };
        let mut cluster = create_topic(BenchCluster::start(plan).await?, PARTITIONS).await?;
        cluster.brokers[0].address.send_buffer_bytes = Some(SOCKET_BUFFER_BYTES);
        // For the requests in flight.
        touch_memory(4 * options.bytes);
        let (whole_run, steady_state) = measure(&cluster, factor * options.bytes).await?;
        println!("| {} | {memory} | {whole_run} | {steady_state} |", ms(latency));
    }
    Ok(())
}

/// Returns the rates of the whole run and of its steady state.
async fn measure(cluster: &BenchCluster, bytes: u64) -> Result<(String, String)> {
    let load = SharedLoad::new(bytes);
    let mut plans =
        producer_plans(cluster, PRODUCERS, |_, _| (0..PARTITIONS).collect(), Pace::ClosedTogether(load.clone()));
    plans.truncate(PRODUCERS);
    let steady_state = async {
        while load.acknowledged_bytes() < bytes / 4 {
            sleep(POLL_INTERVAL).await;
        }
        let start = Progress::now(cluster, &load)?;
        while !load.is_sent() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(Progress::now(cluster, &load)?.rates_since(&start))
    };
    let start = Progress::now(cluster, &load)?;
    // One task each. Otherwise the producers share Tokio's cooperative budget, and some stall within a frame.
    let tasks = plans.into_iter().map(|plan| tokio::spawn(producer::run(plan, start.time)));
    let producing = try_join_all(tasks.map(async |task| task.await?));
    let (_, steady_state) = tokio::try_join!(producing, steady_state)?;
    Ok((Progress::now(cluster, &load)?.rates_since(&start), steady_state))
}

struct Progress {
    time: Instant,
    acknowledged_bytes: u64,
    cpu: Duration,
}

impl Progress {
    fn now(cluster: &BenchCluster, load: &SharedLoad) -> Result<Progress> {
        let cpu = cluster.broker_cpu()? + cluster.store_cpu()? + usage::cpu(std::process::id())?;
        Ok(Progress { time: Instant::now(), acknowledged_bytes: load.acknowledged_bytes(), cpu })
    }

    fn rates_since(&self, start: &Progress) -> String {
        let elapsed = self.time - start.time;
        // A shorter time may contain only one burst of acknowledgements.
        if elapsed < 2 * SLOW {
            return "too short".into();
        }
        let rate = mb_per_second(self.acknowledged_bytes - start.acknowledged_bytes, elapsed);
        let cores = (self.cpu - start.cpu).div_duration_f64(elapsed);
        format!("{rate:.0} MB/s and {cores:.2} cores for {elapsed:.1?}")
    }
}
