//! Root entries for moving replicas and removing brokers.

use std::collections::BTreeSet;
use std::sync::Arc;

use milepost_raft::NodeId;
use milepost_types::{BrokerEpoch, BrokerId, ShardId};

use crate::metadata::entry::{RootRejection, RootResponse};
use crate::metadata::{RootState, Shard};

impl Shard {
    /// Nodes that may be members of the Raft group: the voters, and the old ones until the move has finished.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let leaving = self.moving_from.iter().filter(|node| !self.voters.contains(node));
        self.voters.iter().chain(leaving).copied()
    }

    /// New voters are still being added, or their number is being lowered. `false` after a cancelled move, which only removes
    /// the new voters again.
    pub fn is_moving(&self) -> bool {
        !self.moving_from.is_empty()
            && (self.voters.iter().any(|node| !self.moving_from.contains(node)) || self.is_shrinking())
    }

    /// After a cancelled move, `moving_from` is longer too, but has the old and the new voters together.
    pub fn is_shrinking(&self) -> bool {
        let before = || BTreeSet::from_iter(self.moving_from.iter().copied());
        self.voters.len() < self.moving_from.len() && self.possible_voters.contains(&before())
    }

    /// The Raft group is not yet known to have exactly `voters`.
    pub fn has_pending_voter_change(&self) -> bool {
        !self.moving_from.is_empty() || !self.possible_voters.is_empty()
    }

    /// Sets the target voters. Until the Raft group has them, it may have any of the earlier voter sets. Nodes that
    /// `is_removed` selects are left out of these.
    ///
    /// With `records_starts`, a pending target is already among these sets if a leader was allowed to change to it.
    fn set_target_voters(&mut self, voters: Vec<NodeId>, records_starts: bool, is_removed: impl Fn(&NodeId) -> bool) {
        self.voters_version += 1;
        let previous = BTreeSet::from_iter(std::mem::replace(&mut self.voters, voters));
        if previous != BTreeSet::from_iter(self.voters.iter().copied()) {
            let previous = (!records_starts || self.possible_voters.is_empty()).then_some(previous);
            let all = std::mem::take(&mut self.possible_voters).into_iter().chain(previous);
            self.possible_voters =
                all.map(|voters| voters.into_iter().filter(|node| !is_removed(node)).collect()).collect();
        }
    }

    /// From now on the Raft group may get the target voters.
    pub(super) fn record_start(&mut self) {
        if !self.possible_voters.is_empty() {
            self.possible_voters.insert(self.voters.iter().copied().collect());
        }
    }
}

impl RootState {
    /// Number of partitions in a shard, including those of topics that are being deleted.
    pub fn partitions_in_shard(&self, shard: ShardId) -> usize {
        self.topics().map(|topic| topic.placement.iter().filter(|id| **id == shard).count()).sum()
    }

    /// The shard has partitions of topics that are not deleted, or can be undeleted.
    pub(super) fn has_active_partitions(&self, shard: ShardId) -> bool {
        self.topics().any(|topic| (!topic.deleting || self.is_retained(topic.id)) && topic.placement.contains(&shard))
    }

    /// Every voter set that the Raft group may have now keeps a majority of existing nodes, not counting `without`.
    pub(crate) fn keeps_majority(&self, shard: &Shard, without: Option<NodeId>) -> bool {
        let exists = |node: NodeId| Some(node) != without && self.broker_by_node(node).is_some();
        shard.voter_sets().all(|voters| voters.has_majority(exists))
    }

    /// The shard may never respond again. False for a restored shard that has no voters yet.
    pub fn is_shard_lost(&self, id: ShardId) -> bool {
        self.shard(id).is_none_or(|shard| !shard.voters.is_empty() && !self.keeps_majority(shard, None))
    }

