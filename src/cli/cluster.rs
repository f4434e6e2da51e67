//! `milepost cluster` and `milepost brokers list`.

use milepost_admin::console::zone_loss_answer;
use milepost_admin::reports::{ClusterOverview, ReportRequest};
use milepost_admin::status::zone_loss::ZoneDependency;
use milepost_admin::status::{BrokerReport, ClusterReport, ReplicaReport, ShardReport};
use milepost_base::config::StoreScope;
use milepost_types::{ROOT_SHARD, ShardId};
use serde::Serialize;

use crate::args::{ClusterArgs, ReportArgs};
use crate::cost::format_misaligned;
use crate::limited_producers::format_limited;
use crate::report_client::read_report;
use crate::table::{bytes, print_report, table};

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

fn format_tables(report: &ClusterReport) -> String {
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_of_shards_has_the_lag_of_replicas_and_names_a_missing_leader() {
        let replica = |broker, lag| json!({ "broker": broker, "voter": true, "lag": lag, "silent_ms": 0 });
        let shard = |shard, leader: Option<i32>| {
            let replicas = [replica(0, 0), replica(1, 14)];
            json!({ "shard": shard, "replication_factor": 2, "partitions": 1, "leader": leader, "replicas": replicas, "moving": false })
        };
        let shards = [shard(0, None), shard(1, Some(0))];
        let report = json!({
            "cluster": "c", "format_level": 1, "rebalancing_paused": false, "brokers": [], "zones": [], "shards": shards,
        });
        let text = format_tables(&serde_json::from_value(report).unwrap());
        assert!(text.contains("0 1(14)") && text.contains("no leader"), "{text}");
    }
}
