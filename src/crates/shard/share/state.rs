use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::commit_result::Rejection;
use crate::memory::{allocation_bytes, first_node_bytes, key_bytes, shared_entry_bytes};
use crate::share::DeadLetters;
use crate::share::{SharePartitionChange, SharePartitionUpdate};
use milepost_types::{Offset, Slot, arc_map};

/// The delivery state of all share groups in the partitions of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharePartitionStates {
    #[serde(with = "arc_map")]
    slots: OrdMap<Slot, Arc<SlotStates>>,
    /// Not in snapshots below the third level.
    #[serde(default, skip_serializing_if = "DeadLetters::is_empty")]
    pub(crate) dead_letters: DeadLetters,
}

/// The delivery state of the share groups in one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
struct SlotStates {
    #[serde(with = "arc_map")]
    by_group: OrdMap<String, Arc<SharePartitionState>>,
}

/// The memory of a group in one partition, without ranges. The leader has a second copy.
pub fn share_partition_bytes(group_id: &str) -> usize {
    2 * (key_bytes(group_id) + shared_entry_bytes::<String, SharePartitionState>())
}

/// The delivery state of one share group in one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharePartitionState {
    /// Kafka's state epoch: the number of initializations.
    pub state_epoch: u64,
    /// Kafka's share-partition start offset: all records below it are in a terminal state.
    pub start_offset: Offset,
    /// Ranges after the start offset, in order. Records between two ranges were not delivered yet.
    pub ranges: Vec<DeliveryRange>,
}

/// Adjacent records with the same delivery state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRange {
    pub first_offset: Offset,
    pub last_offset: Offset,
    pub delivery_count: u16,
    /// Acknowledged, rejected or archived: the records are not delivered again.
    pub is_terminal: bool,
}

impl SharePartitionStates {
    pub fn dead_letters(&self) -> &DeadLetters {
        &self.dead_letters
    }

    pub fn get(&self, slot: Slot, group_id: &str) -> Option<&SharePartitionState> {
        self.slots.get(&slot)?.by_group.get(group_id).map(Arc::as_ref)
    }

    pub fn all(&self) -> impl Iterator<Item = (Slot, &SharePartitionState)> {
        self.slots.iter().flat_map(|(slot, groups)| groups.by_group.values().map(|state| (*slot, &**state)))
    }

    /// The partitions for which the group has a delivery state.
    pub fn of_group<'a>(&'a self, group_id: &'a str) -> impl Iterator<Item = (Slot, &'a SharePartitionState)> {
        self.slots.iter().filter_map(move |(slot, groups)| Some((*slot, &**groups.by_group.get(group_id)?)))
    }

    pub(crate) fn memory(&self) -> usize {
        let states = self.slots.values().flat_map(|groups| &groups.by_group).map(|(id, state)| {
            share_partition_bytes(id) + allocation_bytes(state.ranges.capacity() * size_of::<DeliveryRange>())
        });
        self.slots.len() * first_node_bytes::<String>() + states.sum::<usize>() + self.dead_letters.memory()
    }

    /// The groups that have a delivery state for any of these partitions.
    pub(crate) fn groups_in_slots(&self, slots: impl Iterator<Item = Slot>) -> BTreeSet<String> {
        slots.filter_map(|slot| self.slots.get(&slot)).flat_map(|groups| groups.by_group.keys().cloned()).collect()
    }

    /// Initializes a partition that was added to a topic of these groups. They read it from offset 0 and ignore their
    /// `share.auto.offset.reset`, as in Kafka (`GroupMetadataManager`). Existing state stays.
    pub(crate) fn initialize_at_zero(&mut self, slot: Slot, groups: &[String]) {
        for group_id in groups {
            let states = &mut Arc::make_mut(self.slots.entry(slot).or_default()).by_group;
            states
                .entry(group_id.clone())
                .or_insert(Arc::new(SharePartitionState { state_epoch: 1, ..Default::default() }));
        }
    }

    /// # Errors
    /// The update is for an older state epoch.
    pub(crate) fn apply(&mut self, update: SharePartitionUpdate, log_start: Offset) -> Result<(), Rejection> {
        let SharePartitionUpdate { slot, group_id, change } = update;
        let current_epoch = self.get(slot, &group_id).map(|state| state.state_epoch);
        let is_epoch_valid = match &change {
            SharePartitionChange::Initialize { state_epoch, .. } => {
                state_epoch.checked_sub(1) == Some(current_epoch.unwrap_or(0))
            }
            SharePartitionChange::Update { state_epoch, .. } => current_epoch == Some(*state_epoch),
            SharePartitionChange::Delete => true,
        };
        if !is_epoch_valid {
            return Err(Rejection::StaleCoordinatorEpoch);
        }
        let groups = &mut Arc::make_mut(self.slots.entry(slot).or_default()).by_group;
        match change {
            SharePartitionChange::Initialize { state_epoch, start_offset } => {
                let start_offset = start_offset.max(log_start);
                groups
                    .insert(group_id, Arc::new(SharePartitionState { state_epoch, start_offset, ranges: Vec::new() }));
            }
            SharePartitionChange::Update { start_offset, ranges, .. } => {
                if let Some(state) = groups.get_mut(&group_id).map(Arc::make_mut) {
                    ranges.into_iter().for_each(|range| state.replace(range));
                    state.advance_start(start_offset.max(log_start));
                }
            }
            SharePartitionChange::Delete => {
                groups.remove(&group_id);
            }
        }
        if groups.is_empty() {
            self.slots.remove(&slot);
        }
        Ok(())
    }

    pub(crate) fn advance_log_start(&mut self, slot: Slot, log_start: Offset) {
        if let Some(groups) = self.slots.get_mut(&slot) {
            Arc::make_mut(groups)
                .by_group
                .iter_mut()
                .for_each(|(_, state)| Arc::make_mut(state).advance_start(log_start));
        }
    }

    pub(crate) fn remove_slot(&mut self, slot: Slot) {
        self.dead_letters.remove_slot(slot);
        self.slots.remove(&slot);
    }
}

