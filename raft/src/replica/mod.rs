//! This node's replica of one group, independent of the state machine's type.

mod comparison;
mod membership;
mod reads;
mod snapshots;
mod vote_floor;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{RaftMetrics, ServerState};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::log::GroupLog;
use crate::messages::AppendResponse;
use crate::network::GroupNetwork;
use crate::snapshot::{LatestSnapshot, SnapshotDir};
use crate::snapshot_transfer::SnapshotTransfer;
use crate::sync::lock;
use crate::transport::kind;
use crate::types::{Raft, TypeConfig};
use crate::{Divergence, GroupId, Leadership, LogPosition, NodeError, NodeId, RaftConfig, messages, runtime};

pub(crate) use comparison::compare_replicas;

/// How long a stopping replica waits for the requests of other nodes that openraft is processing.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a failed replica waits for openraft to report the cause.
const FAILURE_REASON_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct RaftReplica {
    parts: ReplicaParts,
    leadership: watch::Sender<Leadership>,
    stopped: watch::Sender<Option<String>>,
    last_contact: Mutex<Option<Instant>>,
    /// Until then, the successor of a transfer may be syncing its vote.
    transfer_until: Mutex<Option<Instant>>,
    writing_snapshot: tokio::sync::Mutex<()>,
    installing_snapshot: tokio::sync::Mutex<()>,
    /// The installation of the last snapshot that a leader has sent.
    installation: Mutex<Option<snapshots::SnapshotInstallation>>,
    comparison: tokio::sync::Mutex<comparison::ChecksumComparison>,
    divergences: Mutex<BTreeMap<NodeId, Divergence>>,
    /// Read-locked by every request of another node while openraft processes it.
    active_requests: RwLock<()>,
    tasks: Mutex<Vec<AbortHandle>>,
    /// See [`crate::RaftGroup::hold_log`].
    pub(crate) log_holders: Arc<()>,
}

/// The components of a replica.
pub(crate) struct ReplicaParts {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) network: GroupNetwork,
    pub(crate) log: GroupLog,
    pub(crate) config: Arc<RaftConfig>,
    pub(crate) snapshot_dir: SnapshotDir,
    pub(crate) latest_snapshot: LatestSnapshot,
    pub(crate) snapshot_transfer: Arc<SnapshotTransfer>,
    pub(crate) pending_reads: Arc<AtomicUsize>,
    pub(crate) is_stopping: Arc<AtomicBool>,
    pub(crate) applied: watch::Receiver<LogPosition>,
    pub(crate) log_poisoned: watch::Receiver<Option<String>>,
    /// Reason of the first replica on the node that stopped because of a failure.
    pub(crate) failure: watch::Sender<Option<String>>,
}

impl ReplicaParts {
    /// Reports a failure to the application ([`crate::RaftNode::wait_for_failure`]).
    fn fail(&self, reason: &str) {
        self.failure.send_if_modified(|failed| {
            let is_first = failed.is_none();
            failed.get_or_insert_with(|| format!("shard {}: {reason}", self.group));
            is_first
        });
    }
}

impl RaftReplica {
    /// Starts the tasks that watch the group and schedule its snapshots.
    pub(crate) fn start(parts: ReplicaParts) -> Arc<RaftReplica> {
        let log_poisoned = parts.log_poisoned.clone();
        let replica = Arc::new(RaftReplica {
            parts,
            leadership: watch::Sender::default(),
            stopped: watch::Sender::default(),
            last_contact: Mutex::default(),
            transfer_until: Mutex::default(),
            writing_snapshot: tokio::sync::Mutex::default(),
            installing_snapshot: tokio::sync::Mutex::default(),
            installation: Mutex::default(),
            comparison: tokio::sync::Mutex::default(),
            divergences: Mutex::default(),
            active_requests: RwLock::default(),
            tasks: Mutex::default(),
            log_holders: Arc::default(),
        });
        let watching = tokio::spawn(watch_group(replica.clone(), log_poisoned)).abort_handle();
        let scheduling = tokio::spawn(snapshots::schedule_snapshots(replica.clone())).abort_handle();
        *lock(&replica.tasks) = vec![watching, scheduling];
        replica
    }

    pub(crate) fn node(&self) -> NodeId {
        self.parts.node
    }

    pub(crate) fn group(&self) -> GroupId {
        self.parts.group
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.parts.raft
    }

    pub(crate) fn log(&self) -> &GroupLog {
        &self.parts.log
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.is_led_by(self.parts.node)
    }

