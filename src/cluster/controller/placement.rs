//! Chooses the voters of shards. Pure functions of the metadata.

use std::collections::BTreeSet;

use milepost_base::simulated::has_mutant;
use milepost_raft::NodeId;

use crate::metadata::{BrokerRegistration, RootEntry, RootState, Shard};

const ROOT_VOTERS_MAX: usize = 3;

/// The voters that the root shard should have: three, or one while there are fewer than three brokers. They are in as many
/// zones as possible. Apart from that, existing voters are kept, unless another broker can replace a draining one. The
/// leader is always kept. `is_ready` returns whether a learner has caught up and can become a voter.
pub fn root_voters(
    view: &RootState,
    voters: &BTreeSet<NodeId>,
    leader: NodeId,
    is_ready: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let is_staying = |b: &BrokerRegistration| b.node == leader || !view.is_draining(b.id);
    let is_candidate = |b: &&BrokerRegistration| {
        voters.contains(&b.node) || ((b.alive || b.replaced_node.is_some()) && is_staying(b) && is_ready(b.node))
    };
    let mut candidates: Vec<&BrokerRegistration> = view.brokers().map(|b| b.as_ref()).filter(is_candidate).collect();
    candidates.sort_by_key(|b| (b.node != leader, !is_staying(b), !voters.contains(&b.node), !b.alive));
    let count = if view.brokers().count() >= ROOT_VOTERS_MAX { ROOT_VOTERS_MAX } else { 1 };
    if candidates.len() < count {
        // Keep the current voters, including replaced nodes, so that the majority stays the same.
        return voters.clone();
    }
    if has_mutant("zones") {
        candidates.truncate(count);
    }
    let mut desired = Vec::new();
    add_in_distinct_zones(view, &mut desired, &candidates, count);
    // With a voter that is down, the quorum would depend on the new one during the change. A zone alone can wait.
    let may_wait =
        voters.len() == count && voters.iter().all(|node| view.broker_by_node(*node).is_some_and(|b| is_staying(b)));
    if may_wait && candidates.iter().any(|b| !b.alive && desired.contains(&b.node)) {
        return voters.clone();
    }
    desired.into_iter().collect()
}

/// Shards to create so that every available broker is the preferred leader of one shard with this replication factor. Empty
/// if there are too few brokers.
pub(super) fn missing_shards(view: &RootState, replication_factor: u16) -> Vec<RootEntry> {
    let replication_factor = view.planned_factor(replication_factor);
    let alive: Vec<&BrokerRegistration> = view.brokers().map(|b| b.as_ref()).filter(|b| view.is_available(b)).collect();
    if alive.len() < usize::from(replication_factor) || replication_factor == 0 {
        return Vec::new();
    }
    let leads_shard = |node: NodeId| view.automatic_shards(replication_factor).any(|s| s.preferred_leader == node);
    let not_leading = alive.iter().enumerate().filter(|(_, broker)| !leads_shard(broker.node));
    not_leading
        .map(|(i, broker)| {
            let mut voters = vec![broker.node];
            // Start with the next broker each time, so that followers are spread like leaders.
            let mut others = alive.clone();
            others.rotate_left(i + 1);
            add_in_distinct_zones(view, &mut voters, &others, replication_factor.into());
            RootEntry::CreateShard { replication_factor, voters, preferred: broker.node }
        })
        .collect()
}

/// Changes that bring the shards to their target state: first nodes without a broker are replaced, then missing shards
/// are created. Not at the same time, because a new node may become the preferred leader of an existing shard.
pub(crate) fn shard_changes(view: &RootState) -> Vec<RootEntry> {
    let replaced = view
        .shards()
        .filter_map(|shard| Some(RootEntry::SetVoters { shard: shard.id, voters: replaced_voters(view, shard)? }));
    let replaced: Vec<RootEntry> = replaced.collect();
    if !replaced.is_empty() {
        return replaced;
    }
    let mut factors: BTreeSet<u16> =
        view.shards().filter(|s| !s.manually_placed).map(|s| s.replication_factor).collect();
    // These shards are going to grow.
    factors.retain(|factor| view.planned_factor(*factor) == *factor);
    factors.into_iter().flat_map(|factor| missing_shards(view, factor)).collect()
}

