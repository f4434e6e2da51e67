//! Finds data directories that are older than the log archive, such as disk snapshots.
//!
//! Every archived entry was committed. So a root shard that lacks one may not claim the bucket, and a replica of another
//! shard that lacks one may not lead. Only the head and its successors count: other segments may be of another branch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milepost_storage::{ResponsiveBuckets, StorageError};
use milepost_types::{ROOT_SHARD, ShardId};
use tokio::time::sleep;
use tracing::{error, warn};

use crate::archive::{Archive, ArchiveBucket, ArchivedEntry, Manifest, Segment};
use crate::metadata::{Cluster, SegmentId};

const WARNING_INTERVAL: Duration = Duration::from_secs(20);

/// The end of the archive at the start of a broker.
#[derive(Default)]
pub struct ArchiveEnd {
    /// The segment that the root shard names.
    head: SegmentId,
    /// Its controller may have failed before the root shard named it.
    successor: Option<Segment>,
    /// A successor of that one. It is written only after the root shard has named the first.
    second_successor: Option<SegmentId>,
    /// The archived index of each shard whose log on this broker is shorter.
    pub behind: BTreeMap<ShardId, u64>,
}

impl ArchiveEnd {
    pub(super) fn has_successor(&self) -> bool {
        self.successor.is_some()
    }

    /// The broker must have applied all that was committed in the root shard before the archive was read.
    pub(super) fn segment_ahead_of(&self, cluster: &Cluster) -> Option<SegmentId> {
        let (applied, view) = cluster.root().state_machine().applied();
        view.archive_head().filter(|head| head.segment == self.head)?;
        let successor = self.successor.as_ref()?;
        let is_missing = |entry: &ArchivedEntry| {
            let own = cluster.root().applied_entries(entry.index.saturating_sub(1), entry.index, 1);
            entry.index > applied || own.is_some_and(|(own, _)| !own.iter().any(|(_, bytes)| *bytes == entry.payload))
        };
        let is_only_voter = |id: &ShardId| {
            view.shard(*id)
                .is_some_and(|shard| shard.voters == [cluster.node_id()] && !shard.has_pending_voter_change())
        };
        let lacks_entries = successor.entries.get(&ROOT_SHARD).into_iter().flatten().any(is_missing)
            || view.brokers().count() == 1 && self.behind.keys().any(is_only_voter);
        self.second_successor.or(lacks_entries.then_some(successor.manifest.id))
    }
}

impl Archive {
    /// Before any shard with partitions is opened. An archive that cannot be read prevents no start.
    pub async fn compare_with_disk(&self) -> ArchiveEnd {
        let view = self.cluster.view();
        let Some(head) = view.archive_head().filter(|_| view.is_archive_enabled()) else {
            return ArchiveEnd::default();
        };
        self.read_end(head.segment).await.unwrap_or_else(|error| {
            warn!(%error, "the data directory was not compared with the log archive");
            ArchiveEnd::default()
        })
    }

    async fn read_end(&self, head: SegmentId) -> Result<ArchiveEnd, StorageError> {
        let store = ResponsiveBuckets::new(self.bucket.store.clone(), self.config.zone.as_deref()).store;
        let bucket = ArchiveBucket { store, ..self.bucket.clone() };
        let mut end = ArchiveEnd { head, ..ArchiveEnd::default() };
        // The controller of the head has passed this check, so most starts need no listing.
        if head.term != self.cluster.root().applied().borrow().term {
            let listed = bucket.segments_after(head, 2).await?;
            let after = |id: SegmentId| listed.range(id..).filter(move |next| next.number == id.number + 1).copied();
            // Each controller renews the claim. A successor of another term may be from a refused start of release 0.2.0.
            for id in Vec::from_iter(after(head).filter(|id| id.term == head.term)) {
                let Some(first) = successor(&bucket, id, head).await? else { continue };
                for next in Vec::from_iter(after(id)) {
                    let second = successor(&bucket, next, id).await?;
                    if second.is_some_and(|second| root_index(&second.manifest) != root_index(&first.manifest)) {
                        end.second_successor = Some(next);
                    }
                }
                end.successor = Some(first);
            }
        }
        let shards = match end.successor.as_ref().filter(|_| end.second_successor.is_none()) {
            Some(successor) => successor.manifest.shards.clone(),
            None => bucket.intact_segment(head).await?.unwrap_or_default().manifest.shards,
        };
        for (shard, log) in shards {
            if shard != ROOT_SHARD && self.cluster.node().expect_committed(shard, log.index) {
                end.behind.insert(shard, log.index);
            }
        }
        Ok(end)
    }

    /// Names the shards that have no leader while their replica on this broker is behind the archive.
    pub async fn warn_while_behind(self: Arc<Self>, mut behind: BTreeMap<ShardId, u64>) {
        while !behind.is_empty() {
            sleep(WARNING_INTERVAL).await;
            behind.retain(|id, archived| {
                let Some(shard) = self.shards.get(*id) else { return false };
                let applied = shard.group.applied().borrow().index;
                if applied < *archived && shard.group.last_contact().is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                    error!(
                        shard = id.0,
                        applied,
                        archived = *archived,
                        "the shard waits for a replica with all archived entries: start its other brokers. If they run \
                         from old disks, run `milepost restore`"
                    );
                }
                applied < *archived
            });
        }
    }
}

async fn successor(bucket: &ArchiveBucket, id: SegmentId, of: SegmentId) -> Result<Option<Segment>, StorageError> {
    Ok(bucket.intact_segment(id).await?.filter(|segment| segment.manifest.previous == of))
}

fn root_index(manifest: &Manifest) -> Option<u64> {
    manifest.shards.get(&ROOT_SHARD).map(|log| log.index)
}
