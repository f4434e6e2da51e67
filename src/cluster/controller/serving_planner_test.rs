//! Balance and stability of the serving brokers.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::controller::placement::shard_changes;
use crate::metadata::{ConfigResourceId, Configs, SERVING_BROKERS_CONFIG, sample};

const ZONES: [&str; 3] = ["a", "b", "c"];

fn apply_changes(view: &mut RootState) {
    for entry in shard_changes(view) {
        view.apply(entry);
    }
    for entry in serving_changes(view, |_| false) {
        view.apply(entry);
    }
}

/// The load of each live broker in this zone.
fn loads(view: &RootState, zone: &str) -> BTreeMap<BrokerId, u64> {
    let in_zone = |broker: &str| zone == ANY_ZONE || broker == zone;
    let mut loads: BTreeMap<BrokerId, u64> =
        view.brokers().filter(|b| b.alive && in_zone(&b.zone)).map(|broker| (broker.id, 0)).collect();
    if loads.is_empty() {
        return loads;
    }
    for shard in view.shards() {
        let load = load_of(view, shard, zone);
        for slice in 0..SLICES {
            let broker = shard.serving_broker(zone, slice).expect("assigned");
            *loads.get_mut(&broker).expect("a live broker") += load;
        }
    }
    loads
}

fn moved(before: &RootState, after: &RootState, zone: &str) -> f64 {
    let (mut moved, mut total) = (0, 0);
    for shard in after.shards() {
        let Some(former) = before.shard(shard.id) else { continue };
        let load = load_of(after, shard, zone);
        total += load * SLICES as u64;
        let is_moved = |slice: &usize| former.serving_broker(zone, *slice) != shard.serving_broker(zone, *slice);
        moved += load * (0..SLICES).filter(is_moved).count() as u64;
    }
    moved as f64 / total as f64
}

