//! What may fail now? `health`, `brokers drain`, the console and the alerts all ask here.
//!
//! A shard continues if the remaining brokers include a majority of its voters that have caught up, can sync, and reach each
//! other. During a move this must hold for each set of voters that the shard may have.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc;
use milepost_base::simulated::has_mutant;
use milepost_cluster::impairment::{VITALS_REQUEST, Vitals};
use milepost_cluster::metadata::{Quorum, RootState, VoterSet};
use milepost_types::{BrokerId, NodeId, ROOT_SHARD, ShardId};

use crate::status::{ClusterSnapshot, StatusClient};

/// As `RaftConfig::caught_up_entries`.
const LAG_MAX: u64 = 1000;
const SILENCE_MAX_MS: u64 = 3000;

/// The brokers that have responded, with their vitals.
pub(crate) type Responses = BTreeMap<BrokerId, Vitals>;

/// The failures that one shard tolerates.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tolerance {
    /// With a leader, the first one is current.
    sets: Vec<VoterSet>,
    has_leader: bool,
    /// The members that respond.
    responding: BTreeMap<NodeId, BrokerId>,
    /// Those of them that have caught up with a leader, and can sync.
    healthy: BTreeMap<NodeId, BrokerId>,
    /// Between members that respond.
    cut_links: Vec<[NodeId; 2]>,
    /// Too many data directories are lost, so no leader can be elected again.
    pub is_lost: bool,
}

impl ClusterSnapshot {
    /// Of all shards. Sends a request to each broker.
    pub(crate) async fn tolerances(&self) -> BTreeMap<ShardId, Tolerance> {
        let brokers = Vec::from_iter(self.statuses.keys().filter_map(|id| self.root.broker(*id)));
        let request = Bytes::from_static(VITALS_REQUEST);
        let calls = Vec::from_iter(brokers.iter().map(|to| self.client.call(to, rpc::BROKER_STATUS, request.clone())));
        let vitals = join_all(calls).await.into_iter().map(Result::unwrap_or_default);
        let responses: Responses = brokers.iter().map(|broker| broker.id).zip(vitals).collect();
        let of = |shard| Tolerance::new(&self.root, shard, self.leader(shard).map(|(_, quorum)| quorum), &responses);
        let shards = [ROOT_SHARD].into_iter().chain(self.root.shards().map(|shard| shard.id));
        let mut all = BTreeMap::from_iter(shards.map(|shard| (shard, of(shard))));
        // Without a leader, only a replica knows the voters of the root shard.
        if let (None, StatusClient::Broker(cluster)) = (self.leader(ROOT_SHARD), &self.client) {
            let voters = VoterSet::new(cluster.root().voters());
            all.insert(ROOT_SHARD, Tolerance::with_voters(&self.root, vec![voters], None, &responses));
        }
        all
    }
}

impl Tolerance {
    /// `quorum` is that of the leader.
    pub fn new(view: &RootState, id: ShardId, quorum: Option<&Quorum>, responses: &Responses) -> Tolerance {
        let voters = |quorum: &Quorum| VoterSet::new(quorum.members.iter().filter(|of| of.voter).map(|of| of.node));
        let mut sets = Vec::from_iter(quorum.map(voters));
        let Some(shard) = view.shard(id) else { return Tolerance::with_voters(view, sets, quorum, responses) };
        // No leader changes the voters before the new ones have caught up. If one has begun, they are among the possible ones.
        let responds = |node: &NodeId| view.broker_by_node(*node).is_some_and(|of| responses.contains_key(&of.id));
        let is_target_near = quorum.is_some() && shard.voters.iter().all(responds);
        let skips_target = !is_target_near && !shard.possible_voters.is_empty() && !view.format_level().is_first();
        sets.extend(shard.voter_sets().skip(skips_target.into()));
        let exists = |node| view.broker_by_node(node).is_some();
        let is_lost = quorum.is_none() && !shard.voters.is_empty() && !sets.iter().any(|set| set.has_majority(exists));
        Tolerance { is_lost, ..Tolerance::with_voters(view, sets, quorum, responses) }
    }