/// The voters of a shard after replacing nodes that no longer belong to a broker. `None` if there are no such nodes, if
/// no other broker is available, or if the shard may have lost its majority and so can't change its voters.
fn replaced_voters(view: &RootState, shard: &Shard) -> Option<Vec<NodeId>> {
    let exists = |node: &NodeId| view.broker_by_node(*node).is_some();
    if shard.voters.iter().all(exists) || !view.keeps_majority(shard, None) {
        return None;
    }
    // The new data directory of the same broker replaces the old one, even before the broker is ready.
    let successor = |node: NodeId| view.brokers().find(|b| b.replaced_node == Some(node)).map(|b| b.node);
    let replacement = |node: &NodeId| {
        if exists(node) { Some(*node) } else { successor(*node).filter(|new| !shard.voters.contains(new)) }
    };
    let mut voters: Vec<NodeId> = shard.voters.iter().filter_map(replacement).collect();
    let available = view.brokers().map(|b| b.as_ref()).filter(|b| view.is_available(b));
    let mut alive: Vec<&BrokerRegistration> = available.collect();
    // Prefer brokers that lead few shards: the new voter may replace the preferred leader.
    let led_shards = |broker: &&BrokerRegistration| view.shards().filter(|s| s.preferred_leader == broker.node).count();
    alive.sort_by_key(led_shards);
    let kept = voters.len();
    add_in_distinct_zones(view, &mut voters, &alive, shard.voters.len());
    if voters.len() != shard.voters.len() {
        return None;
    }
    // Each new node takes the position of the one it replaces, so that clients see the same order of replicas.
    let mut new_nodes = voters[kept..].iter();
    let position = |node: &NodeId| replacement(node).or_else(|| new_nodes.next().copied());
    shard.voters.iter().map(position).collect()
}

