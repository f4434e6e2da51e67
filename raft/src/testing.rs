//! Complete nodes that communicate over loopback. Each has its own runtime, so that a test can kill it without a
//! shutdown.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Once};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tracing::Dispatch;

use crate::log::GroupLog;
use crate::types::{EntryPayload, LogEntry, Membership, Payload, log_id};
use crate::*;

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A random loopback address with port 0. A leader keeps connecting to a stopped node. On a shared address, a node of
/// another test could reuse the port and follow that leader.
pub(crate) fn random_loopback() -> SocketAddr {
    ([127, rand::random_range(1..255), rand::random(), rand::random()], 0).into()
}

pub(crate) fn node_set<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

/// A joint membership with a learner.
pub(crate) fn sample_membership() -> Membership {
    Membership::new_with_defaults(vec![node_set([1, 2, 3]), node_set([2, 3, 300])], [NodeId(4)])
}

/// One entry of each kind.
pub(crate) fn sample_entries() -> Vec<LogEntry> {
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Payload(Bytes::from_static(b"a payload"))),
        EntryPayload::Membership(sample_membership()),
    ];
    (8..).zip(payloads).map(|(index, payload)| LogEntry { log_id: log_id(2, index), payload }).collect()
}

/// A state machine that stores all applied payloads in order, and separately all appended ones.
#[derive(Default)]
pub(crate) struct Journal {
    lines: Mutex<Vec<Bytes>>,
    appended: Mutex<Vec<Bytes>>,
}

impl Journal {
    pub(crate) fn lines(&self) -> Vec<Bytes> {
        self.lines.lock().unwrap().clone()
    }

    pub(crate) fn appended(&self) -> Vec<Bytes> {
        self.appended.lock().unwrap().clone()
    }
}

impl StateMachine for Journal {
    /// The number of lines after this one was applied.
    type Response = usize;

    fn apply(&self, _at: LogPosition, payload: Bytes) -> Result<usize, StateMachineError> {
        if &payload[..] == b"unknown kind" {
            return Err(StateMachineError("unknown kind".into()));
        }
        let mut lines = self.lines.lock().unwrap();
        lines.push(payload);
        Ok(lines.len())
    }

    fn appended(&self, payload: &Bytes) {
        self.appended.lock().unwrap().push(payload.clone());
    }

    fn snapshot(&self) -> WriteSnapshot {
        let lines = self.lines();
        Box::new(move |out| {
            for line in lines {
                out.write_all(&(line.len() as u32).to_be_bytes())?;
                out.write_all(&line)?;
            }
            Ok(())
        })
    }

    fn restore(&self, _at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes).map_err(|error| StateMachineError(error.to_string()))?;
        let mut snapshot = Bytes::from(bytes);
        let mut lines = Vec::new();
        while snapshot.has_remaining() {
            let length = snapshot.get_u32() as usize;
            lines.push(snapshot.split_to(length));
        }
        *self.lines.lock().unwrap() = lines;
        Ok(())
    }
}

#[derive(Clone, Default)]
pub(crate) struct MemoryStore {
    parts: Arc<Mutex<HashMap<(String, u32), Bytes>>>,
    keys: Arc<AtomicUsize>,
    /// So many of the next requests fail.
    pub(crate) failures: Arc<AtomicUsize>,
    /// Duration of each request.
    pub(crate) delay: Arc<Mutex<Duration>>,
}

impl MemoryStore {
    /// Decides the outcome of a request.
    async fn request(self) -> io::Result<()> {
        let delay = *self.delay.lock().unwrap();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let fails = self.failures.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        if fails { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }

    pub(crate) fn len(&self) -> usize {
        self.parts.lock().unwrap().len()
    }

    pub(crate) fn lose_all(&self) {
        self.parts.lock().unwrap().clear();
    }
}

impl SnapshotStore for MemoryStore {
    fn new_key(&self, group: GroupId, at: LogPosition) -> String {
        format!("{group}/{}-{}", at.index, self.keys.fetch_add(1, Ordering::Relaxed))
    }

    fn put_part(&self, key: &str, part: u32, bytes: Bytes) -> BoxFuture<'_, io::Result<()>> {
        let key = (key.to_owned(), part);
        Box::pin(async move {
            self.clone().request().await?;
            self.parts.lock().unwrap().insert(key, bytes);
            Ok(())
        })
    }

    fn get_part(&self, key: &str, part: u32) -> BoxFuture<'_, io::Result<Bytes>> {
        let key = (key.to_owned(), part);
        Box::pin(async move {
            self.clone().request().await?;
            let found = self.parts.lock().unwrap().get(&key).cloned();
            found.ok_or_else(|| io::ErrorKind::NotFound.into())
        })
    }
}

/// Responds with the id of the caller and the request body. Never responds to kind 9. Responds to kind 10 with
/// the number of bytes in the body.
pub(crate) struct Echo;