#[test]
fn the_first_live_one_of_assigned_replicas_serves_clients_without_a_zone() {
    let mut view = sample::cluster(&ZONES);
    let topic = sample::assigned_topic(&mut view, "t", 1, vec![sample::nodes([3, 2]); 100]);
    let shard = view.topic(topic).unwrap().placement[0];
    let serving = |view: &mut RootState, zone: &str| {
        apply_changes(view);
        let brokers = view.shard(shard).unwrap().serving[zone].iter();
        Vec::from_iter(brokers.map(|range| range.broker.0))
    };
    assert_eq!((serving(&mut view, ANY_ZONE), serving(&mut view, "a")), (vec![2], vec![0]));
    sample::set_dead(&mut view, 2);
    assert_eq!(serving(&mut view, ANY_ZONE), [1]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Brokers join and leave in any order, while topics are created. The load of a shard is the number of its partitions, or
    /// changes between any of them.
    #[test]
    fn every_broker_serves_its_share_and_few_partitions_move(
        first in prop_oneof![7 => 3i32..34, 1 => 34i32..=100],
        has_measured_loads: bool,
        clients_have_zones: bool,
        steps in vec((any::<bool>(), any::<prop::sample::Index>(), 0i32..400, vec(0u64..2000, 3)), 1..30),
    ) {
        let mut view = RootState::default();
        for broker in 0..first {
            sample::join(&mut view, broker, ZONES[broker as usize % 3]);
        }
        sample::create_shard(&mut view, [1, 2, 3]);
        let mut next = first;
        for (number, (joins, index, partitions, new_loads)) in steps.into_iter().enumerate() {
            apply_changes(&mut view);
            sample::topic(&mut view, &format!("t{number}"), number as u8, partitions + 1, partitions + 1);
            let by_zone = |seed: usize| {
                let load = |at: usize| new_loads[(seed + at) % new_loads.len()];
                if !clients_have_zones {
                    // Bytes count in the zone of their broker, and ANY_ZONE has the sum.
                    let of_zones = ZONES.map(|zone| (zone.to_owned(), 100 * load(0)));
                    return BTreeMap::from_iter(of_zones.into_iter().chain([(ANY_ZONE.to_owned(), 300 * load(0))]));
                }
                ZONES.into_iter().chain([ANY_ZONE]).enumerate().map(|(at, zone)| (zone.to_owned(), load(at))).collect()
            };
            if has_measured_loads {
                let shards = view.shards().enumerate().map(|(seed, shard)| (shard.id, by_zone(seed))).collect();
                view.apply(RootEntry::SetLoads { shards });
            }
            apply_changes(&mut view);
            let before = view.clone();
            let alive: Vec<BrokerId> = view.brokers().filter(|b| b.alive).map(|b| b.id).collect();
            let joins = joins && alive.len() < 100 || alive.len() <= 6;
            if joins {
                sample::join(&mut view, next, ZONES[next as usize % 3]);
                next += 1;
            } else {
                sample::stop(&mut view, *index.get(&alive));
            }
            apply_changes(&mut view);
            for shard in view.shards() {
                let brokers = |zone: &str| BTreeSet::from_iter(shard.serving.get(zone).into_iter().flatten().map(|range| range.broker));
                let of_zones = BTreeSet::from_iter(ZONES.into_iter().flat_map(brokers));
                prop_assert!(brokers(ANY_ZONE).is_subset(&of_zones), "no broker writes to a further shard");
            }
            for zone in ZONES {
                let loads = loads(&view, zone);
                let Some(most) = loads.values().max() else { continue };
                let mean = loads.values().sum::<u64>() as f64 / loads.len() as f64;
                // Slices are not divided. That matters only if many brokers share a busy shard.
                let slice = view.shards().map(|shard| load_of(&view, shard, zone)).max().unwrap() as f64;
                let excess_max = if loads.len() <= 34 { 0.25 * mean } else { slice.max(0.25 * mean) };
                prop_assert!(*most as f64 <= mean + excess_max, "{zone}: {loads:?}");
                let share = moved(&before, &view, zone);
                let brokers = loads.len() as f64;
                // When a broker leaves, the mean rises, and several others with equal loads may fall below the limit.
                let is_exact = joins || (!has_measured_loads && brokers <= 32.0);
                let share_max = if is_exact { 1.5 / brokers } else { (2.5 / brokers).max(0.1) + 0.01 };
                prop_assert!(share <= share_max, "{zone}: {share} of {} moved", loads.len());
            }
            prop_assert_eq!(serving_changes(&view, |_| false), []);
            // Clients without a zone load all zones alike. The shares of their bands are rounded to whole slices.
            if !(has_measured_loads && clients_have_zones) {
                let loads = loads(&view, ANY_ZONE);
                let mean = loads.values().sum::<u64>() as f64 / loads.len() as f64;
                let most = *loads.values().max().unwrap() as f64;
                let slice = view.shards().map(|shard| load_of(&view, shard, ANY_ZONE)).max().unwrap() as f64;
                let rounding = if loads.len() <= 34 { slice } else { 3.0 * slice };
                prop_assert!(most <= 1.3 * mean + rounding, "{loads:?}");
                // The borders of the bands move too.
                let share = moved(&before, &view, ANY_ZONE);
                prop_assert!(share <= 3.0 / loads.len() as f64 + 0.05, "{share} of {} moved", loads.len());
            }
        }
    }
}

#[test]
fn nothing_moves_without_a_reason() {
    let mut view = sample::cluster(&["a", "b", "c"]);
    apply_changes(&mut view);
    assert_eq!(serving_changes(&view, |_| true), []);
    let before = loads(&view, ANY_ZONE);
    let mean = before.values().sum::<u64>() / 3;
    assert!(before.values().all(|load| load.abs_diff(mean) <= mean / 40), "{before:?}");
}

#[test]
fn clients_without_a_zone_get_a_leader_of_each_topic_in_each_zone_and_spread_their_load() {
    for zones in [&["a", "b", "c"][..], &["a", "b", "c", "d"], &["a", "b", "c"].repeat(4), &["a", "a", "b", "c"]] {
        let mut view = sample::cluster(zones);
        apply_changes(&mut view);
        let topics = Vec::from_iter((1..=40).map(|id| sample::topic(&mut view, &format!("t{id}"), id, 5, 5)));
        apply_changes(&mut view);
        for topic in topics {
            let leaders = (0..).zip(&view.topic(topic).unwrap().placement).map(|(index, shard)| {
                let slice = crate::metadata::slice_of(&milepost_types::Partition { topic, index });
                view.shard(*shard).unwrap().serving_broker(ANY_ZONE, slice).unwrap()
            });
            let found = BTreeSet::from_iter(leaders.map(|id| view.broker(id).unwrap().zone.as_str()));
            assert_eq!(found, BTreeSet::from_iter(zones.iter().copied()));
        }
        let loads = loads(&view, ANY_ZONE);
        let mean = loads.values().sum::<u64>() / zones.len() as u64;
        assert!(loads.values().all(|load| load.abs_diff(mean) <= mean * 3 / 10), "{zones:?}: {loads:?}");
    }
}

#[test]
fn a_broker_that_restarts_keeps_its_slices_and_one_that_was_away_for_long_gets_none() {
    let mut view = sample::cluster(&["a", "b", "c"]);
    apply_changes(&mut view);
    sample::set_dead(&mut view, 1);
    assert_eq!(serving_changes(&view, |_| true), []);
    apply_changes(&mut view);
    assert!(!loads(&view, ANY_ZONE).contains_key(&BrokerId(1)));
    assert_eq!(serving_changes(&view, |_| true), [], "for example after a change of the controller");
}

#[test]
fn few_brokers_serve_if_that_is_allowed_and_more_with_the_load() {
    let mut view = sample::cluster(&["a", "a", "a", "b", "b", "b"]);
    apply_changes(&mut view);
    let serving = |view: &mut RootState, zone: &str| {
        apply_changes(view);
        loads(view, zone).values().filter(|load| **load > 0).count()
    };
    assert_eq!(serving(&mut view, "a"), 3);
    let after = Configs::from([(SERVING_BROKERS_CONFIG.to_owned(), "1".to_owned())]);
    view.apply(RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after });
    assert_eq!(["a", "b", ANY_ZONE].map(|zone| serving(&mut view, zone)), [1, 1, 2]);
    let with_load = |view: &mut RootState, mb: u64| {
        let load = BTreeMap::from([("a".to_owned(), mb * 1000 / 6)]);
        let shards = view.shards().map(|shard| (shard.id, load.clone())).collect();
        view.apply(RootEntry::SetLoads { shards });
        serving(view, "a")
    };
    assert_eq!([90, 150, 290, 190, 90].map(|mb| with_load(&mut view, mb)), [1, 2, 3, 3, 1]);
    // The only serving broker of a zone fails.
    let serving_b = loads(&view, "b").into_iter().find(|(_, load)| *load > 0).unwrap().0;
    sample::set_dead(&mut view, serving_b.0);
    assert_eq!(serving(&mut view, "b"), 1);
}

/// Clients without a zone would otherwise send all records of the topic to one broker.
#[test]
fn the_only_topic_is_served_by_all_brokers() {
    let mut view = sample::cluster(&["a", "b", "c"]);
    let topic = sample::topic(&mut view, "t", 1, 12, 12);
    apply_changes(&mut view);
    let shard = view.shard(view.topic(topic).unwrap().placement[0]).unwrap();
    let partitions = (0..12).map(|index| milepost_types::Partition { topic, index });
    let mut counts: BTreeMap<BrokerId, u32> = BTreeMap::new();
    for partition in partitions {
        let broker = shard.serving_broker(ANY_ZONE, crate::metadata::slice_of(&partition)).unwrap();
        *counts.entry(broker).or_default() += 1;
    }
    assert!(counts.len() == 3 && counts.values().all(|count| (3..=5).contains(count)), "{counts:?}");
}
