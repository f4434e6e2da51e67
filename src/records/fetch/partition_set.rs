use std::collections::HashMap;
use std::collections::hash_map::Entry;

use milepost_types::{LeaderEpoch, Offset};
use milepost_wire::protocol::TopicRef;

/// A partition that a client fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestedPartition {
    /// Index of its topic in [`PartitionSet::topics`].
    pub topic: usize,
    pub index: i32,
    pub offset: Offset,
    pub client_epoch: LeaderEpoch,
    pub bytes_max: usize,
    /// From the last response of the fetch session.
    pub known: Watermarks,
    /// See `session_watch.rs`. A request with this partition resets it.
    pub is_idle: bool,
}

/// The watermarks of a partition that a client knows; -1 for none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Watermarks {
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
}

impl Watermarks {
    pub const UNKNOWN: Watermarks = Watermarks { high_watermark: Offset(-1), log_start_offset: Offset(-1) };
}

/// The partitions of a Fetch request or of a fetch session, each of them once.
#[derive(Debug, Clone, Default)]
pub(super) struct PartitionSet {
    pub topics: Vec<TopicRef>,
    /// In the order of the requests, until one is removed.
    pub partitions: Vec<RequestedPartition>,
    topic_indexes: HashMap<TopicRef, usize>,
    /// Positions in `partitions`.
    positions: HashMap<(usize, i32), usize>,
}

impl PartitionSet {
    /// Adds a partition, or changes it without changing its place. Sets `partition.topic`.
    pub fn put(&mut self, topic: &TopicRef, partition: RequestedPartition) {
        self.put_all(topic, [partition]);
    }

    /// As [`PartitionSet::put`] for each partition. The name of the topic can be long, and is hashed only once.
    pub fn put_all(&mut self, topic: &TopicRef, partitions: impl IntoIterator<Item = RequestedPartition>) {
        let mut topic_index = None;
        for partition in partitions {
            let topic = *topic_index.get_or_insert_with(|| self.add_topic(topic));
            self.insert(RequestedPartition { topic, ..partition });
        }
    }

    fn add_topic(&mut self, topic: &TopicRef) -> usize {
        *self.topic_indexes.entry(topic.clone()).or_insert_with(|| {
            self.topics.push(topic.clone());
            self.topics.len() - 1
        })
    }

    fn insert(&mut self, partition: RequestedPartition) {
        match self.positions.entry((partition.topic, partition.index)) {
            Entry::Vacant(entry) => {
                entry.insert(self.partitions.len());
                self.partitions.push(partition);
            }
            Entry::Occupied(entry) => {
                let existing = &mut self.partitions[*entry.get()];
                *existing = RequestedPartition { known: existing.known, ..partition };
            }
        }
    }

    /// Adds and changes all partitions of another set.
    pub fn merge(&mut self, other: &PartitionSet) {
        other.partitions.iter().for_each(|partition| self.put(&other.topics[partition.topic], *partition));
    }

    pub fn position(&self, topic: &TopicRef, index: i32) -> Option<usize> {
        self.positions.get(&(*self.topic_indexes.get(topic)?, index)).copied()
    }

    pub fn remove(&mut self, topic: &TopicRef, index: i32) {
        let Some(topic) = self.topic_indexes.get(topic) else { return };
        let Some(position) = self.positions.remove(&(*topic, index)) else { return };
        self.partitions.swap_remove(position);
        if let Some(moved) = self.partitions.get(position) {
            self.positions.insert((moved.topic, moved.index), position);
        }
        // Topics without partitions are removed only when there are many.
        if self.topics.len() > 2 * self.partitions.len() + 8 {
            let all = std::mem::take(self);
            self.merge(&all);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use milepost_types::TopicId;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn topic(id: u128) -> TopicRef {
        TopicRef::Id(TopicId::from_bytes(id.to_be_bytes()))
    }

    fn partition(index: i32, offset: i64) -> RequestedPartition {
        RequestedPartition {
            topic: usize::MAX,
            index,
            offset: Offset(offset),
            client_epoch: LeaderEpoch(-1),
            bytes_max: 1,
            known: Watermarks::UNKNOWN,
            is_idle: false,
        }
    }

    #[test]
    fn a_changed_partition_keeps_its_place_and_its_known_watermarks() {
        let mut set = PartitionSet::default();
        let topic = topic(1);
        set.put(&topic, partition(0, 5));
        set.put(&topic, partition(1, 5));
        let known = Watermarks { high_watermark: Offset(9), log_start_offset: Offset(2) };
        set.partitions[0].known = known;
        set.put(&topic, partition(0, 6));
        assert_eq!(set.partitions[0], RequestedPartition { topic: 0, known, ..partition(0, 6) });
        assert_eq!(set.partitions.len(), 2);
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(changes in vec((0u128..30, 0..4i32, prop::option::of(0..9i64)), 0..200)) {
            let (mut set, mut expected) = (PartitionSet::default(), BTreeMap::new());
            for (number, index, offset) in changes {
                let id = topic(number);
                match offset {
                    Some(offset) => {
                        set.put(&id, partition(index, offset));
                        expected.insert((number, index), offset);
                    }
                    None => {
                        set.remove(&id, index);
                        expected.remove(&(number, index));
                    }
                }
                let found = set.partitions.iter().map(|p| ((set.topics[p.topic].clone(), p.index), p.offset.0));
                let found: HashMap<_, _> = found.collect();
                prop_assert_eq!(found.len(), set.partitions.len());
                let expected = expected.iter().map(|((number, index), offset)| ((topic(*number), *index), *offset));
                prop_assert_eq!(found, expected.collect::<HashMap<_, _>>());
                prop_assert!(set.topics.len() <= 2 * set.partitions.len() + 8);
            }
        }
    }
}
