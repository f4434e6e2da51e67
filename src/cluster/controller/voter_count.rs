//! Changes the number of voters of shards, and adds replicas to the internal topics. Pure functions of the metadata.
//!
//! So the number of brokers at the creation of a topic does not decide how many failures the topic tolerates later.

use std::collections::BTreeMap;

use milepost_types::{NodeId, ShardId};

use crate::controller::placement::add_in_distinct_zones;
use crate::metadata::{
    BrokerRegistration, CONSUMER_OFFSETS, RootEntry, RootState, SAFE_REPLICAS, Shard, TRANSACTION_STATE,
};

/// The groups and transactions of all topics depend on the internal ones.
pub(super) fn raise_internal_factor(view: &RootState) -> Option<RootEntry> {
    let mut topics = [CONSUMER_OFFSETS, TRANSACTION_STATE].into_iter().filter_map(|name| view.topic_by_name(name));
    let topic = topics.find(|topic| view.planned_factor(topic.replication_factor) > topic.replication_factor)?;
    Some(RootEntry::SetReplicationFactor { topic: topic.id, factor: SAFE_REPLICAS })
}

/// A move for each shard that needs another number of voters and can get it, beginning with the most partitions. Reads all topics.
pub fn resizing_moves(view: &RootState) -> Vec<(ShardId, RootEntry)> {
    let mut requested = BTreeMap::<ShardId, u16>::new();
    for topic in view.topics().filter(|topic| !topic.deleting && view.can_resize_shards()) {
        for run in topic.placement.chunk_by(|a, b| a == b) {
            let factor = requested.entry(run[0]).or_default();
            *factor = topic.replication_factor.max(*factor);
        }
    }
    let mut shards = Vec::from_iter(view.shards().filter(|_| view.can_resize_shards()));
    shards.sort_by_key(|shard| std::cmp::Reverse(shard.partition_count));
    let resized = shards.into_iter().filter_map(|shard| {
        let requested = requested.get(&shard.id).copied().unwrap_or(shard.replication_factor).into();
        let safe = if shard.manually_placed { 0 } else { SAFE_REPLICAS.into() };
        let wanted = usize::max(requested, safe);
        let to = if shard.voters.len() > wanted {
            shrunk(view, shard, wanted)
        } else {
            let has_useless_voter = (requested + 1..safe).contains(&shard.voters.len());
            let grown = [wanted, safe, requested].into_iter().find_map(|count| grown(view, shard, count));
            grown.or_else(|| has_useless_voter.then(|| shrunk(view, shard, requested))?)
        };
        let (from, to) = (shard.voters.clone(), to.filter(|_| can_move(view, shard))?);
        Some((shard.id, RootEntry::MoveShard { shard: shard.id, from, to, by_operator: false }))
    });
    resized.collect()
}

fn can_move(view: &RootState, shard: &Shard) -> bool {
    let is_alive = |node| view.broker_by_node(node).is_some_and(|broker| broker.alive);
    !shard.has_pending_voter_change() && shard.voter_sets().all(|voters| voters.has_majority(is_alive))
}

/// The preferred leader first.
fn voters_in_order(shard: &Shard) -> Vec<NodeId> {
    let mut voters = shard.voters.clone();
    voters.sort_by_key(|node| *node != shard.preferred_leader);
    voters
}

/// Adds all missing voters or none. For example, a second voter that nobody has requested would only add a way to fail.
fn grown(view: &RootState, shard: &Shard, count: usize) -> Option<Vec<NodeId>> {
    if shard.voters.len() >= count || shard.voters.iter().any(|node| view.broker_by_node(*node).is_none()) {
        return None;
    }
    let mut candidates: Vec<&BrokerRegistration> =
        view.brokers().map(AsRef::as_ref).filter(|broker| view.is_available(broker)).collect();
    candidates.sort_by_cached_key(|broker| view.shards().filter(|other| other.voters.contains(&broker.node)).count());
    let mut to = voters_in_order(shard);
    add_in_distinct_zones(view, &mut to, &candidates, count);
    (to.len() == count).then_some(to)
}

/// Surplus voters do harm. For example, four voters in three zones have no majority without one of these zones.
fn shrunk(view: &RootState, shard: &Shard, count: usize) -> Option<Vec<NodeId>> {
    let voters = voters_in_order(shard).into_iter().filter_map(|node| view.broker_by_node(node));
    let candidates = Vec::from_iter(voters.map(AsRef::as_ref).filter(|broker| view.is_available(broker)));
    let mut to = Vec::new();
    add_in_distinct_zones(view, &mut to, &candidates, count);
    (to.len() == count).then_some(to)
}

#[cfg(test)]
#[path = "voter_count_test.rs"]
mod tests;