impl Service for Echo {
    fn call(&self, caller: Caller, kind: u8, body: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            if kind == 9 {
                std::future::pending::<()>().await;
            }
            if kind == 10 {
                return vec![0; u32::from_be_bytes(body[..].try_into().unwrap()) as usize].into();
            }
            let mut out = BytesMut::new();
            out.put_u64(caller.node.0);
            out.put(body);
            out.freeze()
        })
    }
}

pub(crate) struct TestNode {
    pub(crate) runtime: Runtime,
    pub(crate) raft: RaftNode,
    pub(crate) groups: Vec<RaftGroup<Journal>>,
}

impl TestNode {
    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub(crate) fn group(&self) -> &RaftGroup<Journal> {
        &self.groups[0]
    }

    pub(crate) fn id(&self) -> NodeId {
        self.raft.identity().node_id
    }

    /// Stops the node without a shutdown.
    pub(crate) fn kill(self) {
        self.runtime.shutdown_background();
    }

    /// Proposes a payload in the current term and waits for its result.
    pub(crate) fn write(&self, payload: &[u8]) -> Result<(LogPosition, usize), ProposeError> {
        let term = self.group().leadership().borrow().term;
        let payload = Bytes::copy_from_slice(payload);
        self.run(async { self.group().propose(payload, term).await?.await })
    }

    /// Proposes all lines without waiting in between, then waits for all commits. Returns the last position.
    pub(crate) fn write_lines(&self, lines: impl IntoIterator<Item = Bytes>) -> LogPosition {
        let term = self.group().leadership().borrow().term;
        self.run(async {
            let mut proposals = Vec::new();
            for line in lines {
                proposals.push(self.group().propose(line, term).await.expect("enqueued"));
            }
            let committed = futures::future::try_join_all(proposals).await.expect("committed");
            committed.last().expect("at least one line").0
        })
    }

    pub(crate) fn log(&self) -> &GroupLog {
        self.group().log()
    }

    pub(crate) fn wait_for_lines(&self, count: usize) -> Vec<Bytes> {
        let mut applied = self.group().applied();
        let machine = self.group().state_machine().clone();
        let reached = applied.wait_for(|_| machine.lines().len() >= count);
        self.run(async { tokio::time::timeout(TEST_TIMEOUT, reached).await.map(|_| ()) }).expect("applied in time");
        machine.lines()
    }
}

pub(crate) struct RaftTestCluster {
    dir: TempDir,
    pub(crate) store: MemoryStore,
    pub(crate) nodes: Vec<TestNode>,
    pub(crate) groups: u32,
    pub(crate) adjust: fn(&mut RaftConfig),
    subscriber: Dispatch,
    addresses: HashMap<NodeId, String>,
}

impl RaftTestCluster {
    /// Starts nodes 1..=count with the groups 1..=groups. Waits until every replica has the membership and a leader.
    pub(crate) fn start(count: u64, groups: u32, adjust: fn(&mut RaftConfig)) -> Self {
        RaftTestCluster::start_with_subscriber(count, groups, adjust, Dispatch::none())
    }

    /// Sends the log messages of the nodes to `subscriber`.
    pub(crate) fn start_with_subscriber(
        count: u64,
        groups: u32,
        adjust: fn(&mut RaftConfig),
        subscriber: impl Into<Dispatch>,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let store = MemoryStore::default();
        let mut cluster = RaftTestCluster {
            dir,
            store,
            nodes: vec![],
            groups,
            adjust,
            subscriber: subscriber.into(),
            addresses: HashMap::new(),
        };
        (1..=count).for_each(|id| cluster.add(NodeId(id)));
        let voters: BTreeSet<NodeId> = (1..=count).map(NodeId).collect();
        for group in &cluster.nodes[0].groups {
            cluster.nodes[0].run(group.initialize(voters.clone())).expect("initialized");
        }
        // A heartbeat can name the leader before the first entry arrives. A replica without that entry cannot campaign.
        let has_joined =
            |group: &RaftGroup<Journal>| group.voters() == voters && group.leadership().borrow().leader.is_some();
        eventually(|| cluster.nodes.iter().flat_map(|node| &node.groups).all(has_joined));
        cluster
    }

