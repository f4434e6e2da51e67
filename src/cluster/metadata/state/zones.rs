//! How the voters of a shard are spread over zones.

use milepost_raft::NodeId;

use crate::metadata::RootState;

impl RootState {
    /// Nodes that no longer belong to a broker are in no zone.
    pub fn nodes_in_zone(&self, nodes: &[NodeId], zone: &str) -> usize {
        nodes.iter().filter(|node| self.broker_by_node(**node).is_some_and(|broker| broker.zone == zone)).count()
    }

    /// Whether a majority of the voters remains without any one zone.
    pub fn tolerates_zone_loss(&self, voters: &[NodeId]) -> bool {
        let mut brokers = voters.iter().filter_map(|node| self.broker_by_node(*node));
        brokers.all(|broker| self.nodes_in_zone(voters, &broker.zone) * 2 < voters.len())
    }
}
