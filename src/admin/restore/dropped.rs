//! What a restore to an earlier time gives up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use milepost_cluster::metadata::{RootState, is_internal};
use milepost_types::TopicId;

const NAMED_TOPICS_MAX: usize = 20;

/// The sum of the end offsets of each topic, with its tail.
pub(super) type TopicLengths = BTreeMap<TopicId, i64>;

/// Warnings, the largest loss first. Offsets also count markers, gaps and expired records, so the numbers are upper bounds.
pub(super) fn describe_dropped(newest: &RootState, now: &TopicLengths, restored: &TopicLengths) -> Vec<String> {
    let topics = newest.topics().filter(|topic| !topic.deleting && !is_internal(&topic.name));
    let mut dropped = Vec::from_iter(topics.filter_map(|topic| {
        let length = now.get(&topic.id).copied().unwrap_or(0);
        match restored.get(&topic.id).map(|kept| length - kept) {
            None => Some((length, format!("--to drops the topic {}, with up to {length} records", topic.name))),
            Some(..=0) => None,
            Some(later) => Some((later, format!("--to drops up to {later} records of {}", topic.name))),
        }
    }));
    dropped.sort_by_key(|(records, _)| Reverse(*records));
    let others = dropped.split_off(dropped.len().min(NAMED_TOPICS_MAX));
    let records: i64 = others.iter().map(|(records, _)| records).sum();
    let rest =
        (!others.is_empty()).then(|| format!("--to drops up to {records} records of {} more topics", others.len()));
    dropped.into_iter().map(|(_, text)| text).chain(rest).collect()
}
