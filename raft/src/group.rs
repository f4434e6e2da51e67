use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use openraft::alias::{CommittedLeaderIdOf, OneshotReceiverOf};
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::replica::RaftReplica;
use crate::snapshot_file::SnapshotRanges;
use crate::types::{Payload, TypeConfig, position};
use crate::{
    Divergence, GroupId, LogPosition, NodeError, NodeId, ProposeError, ReadError, StateMachine, WaitError, runtime,
};

/// The leader of a group, as seen by this replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<NodeId>,
    /// This node is the leader and has applied an entry of its own term.
    pub is_ready: bool,
}

/// Replication progress of all members, as seen by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationProgress {
    pub term: u64,
    pub committed: u64,
    pub members: Vec<MemberProgress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub node: NodeId,
    pub is_voter: bool,
    /// Raft's match index: the last entry that the member is known to have.
    pub matched: Option<u64>,
    /// Time since its last acknowledgement; zero for the leader itself.
    pub since_last_ack: Option<Duration>,
}

/// The state of a group at one log position, as written by [`StateMachine::snapshot`]. Cheap to clone.
#[derive(Clone)]
pub struct StateCopy {
    position: LogPosition,
    ranges: Arc<SnapshotRanges>,
}

impl StateCopy {
    /// The last entry that the state contains.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    pub fn bytes_len(&self) -> u64 {
        self.ranges.bytes_len
    }

    /// Returns up to `bytes_max` bytes from `offset` on; fewer only at the end.
    pub async fn read(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let ranges = self.ranges.clone();
        runtime::spawn_blocking(move || ranges.read(offset, bytes_max)).await.map_err(io::Error::other)?
    }
}

/// A handle to this node's replica of a group. Cheap to clone.
pub struct RaftGroup<S: StateMachine> {
    replica: Arc<RaftReplica>,
    machine: Arc<S>,
    payload_bytes_max: usize,
}

impl<S: StateMachine> Clone for RaftGroup<S> {
    fn clone(&self) -> Self {
        RaftGroup {
            replica: self.replica.clone(),
            machine: self.machine.clone(),
            payload_bytes_max: self.payload_bytes_max,
        }
    }
}

impl<S: StateMachine> RaftGroup<S> {
    pub(crate) fn new(replica: Arc<RaftReplica>, machine: Arc<S>, payload_bytes_max: usize) -> Self {
        RaftGroup { replica, machine, payload_bytes_max }
    }

    #[cfg(test)]
    pub(crate) fn log(&self) -> &crate::log::GroupLog {
        self.replica.log()
    }

    #[cfg(test)]
    pub(crate) fn replica(&self) -> &Arc<RaftReplica> {
        &self.replica
    }

    pub fn id(&self) -> GroupId {
        self.replica.group()
    }

    pub fn state_machine(&self) -> &Arc<S> {
        &self.machine
    }

    /// Sets the first members of a new group. Call it on one node, or with the same voters on several. Returns `Ok` if
    /// the group already has members.
    ///
    /// # Errors
    /// [`NodeError::Refused`] when this node is not one of the voters.
    pub async fn initialize(&self, voters: BTreeSet<NodeId>) -> Result<(), NodeError> {
        self.replica.initialize(voters).await
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.replica.leadership()
    }

    /// Enqueues a payload without waiting for its commit. The payloads of one task enter the log in call order. The
    /// payload is appended only if this node still leads in exactly `term`. Waits while several thousand proposals are
    /// queued.
    ///
    /// # Errors
    /// When this function returns an error, nothing was enqueued. [`Proposal`] returns the errors that come later.
    pub async fn propose(&self, payload: Bytes, term: u64) -> Result<Proposal<S::Response>, ProposeError> {
        if payload.len() > self.payload_bytes_max {
            return Err(ProposeError::TooLarge { bytes: payload.len(), bytes_max: self.payload_bytes_max });
        }
        let (responder, completed) = ProgressResponder::complete_only();
        let raft = self.replica.raft();
        let leader = CommittedLeaderIdOf::<TypeConfig>::new(term);
        let write = raft.write(Payload(payload)).with_leader(leader).responder(responder);
        match self.replica.unless_stopped(write.into_future()).await {
            Ok(Ok(())) => Ok(Proposal { completed, response: PhantomData }),
            _ => Err(ProposeError::Stopped),
        }
    }

