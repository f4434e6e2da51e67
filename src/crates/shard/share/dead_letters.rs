//! Records that a share group has given up, until they are in its dead letter topic (KIP-1191).

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use milepost_types::{Offset, Slot, arc_map};
use serde::{Deserialize, Serialize};

use crate::memory::{key_bytes, shared_entry_bytes, tree_bytes};
use crate::share::DeliveryRange;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadRange {
    pub records: DeliveryRange,
    /// Otherwise they have reached the delivery limit.
    pub is_rejected: bool,
}

/// By first offset.
pub type DeadRanges = BTreeMap<Offset, DeadRange>;

/// By partition and group. They outlast a reset or deletion of the group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetters(#[serde(with = "arc_map")] OrdMap<(Slot, String), Arc<DeadRanges>>);

impl DeadLetters {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn all(&self) -> impl Iterator<Item = (Slot, &String, &Arc<DeadRanges>)> {
        self.0.iter().map(|((slot, group), ranges)| (*slot, group, ranges))
    }

    pub fn range_count(&self, slot: Slot, group: &str) -> usize {
        self.0.get(&(slot, group.to_owned())).map_or(0, |ranges| ranges.len())
    }

    pub(crate) fn add(&mut self, key: (Slot, String), added: Vec<DeadRange>) {
        if !added.is_empty() {
            let ranges = Arc::make_mut(self.0.entry(key).or_default());
            added.into_iter().for_each(|range| insert(ranges, range));
        }
    }

    /// `written` has the first and last offsets of beginnings of ranges. A repetition has no effect.
    pub(crate) fn remove(&mut self, key: &(Slot, String), written: &[(Offset, Offset)]) {
        let Some(ranges) = self.0.get_mut(key).map(Arc::make_mut) else { return };
        for (first, last) in written {
            if let Some(mut rest) = ranges.remove(first).filter(|range| range.records.last_offset > *last) {
                rest.records.first_offset = *last + 1;
                insert(ranges, rest);
            }
        }
        if ranges.is_empty() {
            self.0.remove(key);
        }
    }

    pub(super) fn remove_slot(&mut self, slot: Slot) {
        let of_slot = self.0.range((slot, String::new())..).take_while(|(key, _)| key.0 == slot);
        for key in Vec::from_iter(of_slot.map(|(key, _)| key.clone())) {
            self.0.remove(&key);
        }
    }

    pub(super) fn memory(&self) -> usize {
        let entry = shared_entry_bytes::<(Slot, String), DeadRanges>();
        self.all()
            .map(|(_, group, ranges)| entry + key_bytes(group) + tree_bytes::<Offset, DeadRange>(ranges.len()))
            .sum()
    }
}

/// After a reset, a group can give up a record that still waits here.
fn insert(ranges: &mut DeadRanges, range: DeadRange) {
    let records = &mut ranges.entry(range.records.first_offset).or_insert(range).records;
    records.last_offset = records.last_offset.max(range.records.last_offset);
}