    /// Drops the shards without partitions that are not needed for new ones: those that may have lost their majority for
    /// good, those for manually assigned replicas, those with too few voters, and all but the first of a preferred leader.
    /// Without this, topics and brokers that come and go would leave more and more Raft groups.
    ///
    /// Partitions are placed by the entries that create them, so none can be on its way to a dropped shard.
    pub(super) fn drop_unused_shards(&mut self) {
        let has_earlier_shard = |shard: &Shard| {
            let mut same_factor = self.automatic_shards(shard.replication_factor);
            same_factor.any(|other| other.id < shard.id && other.preferred_leader == shard.preferred_leader)
        };
        let is_selectable = |shard: &Shard| {
            !shard.manually_placed && self.placed_factor(shard.replication_factor) == shard.replication_factor
        };
        let is_needed = |shard: &Shard| {
            shard.partition_count > 0
                || (self.keeps_majority(shard, None) && is_selectable(shard) && !has_earlier_shard(shard))
                || self.partitions_in_shard(shard.id) > 0
        };
        let unused: BTreeSet<ShardId> =
            self.shards.values().filter(|shard| !is_needed(shard)).map(|shard| shard.id).collect();
        self.shards.retain(|id, _| !unused.contains(id));
    }

    /// Whether the root shard's voters keep their majority without the data directory of `lost`.
    pub(crate) fn root_keeps_majority(&self, voters: &BTreeSet<NodeId>, lost: NodeId) -> bool {
        let remaining = voters.iter().filter(|node| **node != lost && self.broker_by_node(**node).is_some());
        !voters.contains(&lost) || remaining.count() * 2 > voters.len()
    }

    fn set_target_voters_of(&mut self, id: ShardId, voters: Vec<NodeId>) {
        let registered: BTreeSet<NodeId> = self.brokers.values().map(|broker| broker.node).collect();
        let records_starts = !self.format_level().is_first();
        // Sets of different sizes must stay whole, because each has its own majority.
        let keeps_nodes = self.can_resize_shards();
        if let Some(shard) = self.shards.get_mut(&id) {
            let is_removed = |node: &NodeId| !keeps_nodes && !registered.contains(node);
            Arc::make_mut(shard).set_target_voters(voters, records_starts, is_removed);
        }
    }

    /// Replaces the voters of removed nodes.
    pub(super) fn set_voters(&mut self, id: ShardId, voters: Vec<NodeId>) -> RootResponse {
        let Some(shard) = self.shards.get_mut(&id) else { return RootResponse::Done };
        let was_moving = shard.is_moving();
        if !voters.contains(&shard.preferred_leader) {
            // The new node replaces the preferred leader.
            let new_node = voters.iter().find(|node| !shard.voters.contains(node));
            let preferred = new_node.or(voters.first()).copied().unwrap_or(shard.preferred_leader);
            Arc::make_mut(shard).preferred_leader = preferred;
        }
        self.set_target_voters_of(id, voters);
        let cancelled = self.shards.get_mut(&id).filter(|shard| !was_moving && !shard.moving_from.is_empty());
        if let Some(shard) = cancelled.map(Arc::make_mut) {
            // Replacing a node after a cancelled move is not a move, so it can't be cancelled.
            shard.moving_from = shard.members().collect();
        }
        self.drop_unused_shards();
        RootResponse::Done
    }

