use std::collections::BTreeMap;

use milepost_shard::group::Assignment;
use milepost_types::TopicId;

use crate::group::consumer::assignor::ConsumerSubscriber;

/// Static members are first, ordered by instance id. The others follow, ordered by member id (Kafka:
/// `RangeAssignor.sortMemberIds`).
pub(super) fn assign(members: &[ConsumerSubscriber], partition_counts: &BTreeMap<TopicId, i32>) -> Vec<Assignment> {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|index| {
        let member = &members[*index];
        (member.instance_id.is_none(), member.instance_id, member.id)
    });
    let mut targets = vec![Assignment::new(); members.len()];
    for (topic, partition_count) in partition_counts {
        let subscribers = order.iter().copied().filter(|index| members[*index].topics.contains(topic));
        let subscribers: Vec<usize> = subscribers.collect();
        let subscriber_count = subscribers.len() as i32;
        let Some(range_len) = partition_count.checked_div(subscriber_count) else { continue };
        // The first members get one partition more.
        let remainder = partition_count % subscriber_count;
        let mut start = 0;
        for (position, index) in (0..).zip(subscribers) {
            let end = start + range_len + i32::from(position < remainder);
            if start < end {
                targets[index].insert(*topic, (start..end).collect());
            }
            start = end;
        }
    }
    targets
}
