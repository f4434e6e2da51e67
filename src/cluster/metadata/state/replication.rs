//! The replication factor of topics, and the number of voters of their shards.
//!
//! From format level 4 on, these are two numbers. A shard has at least as many voters as each of its topics requests, and three
//! if the cluster has three brokers. Clients see only as many as the topic requests. So a topic that changes its factor does not
//! change the factor of its neighbours.

use std::sync::Arc;

use milepost_types::{FormatLevel, NodeId, TopicId};

use crate::metadata::{BrokerRegistration, RootRejection, RootResponse, RootState, Shard, Topic};

/// The fewest voters that tolerate a failure.
pub const SAFE_REPLICAS: u16 = 3;

/// Voters that a Raft group may have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterSet {
    /// Nodes that no longer belong to a broker may be left out.
    pub nodes: Vec<NodeId>,
    /// Including those that are left out.
    pub count: usize,
}

impl VoterSet {
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> VoterSet {
        let nodes = Vec::from_iter(nodes);
        VoterSet { count: nodes.len(), nodes }
    }

    pub fn majority(&self) -> usize {
        self.count / 2 + 1
    }

    pub fn has_majority(&self, is_counted: impl Fn(NodeId) -> bool) -> bool {
        self.nodes.iter().filter(|node| is_counted(**node)).count() >= self.majority()
    }
}

impl Shard {
    /// The target voters, and then the others that the Raft group may still have.
    pub fn voter_sets(&self) -> impl Iterator<Item = VoterSet> {
        // Only sets from below format level 4 leave nodes out, and the number of voters did not change there.
        let count_min = match self.moving_from.len() {
            0 => self.voters.len(),
            before => self.voters.len().min(before),
        };
        let possible = self.possible_voters.iter().map(|nodes| VoterSet::new(nodes.iter().copied()));
        let possible = possible.map(move |set| VoterSet { count: set.count.max(count_min), ..set });
        [VoterSet::new(self.voters.iter().copied())].into_iter().chain(possible)
    }

    /// Call when the Raft group has its voters. More than three are no reason to create such shards for all brokers.
    pub(super) fn update_replication_factor(&mut self) {
        let voters = self.voters.len() as u16;
        let automatic = self.replication_factor.max(SAFE_REPLICAS).min(voters);
        self.replication_factor = if self.manually_placed { voters } else { automatic };
    }
}

impl RootState {
    pub fn can_resize_shards(&self) -> bool {
        self.format_level() >= FormatLevel::FOURTH
    }

    /// The replication factor of the shards in which new partitions with this factor are placed.
    pub(crate) fn placed_factor(&self, requested: u16) -> u16 {
        let has_safe_shards =
            self.brokers.len() >= SAFE_REPLICAS.into() && self.automatic_shards(SAFE_REPLICAS).next().is_some();
        if has_safe_shards && self.can_resize_shards() { requested.max(SAFE_REPLICAS) } else { requested }
    }

    /// As [`RootState::placed_factor`], after the missing shards have been created.
    pub fn planned_factor(&self, requested: u16) -> u16 {
        let has_brokers = self.brokers().filter(|broker| self.is_available(broker)).count() >= SAFE_REPLICAS.into();
        let grows = has_brokers && self.can_resize_shards();
        self.placed_factor(if grows { requested.max(SAFE_REPLICAS) } else { requested })
    }

    /// The replicas that clients see of a partition in this shard.
    pub fn listed_replicas(&self, topic: &Topic, index: i32, shard: &Shard) -> Vec<&Arc<BrokerRegistration>> {
        self.assigned_replicas(topic, index, shard).unwrap_or_else(|| self.listed_voters(topic, shard))
    }

    /// The same for a partition without assigned replicas. If the shard has more voters, live ones are preferred.
    pub fn listed_voters(&self, topic: &Topic, shard: &Shard) -> Vec<&Arc<BrokerRegistration>> {
        let mut brokers = Vec::from_iter(shard.voters.iter().filter_map(|node| self.broker_by_node(*node)));
        if brokers.len() > topic.replication_factor.into() {
            brokers.sort_by_key(|broker| !broker.alive);
            brokers.truncate(topic.replication_factor.into());
        }
        brokers
    }

    /// The replicas that a reassignment has named for this partition, while they are true. If the shard has further voters,
    /// they must also be alive.
    pub fn assigned_replicas(&self, topic: &Topic, index: i32, shard: &Shard) -> Option<Vec<&Arc<BrokerRegistration>>> {
        let nodes =
            topic.assigned_replicas.get(&index).filter(|nodes| nodes.len() == usize::from(topic.replication_factor))?;
        let replica = |node: &NodeId| {
            let broker = self.broker_by_node(*node).filter(|_| shard.voters.contains(node))?;
            (broker.alive || nodes.len() == shard.voters.len()).then_some(broker)
        };
        nodes.iter().map(replica).collect()
    }

    /// An empty list removes the assignment of its partition.
    pub(in crate::metadata) fn assign_replicas(
        &mut self,
        id: TopicId,
        replicas: Vec<(i32, Vec<NodeId>)>,
    ) -> RootResponse {
        self.change_topic(id, |topic| {
            topic.leader_change_at_creation.get_or_insert_default();
            topic.assigned_replicas.extend(replicas);
            topic.assigned_replicas.retain(|_, nodes| !nodes.is_empty());
        })
    }

    /// The fewest voters of a shard of the topic.
    pub fn fewest_voters(&self, topic: &Topic) -> usize {
        let runs = topic.placement.chunk_by(|a, b| a == b);
        let sets = runs.filter_map(|run| self.shard(run[0])).flat_map(|shard| shard.voter_sets());
        sets.map(|set| set.count).min().unwrap_or(0)
    }

    pub(in crate::metadata) fn set_replication_factor(&mut self, id: TopicId, factor: u16) -> RootResponse {
        if self.active_topic(id).is_none() {
            return RootResponse::Rejected(RootRejection::UnknownTopic);
        }
        self.change_topic(id, |topic| topic.replication_factor = factor.max(1))
    }
}

#[cfg(test)]
#[path = "replication_test.rs"]
mod tests;
