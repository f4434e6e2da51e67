//! Assigns serving brokers (`metadata/state/serving.rs`). A pure function of the metadata.
//!
//! The load of a shard is the number of produced and consumed bytes (`controller/shard_load.rs`). Every broker of a zone gets
//! between 75 % and 125 % of their mean load, in few and large parts, because an object costs a log entry in each shard that
//! its broker serves. Nothing moves while all brokers are within these limits.
//!
//! The assignment for clients without a zone follows from those of the zones (`serving_bands.rs`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_types::{BrokerId, ShardId};

use crate::controller::serving_bands::in_bands;
use crate::metadata::{
    ANY_ZONE, BrokerRegistration, CONSUMER_OFFSETS, RootEntry, RootState, SLICES, Shard, TRANSACTION_STATE, to_ranges,
};

/// A plan needs a few moves for each broker. The limit only prevents an endless loop.
const MOVES_MAX: usize = 100_000;

/// The load that a broker can carry for clients of its zone, in KB per second.
const KB_PER_BROKER: u64 = 100_000;

/// The entries that give every live broker its share. Others get nothing new, and keep their slices only if `may_return` is
/// true. Draining brokers keep none, unless their zone has no other broker.
pub(super) fn serving_changes(view: &RootState, may_return: impl Fn(BrokerId) -> bool) -> Vec<RootEntry> {
    let unused = unused_brokers(view, &may_return);
    let is_used = |broker: &&Arc<BrokerRegistration>| {
        !view.is_draining(broker.id) && !unused.contains(&broker.id) && (broker.alive || may_return(broker.id))
    };
    let used = Vec::from_iter(view.brokers().filter(is_used));
    let plan = |zone: &str| {
        let in_zone = || used.iter().filter(|broker| zone == ANY_ZONE || zone == broker.zone);
        let ids = |alive: bool| in_zone().filter(|broker| broker.alive == alive).map(|broker| broker.id).collect();
        Plan::new(view, zone, ids(true), ids(false))
    };
    let zones = BTreeSet::from_iter(used.iter().map(|broker| broker.zone.as_str()));
    let named = zones.iter().filter(|zone| **zone != ANY_ZONE);
    let mut plans = BTreeMap::from_iter(named.filter_map(|zone| Some((*zone, plan(zone)?.completed()))));
    if let Some(mut any) = plan(ANY_ZONE) {
        if !zones.contains(ANY_ZONE) {
            // A broker that is down gets nothing new, so it counts only while it has slices.
            let counts = |broker: &&Arc<BrokerRegistration>| {
                let zone = if plans.contains_key(&*broker.zone) { &broker.zone } else { ANY_ZONE };
                let mut ranges = view.shards().filter_map(|shard| shard.serving.get(zone)).flatten();
                broker.alive || ranges.any(|range| range.broker == broker.id)
            };
            let counted = Vec::from_iter(used.iter().copied().filter(counts));
            let planned = view.shards().zip(&mut any.shards).enumerate().filter(|(_, (_, shard))| !shard.is_pinned);
            for (position, (stored, shard)) in planned {
                let owner = |zone: &str, slice: usize| match plans.get(zone) {
                    Some(plan) => plan.shards[position].owners[slice],
                    None => stored.serving_broker(zone, slice),
                };
                shard.owners = in_bands(&counted, shard.owners, owner);
            }
        }
        plans.insert(ANY_ZONE, if zones.contains(ANY_ZONE) { any.completed() } else { any });
    }
    let changes = plans.into_iter().filter_map(|(zone, plan)| {
        let changed = plan.shards.iter().filter_map(|shard| shard.change(zone, view)).collect::<Vec<_>>();
        (!changed.is_empty()).then(|| RootEntry::SetServing { zone: zone.to_owned(), shards: changed })
    });
    changes.collect()
}

/// Brokers that are not needed if `milepost.serving.brokers.min` is set: with fewer brokers, objects are larger, or more
/// frequent for the same price. Those that serve most stay.
fn unused_brokers(view: &RootState, may_return: impl Fn(BrokerId) -> bool) -> BTreeSet<BrokerId> {
    let Some(min) = view.serving_brokers_min() else { return BTreeSet::new() };
    let mut served: BTreeMap<(&str, BrokerId), u64> = BTreeMap::new();
    let mut loads: BTreeMap<&str, u64> = BTreeMap::new();
    for shard in view.shards() {
        for (zone, ranges) in &shard.serving {
            let slice_load = load_of(view, shard, zone);
            let mut start = 0;
            for range in ranges {
                *served.entry((zone, range.broker)).or_default() += u64::from(range.end - start) * slice_load;
                start = range.end;
            }
        }
        for (zone, load) in &shard.load {
            *loads.entry(zone).or_default() += load;
        }
    }
    let mut by_zone: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    let can_serve =
        |broker: &&Arc<BrokerRegistration>| !view.is_draining(broker.id) && (broker.alive || may_return(broker.id));
    for broker in view.brokers().filter(can_serve) {
        let served = served.get(&(broker.zone.as_str(), broker.id)).copied().unwrap_or_default();
        by_zone.entry(&broker.zone).or_default().push((Reverse(served), !broker.alive, broker.id));
    }
    let unused = by_zone.into_iter().flat_map(|(zone, mut brokers)| {
        let load = loads.get(zone).copied().unwrap_or_default();
        let serving = brokers.iter().filter(|(served, ..)| served.0 > 0).count() as u64;
        let needed = load.div_ceil(KB_PER_BROKER);
        // Not one fewer because the load is slightly below a limit.
        let needed = if needed < serving && 2 * load > (serving - 1) * KB_PER_BROKER { serving } else { needed };
        brokers.sort_unstable();
        brokers.into_iter().skip(min.max(needed as usize)).map(|(.., id)| id)
    });
    unused.collect()
}

