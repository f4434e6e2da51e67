//! Loads a restore point: the checkpoints that a segment names, and the entries after them.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use milepost_base::runtime::spawn_blocking;
use milepost_cluster::archive::{ArchivedEntry, ArchivedRoot, Manifest};
use milepost_cluster::metadata::{RootEntry, SegmentId};
use milepost_shard::ShardState;
use milepost_storage::StorageError;
use milepost_types::{ROOT_SHARD, ShardId};

use crate::restore::{Restore, RestoreError, format_time, refuse};

const CONCURRENT_SEGMENTS: usize = 32;

#[derive(Clone)]
pub(super) struct RestorePoint {
    pub manifest: Manifest,
    /// After the checkpoint of each shard, the newest first.
    entries: BTreeMap<ShardId, Vec<ArchivedEntry>>,
    /// The chain ends at this damaged segment.
    damage: Option<(SegmentId, StorageError)>,
}

impl RestorePoint {
    /// The entries after the checkpoint, the oldest first.
    fn take_entries(&mut self, shard: ShardId) -> Result<Vec<ArchivedEntry>, StorageError> {
        let from = self.manifest.shards.get(&shard).and_then(|log| log.entries_from);
        match &self.damage {
            Some((id, error)) if from.is_some_and(|from| from <= *id) => Err(error.clone()),
            _ => Ok(self.entries.remove(&shard).into_iter().flatten().rev().collect()),
        }
    }
}

/// Bytes with a valid checksum that cannot be decoded are of a later release.
fn unsupported(reason: impl ToString) -> StorageError {
    StorageError::refused("restore", reason)
}

impl Restore<'_> {
    /// The listed segments of one branch, without those of restores that were not published.
    pub(super) async fn segments(&self) -> Result<BTreeSet<SegmentId>, RestoreError> {
        let first = self.bucket.first_segment().await?;
        let mut listed = self.bucket.segments().await?;
        listed.retain(|id| id.term > 0 || Some(*id) == first);
        let Some(&newest) = listed.last() else { return Ok(listed) };
        let mut tips = vec![newest];
        let mut others = self.bucket.foreign_segments(newest, &listed).await?;
        while let Some(tip) = others.pop_last() {
            tips.push(tip);
            others = &others & &self.bucket.foreign_segments(tip, &listed).await?;
        }
        if tips.len() == 1 {
            return Ok(listed);
        }
        let Some(&tip) = tips.iter().find(|tip| self.options.branch == Some(tip.to_string())) else {
            let names = Vec::from_iter(tips.iter().map(|tip| format!("{tip} (until {})", format_time(tip.time))));
            return refuse(format!(
                "the log archive has several branches, as after a start from old disks: {}. Compare them with --verify \
                 --branch NAME, and restore the one with the newest topics and records. It is often not the latest",
                names.join(", ")
            ));
        };
        let foreign = self.bucket.foreign_segments(tip, &listed).await?;
        listed.retain(|id| *id <= tip && !foreign.contains(id));
        Ok(listed)
    }

    /// Follows the chain of segments backwards. The listing also has segments of failed rounds and former controllers.
    pub(super) async fn load_point(
        &self,
        id: SegmentId,
        listed: &BTreeSet<SegmentId>,
    ) -> Result<RestorePoint, StorageError> {
        self.load_point_with(id, listed, CONCURRENT_SEGMENTS).await
    }

    pub(super) async fn load_point_with(
        &self,
        id: SegmentId,
        listed: &BTreeSet<SegmentId>,
        concurrent_segments: usize,
    ) -> Result<RestorePoint, StorageError> {
        let mut segment = self.bucket.segment(id).await?;
        let mut point = RestorePoint { manifest: segment.manifest.clone(), entries: BTreeMap::new(), damage: None };
        let from = point.manifest.needs_from().min(id);
        let earlier = stream::iter(Vec::from_iter(listed.range(from..id).rev().copied()));
        let mut earlier =
            earlier.map(|id| async move { (id, self.bucket.segment(id).await) }).buffered(concurrent_segments);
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
            let read = loop {
                match earlier.next().await {
                    Some((id, _)) if id > previous => {}
                    Some((id, segment)) if id == previous => break segment,
                    // A listing may miss a segment that is written while it runs.
                    _ => break self.bucket.segment(previous).await,
                }
            };
            segment = match read {
                Err(error) if error.is_damage() => {
                    return Ok(RestorePoint { damage: Some((previous, error)), ..point });
                }
                read => read?,
            };
        }
    }

    pub(super) async fn load_root(&self, point: &mut RestorePoint) -> Result<ArchivedRoot, StorageError> {
        let mut root = self.bucket.root(&point.manifest, &self.keys).await?;
        for entry in point.take_entries(ROOT_SHARD)? {
            root.state.apply(RootEntry::decode(&entry.payload).map_err(unsupported)?);
        }
        Ok(root)
    }

    pub(super) async fn load_shard(
        &self,
        point: &mut RestorePoint,
        shard: ShardId,
    ) -> Result<ShardState, StorageError> {
        let entries = point.take_entries(shard)?;
        let snapshot = match point.manifest.shards.get(&shard).and_then(|log| log.checkpoint) {
            Some(checkpoint) => Some(self.bucket.checkpoint(shard, &checkpoint).await?),
            None => None,
        };
        // A rehearsal runs beside the requests of clients.
        let applying = spawn_blocking(move || {
            let state = snapshot.map(|bytes| ShardState::from_snapshot(&bytes)).transpose().map_err(unsupported)?;
            let mut state = state.unwrap_or_default();
            for entry in entries {
                state.apply(entry.term, &entry.payload).map_err(unsupported)?;
            }
            Ok(state)
        });
        applying.await.map_err(unsupported)?
    }
}

#[cfg(test)]
#[path = "point_test.rs"]
mod tests;
