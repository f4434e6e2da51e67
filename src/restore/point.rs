//! Loads a restore point: the checkpoints that a segment names, and the entries after them.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};

use crate::archive::{ArchiveObject, ArchivedEntry, ArchivedRoot, Manifest};
use crate::metadata::{RootEntry, SegmentId};
use crate::restore::Restore;
use crate::shard::ShardState;
use crate::storage::StorageError;
use crate::types::{ROOT_SHARD, ShardId};

const CONCURRENT_SEGMENTS: usize = 32;

pub(super) struct RestorePoint {
    pub manifest: Manifest,
    /// After the checkpoint of each shard, the newest first.
    entries: BTreeMap<ShardId, Vec<ArchivedEntry>>,
}

/// Bytes with a valid checksum that cannot be decoded are of a later release.
fn unsupported(reason: impl ToString) -> StorageError {
    StorageError::refused("restore", reason)
}

impl Restore<'_> {
    /// The listed segments, without those of restores that were not published.
    pub(super) async fn segments(&self) -> Result<BTreeSet<SegmentId>, StorageError> {
        let first = self.bucket.first_segment().await?;
        let segments = self.bucket.list().await?.into_iter().filter_map(|object| match object {
            ArchiveObject::Segment(id) if id.term > 0 || Some(id) == first => Some(id),
            _ => None,
        });
        Ok(segments.collect())
    }

    /// Follows the chain of segments backwards. The listing also has segments of failed rounds and former controllers.
    pub(super) async fn load_point(
        &self,
        id: SegmentId,
        listed: &BTreeSet<SegmentId>,
    ) -> Result<RestorePoint, StorageError> {
        let mut segment = self.bucket.segment(id).await?;
        let mut point = RestorePoint { manifest: segment.manifest.clone(), entries: BTreeMap::new() };
        let from = point.manifest.needs_from().min(id);
        let earlier = stream::iter(Vec::from_iter(listed.range(from..id).rev().copied()));
        let mut earlier =
            earlier.map(|id| async move { (id, self.bucket.segment(id).await) }).buffered(CONCURRENT_SEGMENTS);
        loop {
            let Manifest { id, previous, .. } = segment.manifest;
            for (shard, entries) in segment.entries {
                // A shard without partitions leaves the archive, and later begins again.
                let is_needed = |from: Option<SegmentId>| from.is_some_and(|from| from <= id);
                let Some(log) = point.manifest.shards.get(&shard).filter(|log| is_needed(log.entries_from)) else {
                    continue;
                };
                let later = entries.into_iter().rev().filter(|entry| entry.index > log.checkpoint_index());
                point.entries.entry(shard).or_default().extend(later);
            }
            if previous < from || previous >= id {
                return Ok(point);
            }
            (self.progress)(format!("reading the archive: {} segments left", id.number.saturating_sub(from.number)));
            segment = loop {
                match earlier.next().await {
                    Some((id, _)) if id > previous => {}
                    Some((id, segment)) if id == previous => break segment?,
                    // A listing may miss a segment that is written while it runs.
                    _ => break self.bucket.segment(previous).await?,
                }
            };
        }
    }

    pub(super) async fn load_root(&self, point: &mut RestorePoint) -> Result<ArchivedRoot, StorageError> {
        let mut root = self.bucket.root(&point.manifest, &self.keys).await?;
        for entry in point.entries.remove(&ROOT_SHARD).into_iter().flatten().rev() {
            root.state.apply(RootEntry::decode(&entry.payload).map_err(unsupported)?);
        }
        Ok(root)
    }

    pub(super) async fn load_shard(
        &self,
        point: &mut RestorePoint,
        shard: ShardId,
    ) -> Result<ShardState, StorageError> {
        let mut state = match point.manifest.shards.get(&shard).and_then(|log| log.checkpoint) {
            Some(checkpoint) => {
                ShardState::from_snapshot(&self.bucket.checkpoint(shard, &checkpoint).await?).map_err(unsupported)?
            }
            None => ShardState::default(),
        };
        for entry in point.entries.remove(&shard).into_iter().flatten().rev() {
            state.apply(entry.term, &entry.payload).map_err(unsupported)?;
        }
        Ok(state)
    }
}

#[cfg(test)]
#[path = "point_test.rs"]
mod tests;
