//! Many partitions without load.

use std::time::{Duration, Instant};

use anyhow::Result;
use kafka_protocol::messages::MetadataRequest;
use milepost_test_support::usage;

use crate::cluster::{BenchCluster, ClusterPlan};
use crate::scenarios::LoadOptions;
use crate::statistics::ms;
use crate::topics;

/// Cost of 10,000 partitions in 1, 10 and 1000 topics.
///
/// Estimate: creation takes a few entries with 20 bytes per partition; the state takes about 300 bytes per partition, 3
/// MB; an idle broker pays for the heartbeats of 4 Raft groups, 0.15 % of a core each.
pub async fn partitions(options: &LoadOptions) -> Result<()> {
    println!("\n10,000 partitions; targets: 15 s, 3 % of a core, 500 MB");
    println!(
        "| topics | created in s | idle CPU per broker, % | wake-ups/s | idle CPU without partitions, % | RSS per \
         broker, MB | Metadata of all topics, ms |"
    );
    println!("|---|---|---|---|---|---|---|");
    for topic_count in [1, 10, 1000] {
        let partitions = 10_000 / topic_count;
        let plan = ClusterPlan::new(&options.binary);
        let cluster = BenchCluster::start(plan).await?;
        let (cpu_without_partitions, _) = idle_usage(&cluster, options.seconds).await?;
        let names: Vec<String> = (0..topic_count).map(|n| format!("idle-{n}")).collect();
        let started = Instant::now();
        topics::create(&cluster, &names, partitions).await?;
        let created = started.elapsed();
        topics::wait_served(&cluster, &names, partitions).await?;
        let (cpu, wakeups) = idle_usage(&cluster, options.seconds).await?;
        let mut rss = Vec::new();
        for broker in &cluster.brokers {
            rss.push(usage::resident_bytes(broker.pid())? as f64 / 1e6);
        }
        let mut connection = cluster.brokers[1].address.connect("admin").await?;
        let requested = Instant::now();
        connection.call(9, &MetadataRequest::default().with_topics(None)).await?;
        let format_values = |values: &[f64]| values.iter().map(|v| format!("{v:.1}")).collect::<Vec<_>>().join(", ");
        println!(
            "| {topic_count} | {:.1} | {} | {} | {} | {} | {} |",
            created.as_secs_f64(),
            format_values(&cpu),
            format_values(&wakeups),
            format_values(&cpu_without_partitions),
            format_values(&rss),
            ms(requested.elapsed()),
        );
    }
    Ok(())
}

/// CPU usage in percent of a core and wake-ups per second of each broker without clients.
pub(super) async fn idle_usage(cluster: &BenchCluster, seconds: u64) -> Result<(Vec<f64>, Vec<f64>)> {
    // Wait until the work caused by topic creation is finished.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sample =
        || cluster.brokers.iter().map(|b| Ok((b.cpu()?, usage::wakeups(b.pid())?))).collect::<Result<Vec<_>>>();
    let before = sample()?;
    let started = Instant::now();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let after = sample()?;
    let elapsed = started.elapsed().as_secs_f64();
    let cpu = before.iter().zip(&after).map(|(before, after)| (after.0 - before.0).as_secs_f64() / elapsed * 100.0);
    let wakeups = before.iter().zip(&after).map(|(before, after)| (after.1 - before.1) as f64 / elapsed);
    Ok((cpu.collect(), wakeups.collect()))
}
