//! `milepost cluster` and `milepost brokers list`.

use serde::Serialize;

use crate::cli::args::{ClusterArgs, ReportArgs};
use crate::cli::cost::format_misaligned;
use crate::cli::limited_producers::format_limited;
use crate::cli::report_client::read_report;
use crate::cli::table::{bytes, print_report, table};
use crate::config::StoreScope;
use crate::console::zone_loss_answer;
use crate::reports::{ClusterOverview, ReportRequest};
use crate::status::zone_loss::ZoneDependency;
use crate::status::{BrokerReport, ClusterReport, ReplicaReport, ShardReport};
use crate::types::{ROOT_SHARD, ShardId};

#[derive(Serialize)]
struct BrokerList {
    brokers: Vec<BrokerReport>,
}

/// Runs `milepost cluster`.
pub async fn cluster(cluster: ClusterArgs, json: bool) -> anyhow::Result<()> {
    let output: ClusterOverview = read_report(&cluster, ReportRequest::Cluster).await?;
    print_report(&output, json, |output| {
        let mut zones = format_zone_dependencies(output.zone_dependencies.as_deref(), output.store_scope);
        if output.report.shards.iter().any(|shard| shard.partitions > 0 && shard.leader.is_none()) {
            zones += "But some shards have no leader now: see `milepost health`.\n";
        }
        let clients = format_misaligned(&output.misaligned_clients) + &format_limited(&output.limited_producers);
        format!("{}\n{zones}{clients}", format_tables(&output.report))
    })
}

/// Whether a zone may fail, and a table of the shards that would stop.
pub(super) fn format_zone_dependencies(dependencies: Option<&[ZoneDependency]>, store: StoreScope) -> String {
    let rows = dependencies.unwrap_or_default().iter().map(|dependency| {
        let shards: Vec<String> = dependency.shards.iter().copied().map(shard_name).collect();
        vec![dependency.zone.clone(), dependency.cause.name().to_owned(), shards.join(" ")]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    let shards = if rows.is_empty() { String::new() } else { table(&["WITHOUT", "CAUSE", "SHARDS THAT STOP"], &rows) };
    format!("{}\n{shards}", zone_loss_answer(dependencies, store))
}

fn shard_name(shard: ShardId) -> String {
    if shard == ROOT_SHARD { "root".to_owned() } else { shard.to_string() }
}

/// Runs `milepost brokers list`.
pub async fn list_brokers(args: &ReportArgs) -> anyhow::Result<()> {
    let brokers = read_report::<ClusterOverview>(&args.cluster, ReportRequest::Cluster).await?.report.brokers;
    print_report(&BrokerList { brokers }, args.json, |list| format_brokers(&list.brokers))
}

fn format_brokers(brokers: &[BrokerReport]) -> String {
    let rows = brokers.iter().map(|broker| {
        let state = match (broker.alive, broker.responds) {
            (true, true) if broker.draining => "draining",
            (true, true) => "alive",
            (true, false) => "no response",
            (false, _) => "down",
        };
        vec![
            broker.broker.to_string(),
            broker.zone.clone(),
            broker.address.clone(),
            state.to_owned(),
            broker.epoch.to_string(),
            broker.shards_led.to_string(),
            broker.replicas.to_string(),
            broker.store_gets.to_string(),
            bytes(broker.store_get_bytes),
            broker.release.clone(),
            broker.format_levels.to_string(),
        ]
    });
    let header =
        ["BROKER", "ZONE", "ADDRESS", "STATE", "EPOCH", "LEADS", "REPLICAS", "GETS", "FETCHED", "RELEASE", "FORMATS"];
    table(&header, &rows.collect::<Vec<_>>())
}

pub(crate) fn format_tables(report: &ClusterReport) -> String {
    let number = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
    let zones = report.zones.iter().map(|zone| {
        vec![
            zone.zone.clone(),
            format!("{} of {}", zone.alive, zone.brokers),
            zone.shards_led.to_string(),
            zone.store_gets.to_string(),
            bytes(zone.store_get_bytes),
        ]
    });
    let shards = report.shards.iter().map(|shard| {
        let remark = match (shard.leader, shard.preferred) {
            (None, _) => "no leader",
            _ if shard.moving => "moving",
            (Some(leader), Some(preferred)) if leader != preferred => "leader is not preferred",
            _ => "",
        };
        vec![
            shard_name(shard.shard),
            shard.partitions.to_string(),
            number(shard.leader.map(|leader| leader.0 as u64)),
            number(shard.term),
            number(shard.committed),
            shard.replicas.iter().map(|replica| format_replica(replica, shard)).collect::<Vec<_>>().join(" "),
            remark.to_owned(),
        ]
    });
    let lists: [(&[&str], Vec<Vec<String>>); 2] = [
        (&["ZONE", "ALIVE", "LEADS", "GETS", "FETCHED"], zones.collect()),
        (&["SHARD", "PARTITIONS", "LEADER", "TERM", "COMMITTED", "REPLICAS (LAG)", ""], shards.collect()),
    ];
    let tables: Vec<String> = lists.iter().map(|(header, rows)| table(header, rows)).collect();
    let remark = if report.rebalancing_paused { "  rebalancing is paused" } else { "" };
    let brokers = format_brokers(&report.brokers);
    format!("cluster {}  {}{remark}\n\n{brokers}\n{}", report.cluster, format_level(report), tables.join("\n"))
}

/// The format level, and the next step of an upgrade.
fn format_level(report: &ClusterReport) -> String {
    let level = report.format_level;
    let upgraded = report.brokers.iter().filter(|broker| broker.format_levels.max > level).count();
    match report.brokers.len() {
        _ if upgraded == 0 => format!("format level {level}"),
        all if upgraded < all => format!("format level {level} ({upgraded} of {all} brokers support a higher one)"),
        _ => format!("format level {level} (`milepost finalize-upgrade` can raise it)"),
    }
}

/// `2` for a replica without lag, `2(14)` for one that is 14 entries behind, `2(?)` for one with unknown lag.
fn format_replica(replica: &ReplicaReport, shard: &ShardReport) -> String {
    let broker = replica.broker.map_or("?".to_owned(), |broker| broker.to_string());
    let learner = if replica.voter { "" } else { "+" };
    match (replica.lag, shard.leader) {
        (Some(0), _) | (None, None) => format!("{learner}{broker}"),
        (Some(lag), _) => format!("{learner}{broker}({lag})"),
        (None, Some(_)) => format!("{learner}{broker}(?)"),
    }
}
