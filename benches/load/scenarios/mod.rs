//! The scenarios, with a target or an estimate for each measurement.

mod compaction;
mod compare;
mod compressed;
mod paced;
mod partitions;
mod polls;
mod sequential;
mod single;
mod slow_store;
mod throughput;
mod tls;
mod transactional;

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use milepost_wire::batch::NO_PRODUCER;

pub use self::compaction::compaction;
pub use self::compare::compare;
pub use self::compressed::compressed;
pub use self::paced::{objects, paced};
pub use self::partitions::partitions;
pub use self::polls::polls;
pub use self::sequential::sequential;
pub use self::single::single;
pub use self::slow_store::slow_store;
pub use self::throughput::throughput;
pub use self::tls::tls;
pub use self::transactional::transactional;

use crate::cluster::{BROKERS, BenchCluster, ClusterPlan};
use crate::consumer::{ConsumerPlan, ReadUntil};
use crate::frame::{BatchShape, send_time_position};
use crate::producer::{self, Pace, ProducerPlan, ProducerReport};
use crate::topics;

/// Latencies that the S3 server adds to every request.
const LATENCIES: [Duration; 3] = [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(40)];
/// A request budget that is never exhausted.
const UNLIMITED_PUTS: u32 = 10_000;
const TOPIC: &str = "load";
const SETTLE_TIME: Duration = Duration::from_secs(2);
const MB: u64 = 1_000_000;

pub struct LoadOptions {
    /// Path of the broker binary.
    pub binary: String,
    /// Path of the broker binary that `compare` compares with.
    pub baseline: Option<String>,
    pub runs: usize,
    pub seconds: u64,
    /// Rate of paced load, in bytes per second.
    pub rate: u64,
    pub bytes: u64,
}

/// Plans for `per_broker` producers at each broker. `partitions` returns the partitions of a producer from the number
/// of its broker and its own number at this broker.
fn producer_plans(
    cluster: &BenchCluster,
    per_broker: usize,
    partitions: impl Fn(usize, usize) -> Vec<i32>,
    pace: Pace,
) -> Vec<ProducerPlan> {
    let plan = |broker: usize, n: usize| ProducerPlan {
        address: cluster.brokers[broker].address.clone(),
        client_id: format!("load,zone=az{}", broker + 1),
        topic: TOPIC.into(),
        partitions: partitions(broker, n),
        shape: BatchShape::FULL_64_KB,
        pace: pace.clone(),
        in_flight_max: producer::IN_FLIGHT_MAX,
        transactions: None,
    };
    (0..BROKERS)
        .flat_map(|broker| (0..per_broker).map(move |n| (broker, n)))
        .map(|(broker, n)| plan(broker, n))
        .collect()
}

fn consumer_plan(cluster: &BenchCluster, broker: usize, partitions: Vec<i32>, until: ReadUntil) -> ConsumerPlan {
    ConsumerPlan {
        address: cluster.brokers[broker].address.clone(),
        client_id: format!("load,zone=az{}", broker + 1),
        topic: TOPIC.into(),
        partitions,
        send_time_position: send_time_position(&BatchShape::FULL_64_KB.batch(NO_PRODUCER)),
        until,
    }
}

async fn produce(plans: Vec<ProducerPlan>, epoch: Instant) -> Result<ProducerReport> {
    let reports = try_join_all(plans.into_iter().map(|plan| producer::run(plan, epoch))).await?;
    let mut total = ProducerReport::default();
    for report in reports {
        total.bytes += report.bytes;
        total.latencies.extend(report.latencies);
        total.transactions += report.transactions;
    }
    Ok(total)
}

async fn start(
    options: &LoadOptions,
    latency: Duration,
    puts_per_second: Option<u32>,
    partitions: i32,
) -> Result<BenchCluster> {
    let plan = ClusterPlan { latency, puts_per_second, ..ClusterPlan::new(&options.binary) };
    create_topic(BenchCluster::start(plan).await?, partitions).await
}

async fn create_topic(cluster: BenchCluster, partitions: i32) -> Result<BenchCluster> {
    let names = [TOPIC.to_owned()];
    topics::create(&cluster, &names, partitions).await?;
    topics::wait_served(&cluster, &names, partitions).await?;
    // New shards transfer leadership to their preferred voters, which is not part of the measurement.
    tokio::time::sleep(SETTLE_TIME).await;
    Ok(cluster)
}
