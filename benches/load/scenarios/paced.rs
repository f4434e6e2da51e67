//! Latency and CPU time at a steady rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use milepost_wire::batch::NO_PRODUCER;

use crate::cluster::BROKERS;
use crate::consumer::{self, ReadUntil};
use crate::frame::BatchShape;
use crate::producer::{self, Pace};
use crate::scenarios::{LATENCIES, LoadOptions, MB, UNLIMITED_PUTS, consumer_plan, producer_plans, start};
use crate::statistics::{Latencies, cpu_per_gb, mb_per_second, median, ms};

/// The results of [`measure_paced`].
struct PacedRun {
    bytes: u64,
    elapsed: Duration,
    broker_cpu: Duration,
    acks: Vec<Duration>,
    /// Time from sending a record until a consumer has it.
    same_zone: Vec<Duration>,
    other_zones: Vec<Duration>,
}

/// A steady rate over three brokers with one batch of 64 KB per request, and a consumer of all partitions in each zone.
async fn measure_paced(options: &LoadOptions, rate: u64, latency: Duration, budget: Option<u32>) -> Result<PacedRun> {
    const PRODUCERS_PER_BROKER: usize = 4;
    const PARTITIONS: i32 = (BROKERS * PRODUCERS_PER_BROKER) as i32;
    let cluster = start(options, latency, budget, PARTITIONS).await?;
    let time = Duration::from_secs(options.seconds);
    let producers = PARTITIONS as u64;
    let batch_bytes = BatchShape::FULL_64_KB.batch(NO_PRODUCER).len() as u64;
    let interval = Duration::from_nanos(batch_bytes * 1_000_000_000 * producers / rate);
    let partition = |broker: usize, n: usize| vec![(broker * PRODUCERS_PER_BROKER + n) as i32];
    let plans = producer_plans(&cluster, PRODUCERS_PER_BROKER, partition, Pace::Open { interval, time });
    let epoch = Instant::now();
    let stopped = Arc::new(AtomicBool::new(false));
    let consumer = |broker: usize| {
        let until = ReadUntil::Stopped(stopped.clone());
        tokio::spawn(consumer::run(consumer_plan(&cluster, broker, (0..PARTITIONS).collect(), until), epoch))
    };
    let consumers: Vec<_> = (0..BROKERS).map(consumer).collect();
    let cpu = cluster.broker_cpu()?;
    let started = Instant::now();
    // Producers of a real cluster do not send at the same time.
    let staggered = plans.into_iter().enumerate().map(|(n, plan)| async move {
        tokio::time::sleep(interval * n as u32 / producers as u32).await;
        producer::run(plan, epoch).await
    });
    let reports = try_join_all(staggered).await?;
    let mut run = PacedRun {
        bytes: reports.iter().map(|report| report.bytes).sum(),
        elapsed: started.elapsed(),
        broker_cpu: cluster.broker_cpu()? - cpu,
        acks: reports.into_iter().flat_map(|report| report.latencies).collect(),
        same_zone: Vec::new(),
        other_zones: Vec::new(),
    };
    tokio::time::sleep(Duration::from_millis(500)).await;
    stopped.store(true, Ordering::Relaxed);
    for (broker, consumer) in consumers.into_iter().enumerate() {
        for (partition, time) in consumer.await??.latencies {
            let is_same_zone = partition as usize / PRODUCERS_PER_BROKER == broker;
            if is_same_zone { run.same_zone.push(time) } else { run.other_zones.push(time) }
        }
    }
    Ok(run)
}

/// Estimate: ack = PUT + 1 fsync on two brokers + 2 hops, so the added latency and 3 to 5 ms.
pub async fn paced(options: &LoadOptions) -> Result<()> {
    println!(
        "\n{} MB/s, one 64 KB batch per request, 12 producers; ms; targets: PUT + 5 at p50, PUT + 15 at p99 without \
         budget",
        options.rate / MB
    );
    println!(
        "| PUT and GET + | budget | MB/s | ack p50 / p99 | e2e same zone | e2e other zones | broker CPU-s/GB, 1 in 3 \
         out |"
    );
    println!("|---|---|---|---|---|---|---|");
    for latency in LATENCIES {
        for budget in [Some(UNLIMITED_PUTS), None] {
            let run = measure_paced(options, options.rate, latency, budget).await?;
            println!(
                "| {} | {} | {:.1} | {} | {} | {} | {:.2} |",
                ms(latency),
                budget.map_or("default".to_owned(), |puts| format!("{puts}/s")),
                mb_per_second(run.bytes, run.elapsed),
                Latencies::new(run.acks).format_p50_p99(),
                Latencies::new(run.same_zone).format_p50_p99(),
                Latencies::new(run.other_zones).format_p50_p99(),
                cpu_per_gb(run.broker_cpu, run.bytes),
            );
        }
    }
    Ok(())
}

/// CPU time per object: the difference between few and many PUT requests, with the same rate of bytes. The load uses up
/// both budgets.
pub async fn objects(options: &LoadOptions) -> Result<()> {
    const RATE: u64 = 15 * MB;
    const PUTS: [u32; 2] = [5, 40];
    println!(
        "\n5 MB/s into each of three brokers, and a consumer of everything in each zone; target: 3.5 ms per object"
    );
    println!("| objects/s per broker | broker CPU-s/GB | ms per additional object |");
    println!("|---|---|---|");
    let mut differences = Vec::new();
    for _ in 0..options.runs {
        let mut cpu_per_second = [0.0; 2];
        for (cpu, puts) in cpu_per_second.iter_mut().zip(PUTS) {
            let run = measure_paced(options, RATE, Duration::ZERO, Some(puts)).await?;
            *cpu = run.broker_cpu.as_secs_f64() / run.elapsed.as_secs_f64();
            println!("| {puts} | {:.2} | |", cpu_per_gb(run.broker_cpu, run.bytes));
        }
        let additional_objects = f64::from((PUTS[1] - PUTS[0]) * BROKERS as u32);
        differences.push(1e3 * (cpu_per_second[1] - cpu_per_second[0]) / additional_objects);
    }
    println!("| median | | {:.2} |", median(differences));
    Ok(())
}