    fn with_voters(view: &RootState, sets: Vec<VoterSet>, quorum: Option<&Quorum>, responses: &Responses) -> Tolerance {
        let brokers = sets.iter().flat_map(|set| &set.nodes).filter_map(|node| view.broker_by_node(*node));
        let responding =
            BTreeMap::from_iter(brokers.filter(|of| responses.contains_key(&of.id)).map(|of| (of.node, of.id)));
        let has_caught_up = |quorum: &Quorum, node: NodeId| {
            quorum.members.iter().filter(|member| member.node == node).any(|member| {
                (node == quorum.leader || member.silent_ms.is_some_and(|ms| ms <= SILENCE_MAX_MS))
                    && member.match_index.is_some_and(|index| quorum.last_log_index() <= index + LAG_MAX)
            })
        };
        let mut healthy = responding.clone();
        healthy.retain(|node, id| {
            quorum.is_some_and(|of| has_caught_up(of, *node) || has_mutant("cut_links")) && responses[id].can_sync()
        });
        let links = responding.iter().flat_map(|(from, id)| {
            let unreachable = responding.iter().filter(|(_, peer)| responses[id].unreachable.contains(peer));
            unreachable.map(|(to, _)| [*from.min(to), *from.max(to)])
        });
        let cut_links = Vec::from_iter(BTreeSet::from_iter(links.filter(|_| !has_mutant("cut_links"))));
        Tolerance { sets, has_leader: quorum.is_some(), responding, healthy, cut_links, is_lost: false }
    }

    /// Whether enough voters respond.
    pub fn has_majority(&self) -> bool {
        let sets = if self.has_leader { &self.sets[..1] } else { &self.sets };
        !sets.is_empty() && sets.iter().all(|set| set.has_majority(|node| self.responding.contains_key(&node)))
    }

    /// During a move, those of the smallest set.
    pub fn fewest_voters(&self) -> Option<usize> {
        self.sets.iter().map(|set| set.count).min()
    }

    pub fn responds(&self, broker: BrokerId) -> bool {
        self.responding.values().any(|id| *id == broker)
    }

    pub fn healthy(&self) -> Vec<BrokerId> {
        self.healthy.values().copied().collect()
    }

    pub fn cut_links(&self) -> impl Iterator<Item = [BrokerId; 2]> {
        self.cut_links.iter().map(|link| link.map(|node| self.responding[&node]))
    }

    /// Whether a current voter or a link between two has a fault.
    pub fn is_degraded(&self) -> bool {
        let healthy = |set: &VoterSet| set.nodes.iter().filter(|node| self.healthy.contains_key(node)).count();
        !self.cut_links.is_empty() || self.sets.first().is_some_and(|set| healthy(set) < set.count)
    }

    /// Whether the shard continues without the selected brokers.
    pub fn survives(&self, is_stopped: impl Fn(BrokerId) -> bool) -> bool {
        let remaining = self.healthy.iter().filter(|(_, id)| !is_stopped(**id));
        self.has_connected_majority(remaining.map(|(node, _)| *node).collect())
    }

    /// Whether the broker is a member that responds, and the shard stops without it.
    pub fn needs(&self, broker: BrokerId) -> bool {
        self.responds(broker) && !self.survives(|id| id == broker)
    }

    /// How many more voters may fail, whichever they are. With a cut link, it is at most 1.
    pub fn spare_voters(&self) -> usize {
        if self.cut_links.iter().any(|link| link.iter().all(|end| self.healthy.contains_key(end))) {
            return self.healthy.values().all(|broker| !self.needs(*broker)).into();
        }
        let spare = |set: &VoterSet| {
            set.nodes.iter().filter(|node| self.healthy.contains_key(node)).count().saturating_sub(set.majority())
        };
        self.sets.iter().map(spare).min().unwrap_or(0)
    }

    fn has_connected_majority(&self, nodes: BTreeSet<NodeId>) -> bool {
        if self.sets.is_empty() || !self.sets.iter().all(|set| set.has_majority(|node| nodes.contains(&node))) {
            return false;
        }
        let link = self.cut_links.iter().find(|link| link.iter().all(|end| nodes.contains(end)));
        link.is_none_or(|link| link.iter().any(|end| self.has_connected_majority(&nodes - &BTreeSet::from([*end]))))
    }
}

#[cfg(test)]
#[path = "tolerance_test.rs"]
mod tests;
