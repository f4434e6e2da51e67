use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc::{self, LeaderError};
use milepost_raft::NodeId;
use milepost_types::ShardId;

use crate::metadata::{Cluster, RootState, Stamp};
use crate::replica::LocalShards;

/// Nodes to try when the leader of a shard is unknown. Use one value for a request and its retries: each failed attempt
/// advances it to the next node, so that a dead node is not tried forever.
pub struct LeaderCandidates {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    shard: ShardId,
    attempts: usize,
}

impl LeaderCandidates {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>, shard: ShardId) -> Self {
        LeaderCandidates { cluster, shards, shard, attempts: 0 }
    }

    /// The node to try now. `None` only if the metadata does not contain the shard (yet).
    pub fn current(&self) -> Option<NodeId> {
        let known_leader = self.shards.get(self.shard).and_then(|local| local.leader());
        let candidates = candidates(&self.cluster.view(), self.shard, known_leader);
        let index = self.attempts.checked_rem(candidates.len())?;
        Some(candidates[index])
    }

    /// Call after an attempt failed: the node was unreachable or does not know the leader either.
    pub fn advance(&mut self) {
        self.attempts = self.attempts.wrapping_add(1);
    }

    /// Call after the leader responded: the next attempt starts with the best candidate again.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }

    /// Sends a request to the leader of the shard and returns the body of its response. The request must be safe to
    /// repeat.
    ///
    /// # Errors
    /// See [`call_leader`](milepost_base::rpc::call_leader).
    pub async fn call(mut self, kind: u8, body: Bytes, timeout: Duration) -> Result<Bytes, LeaderError> {
        let cluster = self.cluster.clone();
        let request = || Stamp::add(cluster.stamp(), kind, body.clone());
        rpc::call_leader_with(cluster.node(), self.shard, || self.next_candidate(), request, timeout).await
    }

    /// As [`LeaderCandidates::call`], for a request that must not take effect twice.
    ///
    /// # Errors
    /// See [`call_leader_once`](milepost_base::rpc::call_leader_once).
    pub async fn call_once(mut self, kind: u8, body: Bytes, timeout: Duration) -> Result<Bytes, LeaderError> {
        let cluster = self.cluster.clone();
        rpc::call_leader_once(cluster.node(), self.shard, || self.next_candidate(), kind, body, timeout).await
    }

    /// The node for the next attempt. Called again only after a failed attempt.
    fn next_candidate(&mut self) -> Option<NodeId> {
        let node = self.current();
        self.advance();
        node
    }
}

/// The leader known to the local replica, the preferred leader, then the other voters. Nodes that are not alive come
/// last.
fn candidates(view: &RootState, shard: ShardId, known_leader: Option<NodeId>) -> Vec<NodeId> {
    let Some(shard) = view.shard(shard) else { return known_leader.into_iter().collect() };
    let mut all = vec![shard.preferred_leader];
    all.extend(shard.members().filter(|node| *node != shard.preferred_leader));
    all.sort_by_key(|node| !view.broker_by_node(*node).is_some_and(|b| b.alive));
    all.sort_by_key(|node| Some(*node) != known_leader);
    if let Some(leader) = known_leader.filter(|leader| all.first() != Some(leader)) {
        // The metadata no longer contains this voter, but it may lead until the Raft group has changed its voters.
        all.insert(0, leader);
    }
    all
}

#[cfg(test)]
mod tests {
    use milepost_types::BrokerId;

    use super::*;
    use crate::metadata::sample::{self, brokers, nodes};

    #[test]
    fn every_voter_is_a_candidate_and_stopped_brokers_come_last() {
        let mut view = brokers(&["a", "b", "c", "d"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        assert_eq!(candidates(&view, ShardId(1), None), nodes([1, 2, 3]));
        assert_eq!(candidates(&view, ShardId(1), Some(NodeId(3))), nodes([3, 1, 2]));
        assert_eq!(candidates(&view, ShardId(1), Some(NodeId(4))), nodes([4, 1, 2, 3]));
        sample::stop(&mut view, BrokerId(0));
        assert_eq!(candidates(&view, ShardId(1), None), nodes([2, 3, 1]));
        // A leader with recent heartbeats comes first, even if the metadata marks its broker as not alive.
        assert_eq!(candidates(&view, ShardId(1), Some(NodeId(1))), nodes([1, 2, 3]));
        assert!(candidates(&view, ShardId(9), None).is_empty());
    }
}
