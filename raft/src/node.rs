mod committed;
mod seed;
mod statistics;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::apply::{Applier, ErasedStateMachine, StateMachineAdapter};
use crate::data_dir::{OpenedDataDir, open_data_dir};
use crate::dispatch::RequestDispatcher;
use crate::log::{GroupLog, GroupLogState, SharedLog};
use crate::network::GroupNetwork;
use crate::replica::{RaftReplica, ReplicaParts, compare_replicas};
use crate::snapshot::{LatestSnapshot, SnapshotDir};
use crate::snapshot_transfer::{SnapshotParts, SnapshotTransfer};
use crate::sync::lock;
use crate::transport::{
    CallerLimits, ConnectionClass, FIRST_RAFT_KIND, PeerConnections, PeerListener, TrafficCounters, TransportLimits,
};
use crate::types::{Raft, position};
use crate::{
    CallError, Caller, GroupId, LogPosition, NodeError, NodeId, NodeIdentity, PeerClient, PeerIdentity, RaftConfig,
    RaftGroup, Service, SnapshotStore, StateMachine, failover, heartbeat, runtime,
};

/// Closed connections that may wait for the failover task.
const CLOSED_CONNECTIONS_QUEUED_MAX: usize = 64;

/// A node: its log, its listener and the groups opened on it. Cheap to clone.
#[derive(Clone)]
pub struct RaftNode {
    inner: Arc<NodeState>,
}

struct NodeState {
    config: Arc<RaftConfig>,
    identity: Arc<NodeIdentity>,
    listen_addr: SocketAddr,
    snapshot_parts: SnapshotParts,
    snapshot_dir: SnapshotDir,
    log: SharedLog,
    /// Groups with data in the log that are not open.
    unopened: Mutex<BTreeMap<GroupId, GroupLogState>>,
    known_commits: Mutex<BTreeMap<GroupId, u64>>,
    /// Groups that are open or being opened.
    opened: Mutex<BTreeSet<GroupId>>,
    dispatcher: Arc<RequestDispatcher>,
    peers: PeerConnections,
    traffic: TrafficCounters,
    listener_task: AbortHandle,
    /// Reason of the first replica that stopped because of a failure.
    failed: watch::Sender<Option<String>>,
    heartbeat_task: AbortHandle,
    failover_task: AbortHandle,
    comparison_task: AbortHandle,
    /// Number of the next append stream. All groups share it.
    next_session: Arc<AtomicU32>,
}

impl RaftNode {
    /// Opens the log, recovers the groups in it and starts the listener.
    ///
    /// # Errors
    /// [`NodeError::Locked`], [`NodeError::WrongIdentity`], [`NodeError::LogMissing`], [`NodeError::Damaged`] and
    /// [`NodeError::Diverged`] need an operator. [`NodeError::Io`] and [`NodeError::Config`] name the cause.
    pub async fn start(
        config: RaftConfig,
        identity: NodeIdentity,
        snapshot_store: Arc<dyn SnapshotStore>,
        service: Arc<dyn Service>,
    ) -> Result<RaftNode, NodeError> {
        config.validate()?;
        if identity.node_id == NodeId(0) || identity.cluster_id.is_empty() || identity.cluster_id.len() > 255 {
            return Err(NodeError::Config("a node needs an id other than 0 and a cluster id of 1 to 255 bytes".into()));
        }
        let config = Arc::new(config);
        let identity = Arc::new(identity);
        let opening = runtime::spawn_blocking({
            let config = config.clone();
            let identity = identity.clone();
            move || open_data_dir(&config, &identity)
        });
        let OpenedDataDir { log, snapshot_dir, groups } =
            opening.await.map_err(|error| NodeError::Stopped(format!("opening the log panicked: {error}")))??;
        let limits = TransportLimits::of(&config);
        let traffic = TrafficCounters::default();
        let (closed_connections, closed) = mpsc::channel(CLOSED_CONNECTIONS_QUEUED_MAX);
        let dispatcher = Arc::new(RequestDispatcher::new(service, closed_connections));
        let operation = format!("listening on {}", config.listen);
        let listener = PeerListener {
            identity: identity.clone(),
            tls: config.tls.clone(),
            limits,
            callers: CallerLimits::new(&limits),
            traffic: traffic.clone(),
            dispatcher: dispatcher.clone(),
        };
        let (listen_addr, accepting) = listener.listen(config.listen).await.map_err(NodeError::io(operation))?;
        let listener_task = tokio::spawn(accepting).abort_handle();
        let heartbeat_task =
            tokio::spawn(heartbeat::send_heartbeats(dispatcher.clone(), config.clone())).abort_handle();
        let comparison_task =
            tokio::spawn(compare_replicas(dispatcher.clone(), config.checksum_interval)).abort_handle();
        let peers = PeerConnections::new(identity.clone(), config.tls.clone(), limits, traffic.clone());
        let failover_task = failover::replace_exited_leaders(closed, peers.clone(), dispatcher.clone());
        let inner = NodeState {
            snapshot_parts: SnapshotParts::new(snapshot_store, peers.clone(), &config),
            peers,
            failover_task: tokio::spawn(failover_task).abort_handle(),
            config,
            identity,
            listen_addr,
            snapshot_dir,
            log,
            unopened: Mutex::new(groups),
            known_commits: Mutex::default(),
            opened: Mutex::default(),
            dispatcher,
            traffic,
            listener_task,
            failed: watch::Sender::default(),
            heartbeat_task,
            comparison_task,
            next_session: Arc::default(),
        };
        Ok(RaftNode { inner: Arc::new(inner) })
    }

