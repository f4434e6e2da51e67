//! CPU time with and without TLS.

use anyhow::Result;

use crate::cluster::ClusterPlan;
use crate::scenarios::LoadOptions;
use crate::scenarios::throughput::{ProducersEnd, ThroughputRun, measure_throughput, median_of_runs};
use crate::tls::TlsPlan;

const BATCHES: usize = 16;

const PLANS: [(&str, TlsPlan); 5] = [
    ("(none)", TlsPlan::NONE),
    ("clients", TlsPlan { clients: true, ..TlsPlan::NONE }),
    ("between brokers", TlsPlan { brokers: true, ..TlsPlan::NONE }),
    ("S3 server", TlsPlan { store: true, ..TlsPlan::NONE }),
    ("all of them", TlsPlan { clients: true, brokers: true, store: true }),
];

/// Cost of TLS: the load of the scenario `throughput`, with TLS for some connections.
///
/// Estimate: AES-GCM takes 0.3 s per GB. rustls reads 4 KB at a time, which takes another 0.3 s. Brokers decrypt what
/// they receive from producers (0.6 s), and encrypt what they send to the S3 server (0.3 s) and to consumers (0.3 s).
/// They send each other only batch pointers.
pub async fn tls(options: &LoadOptions) -> Result<()> {
    println!("\nfull rate, 16 batches of 64 KB per request, default budget, full caches; CPU-s/GB");
    println!("| TLS for | in: brokers | S3 server | clients | out: brokers | clients |");
    println!("|---|---|---|---|---|---|");
    let mut runs = PLANS.map(|_| Vec::<ThroughputRun>::new());
    // Alternate between the plans, so that other load on the machine affects all of them equally.
    for _ in 0..options.runs {
        for ((_, plan), runs) in PLANS.iter().zip(&mut runs) {
            let plan = ClusterPlan { tls: *plan, ..ClusterPlan::new(&options.binary) };
            runs.push(measure_throughput(options, plan, BATCHES, ProducersEnd::Separately).await?);
        }
    }
    for ((name, _), runs) in PLANS.iter().zip(&runs) {
        println!(
            "| {name} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} |",
            median_of_runs(runs, |run| run.produce.broker_cpu_per_gb),
            median_of_runs(runs, |run| run.produce.store_cpu_per_gb),
            median_of_runs(runs, |run| run.produce.client_cpu_per_gb),
            median_of_runs(runs, |run| run.consume.broker_cpu_per_gb),
            median_of_runs(runs, |run| run.consume.client_cpu_per_gb),
        );
    }
    Ok(())
}
