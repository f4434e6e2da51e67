//! Which shards stop if a zone fails, and why.

use std::collections::BTreeMap;

use milepost_cluster::metadata::{BrokerRegistration, RootState, VoterSet};
use milepost_types::{NodeId, ROOT_SHARD, ShardId};
use serde::{Deserialize, Serialize};

use crate::status::ClusterSnapshot;

/// Why a shard has no majority without a zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Other registered brokers would be better voters.
    Placement,
    /// The voters are spread, but some in other zones are down.
    BrokersDown,
    /// The replicas were assigned when the topic was created.
    ManualAssignment,
    /// The brokers allow no better placement of this number of voters.
    ReplicationFactor,
    /// The cluster has fewer than three zones.
    TooFewZones,
}

impl Cause {
    pub fn name(self) -> &'static str {
        match self {
            Cause::Placement => "placement",
            Cause::BrokersDown => "brokers_down",
            Cause::ManualAssignment => "manual_assignment",
            Cause::ReplicationFactor => "replication_factor",
            Cause::TooFewZones => "too_few_zones",
        }
    }
}

/// Shards that stop without a zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneDependency {
    pub zone: String,
    pub cause: Cause,
    pub shards: Vec<ShardId>,
}

impl ClusterSnapshot {
    /// `None` while the root shard has no leader: the metadata does not contain its voters.
    pub(crate) fn root_voters(&self) -> Option<Vec<NodeId>> {
        let (_, quorum) = self.leader(ROOT_SHARD)?;
        Some(quorum.members.iter().filter(|member| member.voter).map(|member| member.node).collect())
    }

    /// Counts the brokers that have responded. `None` while the root shard has no leader.
    pub fn zone_dependencies(&self) -> Option<Vec<ZoneDependency>> {
        Some(zone_dependencies(&self.root, &self.root_voters()?, |broker| self.statuses.contains_key(&broker.id)))
    }
}

/// Empty if any one zone may fail. A shard that is moving counts with each set of voters that it may have.
pub(crate) fn zone_dependencies(
    view: &RootState,
    root_voters: &[NodeId],
    is_up: impl Fn(&BrokerRegistration) -> bool,
) -> Vec<ZoneDependency> {
    let mut zones = BTreeMap::<&str, usize>::new();
    view.brokers().for_each(|broker| *zones.entry(&broker.zone).or_default() += 1);
    let cause_for = |voters: usize, is_manual: bool| {
        let minority = voters.saturating_sub(1) / 2;
        if zones.len() < 3 {
            Cause::TooFewZones
        } else if zones.values().map(|brokers| minority.min(*brokers)).sum::<usize>() < voters {
            Cause::ReplicationFactor
        } else if is_manual {
            Cause::ManualAssignment
        } else {
            Cause::Placement
        }
    };
    let mut found = BTreeMap::<(&str, Cause), Vec<ShardId>>::new();
    let mut check = |shard: ShardId, voter_sets: &[VoterSet], cause: Cause| {
        for zone in zones.keys().copied() {
            let lacks_majority = |voters: &VoterSet| {
                let brokers = voters.nodes.iter().filter_map(|node| view.broker_by_node(*node));
                let up: Vec<NodeId> = brokers.filter(|broker| is_up(broker)).map(|broker| broker.node).collect();
                let inside = view.nodes_in_zone(&up, zone);
                inside > 0 && up.len() - inside < voters.majority()
            };
            if voter_sets.iter().any(|voters| view.nodes_in_zone(&voters.nodes, zone) * 2 >= voters.count) {
                found.entry((zone, cause)).or_default().push(shard);
            } else if voter_sets.iter().any(lacks_majority) {
                found.entry((zone, Cause::BrokersDown)).or_default().push(shard);
            }
        }
    };
    // While the voters change, the root shard has more than three.
    check(ROOT_SHARD, &[VoterSet::new(root_voters.iter().copied())], cause_for(3, false));
    for shard in view.shards() {
        let cause = cause_for(shard.voters.len(), shard.manually_placed);
        // An empty shard counts only if a new topic in it is expected to tolerate the failure.
        if shard.partition_count > 0 || cause == Cause::Placement {
            check(shard.id, &Vec::from_iter(shard.voter_sets()), cause);
        }
    }
    found.into_iter().map(|((zone, cause), shards)| ZoneDependency { zone: zone.to_owned(), cause, shards }).collect()
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::RootEntry;
    use milepost_cluster::metadata::sample::{self, brokers, nodes};

    use super::*;

    /// Zone, cause and shard. The first three brokers are the voters of the root shard.
    fn found(view: &RootState) -> Vec<String> {
        let all = zone_dependencies(view, &nodes([1, 2, 3]), |broker| broker.alive);
        all.iter().flat_map(|d| d.shards.iter().map(move |id| format!("{} {} {id}", d.zone, d.cause.name()))).collect()
    }

    #[test]
    fn a_majority_in_one_zone_is_misplaced_only_with_three_zones() {
        assert_eq!(found(&brokers(&["a", "a", "a"])), ["a too_few_zones 0"]);
        assert_eq!(found(&brokers(&["a", "a", "b", "b"])), ["a too_few_zones 0"]);
        assert_eq!(found(&brokers(&["a", "a", "b", "c"])), ["a placement 0"]);
    }

    #[test]
    fn the_choices_for_a_topic_have_causes_of_their_own() {
        let mut view = brokers(&["a", "b", "c", "a"]);
        sample::create_shard(&mut view, [2]);
        assert!(found(&view).is_empty(), "the shard has no partitions");
        sample::topic(&mut view, "single", 1, 1, 1);
        sample::assigned_topic(&mut view, "assigned", 2, vec![nodes([1, 4, 2])]);
        sample::assigned_topic(&mut view, "four", 3, vec![nodes([1, 2, 3, 4])]);
        assert_eq!(found(&view), ["a manual_assignment 2", "a replication_factor 3", "b replication_factor 1"]);
    }

    #[test]
    fn a_shard_depends_on_a_zone_until_its_move_has_ended() {
        let (mut view, shard) = (brokers(&["a", "b", "c", "a"]), ShardId(1));
        sample::create_shard(&mut view, [1, 2, 4]);
        view.apply(RootEntry::MoveShard { shard, from: nodes([1, 2, 4]), to: nodes([1, 2, 3]), by_operator: false });
        assert_eq!(found(&view), ["a placement 1"]);
        view.apply(RootEntry::CompleteVoterChange { shard, change: 1 });
        assert!(found(&view).is_empty());
    }

    #[test]
    fn while_a_voter_is_down_the_other_zones_are_needed() {
        let mut view = brokers(&["a", "b", "c"]);
        sample::set_dead(&mut view, 2);
        assert_eq!(found(&view), ["a brokers_down 0", "b brokers_down 0"]);
    }
}
