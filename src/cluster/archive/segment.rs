//! The content of a segment. It is stored as MessagePack with fields by position.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use milepost_raft::LogPosition;
use milepost_types::{NodeId, ShardId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::archive::commit_list::Commit;
use crate::metadata::{ArchivePhase, Checkpoint, SegmentId};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub manifest: Manifest,
    /// The entries since the previous segment.
    pub entries: BTreeMap<ShardId, Vec<ArchivedEntry>>,
}

/// Describes a restore point. An archiver can continue from it alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub id: SegmentId,
    pub previous: SegmentId,
    /// Objects of earlier restore points may be deleted.
    pub horizon: SegmentId,
    pub phase: ArchivePhase,
    /// The URLs that the segment was written to. A bucket with other ones is a copy.
    pub store: String,
    pub root_voters: BTreeSet<NodeId>,
    /// Identifies the key of the root shard's checkpoint.
    pub key_id: Option<u64>,
    /// There was no key, so that checkpoint lacks hidden broker configs. Up to release 0.2.2, it also lacks the users.
    pub omits_secrets: bool,
    pub commits: BTreeSet<Commit>,
    /// The root shard, and all shards with partitions.
    pub shards: BTreeMap<ShardId, ShardLog>,
    /// The shards for which the archive was behind before this segment, and since when. `None` below format level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind_since: Option<BTreeMap<ShardId, Timestamp>>,
}

/// The archived state of one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLog {
    /// The last archived entry.
    pub index: u64,
    /// The highest known Raft term.
    pub term: u64,
    /// `None` for the empty state before the first entry.
    pub checkpoint: Option<Checkpoint>,
    /// No segment below this id has entries after the checkpoint. `None` if there are no such entries.
    pub entries_from: Option<SegmentId>,
    /// Of the entries that were archived since the checkpoint was.
    pub entry_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedEntry {
    pub index: u64,
    pub term: u64,
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
}

impl From<(LogPosition, Bytes)> for ArchivedEntry {
    fn from((LogPosition { index, term }, payload): (LogPosition, Bytes)) -> ArchivedEntry {
        ArchivedEntry { index, term, payload: payload.to_vec() }
    }
}

impl Manifest {
    /// This restore point needs no segment below the result, and neither does a later one.
    pub fn needs_from(&self) -> SegmentId {
        self.shards.values().filter_map(|log| log.entries_from).min().unwrap_or(self.id)
    }
}

impl ShardLog {
    pub fn checkpoint_index(&self) -> u64 {
        self.checkpoint.map_or(0, |checkpoint| checkpoint.index)
    }

    pub fn set_checkpoint(&mut self, checkpoint: Checkpoint) {
        let entries_from = self.entries_from.filter(|_| checkpoint.index < self.index);
        self.entries_from = entries_from.map(|id| id.max(checkpoint.started));
        self.index = self.index.max(checkpoint.index);
        self.checkpoint = Some(checkpoint);
        self.entry_bytes = 0;
    }
}

impl Segment {
    /// Makes this the successor of the segment that its manifest was copied from.
    pub(super) fn seal(&mut self, id: SegmentId) {
        self.manifest.previous = std::mem::replace(&mut self.manifest.id, id);
        self.entries.retain(|shard, entries| {
            let Some(log) = self.manifest.shards.get_mut(shard).filter(|_| !entries.is_empty()) else { return false };
            log.entries_from.get_or_insert(id);
            log.entry_bytes += entries.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
            true
        });
    }
}
