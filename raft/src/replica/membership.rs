//! Membership changes, leadership transfer and failover of a group.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::raft::TransferLeaderRequest;
use openraft::{ChangeMembers, EmptyNode, RaftMetrics, ServerState};
use tokio::time::{Instant, timeout};

use super::RaftReplica;
use crate::codec::CONFIGS_MAX;
use crate::sync::lock;
use crate::types::TypeConfig;
use crate::{COMMIT_TIME_MAX, NodeError, NodeId};

/// Limit for a membership change, which has up to two entries.
const CHANGE_TIMEOUT: Duration = COMMIT_TIME_MAX.saturating_mul(2);
const CATCH_UP_TIMEOUT_MIN: Duration = Duration::from_secs(1);

impl RaftReplica {
    pub(crate) async fn initialize(&self, voters: BTreeSet<NodeId>) -> Result<(), NodeError> {
        if self.parts.log.missing_commit().is_some() {
            return Ok(());
        }
        match self.unless_stopped(self.parts.raft.initialize(voters)).await? {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(NodeError::Refused(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(self.fatal(&error)),
        }
    }

    /// A removed leader continues to lead until another node takes over. In that state, changing members makes openraft
    /// panic.
    fn check_is_member(&self) -> Result<(), NodeError> {
        let is_member = self.metrics().membership_config.membership().get_node(&self.parts.node).is_some();
        if is_member { Ok(()) } else { Err(NodeError::NotLeader { leader: None }) }
    }

    /// openraft adds new voters to a joint membership as one more configuration, and a log with too many cannot be read.
    fn check_has_room(&self, change: &ChangeMembers<NodeId, EmptyNode>) -> Result<(), NodeError> {
        let stored = self.metrics().membership_config;
        let configs = stored.membership().get_joint_config();
        let is_new = matches!(change, ChangeMembers::ReplaceAllVoters(voters) if !configs.contains(voters));
        if is_new && configs.len() as u64 >= CONFIGS_MAX {
            return Err(NodeError::Refused(format!("too many unfinished changes; finish one of {configs:?} first")));
        }
        Ok(())
    }

    pub(crate) async fn change_members(
        &self,
        members: ChangeMembers<NodeId, EmptyNode>,
        retain_removed_as_learners: bool,
    ) -> Result<(), NodeError> {
        self.check_is_member()?;
        self.check_has_room(&members)?;
        let change = self.parts.raft.change_membership(members, retain_removed_as_learners);
        match self.unless_stopped(timeout(CHANGE_TIMEOUT, change)).await? {
            Err(_) => Err(NodeError::Timeout("a membership change is not committed; it may still be".into())),
            Ok(result) => self.map_change_result(result.map(|_| ())),
        }
    }

    pub(crate) async fn add_learner(&self, node: NodeId) -> Result<(), NodeError> {
        self.check_is_member()?;
        let change = self.parts.raft.add_learner(node, EmptyNode {}, false);
        match self.unless_stopped(timeout(CHANGE_TIMEOUT, change)).await? {
            Err(_) => Err(NodeError::Timeout("a learner is not committed; it may still be".into())),
            Ok(result) => self.map_change_result(result.map(|_| ())),
        }
    }

    fn map_change_result(
        &self,
        result: Result<(), RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
    ) -> Result<(), NodeError> {
        match result {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(NodeError::NotLeader { leader: to.leader_id })
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Err(NodeError::Timeout("leadership ended before the change was committed; it may still be".into()))
            }
            Err(RaftError::APIError(error)) => Err(NodeError::Refused(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(self.fatal(&error)),
        }
    }

    /// Waits until the log of a voter equals ours, transfers leadership to it, and waits until it leads.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), NodeError> {
        let leadership = *self.leadership.borrow();
        if leadership.leader != Some(self.parts.node) {
            return Err(NodeError::NotLeader { leader: leadership.leader });
        }
        if to == self.parts.node {
            return Ok(());
        }
        if !self.voters().contains(&to) {
            return Err(NodeError::Refused(format!("node {to} is not a voter")));
        }
        let catch_up_timeout =
            (self.parts.config.election_timeout_max / 2).max(CATCH_UP_TIMEOUT_MIN) + self.parts.log.sync_allowance();
        let equal = |metrics: &RaftMetrics<TypeConfig>| {
            let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&to).copied().flatten());
            metrics.state != ServerState::Leader || matched.map(|id| id.index) == metrics.last_log_index
        };
        let mut metrics = self.parts.raft.metrics();
        match timeout(catch_up_timeout, metrics.wait_until(equal)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(NodeError::Stopped("replica has stopped".into())),
            Err(_) => return Err(NodeError::Refused(format!("the log of node {to} is not equal"))),
        }
        self.begin_transfer(to).await?;
        let mut leading = self.leadership.subscribe();
        let transferred = leading.wait_for(|now| now.term > leadership.term && now.leader.is_some());
        match timeout(catch_up_timeout * 2, transferred).await {
            Ok(Ok(now)) if now.leader == Some(to) => Ok(()),
            Ok(Ok(now)) => Err(NodeError::Refused(format!("node {:?} won instead", now.leader))),
            Ok(Err(_)) => Err(NodeError::Stopped("replica has stopped".into())),
            Err(_) => Err(NodeError::Timeout(format!("node {to} does not lead yet"))),
        }
    }