    pub(crate) fn data_dir(&self, id: NodeId) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    /// Starts or restarts a node and opens its groups.
    pub(crate) fn add(&mut self, id: NodeId) {
        let subscriber = self.subscriber.clone();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .on_thread_start(move || {
                // Active until the thread ends.
                std::mem::forget(tracing::dispatcher::set_default(&subscriber));
            })
            .build();
        let runtime = runtime.expect("a runtime");
        let mut config = RaftConfig::new(random_loopback(), self.data_dir(id));
        // Many elections in a short time.
        [config.heartbeat_interval, config.election_timeout_min, config.election_timeout_max] =
            [160, 320, 420].map(Duration::from_millis);
        (self.adjust)(&mut config);
        let raft = runtime.block_on(start_node(config, id, self.store.clone()));
        self.addresses.insert(id, raft.listen_addr().to_string());
        let open = |group| runtime.block_on(raft.open_group(group, Arc::new(Journal::default()))).expect("opened");
        let groups = (1..=self.groups).map(GroupId).map(open).collect();
        self.nodes.push(TestNode { runtime, raft, groups });
        for node in &self.nodes {
            for (id, address) in &self.addresses {
                node.raft.set_address(*id, address.clone());
            }
        }
    }

    pub(crate) fn take(&mut self, id: NodeId) -> TestNode {
        let at = self.nodes.iter().position(|node| node.id() == id).expect("a running node");
        self.nodes.swap_remove(at)
    }

    pub(crate) fn node(&self, id: NodeId) -> &TestNode {
        self.nodes.iter().find(|node| node.id() == id).expect("a running node")
    }

    /// Waits until a node leads group 1 and is ready, and returns it.
    pub(crate) fn leader(&self) -> &TestNode {
        let ready = |node: &&TestNode| node.group().leadership().borrow().is_ready;
        eventually(|| self.nodes.iter().any(|node| ready(&node)));
        self.nodes.iter().find(ready).expect("it was ready before")
    }

    pub(crate) fn leader_id(&self) -> NodeId {
        self.leader().id()
    }

    /// A follower of the current leader. A leader can be ready before every follower has received its first message.
    pub(crate) fn follower(&self) -> &TestNode {
        let leader = self.leader_id();
        let follower = self.nodes.iter().find(|node| node.id() != leader).expect("several nodes");
        eventually(|| follower.group().leadership().borrow().leader == Some(leader));
        follower
    }
}

/// Polls a condition that has no event to wait for, such as a leader among several nodes or a counter of openraft.
pub(crate) fn eventually(condition: impl Fn() -> bool) {
    let until = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < until, "the condition did not become true in time");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Retries while the directory is locked: the log writer of a killed node takes a moment to stop.
pub(crate) async fn start_node(config: RaftConfig, id: NodeId, store: MemoryStore) -> RaftNode {
    let identity = NodeIdentity { cluster_id: "test".into(), node_id: id };
    let until = Instant::now() + TEST_TIMEOUT;
    loop {
        match RaftNode::start(config.clone(), identity.clone(), Arc::new(store.clone()), Arc::new(Echo)).await {
            Ok(node) => return node,
            Err(NodeError::Locked(_)) if Instant::now() < until => tokio::time::sleep(Duration::from_millis(5)).await,
            Err(error) => panic!("node {id} does not start: {error}"),
        }
    }
}

/// Suspends a thread at a fixed point of the code, as the scheduler may do at any time. Open unless a test closes it.
#[derive(Clone, Default)]
pub(crate) struct ThreadGate(Arc<(Mutex<GateState>, Condvar)>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum GateState {
    #[default]
    Open,
    Closed,
    /// Closed, and a thread is waiting.
    Reached,
}

impl ThreadGate {
    pub(crate) fn pass(&self) {
        if *self.lock() == GateState::Open {
            return;
        }
        // Other tasks of this worker thread continue.
        tokio::task::block_in_place(|| {
            let mut state = self.lock();
            if *state != GateState::Open {
                *state = GateState::Reached;
                self.0.1.notify_all();
                self.wait_while(state, |state| state == GateState::Reached);
            }
        });
    }

    /// Stops the next thread that arrives. A thread that is already waiting continues.
    pub(crate) fn close(&self) {
        self.set(GateState::Closed);
    }

    pub(crate) fn wait_until_reached(&self) {
        self.wait_while(self.lock(), |state| state != GateState::Reached);
    }

    pub(crate) fn open(&self) {
        self.set(GateState::Open);
    }

    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.0.0.lock().unwrap()
    }

    fn set(&self, state: GateState) {
        *self.lock() = state;
        self.0.1.notify_all();
    }

    fn wait_while(&self, state: MutexGuard<'_, GateState>, condition: impl Fn(GateState) -> bool) {
        let waited = self.0.1.wait_timeout_while(state, TEST_TIMEOUT, |state| condition(*state));
        assert!(!waited.unwrap().1.timed_out(), "the gate was not reached or not opened");
    }
}

/// The number of panics inside openraft since the first call. A replica may continue after one of its tasks has
/// panicked.
pub(crate) fn openraft_panics() -> usize {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let next = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if panic.location().is_some_and(|at| at.file().contains("openraft")) {
                PANICS.fetch_add(1, Ordering::Relaxed);
            }
            next(panic);
        }));
    });
    PANICS.load(Ordering::Relaxed)
}
