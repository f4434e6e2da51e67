//! One producer at full rate.

use std::time::Instant;

use anyhow::Result;

use crate::producer::Pace;
use crate::scenarios::{LATENCIES, LoadOptions, UNLIMITED_PUTS, produce, producer_plans, start};
use crate::statistics::{Latencies, cpu_per_gb, mb_per_second, median, ms};

/// One idempotent producer with five requests in flight of 16 batches of 64 KB each, as a client with 16 partitions
/// that fills `max.request.size`.
///
/// Estimate: 5 MB in flight per round trip, so 5 MB ÷ (PUT + 10 ms): 500, 250 and 100 MB/s.
pub async fn single(options: &LoadOptions) -> Result<()> {
    println!("\none idempotent producer, 1 MB requests, 5 in flight; target: 100 MB/s");
    println!("| PUT + | budget | MB/s | ack p50 / p99 ms | broker CPU-s/GB |");
    println!("|---|---|---|---|---|");
    for latency in LATENCIES {
        for budget in [Some(UNLIMITED_PUTS), None] {
            let mut rates = Vec::new();
            let mut cpus = Vec::new();
            let mut acks = Vec::new();
            for _ in 0..options.runs {
                let cluster = start(options, latency, budget, 16).await?;
                let pace = Pace::Closed { bytes: options.bytes / 2 };
                let plan = producer_plans(&cluster, 1, |_, _| (0..16).collect(), pace).swap_remove(0);
                let cpu = cluster.broker_cpu()?;
                let started = Instant::now();
                let report = produce(vec![plan], started).await?;
                rates.push(mb_per_second(report.bytes, started.elapsed()));
                cpus.push(cpu_per_gb(cluster.broker_cpu()? - cpu, report.bytes));
                acks.extend(report.latencies);
            }
            let budget = budget.map_or("default".to_owned(), |puts| format!("{puts}/s"));
            println!(
                "| {} | {budget} | {:.0} | {} | {:.2} |",
                ms(latency),
                median(rates),
                Latencies::new(acks).format_p50_p99(),
                median(cpus)
            );
        }
    }
    Ok(())
}
