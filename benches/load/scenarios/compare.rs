//! The difference in CPU time between two builds.

use anyhow::Result;

use crate::cluster::{BROKERS, BenchCluster, ClusterPlan};
use crate::scenarios::polls::{PARTITIONS, micros_per_poll};
use crate::scenarios::throughput::{ProducersEnd, ResourceUse, measure_throughput};
use crate::scenarios::{LoadOptions, create_topic};
use crate::statistics::mean_and_standard_error;

/// Runs the first row of `throughput` with both builds in one cluster, so that both see the same noise. All brokers get
/// the same bytes, but the leaders of shards work more. So a sample consists of two runs, in which the builds swap brokers.
///
/// Without `--baseline`, a build is compared with itself, which shows the noise. With a large `--mb` the result is useless,
/// because one broker does all object compaction, and it is not the same one in each run.
pub async fn compare(options: &LoadOptions) -> Result<()> {
    let (binary, baseline) = (&options.binary, options.baseline.as_ref().unwrap_or(&options.binary));
    let (mut produced, mut consumed) = (Vec::new(), Vec::new());
    for sample in 0..options.runs {
        let single = sample % BROKERS;
        let run = |at_single, at_others| {
            let mut plan = ClusterPlan { creator: Some(baseline), ..ClusterPlan::new(at_others) };
            plan.binaries[single] = at_single;
            measure_throughput(options, plan, 1, ProducersEnd::Separately)
        };
        let (first, swapped) = (run(binary, baseline).await?, run(baseline, binary).await?);
        let change = |first, swapped| (relative_cpu(first, single) / relative_cpu(swapped, single)).sqrt() - 1.0;
        produced.push(change(&first.produce, &swapped.produce));
        consumed.push(change(&first.consume, &swapped.consume));
    }
    let polled = compare_polls(binary, baseline, options.runs).await?;
    println!("\nCPU time of {binary} compared with {baseline}; mean and standard error of {} samples", options.runs);
    for (name, changes) in [("GB produced", produced), ("GB consumed", consumed), ("empty poll", polled)] {
        let (mean, error) = mean_and_standard_error(&changes);
        println!("per {name}: {:+.1} % ± {:.1}", 100.0 * mean, 100.0 * error);
    }
    Ok(())
}

/// Polls a broker of each build in turn. The builds do not swap brokers, so the result includes any difference
/// between the two brokers, such as the leadership of the shard.
async fn compare_polls(binary: &str, baseline: &str, samples: usize) -> Result<Vec<f64>> {
    let mut plan = ClusterPlan { creator: Some(baseline), ..ClusterPlan::new(baseline) };
    plan.binaries[1] = binary;
    let cluster = create_topic(BenchCluster::start(plan).await?, PARTITIONS).await?;
    let mut changes = Vec::new();
    for _ in 0..samples {
        changes.push(micros_per_poll(&cluster, 1, true).await? / micros_per_poll(&cluster, 2, true).await? - 1.0);
    }
    Ok(changes)
}

/// The CPU time of one broker, divided by that of the others.
fn relative_cpu(used: &ResourceUse, broker: usize) -> f64 {
    let own = used.cpu_per_gb_by_broker[broker];
    own / (used.broker_cpu_per_gb - own)
}
