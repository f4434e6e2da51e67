//! Which broker serves a partition to the clients of a zone.
//!
//! Any broker can serve any partition. The serving broker is only the one that Metadata responses name as the leader. It
//! needs neither a vote nor a replica of the shard. The controller assigns it, so that all brokers of a zone have similar
//! load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_types::{BrokerId, Partition, ShardId};
use serde::{Deserialize, Serialize};

use crate::metadata::{RootResponse, RootState, Shard};

/// The partitions of a shard are divided into this many slices. A slice has one serving broker for each zone.
pub const SLICES: usize = 128;

/// Serves clients that send no zone, and those of zones without brokers.
pub const ANY_ZONE: &str = "";

/// The serving broker of adjacent slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceRange {
    /// The first slice after the range. The range begins where the previous one ends.
    pub end: u8,
    pub broker: BrokerId,
}

/// The slice of a partition. Consecutive partitions of a topic are in distant slices, so that they have different
/// serving brokers if the shard has several.
pub fn slice_of(partition: &Partition) -> usize {
    /// About 128 divided by the golden ratio.
    const STEP: usize = 79;
    // Topic ids are random.
    let start = usize::from(partition.topic.as_bytes()[15]);
    (start + STEP * partition.index.max(0) as usize) % SLICES
}

/// The ranges of slices with equal brokers.
pub fn to_ranges(brokers: &[BrokerId; SLICES]) -> Vec<SliceRange> {
    let mut ranges: Vec<SliceRange> = Vec::new();
    for (slice, broker) in (1..).zip(brokers) {
        match ranges.last_mut().filter(|last| last.broker == *broker) {
            Some(last) => last.end = slice,
            None => ranges.push(SliceRange { end: slice, broker: *broker }),
        }
    }
    ranges
}

impl Shard {
    /// Whether an operator has chosen the order of the replicas. `kafka-reassign-partitions --verify` compares that order.
    pub fn has_assigned_order(&self) -> bool {
        self.manually_placed || self.moved_by_operator
    }

    /// `None` before the first assignment.
    pub fn serving_broker(&self, zone: &str, slice: usize) -> Option<BrokerId> {
        let ranges = self.serving.get(zone)?;
        ranges.iter().find(|range| slice < usize::from(range.end)).map(|range| range.broker)
    }
}

impl RootState {
    /// Whether Metadata names another serving broker for this partition to a client in this zone.
    pub fn is_served_by_other(&self, broker: BrokerId, zone: Option<&str>, shard: ShardId, slice: usize) -> bool {
        let Some(shard) = self.shard(shard) else { return false };
        // The usual case needs no list of all brokers.
        let is_assigned = shard.serving_broker(zone.unwrap_or(ANY_ZONE), slice) == Some(broker)
            && self.broker(broker).is_some_and(|broker| self.is_in_service(broker));
        !is_assigned && self.serving_brokers(zone)(shard, slice).is_some_and(|serving| serving != broker)
    }

    /// Returns the live broker that serves a slice of a shard to a client in this zone. Draining and impaired brokers
    /// serve only if there is no other.
    pub fn serving_brokers<'a>(&'a self, zone: Option<&'a str>) -> impl Fn(&Shard, usize) -> Option<BrokerId> + 'a {
        let has_choice = self.brokers().any(|broker| self.is_in_service(broker));
        let usable = || self.brokers().filter(|broker| broker.alive && (!has_choice || self.is_in_service(broker)));
        let mut by_zone: BTreeMap<&str, Vec<BrokerId>> = BTreeMap::new();
        usable().for_each(|broker| by_zone.entry(&broker.zone).or_default().push(broker.id));
        let all: Vec<BrokerId> = usable().map(|broker| broker.id).collect();
        let passes_over = self.brokers().filter(|broker| broker.alive).count() > all.len();
        move |shard, slice| {
            let assigned = |zone: &str| shard.serving_broker(zone, slice).filter(|id| all.binary_search(id).is_ok());
            let one_of = |brokers: &[BrokerId]| brokers.get(slice.checked_rem(brokers.len())?).copied();
            // The other brokers of the zone replace a broker first, also for clients without a zone.
            let near = zone.and_then(|zone| assigned(zone).or_else(|| one_of(by_zone.get(zone)?)));
            let neighbor = || {
                let absent = shard.serving_broker(ANY_ZONE, slice).filter(|_| !shard.manually_placed)?;
                one_of(by_zone.get(self.broker(absent)?.zone.as_str())?)
            };
            // Without a result, callers take the Raft leader, which may be out of service.
            near.or_else(|| assigned(ANY_ZONE)).or_else(neighbor).or_else(|| one_of(&all).filter(|_| passes_over))
        }
    }

    pub(super) fn set_serving(&mut self, zone: &str, shards: Vec<(ShardId, Vec<SliceRange>)>) -> RootResponse {
        let mut changed = BTreeSet::new();
        for (id, ranges) in shards {
            if let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.serving.get(zone) != Some(&ranges)) {
                Arc::make_mut(shard).serving.insert(zone.to_owned(), ranges);
                changed.insert(id);
            }
        }
        self.count_leader_change(&changed);
        RootResponse::Done
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[test]
    fn consecutive_partitions_are_spread_over_all_parts_of_a_shard() {
        for (partitions, parts) in [(12, 3), (12, 4), (30, 10), (256, 10)] {
            for topic in 0..50 {
                let mut counts = vec![0; parts];
                for index in 0..partitions {
                    let slice = slice_of(&Partition { topic: TopicId::from_bytes([topic; 16]), index });
                    counts[slice * parts / SLICES] += 1;
                }
                let most = partitions as usize / parts + 2;
                assert!(counts.iter().all(|count| (1..=most).contains(count)), "{partitions} partitions: {counts:?}");
            }
        }
    }

    #[test]
    fn the_brokers_of_its_zone_share_the_slices_of_a_stopped_broker() {
        let mut view = crate::metadata::sample::cluster(&["a", "b", "c", "b", "b"]);
        for zone in ["b", ANY_ZONE] {
            view.set_serving(zone, vec![(ShardId(1), to_ranges(&[BrokerId(1); SLICES]))]);
        }
        crate::metadata::sample::set_dead(&mut view, 1);
        for zone in [Some("b"), None, Some("without brokers")] {
            let serving = view.serving_brokers(zone);
            let brokers = [0, 1].map(|slice| serving(view.shard(ShardId(1)).unwrap(), slice));
            assert_eq!(brokers, [Some(BrokerId(3)), Some(BrokerId(4))], "{zone:?}");
        }
    }

    #[test]
    fn ranges_return_the_broker_of_each_slice() {
        let mut view = crate::metadata::sample::cluster(&["a", "b"]);
        let brokers: [BrokerId; SLICES] = std::array::from_fn(|slice| BrokerId([7, 8, 7][slice / 50]));
        let ranges = to_ranges(&brokers);
        assert_eq!(ranges.len(), 3);
        view.set_serving("a", vec![(ShardId(1), ranges.clone()), (ShardId(9), ranges)]);
        let shard = view.shard(ShardId(1)).unwrap();
        assert!((0..SLICES).all(|slice| shard.serving_broker("a", slice) == Some(brokers[slice])));
        assert_eq!(shard.serving_broker("b", 0), None);
    }
}
