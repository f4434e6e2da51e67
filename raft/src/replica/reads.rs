//! Queries of a replica's state, and linearizable reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Instant as _, ReadPolicy, ServerState};
use tokio::time::{Instant, timeout};

use super::RaftReplica;
use crate::sync::lock;
use crate::{MemberProgress, NodeId, ReadError, ReplicationProgress, WaitError};

impl RaftReplica {
    /// Called when a message of a leader was accepted.
    pub(crate) fn record_contact(&self) {
        *lock(&self.last_contact) = Some(Instant::now());
    }

    /// Whether there is a leader, and within this time it has reached this replica, or a majority if it is this replica.
    pub(crate) fn has_active_leader(&self, window: Duration) -> bool {
        let has_leader = self.leadership.borrow().leader.is_some();
        has_leader && self.last_contact().is_some_and(|at| at.elapsed() < window)
    }

    pub(crate) fn send_heartbeats_only_to_voters(&self, is_limited: bool) {
        *lock(&self.parts.network.only_voters) = is_limited.then(|| self.parts.raft.voter_ids().collect());
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.parts.raft.voter_ids().any(|voter| voter == self.parts.node)
    }

    pub(crate) fn last_contact(&self) -> Option<Instant> {
        if self.stop_reason().is_some() {
            return None;
        }
        let metrics = self.parts.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return *lock(&self.last_contact);
        }
        // `voter_ids` would allocate for each read.
        let mut voters = metrics.membership_config.membership().get_joint_config().iter().flatten();
        if voters.all(|voter| *voter == self.parts.node) {
            return Some(Instant::now());
        }
        metrics.last_quorum_acked.and_then(|acked| Instant::now().checked_sub(acked.into_inner().elapsed()))
    }

    pub(crate) fn acknowledged_within(&self, window: Duration) -> BTreeMap<NodeId, bool> {
        let metrics = self.parts.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(last_acks) = metrics.heartbeat.as_ref().filter(|_| metrics.state == ServerState::Leader) else {
            return BTreeMap::new();
        };
        let nodes = metrics.membership_config.nodes().map(|(node, _)| *node);
        nodes
            .map(|node| {
                let acked = last_acks.get(&node).copied().flatten();
                let is_recent = acked.is_some_and(|at| at.into_inner().elapsed() <= window);
                (node, node == self.parts.node || is_recent)
            })
            .collect()
    }

    pub(crate) fn progress(&self) -> Option<ReplicationProgress> {
        let metrics = self.metrics();
        let last_acks = metrics.heartbeat.as_ref()?;
        let matched = metrics.replication.as_ref()?;
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let members = metrics.membership_config.nodes().map(|(node, _)| {
            let is_self = *node == self.parts.node;
            let last_ack = last_acks.get(node).and_then(|at| at.as_ref());
            MemberProgress {
                node: *node,
                is_voter: voters.contains(node),
                matched: if is_self {
                    metrics.last_log_index
                } else {
                    matched.get(node).and_then(|id| id.as_ref()).map(|id| id.index)
                },
                since_last_ack: if is_self {
                    Some(Duration::ZERO)
                } else {
                    last_ack.map(|at| at.into_inner().elapsed())
                },
            }
        });
        let committed = metrics.cluster_committed.as_ref().map_or(0, |id| id.index);
        Some(ReplicationProgress { term: metrics.current_term, committed, members: members.collect() })
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.parts.raft.voter_ids().collect()
    }

    pub(crate) fn learners(&self) -> BTreeSet<NodeId> {
        self.parts.raft.learner_ids().collect()
    }

    pub(crate) fn is_joint(&self) -> bool {
        let metrics = self.parts.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().len() > 1
    }

    pub(crate) fn is_membership_stable(&self) -> bool {
        let metrics = self.parts.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_uniform = metrics.membership_config.membership().get_joint_config().len() == 1;
        is_uniform && metrics.membership_config == metrics.committed_membership_config
    }

    pub(crate) fn is_caught_up(&self, node: NodeId) -> bool {
        let metrics = self.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        match metrics.replication.as_ref().and_then(|progress| progress.get(&node)) {
            Some(Some(matched)) => matched.index + self.parts.config.caught_up_entries >= last,
            _ => node == self.parts.node && metrics.state == ServerState::Leader,
        }
    }

    pub(crate) async fn wait_applied(&self, index: u64, within: Duration) -> Result<(), WaitError> {
        let mut applied = self.parts.applied.clone();
        let mut stopped = self.stopped.subscribe();
        let reached = async {
            tokio::select! {
                biased;
                Ok(_) = applied.wait_for(|at| at.index >= index) => Ok(()),
                // The branch above is disabled once the state machine has stopped. The stop reason is set after that.
                _ = stopped.wait_for(Option::is_some) => Err(WaitError::Stopped),
            }
        };
        timeout(within, reached).await.map_err(|_| WaitError::Timeout)?
    }

    pub(crate) async fn read_index(&self) -> Result<u64, ReadError> {
        let pending = PendingRead::start(&self.parts.pending_reads);
        let read = self.unless_stopped(self.parts.raft.get_read_log_id(ReadPolicy::ReadIndex)).await;
        drop(pending);
        match read.map_err(|_| ReadError::Stopped)? {
            Ok((read, _)) => Ok(read.log_id().index),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(ReadError::NotLeader { leader: to.leader_id })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
            Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
        }
    }
}

/// Counts a read until it is dropped, also if its caller cancels it. Heartbeats are urgent while there are any.
struct PendingRead<'a>(&'a AtomicUsize);

impl<'a> PendingRead<'a> {
    fn start(pending_reads: &'a AtomicUsize) -> Self {
        pending_reads.fetch_add(1, Ordering::Relaxed);
        PendingRead(pending_reads)
    }
}

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_cancelled_read_is_no_longer_pending() {
        let pending_reads = AtomicUsize::new(0);
        let mut read = Box::pin(async {
            let _pending = PendingRead::start(&pending_reads);
            std::future::pending::<()>().await;
        });
        assert!(read.as_mut().now_or_never().is_none());
        assert_eq!(pending_reads.load(Ordering::Relaxed), 1);
        drop(read);
        assert_eq!(pending_reads.load(Ordering::Relaxed), 0);
    }
}
