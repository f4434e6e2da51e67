use milepost_types::{LeaderEpoch, TopicId};

use super::*;
use crate::controller::placement;
use crate::metadata::RootEntry;
use crate::metadata::sample::{self, brokers, nodes, stop};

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
        assert_eq!(view.shard(SHARD).unwrap().possible_voters, BTreeSet::from([BTreeSet::from_iter(nodes([1, 2]))]));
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
fn the_targets_of_a_move_are_required_only_if_it_may_have_started() {
    let feature = crate::metadata::FORMAT_FEATURE.name.to_owned();
    for (is_started, is_upgraded_later) in [(false, false), (true, false), (true, true)] {
        let mut view = sample::upgraded_brokers(&["a", "b", "c", "d", "d", "e"]);
        view.features.insert(feature.clone(), if is_upgraded_later { 1 } else { 2 });
        sample::create_shard(&mut view, [1, 2, 3]);
        create_topic(&mut view);
        assert_eq!(move_to(&mut view, &[1, 2, 3], &[1, 4, 5]), RootResponse::Done);
        if is_started {
            let change = view.shard(SHARD).unwrap().voters_version;
            view.apply(RootEntry::StartVoterChange { shard: SHARD, change });
        }
        let levels = [(feature.clone(), 2)].into();
        assert_eq!(view.apply(RootEntry::UpdateFeatures { levels }), RootResponse::Done);
        assert_eq!(remove(&mut view, BrokerId(3)), RootResponse::Done);
        replace_nodes(&mut view);
        let expected = if is_started { rejected(RootRejection::MajorityWouldBeLost) } else { RootResponse::Done };
        assert_eq!(remove(&mut view, BrokerId(4)), expected);
    }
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