impl SharePartitionState {
    /// Finished records after the start offset are no lag (KIP-1226).
    pub fn lag(&self, high_watermark: Offset) -> i64 {
        let finished = self.ranges.iter().filter(|range| range.is_terminal);
        let finished: i64 = finished.map(|range| range.last_offset - range.first_offset + 1).sum();
        high_watermark.0.saturating_sub(self.start_offset.0) - finished
    }

    /// Replaces the delivery state of the records in `range`.
    fn replace(&mut self, range: DeliveryRange) {
        let from = self.ranges.partition_point(|existing| existing.last_offset < range.first_offset);
        let to = self.ranges.partition_point(|existing| existing.first_offset <= range.last_offset);
        let mut replacement = Vec::with_capacity(3);
        if let Some(cut) = self.ranges[from..to].first().filter(|first| first.first_offset < range.first_offset) {
            replacement.push(DeliveryRange { last_offset: range.first_offset - 1, ..*cut });
        }
        replacement.push(range);
        if let Some(cut) = self.ranges[from..to].last().filter(|last| last.last_offset > range.last_offset) {
            replacement.push(DeliveryRange { first_offset: range.last_offset + 1, ..*cut });
        }
        let replaced_end = from + replacement.len();
        self.ranges.splice(from..to, replacement);
        self.merge_adjacent(from.saturating_sub(1), replaced_end);
    }

    /// Merges adjacent ranges with equal state among those at the positions `from..=to`.
    fn merge_adjacent(&mut self, from: usize, to: usize) {
        let mut position = from;
        let mut remaining = to.min(self.ranges.len().saturating_sub(1)).saturating_sub(from);
        while remaining > 0 {
            let current = self.ranges[position];
            let next = self.ranges[position + 1];
            let is_equal = current.is_terminal == next.is_terminal && current.delivery_count == next.delivery_count;
            if is_equal && current.last_offset + 1 == next.first_offset {
                self.ranges[position].last_offset = next.last_offset;
                self.ranges.remove(position + 1);
            } else {
                position += 1;
            }
            remaining -= 1;
        }
    }

    /// Advances the start offset to `start_offset`, and further past terminal records. It never decreases.
    fn advance_start(&mut self, start_offset: Offset) {
        self.start_offset = self.start_offset.max(start_offset);
        let mut passed = 0;
        for range in &mut self.ranges {
            if range.is_terminal && range.first_offset <= self.start_offset {
                self.start_offset = self.start_offset.max(range.last_offset + 1);
            }
            if range.last_offset >= self.start_offset {
                range.first_offset = range.first_offset.max(self.start_offset);
                break;
            }
            passed += 1;
        }
        self.ranges.drain(..passed);
    }
}
