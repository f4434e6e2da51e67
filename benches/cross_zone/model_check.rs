//! Compares the model of `milepost cost` with the measurements of the cross-zone benchmark.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use milepost_cluster::cost::Prices;
use milepost_cluster::cost::model::{self, ClusterCosts, ClusterSpec};
use milepost_types::StorageClass;
use serde::Deserialize;

const DIFFERENCE_MAX: f64 = 0.15;
const ZONES: f64 = 3.0;
/// A system that produced less than this share of the offered load was overloaded; the benchmark marks it the same way.
const PRODUCED_SHARE_MIN: f64 = 0.95;

/// The fields of a row of `report.json` that are compared.
#[derive(Deserialize)]
struct MeasuredRow {
    system: String,
    workload: String,
    seconds: f64,
    produced_bytes: f64,
    offered_bytes: f64,
    cross_zone_ratio_above_idle: Option<f64>,
    idle_floor_bytes_per_s: f64,
    store_puts: f64,
    store_gets: f64,
    store_batches: Option<f64>,
    dollars_per_gb: Option<f64>,
}

pub fn check(report: &Path) -> Result<()> {
    let text = fs::read_to_string(report).with_context(|| report.display().to_string())?;
    let rows: Vec<MeasuredRow> = serde_json::from_str(&text)?;
    let prices = Prices::default();
    let mut failures = 0;
    for row in &rows {
        let Some(cluster) = cluster(row) else { continue };
        let costs = match row.system.as_str() {
            "milepost" => model::milepost(&cluster),
            "kafka" => model::kafka(&cluster, false),
            "kafka-follower-fetching" => model::kafka(&cluster, true),
            _ => continue,
        };
        println!("{}, {}", row.system, row.workload);
        failures += compare(row, &cluster, &costs, &prices);
    }
    ensure!(failures == 0, "{failures} quantities differ by more than {:.0} %", DIFFERENCE_MAX * 100.0);
    Ok(())
}

/// The cluster of a row with steady load that was not overloaded. The sizes of objects and batches come from the row:
/// the model cannot compute whether the request budget, the clients or the machine determined them.
fn cluster(row: &MeasuredRow) -> Option<ClusterSpec> {
    let (letter, name) = row.workload.split_once(':')?;
    if !matches!(letter, "a" | "b" | "c" | "d") || row.produced_bytes < PRODUCED_SHARE_MIN * row.offered_bytes {
        return None;
    }
    let partitions = name.split_whitespace().next().and_then(|count| count.parse().ok()).unwrap_or(16.0);
    let brokers = if name.contains("two brokers a zone") { 6.0 } else { 3.0 };
    // One PUT a second is a segment of the log archive.
    let objects = row.store_puts - row.seconds;
    let object_bytes = if objects > 0.0 { row.produced_bytes / objects } else { f64::INFINITY };
    let readers = if letter == "d" { 3.0 } else { 1.0 };
    let bytes_per_second = row.produced_bytes / row.seconds;
    Some(ClusterSpec {
        brokers,
        zones: ZONES,
        replication_factor: 3.0,
        topics: 1.0,
        partitions,
        bytes_per_second,
        batch_bytes: row.store_batches.map_or(object_bytes, |batches| row.produced_bytes / batches),
        idempotent: false,
        flush_seconds: f64::INFINITY,
        object_bytes_max: object_bytes,
        group_members: ZONES * readers,
        fan_out: readers,
    })
}

/// Prints all measured and computed quantities; returns how many differ too much.
fn compare(row: &MeasuredRow, cluster: &ClusterSpec, costs: &ClusterCosts, prices: &Prices) -> usize {
    let is_milepost = row.system == "milepost";
    let dollars = costs.usage(StorageClass::Regional).priced(prices).total() / (cluster.bytes_per_second / 1e9);
    let gets_per_put = |gets: f64, puts: f64| (puts > 0.0).then(|| gets / puts);
    let quantities = [
        ("cross_zone_ratio_above_idle", row.cross_zone_ratio_above_idle, costs.cross_zone_ratio_above_idle),
        ("idle_floor_bytes_per_s", is_milepost.then_some(row.idle_floor_bytes_per_s), costs.idle_floor_bytes_per_s),
        ("gets per put", gets_per_put(row.store_gets, row.store_puts), costs.gets / costs.puts),
        ("dollars_per_gb", row.dollars_per_gb, dollars),
    ];
    let mut failures = 0;
    for (name, measured, computed) in quantities {
        let Some(measured) = measured else { continue };
        let difference = computed / measured - 1.0;
        let differs = difference.abs() > DIFFERENCE_MAX;
        failures += usize::from(differs);
        let mark = if differs { "  differs too much" } else { "" };
        println!("  {name:30} measured {measured:12.5}  computed {computed:12.5}  {:+6.1} %{mark}", difference * 100.0);
    }
    failures
}
