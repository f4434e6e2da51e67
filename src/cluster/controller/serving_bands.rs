//! Assigns the slices of one shard for clients without a zone.
//!
//! Each zone serves a band of the slices. So a topic with enough partitions has a leader in each zone, which producers with
//! `partitioner.rack.aware` need (KIP-1123). Within a band, brokers have the same shares as in the assignment for that zone,
//! rounded to whole slices. So a broker serves the same shards to clients with and without a zone.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_types::BrokerId;

use crate::metadata::{BrokerRegistration, SLICES};

/// The width of a band is proportional to the number of `brokers` in its zone. A zone without a complete assignment gets no band.
/// That can happen while all brokers of the zone restart.
pub(super) fn in_bands(
    brokers: &[&Arc<BrokerRegistration>],
    mut owners: [Option<BrokerId>; SLICES],
    owner_in_zone: impl Fn(&str, usize) -> Option<BrokerId>,
) -> [Option<BrokerId>; SLICES] {
    let mut zones: BTreeMap<&str, BTreeSet<BrokerId>> = BTreeMap::new();
    brokers.iter().for_each(|broker| _ = zones.entry(&broker.zone).or_default().insert(broker.id));
    zones.retain(|zone, ids| (0..SLICES).all(|slice| owner_in_zone(zone, slice).is_some_and(|id| ids.contains(&id))));
    let total: usize = zones.values().map(BTreeSet::len).sum();
    let mut before = 0;
    for (zone, ids) in zones {
        let band = &mut owners[before * SLICES / total..(before + ids.len()) * SLICES / total];
        fill(band, shares(band, (0..SLICES).filter_map(|slice| owner_in_zone(zone, slice))));
        before += ids.len();
    }
    owners
}

/// The number of slices for each broker, by the largest remainder method. To avoid moves, a broker that currently has more than
/// its rounded-down share is rounded up first.
fn shares(band: &[Option<BrokerId>], owners_in_zone: impl Iterator<Item = BrokerId>) -> BTreeMap<BrokerId, usize> {
    // In units of 1 / SLICES.
    let mut exact: BTreeMap<BrokerId, usize> = BTreeMap::new();
    owners_in_zone.for_each(|id| *exact.entry(id).or_default() += band.len());
    let mut shares = BTreeMap::from_iter(exact.iter().map(|(id, share)| (*id, share / SLICES)));
    let mut inexact = Vec::from_iter(exact.keys().filter(|id| !exact[id].is_multiple_of(SLICES)));
    let has_more = |id: &BrokerId| band.iter().filter(|owner| **owner == Some(*id)).count() > shares[id];
    inexact.sort_by_cached_key(|id| Reverse((has_more(id), exact[id] % SLICES)));
    for id in inexact.into_iter().take(band.len() - shares.values().sum::<usize>()) {
        *shares.entry(*id).or_default() += 1;
    }
    shares
}

/// A slice keeps its broker as far as the broker's share allows, because a new leader interrupts the partition's clients.
fn fill(band: &mut [Option<BrokerId>], mut shares: BTreeMap<BrokerId, usize>) {
    for owner in band.iter_mut() {
        match owner.and_then(|id| shares.get_mut(&id)) {
            Some(share) if *share > 0 => *share -= 1,
            _ => *owner = None,
        }
    }
    let mut rest = shares.into_iter().flat_map(|(id, share)| std::iter::repeat_n(id, share));
    band.iter_mut().filter(|owner| owner.is_none()).for_each(|owner| *owner = rest.next());
}
