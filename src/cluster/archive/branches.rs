//! Tells the segments of two histories apart. Two running copies of a cluster can leave both, and so can a start of release
//! 0.2.0 from old disks.
//!
//! A controller continues from the segment that the root shard names. So in one history, the numbers of the segments never
//! decrease in the order of their ids, not even those of failed rounds.

use std::collections::{BTreeMap, BTreeSet};

use milepost_storage::StorageError;

use crate::archive::ArchiveBucket;
use crate::metadata::SegmentId;

impl ArchiveBucket {
    /// The listed segments that cannot be of the same history as `tip`. Reads nothing if there is only one.
    pub async fn foreign_segments(
        &self,
        tip: SegmentId,
        listed: &BTreeSet<SegmentId>,
    ) -> Result<BTreeSet<SegmentId>, StorageError> {
        // The segment of a restore has a random number.
        let listed: BTreeSet<SegmentId> = listed.iter().copied().filter(|id| id.term > 0).collect();
        if listed.iter().is_sorted_by_key(|id| id.number) {
            return Ok(BTreeSet::new());
        }
        let chain = self.chain(tip, &listed).await?;
        let is_out_of_order = |id: &SegmentId| {
            chain.range(..id).next_back().is_some_and(|lower| lower.number > id.number)
                || chain.range(id..).next().is_some_and(|higher| higher.number < id.number)
        };
        Ok(listed.into_iter().filter(is_out_of_order).collect())
    }

    /// The tip and its predecessors, as far as they are certain.
    async fn chain(&self, tip: SegmentId, listed: &BTreeSet<SegmentId>) -> Result<BTreeSet<SegmentId>, StorageError> {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        listed.iter().for_each(|id| *counts.entry(id.number).or_default() += 1);
        let mut chain = BTreeSet::new();
        let mut next = Some(tip);
        while let Some(id) = next.filter(|id| listed.contains(id) && chain.insert(*id)) {
            let is_only_candidate = |lower: &SegmentId| {
                lower.term == id.term && lower.number + 1 == id.number && counts[&lower.number] == 1
            };
            next = listed.range(..id).next_back().copied().filter(is_only_candidate);
            if next.is_none() {
                next = self.intact_segment(id).await?.map(|segment| segment.manifest.previous);
            }
        }
        Ok(chain)
    }
}