    /// Starts moving a shard to the voters `to`; the first one becomes the preferred leader. `from` are the voters that
    /// the client has seen. From format level 4 on, their numbers may differ.
    pub(super) fn move_shard(
        &mut self,
        id: ShardId,
        from: &[NodeId],
        to: Vec<NodeId>,
        by_operator: bool,
    ) -> RootResponse {
        if to.iter().any(|node| self.broker_by_node(*node).is_none()) {
            return RootResponse::Rejected(RootRejection::UnknownNode);
        }
        let has_valid_count = to.len() == from.len() || self.can_resize_shards() && !to.is_empty();
        let stores_order = by_operator && self.can_resize_shards();
        let Some(shard) = self.shards.get_mut(&id) else { return RootResponse::Rejected(RootRejection::NoShard) };
        if shard.voters == to {
            // A retry after a lost response, or an operator who wants this order in Metadata responses.
            let shard = Arc::make_mut(shard);
            shard.moved_by_operator |= stores_order && shard.moving_from.is_empty();
            return RootResponse::Done;
        }
        if !shard.moving_from.is_empty() {
            return RootResponse::Rejected(RootRejection::MoveInProgress);
        }
        let mut previous = shard.voters.clone();
        let mut after = to.clone();
        previous.sort_unstable();
        after.sort_unstable();
        if shard.voters != from || !has_valid_count || after.windows(2).any(|pair| pair[0] == pair[1]) {
            return RootResponse::Rejected(RootRejection::ShardChanged);
        }
        let shard = Arc::make_mut(shard);
        shard.moved_by_operator |= by_operator;
        if previous != after {
            shard.moving_from = shard.voters.clone();
            // The group exists already: an initial voter that returns must not initialize it again.
            shard.initial_voters.clear();
        }
        shard.preferred_leader = to.first().copied().unwrap_or(shard.preferred_leader);
        self.set_target_voters_of(id, to);
        RootResponse::Done
    }

    /// Moves a shard back to its previous voters.
    pub(super) fn cancel_move(&mut self, id: ShardId) -> RootResponse {
        let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.is_moving()) else {
            return RootResponse::Rejected(RootRejection::NoMoveInProgress);
        };
        let shard = Arc::make_mut(shard);
        let members: Vec<NodeId> = shard.members().collect();
        let previous_voters = std::mem::replace(&mut shard.moving_from, members);
        shard.preferred_leader = previous_voters.first().copied().unwrap_or(shard.preferred_leader);
        self.set_target_voters_of(id, previous_voters);
        RootResponse::Done
    }

    /// A leader with outdated metadata is rejected before it changes the voters.
    pub(super) fn start_voter_change(&mut self, id: ShardId, change: u64) -> RootResponse {
        let records_starts = !self.format_level().is_first();
        let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.voters_version == change) else {
            return RootResponse::Rejected(RootRejection::ShardChanged);
        };
        if records_starts {
            Arc::make_mut(shard).record_start();
        }
        RootResponse::Done
    }

    /// The Raft group has exactly the voters of this change, so former members may close their replicas.
    pub(super) fn complete_voter_change(&mut self, id: ShardId, change: u64) -> RootResponse {
        let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.voters_version == change) else {
            return RootResponse::Done;
        };
        let shard = Arc::make_mut(shard);
        shard.moving_from.clear();
        shard.possible_voters.clear();
        let former_factor = shard.replication_factor;
        shard.update_replication_factor();
        if shard.replication_factor != former_factor {
            self.drop_unused_shards();
        }
        RootResponse::Done
    }

    /// Removes a stopped broker for good. Its node is replaced in every shard as soon as another broker is available,
    /// and its data directory can't register again.
    pub(super) fn remove_broker(&mut self, id: BrokerId, epoch: BrokerEpoch) -> RootResponse {
        let Some(broker) = self.brokers.get(&id).filter(|broker| broker.epoch == epoch) else {
            return RootResponse::Rejected(RootRejection::UnknownBroker);
        };
        if broker.alive {
            return RootResponse::Rejected(RootRejection::BrokerAlive);
        }
        let node = broker.node;
        // The shard could never change its voters again, and only this directory can restore its records.
        if self.shard_requiring(node).is_some() {
            return RootResponse::Rejected(RootRejection::MajorityWouldBeLost);
        }
        self.brokers.remove(&id);
        self.brokers_by_node.remove(&node);
        self.remove_directory(node);
        RootResponse::Done
    }
}

#[cfg(test)]
#[path = "moves_test.rs"]
mod tests;
