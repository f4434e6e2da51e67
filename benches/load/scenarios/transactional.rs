//! Throughput with transactions.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::cluster::BROKERS;
use crate::producer::Pace;
use crate::scenarios::{LoadOptions, produce, producer_plans, start};
use crate::statistics::{Latencies, cpu_per_gb, mb_per_second, median};

/// Cost of transactions: the same load with and without them, six producers of 16 partitions each.
///
/// Estimate: between transactions a producer waits for its last responses and for one entry, about a PUT and 10 ms;
/// each commit takes three entries and one for every shard with records. At full rate other producers use the idle
/// time.
pub async fn transactional(options: &LoadOptions) -> Result<()> {
    const PRODUCERS_PER_BROKER: usize = 2;
    const BATCHES: usize = 16;
    const DURATIONS: [Option<Duration>; 4] =
        [None, Some(Duration::from_secs(3)), Some(Duration::from_secs(1)), Some(Duration::from_millis(100))];
    println!("\nfull rate, 6 producers, 16 batches of 64 KB per request, default budget; target: 0.8 of idempotent");
    println!("| transaction duration | committed | MB/s | of idempotent | broker CPU-s/GB | ack p50 / p99 ms |");
    println!("|---|---|---|---|---|---|");
    let mut rows: Vec<TransactionRow> = DURATIONS.iter().map(|_| TransactionRow::default()).collect();
    // Alternate between the durations, so that other load on the machine affects all of them equally.
    for run in 0..options.runs {
        for (duration, row) in DURATIONS.iter().zip(&mut rows) {
            let partitions = (BROKERS * PRODUCERS_PER_BROKER * BATCHES) as i32;
            let cluster = start(options, Duration::ZERO, None, partitions).await?;
            let partitions_of = |broker: usize, n: usize| {
                let first = ((broker * PRODUCERS_PER_BROKER + n) * BATCHES) as i32;
                (first..first + BATCHES as i32).collect::<Vec<i32>>()
            };
            let pace = Pace::Closed { bytes: options.bytes / (BROKERS * PRODUCERS_PER_BROKER) as u64 };
            let mut plans = producer_plans(&cluster, PRODUCERS_PER_BROKER, partitions_of, pace);
            for (n, plan) in plans.iter_mut().enumerate() {
                plan.transactions = duration.map(|duration| (format!("load-{run}-{n}"), duration));
            }
            let cpu = cluster.broker_cpu()?;
            let started = Instant::now();
            let report = produce(plans, started).await?;
            row.rates.push(mb_per_second(report.bytes, started.elapsed()));
            row.cpus.push(cpu_per_gb(cluster.broker_cpu()? - cpu, report.bytes));
            row.ack_latencies.extend(report.latencies);
            row.committed += report.transactions;
        }
    }
    let idempotent_rate = median(rows[0].rates.clone());
    for (duration, row) in DURATIONS.iter().zip(rows) {
        let rate = median(row.rates);
        println!(
            "| {} | {} | {rate:.0} | {:.2} | {:.2} | {} |",
            duration.map_or("(none)".to_owned(), |duration| format!("{} ms", duration.as_millis())),
            row.committed,
            rate / idempotent_rate,
            median(row.cpus),
            Latencies::new(row.ack_latencies).format_p50_p99(),
        );
    }
    Ok(())
}

/// Measurements of all runs with one transaction duration.
#[derive(Default)]
struct TransactionRow {
    rates: Vec<f64>,
    cpus: Vec<f64>,
    ack_latencies: Vec<Duration>,
    committed: u64,
}
