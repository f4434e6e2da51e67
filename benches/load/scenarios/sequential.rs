//! One record at a time.

use std::time::{Duration, Instant};

use anyhow::Result;
use milepost_wire::batch::Codec;

use crate::cluster::BenchCluster;
use crate::frame::BatchShape;
use crate::producer::{Pace, ProducerPlan};
use crate::scenarios::{LoadOptions, TOPIC, UNLIMITED_PUTS, create_topic, produce, start};
use crate::statistics::{Latencies, ms};

/// Clients that wait for the response to each record before they send the next one: no linger, acks=all.
///
/// Estimate: PUT + 1 fsync on two brokers + 2 hops, so 35 ms on S3; with a local directory a few fsyncs, 3 ms.
pub async fn sequential(options: &LoadOptions) -> Result<()> {
    const PUT: Duration = Duration::from_millis(30);
    println!(
        "\none record at a time, {} s; targets for one client: a few ms with a directory, PUT + 5 ms on S3",
        options.seconds
    );
    println!("| store | budget | clients | records/s | ack p50 / p99 ms | broker CPU-ms/record |");
    println!("|---|---|---|---|---|---|");
    let directory = create_topic(BenchCluster::start_local(&options.binary).await?, 1).await?;
    measure_sequential(&directory, options, "directory | default").await?;
    drop(directory);
    for (puts, budget) in [(Some(UNLIMITED_PUTS), "10000/s"), (None, "default")] {
        let cluster = start(options, PUT, puts, 1).await?;
        measure_sequential(&cluster, options, &format!("S3, PUT + {} | {budget}", ms(PUT))).await?;
    }
    Ok(())
}

async fn measure_sequential(cluster: &BenchCluster, options: &LoadOptions, store: &str) -> Result<()> {
    let time = Duration::from_secs(options.seconds);
    let plan = ProducerPlan {
        address: cluster.brokers[0].address.clone(),
        client_id: "load,zone=az1".into(),
        topic: TOPIC.into(),
        partitions: vec![0],
        shape: BatchShape { value_bytes: 100, batch_records: 1, codec: Codec::None },
        pace: Pace::ClosedFor { time },
        in_flight_max: 1,
        transactions: None,
    };
    for clients in [1, 30] {
        let cpu = cluster.broker_cpu()?;
        let report = produce(vec![plan.clone(); clients], Instant::now()).await?;
        let cpu = cluster.broker_cpu()? - cpu;
        let records = report.latencies.len() as f64;
        println!(
            "| {store} | {clients} | {:.0} | {} | {:.2} |",
            records / time.as_secs_f64(),
            Latencies::new(report.latencies).format_p50_p99(),
            cpu.as_secs_f64() * 1e3 / records,
        );
    }
    Ok(())
}
