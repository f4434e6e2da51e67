//! Assigns partitions to members of a share group (KIP-932, Kafka: `SimpleAssignor`). Every partition has at least one
//! member, and as many as are needed to give every member a partition. The partition counts of members differ by at
//! most one. Members keep their previous partitions as far as the balance allows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use milepost_shard::group::Assignment;
use milepost_types::{Partition, TopicId};

use crate::group::modern::assigned_partitions;

pub(super) struct ShareSubscriber<'a> {
    pub topics: BTreeSet<TopicId>,
    /// The previous assignment.
    pub previous: &'a Assignment,
}

/// Returns one assignment for each member. Topics without a partition count are not assigned.
///
/// If all members have the same subscription, the partitions of all topics are assigned together. Otherwise each topic
/// is assigned separately to its subscribers.
pub(super) fn assign(members: &[ShareSubscriber], partition_counts: &BTreeMap<TopicId, i32>) -> Vec<Assignment> {
    let mut assignments = vec![Assignment::new(); members.len()];
    let have_same_topics = members.windows(2).all(|pair| pair[0].topics == pair[1].topics);
    let rounds: Vec<Vec<TopicId>> = if have_same_topics {
        vec![partition_counts.keys().copied().collect()]
    } else {
        partition_counts.keys().map(|topic| vec![*topic]).collect()
    };
    for topics in rounds {
        let is_subscribed = |index: &usize| topics.iter().all(|topic| members[*index].topics.contains(topic));
        let mut subscribers: Vec<usize> = (0..members.len()).filter(is_subscribed).collect();
        // The first subscribers may get one more partition, so they should be those with the fewest so far.
        subscribers.sort_by_cached_key(|index| assignments[*index].values().map(BTreeSet::len).sum::<usize>());
        let previous: Vec<&Assignment> = subscribers.iter().map(|index| members[*index].previous).collect();
        let partitions = topics.iter().flat_map(|topic| {
            let topic = *topic;
            (0..partition_counts[&topic]).map(move |index| Partition { topic, index })
        });
        for (index, assigned) in subscribers.iter().zip(distribute(&previous, partitions)) {
            for partition in assigned {
                assignments[*index].entry(partition.topic).or_default().insert(partition.index);
            }
        }
    }
    assignments
}

/// The partitions of one member in one round.
type AssignedSet = BTreeSet<Partition>;

/// Assigns partitions to the members with these previous assignments.
fn distribute(previous: &[&Assignment], partitions: impl Iterator<Item = Partition>) -> Vec<AssignedSet> {
    let mut member_counts: BTreeMap<Partition, usize> = partitions.map(|partition| (partition, 0)).collect();
    let mut assigned = vec![AssignedSet::new(); previous.len()];
    if member_counts.is_empty() || assigned.is_empty() {
        return assigned;
    }
    let members_per_partition = assigned.len().div_ceil(member_counts.len());
    // The number of partitions that each member still gets.
    let mut missing = quotas(previous, &member_counts, members_per_partition * member_counts.len());
    for (member, previous) in previous.iter().enumerate() {
        for partition in assigned_partitions(previous) {
            let Some(member_count) = member_counts.get_mut(&partition) else { continue };
            if *member_count < members_per_partition && missing[member] > 0 {
                assigned[member].insert(partition);
                *member_count += 1;
                missing[member] -= 1;
            }
        }
    }
    // The sum of `missing` is the number of members that the partitions still need.
    let mut open: VecDeque<usize> = (0..assigned.len()).filter(|member| missing[*member] > 0).collect();
    for (partition, member_count) in member_counts {
        for _ in member_count..members_per_partition {
            let position = open.iter().position(|member| !assigned[*member].contains(&partition));
            let member = match position.and_then(|position| open.remove(position)) {
                Some(member) => {
                    assigned[member].insert(partition);
                    member
                }
                None => match assign_by_swap(&mut assigned, &mut open, partition) {
                    Some(member) => member,
                    None => break,
                },
            };
            missing[member] -= 1;
            if missing[member] > 0 {
                open.push_back(member);
            }
        }
    }
    assigned
}

/// Divides `total` equally among the members, to within one. Members that would otherwise lose partitions get the
/// larger quotas.
fn quotas(previous: &[&Assignment], partitions: &BTreeMap<Partition, usize>, total: usize) -> Vec<usize> {
    let quota = total / previous.len();
    let larger_quotas = total % previous.len();
    let would_lose_partitions = |member: &usize| {
        assigned_partitions(previous[*member]).filter(|partition| partitions.contains_key(partition)).count() > quota
    };
    let mut order: Vec<usize> = (0..previous.len()).collect();
    order.sort_by_cached_key(|member| !would_lose_partitions(member));
    let mut quotas = vec![quota; previous.len()];
    order.iter().take(larger_quotas).for_each(|member| quotas[*member] += 1);
    quotas
}

