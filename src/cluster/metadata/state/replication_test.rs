use milepost_types::{BrokerId, NodeId, ShardId};

use crate::metadata::sample::{self, nodes};
use crate::metadata::{RootEntry, RootRejection, RootResponse, RootState};

const SHARD: ShardId = ShardId(1);

fn grow(view: &mut RootState) -> RootResponse {
    view.apply(RootEntry::MoveShard { shard: SHARD, from: nodes([1]), to: nodes([1, 2, 3]), by_operator: false })
}

fn growing() -> RootState {
    let mut view = sample::upgraded_brokers(&["a", "b", "c"]);
    sample::create_shard(&mut view, [1]);
    sample::topic(&mut view, "t", 1, 1, 1);
    assert_eq!(grow(&mut view), RootResponse::Done);
    view
}

fn needed(view: &RootState) -> Vec<u64> {
    (1..=3).filter(|node| view.shard_requiring(NodeId(*node)).is_some()).collect()
}

#[test]
fn a_shard_keeps_its_number_of_voters_below_the_fourth_level() {
    let mut view = sample::brokers(&["a", "b", "c"]);
    sample::create_shard(&mut view, [1]);
    assert_eq!(grow(&mut view), RootResponse::Rejected(RootRejection::ShardChanged));
}

#[test]
fn a_growing_shard_needs_its_first_voter_until_the_move_has_ended() {
    let mut view = growing();
    assert!(!view.is_shard_lost(SHARD));
    view.apply(RootEntry::StartVoterChange { shard: SHARD, change: 1 });
    assert_eq!((needed(&view), view.fewest_voters(view.topic_by_name("t").unwrap())), (vec![1], 1));
    view.apply(RootEntry::CompleteVoterChange { shard: SHARD, change: 1 });
    assert_eq!((needed(&view), view.fewest_voters(view.topic_by_name("t").unwrap())), (vec![], 3));
}

#[test]
fn a_cancelled_growth_still_counts_the_majority_of_three() {
    let mut view = growing();
    view.apply(RootEntry::StartVoterChange { shard: SHARD, change: 1 });
    let epoch = sample::stop(&mut view, BrokerId(2));
    assert_eq!(view.apply(RootEntry::RemoveBroker { broker: BrokerId(2), epoch }), RootResponse::Done);
    view.apply(RootEntry::CancelMove { shard: SHARD });
    assert_eq!(needed(&view), [1, 2]);
}

#[test]
fn a_topic_lists_its_own_number_of_replicas_and_prefers_live_ones() {
    let mut view = growing();
    let listed = |view: &RootState| {
        let replicas = view.listed_replicas(view.topic_by_name("t").unwrap(), 0, view.shard(SHARD).unwrap());
        Vec::from_iter(replicas.iter().map(|broker| broker.id.0))
    };
    assert_eq!(listed(&view), [0]);
    view.set_replication_factor(sample::topic_id(1), 2);
    assert_eq!(listed(&view), [0, 1]);
    sample::set_dead(&mut view, 0);
    assert_eq!(listed(&view), [1, 2]);
    view.set_replication_factor(sample::topic_id(1), 3);
    assert_eq!(listed(&view), [0, 1, 2]);
}
