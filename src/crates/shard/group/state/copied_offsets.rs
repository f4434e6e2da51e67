//! Committed offsets that a mirror has copied. They have the commit number 0, so every commit of a client wins.

use std::sync::Arc;

use super::{CommittedOffset, StoredGroup, StoredGroups};
use crate::mirror_entry::CopyOffsets;
use milepost_types::{Partition, TopicId};

impl CommittedOffset {
    /// Whether a mirror may replace it.
    pub fn is_copied(&self) -> bool {
        self.commit_number == 0
    }
}

impl StoredGroups {
    /// Returns false, and changes nothing, after a later round of the mirror.
    pub(crate) fn copy_offsets(&mut self, copy: CopyOffsets) -> bool {
        let latest = self.copy_rounds.entry(copy.mirror).or_default();
        if copy.round < *latest {
            return false;
        }
        *latest = copy.round;
        self.advance_clock(copy.clock_ms);
        for commit in copy.groups {
            let groups = Arc::make_mut(self.slots.entry(commit.slot).or_default());
            let group = Arc::make_mut(groups.by_id.entry(commit.group_id.clone()).or_default());
            for (partition, committed) in commit.offsets {
                if group.share().is_none() && group.offsets.get(&partition).is_none_or(CommittedOffset::is_copied) {
                    group.offsets.insert(partition, CommittedOffset { committed_at_ms: self.clock_ms, ..committed });
                    groups.streams_and_records.write_records(&commit.group_id, [Some(partition)]);
                }
            }
        }
        true
    }

    /// Lets a mirror replace the offsets of a topic that it has adopted.
    pub(crate) fn mark_as_copied(&mut self, topic: TopicId) {
        let partitions = || Partition { topic, index: 0 }..=Partition { topic, index: i32::MAX };
        let has_offsets = |group: &Arc<StoredGroup>| group.offsets.range(partitions()).next().is_some();
        for groups in self.slots.values_mut().filter(|groups| groups.by_id.values().any(has_offsets)) {
            for (_, group) in Arc::make_mut(groups).by_id.iter_mut().filter(|(_, group)| has_offsets(group)) {
                Arc::make_mut(group).offsets.range_mut(partitions()).for_each(|(_, offset)| offset.commit_number = 0);
            }
        }
    }
}
