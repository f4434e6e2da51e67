//! The report on brokers, zones and shards.

use std::collections::BTreeSet;

use milepost_cluster::metadata::BrokerRegistration;
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, FormatRange, ROOT_SHARD, ShardId};
use serde::{Deserialize, Serialize};

use crate::status::ClusterSnapshot;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClusterReport {
    pub cluster: String,
    pub format_level: FormatLevel,
    pub rebalancing_paused: bool,
    pub brokers: Vec<BrokerReport>,
    pub zones: Vec<ZoneReport>,
    pub shards: Vec<ShardReport>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BrokerReport {
    pub broker: BrokerId,
    pub zone: String,
    pub address: String,
    pub alive: bool,
    pub draining: bool,
    /// The broker responded to the status request.
    #[serde(rename = "answers")]
    pub responds: bool,
    pub epoch: BrokerEpoch,
    /// The release of its latest start, and the format levels of that release.
    pub release: String,
    pub format_levels: FormatRange,
    pub shards_led: usize,
    pub replicas: usize,
    pub store_gets: u64,
    pub store_get_bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ZoneReport {
    pub zone: String,
    pub brokers: usize,
    /// Only those that respond: without a quorum, the metadata does not record failures.
    pub alive: usize,
    pub shards_led: usize,
    pub store_gets: u64,
    pub store_get_bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardReport {
    /// 0 is the root shard.
    pub shard: ShardId,
    pub replication_factor: usize,
    pub partitions: usize,
    pub leader: Option<BrokerId>,
    pub preferred: Option<BrokerId>,
    pub term: Option<u64>,
    pub committed: Option<u64>,
    pub replicas: Vec<ReplicaReport>,
    /// Some of the replicas are still being added.
    pub moving: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// `None` for a node that no longer belongs to a broker.
    pub broker: Option<BrokerId>,
    pub voter: bool,
    /// Entries behind the leader. `None` if there is no leader, or the leader has no contact to the replica.
    pub lag: Option<u64>,
    pub silent_ms: Option<u64>,
}

/// Brokers, zones and shards. Sends no request.
pub fn cluster_report(snapshot: &ClusterSnapshot) -> ClusterReport {
    // The metadata does not contain the members of the root shard.
    let root = shard_report(snapshot, ROOT_SHARD);
    let shards = snapshot.root.shards().map(|record| ShardReport {
        preferred: snapshot.root.broker_by_node(record.preferred_leader).map(|broker| broker.id),
        partitions: snapshot.root.partitions_in_shard(record.id),
        moving: record.is_moving(),
        ..shard_report(snapshot, record.id)
    });
    let shards: Vec<ShardReport> = [root].into_iter().chain(shards).collect();
    let brokers: Vec<BrokerReport> =
        snapshot.root.brokers().map(|broker| broker_report(snapshot, broker, &shards)).collect();
    let zones = snapshot.gets_by_zone().into_iter().map(|(zone, (store_gets, store_get_bytes))| {
        let brokers_here = || brokers.iter().filter(|broker| broker.zone == zone);
        ZoneReport {
            zone: zone.to_owned(),
            brokers: brokers_here().count(),
            alive: brokers_here().filter(|broker| broker.alive && broker.responds).count(),
            shards_led: brokers_here().map(|broker| broker.shards_led).sum(),
            store_gets,
            store_get_bytes,
        }
    });
    ClusterReport {
        cluster: snapshot.client.cluster_id().to_owned(),
        format_level: snapshot.root.format_level(),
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
        release: broker.release.clone(),
        format_levels: broker.format_levels,
        shards_led: shards.iter().filter(|shard| shard.leader == Some(broker.id)).count(),
        replicas: shards.iter().filter(|shard| shard.replicas.iter().any(|r| r.broker == Some(broker.id))).count(),
        store_gets: status.map_or(0, |status| status.store_gets),
        store_get_bytes: status.map_or(0, |status| status.store_get_bytes),
    }
}

/// The replicas are those in the leader's status, or the members in the metadata if there is no leader.
fn shard_report(snapshot: &ClusterSnapshot, id: ShardId) -> ShardReport {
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
            let replicas = snapshot.root.shard(id).into_iter().flat_map(|shard| {
                // The voters of a pending change count only when a leader has begun it.
                let possible = BTreeSet::from_iter(shard.possible_voters.iter().flatten().copied());
                let former = possible.iter().copied().filter(|node| !shard.members().any(|member| member == *node));
                let nodes = Vec::from_iter(shard.members().chain(former));
                nodes.into_iter().map(move |node| (node, possible.is_empty() || possible.contains(&node)))
            });
            replicas
                .map(|(node, voter)| ReplicaReport { broker: broker(node), voter, lag: None, silent_ms: None })
                .collect()
        }
    };
    ShardReport {
        shard: id,
        replication_factor: match snapshot.root.shard(id).filter(|_| quorum.is_none()) {
            Some(shard) => shard.voters.len(),
            None => replicas.iter().filter(|replica| replica.voter).count(),
        },
        partitions: 0,
        leader: quorum.map(|(broker, _)| broker),
        preferred: None,
        term: quorum.map(|(_, quorum)| quorum.term),
        committed: quorum.map(|(_, quorum)| quorum.commit_index),
        replicas,
        moving: false,
    }
}

#[cfg(test)]
#[path = "cluster_golden_test.rs"]
mod golden_test;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use milepost_cluster::metadata::{Quorum, QuorumMember, sample};
    use milepost_raft::PeerClient;
    use milepost_types::NodeId;

    use super::*;
    use crate::status::{BrokerStatus, ShardStatus, StatusClient};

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
        let client = StatusClient::Command(PeerClient { cluster_id: "c".into(), tls: None });
        let report = cluster_report(&ClusterSnapshot { client, root: root.into(), statuses, errors: BTreeMap::new() });
        let first = report.shards.iter().find(|shard| shard.shard == ShardId(1)).unwrap();
        assert_eq!((first.leader, first.term, first.replicas[1].lag), (Some(BrokerId(0)), Some(8), Some(14)));
        assert_eq!(report.brokers.iter().map(|b| b.shards_led).collect::<Vec<_>>(), [1, 0]);
        assert_eq!(report.zones.iter().map(|zone| zone.store_gets).collect::<Vec<_>>(), [5, 5]);
    }
}
