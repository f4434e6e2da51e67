use std::collections::BTreeMap;

use milepost_types::{BrokerId, ShardId};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::controller::placement::shard_changes;
use crate::metadata::sample::{self, brokers};
use crate::metadata::{ConfigResourceId, Configs, DRAIN_CONFIG, REBALANCE_CONFIG};

pub fn next_move(view: &RootState, is_settled: bool) -> Option<RootEntry> {
    super::next_move(view, is_settled, &BTreeSet::new())
}

/// Applies moves until there are none, as if each finished immediately. Returns their number.
pub fn move_all(view: &mut RootState) -> usize {
    for moves in 0..300 {
        let Some(entry) = next_move(view, true) else { return moves };
        let RootEntry::MoveShard { shard, .. } = entry else { panic!("{entry:?}") };
        assert_eq!(view.apply(entry), crate::metadata::RootResponse::Done);
        complete_move(view, shard);
        // The controller may create and drop shards between two moves.
        for change in shard_changes(view) {
            view.apply(change);
        }
    }
    panic!("replicas never stop moving");
}

pub fn complete_move(view: &mut RootState, shard: ShardId) {
    let change = view.shard(shard).unwrap().voters_version;
    view.apply(RootEntry::CompleteVoterChange { shard, change });
}

pub fn set_config(view: &mut RootState, resource: ConfigResourceId, name: &str, value: &str) {
    let before = view.configs(&resource).cloned().unwrap_or_default();
    let after = Configs::from([(name.to_owned(), value.to_owned())]);
    view.apply(RootEntry::AlterConfigs { resource, before, after });
}

pub fn drain(view: &mut RootState, broker: i32) {
    set_config(view, ConfigResourceId::Broker(BrokerId(broker)), DRAIN_CONFIG, "true");
}

/// Brokers with their shards of three replicas, and a topic with this many partitions.
pub fn cluster(zones: &[&str], partitions: i32) -> RootState {
    let mut view = brokers(zones);
    sample::create_shard(&mut view, [1, 2, 3]);
    for change in shard_changes(&view) {
        view.apply(change);
    }
    if partitions > 0 {
        sample::topic(&mut view, "t", 1, partitions, partitions);
    }
    view
}

/// Partitions that each broker replicates.
fn replicated(view: &RootState) -> BTreeMap<i32, u64> {
    let of = |node| view.shards().filter(|s| s.voters.contains(&node)).map(|s| s.partition_count).sum();
    view.brokers().map(|broker| (broker.id.0, of(broker.node))).collect()
}

pub fn join(view: &mut RootState, broker: i32, zone: &str) {
    sample::join(view, broker, zone);
    for change in shard_changes(view) {
        view.apply(change);
    }
}

#[test]
fn new_brokers_get_replicas_of_existing_shards() {
    let mut view = cluster(&["a", "b", "c"], 3_000);
    assert_eq!(move_all(&mut view), 0);
    for broker in 3..9 {
        join(&mut view, broker, ["a", "b", "c"][broker as usize % 3]);
    }
    assert_eq!(replicated(&view)[&8], 0);
    let moves = move_all(&mut view);
    assert!(moves <= 12, "{moves}");
    let loads = replicated(&view);
    let (least, most) = (loads.values().min().unwrap(), loads.values().max().unwrap());
    assert!(*least > 0 && *most < 3_000, "{loads:?}");
    for shard in view.shards() {
        let zones: BTreeSet<_> = shard.voters.iter().map(|node| &view.broker_by_node(*node).unwrap().zone).collect();
        assert_eq!(zones.len(), 3);
    }
}

#[test]
fn nothing_moves_while_a_broker_is_away_or_rebalancing_is_disabled() {
    let mut view = cluster(&["a", "b", "c"], 3_000);
    (3..9).for_each(|broker| join(&mut view, broker, "a"));
    assert!(next_move(&view, true).is_some());
    assert_eq!(next_move(&view, false), None);
    let mut paused = view.clone();
    set_config(&mut paused, ConfigResourceId::AllBrokers, REBALANCE_CONFIG, "false");
    assert_eq!(next_move(&paused, true), None);
    let entry = next_move(&view, true).unwrap();
    let RootEntry::MoveShard { shard, .. } = entry else { panic!() };
    view.apply(entry);
    assert_eq!(next_move(&view, true), None, "one move at a time");
    complete_move(&mut view, shard);
    assert!(next_move(&view, true).is_some());
    sample::set_dead(&mut view, 4);
    assert_eq!(next_move(&view, true), None);
}

