//! Throughput and CPU time at full rate.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use milepost_test_support::usage;

use crate::cluster::{BROKERS, BenchCluster, BrokerProcess, CACHE_BYTES, ClusterPlan};
use crate::consumer::{self, ReadUntil};
use crate::producer::{Pace, SharedLoad};
use crate::relay::relay_cpu_per_gb;
use crate::scenarios::partitions::idle_usage;
use crate::scenarios::{LoadOptions, MB, consumer_plan, create_topic, produce, producer_plans};
use crate::statistics::{Latencies, cpu_per_gb, mb_per_second, median};

/// Maximum throughput: produce through all three brokers, then consume from their caches.
///
/// Estimate per GB produced: the kernel copies each byte in and out (0.3 s), a copy in the broker and a
/// checksum (0.3 s), 16 k frames of 64 KB (0.1 s), 140 PUTs at 0.2 ms, 140 entries on three brokers at 85 µs: about 1
/// s.
///
/// Object compaction begins ten seconds after the start, and uploads every byte again. The column "uploaded" shows how
/// much of it a run includes: about 1.0 bytes per produced byte with the default `--mb`, and up to 2.0 in a long run.
///
/// The column "above idle" subtracts the CPU time of idle brokers. The target applies to the column "brokers". The
/// column "relay" is measured after each run, and is about the least that a broker could take: see [`crate::relay`].
pub async fn throughput(options: &LoadOptions) -> Result<()> {
    println!(
        "\nfull rate, 1 KB records in 64 KB batches, default budget, full caches; CPU-s/GB; targets: 1.2 in, 1.0 out \
         of cache"
    );
    println!(
        "| producers × batches per request | in: MB/s | uploaded | brokers | above idle | relay | S3 server | clients \
         | ack p50 / p99 ms | out: MB/s | brokers | clients |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|");
    let idle_cores = measure_idle(options).await?;
    for (batches, end) in [(1, ProducersEnd::Separately), (16, ProducersEnd::Separately), (1, ProducersEnd::Together)] {
        let (mut runs, mut relay_runs) = (Vec::new(), Vec::new());
        for _ in 0..options.runs {
            runs.push(measure_throughput(options, ClusterPlan::new(&options.binary), batches, end).await?);
            relay_runs.push(relay_cpu_per_gb(options.bytes)?);
        }
        let median_of = |value: fn(&ThroughputRun) -> f64| median_of_runs(&runs, value);
        println!(
            "| {} × {batches}{} | {:.0} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {} | {:.0} | {:.2} | {:.2} |",
            BATCHES_IN_FLIGHT / batches * BROKERS,
            if end == ProducersEnd::Together { ", ending together" } else { "" },
            median_of(|run| run.produce.mb_per_second),
            median_of(|run| run.uploaded_per_byte),
            median_of(|run| run.produce.broker_cpu_per_gb),
            median(runs.iter().map(|run| run.produce.broker_cpu_per_gb_above(idle_cores)).collect()),
            median(relay_runs),
            median_of(|run| run.produce.store_cpu_per_gb),
            median_of(|run| run.produce.client_cpu_per_gb),
            Latencies::new(runs.iter().flat_map(|run| run.ack_latencies.iter().copied()).collect()).format_p50_p99(),
            median_of(|run| run.consume.mb_per_second),
            median_of(|run| run.consume.broker_cpu_per_gb),
            median_of(|run| run.consume.client_cpu_per_gb),
        );
    }
    println!("idle brokers use {idle_cores:.3} cores");
    Ok(())
}

/// The cores that the brokers use together without any client.
async fn measure_idle(options: &LoadOptions) -> Result<f64> {
    let cluster = BenchCluster::start(ClusterPlan::new(&options.binary)).await?;
    let cluster = create_topic(cluster, (BROKERS * BATCHES_IN_FLIGHT) as i32).await?;
    let (cpu_percent, _) = idle_usage(&cluster, options.seconds).await?;
    Ok(cpu_percent.iter().sum::<f64>() / 100.0)
}

/// Batches of all producers of a broker. With several requests in flight they are 10 MB, more than an object: objects
/// are sealed by size and not by the request budget.
const BATCHES_IN_FLIGHT: usize = 32;
/// Fits in the cache of every broker.
const CACHED_BYTES: u64 = 64 * MB;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ProducersEnd {
    /// Each has the same number of bytes. The last ones fill no object and wait for the request budget, which can take
    /// more than half of the run.
    Separately,
    /// All send until the run ends. Only this shows the maximum rate.
    Together,
}

pub struct ThroughputRun {
    pub produce: ResourceUse,
    pub consume: ResourceUse,
    ack_latencies: Vec<Duration>,
    /// Bytes that were sent to the store per produced byte.
    uploaded_per_byte: f64,
}

