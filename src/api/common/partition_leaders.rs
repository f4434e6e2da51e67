//! Selects the partition leaders that a client sees: the serving brokers of its zone, if it has any. Pure, so every broker
//! returns the same leaders for the same metadata.

use std::collections::HashMap;
use std::sync::Arc;

use milepost_cluster::metadata::{BrokerRegistration, RootState, SLICES, Shard, Topic, slice_of};
use milepost_types::{BrokerId, NodeId, Partition, ShardId};

/// The replicas of a shard, as a client in this zone sees them.
pub struct AdvertisedReplicas {
    /// All voters. The first one is usually the preferred leader.
    pub replicas: Vec<BrokerId>,
    pub live: Vec<BrokerId>,
    pub offline: Vec<BrokerId>,
    /// The serving broker of each slice. `None` if the shard has no live replica, so that tools report it as offline.
    leaders: [Option<BrokerId>; SLICES],
    /// See [`add_read_replicas`].
    read_replicas: Vec<BrokerId>,
}

impl AdvertisedReplicas {
    pub fn leader_of(&self, partition: &Partition) -> Option<BrokerId> {
        self.leaders[slice_of(partition)]
    }

    /// The replicas of a partition in this shard, followed by the read replicas.
    pub(crate) fn of_partition(&self, view: &RootState, topic: &Topic, index: i32, shard: ShardId) -> Vec<BrokerId> {
        let listed = view.shard(shard).into_iter().flat_map(|shard| view.listed_replicas(topic, index, shard));
        let mut replicas = Vec::from_iter(listed.map(|broker| broker.id));
        for broker in &self.read_replicas {
            if !replicas.contains(broker) {
                replicas.push(*broker);
            }
        }
        replicas
    }
}

/// The Raft leader; if unknown or dead, the preferred leader; else any live voter.
fn current_leader(view: &RootState, shard: &Shard, leader: Option<NodeId>) -> Option<BrokerId> {
    let mut nodes = leader.into_iter().chain([shard.preferred_leader]).chain(shard.voters.iter().copied());
    nodes.find_map(|node| view.broker_by_node(node).filter(|b| b.alive).map(|b| b.id))
}

/// The replicas of these shards, for a client in this zone. Each shard comes with its Raft leader, if known.
pub fn advertised_replicas(
    view: &RootState,
    zone: Option<&str>,
    shards: impl Iterator<Item = (ShardId, Option<NodeId>)>,
) -> HashMap<ShardId, AdvertisedReplicas> {
    let serving = view.serving_brokers(zone);
    let advertise = |(id, leader): (ShardId, Option<NodeId>)| {
        let shard = view.shard(id)?;
        let voters: Vec<_> = shard.voters.iter().filter_map(|node| view.broker_by_node(*node)).collect();
        let (live, offline): (Vec<_>, Vec<_>) = voters.iter().partition(|broker| broker.alive);
        let ids = |brokers: Vec<&Arc<BrokerRegistration>>| brokers.into_iter().map(|broker| broker.id).collect();
        let current_leader = current_leader(view, shard, leader);
        let is_online =
            current_leader.is_some() || shard.members().any(|node| view.broker_by_node(node).is_some_and(|b| b.alive));
        let leaders = std::array::from_fn(|slice| serving(shard, slice).or(current_leader).filter(|_| is_online));
        Some((
            id,
            AdvertisedReplicas {
                replicas: ids(voters),
                live: ids(live),
                offline: ids(offline),
                leaders,
                read_replicas: Vec::new(),
            },
        ))
    };
    shards.filter_map(advertise).collect()
}