    /// This leader accepts no proposal and sends no heartbeat from now on. If the successor does not win, it campaigns again.
    pub(crate) async fn begin_transfer(&self, to: NodeId) -> Result<(), NodeError> {
        self.expect_successor();
        self.unless_stopped(self.parts.raft.trigger().transfer_leader(to)).await?.map_err(|error| self.fatal(&error))
    }

    pub(super) fn expect_successor(&self) {
        *lock(&self.transfer_until) = Some(Instant::now() + self.parts.log.sync_allowance());
    }

    /// Whether a campaign of this replica would interrupt an election that only waits for a disk.
    pub(crate) fn waits_for_sync(&self) -> bool {
        self.parts.log.blocks_replica() || lock(&self.transfer_until).is_some_and(|until| Instant::now() < until)
    }

    /// The voter that should lead after this node: one that responded recently, with the longest log.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let metrics = self.metrics();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let acknowledged = self.acknowledged_within(self.parts.config.election_timeout_max);
        let progress = metrics.replication?;
        let voters = metrics.membership_config.voter_ids().filter(|node| *node != self.parts.node);
        voters
            .filter(|node| acknowledged.get(node) == Some(&true))
            .max_by_key(|node| progress.get(node).copied().flatten().map(|id| id.index))
    }

    /// Called when the process of the leader has exited. Starts an election without waiting for the end of the lease.
    /// The voters do this one after the other, `campaign_time` and the sync of a vote apart.
    pub(crate) async fn replace_leader(&self, exited_leader: NodeId, campaign_time: Duration) {
        let metrics = self.metrics();
        let candidates: Vec<NodeId> =
            metrics.membership_config.voter_ids().filter(|node| *node != exited_leader).collect();
        let Some(position) = candidates.iter().position(|node| *node == self.parts.node) else { return };
        // The groups of one failed node start with different candidates.
        let turn = (position + self.parts.group.0 as usize) % candidates.len();
        let campaign_time = campaign_time + self.parts.log.sync_allowance();
        tokio::time::sleep(campaign_time * turn as u32).await;
        if !self.is_led_by(exited_leader) || !self.may_campaign() {
            return;
        }
        // The same request that a leader sends when it transfers leadership. The voters then ignore the lease, which
        // ended with the process.
        let request = TransferLeaderRequest::new(metrics.vote, self.parts.node, None);
        let Ok(result) = self.unless_stopped(self.parts.raft.handle_transfer_leader(request)).await else { return };
        match result {
            Ok(Ok(())) => tracing::info!(
                shard = self.parts.group.0,
                exited_leader = exited_leader.0,
                "starting election: the leader's process has exited"
            ),
            Ok(Err(error)) => {
                tracing::info!(shard = self.parts.group.0, exited_leader = exited_leader.0, %error, "cannot start an election yet")
            }
            // The task that watches the replica logs the reason.
            Err(_) => {}
        }
    }

    /// Transfers leadership to the best successor, if this node leads.
    pub(crate) async fn transfer_leadership(&self) {
        if let Some(successor) = self.successor()
            && let Err(error) = self.transfer_leader(successor).await
        {
            // No action is needed: if a majority is left, the other nodes elect a leader after the election timeout.
            tracing::info!(shard = self.parts.group.0, successor = successor.0, %error, "leadership not transferred");
        }
    }

    /// Transfers leadership if this node leads, then stops the replica.
    pub(crate) async fn shut_down(&self) {
        self.transfer_leadership().await;
        self.stop("node is shut down").await;
    }
}