#[test]
fn a_shard_moved_by_an_operator_stays_where_it_is() {
    let mut view = cluster(&["a", "b", "c"], 3_000);
    (3..6).for_each(|broker| join(&mut view, broker, ["a", "b", "c"][broker as usize % 3]));
    let shards: Vec<ShardId> = view.shards().map(|shard| shard.id).collect();
    for shard in &shards {
        let from = view.shard(*shard).unwrap().voters.clone();
        let mut to = from.clone();
        to.swap(0, 1);
        view.apply(RootEntry::MoveShard { shard: *shard, from, to, by_operator: true });
        complete_move(&mut view, *shard);
    }
    assert_eq!(next_move(&view, true), None);
    drain(&mut view, 1);
    assert!(next_move(&view, true).is_some(), "unless one of its brokers is draining");
}

#[test]
fn a_draining_broker_loses_its_replicas() {
    let mut view = cluster(&["a", "b", "c", "a", "b"], 100);
    drain(&mut view, 1);
    assert!(next_move(&view, false).is_some(), "draining does not wait");
    move_all(&mut view);
    let node = view.broker(BrokerId(1)).unwrap().node;
    assert!(view.shards().all(|shard| !shard.voters.contains(&node)));
}

#[test]
fn the_last_broker_for_a_replica_loses_only_the_leadership() {
    let mut view = cluster(&["a", "b", "c"], 100);
    drain(&mut view, 1);
    assert!(move_all(&mut view) > 0);
    let node = view.broker(BrokerId(1)).unwrap().node;
    assert!(view.shards().all(|shard| shard.voters.contains(&node) && shard.preferred_leader != node));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 200, ..ProptestConfig::default() })]
    #[test]
    fn moves_end_and_keep_zones_distinct(
        first in vec(0..4usize, 3..6),
        later in vec(0..4usize, 0..20),
        partitions in 0..5_000i32,
        drained in prop::option::of(0..3i32),
    ) {
        let zone = |index: &usize| ["a", "b", "c", "d"][*index];
        let mut view = cluster(&first.iter().map(zone).collect::<Vec<_>>(), partitions);
        for (broker, index) in (first.len() as i32..).zip(&later) {
            join(&mut view, broker, zone(index));
        }
        let zones_of = |view: &RootState| -> BTreeMap<ShardId, usize> {
            let zones = |shard: &Shard| {
                let zones = shard.voters.iter().filter_map(|node| view.broker_by_node(*node)).map(|b| b.zone.clone());
                zones.collect::<BTreeSet<_>>().len()
            };
            view.shards().map(|shard| (shard.id, zones(shard))).collect()
        };
        let before = zones_of(&view);
        if let Some(broker) = drained {
            drain(&mut view, broker);
        }
        move_all(&mut view);
        let after = zones_of(&view);
        prop_assert!(after.iter().all(|(shard, zones)| before.get(shard).is_none_or(|before| zones >= before)));
        if let Some(drained) = drained.and_then(|id| view.broker(BrokerId(id))) {
            // It stays only where each other broker would share its zone with more voters.
            for shard in view.shards().filter(|shard| shard.voters.contains(&drained.node)) {
                let others: Vec<NodeId> = shard.voters.iter().copied().filter(|node| *node != drained.node).collect();
                let mut targets = view.brokers().filter(|broker| !shard.voters.contains(&broker.node));
                let neighbours = |zone: &str| view.nodes_in_zone(&others, zone);
                prop_assert!(targets.all(|broker| neighbours(&broker.zone) > neighbours(&drained.zone)));
                prop_assert_ne!(shard.preferred_leader, drained.node);
            }
        }
    }
}