    /// The actual listen address. With port 0 in the configuration, it contains the port that the system chose.
    pub fn listen_addr(&self) -> SocketAddr {
        self.inner.listen_addr
    }

    /// The address that other nodes connect to.
    pub fn advertised_address(&self) -> String {
        let advertised = &self.inner.config.advertised_address;
        if advertised.is_empty() { self.inner.listen_addr.to_string() } else { advertised.clone() }
    }

    /// Closes the connections to a node that no longer exists, and removes its address and its traffic counters.
    pub fn forget_peer(&self, node: NodeId) {
        self.inner.peers.forget(node);
    }

    pub fn identity(&self) -> &NodeIdentity {
        &self.inner.identity
    }

    /// Sends requests to addresses, with the certificate of this node but without its id.
    pub fn client(&self) -> PeerClient {
        PeerClient { cluster_id: self.inner.identity.cluster_id.clone(), tls: self.inner.config.tls.clone() }
    }

    /// Sets the address of a node. Open connections to a different address are closed.
    pub fn set_address(&self, node: NodeId, address: String) {
        self.inner.peers.set_address(node, Some(address));
    }

    pub fn remove_address(&self, node: NodeId) {
        self.inner.peers.set_address(node, None);
    }

    /// Connects to an address, stores it as the address of the node that responds, and returns the id of that node. For
    /// addresses without a known node id, such as seeds. Takes at most [`RaftConfig::connect_timeout`]. The result may
    /// be this node itself.
    ///
    /// # Errors
    /// [`CallError::Unreachable`], also when a node of another cluster responds. It is safe to retry.
    pub async fn discover(&self, address: &str) -> Result<NodeId, CallError> {
        self.inner.peers.discover(address).await
    }

