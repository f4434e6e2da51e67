use serde::Serialize;

use crate::cli::status::table::{bytes, table};
use crate::cli::status::{ClusterSnapshot, read_cluster};
use crate::config::ClusterArgs;
use crate::metadata::BrokerRegistration;
use crate::types::{BrokerEpoch, BrokerId, NodeId, ROOT_SHARD, ShardId};

#[derive(Serialize)]
struct ClusterReport {
    cluster: String,
    rebalancing_paused: bool,
    brokers: Vec<BrokerReport>,
    zones: Vec<ZoneReport>,
    shards: Vec<ShardReport>,
}

#[derive(Serialize)]
struct BrokerReport {
    broker: BrokerId,
    zone: String,
    address: String,
    alive: bool,
    draining: bool,
    /// The broker responded to the status request.
    #[serde(rename = "answers")]
    responds: bool,
    epoch: BrokerEpoch,
    shards_led: usize,
    replicas: usize,
    store_gets: u64,
    store_get_bytes: u64,
}

#[derive(Serialize)]
struct ZoneReport {
    zone: String,
    brokers: usize,
    alive: usize,
    shards_led: usize,
    store_gets: u64,
    store_get_bytes: u64,
}

#[derive(Serialize)]
struct ShardReport {
    /// 0 is the root shard.
    shard: ShardId,
    replication_factor: usize,
    partitions: usize,
    leader: Option<BrokerId>,
    preferred: Option<BrokerId>,
    term: Option<u64>,
    committed: Option<u64>,
    replicas: Vec<ReplicaReport>,
    /// Some of the replicas are still being added.
    moving: bool,
}

#[derive(Serialize)]
struct ReplicaReport {
    /// `None` for a node that no longer belongs to a broker.
    broker: Option<BrokerId>,
    voter: bool,
    /// Entries behind the leader. `None` if there is no leader, or the leader has no contact to the replica.
    lag: Option<u64>,
    silent_ms: Option<u64>,
}

/// Runs `milepost cluster`.
pub async fn cluster(cluster: ClusterArgs, json: bool) -> anyhow::Result<()> {
    let report = cluster_report(&read_cluster(&cluster).await?);
    if json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}", format_tables(&report));
    }
    Ok(())
}

fn cluster_report(snapshot: &ClusterSnapshot) -> ClusterReport {
    // The metadata does not contain the members of the root shard.
    let root = shard_report(snapshot, ROOT_SHARD, &[]);
    let shards = snapshot.root.shards().map(|record| ShardReport {
        preferred: snapshot.root.broker_by_node(record.preferred_leader).map(|broker| broker.id),
        partitions: snapshot.root.partitions_in_shard(record.id),
        moving: record.is_moving(),
        ..shard_report(snapshot, record.id, &record.members().collect::<Vec<_>>())
    });
    let shards: Vec<ShardReport> = [root].into_iter().chain(shards).collect();
    let brokers: Vec<BrokerReport> =
        snapshot.root.brokers().map(|broker| broker_report(snapshot, broker, &shards)).collect();
    let zones = snapshot.gets_by_zone().into_iter().map(|(zone, (store_gets, store_get_bytes))| {
        let brokers_here = || brokers.iter().filter(|broker| broker.zone == zone);
        ZoneReport {
            zone: zone.to_owned(),
            brokers: brokers_here().count(),
            alive: brokers_here().filter(|broker| broker.alive).count(),
            shards_led: brokers_here().map(|broker| broker.shards_led).sum(),
            store_gets,
            store_get_bytes,
        }
    });
    ClusterReport {
        cluster: snapshot.client.cluster_id.clone(),
        rebalancing_paused: !snapshot.root.is_rebalancing_enabled(),
        zones: zones.collect(),
        brokers,
        shards,
    }
}

fn broker_report(snapshot: &ClusterSnapshot, broker: &BrokerRegistration, shards: &[ShardReport]) -> BrokerReport {
    let status = snapshot.statuses.get(&broker.id);
    BrokerReport {
        broker: broker.id,
        zone: broker.zone.clone(),
        address: format!("{}:{}", broker.host, broker.port),
        alive: broker.alive,
        draining: snapshot.root.is_draining(broker.id),
        responds: status.is_some(),
        epoch: broker.epoch,
        shards_led: shards.iter().filter(|shard| shard.leader == Some(broker.id)).count(),
        replicas: shards.iter().filter(|shard| shard.replicas.iter().any(|r| r.broker == Some(broker.id))).count(),
        store_gets: status.map_or(0, |status| status.store_gets),
        store_get_bytes: status.map_or(0, |status| status.store_get_bytes),
    }
}

