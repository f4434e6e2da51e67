//! Begins a group with a given state instead of an empty one.

use std::collections::BTreeSet;
use std::io;

use super::{GroupLog, OpeningGroup, RaftNode, lock};
use crate::apply::{CapturedState, write_snapshot};
use crate::snapshot::LatestSnapshot;
use crate::types::{EntryPayload, LogEntry, Membership, SnapshotMeta, StoredMembership, log_id};
use crate::{GroupId, NodeError, NodeId, WriteSnapshot};

impl RaftNode {
    /// The log index of the state that [`RaftNode::seed_group`] writes.
    pub const SEED_INDEX: u64 = 1;

    /// Takes the place of [`crate::RaftGroup::initialize`], before the group is opened: writes a snapshot with the first
    /// voters. Each of them must use the same voters and the same state. A node without it gets the state from a leader.
    /// Does nothing if the node has data of the group.
    ///
    /// # Errors
    /// [`NodeError::Io`]: the call can be repeated.
    pub async fn seed_group(
        &self,
        id: GroupId,
        voters: BTreeSet<NodeId>,
        write: WriteSnapshot,
    ) -> Result<(), NodeError> {
        if self.groups_on_disk().contains(&id) {
            return Ok(());
        }
        let writing = async {
            let membership = Membership::new(vec![voters.clone()], voters).map_err(io::Error::other)?;
            let last_membership = StoredMembership::new(Some(log_id(0, 0)), membership);
            let meta = SnapshotMeta { last_log_id: Some(log_id(0, Self::SEED_INDEX)), last_membership };
            let state = CapturedState { meta, log_checksum: 0, write };
            write_snapshot(id, self.inner.snapshot_dir.clone(), LatestSnapshot::default(), state).await
        };
        writing.await.map(drop).map_err(NodeError::io(format!("writing the first state of group {id}")))
    }

    /// As [`crate::RaftGroup::initialize`], for a closed group. openraft does not initialize a replica that has voted. So a
    /// group has no candidate if its first one is lost between the votes and its first append.
    ///
    /// # Errors
    /// [`NodeError::AlreadyOpen`]; [`NodeError::Io`]: the call can be repeated.
    pub async fn initialize_closed_group(&self, id: GroupId, voters: BTreeSet<NodeId>) -> Result<(), NodeError> {
        let members = Membership::new(vec![voters.clone()], voters).map_err(|e| NodeError::Refused(e.to_string()))?;
        if !lock(&self.inner.opened).insert(id) {
            return Err(NodeError::AlreadyOpen(id));
        }
        let _writing = OpeningGroup { node: &self.inner, id, is_open: false };
        let Some(state) = lock(&self.inner.unopened).get(&id).cloned() else { return Ok(()) };
        let log = GroupLog::new(id, self.inner.log.clone(), state);
        let entry = LogEntry { log_id: log_id(0, 0), payload: EntryPayload::Membership(members) };
        log.write_first(entry).await.map_err(NodeError::io("initializing a group"))?;
        lock(&self.inner.unopened).insert(id, log.to_log_state());
        Ok(())
    }
}
