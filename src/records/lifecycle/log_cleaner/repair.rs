//! Removes aborted batches that the index of their extent does not list.
//!
//! When a pass of release 0.1.0 ended inside an extent, it kept the later batches, but not their aborted transactions.
//! Their markers are still there, at or after the first dirty offset: a pass that reached such a marker failed.
//!
//! The transactions are not added to the index again. Their first offsets may be lost, and a consumer must not receive
//! two different ones for one transaction.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use milepost_types::Offset;

use super::transactions::{MarkerType, marker_type};
use super::{AbortedTransaction, CleaningError, StoredRange};

/// The first offset of a transaction that no list has.
const UNKNOWN: Offset = Offset(-1);

/// Reads a log backwards, so that the marker of a transaction comes before its batches.
#[derive(Debug)]
pub(crate) struct AbortRepair {
    first_dirty: Offset,
    /// The offset after the newest range.
    end: Offset,
    /// By producer id, the first offset of the aborted transaction at the current position.
    aborted: HashMap<i64, Offset>,
}

impl AbortRepair {
    pub fn new(first_dirty: Offset, end: Offset) -> AbortRepair {
        AbortRepair { first_dirty, end, aborted: HashMap::new() }
    }

    /// Whether the range that ends before `next_offset` can have such batches. If not, no earlier one can.
    pub fn needs(&self, next_offset: Offset) -> bool {
        next_offset == self.end
            || next_offset > self.first_dirty
            || self.aborted.values().any(|first| *first < next_offset)
    }

    /// Returns the remaining batches of the next older range, if it has aborted ones that `in_index` does not cover.
    ///
    /// # Errors
    /// The range is damaged. Give up, because a marker may be missing.
    pub fn repair(
        &mut self,
        range: &StoredRange<'_>,
        in_index: &[AbortedTransaction],
    ) -> Result<Option<Bytes>, CleaningError> {
        let (known, in_index) = (by_marker(range.aborted), by_marker(in_index));
        if range.next_offset == self.end {
            let ending_later = range.aborted.iter().filter(|txn| txn.marker_offset >= self.end);
            self.aborted.extend(ending_later.map(|txn| (txn.producer_id, txn.first_offset)));
        }
        let batches = range.batches().collect::<Result<Vec<_>, _>>()?;
        let mut remaining = Vec::new();
        let mut is_changed = false;
        for batch in batches.iter().rev() {
            let (attributes, producer, offset) =
                (batch.header().attributes, batch.header().producer.id, batch.last_offset());
            if batch.header().is_lost_range() {
                // Earlier batches may belong to transactions whose commit markers are lost.
                self.aborted.retain(|_, first| *first != UNKNOWN);
            } else if attributes.is_control() {
                if matches!(marker_type(batch)?, MarkerType::Abort) && offset >= self.first_dirty {
                    self.aborted.insert(producer, known.get(&(producer, offset)).copied().unwrap_or(UNKNOWN));
                } else {
                    self.aborted.remove(&producer);
                }
            } else if attributes.is_transactional() && self.aborted.get(&producer).is_some_and(|first| *first <= offset)
            {
                let next_listed = in_index.range((producer, offset)..=(producer, Offset::MAX)).next();
                if next_listed.is_none_or(|(_, first)| *first > offset) {
                    is_changed = true;
                    // The last batch of a range stays as a header.
                    if remaining.is_empty() {
                        remaining.push(batch.without_records());
                    }
                    continue;
                }
            }
            remaining.push(batch.bytes().clone());
        }
        self.aborted.retain(|_, first| *first < range.first_offset);
        remaining.reverse();
        Ok(is_changed.then(|| remaining.concat().into()))
    }
}

/// First offsets by producer id and marker offset.
fn by_marker(transactions: &[AbortedTransaction]) -> BTreeMap<(i64, Offset), Offset> {
    transactions.iter().map(|txn| ((txn.producer_id, txn.marker_offset), txn.first_offset)).collect()
}

#[cfg(test)]
mod tests {
    use milepost_wire::batch::StoredBatch;
    use rand::RngExt;

    use super::super::random_log_test::{RandomLog, batches};
    use super::*;

    #[test]
    fn exactly_the_aborted_batches_of_ranges_without_a_list_are_removed() {
        let mut repaired_ranges = 0;
        for seed in 0..100 {
            let mut log = RandomLog::new(seed);
            (0..6).for_each(|_| drop(log.append_range()));
            // The markers in the last range are only known from the state of the shard.
            let end = log.ranges[4].1;
            let first_dirty = Offset(log.random.random_range(0..end.0));
            let mut repair = AbortRepair::new(first_dirty, end);
            for at in (0..5).rev() {
                let (bytes, next_offset) = log.ranges[at].clone();
                let first_offset = batches(&bytes)[0].header().base_offset;
                let has_list = log.random.random_bool(0.5);
                let (in_index, lost): (Vec<_>, Vec<_>) = log
                    .aborted_between(first_offset, next_offset)
                    .into_iter()
                    .partition(|txn| has_list || txn.marker_offset < first_dirty);
                let in_state = lost.iter().filter(|txn| txn.marker_offset >= end);
                let aborted: Vec<_> = in_index.iter().chain(in_state).copied().collect();
                let range = StoredRange { bytes: &bytes, first_offset, next_offset, aborted: &aborted };
                let repaired = repair.needs(next_offset).then(|| repair.repair(&range, &in_index).unwrap()).flatten();
                repaired_ranges += usize::from(repaired.is_some());

                let stays = |batch: &StoredBatch| {
                    let mut of_producer = lost.iter().filter(|txn| txn.producer_id == batch.header().producer.id);
                    !of_producer.any(|txn| (txn.first_offset..txn.marker_offset).contains(&batch.last_offset()))
                };
                let expected: Vec<_> = batches(&bytes).into_iter().filter(stays).collect();
                let after = batches(&repaired.unwrap_or(bytes));
                assert_eq!(after.last().unwrap().last_offset() + 1, next_offset);
                let with_records = after.iter().filter(|batch| batch.header().count > 0);
                assert!(
                    with_records.map(StoredBatch::bytes).eq(expected.iter().map(StoredBatch::bytes)),
                    "seed {seed}"
                );
            }
        }
        assert!(repaired_ranges > 50, "{repaired_ranges}");
    }

    #[test]
    fn a_damaged_range_is_not_rewritten() {
        let mut log = RandomLog::new(1);
        let mut bytes = log.append_range().concat();
        *bytes.last_mut().unwrap() ^= 1;
        let next_offset = log.ranges[0].1;
        let range = StoredRange { bytes: &bytes.into(), first_offset: Offset(0), next_offset, aborted: &[] };
        assert!(AbortRepair::new(Offset(0), next_offset).repair(&range, &[]).is_err());
    }
}
