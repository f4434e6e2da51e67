//! Keeps replicas from disk snapshots from electing a leader without entries that were committed since.

use super::{RaftNode, lock};
use crate::GroupId;

impl RaftNode {
    /// Before the group is opened: whether its log and its snapshot on this disk both end before `index`.
    pub async fn lacks_entry(&self, id: GroupId, index: u64) -> bool {
        if self.last_unopened_index(id) >= index {
            return false;
        }
        // After the installation of a snapshot, a crash may have left the log as it was.
        let dir = self.inner.snapshot_dir.clone();
        let Ok(Ok(snapshot)) = crate::runtime::spawn_blocking(move || dir.open_latest(id)).await else { return false };
        snapshot.and_then(|file| file.meta.last_log_id).is_none_or(|last| last.index < index)
    }

    fn last_unopened_index(&self, id: GroupId) -> u64 {
        let unopened = lock(&self.inner.unopened);
        let last = unopened.get(&id).and_then(|log| log.entries.last().map(|entry| entry.log_id).or(log.purged));
        last.map_or(Self::SEED_INDEX, |last| last.index)
    }

    /// Before the group is opened: its entries up to `index` are known to be committed. Until the log of this node is as
    /// long, it does not campaign, and votes only for candidates whose log is. Without lost entries this changes no
    /// election. Returns whether the log on disk is shorter.
    pub fn expect_committed(&self, id: GroupId, index: u64) -> bool {
        lock(&self.inner.known_commits).insert(id, index);
        self.last_unopened_index(id) < index
    }
}
