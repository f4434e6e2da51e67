//! CPU time for compressed batches. The broker does not decompress them: see `batch/validate.rs`.

use std::time::{Duration, Instant};

use anyhow::Result;
use milepost_wire::batch::Codec;

use crate::cluster::BROKERS;
use crate::frame::BatchShape;
use crate::producer::Pace;
use crate::scenarios::{LoadOptions, produce, producer_plans, start};
use crate::statistics::{cpu_per_gb, median};

const PARTITIONS: i32 = 16;
/// Per broker.
const PRODUCERS: usize = 4;

/// A GB received is about 3 GB of records. It has more batches than in `throughput`, and the caches are not filled first.
pub async fn compressed(options: &LoadOptions) -> Result<()> {
    println!("\nfull rate, records of 200 bytes of JSON, {PARTITIONS} batches of 300 records per request");
    println!("| codec | broker CPU-s per GB received |");
    println!("|---|---|");
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let cluster = start(options, Duration::ZERO, None, PARTITIONS).await?;
        let mut runs = Vec::new();
        for _ in 0..options.runs {
            let pace = Pace::Closed { bytes: options.bytes / 10 / (PRODUCERS * BROKERS) as u64 };
            let mut plans = producer_plans(&cluster, PRODUCERS, |_, _| (0..PARTITIONS).collect(), pace);
            plans.iter_mut().for_each(|plan| plan.shape = BatchShape { value_bytes: 200, batch_records: 300, codec });
            let cpu = cluster.broker_cpu()?;
            let bytes = produce(plans, Instant::now()).await?.bytes;
            runs.push(cpu_per_gb(cluster.broker_cpu()? - cpu, bytes));
        }
        println!("| {codec:?} | {:.2} |", median(runs));
    }
    Ok(())
}