pub struct ResourceUse {
    mb_per_second: f64,
    pub broker_cpu_per_gb: f64,
    /// The parts of `broker_cpu_per_gb`.
    pub cpu_per_gb_by_broker: Vec<f64>,
    pub store_cpu_per_gb: f64,
    pub client_cpu_per_gb: f64,
}

impl ResourceUse {
    fn broker_cpu_per_gb_above(&self, idle_cores: f64) -> f64 {
        self.broker_cpu_per_gb - idle_cores * 1000.0 / self.mb_per_second
    }
}

pub fn median_of_runs(runs: &[ThroughputRun], value: fn(&ThroughputRun) -> f64) -> f64 {
    median(runs.iter().map(value).collect())
}

/// CPU time of the cluster and of this process at the start of a measurement.
struct ResourceMeter<'a> {
    cluster: &'a BenchCluster,
    broker_cpu: Vec<Duration>,
    store_cpu: Duration,
    client_cpu: Duration,
    started: Instant,
}

impl ResourceMeter<'_> {
    fn start(cluster: &BenchCluster) -> Result<ResourceMeter<'_>> {
        Ok(ResourceMeter {
            cluster,
            broker_cpu: cluster.brokers.iter().map(BrokerProcess::cpu).collect::<Result<_>>()?,
            store_cpu: cluster.store_cpu()?,
            client_cpu: usage::cpu(std::process::id())?,
            started: Instant::now(),
        })
    }

    fn finish(self, bytes: u64) -> Result<ResourceUse> {
        let elapsed = self.started.elapsed();
        let mut cpu_per_gb_by_broker = Vec::new();
        for (broker, before) in self.cluster.brokers.iter().zip(self.broker_cpu) {
            cpu_per_gb_by_broker.push(cpu_per_gb(broker.cpu()? - before, bytes));
        }
        Ok(ResourceUse {
            mb_per_second: mb_per_second(bytes, elapsed),
            broker_cpu_per_gb: cpu_per_gb_by_broker.iter().sum(),
            cpu_per_gb_by_broker,
            store_cpu_per_gb: cpu_per_gb(self.cluster.store_cpu()? - self.store_cpu, bytes),
            client_cpu_per_gb: cpu_per_gb(usage::cpu(std::process::id())? - self.client_cpu, bytes),
        })
    }
}

/// Produces and consumes with `batches` batches per request.
pub async fn measure_throughput(
    options: &LoadOptions,
    plan: ClusterPlan<'_>,
    batches: usize,
    end: ProducersEnd,
) -> Result<ThroughputRun> {
    let per_broker = BATCHES_IN_FLIGHT / batches;
    let clients = BROKERS * per_broker;
    let fill_bytes = CACHE_BYTES * BROKERS as u64 * 3 / 2;
    // Object compaction may upload every byte again.
    let store_bytes = 2 * (CACHED_BYTES + fill_bytes + options.bytes.min(1000 * MB));
    let plan = ClusterPlan { store_bytes, ..plan };
    let cluster = create_topic(BenchCluster::start(plan).await?, (clients * batches) as i32).await?;
    let partitions = |broker: usize, n: usize| {
        let first = (broker * per_broker + n) * batches;
        (first as i32..(first + batches) as i32).collect::<Vec<i32>>()
    };
    let pace = |bytes: u64| Pace::Closed { bytes: bytes / clients as u64 };
    let epoch = Instant::now();

    // First write the bytes that are read later, so that the caches contain all of them. This also warms up the
    // cluster.
    produce(producer_plans(&cluster, per_broker, partitions, pace(CACHED_BYTES)), epoch).await?;
    let meter = ResourceMeter::start(&cluster)?;
    let until = ReadUntil::Bytes(options.bytes / clients as u64);
    let consumers = (0..BROKERS)
        .flat_map(|broker| (0..per_broker).map(move |n| (broker, n)))
        .map(|(broker, n)| consumer::run(consumer_plan(&cluster, broker, partitions(broker, n), until.clone()), epoch));
    let reports = try_join_all(consumers).await?;
    let consume = meter.finish(reports.iter().map(|report| report.bytes).sum())?;

    produce(producer_plans(&cluster, per_broker, partitions, pace(fill_bytes)), epoch).await?;
    let uploaded_before = cluster.uploaded_bytes()?;
    let pace = match end {
        ProducersEnd::Separately => pace(options.bytes),
        ProducersEnd::Together => Pace::ClosedTogether(SharedLoad::new(options.bytes)),
    };
    let meter = ResourceMeter::start(&cluster)?;
    let report = produce(producer_plans(&cluster, per_broker, partitions, pace), epoch).await?;
    let produce = meter.finish(report.bytes)?;
    let uploaded_per_byte = (cluster.uploaded_bytes()? - uploaded_before) as f64 / report.bytes as f64;
    Ok(ThroughputRun { produce, consume, ack_latencies: report.latencies, uploaded_per_byte })
}
