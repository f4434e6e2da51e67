//! Compares the cost that the brokers report with the counters of the object store and the kernel.
//!
//! Both are totals since the start of the run, and are read without load. Brokers do not count the packets with which they
//! find each other and join, about 25 KB for three. These are measured before the load and left out, because a run is too
//! short to make them negligible.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use milepost_cluster::cost::{CLUSTER, Prices, StoreUsage, TopicUsage};

use crate::load::TopicClass;
use crate::system::System;
use crate::zone_network::ZoneNetwork;

const DIFFERENCE_MAX: f64 = 0.02;
/// Brokers charge their requests once per second.
const CHARGE_DELAY: Duration = Duration::from_millis(1200);
const PAUSE_WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Dollars by kind, then by topic.
pub type ReportedCost = BTreeMap<String, BTreeMap<String, f64>>;

/// The cross-zone bytes so far that no broker has accounted for.
pub fn unaccounted_bytes(system: &dyn System, network: &ZoneNetwork) -> Result<f64> {
    let counted = network.cross_bytes()? as f64;
    let dollars: f64 = system.reported_cost(network)?.get("cross_zone").into_iter().flat_map(BTreeMap::values).sum();
    Ok(counted - dollars / Prices::default().cross_zone_gb * 1e9)
}

fn counted_requests(system: &dyn System, network: &ZoneNetwork) -> Result<StoreUsage> {
    let mut counted = StoreUsage::default();
    for zone in system.store_requests(network)? {
        counted.puts += (zone.puts + zone.lists) as f64;
        counted.gets += (zone.gets + zone.heads) as f64;
    }
    Ok(counted)
}

/// Reads the store's counters and the brokers' cost in a pause between requests, so that both cover the same ones. Also without
/// load, each broker sends a HEAD every few seconds (`storage/fence.rs`), which the store counts before the broker charges it.
async fn read_in_pause(system: &dyn System, network: &ZoneNetwork) -> Result<(StoreUsage, ReportedCost)> {
    let deadline = Instant::now() + PAUSE_WAIT_MAX;
    let (mut counted, mut unchanged_since) = (counted_requests(system, network)?, Instant::now());
    while Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_charged = unchanged_since.elapsed() >= CHARGE_DELAY;
        let reported = is_charged.then(|| system.reported_cost(network)).transpose()?;
        let latest = counted_requests(system, network)?;
        if latest != counted {
            (counted, unchanged_since) = (latest, Instant::now());
        } else if let Some(reported) = reported {
            return Ok((counted, reported));
        }
    }
    // The HEADs of many brokers may leave no pause.
    println!("\nthe requests did not pause, so the reported cost lacks those of the last second");
    Ok((counted, system.reported_cost(network)?))
}

/// Prints the comparison, and returns the failed checks. Each of `topics` must have a part of each kind of cost,
/// except that readers of the journal need no GET.
pub async fn compare(
    system: &dyn System,
    network: &ZoneNetwork,
    start_bytes: f64,
    topics: &[&str],
    class: TopicClass,
) -> Result<Vec<String>> {
    let (regional, reported) = read_in_pause(system, network).await?;
    let cross_zone_bytes = network.cross_bytes()? as f64 - start_bytes;
    let counted = TopicUsage { regional, cross_zone_bytes, ..TopicUsage::default() };
    let dollars = counted.priced(&Prices::default());
    let kinds = [
        ("put", "PUT and LIST", counted.regional.puts, dollars.put),
        ("get", "GET and HEAD", counted.regional.gets, dollars.get),
        ("cross_zone", "cross-zone bytes", counted.cross_zone_bytes, dollars.cross_zone),
    ];
    println!("\ncost accounting, converted from dollars; without {start_bytes:.0} unaccounted bytes of the start");
    let mut problems = Vec::new();
    for (kind, unit, amount, dollars) in kinds {
        let of_topic = |topic: &str| reported.get(kind).and_then(|of| of.get(topic)).unwrap_or(&0.0) / dollars * amount;
        let accounts = || topics.iter().copied().chain([CLUSTER]);
        let sum: f64 = accounts().map(of_topic).sum();
        let difference = sum / amount - 1.0;
        let parts: Vec<String> = accounts().map(|topic| format!("{topic} {:.0}", of_topic(topic))).collect();
        println!("  {unit:16}  {} = {sum:.0}; counted {amount:.0}; {:+.2} %", parts.join(" + "), difference * 100.0);
        if difference.is_nan() || difference.abs() > DIFFERENCE_MAX {
            problems.push(format!("{unit} differ by {:+.2} %", difference * 100.0));
        }
        let is_required = kind != "get" || !class.uses_journal();
        let uncharged = topics.iter().filter(|topic| is_required && of_topic(topic) <= 0.0);
        problems.extend(uncharged.map(|topic| format!("topic {topic} has no {unit}")));
    }
    println!("  {} requests were cancelled; the store may not have received them", system.cancelled_requests(network)?);
    Ok(problems)
}
