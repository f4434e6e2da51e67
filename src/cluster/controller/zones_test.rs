//! The voters of all shards end in as many zones as possible, whatever happened before.

use std::collections::BTreeSet;

use milepost_types::{BrokerId, FormatLevel, FormatRange, NodeId, ShardId};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::placement::{missing_shards, root_voters};
use super::voter_balancer::tests::{cluster, complete_move, drain, join, move_all, next_move, set_config};
use super::voter_balancer::{self, RUNNING_MOVES_MAX, can_drain_further, move_to_cancel};
use crate::metadata::sample::{self, brokers, nodes};
use crate::metadata::{ConfigResourceId, REBALANCE_CONFIG, RegistrationRequest, RootEntry, RootState};

const SHARD: ShardId = ShardId(1);

/// The next voters of the root shard. The first of the current ones leads.
fn next_root(view: &RootState, voters: &[NodeId]) -> Vec<NodeId> {
    Vec::from_iter(root_voters(view, &voters.iter().copied().collect(), voters[0], |_| true))
}

fn move_of_shard(to: [u64; 3], by_operator: bool) -> RootEntry {
    RootEntry::MoveShard { shard: SHARD, from: nodes([1, 2, 3]), to: nodes(to), by_operator }
}

/// The only shard has two voters in zone a.
fn crowded() -> RootState {
    let mut view = brokers(&["a", "a", "b", "c", "c"]);
    sample::create_shard(&mut view, [1, 2, 3]);
    view
}

#[test]
fn the_root_gains_a_zone_and_keeps_its_leader() {
    let mut view = crowded();
    assert_eq!(next_root(&view, &nodes([1, 2, 3])), nodes([1, 3, 4]));
    assert_eq!(next_root(&view, &nodes([2, 1, 3])), nodes([2, 3, 4]));
    assert_eq!(next_root(&view, &nodes([1, 2, 3, 5])), nodes([1, 3, 5]), "an interrupted change");
    sample::set_dead(&mut view, 2);
    assert_eq!(next_root(&view, &nodes([1, 2, 3])), nodes([1, 2, 3]), "a voter that would stay is down");
}

#[test]
fn the_last_broker_of_a_zone_keeps_its_votes_while_it_is_draining() {
    let mut view = cluster(&["a", "b", "c", "a"], 1024);
    drain(&mut view, 2);
    move_all(&mut view);
    assert!(view.shards().all(|shard| shard.voters.contains(&NodeId(3)) && shard.preferred_leader != NodeId(3)));
    assert_eq!(next_root(&view, &nodes([1, 2, 3])), nodes([1, 2, 3]));
    assert!(!can_drain_further(&view, NodeId(3)));
    drain(&mut view, 0);
    move_all(&mut view);
    assert!(view.shards().all(|shard| !shard.voters.contains(&NodeId(1))), "other drains continue");
}

#[test]
fn a_shard_of_two_voters_leaves_the_last_broker_of_a_zone() {
    let mut view = brokers(&["a", "b", "a"]);
    sample::create_shard(&mut view, [1, 2]);
    drain(&mut view, 1);
    move_all(&mut view);
    assert_eq!(view.shard(SHARD).unwrap().voters, nodes([1, 3]));
}

#[test]
fn a_move_to_another_zone_waits_only_for_the_voters_of_its_shard() {
    let mut view = crowded();
    sample::set_dead(&mut view, 4);
    assert_eq!(next_move(&view, false), Some(move_of_shard([1, 4, 3], false)));
    sample::set_dead(&mut view, 2);
    assert_eq!(next_move(&view, true), None);
}

#[test]
fn the_choices_of_an_operator_are_kept() {
    let (mut paused, mut moved, mut assigned) = (crowded(), crowded(), brokers(&["a", "a", "b", "c"]));
    set_config(&mut paused, ConfigResourceId::AllBrokers, REBALANCE_CONFIG, "false");
    moved.apply(move_of_shard([2, 1, 3], true));
    sample::assigned_topic(&mut assigned, "t", 1, vec![nodes([1, 2, 3])]);
    assert_eq!([paused, moved, assigned].map(|view| next_move(&view, true)), [None, None, None]);
}

#[test]
fn shards_that_were_created_or_repaired_without_a_zone_gain_it_when_it_returns() {
    let mut view = cluster(&["a", "b", "c", "a", "b", "c"], 2000);
    sample::set_dead(&mut view, 5);
    let epoch = sample::stop(&mut view, BrokerId(2));
    view.apply(RootEntry::RemoveBroker { broker: BrokerId(2), epoch });
    join(&mut view, 6, "a");
    join(&mut view, 7, "a");
    view.clone().shards().for_each(|shard| complete_move(&mut view, shard.id));
    assert!(view.shards().filter(|shard| !view.tolerates_zone_loss(&shard.voters)).count() > 2);
    let epoch = view.broker(BrokerId(5)).unwrap().epoch;
    view.apply(RootEntry::SetBrokerReady { broker: BrokerId(5), epoch });
    move_all(&mut view);
    assert!(view.shards().all(|shard| view.tolerates_zone_loss(&shard.voters)));
}