    pub(crate) fn is_led_by(&self, node: NodeId) -> bool {
        self.leadership.borrow().leader == Some(node)
    }

    pub(crate) fn applied(&self) -> watch::Receiver<LogPosition> {
        self.parts.applied.clone()
    }

    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.stopped.borrow().clone()
    }

    fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.parts.raft.metrics().borrow_watched().clone()
    }

    fn fatal(&self, error: &Fatal<TypeConfig>) -> NodeError {
        NodeError::Stopped(self.stop_reason().unwrap_or_else(|| error.to_string()))
    }

    /// Called before a request of another node is passed to openraft. The replica does not stop while the guard is
    /// held.
    pub(crate) async fn begin_request(&self) -> Result<RwLockReadGuard<'_, ()>, String> {
        let active_requests = self.active_requests.read().await;
        self.stop_reason().map_or(Ok(active_requests), Err)
    }

    /// Runs a call to openraft, or cancels it when the replica stops. Otherwise openraft would log an error.
    pub(crate) async fn unless_stopped<T>(&self, call: impl Future<Output = T>) -> Result<T, NodeError> {
        // The stop waits for this guard. If there is none, the stop has begun.
        let _request = self.active_requests.try_read();
        tokio::select! {
            biased;
            () = self.wait_until_stopped() => Err(self.fatal(&Fatal::Stopped)),
            result = call => Ok(result),
        }
    }

    /// Returns when the replica has stopped.
    pub(crate) async fn wait_until_stopped(&self) {
        // The sender belongs to `self`, so there is no error.
        let _ = self.stopped.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops the replica with a reason that its handles return. Afterwards its log is durable and its snapshot files do
    /// not change.
    pub(crate) async fn stop(&self, reason: &str) {
        self.mark_stopped(reason);
        self.parts.is_stopping.store(true, Ordering::Relaxed);
        // openraft logs an error for every request that it can no longer respond to.
        let _ = timeout(LAST_RESPONSES_TIMEOUT, self.active_requests.write()).await;
        lock(&self.tasks).drain(..).for_each(|task| task.abort());
        lock(&self.installation).take();
        if let Err(error) = self.parts.raft.shutdown().await {
            tracing::warn!(shard = self.parts.group.0, %error, "openraft did not shut down cleanly");
        }
        let latest_snapshot = self.parts.latest_snapshot.clone();
        // A failure is either a panic or a failure of the log, and both are already reported.
        let _ = runtime::spawn_blocking(move || latest_snapshot.close()).await;
        let _ = self.parts.log.flush().await;
    }

    /// Returns false if the replica had already stopped.
    fn mark_stopped(&self, reason: &str) -> bool {
        let is_first = self.stopped.send_if_modified(|stopped| {
            let is_first = stopped.is_none();
            stopped.get_or_insert_with(|| reason.to_owned());
            is_first
        });
        self.leadership.send_if_modified(|leadership| {
            let had_leader = leadership.leader.is_some() || leadership.is_ready;
            *leadership = Leadership { term: leadership.term, leader: None, is_ready: false };
            had_leader
        });
        is_first
    }

    /// Handles a Raft request of another node.
    pub(crate) async fn handle_request(self: &Arc<Self>, kind: u8, body: Bytes) -> Result<Bytes, String> {
        if kind == kind::INSTALL_SNAPSHOT {
            return self.handle_install_snapshot(body).await;
        }
        if kind == kind::SNAPSHOT_PART {
            return self.handle_snapshot_part(body).await;
        }
        // No guard: this request may stop the replica, which waits for all guards.
        if kind == kind::CHECKSUM {
            return self.handle_checksum(body).await;
        }
        let _request = self.begin_request().await?;
        match kind {
            kind::HEARTBEAT | kind::URGENT_HEARTBEAT => {
                let (_, request) = messages::decode_append_request(body).map_err(error_text)?;
                let response = self.parts.raft.append_entries(request).await.map_err(error_text)?.into();
                if !matches!(response, AppendResponse::HigherVote(_)) {
                    self.record_contact();
                }
                Ok(messages::encode_append_response(&response))
            }
            kind::VOTE => {
                let request = messages::decode_vote_request(body, self.parts.log.vote()).map_err(error_text)?;
                let response = match self.reject_below_vote_floor(&request) {
                    Some(rejection) => rejection,
                    None => self.parts.raft.vote(request).await.map_err(error_text)?,
                };
                Ok(messages::encode_vote_response(&response))
            }
            kind::PRE_VOTE => {
                let request = messages::decode_vote_request(body, self.parts.log.vote()).map_err(error_text)?;
                let response = match self.reject_below_vote_floor(&request) {
                    Some(rejection) => rejection,
                    None => self.parts.raft.pre_vote(request).await.map_err(error_text)?,
                };
                Ok(messages::encode_vote_response(&response))
            }
            kind::TRANSFER_LEADER if !self.may_campaign() => Err("the log is not complete yet".into()),
            kind::TRANSFER_LEADER => {
                let request = messages::decode_transfer_leader_request(body).map_err(error_text)?;
                self.expect_successor();
                let response = self.parts.raft.handle_transfer_leader(request).await.map_err(error_text)?;
                Ok(messages::encode_transfer_leader_response(&response))
            }
            _ => Err(format!("unknown kind {kind}")),
        }
    }
}

