use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use milepost_shard::group::Assignment;
use milepost_types::TopicId;

use crate::group::consumer::assignor::ConsumerSubscriber;

pub(super) fn assign(members: &[ConsumerSubscriber], partition_counts: &BTreeMap<TopicId, i32>) -> Vec<Assignment> {
    let Some(first) = members.first() else { return Vec::new() };
    let (mut targets, unassigned) = keep_previous(members, partition_counts);
    if members.iter().all(|member| member.topics == first.topics) {
        fill_to_quotas(&mut targets, unassigned);
    } else {
        fill_by_subscription(members, &mut targets, unassigned);
    }
    targets.into_iter().map(|target| target.by_topic).collect()
}

/// A topic and a partition index.
type TopicPartition = (TopicId, i32);

/// The target of one member while it is computed.
#[derive(Default)]
struct MemberTarget {
    by_topic: BTreeMap<TopicId, BTreeSet<i32>>,
    partition_count: usize,
}

impl MemberTarget {
    fn add(&mut self, (topic, partition): TopicPartition) {
        self.by_topic.entry(topic).or_default().insert(partition);
        self.partition_count += 1;
    }

    /// Removes the last partition, of the given topic if there is one.
    fn remove_last(&mut self, topic: Option<TopicId>) -> Option<TopicPartition> {
        let topic = topic.or_else(|| self.by_topic.keys().next_back().copied())?;
        let partitions = self.by_topic.get_mut(&topic)?;
        let partition = partitions.pop_last()?;
        if partitions.is_empty() {
            self.by_topic.remove(&topic);
        }
        self.partition_count -= 1;
        Some((topic, partition))
    }
}

/// Returns a target for each member with its previous partitions, as far as they exist and the member is still
/// subscribed to their topics. Also returns the unassigned partitions.
fn keep_previous(
    members: &[ConsumerSubscriber],
    partition_counts: &BTreeMap<TopicId, i32>,
) -> (Vec<MemberTarget>, Vec<TopicPartition>) {
    let mut assigned: BTreeSet<TopicPartition> = BTreeSet::new();
    let mut targets = Vec::with_capacity(members.len());
    for member in members {
        let mut target = MemberTarget::default();
        for (topic, previous) in member.previous.iter().filter(|(topic, _)| member.topics.contains(topic)) {
            let partition_count = partition_counts.get(topic).copied().unwrap_or(0);
            for partition in previous.range(..partition_count) {
                if assigned.insert((*topic, *partition)) {
                    target.add((*topic, *partition));
                }
            }
        }
        targets.push(target);
    }
    let subscribed: BTreeSet<TopicId> = members.iter().flat_map(|member| member.topics.iter().copied()).collect();
    let all = partition_counts.iter().filter(|(topic, _)| subscribed.contains(topic));
    let all = all.flat_map(|(topic, count)| (0..*count).map(|partition| (*topic, partition)));
    let unassigned = all.filter(|partition| !assigned.contains(partition)).collect();
    (targets, unassigned)
}

/// For members with the same subscriptions: the partition counts of members differ by at most one. Members that already
/// have the most partitions get the larger quotas.
fn fill_to_quotas(targets: &mut [MemberTarget], mut unassigned: Vec<TopicPartition>) {
    let total = unassigned.len() + targets.iter().map(|target| target.partition_count).sum::<usize>();
    let quota = total / targets.len();
    let larger_quotas = total % targets.len();
    let mut order: Vec<usize> = (0..targets.len()).collect();
    order.sort_by_key(|index| Reverse(targets[*index].partition_count));
    let mut quotas = vec![quota; targets.len()];
    order.into_iter().take(larger_quotas).for_each(|index| quotas[index] += 1);
    for (target, quota) in targets.iter_mut().zip(&quotas) {
        while target.partition_count > *quota {
            unassigned.extend(target.remove_last(None));
        }
    }
    unassigned.sort_unstable();
    let mut unassigned = unassigned.into_iter();
    for (target, quota) in targets.iter_mut().zip(quotas) {
        let missing = quota - target.partition_count;
        unassigned.by_ref().take(missing).for_each(|partition| target.add(partition));
    }
}

/// For members with different subscriptions: assigns each partition to the subscriber with the fewest partitions,
/// starting with the topics that have the fewest subscribers. Then moves partitions from one subscriber to another as
/// long as their partition counts differ by two or more. Each move reduces the sum of the squared counts, so this
/// terminates.
fn fill_by_subscription(
    members: &[ConsumerSubscriber],
    targets: &mut [MemberTarget],
    mut unassigned: Vec<TopicPartition>,
) {
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        member.topics.iter().for_each(|topic| subscribers.entry(*topic).or_default().push(index));
    }
    unassigned.sort_by_key(|(topic, partition)| (subscribers[topic].len(), *topic, *partition));
    for partition in unassigned {
        let smallest = subscribers[&partition.0].iter().copied().min_by_key(|index| targets[*index].partition_count);
        if let Some(index) = smallest {
            targets[index].add(partition);
        }
    }
    while move_partitions(&subscribers, targets) {}
}

/// Balances each topic once. Returns false if nothing has moved.
fn move_partitions(subscribers: &BTreeMap<TopicId, Vec<usize>>, targets: &mut [MemberTarget]) -> bool {
    let mut has_moved = false;
    for (topic, subscribers) in subscribers {
        loop {
            let owners = subscribers.iter().copied().filter(|index| targets[*index].by_topic.contains_key(topic));
            let largest = owners.max_by_key(|index| targets[*index].partition_count);
            let smallest = subscribers.iter().copied().min_by_key(|index| targets[*index].partition_count);
            let (Some(largest), Some(smallest)) = (largest, smallest) else { break };
            if targets[largest].partition_count < targets[smallest].partition_count + 2 {
                break;
            }
            let Some(partition) = targets[largest].remove_last(Some(*topic)) else { break };
            targets[smallest].add(partition);
            has_moved = true;
        }
    }
    has_moved
}