    /// All groups that have data in the log, open or not.
    pub fn groups_on_disk(&self) -> Vec<GroupId> {
        let unopened = lock(&self.inner.unopened);
        let opened = lock(&self.inner.opened);
        unopened.keys().chain(opened.iter()).copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Opens a group: restores the latest local snapshot, then replays the log. A group without data on disk waits
    /// until it is initialised or receives a message from a leader. If the call fails or is cancelled, it can be
    /// repeated with a new state machine.
    ///
    /// # Errors
    /// [`NodeError::AlreadyOpen`]; [`NodeError::Damaged`] when snapshot and log do not fit together;
    /// [`NodeError::Stopped`] when the state machine rejects the snapshot or an entry.
    pub async fn open_group<S: StateMachine>(&self, id: GroupId, machine: Arc<S>) -> Result<RaftGroup<S>, NodeError> {
        if !lock(&self.inner.opened).insert(id) {
            return Err(NodeError::AlreadyOpen(id));
        }
        let mut opening = OpeningGroup { node: &self.inner, id, is_open: false };
        let erased_machine = Arc::new(StateMachineAdapter(machine.clone()));
        let mut state = lock(&self.inner.unopened).get(&id).cloned().unwrap_or_default();
        // openraft gives a committed vote a full lease, to protect reads that depend on it. After a crash of all nodes, that
        // would only delay the election. The next heartbeat commits the vote again.
        state.vote.iter_mut().for_each(|vote| vote.committed = false);
        let log = GroupLog::new(id, self.inner.log.clone(), state).with_state_machine(erased_machine.clone());
        log.set_known_commit(lock(&self.inner.known_commits).get(&id).copied());
        let replica = self.start_replica(id, log, erased_machine).await?;
        opening.is_open = true;
        lock(&self.inner.unopened).remove(&id);
        Ok(RaftGroup::new(replica, machine, self.inner.config.body_bytes_max))
    }

    async fn start_replica(
        &self,
        group: GroupId,
        log: GroupLog,
        machine: Arc<dyn ErasedStateMachine>,
    ) -> Result<Arc<RaftReplica>, NodeError> {
        let inner = &self.inner;
        let latest_snapshot = LatestSnapshot::default();
        let dir = inner.snapshot_dir.clone();
        let opened = runtime::spawn_blocking(move || dir.open_latest(group)).await;
        let opened = opened.map_err(|error| NodeError::Stopped(format!("reading a snapshot panicked: {error}")))??;
        let snapshot_position = opened.as_ref().and_then(|file| file.meta.last_log_id.as_ref().map(position));
        if let Some(purged) = log.purged().as_ref().map(position)
            && snapshot_position < Some(purged)
        {
            return Err(NodeError::Damaged {
                file: inner.config.data_dir.join("snapshots"),
                position: 0,
                reason: format!("group {group}: the log begins after {purged:?}, but there is no snapshot up to there"),
            });
        }
        if let Some(file) = opened {
            latest_snapshot.set(Arc::new(file));
        }
        let has_secrets = machine.snapshot_without_secrets().is_some();
        let snapshot_transfer =
            Arc::new(SnapshotTransfer::new(inner.snapshot_parts.clone(), self.advertised_address(), has_secrets));
        let (progress, applied) = watch::channel(LogPosition::default());
        let applier = Applier::new(group, machine, inner.snapshot_dir.clone(), latest_snapshot.clone(), progress);
        let pending_reads = Arc::new(AtomicUsize::new(0));
        let is_stopping = Arc::new(AtomicBool::new(false));
        let network = GroupNetwork {
            group,
            peers: inner.peers.clone(),
            snapshot_transfer: snapshot_transfer.clone(),
            pending_reads: pending_reads.clone(),
            is_stopping: is_stopping.clone(),
            only_voters: Arc::default(),
            next_session: inner.next_session.clone(),
            install_timeout: inner.config.install_timeout,
        };
        let raft_config = Arc::new(inner.config.openraft_config(group)?);
        let built = Raft::build(inner.identity.node_id, raft_config, network.clone(), log.clone(), applier).await;
        let raft = built.map_err(|error| NodeError::Stopped(error.to_string()))?;
        if !log.may_campaign() {
            raft.runtime_config().elect(false);
        }
        let parts = ReplicaParts {
            group,
            node: inner.identity.node_id,
            raft: raft.clone(),
            network,
            log,
            config: inner.config.clone(),
            snapshot_dir: inner.snapshot_dir.clone(),
            latest_snapshot,
            snapshot_transfer,
            pending_reads,
            is_stopping,
            applied,
            log_poisoned: inner.log.poisoned(),
            failure: inner.failed.clone(),
        };
        // Registered before the replica sends its first vote request, so that the listener finds it.
        let replica = RaftReplica::start(parts);
        inner.dispatcher.insert(group, replica.clone());
        raft.run();
        Ok(replica)
    }

    /// Closes the group and keeps its data on disk, so that it can be opened again. Existing handles report that it has
    /// stopped. A removed member must keep its log: with an empty log it would consider the first members of the group
    /// as the current ones. The group is closed even if the caller is cancelled.
    pub async fn close_group(&self, id: GroupId) {
        let node = self.inner.clone();
        // In a task of its own, because the group could not be opened again if this stopped halfway.
        let closing = tokio::spawn(async move {
            let Some(replica) = node.dispatcher.remove(id) else { return };
            replica.stop("group is closed on this node").await;
            lock(&node.unopened).insert(id, replica.log().to_log_state());
            lock(&node.opened).remove(&id);
        });
        if let Err(error) = closing.await {
            tracing::error!(shard = id.0, %error, "closing a group failed");
        }
    }

    /// The groups that have data on disk and are not open.
    pub fn closed_groups(&self) -> Vec<ClosedGroup> {
        let unopened = lock(&self.inner.unopened);
        unopened.iter().map(|(id, state)| ClosedGroup { id: *id, is_retired: state.is_retired() }).collect()
    }

    /// Deletes the log and the snapshots of a closed group. The node may become a member of the group again: it keeps
    /// its vote and the id of its last entry, less than 100 bytes.
    ///
    /// The members of the group must not need the entries of this node any more.
    ///
    /// # Errors
    /// [`NodeError::AlreadyOpen`]; [`NodeError::Io`]: the call can be repeated.
    pub async fn retire_group(&self, id: GroupId) -> Result<(), NodeError> {
        // The group cannot be opened at the same time.
        if !lock(&self.inner.opened).insert(id) {
            return Err(NodeError::AlreadyOpen(id));
        }
        let _retiring = OpeningGroup { node: &self.inner, id, is_open: false };
        let Some(state) = lock(&self.inner.unopened).get(&id).cloned() else { return Ok(()) };
        let log = GroupLog::new(id, self.inner.log.clone(), state);
        log.retire().await.map_err(NodeError::io("retiring a group"))?;
        lock(&self.inner.unopened).insert(id, log.to_log_state());
        self.remove_snapshots(id).await
    }

    async fn remove_snapshots(&self, id: GroupId) -> Result<(), NodeError> {
        let dir = self.inner.snapshot_dir.clone();
        let removed = runtime::spawn_blocking(move || dir.remove_group(id)).await;
        removed.map_err(io::Error::other).flatten().map_err(NodeError::io("removing snapshots"))
    }

    /// Closes the group and deletes its data on disk. Existing handles report that it has stopped.
    ///
    /// Use this only if the node never becomes a member of the group again with the same node id. Otherwise it would
    /// receive the log from the beginning, consider the first members as the current ones, and could elect itself. Use
    /// [`RaftNode::close_group`] and [`RaftNode::retire_group`] in that case.
    ///
    /// # Errors
    /// [`NodeError::Io`]. The group is closed nevertheless, and the call can be repeated.
    pub async fn remove_group(&self, id: GroupId) -> Result<(), NodeError> {
        let log = match self.inner.dispatcher.remove(id) {
            Some(replica) => {
                replica.stop("group is removed from this node").await;
                replica.log().clone()
            }
            None => GroupLog::new(id, self.inner.log.clone(), GroupLogState::default()),
        };
        log.remove().await.map_err(NodeError::io("removing a group from the log"))?;
        self.remove_snapshots(id).await?;
        lock(&self.inner.unopened).remove(&id);
        lock(&self.inner.opened).remove(&id);
        Ok(())
    }

    /// Sends an application request and returns the response. A request to this node itself is passed to its own
    /// [`Service`].
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(&self, to: NodeId, kind: u8, body: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.call_on(ConnectionClass::Application, to, kind, body, within).await
    }

    /// Like [`RaftNode::call`], but over a separate connection, for responses so large that they would delay others.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call_bulk(&self, to: NodeId, kind: u8, body: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.call_on(ConnectionClass::Bulk, to, kind, body, within).await
    }

