//! CPU time of fetches that find no new records.

use std::time::Duration;

use anyhow::{Result, ensure};
use milepost_types::Offset;

use crate::cluster::BenchCluster;
use crate::consumer::{ReadUntil, VERSION, fetch_request};
use crate::scenarios::{LoadOptions, consumer_plan, start};
use crate::statistics::median;

pub const PARTITIONS: i32 = 100;
const POLLS: i32 = 20_000;

pub async fn polls(options: &LoadOptions) -> Result<()> {
    println!("\nempty polls of {PARTITIONS} partitions that do not wait; target: 40 µs in a fetch session");
    println!("| fetch session | µs of broker CPU per poll |");
    println!("|---|---|");
    let cluster = start(options, Duration::ZERO, None, PARTITIONS).await?;
    for has_session in [false, true] {
        let mut runs = Vec::new();
        for _ in 0..options.runs {
            runs.push(micros_per_poll(&cluster, 0, has_session).await?);
        }
        println!("| {} | {:.0} |", if has_session { "yes" } else { "no" }, median(runs));
    }
    Ok(())
}

/// The CPU time of one broker. The topic must be empty and have [`PARTITIONS`] partitions.
pub async fn micros_per_poll(cluster: &BenchCluster, broker: usize, has_session: bool) -> Result<f64> {
    let plan = consumer_plan(cluster, broker, (0..PARTITIONS).collect(), ReadUntil::Bytes(0));
    let mut connection = plan.address.connect(&plan.client_id).await?;
    let mut request = fetch_request(&plan, &[Offset(0); PARTITIONS as usize]);
    let cpu = cluster.brokers[broker].cpu()?;
    for epoch in 0..POLLS {
        request.session_epoch = if has_session { epoch } else { -1 };
        let response = connection.call(VERSION, &request).await?;
        ensure!(response.error_code == 0, "Fetch: error {}", response.error_code);
        if has_session {
            request.session_id = response.session_id;
            request.topics.clear();
        }
    }
    Ok((cluster.brokers[broker].cpu()? - cpu).as_secs_f64() * 1e6 / f64::from(POLLS))
}