/// The load in this zone, and at least 1 KB per second for each partition with records, so that idle ones are spread too.
fn load_of(view: &RootState, shard: &Shard, zone: &str) -> u64 {
    let internal = [CONSUMER_OFFSETS, TRANSACTION_STATE].into_iter().filter_map(|name| view.topic_by_name(name));
    let placement = internal.flat_map(|topic| &topic.placement);
    let without_records = placement.filter(|id| **id == shard.id).count() as u64;
    let partitions = shard.partition_count.saturating_sub(without_records);
    shard.load.get(zone).copied().unwrap_or_default().max(partitions).max(1)
}

struct PlannedShard {
    id: ShardId,
    slice_load: u64,
    /// A voter in the zone, which needs no subscription.
    preferred: Option<BrokerId>,
    /// `preferred` serves all slices. Who assigns replicas expects the first one as the leader, unless a client has a zone.
    is_pinned: bool,
    /// `None` without an available broker.
    owners: [Option<BrokerId>; SLICES],
}

impl PlannedShard {
    fn new(
        view: &RootState,
        shard: &Shard,
        zone: &str,
        live: &BTreeSet<BrokerId>,
        returning: &BTreeSet<BrokerId>,
    ) -> PlannedShard {
        let voters = std::iter::once(&shard.preferred_leader).chain(&shard.voters);
        let mut voters = voters.filter_map(|node| view.broker_by_node(*node)).map(|broker| broker.id);
        let owner = |slice| shard.serving_broker(zone, slice).filter(|id| live.contains(id) || returning.contains(id));
        let preferred = voters.find(|broker| live.contains(broker));
        let is_pinned = shard.manually_placed && zone == ANY_ZONE && preferred.is_some();
        let owners = if is_pinned { [preferred; SLICES] } else { std::array::from_fn(owner) };
        PlannedShard { id: shard.id, slice_load: load_of(view, shard, zone), preferred, is_pinned, owners }
    }

    /// Number of slices of this broker.
    fn slices_of(&self, broker: Option<BrokerId>) -> u64 {
        self.owners.iter().filter(|owner| **owner == broker).count() as u64
    }

    fn change(&self, zone: &str, view: &RootState) -> Option<(ShardId, Vec<crate::metadata::SliceRange>)> {
        let owners = self.owners.map(|owner| owner.expect("every slice was assigned"));
        let ranges = to_ranges(&owners);
        let is_changed = view.shard(self.id)?.serving.get(zone) != Some(&ranges);
        is_changed.then_some((self.id, ranges))
    }
}

/// The assignment for one zone.
struct Plan {
    shards: Vec<PlannedShard>,
    live: BTreeSet<BrokerId>,
    /// Of live brokers, and of others that keep slices.
    loads: BTreeMap<BrokerId, u64>,
    mean: u64,
}

impl Plan {
    /// `None` without live brokers.
    fn new(view: &RootState, zone: &str, live: BTreeSet<BrokerId>, returning: BTreeSet<BrokerId>) -> Option<Plan> {
        let planned = view.shards().map(|shard| PlannedShard::new(view, shard, zone, &live, &returning));
        let shards: Vec<PlannedShard> = planned.collect();
        let load_of = |broker: BrokerId| shards.iter().map(|s| s.slices_of(Some(broker)) * s.slice_load).sum::<u64>();
        let loads = live.iter().chain(&returning).map(|broker| (*broker, load_of(*broker)));
        let loads: BTreeMap<BrokerId, u64> =
            loads.filter(|(broker, load)| *load > 0 || live.contains(broker)).collect();
        let total: u64 = shards.iter().map(|shard| shard.slice_load * SLICES as u64).sum();
        let mean = total.checked_div(loads.len() as u64)?;
        (!live.is_empty()).then_some(Plan { shards, live, loads, mean })
    }

    fn completed(mut self) -> Plan {
        self.assign_free_slices();
        self.balance();
        self
    }

    fn least_loaded(&self) -> BrokerId {
        *self.live.iter().min_by_key(|broker| self.loads[broker]).expect("a plan has live brokers")
    }

    fn busiest(&self) -> BrokerId {
        *self.loads.iter().max_by_key(|(_, load)| **load).expect("a plan has brokers").0
    }

