use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, RwLock};
use std::time::Duration;

use milepost_raft::NodeId;
use milepost_types::{BrokerId, ShardId};
use tokio::time::Instant;

use crate::metadata::{Cluster, RootState};

/// A node that did not respond is tried last for this long.
const UNRESPONSIVE_FOR: Duration = Duration::from_secs(5);

/// The highest applied index that reads on this broker have returned, by shard.
#[derive(Default)]
pub(super) struct Floors(RwLock<BTreeMap<ShardId, u64>>);

impl Floors {
    /// `None` before the first read.
    pub fn get(&self, shard: ShardId) -> Option<u64> {
        self.0.read().expect("no writer panics").get(&shard).copied()
    }

    pub fn raise(&self, shard: ShardId, applied: u64) {
        // Usually nothing changes, and readers do not wait for each other.
        if self.get(shard).is_none_or(|floor| floor < applied) {
            let mut floors = self.0.write().expect("no writer panics");
            let floor = floors.entry(shard).or_default();
            *floor = (*floor).max(applied);
        }
    }
}

/// The replicas on other brokers.
pub(super) struct RemoteReplicas {
    pub cluster: Cluster,
    /// Nodes that did not respond, with the time of the failure.
    unresponsive: Mutex<HashMap<NodeId, Instant>>,
}

impl RemoteReplicas {
    pub fn new(cluster: Cluster) -> RemoteReplicas {
        RemoteReplicas { cluster, unresponsive: Mutex::default() }
    }

    pub fn mark_unresponsive(&self, node: NodeId) {
        self.unresponsive.lock().expect("no holder panics").insert(node, Instant::now());
    }

    /// The nodes with a replica of the shard, best first.
    pub fn nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let mut unresponsive = self.unresponsive.lock().expect("no holder panics");
        unresponsive.retain(|_, since| since.elapsed() < UNRESPONSIVE_FOR);
        candidates(&self.cluster.view(), shard, self.cluster.broker_id(), |node| unresponsive.contains_key(&node))
    }
}

/// The shard's members on other brokers, best first. Live brokers are preferred, then responsive ones, then those in
/// the zone of this broker. Brokers start at different positions among equal candidates, which spreads the load.
fn candidates(
    view: &RootState,
    shard: ShardId,
    broker_id: BrokerId,
    is_unresponsive: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let Some(shard) = view.shard(shard) else { return Vec::new() };
    let zone = view.broker(broker_id).map(|broker| broker.zone.as_str());
    let candidates =
        shard.members().filter_map(|node| view.broker_by_node(node)).filter(|broker| broker.id != broker_id);
    let mut candidates: Vec<_> = candidates.collect();
    if !candidates.is_empty() {
        let first = broker_id.0 as usize % candidates.len();
        candidates.rotate_left(first);
    }
    candidates.sort_by_key(|broker| {
        (!broker.alive, view.is_avoided(broker.id), is_unresponsive(broker.node), Some(broker.zone.as_str()) != zone)
    });
    candidates.into_iter().map(|broker| broker.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::sample::{self, brokers, nodes};

    #[test]
    fn responsive_replicas_in_the_same_zone_come_first() {
        let mut view = brokers(&["a", "b", "c", "c", "d"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        let order = |view: &RootState, broker_id, unresponsive: &[NodeId]| {
            candidates(view, ShardId(1), broker_id, |node| unresponsive.contains(&node))
        };
        assert_eq!(order(&view, BrokerId(3), &[])[0], NodeId(3), "in the same zone");
        assert_eq!(order(&view, BrokerId(3), &[NodeId(3)])[2], NodeId(3), "a node that did not respond comes last");
        assert_eq!(order(&view, BrokerId(0), &[]), nodes([2, 3]));
        assert_eq!(order(&view, BrokerId(4), &[]).len(), 3);
        sample::set_dead(&mut view, 2);
        assert_eq!(order(&view, BrokerId(3), &nodes([1, 2]))[2], NodeId(3), "a dead broker comes last");
        assert!(candidates(&view, ShardId(9), BrokerId(0), |_| false).is_empty());
    }
}