    /// Leader only: returns an index. Once it is applied on this node, a local read is linearizable. Takes one round
    /// trip to a majority.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        self.replica.read_index().await
    }

    /// The last applied entry. Index 0 is the initial membership, so (0, 0) also means that nothing is applied yet.
    pub fn applied(&self) -> watch::Receiver<LogPosition> {
        self.replica.applied()
    }

    /// # Errors
    /// See [`WaitError`].
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), WaitError> {
        self.replica.wait_applied(index, timeout).await
    }

    /// When this replica last accepted a message from a leader. On a leader: when a majority last responded.
    pub fn last_contact(&self) -> Option<Instant> {
        self.replica.last_contact()
    }

    /// Leader only, else empty: for each voter and learner, whether it has acknowledged a message within `window`. True
    /// for this node.
    pub fn acknowledged_within(&self, window: Duration) -> BTreeMap<NodeId, bool> {
        self.replica.acknowledged_within(window)
    }

    /// Leader only.
    pub fn progress(&self) -> Option<ReplicationProgress> {
        self.replica.progress()
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.replica.voters()
    }

    pub fn learners(&self) -> BTreeSet<NodeId> {
        self.replica.learners()
    }

    /// A membership change is half done: decisions need a majority of both the old and the new voters. The caller of
    /// [`RaftGroup::change_voters`] finishes the change. If that caller has failed, another call with the same voters
    /// finishes it.
    pub fn is_joint(&self) -> bool {
        self.replica.is_joint()
    }

    /// The current membership is committed, and no change of it is in progress.
    pub fn is_membership_stable(&self) -> bool {
        self.replica.is_membership_stable()
    }

    /// Leader only. Adds a learner and does not wait until it has caught up: see [`RaftGroup::is_caught_up`].
    ///
    /// # Errors
    /// [`NodeError::NotLeader`], [`NodeError::Refused`] (another change is in progress), [`NodeError::Timeout`]
    /// (outcome unknown).
    pub async fn add_learner(&self, node: NodeId) -> Result<(), NodeError> {
        self.replica.add_learner(node).await
    }

    /// Leader only. New voters must already be learners.
    ///
    /// # Errors
    /// The same as for [`RaftGroup::add_learner`].
    pub async fn change_voters(
        &self,
        voters: BTreeSet<NodeId>,
        retain_removed_as_learners: bool,
    ) -> Result<(), NodeError> {
        self.replica.change_members(ChangeMembers::ReplaceAllVoters(voters), retain_removed_as_learners).await
    }

    /// Leader only.
    ///
    /// # Errors
    /// The same as for [`RaftGroup::add_learner`]. A voter is rejected.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), NodeError> {
        self.replica.change_members(ChangeMembers::RemoveNodes(BTreeSet::from([node])), false).await
    }

    /// Leader only: the node has all but the last [`crate::RaftConfig::caught_up_entries`] entries.
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        self.replica.is_caught_up(node)
    }

    /// Leader only. Returns when the other node leads. The caller must stop proposing first, because the two logs have
    /// to become equal.
    ///
    /// # Errors
    /// [`NodeError::Refused`] when the log of the other node stays behind or a third node wins the election;
    /// [`NodeError::Timeout`] when there is no leader yet.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), NodeError> {
        self.replica.transfer_leader(to).await
    }

    /// Writes a snapshot of the current state.
    ///
    /// # Errors
    /// [`NodeError::Io`] when the snapshot could not be written. The group continues and retries later.
    pub async fn snapshot_now(&self) -> Result<(), NodeError> {
        self.replica.snapshot_now().await
    }

    /// Copies the applied state into an unnamed file on the disk of this node, from which it can be read in parts. The
    /// copy contains no secrets: see [`StateMachine::snapshot_without_secrets`]. The disk space is free again when the
    /// copy is dropped.
    ///
    /// # Errors
    /// [`NodeError::Io`] when the file could not be written, and [`NodeError::Stopped`].
    pub async fn copy_state(&self) -> Result<StateCopy, NodeError> {
        let (position, ranges) = self.replica.copy_state().await?;
        Ok(StateCopy { position, ranges: Arc::new(ranges) })
    }

    /// The payloads after index `after` and up to `upto`, which must be applied, until they have `bytes_max`; and the last
    /// index that was read. `None` if a snapshot has replaced some of them.
    pub fn applied_entries(&self, after: u64, upto: u64, bytes_max: usize) -> Option<(Vec<(LogPosition, Bytes)>, u64)> {
        self.replica.log().payloads(after, upto, bytes_max)
    }

    /// While the result exists, the log grows to several times its usual length before it is purged.
    pub fn hold_log(&self) -> Arc<()> {
        self.replica.log_holders.clone()
    }

    /// Members that had another checksum than the rest of the group when this node compared them.
    pub fn divergences(&self) -> Vec<Divergence> {
        self.replica.divergences()
    }

    /// The reason why the replica has stopped; `None` while it runs.
    pub fn stop_reason(&self) -> Option<String> {
        self.replica.stop_reason()
    }
}

/// The pending result of a proposal. Dropping it does not cancel the proposal.
pub struct Proposal<R> {
    completed: OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>,
    response: PhantomData<fn() -> R>,
}

impl<R: Send + 'static> Future for Proposal<R> {
    /// The position and response of the applied entry. After [`ProposeError::NotLeader`] the entry is not in the log;
    /// after any other error it may be.
    type Output = Result<(LogPosition, R), ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let unknown = |reason: &str| ProposeError::OutcomeUnknown { reason: reason.to_owned() };
        Poll::Ready(match ready!(Pin::new(&mut self.completed).poll(context)) {
            Ok(Ok(written)) => {
                let at = position(&written.log_id);
                match written.data.into_response::<R>() {
                    Some(response) => Ok((at, response)),
                    None => Err(unknown("applied, but the response is lost")),
                }
            }
            Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(ProposeError::NotLeader { leader: to.leader_id }),
            Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => Err(unknown("leadership ended before it was committed")),
            Ok(Err(error)) => Err(unknown(&error.to_string())),
            Err(_) => Err(unknown("the replica has stopped")),
        })
    }
}