    /// Moves this many slices of a shard.
    fn move_slices(&mut self, shard: usize, from: Option<BrokerId>, to: BrokerId, count: u64) {
        let PlannedShard { owners, slice_load, .. } = &mut self.shards[shard];
        // From the end, so that the ranges stay long.
        let moved = owners.iter_mut().rev().filter(|owner| **owner == from).take(count as usize);
        let moved = moved.map(|owner| *owner = Some(to)).count() as u64 * *slice_load;
        *self.loads.entry(to).or_default() += moved;
        if let Some(load) = from.and_then(|from| self.loads.get_mut(&from)) {
            *load -= moved;
        }
    }

    /// Assigns the slices without a broker: whole to one if they fit, or else each broker is filled up to the mean.
    fn assign_free_slices(&mut self) {
        let free = |shard: &PlannedShard| shard.slices_of(None) * shard.slice_load;
        let mut order: Vec<usize> = (0..self.shards.len()).filter(|index| free(&self.shards[*index]) > 0).collect();
        order.sort_by_key(|index| Reverse(free(&self.shards[*index])));
        for index in order {
            let load = free(&self.shards[index]);
            let fits = |broker: &BrokerId| (self.loads[broker] + load) * 4 <= self.mean * 5;
            let whole = self.shards[index].preferred.filter(fits).or_else(|| Some(self.least_loaded()).filter(fits));
            if let Some(broker) = whole {
                self.move_slices(index, None, broker, SLICES as u64);
                continue;
            }
            while self.shards[index].slices_of(None) > 0 {
                let broker = self.least_loaded();
                let room = self.mean.saturating_sub(self.loads[&broker]);
                self.move_slices(index, None, broker, (room / self.shards[index].slice_load).max(1));
            }
        }
    }

    /// Moves slices from the busiest broker to the least loaded one until all are within the limits.
    fn balance(&mut self) {
        let mean = self.mean;
        let (load_min, load_max) = ((mean * 3).div_ceil(4), mean * 5 / 4);
        // A new broker lowers the mean, so that many others may be slightly above the limit. Together they give up its share.
        let overloaded = self.loads.values().filter(|load| **load > load_max).count() as u64;
        let is_slight = self.loads[&self.busiest()] <= load_max + 2 * mean / self.loads.len() as u64;
        let step = if is_slight { mean / overloaded.max(1) } else { mean };
        // New brokers get at least 90 %, because loads are only estimates.
        let new_brokers: Vec<BrokerId> = self.live.iter().copied().filter(|id| self.loads[id] < mean / 2).collect();
        for _ in 0..MOVES_MAX {
            let (from, least_loaded) = (self.busiest(), self.least_loaded());
            let excess = self.loads[&from].saturating_sub(load_max);
            let is_unbalanced = excess > 0 || self.loads[&least_loaded] < load_min;
            let unfilled = new_brokers.iter().copied().filter(|id| self.loads[id] * 10 < mean * 9);
            let unfilled = unfilled.min_by_key(|id| self.loads[id]);
            let targets = unfilled.into_iter().chain(is_unbalanced.then_some(least_loaded));
            let mut moves = targets.filter_map(|to| Some((to, self.best_move(from, to, step.max(excess))?)));
            let Some((to, (shard, count))) = moves.next() else { return };
            self.move_slices(shard, Some(from), to, count);
        }
    }

    /// The shard and the number of slices to move, with at most `load_max` or one slice. Prefers the largest part that can
    /// move as a whole.
    fn best_move(&self, from: BrokerId, to: BrokerId, load_max: u64) -> Option<(usize, u64)> {
        let (most, least) = (self.loads[&from], self.loads[&to]);
        let movable = self.shards.iter().enumerate().filter(|(_, shard)| !shard.is_pinned);
        let parts = movable.map(|(index, shard)| (index, shard.slices_of(Some(from))));
        let parts: Vec<(usize, u64)> = parts.filter(|(_, slices)| *slices > 0).collect();
        let load_of = |(index, slices): &(usize, u64)| self.shards[*index].slice_load * slices;
        // The source or the target gets the mean. A single slice may be larger than that, but has to be an improvement.
        let wanted = most.saturating_sub(self.mean).min(self.mean.saturating_sub(least)).min(load_max);
        // Small parts stay, because many of them would have to move.
        let moves_whole = |part: &&(usize, u64)| {
            let load = load_of(part);
            let keeps_limits = least + load <= self.mean && (most - load) * 4 >= self.mean * 3;
            keeps_limits && load <= load_max && load * 2 >= wanted
        };
        if let Some(whole) = parts.iter().filter(moves_whole).max_by_key(|part| load_of(part)) {
            return Some(*whole);
        }
        let divided = parts.into_iter().filter_map(|(index, slices)| {
            let slice_load = self.shards[index].slice_load;
            let count = (wanted / slice_load).clamp(1, slices);
            let is_improvement = least + count * slice_load < most;
            is_improvement.then_some((index, count))
        });
        divided.max_by_key(|(index, count)| {
            let shard = &self.shards[*index];
            let load = shard.slice_load * count;
            (load * 2 >= wanted, shard.slices_of(Some(to)) > 0, load)
        })
    }
}

#[cfg(test)]
#[path = "serving_planner_test.rs"]
mod tests;
