//! The open and the aborted transactions of a partition (Kafka: `TransactionIndex`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::memory::tree_bytes;
use milepost_types::Offset;

/// An aborted transaction: readers with `read_committed` skip its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedTxn {
    pub producer_id: i64,
    pub first_offset: Offset,
    /// Offset of the abort marker.
    pub last_offset: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct IndexEntry {
    aborted: AbortedTxn,
    /// The last stable offset after the abort. Transactions that ended later began at or after it.
    last_stable_offset: Offset,
}

/// The transactions that have records in a partition, without the aborted ones that ended in its extents: the index of
/// each extent contains those with records in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionIndex {
    /// Producer ids by first offset.
    open: BTreeMap<Offset, i64>,
    /// Ordered by the offsets of their markers.
    aborted: Vec<IndexEntry>,
}

impl TransactionIndex {
    pub fn open(&self) -> impl Iterator<Item = (Offset, i64)> {
        self.open.iter().map(|(first_offset, producer_id)| (*first_offset, *producer_id))
    }

    pub fn first_open(&self) -> Option<Offset> {
        self.open.keys().next().copied()
    }

    pub(super) fn begin(&mut self, first_offset: Offset, producer_id: i64) {
        self.open.insert(first_offset, producer_id);
    }

    pub(super) fn end(&mut self, first_offset: Offset, marker_offset: Offset, commit: bool) {
        let Some(producer_id) = self.open.remove(&first_offset) else { return };
        if !commit {
            let last_stable_offset = self.first_open().unwrap_or(marker_offset + 1);
            let aborted = AbortedTxn { producer_id, first_offset, last_offset: marker_offset };
            self.aborted.push(IndexEntry { aborted, last_stable_offset });
        }
    }

    pub(super) fn memory(&self) -> usize {
        tree_bytes::<Offset, i64>(self.open.len()) + self.aborted.capacity() * size_of::<IndexEntry>()
    }

    pub(super) fn has_aborted(&self) -> bool {
        !self.aborted.is_empty()
    }

    /// Removes aborted transactions that ended before `start`.
    pub(super) fn drop_below(&mut self, start: Offset) {
        let removed = self.aborted.partition_point(|entry| entry.aborted.last_offset < start);
        self.aborted.drain(..removed);
    }

    pub(super) fn aborted_are_ordered(&self) -> bool {
        let aborted = self.aborted.iter().map(|entry| entry.aborted);
        aborted.is_sorted_by(|a, b| a.last_offset < b.last_offset && a.first_offset <= a.last_offset)
    }

    /// The aborted transactions with records in `from..end`, sorted by their first offsets.
    pub fn aborted_between(&self, from: Offset, end: Offset) -> Vec<AbortedTxn> {
        let first = self.aborted.partition_point(|entry| entry.aborted.last_offset < from);
        let mut found = Vec::new();
        for IndexEntry { aborted, last_stable_offset } in &self.aborted[first..] {
            if aborted.first_offset < end {
                found.push(*aborted);
            }
            if *last_stable_offset >= end {
                break;
            }
        }
        found.sort_by_key(|aborted| aborted.first_offset);
        found
    }
}
