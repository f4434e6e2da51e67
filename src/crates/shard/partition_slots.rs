use std::sync::Arc;

use imbl::HashMap;

use milepost_types::{Partition, Slot, TopicId};

/// The slots of a shard's partitions, by topic. So changes to a topic do not depend on the number of other topics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PartitionSlots {
    /// By partition index, in order.
    by_topic: HashMap<TopicId, Arc<Vec<(i32, Slot)>>>,
}

impl PartitionSlots {
    pub fn get(&self, partition: &Partition) -> Option<Slot> {
        let slots = self.by_topic.get(&partition.topic)?;
        let at = slots.binary_search_by_key(&partition.index, |(index, _)| *index).ok()?;
        Some(slots[at].1)
    }

    pub fn of_topic(&self, topic: TopicId) -> Vec<Slot> {
        self.by_topic.get(&topic).into_iter().flat_map(|slots| slots.iter().map(|(_, slot)| *slot)).collect()
    }

    pub fn insert(&mut self, partition: Partition, slot: Slot) {
        let slots = Arc::make_mut(self.by_topic.entry(partition.topic).or_default());
        match slots.binary_search_by_key(&partition.index, |(index, _)| *index) {
            Ok(at) => slots[at].1 = slot,
            Err(at) => slots.insert(at, (partition.index, slot)),
        }
    }

    pub fn remove_topic(&mut self, topic: TopicId) {
        self.by_topic.remove(&topic);
    }
}

impl FromIterator<(Partition, Slot)> for PartitionSlots {
    fn from_iter<T: IntoIterator<Item = (Partition, Slot)>>(partitions: T) -> Self {
        let mut slots = PartitionSlots::default();
        partitions.into_iter().for_each(|(partition, slot)| slots.insert(partition, slot));
        slots
    }
}
