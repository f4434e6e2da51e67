//! Root entries for moving replicas and removing brokers.

use std::collections::BTreeSet;
use std::sync::Arc;

use milepost_raft::NodeId;

use crate::metadata::entry::{RootRejection, RootResponse};
use crate::metadata::{RootState, Shard};
use crate::types::{BrokerEpoch, BrokerId, ShardId};

impl Shard {
    /// Nodes that may be members of the Raft group: the voters, and the old ones until the move has finished.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let leaving = self.moving_from.iter().filter(|node| !self.voters.contains(node));
        self.voters.iter().chain(leaving).copied()
    }

    /// New voters are still being added. `false` after a cancelled move, which only removes them again.
    pub fn is_moving(&self) -> bool {
        !self.moving_from.is_empty() && self.voters.iter().any(|node| !self.moving_from.contains(node))
    }

    /// The Raft group is not yet known to have exactly `voters`.
    pub fn has_pending_voter_change(&self) -> bool {
        !self.moving_from.is_empty() || !self.possible_voters.is_empty()
    }

    /// Sets the target voters. Until the Raft group has them, it may have any of the earlier voter sets. Removed nodes
    /// never vote again, so they are left out, which keeps the number of sets small when new nodes are replaced again.
    fn set_target_voters(&mut self, voters: Vec<NodeId>, is_removed: impl Fn(&NodeId) -> bool) {
        self.voters_version += 1;
        let previous = BTreeSet::from_iter(std::mem::replace(&mut self.voters, voters));
        if previous != BTreeSet::from_iter(self.voters.iter().copied()) {
            let all = std::mem::take(&mut self.possible_voters).into_iter().chain([previous]);
            self.possible_voters =
                all.map(|voters| voters.into_iter().filter(|node| !is_removed(node)).collect()).collect();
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
        let exists = |node: &&NodeId| Some(**node) != without && self.broker_by_node(**node).is_some();
        // The number of voters of a shard never changes.
        let is_majority = |remaining: usize| remaining * 2 > shard.voters.len();
        let mut possible = shard.possible_voters.iter().map(|voters| voters.iter().filter(exists).count());
        is_majority(shard.voters.iter().filter(exists).count()) && possible.all(is_majority)
    }

    /// The shard may never respond again. False for a restored shard that has no voters yet.
    pub(crate) fn is_shard_lost(&self, id: ShardId) -> bool {
        self.shard(id).is_none_or(|shard| !shard.voters.is_empty() && !self.keeps_majority(shard, None))
    }

    /// Drops the shards without partitions that are not needed for new ones: those that may have lost their majority for
    /// good, those for manually assigned replicas, and all but the first of a preferred leader. Without this, topics and
    /// brokers that come and go would leave more and more Raft groups.
    ///
    /// Partitions are placed by the entries that create them, so none can be on its way to a dropped shard.
    pub(super) fn drop_unused_shards(&mut self) {
        let has_earlier_shard = |shard: &Shard| {
            let mut same_factor = self.automatic_shards(shard.replication_factor);
            same_factor.any(|other| other.id < shard.id && other.preferred_leader == shard.preferred_leader)
        };
        let is_needed = |shard: &Shard| {
            shard.partition_count > 0
                || (self.keeps_majority(shard, None) && !shard.manually_placed && !has_earlier_shard(shard))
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
        if let Some(shard) = self.shards.get_mut(&id) {
            Arc::make_mut(shard).set_target_voters(voters, |node| !registered.contains(node));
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
    /// the client has seen.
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
        let Some(shard) = self.shards.get_mut(&id) else { return RootResponse::Rejected(RootRejection::NoShard) };
        if shard.voters == to {
            // A retry after a lost response.
            return RootResponse::Done;
        }
        if !shard.moving_from.is_empty() {
            return RootResponse::Rejected(RootRejection::MoveInProgress);
        }
        let mut previous = shard.voters.clone();
        let mut after = to.clone();
        previous.sort_unstable();
        after.sort_unstable();
        if shard.voters != from || after.len() != previous.len() || after.windows(2).any(|pair| pair[0] == pair[1]) {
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

    /// Changes nothing: a leader with outdated metadata is rejected before it changes the voters.
    pub(super) fn start_voter_change(&self, id: ShardId, change: u64) -> RootResponse {
        if self.shards.get(&id).is_some_and(|shard| shard.voters_version == change) {
            RootResponse::Done
        } else {
            RootResponse::Rejected(RootRejection::ShardChanged)
        }
    }

    /// The Raft group has exactly the voters of this change, so former members may close their replicas.
    pub(super) fn complete_voter_change(&mut self, id: ShardId, change: u64) -> RootResponse {
        if let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.voters_version == change) {
            let shard = Arc::make_mut(shard);
            shard.moving_from.clear();
            shard.possible_voters.clear();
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
mod tests {
    use super::*;
    use crate::controller::placement;
    use crate::metadata::RootEntry;
    use crate::metadata::sample::{self, brokers, nodes, stop};
    use crate::types::{LeaderEpoch, TopicId};

    const SHARD: ShardId = ShardId(1);

    fn rejected(rejection: RootRejection) -> RootResponse {
        RootResponse::Rejected(rejection)
    }

    /// Shard 1 has the voters 1 to 3. Nodes 4 and 5 have no replicas.
    fn view() -> RootState {
        let mut view = brokers(&["a", "b", "c", "d", "e"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        view
    }

    fn move_to(view: &mut RootState, from: &[u64], to: &[u64]) -> RootResponse {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        view.apply(RootEntry::MoveShard { shard: SHARD, from: nodes(from), to: nodes(to), by_operator: true })
    }

    /// The Raft group gets the voters of the latest change.
    fn complete_change(view: &mut RootState) {
        let change = view.shard(SHARD).unwrap().voters_version;
        view.apply(RootEntry::CompleteVoterChange { shard: SHARD, change });
    }

    /// The voters and the members of the shard. The first voter must be the preferred leader.
    fn replicas(view: &RootState) -> (Vec<NodeId>, Vec<NodeId>) {
        let shard = view.shard(SHARD).unwrap();
        assert_eq!(shard.voters[0], shard.preferred_leader);
        (shard.voters.clone(), shard.members().collect())
    }

    #[test]
    fn old_voters_stay_members_until_the_shard_has_moved() {
        let mut view = view();
        assert_eq!(move_to(&mut view, &[1, 2, 3], &[4, 2, 5]), RootResponse::Done);
        assert_eq!(replicas(&view), (nodes([4, 2, 5]), nodes([4, 2, 5, 1, 3])));
        assert!(view.shard(SHARD).unwrap().is_moving() && view.shard(SHARD).unwrap().initial_voters.is_empty());
        assert_eq!(move_to(&mut view, &[1, 2, 3], &[4, 2, 5]), RootResponse::Done, "a retry");
        assert_eq!(move_to(&mut view, &[4, 2, 5], &[1, 2, 3]), rejected(RootRejection::MoveInProgress));
        complete_change(&mut view);
        assert_eq!(replicas(&view), (nodes([4, 2, 5]), nodes([4, 2, 5])));
    }

    #[test]
    fn a_late_message_about_an_earlier_move_does_not_complete_a_later_one() {
        let mut view = view();
        move_to(&mut view, &[1, 2, 3], &[4, 2, 5]);
        let first = view.shard(SHARD).unwrap().voters_version;
        complete_change(&mut view);
        move_to(&mut view, &[4, 2, 5], &[1, 2, 3]);
        complete_change(&mut view);
        // The same voters as the first time, while the group still has 1, 2 and 3.
        move_to(&mut view, &[1, 2, 3], &[4, 2, 5]);
        view.apply(RootEntry::CompleteVoterChange { shard: SHARD, change: first });
        assert_eq!(replicas(&view).1, nodes([4, 2, 5, 1, 3]), "1 and 3 must not close their replicas");
        let start = |view: &mut RootState, change| view.apply(RootEntry::StartVoterChange { shard: SHARD, change });
        assert_eq!(start(&mut view, first), rejected(RootRejection::ShardChanged), "a leader with outdated metadata");
        let newest = view.shard(SHARD).unwrap().voters_version;
        assert_eq!(start(&mut view, newest), RootResponse::Done);
    }

    #[test]
    fn a_move_is_cancelled_once() {
        let mut view = view();
        assert_eq!(view.apply(RootEntry::CancelMove { shard: SHARD }), rejected(RootRejection::NoMoveInProgress));
        move_to(&mut view, &[1, 2, 3], &[4, 2, 3]);
        assert_eq!(view.apply(RootEntry::CancelMove { shard: SHARD }), RootResponse::Done);
        assert_eq!(replicas(&view), (nodes([1, 2, 3]), nodes([1, 2, 3, 4])));
        assert_eq!(view.apply(RootEntry::CancelMove { shard: SHARD }), rejected(RootRejection::NoMoveInProgress));
        assert_eq!(
            move_to(&mut view, &[1, 2, 3], &[1, 2, 5]),
            rejected(RootRejection::MoveInProgress),
            "4 may still be a member"
        );
        complete_change(&mut view);
        assert_eq!(move_to(&mut view, &[1, 2, 3], &[1, 2, 5]), RootResponse::Done);
    }

    #[test]
    fn another_order_changes_only_the_preferred_leader() {
        let mut view = view();
        assert_eq!(move_to(&mut view, &[1, 2, 3], &[3, 1, 2]), RootResponse::Done);
        assert_eq!(replicas(&view), (nodes([3, 1, 2]), nodes([3, 1, 2])));
        assert!(!view.shard(SHARD).unwrap().is_moving());
    }

    #[test]
    fn invalid_replicas_are_rejected() {
        let mut view = view();
        for to in [&[1, 2][..], &[1, 2, 2], &[1, 2, 3, 4], &[]] {
            assert_eq!(move_to(&mut view, &[1, 2, 3], to), rejected(RootRejection::ShardChanged), "{to:?}");
        }
        assert_eq!(move_to(&mut view, &[1, 2, 3], &[1, 2, 9]), rejected(RootRejection::UnknownNode));
        assert_eq!(move_to(&mut view, &[1, 2, 4], &[1, 2, 5]), rejected(RootRejection::ShardChanged));
        assert_eq!(replicas(&view).0, nodes([1, 2, 3]));
    }

    #[test]
    fn a_stopped_broker_is_removed_with_its_directory() {
        let mut view = view();
        let epoch = view.broker(BrokerId(2)).unwrap().epoch;
        let remove = |view: &mut RootState, broker, epoch| view.apply(RootEntry::RemoveBroker { broker, epoch });
        assert_eq!(remove(&mut view, BrokerId(2), epoch), rejected(RootRejection::BrokerAlive));
        stop(&mut view, BrokerId(2));
        assert_eq!(
            remove(&mut view, BrokerId(2), BrokerEpoch(epoch.0 + 100)),
            rejected(RootRejection::UnknownBroker),
            "another epoch"
        );
        assert_eq!(remove(&mut view, BrokerId(2), epoch), RootResponse::Done);
        assert!(view.broker(BrokerId(2)).is_none() && view.directory_by_node(NodeId(3)).is_none());
        assert_eq!(remove(&mut view, BrokerId(2), epoch), rejected(RootRejection::UnknownBroker));
    }

    /// Creates a topic with one partition, in the shard.
    fn create_topic(view: &mut RootState) -> TopicId {
        sample::topic(view, "t", 1, 1, 1)
    }

    #[test]
    fn a_broker_is_not_removed_if_a_shard_would_lose_its_majority() {
        let mut view = view();
        let epochs = [stop(&mut view, BrokerId(0)), stop(&mut view, BrokerId(1))];
        let remove = |view: &mut RootState, broker, epoch| view.apply(RootEntry::RemoveBroker { broker, epoch });
        let id = create_topic(&mut view);
        assert_eq!(remove(&mut view, BrokerId(0), epochs[0]), RootResponse::Done);
        assert_eq!(remove(&mut view, BrokerId(1), epochs[1]), rejected(RootRejection::MajorityWouldBeLost));
        view.apply(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(0) });
        view.apply(RootEntry::RemoveTopic { topic: id });
        assert_eq!(remove(&mut view, BrokerId(1), epochs[1]), RootResponse::Done, "an empty shard loses nothing");
    }

    /// Stops and removes a broker.
    fn remove(view: &mut RootState, broker: BrokerId) -> RootResponse {
        let epoch = stop(view, broker);
        view.apply(RootEntry::RemoveBroker { broker, epoch })
    }

    /// The controller replaces removed nodes in the shard.
    fn replace_nodes(view: &mut RootState) {
        let of_shard = |entry: &RootEntry| matches!(entry, RootEntry::SetVoters { shard: SHARD, .. });
        for entry in placement::shard_changes(view).into_iter().filter(of_shard) {
            view.apply(entry);
        }
    }

    #[test]
    fn voters_that_the_group_may_not_have_yet_do_not_count() {
        let mut view = brokers(&["a", "b", "c", "d"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        create_topic(&mut view);
        stop(&mut view, BrokerId(0));
        assert_eq!(remove(&mut view, BrokerId(2)), RootResponse::Done);
        replace_nodes(&mut view);
        assert_eq!(replicas(&view).0, nodes([1, 2, 4]));
        assert!(!view.shard(SHARD).unwrap().is_moving(), "a replacement is not a move, so it can't be cancelled");
        assert_eq!(
            remove(&mut view, BrokerId(0)),
            rejected(RootRejection::MajorityWouldBeLost),
            "the group may still have 1, 2 and 3"
        );
        assert_eq!(remove(&mut view, BrokerId(1)), rejected(RootRejection::MajorityWouldBeLost));
        complete_change(&mut view);
        assert_eq!(remove(&mut view, BrokerId(0)), RootResponse::Done, "the group has 1, 2 and 4");
    }

    #[test]
    fn replacing_new_nodes_again_adds_no_voter_sets() {
        let mut view = brokers(&["a", "b", "c", "d", "e", "f"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        create_topic(&mut view);
        for broker in 2..5 {
            assert_eq!(remove(&mut view, BrokerId(broker)), RootResponse::Done);
            replace_nodes(&mut view);
            assert_eq!(replicas(&view).0, nodes([1, 2, broker as u64 + 2]));
            assert_eq!(
                view.shard(SHARD).unwrap().possible_voters,
                BTreeSet::from([BTreeSet::from_iter(nodes([1, 2]))])
            );
        }
        assert_eq!(remove(&mut view, BrokerId(1)), rejected(RootRejection::MajorityWouldBeLost));
    }

    #[test]
    fn during_a_move_both_old_and_new_voters_keep_their_majority() {
        let moving = || {
            let mut view = brokers(&["a", "b", "c", "d", "e", "f"]);
            sample::create_shard(&mut view, [1, 2, 3]);
            create_topic(&mut view);
            assert_eq!(move_to(&mut view, &[1, 2, 3], &[4, 5, 6]), RootResponse::Done);
            view
        };
        for cancelled in [false, true] {
            for [first, second] in [[0, 1], [3, 4]] {
                let mut view = moving();
                if cancelled {
                    assert_eq!(view.apply(RootEntry::CancelMove { shard: SHARD }), RootResponse::Done);
                }
                assert_eq!(remove(&mut view, BrokerId(first)), RootResponse::Done);
                replace_nodes(&mut view);
                assert_eq!(
                    remove(&mut view, BrokerId(second)),
                    rejected(RootRejection::MajorityWouldBeLost),
                    "{first} {cancelled}"
                );
            }
        }
        let mut view = moving();
        complete_change(&mut view);
        assert_eq!([0, 1, 2].map(|former| remove(&mut view, BrokerId(former))), [(); 3].map(|()| RootResponse::Done));
    }

    #[test]
    fn a_replacement_after_a_cancelled_move_is_not_a_move() {
        let mut view = view();
        move_to(&mut view, &[1, 2, 3], &[4, 2, 3]);
        view.apply(RootEntry::CancelMove { shard: SHARD });
        stop(&mut view, BrokerId(3));
        remove(&mut view, BrokerId(2));
        replace_nodes(&mut view);
        assert_eq!(replicas(&view), (nodes([1, 2, 5]), nodes([1, 2, 5, 4, 3])));
        assert_eq!(view.apply(RootEntry::CancelMove { shard: SHARD }), rejected(RootRejection::NoMoveInProgress));
        complete_change(&mut view);
        assert!(!view.shard(SHARD).unwrap().has_pending_voter_change());
    }
}
