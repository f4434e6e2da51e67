use std::collections::{BTreeMap, BTreeSet};

use milepost_shard::group::Assignment;
use milepost_types::TopicId;
use proptest::prelude::*;

use crate::group::consumer::assignor::{ConsumerAssignor, ConsumerSubscriber};

fn topic(n: u8) -> TopicId {
    TopicId::from_bytes([n; 16])
}

fn topics(counts: &[(u8, i32)]) -> BTreeMap<TopicId, i32> {
    counts.iter().map(|(n, count)| (topic(*n), *count)).collect()
}

/// Member id, subscribed topics, previous target.
type Case<'a> = (&'a str, &'a [u8], Assignment);

fn assignment(topics: &[(u8, &[i32])]) -> Assignment {
    topics.iter().map(|(n, partitions)| (topic(*n), partitions.iter().copied().collect())).collect()
}

fn assign(assignor: ConsumerAssignor, members: &[Case], counts: &[(u8, i32)]) -> Vec<Assignment> {
    let members: Vec<ConsumerSubscriber> = members
        .iter()
        .map(|(id, subscribed, previous)| ConsumerSubscriber {
            id,
            instance_id: id.strip_prefix('i'),
            topics: subscribed.iter().map(|n| topic(*n)).filter(|t| topics(counts).contains_key(t)).collect(),
            previous,
        })
        .collect();
    assignor.assign(&members, &topics(counts))
}

fn none() -> Assignment {
    Assignment::new()
}

#[test]
fn range_assigns_all_topics_in_the_same_way() {
    let members: [Case; 3] = [("a", &[1, 2], none()), ("b", &[1, 2], none()), ("c", &[1, 2], none())];
    let targets = assign(ConsumerAssignor::Range, &members, &[(1, 7), (2, 7)]);
    let ranges: [&[i32]; 3] = [&[0, 1, 2], &[3, 4], &[5, 6]];
    for (target, range) in targets.iter().zip(ranges) {
        assert_eq!(*target, assignment(&[(1, range), (2, range)]));
    }
}

#[test]
fn range_orders_static_members_first() {
    let members: [Case; 3] = [("a", &[1], none()), ("i2", &[1], none()), ("i1", &[1], none())];
    let targets = assign(ConsumerAssignor::Range, &members, &[(1, 2)]);
    assert_eq!(targets, [none(), assignment(&[(1, &[1])]), assignment(&[(1, &[0])])]);
}

#[test]
fn range_assigns_topics_to_their_subscribers_only() {
    let members: [Case; 3] = [("a", &[1, 3], none()), ("b", &[2, 3], none()), ("c", &[2], none())];
    let targets = assign(ConsumerAssignor::Range, &members, &[(1, 3), (2, 3), (3, 2)]);
    assert_eq!(targets[0], assignment(&[(1, &[0, 1, 2]), (3, &[0])]));
    assert_eq!(targets[1], assignment(&[(2, &[0, 1]), (3, &[1])]));
    assert_eq!(targets[2], assignment(&[(2, &[2])]));
}

#[test]
fn uniform_moves_only_the_share_of_a_new_member() {
    let previous = [assignment(&[(1, &[0, 1, 2])]), assignment(&[(1, &[3, 4, 5])])];
    let members: [Case; 3] = [("a", &[1], previous[0].clone()), ("b", &[1], previous[1].clone()), ("c", &[1], none())];
    let targets = assign(ConsumerAssignor::Uniform, &members, &[(1, 6)]);
    assert_eq!(targets, [assignment(&[(1, &[0, 1])]), assignment(&[(1, &[3, 4])]), assignment(&[(1, &[2, 5])])]);
}

#[test]
fn uniform_does_not_change_a_balanced_group() {
    // The member with the larger share keeps it, regardless of the order.
    let members: [Case; 2] = [("a", &[1], assignment(&[(1, &[0])])), ("b", &[1], assignment(&[(1, &[1, 2])]))];
    let targets = assign(ConsumerAssignor::Uniform, &members, &[(1, 3)]);
    assert_eq!(targets, [assignment(&[(1, &[0])]), assignment(&[(1, &[1, 2])])]);
}

#[test]
fn uniform_assigns_shared_topics_to_members_without_other_topics() {
    let members: [Case; 2] = [("a", &[1, 2], none()), ("b", &[2], none())];
    let targets = assign(ConsumerAssignor::Uniform, &members, &[(1, 3), (2, 3)]);
    assert_eq!(targets, [assignment(&[(1, &[0, 1, 2])]), assignment(&[(2, &[0, 1, 2])])]);
    let full: [Case; 2] = [("a", &[1, 2], assignment(&[(1, &[0, 1]), (2, &[0, 1])])), ("b", &[2], none())];
    let targets = assign(ConsumerAssignor::Uniform, &full, &[(1, 2), (2, 2)]);
    assert_eq!(targets, [assignment(&[(1, &[0, 1])]), assignment(&[(2, &[0, 1])])]);
}

#[test]
fn deleted_partitions_and_topics_are_not_assigned() {
    for assignor in ConsumerAssignor::ALL {
        let previous = assignment(&[(1, &[0, 5]), (9, &[0])]);
        let members: [Case; 1] = [("a", &[1, 9], previous)];
        assert_eq!(assign(assignor, &members, &[(1, 1)]), [assignment(&[(1, &[0])])]);
        assert_eq!(assign(assignor, &[], &[(1, 1)]), []);
        assert_eq!(assign(assignor, &[("a", &[], none())], &[(1, 1)]), [none()]);
    }
}

const TOPICS: u8 = 5;

fn any_topics() -> impl Strategy<Value = Vec<i32>> {
    proptest::collection::vec(0..9i32, usize::from(TOPICS))
}