/// Adds candidates until there are `count` nodes: each time the first one of the zones with the fewest chosen nodes.
pub(super) fn add_in_distinct_zones(
    view: &RootState,
    chosen: &mut Vec<NodeId>,
    candidates: &[&BrokerRegistration],
    count: usize,
) {
    while chosen.len() < count {
        let others = candidates.iter().filter(|broker| !chosen.contains(&broker.node));
        let Some(next) = others.min_by_key(|broker| view.nodes_in_zone(chosen, &broker.zone)) else { return };
        chosen.push(next.node);
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::{BrokerId, ShardId};

    use super::*;
    use crate::metadata::sample::{self, brokers, join_with_directory};
    use crate::metadata::{CONSUMER_OFFSETS, ConfigResourceId, Configs, DRAIN_CONFIG};

    fn node_set<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    #[test]
    fn the_root_grows_from_one_voter_to_three_in_distinct_zones() {
        let one_voter = node_set([1]);
        assert_eq!(root_voters(&brokers(&["a", "b"]), &one_voter, NodeId(1), |_| true), one_voter);
        let view = brokers(&["a", "a", "b", "c"]);
        assert_eq!(root_voters(&view, &one_voter, NodeId(1), |_| true), node_set([1, 3, 4]));
        assert_eq!(root_voters(&view, &one_voter, NodeId(1), |node| node == NodeId(1)), one_voter);
    }

    #[test]
    fn the_root_shrinks_to_its_leader_without_a_third_broker() {
        let mut view = brokers(&["a", "b", "c"]);
        let epoch = sample::stop(&mut view, BrokerId(2));
        view.apply(RootEntry::RemoveBroker { broker: BrokerId(2), epoch });
        let three_voters = node_set([1, 2, 3]);
        assert_eq!(root_voters(&view, &three_voters, NodeId(2), |_| true), node_set([2]));
        // Before that, both remaining brokers are needed.
        let keeps_majority = |voters: &BTreeSet<NodeId>, lost| view.root_keeps_majority(voters, NodeId(lost));
        assert_eq!([1, 2].map(|lost| keeps_majority(&three_voters, lost)), [false, false]);
        assert_eq!([1, 2].map(|lost| keeps_majority(&node_set([2]), lost)), [true, false]);
    }

    #[test]
    fn a_draining_voter_of_the_root_is_replaced_if_possible() {
        let mut view = brokers(&["a", "b", "c"]);
        let drain = |view: &mut RootState, broker| {
            let resource = ConfigResourceId::Broker(BrokerId(broker));
            let after = Configs::from([(DRAIN_CONFIG.to_owned(), "true".to_owned())]);
            view.apply(RootEntry::AlterConfigs { resource, before: Configs::new(), after });
        };
        let three_voters = node_set([1, 2, 3]);
        drain(&mut view, 1);
        assert_eq!(root_voters(&view, &three_voters, NodeId(1), |_| true), three_voters);
        let mut with_lost_node = view.clone();
        join_with_directory(&mut with_lost_node, 2, "c", "emptied");
        assert_eq!(root_voters(&with_lost_node, &three_voters, NodeId(1), |_| true), node_set([1, 2, 4]));
        sample::join(&mut view, 3, "b");
        assert_eq!(root_voters(&view, &three_voters, NodeId(1), |_| true), node_set([1, 3, 4]));
        assert_eq!(root_voters(&view, &three_voters, NodeId(2), |_| true), three_voters, "the leader first has to go");
    }

    #[test]
    fn a_replaced_node_leaves_the_root_when_the_new_node_is_ready() {
        let mut view = brokers(&["a", "b", "c"]);
        let three_voters = node_set([1, 2, 3]);
        join_with_directory(&mut view, 1, "b", "emptied");
        assert_eq!(root_voters(&view, &three_voters, NodeId(1), |node| node != NodeId(4)), three_voters);
        assert_eq!(root_voters(&view, &three_voters, NodeId(1), |_| true), node_set([1, 3, 4]));
    }

    #[test]
    fn every_broker_leads_one_shard_per_replication_factor() {
        let mut view = brokers(&["a", "b", "c"]);
        assert!(missing_shards(&view, 4).is_empty());
        let entries = missing_shards(&view, 2);
        assert_eq!(entries.len(), 3);
        for entry in entries {
            let RootEntry::CreateShard { ref voters, preferred, .. } = entry else { panic!() };
            assert_eq!((voters.len(), voters[0]), (2, preferred));
            view.apply(entry);
        }
        assert!(missing_shards(&view, 2).is_empty());
    }

    fn brokers_with_shards(zones: &[&str], replication_factor: u16) -> RootState {
        let mut view = brokers(zones);
        for entry in missing_shards(&view, replication_factor) {
            view.apply(entry);
        }
        view
    }

    /// Runs rounds of the controller until nothing changes.
    fn run_controller_rounds(view: &mut RootState) {
        for _ in 0..10 {
            let changes = shard_changes(view);
            if changes.is_empty() {
                return;
            }
            for entry in changes {
                view.apply(entry);
            }
        }
        panic!("the shards never stop changing");
    }

    #[test]
    fn the_new_node_of_a_broker_replaces_the_old_one() {
        let mut view = brokers_with_shards(&["a", "b", "c", "b"], 3);
        join_with_directory(&mut view, 1, "b", "emptied");
        run_controller_rounds(&mut view);
        assert_eq!(view.shards().count(), 4, "no shard is added when a node is replaced");
        assert!(view.shards().all(|s| s.voters.len() == 3 && !s.voters.contains(&NodeId(2))));
        assert_eq!(view.shards().filter(|s| s.preferred_leader == NodeId(5)).count(), 1);
    }

    #[test]
    fn a_new_node_takes_the_position_of_the_replaced_node() {
        let mut view = brokers_with_shards(&["a", "b", "c"], 3);
        let before: Vec<Vec<NodeId>> = view.shards().map(|s| s.voters.clone()).collect();
        join_with_directory(&mut view, 1, "b", "emptied");
        run_controller_rounds(&mut view);
        let renamed = |voters: &Vec<NodeId>| {
            voters.iter().map(|node| if *node == NodeId(2) { NodeId(4) } else { *node }).collect()
        };
        let after: Vec<Vec<NodeId>> = view.shards().map(|s| s.voters.clone()).collect();
        assert_eq!(after, before.iter().map(renamed).collect::<Vec<Vec<NodeId>>>());
    }

    #[test]
    fn a_shard_that_may_have_lost_its_majority_keeps_its_voters() {
        let mut view = brokers(&["a", "b", "c", "d"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        sample::topic(&mut view, "t", 1, 1, 1);
        join_with_directory(&mut view, 2, "c", "emptied");
        run_controller_rounds(&mut view);
        let voters = |view: &RootState| view.shard(ShardId(1)).unwrap().voters.clone();
        let replaced = voters(&view);
        assert!(!replaced.contains(&NodeId(3)));
        join_with_directory(&mut view, 0, "a", "also empty");
        run_controller_rounds(&mut view);
        assert_eq!(voters(&view), replaced, "1 was a voter with 2 and 3, and may still be one");
        let change = view.shard(ShardId(1)).unwrap().voters_version;
        view.apply(RootEntry::CompleteVoterChange { shard: ShardId(1), change });
        run_controller_rounds(&mut view);
        assert!(!voters(&view).contains(&NodeId(1)));
    }

    #[test]
    fn a_shard_without_majority_is_dropped_only_if_empty() {
        for (factor, has_partitions) in [(1, false), (1, true), (2, false), (2, true)] {
            let mut view = brokers_with_shards(&["a", "b", "c"], factor);
            if has_partitions {
                // One partition in each shard.
                sample::topic(&mut view, CONSUMER_OFFSETS, 1, 3, 3);
            }
            join_with_directory(&mut view, 1, "b", "emptied");
            run_controller_rounds(&mut view);
            // The partitions are lost with the disk. The new node leads a new shard.
            let left = if has_partitions { usize::from(factor) } else { 0 };
            assert_eq!(
                view.shards().filter(|s| s.voters.contains(&NodeId(2))).count(),
                left,
                "{factor} {has_partitions}"
            );
            assert_eq!(
                view.shards().filter(|s| s.preferred_leader == NodeId(4)).count(),
                1,
                "{factor} {has_partitions}"
            );
        }
    }
}