    async fn call_on(
        &self,
        class: ConnectionClass,
        to: NodeId,
        kind: u8,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let inner = &self.inner;
        let is_allowed = kind < FIRST_RAFT_KIND && inner.dispatcher.service().may_send(kind);
        if !is_allowed || body.len() > inner.config.body_bytes_max {
            return Err(CallError::Unreachable("kind or length of the request is not allowed".into()));
        }
        if to == inner.identity.node_id {
            let caller = Caller { node: to, identity: PeerIdentity::Unverified };
            let response = tokio::spawn(inner.dispatcher.service().call(caller, kind, body));
            return match timeout(within, response).await {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(error)) => Err(CallError::OutcomeUnknown(error.to_string())),
                Err(_) => Err(CallError::OutcomeUnknown("no response in time".into())),
            };
        }
        let deadline = Instant::now() + within;
        let connecting = inner.peers.connection(to, class);
        let connection =
            timeout(within, connecting).await.map_err(|_| CallError::Unreachable("no connection in time".into()))??;
        let mut request = connection.send_request(kind, body, false)?;
        request.response(deadline.saturating_duration_since(Instant::now())).await
    }

    /// True if the process of the node has exited and no other process has taken over its address: the machine refuses
    /// connections. A node that only does not respond has not exited. Detected for nodes that this node connects to,
    /// such as the followers of a leader, and for failed leaders. Verified with a new connection attempt, which takes
    /// at most [`RaftConfig::connect_timeout`].
    pub async fn has_exited(&self, node: NodeId) -> bool {
        self.inner.peers.has_exited(node).await
    }

    /// Returns when a replica has stopped because of a failure, with the reason: for example a full or broken disk, or
    /// an entry that its state machine cannot decode. The replica does not restart in this process.
    pub async fn wait_for_failure(&self) -> String {
        let mut failed = self.inner.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await.expect("the sender is in this node");
        reason.clone().unwrap_or_default()
    }

    /// Transfers the leadership of all groups that this node leads, within a time limit. Its replicas continue as
    /// followers.
    pub async fn transfer_leadership(&self) {
        let replicas = self.inner.dispatcher.replicas();
        let transfers = join_all(replicas.iter().map(|replica| replica.transfer_leadership()));
        let _ = timeout(self.inner.config.shutdown_timeout, transfers).await;
    }

    /// Transfers leadership to followers with equal logs, within a time limit, then stops everything.
    pub async fn shutdown(&self) {
        let replicas = self.inner.dispatcher.replicas();
        let stopping = join_all(replicas.iter().map(|replica| replica.shut_down()));
        if timeout(self.inner.config.shutdown_timeout, stopping).await.is_err() {
            tracing::warn!("groups did not transfer leadership in time");
            join_all(replicas.iter().map(|replica| replica.stop("node is shut down"))).await;
        }
        for replica in replicas {
            self.inner.dispatcher.remove(replica.group());
        }
        self.inner.listener_task.abort();
        self.inner.heartbeat_task.abort();
        self.inner.failover_task.abort();
        self.inner.comparison_task.abort();
        self.inner.peers.close_all();
        self.inner.log.close().await;
    }

    #[cfg(test)]
    pub(crate) fn connection_requests(&self, node: NodeId) -> u64 {
        self.inner.peers.connection_requests(node)
    }
}

/// A group in [`NodeState::opened`]. Removes it from there when dropped, unless it is open by then.
struct OpeningGroup<'a> {
    node: &'a NodeState,
    id: GroupId,
    is_open: bool,
}

impl Drop for OpeningGroup<'_> {
    fn drop(&mut self) {
        if !self.is_open {
            lock(&self.node.opened).remove(&self.id);
        }
    }
}

impl Drop for NodeState {
    fn drop(&mut self) {
        self.listener_task.abort();
        self.heartbeat_task.abort();
        self.failover_task.abort();
        self.comparison_task.abort();
    }
}

/// A group with data on disk that is not open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedGroup {
    pub id: GroupId,
    /// See [`RaftNode::retire_group`].
    pub is_retired: bool,
}

/// Shows how well the groups of a node share the syncs of its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSyncs {
    pub operations: u64,
    pub syncs: u64,
}
