//! Keeps replicas from disk snapshots from electing a leader without entries that were committed since.

use super::{RaftNode, lock};
use crate::GroupId;

impl RaftNode {
    /// Before the group is opened: its entries up to `index` are known to be committed. Until the log of this node is as
    /// long, it does not campaign, and votes only for candidates whose log is. Without lost entries this changes no
    /// election. Returns whether the log on disk is shorter.
    #[doc(hidden)]
    pub fn expect_committed(&self, id: GroupId, index: u64) -> bool {
        lock(&self.inner.known_commits).insert(id, index);
        let unopened = lock(&self.inner.unopened);
        let last = unopened.get(&id).and_then(|log| log.entries.last().map(|entry| entry.log_id).or(log.purged));
        last.map_or(Self::SEED_INDEX, |last| last.index) < index
    }
}