/// Adds the brokers that Fetch may name as preferred read replicas to a client in this zone (`fetch/redirect.rs`).
pub(crate) fn add_read_replicas(shards: &mut HashMap<ShardId, AdvertisedReplicas>, view: &RootState, zone: &str) {
    for (id, advertised) in shards {
        let Some(shard) = view.shard(*id) else { continue };
        let serving = shard.serving.get(zone).into_iter().flatten().filter_map(|range| view.broker(range.broker));
        let voters = shard.voters.iter().filter_map(|node| view.broker_by_node(*node));
        let candidates = serving.chain(voters.filter(|broker| broker.zone == zone));
        advertised.read_replicas = candidates.filter(|broker| broker.alive).map(|broker| broker.id).collect();
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::ANY_ZONE;
    use milepost_cluster::metadata::{RootEntry, to_ranges};

    use super::*;
    use crate::common::sample;

    fn leaders(view: &RootState, shard: ShardId, zone: Option<&str>, leader: Option<NodeId>) -> Vec<Option<BrokerId>> {
        let replicas = advertised_replicas(view, zone, [(shard, leader)].into_iter());
        let topic = sample::topic_id(7);
        (0..3000).map(|index| replicas[&shard].leader_of(&Partition { topic, index })).collect()
    }

    fn partitions_of(leaders: &[Option<BrokerId>], broker: BrokerId) -> usize {
        leaders.iter().filter(|leader| **leader == Some(broker)).count()
    }

    #[test]
    fn without_a_zone_the_raft_leader_is_used_then_the_preferred_leader_then_any_live_voter() {
        let mut view = sample::cluster(&["a", "b", "c"]);
        let first_leader = |view: &RootState, leader| leaders(view, ShardId(1), None, leader)[0];
        assert_eq!(first_leader(&view, Some(NodeId(2))), Some(BrokerId(1)));
        assert_eq!(first_leader(&view, None), Some(BrokerId(0)));
        sample::set_dead(&mut view, 1);
        assert_eq!(first_leader(&view, Some(NodeId(2))), Some(BrokerId(0)), "the leader has just died");
        sample::set_dead(&mut view, 0);
        assert_eq!(first_leader(&view, None), Some(BrokerId(2)));
        sample::set_dead(&mut view, 2);
        assert_eq!(first_leader(&view, None), None);
        sample::join(&mut view, 3, "a");
        assert_eq!(leaders(&view, ShardId(1), Some("a"), None)[0], None, "a broker without a replica cannot serve it");
    }

    /// Assigns the slices to these brokers in turn.
    fn assign(view: &mut RootState, zone: &str, brokers: &[i32]) {
        let assigned = std::array::from_fn(|slice| BrokerId(brokers[slice % brokers.len()]));
        view.apply(RootEntry::SetServing { zone: zone.into(), shards: vec![(ShardId(1), to_ranges(&assigned))] });
    }

    #[test]
    fn clients_are_sent_to_the_serving_brokers_and_only_the_partitions_of_a_dead_one_move() {
        let mut view = sample::cluster(&["a", "a", "a", "b"]);
        assign(&mut view, "a", &[0, 1]);
        assign(&mut view, ANY_ZONE, &[3, 2]);
        let before = leaders(&view, ShardId(1), Some("a"), Some(NodeId(4)));
        let counts = |leaders: &[Option<BrokerId>]| [0, 1, 2, 3].map(|broker| partitions_of(leaders, BrokerId(broker)));
        assert_eq!(counts(&before), [1500, 1500, 0, 0]);
        assert_eq!(counts(&leaders(&view, ShardId(1), None, Some(NodeId(1)))), [0, 0, 1500, 1500]);
        assert_eq!(counts(&leaders(&view, ShardId(1), Some("mars"), Some(NodeId(1)))), [0, 0, 1500, 1500]);
        sample::set_dead(&mut view, 1);
        let after = leaders(&view, ShardId(1), Some("a"), Some(NodeId(4)));
        assert!(before.iter().zip(&after).all(|(before, after)| before == after || *before == Some(BrokerId(1))));
        assert!(partitions_of(&after, BrokerId(2)) > 500, "{:?}", counts(&after));
        // Without a live broker in the zone, its clients are treated like those without a zone.
        [0, 2].into_iter().for_each(|broker| sample::set_dead(&mut view, broker));
        assert_eq!(counts(&leaders(&view, ShardId(1), Some("a"), Some(NodeId(4)))), [0, 0, 0, 3000]);
    }

    #[test]
    fn before_the_first_assignment_the_brokers_of_a_zone_serve_all_shards() {
        let mut view = sample::cluster(&["a", "b"]);
        sample::join(&mut view, 2, "c");
        sample::join(&mut view, 3, "c");
        let in_c = leaders(&view, ShardId(1), Some("c"), Some(NodeId(1)));
        assert_eq!((partitions_of(&in_c, BrokerId(2)), partitions_of(&in_c, BrokerId(3))), (1500, 1500));
        let replicas = advertised_replicas(&view, Some("c"), [(ShardId(1), None)].into_iter());
        assert_eq!(replicas[&ShardId(1)].replicas, [BrokerId(0), BrokerId(1)], "they are not listed as replicas");
    }

    #[test]
    fn a_client_with_a_rack_sees_the_serving_brokers_of_its_zone_as_replicas() {
        let mut view = sample::cluster(&["a", "b"]);
        sample::join(&mut view, 2, "b");
        assign(&mut view, "b", &[1, 2]);
        let mut shards = advertised_replicas(&view, None, [(ShardId(1), None)].into_iter());
        add_read_replicas(&mut shards, &view, "b");
        let id = sample::topic(&mut view, "t", 1, 1, 1);
        let topic = Topic::clone(view.topic(id).unwrap());
        assert_eq!(shards[&ShardId(1)].of_partition(&view, &topic, 0, ShardId(1)), [0, 1, 2].map(BrokerId));
        let single = Topic { replication_factor: 1, ..topic };
        assert_eq!(shards[&ShardId(1)].of_partition(&view, &single, 0, ShardId(1)), [0, 1, 2].map(BrokerId));
    }

    #[test]
    fn replicas_are_the_voters_in_every_zone() {
        let mut view = sample::cluster(&["a", "b", "c"]);
        sample::set_dead(&mut view, 2);
        for zone in [None, Some("a"), Some("c")] {
            let replicas = advertised_replicas(&view, zone, [(ShardId(2), None)].into_iter());
            assert_eq!(replicas[&ShardId(2)].replicas, [BrokerId(1), BrokerId(2), BrokerId(0)]);
            assert_eq!(
                (&replicas[&ShardId(2)].live[..], &replicas[&ShardId(2)].offline[..]),
                (&[BrokerId(1), BrokerId(0)][..], &[BrokerId(2)][..])
            );
        }
    }
}