/// Assigns a partition that all members in `open` already have. Another member takes it, and gives one of its
/// partitions to the first member in `open`, which is returned.
fn assign_by_swap(assigned: &mut [AssignedSet], open: &mut VecDeque<usize>, partition: Partition) -> Option<usize> {
    let receiver = *open.front()?;
    let mut candidates = assigned.iter().enumerate().filter(|(_, set)| !set.contains(&partition));
    let (giver, given) =
        candidates.find_map(|(member, set)| Some((member, *set.difference(&assigned[receiver]).next()?)))?;
    open.pop_front();
    assigned[giver].remove(&given);
    assigned[giver].insert(partition);
    assigned[receiver].insert(given);
    Some(receiver)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn topic(n: u8) -> TopicId {
        TopicId::from_bytes([n; 16])
    }

    fn sizes(assigned: &[Assignment]) -> Vec<usize> {
        assigned.iter().map(|assignment| assigned_partitions(assignment).count()).collect()
    }

    /// Assigns topics with these partition counts to members that are subscribed to all of them.
    fn assign_same_topics(previous: &[Assignment], counts: &[i32]) -> Vec<Assignment> {
        let counts: BTreeMap<TopicId, i32> = (1..).map(topic).zip(counts.iter().copied()).collect();
        let topics: BTreeSet<TopicId> = counts.keys().copied().collect();
        let members: Vec<ShareSubscriber> =
            previous.iter().map(|previous| ShareSubscriber { topics: topics.clone(), previous }).collect();
        assign(&members, &counts)
    }

    /// The number of partitions that have moved to another member.
    fn moved(previous: &[Assignment], current: &[Assignment]) -> usize {
        let moved = previous.iter().zip(current).map(|(previous, current)| {
            let previous: BTreeSet<_> = assigned_partitions(previous).collect();
            assigned_partitions(current).filter(|partition| !previous.contains(partition)).count()
        });
        moved.sum()
    }

    #[test]
    fn members_have_equal_partition_counts_and_partitions_equal_member_counts() {
        let new = |members: usize| vec![Assignment::new(); members];
        assert_eq!(sizes(&assign_same_topics(&new(2), &[3, 2])), [3, 2]);
        assert_eq!(sizes(&assign_same_topics(&new(3), &[3])), [1, 1, 1]);
        assert_eq!(sizes(&assign_same_topics(&new(4), &[2])), [1, 1, 1, 1]);
        assert_eq!(sizes(&assign_same_topics(&new(3), &[2])), [2, 1, 1], "two partitions, two members each");
        assert_eq!(sizes(&assign_same_topics(&new(3), &[])), [0, 0, 0]);
        assert_eq!(assign_same_topics(&[], &[2]), []);
    }

    #[test]
    fn joining_and_leaving_members_move_the_fewest_partitions() {
        let three = assign_same_topics(&vec![Assignment::new(); 3], &[6, 3]);
        let four = assign_same_topics(&[three.clone(), vec![Assignment::new()]].concat(), &[6, 3]);
        assert_eq!(sizes(&four), [3, 2, 2, 2]);
        assert_eq!(moved(&[three, vec![Assignment::new()]].concat(), &four), 2);
        let left = four[1..].to_vec();
        let three = assign_same_topics(&left, &[6, 3]);
        assert_eq!((sizes(&three), moved(&left, &three)), (vec![3, 3, 3], 3));
    }

    proptest! {
        #[test]
        fn partitions_are_shared_evenly(
            counts in prop::collection::vec(1..8i32, 1..4),
            members in prop::collection::vec((1..8u8, prop::collection::vec((0..5u8, 0..9i32), 0..6)), 1..14),
            same in any::<bool>(),
        ) {
            let counts: BTreeMap<TopicId, i32> = (0..).map(topic).zip(counts).collect();
            let previous: Vec<Assignment> = members.iter().map(|(_, partitions)| {
                let mut assignment = Assignment::new();
                partitions.iter().for_each(|(n, index)| assignment.entry(topic(*n)).or_default().extend([*index]));
                assignment
            }).collect();
            let subscription = |mask: u8| -> BTreeSet<TopicId> {
                counts.keys().enumerate().filter(|(n, _)| same || mask & 1 << n != 0).map(|(_, topic)| *topic).collect()
            };
            let subscribers: Vec<ShareSubscriber> = members.iter().zip(&previous)
                .map(|((mask, _), previous)| ShareSubscriber { topics: subscription(*mask), previous }).collect();
            // As in a group: only subscribed topics have counts.
            let counts: BTreeMap<TopicId, i32> = counts.iter().map(|(topic, count)| (*topic, *count))
                .filter(|(topic, _)| subscribers.iter().any(|member| member.topics.contains(topic))).collect();
            // Random subscriptions may be equal.
            let same = subscribers.windows(2).all(|pair| pair[0].topics == pair[1].topics);
            let assigned = assign(&subscribers, &counts);
            for (member, assigned) in subscribers.iter().zip(&assigned) {
                prop_assert!(assigned.keys().all(|topic| member.topics.contains(topic)));
            }
            let mut member_counts: BTreeMap<Partition, usize> = BTreeMap::new();
            for partition in assigned.iter().flat_map(assigned_partitions) {
                *member_counts.entry(partition).or_default() += 1;
            }
            for (topic, count) in &counts {
                let subscriber_count = subscribers.iter().filter(|member| member.topics.contains(topic)).count();
                let partition_count: i32 = if same { counts.values().sum() } else { *count };
                let expected = subscriber_count.div_ceil(partition_count as usize);
                for index in 0..*count {
                    prop_assert_eq!(member_counts.remove(&Partition { topic: *topic, index }), Some(expected));
                }
            }
            prop_assert!(member_counts.is_empty());
            if same {
                let sizes = sizes(&assigned);
                prop_assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{:?}", sizes);
            }
            // The assignment is stable if nothing changes.
            let again: Vec<ShareSubscriber> = subscribers.iter().zip(&assigned)
                .map(|(member, previous)| ShareSubscriber { topics: member.topics.clone(), previous }).collect();
            if same {
                prop_assert_eq!(assign(&again, &counts), assigned);
            }
        }
    }
}
