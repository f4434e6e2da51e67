//! What a broker still does, for `milepost brokers drain`.

use std::collections::BTreeSet;

use milepost_cluster::controller::{can_drain_further, placement};
use milepost_cluster::metadata::{ANY_ZONE, BrokerRegistration, Impairment};
use milepost_types::{BrokerId, NodeId, ROOT_SHARD};
use serde::{Deserialize, Serialize};

use crate::console::{BrokerHistory, Unstored};
use crate::status::ClusterSnapshot;
use crate::status::tolerance::Tolerance;
use crate::status::zone_loss::{ZoneDependency, zone_dependencies};

#[derive(Serialize, Deserialize)]
pub struct DrainStatus {
    pub is_alive: bool,
    pub is_draining: bool,
    /// Of its first listener.
    pub host: String,
    pub port: u16,
    /// Another broker is running and not draining.
    pub has_successor: bool,
    pub open_replicas: usize,
    /// `None` while the root shard has no leader.
    pub remaining: Option<Remaining>,
    /// After all draining brokers have stopped.
    pub zone_dependencies: Option<Vec<ZoneDependency>>,
    /// It is alive, but has not reported its records.
    #[serde(default)]
    pub is_silent: bool,
    /// `None` if it is down or silent.
    #[serde(default)]
    pub unstored: Option<Unstored>,
    /// The faults without which the broker could be stopped.
    #[serde(default)]
    pub faults: Vec<String>,
}

/// The remaining load of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remaining {
    pub replicas: usize,
    pub leads: usize,
    /// Shards of which it serves partitions.
    pub serves: usize,
    /// No more replicas can move.
    pub is_final: bool,
    /// Shards that would lose their majority without it and the other draining brokers.
    pub needed_by: usize,
}

/// `None` if the broker is not registered.
pub(super) async fn drain_status(snapshot: &ClusterSnapshot, broker: BrokerId) -> Option<DrainStatus> {
    let root = &snapshot.root;
    let registration = root.broker(broker)?;
    let responds = snapshot.statuses.contains_key(&broker);
    let history = if responds { BrokerHistory::read(&snapshot.client, registration).await } else { None };
    let dependencies = |voters: Vec<NodeId>| zone_dependencies(root, &voters, |other| is_staying(snapshot, other));
    let is_stopped = |id| id == broker || root.is_draining(id);
    let mut needing = Vec::from_iter(snapshot.tolerances().await.into_values());
    needing.retain(|shard| shard.responds(broker) && !shard.survives(is_stopped));
    let links = BTreeSet::from_iter(needing.iter().flat_map(Tolerance::cut_links));
    Some(DrainStatus {
        faults: links.into_iter().map(|[a, b]| format!("calls between brokers {a} and {b} fail")).collect(),
        is_alive: registration.alive,
        is_draining: root.is_draining(broker),
        host: registration.host.clone(),
        port: registration.port,
        has_successor: root.brokers().any(|other| other.id != broker && can_take_over(snapshot, other, registration)),
        open_replicas: snapshot.statuses.get(&broker).map_or(0, |status| status.shards.len()),
        remaining: remaining(snapshot, broker, needing.len()),
        zone_dependencies: snapshot.root_voters().map(dependencies),
        is_silent: registration.alive && history.is_none(),
        unstored: history.and_then(|history| Some(history.check?.unstored)),
    })
}

fn is_staying(snapshot: &ClusterSnapshot, broker: &BrokerRegistration) -> bool {
    snapshot.root.is_available(broker) && snapshot.statuses.contains_key(&broker.id)
}

/// A broker that cannot reach the store or its disk serves no clients. A cut link counts in the shards instead.
fn can_take_over(snapshot: &ClusterSnapshot, other: &BrokerRegistration, from: &BrokerRegistration) -> bool {
    let is_impaired = |id| snapshot.root.impairment(id).is_some_and(|found| found.cause != Impairment::LINK);
    is_staying(snapshot, other) && (!is_impaired(other.id) || is_impaired(from.id))
}

fn remaining(snapshot: &ClusterSnapshot, broker: BrokerId, needed_by: usize) -> Option<Remaining> {
    let root = &snapshot.root;
    let registration = root.broker(broker)?;
    let node = registration.node;
    let replicated = || root.shards().filter(|shard| shard.members().any(|member| member == node));
    // The last broker of a zone keeps its assignment there, but Metadata names others.
    let is_last_in_zone = !root.brokers().any(|b| b.zone == registration.zone && root.is_available(b));
    let zones = [ANY_ZONE, &registration.zone];
    let serving_zones = if is_last_in_zone { &zones[..1] } else { &zones[..] };
    let serves = root.shards().filter(|shard| {
        let mut ranges = serving_zones.iter().filter_map(|zone| shard.serving.get(*zone)).flatten();
        ranges.any(|range| range.broker == broker)
    });
    let is_alive = |node| root.broker_by_node(node).is_some_and(|b| is_staying(snapshot, b) && b.id != broker);
    // The metadata does not contain the voters of the root shard.
    let (root_leader, quorum) = snapshot.leader(ROOT_SHARD)?;
    let root_voters = snapshot.root_voters().unwrap_or_default();
    let current = root_voters.iter().copied().collect();
    let desired_root_voters = placement::root_voters(root, &current, quorum.leader, |_| true);
    // A draining controller first transfers its leadership.
    let root_is_changing =
        root_voters.iter().any(|voter| root_leader == broker && is_alive(*voter)) || desired_root_voters != current;
    let is_root_voter = root_voters.contains(&node);
    Some(Remaining {
        replicas: replicated().count() + usize::from(is_root_voter),
        leads: root.shards().filter(|shard| snapshot.leader(shard.id).is_some_and(|(id, _)| id == broker)).count()
            + usize::from(root_leader == broker),
        serves: serves.count(),
        is_final: root.is_draining(broker) && !can_drain_further(root, node) && !(is_root_voter && root_is_changing),
        needed_by,
    })
}