/// The replicas are those in the leader's status, or the `members` in the metadata if there is no leader.
fn shard_report(snapshot: &ClusterSnapshot, id: ShardId, members: &[NodeId]) -> ShardReport {
    let broker = |node| snapshot.root.broker_by_node(node).map(|broker| broker.id);
    let quorum = snapshot.leader(id);
    let replicas: Vec<ReplicaReport> = match quorum {
        Some((_, quorum)) => {
            let replicas = quorum.members.iter().map(|member| ReplicaReport {
                broker: broker(member.node),
                voter: member.voter,
                lag: member.match_index.map(|matched| quorum.last_log_index().saturating_sub(matched)),
                silent_ms: member.silent_ms,
            });
            replicas.collect()
        }
        None => {
            let replica =
                |node: &NodeId| ReplicaReport { broker: broker(*node), voter: true, lag: None, silent_ms: None };
            members.iter().map(replica).collect()
        }
    };
    ShardReport {
        shard: id,
        replication_factor: replicas.iter().filter(|replica| replica.voter).count(),
        partitions: 0,
        leader: quorum.map(|(broker, _)| broker),
        preferred: None,
        term: quorum.map(|(_, quorum)| quorum.term),
        committed: quorum.map(|(_, quorum)| quorum.commit_index),
        replicas,
        moving: false,
    }
}

fn format_tables(report: &ClusterReport) -> String {
    let number = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
    let brokers = report.brokers.iter().map(|broker| {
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
        ]
    });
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
            if shard.shard == ROOT_SHARD { "root".to_owned() } else { shard.shard.to_string() },
            shard.partitions.to_string(),
            number(shard.leader.map(|leader| leader.0 as u64)),
            number(shard.term),
            number(shard.committed),
            shard.replicas.iter().map(|replica| format_replica(replica, shard)).collect::<Vec<_>>().join(" "),
            remark.to_owned(),
        ]
    });
    let lists: [(&[&str], Vec<Vec<String>>); 3] = [
        (&["BROKER", "ZONE", "ADDRESS", "STATE", "EPOCH", "LEADS", "REPLICAS", "GETS", "FETCHED"], brokers.collect()),
        (&["ZONE", "ALIVE", "LEADS", "GETS", "FETCHED"], zones.collect()),
        (&["SHARD", "PARTITIONS", "LEADER", "TERM", "COMMITTED", "REPLICAS (LAG)", ""], shards.collect()),
    ];
    let tables: Vec<String> = lists.iter().map(|(header, rows)| table(header, rows)).collect();
    let remark = if report.rebalancing_paused { "  rebalancing is paused" } else { "" };
    format!("cluster {}{remark}\n\n{}", report.cluster, tables.join("\n"))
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
#[path = "cluster_golden_test.rs"]
mod golden_test;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use milepost_raft::PeerClient;

    use super::*;
    use crate::cli::status::broker_status::{BrokerStatus, ShardStatus};
    use crate::metadata::{Quorum, QuorumMember, sample};

    #[test]
    fn the_leader_with_the_latest_term_determines_leader_and_lag() {
        let mut root = sample::cluster(&["a", "b"]);
        sample::topic(&mut root, "t", 1, 3, 3);
        let member = |node, matched| QuorumMember { node, voter: true, match_index: matched, silent_ms: Some(1) };
        let quorum = |leader, term| {
            let members = vec![member(NodeId(1), Some(20)), member(NodeId(2), Some(6))];
            Some(Quorum { term, leader, commit_index: 19, members })
        };
        let status = |broker, quorum| {
            let shards = vec![ShardStatus { shard: ShardId(1), applied: 20, can_serve_reads: true, quorum }];
            (broker, BrokerStatus { broker, store_gets: 5, store_get_bytes: 5000, shards, store: None })
        };
        // Broker 1 was the leader in term 7 and has not received the new term yet.
        let statuses =
            BTreeMap::from([status(BrokerId(0), quorum(NodeId(1), 8)), status(BrokerId(1), quorum(NodeId(2), 7))]);
        let client = PeerClient { cluster_id: "c".into(), tls: None };
        let report = cluster_report(&ClusterSnapshot { client, root, statuses });
        let first = report.shards.iter().find(|shard| shard.shard == ShardId(1)).unwrap();
        assert_eq!((first.leader, first.term, first.replicas[1].lag), (Some(BrokerId(0)), Some(8), Some(14)));
        assert_eq!(report.brokers.iter().map(|b| b.shards_led).collect::<Vec<_>>(), [1, 0]);
        let text = format_tables(&report);
        assert!(text.contains("0 1(14)") && text.contains("no leader"), "{text}");
        assert_eq!(report.zones.iter().map(|zone| zone.store_gets).collect::<Vec<_>>(), [5, 5]);
    }
}