fn any_subscriptions() -> impl Strategy<Value = Vec<BTreeSet<u8>>> {
    let subscription = proptest::collection::btree_set(0..TOPICS, 0..=usize::from(TOPICS));
    let differing = proptest::collection::vec(subscription.clone(), 1..8);
    let equal = (subscription, 1..8usize).prop_map(|(subscription, count)| vec![subscription; count]);
    prop_oneof![differing, equal]
}

fn subscribers<'a>(
    ids: &'a [String],
    subscriptions: &[BTreeSet<u8>],
    previous: &'a [Assignment],
) -> Vec<ConsumerSubscriber<'a>> {
    let members = ids.iter().zip(subscriptions).zip(previous);
    members
        .map(|((id, topics), previous)| ConsumerSubscriber {
            id,
            instance_id: None,
            topics: topics.iter().map(|n| topic(*n)).collect(),
            previous,
        })
        .collect()
}

fn count(target: &Assignment) -> usize {
    target.values().map(BTreeSet::len).sum()
}

fn check_complete(members: &[ConsumerSubscriber], targets: &[Assignment], partitions: &BTreeMap<TopicId, i32>) {
    assert_eq!(members.len(), targets.len());
    let mut assigned: Vec<(TopicId, i32)> = Vec::new();
    for (member, target) in members.iter().zip(targets) {
        assert!(target.values().all(|partitions| !partitions.is_empty()));
        assert!(target.keys().all(|topic| member.topics.contains(topic)));
        assigned.extend(target.iter().flat_map(|(topic, all)| all.iter().map(|partition| (*topic, *partition))));
    }
    assigned.sort_unstable();
    let subscribed = partitions.iter().filter(|(topic, _)| members.iter().any(|m| m.topics.contains(topic)));
    let subscribed: Vec<(TopicId, i32)> =
        subscribed.flat_map(|(topic, count)| (0..*count).map(|partition| (*topic, partition))).collect();
    assert_eq!(assigned, subscribed, "every partition once");
}

/// Moving any partition to another subscriber would not improve the balance.
fn check_balanced(members: &[ConsumerSubscriber], targets: &[Assignment]) {
    for (index, target) in targets.iter().enumerate() {
        for (other, smaller) in targets.iter().enumerate().filter(|(_, smaller)| count(smaller) + 1 < count(target)) {
            let movable = target.keys().find(|topic| members[other].topics.contains(topic));
            assert_eq!(movable, None, "{index} has {} and {other} {}", count(target), count(smaller));
        }
    }
}

proptest! {
    #[test]
    fn every_partition_has_one_owner_and_the_result_is_stable(
        counts in any_topics(), more in any_topics(), subscriptions in any_subscriptions(), joins in any::<bool>(),
    ) {
        for assignor in ConsumerAssignor::ALL {
            let partitions: BTreeMap<TopicId, i32> = (0u8..).map(topic).zip(counts.iter().copied()).collect();
            let ids: Vec<String> = (0..subscriptions.len()).map(|n| format!("m{n}")).collect();
            let no_targets = vec![none(); ids.len()];
            let new_members = subscribers(&ids, &subscriptions, &no_targets);
            let first = assignor.assign(&new_members, &partitions);
            check_complete(&new_members, &first, &partitions);
            if assignor == ConsumerAssignor::Uniform {
                check_balanced(&new_members, &first);
            }
            let again = subscribers(&ids, &subscriptions, &first);
            prop_assert_eq!(&assignor.assign(&again, &partitions), &first, "nothing has changed");
            // A member joins or leaves, and the partition counts change.
            let partitions: BTreeMap<TopicId, i32> = (0u8..).map(topic).zip(more.iter().copied()).collect();
            let mut ids = ids.clone();
            let mut subscriptions = subscriptions.clone();
            let mut previous = first;
            if joins {
                ids.push("n".into());
                subscriptions.push(subscriptions[0].clone());
                previous.push(none());
            } else {
                ids.pop();
                previous.truncate(ids.len());
            }
            let changed = subscribers(&ids, &subscriptions, &previous);
            let targets = assignor.assign(&changed, &partitions);
            check_complete(&changed, &targets, &partitions);
            if assignor == ConsumerAssignor::Uniform {
                check_balanced(&changed, &targets);
            }
        }
    }

    /// If all members have the same subscription, the remaining ones only lose partitions above their share.
    #[test]
    fn uniform_moves_the_fewest_partitions(partitions in 1..40i32, members in 1..8usize, leaves in any::<bool>()) {
        let counts = BTreeMap::from([(topic(1), partitions)]);
        let ids: Vec<String> = (0..=members).map(|n| format!("m{n}")).collect();
        let subscriptions = vec![BTreeSet::from([1]); ids.len()];
        let (from, to) = if leaves { (members + 1, members) } else { (members, members + 1) };
        let no_targets = vec![none(); from];
        let first = ConsumerAssignor::Uniform.assign(&subscribers(&ids[..from], &subscriptions, &no_targets), &counts);
        let mut previous = first.clone();
        previous.resize(to, none());
        let second = ConsumerAssignor::Uniform.assign(&subscribers(&ids[..to], &subscriptions, &previous), &counts);
        let lost: usize = first.iter().zip(&second).map(|(a, b)| {
            let (a, b): (BTreeSet<i32>, BTreeSet<i32>) =
                (a.values().flatten().copied().collect(), b.values().flatten().copied().collect());
            a.difference(&b).count()
        }).sum();
        // The share of the new member. If a member leaves, the others lose none.
        let expected = if leaves { 0 } else { count(&second[members]) };
        prop_assert_eq!(lost, expected);
    }
}