#[test]
fn a_stalled_move_does_not_block_a_drain() {
    let mut view = crowded();
    sample::create_shard(&mut view, [5]);
    view.apply(move_of_shard([1, 4, 3], true));
    sample::set_dead(&mut view, 3);
    drain(&mut view, 4);
    let stalled = BTreeSet::from([SHARD]);
    assert_eq!(move_to_cancel(&view, &stalled), None, "an operator has started it");
    view.apply(voter_balancer::next_move(&view, false, &stalled).unwrap());
    complete_move(&mut view, ShardId(2));
    assert!(!can_drain_further(&view, NodeId(5)));
    drain(&mut view, 1);
    assert_eq!(move_to_cancel(&view, &stalled), Some(SHARD), "the drain needs another target");
}

#[test]
fn slow_moves_are_limited() {
    let mut view = cluster(&["a", "a", "a", "b", "b", "b"], 0);
    sample::join(&mut view, 6, "c");
    let mut stalled = BTreeSet::new();
    while let Some(entry @ RootEntry::MoveShard { shard, .. }) = voter_balancer::next_move(&view, false, &stalled) {
        view.apply(entry);
        stalled.insert(shard);
    }
    assert_eq!(stalled.len(), RUNNING_MOVES_MAX);
}

#[test]
fn a_stalled_move_to_a_dead_broker_gets_another_target() {
    let mut view = crowded();
    view.apply(move_of_shard([1, 4, 3], false));
    let stalled = BTreeSet::from([SHARD]);
    assert_eq!(move_to_cancel(&view, &stalled), None, "it is only slow");
    sample::set_dead(&mut view, 3);
    assert_eq!(move_to_cancel(&view, &stalled), Some(SHARD));
    view.apply(RootEntry::CancelMove { shard: SHARD });
    complete_move(&mut view, SHARD);
    assert_eq!(next_move(&view, false), Some(move_of_shard([1, 5, 3], false)));
}

#[test]
fn from_the_second_format_level_new_topics_avoid_a_shard_that_depends_on_a_zone() {
    for (level, shard) in [(FormatLevel::FIRST, SHARD), (FormatLevel::SECOND, ShardId(2))] {
        let mut view = RootState::default();
        for (id, zone) in (1..).zip(["a", "a", "b", "c"]) {
            view.apply(RootEntry::AllocateNodeId { directory: id.to_string() });
            let (broker, node, format_levels) =
                (BrokerId(id), NodeId(id as u64), FormatRange { min: level, max: level });
            let new = RegistrationRequest { broker, node, zone: zone.into(), format_levels, ..Default::default() };
            view.apply(RootEntry::RegisterBroker(new));
            view.apply(RootEntry::SetBrokerReady { broker, epoch: view.broker(broker).unwrap().epoch });
        }
        sample::create_shard(&mut view, [1, 2, 3]);
        sample::create_shard(&mut view, [2, 3, 4]);
        let topic = sample::topic(&mut view, "t", 1, 1, 1);
        assert_eq!(view.topic(topic).unwrap().placement, [shard]);
        sample::create_shard(&mut view, [3, 1, 2]);
        let large = sample::topic(&mut view, "large", 2, 768, 768);
        let used: BTreeSet<&ShardId> = view.topic(large).unwrap().placement.iter().collect();
        assert_eq!(used.len(), 3, "a minority of the shards does not get all partitions");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn after_any_order_of_starts_any_zone_may_fail(
        zones in vec(0..4usize, 0..7).prop_map(|more| [vec![0, 0, 1, 1, 2], more].concat()).prop_shuffle(),
    ) {
        let (mut view, mut root) = (RootState::default(), nodes([1]));
        for (broker, zone) in (0..).zip(zones) {
            sample::join(&mut view, broker, ["a", "b", "c", "d"][zone]);
            for entry in [missing_shards(&view, 3), missing_shards(&view, 5)].concat() {
                view.apply(entry);
            }
            root = next_root(&view, &root);
        }
        move_all(&mut view);
        prop_assert_eq!(&next_root(&view, &root), &root);
        for voters in view.shards().map(|shard| &shard.voters).chain([&root]) {
            prop_assert!(view.tolerates_zone_loss(voters), "{:?}", voters);
        }
    }
}
