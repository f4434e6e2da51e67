//! The Streams groups of a partition of `__consumer_offsets`, and the offsets of its records. Snapshots have both as one
//! nested field, from format level 3 on.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use milepost_types::{Partition, Slot, Timestamp, TopicId, arc_map};
use serde::{Deserialize, Serialize};

use super::{GroupKind, SlotGroups, StoredGroups};
use crate::group::records::{GroupLog, RecordOffsets};
use crate::group::streams::{StoredStreamsGroup, StreamsChange};
use crate::memory::{HeapBytes, ShardMemory, key_bytes};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamsAndRecords {
    #[serde(with = "arc_map")]
    streams: OrdMap<String, Arc<StoredStreamsGroup>>,
    records: Option<RecordOffsets>,
}

impl StreamsAndRecords {
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.records.is_none()
    }

    pub fn has_members(&self, id: &str) -> bool {
        self.streams.get(id).is_some_and(|group| !group.members.is_empty())
    }

    pub fn add_memory(&self, memory: &mut ShardMemory) {
        memory.groups += self.records.as_ref().map_or(0, RecordOffsets::tombstone_memory);
        for (id, group) in &self.streams {
            let kind = if group.members.is_empty() { &mut memory.groups } else { &mut memory.members };
            // The coordinator has a second copy.
            *kind += 2 * (key_bytes(id) + group.heap_bytes());
        }
    }

    /// Call for each committed offset, and with `None` for the members of a classic group.
    pub fn write_records(&mut self, id: &str, keys: impl IntoIterator<Item = Option<Partition>>) {
        if let Some(records) = &mut self.records {
            records.write(id, keys);
        }
    }
}

impl SlotGroups {
    /// Call when a group may have lost offsets, its kind or its existence.
    pub(super) fn drop_outdated(&mut self, id: &str, clock_ms: u64) {
        let group = self.by_id.get(id).map(Arc::as_ref);
        if group.is_none_or(|group| group.kind != GroupKind::Simple) {
            self.streams_and_records.streams.remove(id);
        }
        if let Some(records) = &mut self.streams_and_records.records {
            records.remove_missing(id, group, clock_ms);
        }
    }
}

impl StoredGroups {
    pub fn streams_group(&self, slot: Slot, id: &str) -> Option<&Arc<StoredStreamsGroup>> {
        self.slots.get(&slot)?.streams_and_records.streams.get(id)
    }

    pub fn streams_groups(&self) -> impl Iterator<Item = (Slot, &String, &Arc<StoredStreamsGroup>)> {
        self.slots
            .iter()
            .flat_map(|(slot, of)| of.streams_and_records.streams.iter().map(|(id, group)| (*slot, id, group)))
    }

    /// Unlike [`StoredGroup::has_members`](super::StoredGroup::has_members), also for Streams groups.
    pub fn has_members(&self, slot: Slot, id: &str) -> bool {
        self.get(slot, id)
            .is_some_and(|group| group.has_members() || self.slots[&slot].streams_and_records.has_members(id))
    }

    /// `None` before the first [`ShardEntry::NameTopics`](crate::ShardEntry::NameTopics) of the slot.
    pub fn log(&self, slot: Slot) -> Option<GroupLog<'_>> {
        let groups = self.slots.get(&slot)?;
        Some(GroupLog { offsets: groups.streams_and_records.records.as_ref()?, groups: &groups.by_id })
    }

    /// Whether a Streams group may take this id, with its offsets.
    pub fn is_open_to_streams(&self, slot: Slot, id: &str) -> bool {
        self.get(slot, id).is_none_or(|of| !of.has_members() && of.consumer().is_none() && of.share().is_none())
    }

    /// Returns false, and changes nothing, if the change was computed from another state.
    pub(crate) fn change_streams_group(&mut self, slot: Slot, id: String, change: StreamsChange) -> bool {
        let revision = self.streams_group(slot, &id).map_or(0, |group| group.revision());
        if change.follows != revision || !self.is_open_to_streams(slot, &id) {
            return false;
        }
        let groups = Arc::make_mut(self.slots.entry(slot).or_default());
        if revision == 0 {
            groups.group_mut(id.clone()).kind = GroupKind::Simple;
            groups.drop_outdated(&id, self.clock_ms);
        }
        Arc::make_mut(groups.streams_and_records.streams.entry(id).or_default()).apply(change);
        true
    }

    pub(crate) fn name_topics(&mut self, slot: Slot, names: &BTreeMap<TopicId, String>) {
        let SlotGroups { by_id, streams_and_records, .. } = Arc::make_mut(self.slots.entry(slot).or_default());
        streams_and_records.records.get_or_insert_with(|| RecordOffsets::of(by_id)).set_names(
            names,
            by_id,
            self.clock_ms,
        );
    }

    /// Whether [`ShardEntry::LimitTombstones`](crate::ShardEntry::LimitTombstones) would have an effect.
    pub fn has_unlimited_tombstones(&self) -> bool {
        let mut all = self.slots.values().filter_map(|groups| groups.streams_and_records.records.as_ref());
        all.any(|records| records.has_unlimited_tombstones(self.clock_ms))
    }

    pub(crate) fn limit_tombstones(&mut self) {
        for groups in self.slots.values_mut() {
            if groups
                .streams_and_records
                .records
                .as_ref()
                .is_some_and(|records| records.has_unlimited_tombstones(self.clock_ms))
            {
                Arc::make_mut(groups)
                    .streams_and_records
                    .records
                    .iter_mut()
                    .for_each(|of| of.limit_tombstones(self.clock_ms));
            }
        }
    }

    pub(super) fn remove_records(&mut self, topic: TopicId) {
        for groups in self.slots.values_mut() {
            if groups.streams_and_records.records.as_ref().is_some_and(|records| records.has_topic(topic)) {
                Arc::make_mut(groups)
                    .streams_and_records
                    .records
                    .iter_mut()
                    .for_each(|of| of.remove_topic(topic, self.clock_ms));
            }
        }
    }

    /// Follows [`StoredGroups::remove_members`].
    pub(crate) fn restore_streams_and_records(&mut self, time: Timestamp) {
        for SlotGroups { by_id, streams_and_records, .. } in self.slots.values_mut().map(Arc::make_mut) {
            for (id, group) in streams_and_records.streams.iter_mut().filter(|(_, group)| !group.members.is_empty()) {
                Arc::make_mut(group).members.clear();
                let offsets = by_id.get_mut(id).into_iter().flat_map(|of| Arc::make_mut(of).offsets.values_mut());
                offsets.for_each(|committed| committed.committed_at_ms = self.clock_ms);
            }
            streams_and_records.records.iter_mut().for_each(|records| records.restore(by_id, time));
        }
    }
}