fn error_text(error: impl Display) -> String {
    error.to_string()
}

/// Publishes changes of leadership, and detects that the replica has failed.
async fn watch_group(replica: Arc<RaftReplica>, mut log_poisoned: watch::Receiver<Option<String>>) {
    let mut server = replica.parts.raft.server_metrics();
    let mut applied = replica.parts.applied.clone();
    let mut voted_term = replica.parts.log.voted_term();
    let log_failure = loop {
        let mut now = leadership_of(&replica, &server.borrow_and_update(), *applied.borrow_and_update());
        // openraft reports a later term only after the sync of its vote. A leader whose disk hangs would keep accepting requests.
        if *voted_term.borrow_and_update() > now.term && now.leader == Some(replica.parts.node) {
            now = Leadership { leader: None, is_ready: false, ..now };
        }
        let before = *replica.leadership.borrow();
        if before != now {
            replica.leadership.send_replace(now);
            log_leader_change(replica.parts.group, replica.parts.node, before, now);
        }
        let is_unready = now.leader == Some(replica.parts.node) && !now.is_ready;
        tokio::select! {
            changed = server.changed() => {
                if changed.is_err() {
                    break None;
                }
            }
            changed = applied.changed(), if is_unready => {
                if changed.is_err() {
                    break None;
                }
            }
            Ok(()) = voted_term.changed() => {}
            Ok(reason) = log_poisoned.wait_for(Option::is_some) => break reason.clone(),
        }
    };
    let reason = match log_failure {
        Some(reason) => reason,
        None => failure_reason(&replica).await,
    };
    // Aborting this task does not interrupt a poll in progress, which then sees that openraft has stopped.
    if replica.parts.is_stopping.load(Ordering::Relaxed) {
        return;
    }
    tracing::error!(shard = replica.parts.group.0, %reason, "replica failed");
    replica.mark_stopped(&reason);
    replica.parts.fail(&reason);
    if let Err(error) = replica.parts.raft.shutdown().await {
        tracing::warn!(shard = replica.parts.group.0, %error, "openraft did not shut down cleanly");
    }
}

/// Logged because a change of leader explains why clients were sent to another broker.
fn log_leader_change(group: GroupId, node: NodeId, before: Leadership, now: Leadership) {
    let was_leader = before.leader == Some(node);
    let is_leader = now.leader == Some(node);
    if is_leader && !was_leader {
        tracing::info!(shard = group.0, term = now.term, "became leader");
    } else if was_leader && !is_leader {
        tracing::info!(shard = group.0, term = now.term, leader = now.leader.map(|node| node.0), "no longer leader");
    }
}

/// The last error of openraft, which follows the end of the state machine by a moment. After a panic there is none.
async fn failure_reason(replica: &RaftReplica) -> String {
    let wait = replica.parts.raft.wait(Some(FAILURE_REASON_TIMEOUT));
    let error =
        wait.metrics(|now| now.running_state.is_err(), "failure").await.ok().and_then(|now| now.running_state.err());
    error.map_or_else(|| "openraft or the state machine has stopped".to_owned(), |error| error.to_string())
}

fn leadership_of(
    replica: &RaftReplica,
    server: &openraft::metrics::RaftServerMetrics<TypeConfig>,
    applied: LogPosition,
) -> Leadership {
    let term = server.vote.leader_id.term;
    // Before its vote is committed, the node is only a candidate.
    let leader = server.current_leader.filter(|_| server.vote.committed);
    let is_ready = leader == Some(replica.parts.node) && server.state == ServerState::Leader && applied.term == term;
    Leadership { term, leader, is_ready }
}
