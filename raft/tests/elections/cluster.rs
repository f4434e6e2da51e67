//! Nodes with the default settings on a simulated network. Each proposes entries in the groups that it leads.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use milepost_raft::Leadership;
use milepost_raft::simulation::{Machine, cut_power, machine};
use milepost_raft::*;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::sleep;
use turmoil::Sim;

const PORT: u16 = 9000;
const PROPOSAL_INTERVAL: Duration = Duration::from_millis(200);

pub fn host(node: u64) -> String {
    format!("node{node}")
}

/// A state machine without state, and a store and a service that nothing calls.
struct Empty;

impl StateMachine for Empty {
    type Response = ();

    fn apply(&self, _: LogPosition, _: Bytes) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn snapshot(&self) -> WriteSnapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&self, _: LogPosition, _: &mut dyn Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

impl SnapshotStore for Empty {
    fn new_key(&self, _: GroupId, _: LogPosition) -> String {
        unreachable!("the logs are too short for a snapshot")
    }

    fn put_part(&self, _: &str, _: u32, _: Bytes) -> BoxFuture<'_, io::Result<()>> {
        unreachable!("there is no key")
    }

    fn get_part(&self, _: &str, _: u32) -> BoxFuture<'_, io::Result<Bytes>> {
        unreachable!("there is no key")
    }
}

impl Service for Empty {
    fn call(&self, _: Caller, _: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        unreachable!("the nodes send only Raft requests")
    }
}

/// The last proposal of a group that has succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Commit {
    pub leader: u64,
    pub term: u64,
    proposed_at: Duration,
}

#[derive(Default)]
struct Shared {
    commits: BTreeMap<u32, Commit>,
    machines: BTreeMap<u64, Arc<Machine>>,
    /// The leader of group 0 proposes no more, and transfers leadership to this node.
    successor: Option<u64>,
    is_idle: bool,
    nodes: BTreeMap<u64, RaftNode>,
    /// Of group 0, as each node sees it.
    leadership: BTreeMap<u64, watch::Receiver<Leadership>>,
}

pub struct Cluster {
    pub sim: Sim<'static>,
    shared: Rc<RefCell<Shared>>,
    dir: TempDir,
    nodes: u64,
    groups: u32,
    /// The messages from this node pass although its links are held.
    only_sends: Option<u64>,
}

impl Cluster {
    /// Returns when all groups commit. Node 1 leads them.
    pub fn start(seed: u64, nodes: u64, groups: u32) -> Cluster {
        let sim = turmoil::Builder::new()
            .simulation_duration(Duration::from_secs(3_600))
            .tick_duration(Duration::from_millis(5))
            .max_message_latency(Duration::from_millis(5))
            .tcp_capacity(65_536)
            .rng_seed(seed)
            .build();
        let mut cluster =
            Cluster { sim, shared: Rc::default(), dir: tempfile::tempdir().unwrap(), nodes, groups, only_sends: None };
        for node in 1..=nodes {
            let config = RaftConfig::new(([0, 0, 0, 0], PORT).into(), cluster.dir.path().join(host(node)));
            let shared = cluster.shared.clone();
            cluster.sim.host(host(node), move || run_node(config.clone(), node, nodes, groups, shared.clone()));
        }
        cluster.time_until_commits();
        cluster.advance(Duration::from_secs(1).mul_f64(1.0 + rand::random::<f64>()));
        assert!((0..groups).all(|group| cluster.last_commit(group).leader == 1));
        cluster
    }

    fn step(&mut self) {
        self.sim.step().unwrap();
        if let Some(sender) = self.only_sends.map(|node| self.sim.lookup(host(node))) {
            self.sim.links(|links| {
                links.flatten().filter(|message| message.pair().0.ip() == sender).for_each(|message| message.deliver());
            });
        }
    }

    pub fn advance(&mut self, time: Duration) {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step();
        }
    }

    /// Continues until each group has committed an entry that was proposed after this call.
    pub fn time_until_commits(&mut self) -> Duration {
        let start = self.sim.elapsed();
        while self.shared.borrow().commits.values().filter(|at| at.proposed_at > start).count() < self.groups as usize {
            assert!(self.sim.elapsed() - start < Duration::from_secs(200), "{:?}", self.shared.borrow().commits);
            self.step();
        }
        self.sim.elapsed() - start
    }

    pub fn last_commit(&self, group: u32) -> Commit {
        self.shared.borrow().commits[&group]
    }

    pub fn is_ready(&self, node: u64) -> bool {
        self.shared.borrow().leadership[&node].borrow().is_ready
    }

    pub fn set_sync_time(&self, nodes: impl IntoIterator<Item = u64>, time: Duration) {
        for node in nodes {
            self.shared.borrow().machines[&node].disk_delay_ms.store(time.as_millis() as u64, Relaxed);
        }
    }

    pub fn transfer_to(&self, successor: u64) {
        self.shared.borrow_mut().successor = Some(successor);
    }

    pub fn set_proposing(&self, is_proposing: bool) {
        self.shared.borrow_mut().is_idle = !is_proposing;
    }

    /// The node still responds to requests of the peer.
    pub fn forget_address(&self, node: u64, peer: u64) {
        self.shared.borrow().nodes[&node].remove_address(NodeId(peer));
    }

    /// Ends the process. Its machine refuses connections, and loses the bytes that are not synced.
    pub fn crash(&mut self, node: u64) {
        self.shared.borrow_mut().nodes.remove(&node);
        self.sim.crash(host(node));
        cut_power(&self.dir.path().join(host(node)), |_| 0);
    }

    /// Holds all messages from and to the node.
    pub fn freeze(&self, node: u64) {
        (1..=self.nodes).filter(|other| *other != node).for_each(|other| self.sim.hold(host(node), host(other)));
    }

    /// A partition of turmoil would refuse connections, which looks like an exit.
    pub fn stop_receiving(&mut self, node: u64) {
        self.freeze(node);
        self.only_sends = Some(node);
    }

    pub fn resume(&self, node: u64) {
        (1..=self.nodes).filter(|other| *other != node).for_each(|other| self.sim.release(host(node), host(other)));
    }
}

async fn run_node(
    config: RaftConfig,
    id: u64,
    nodes: u64,
    groups: u32,
    shared: Rc<RefCell<Shared>>,
) -> turmoil::Result {
    shared.borrow_mut().machines.insert(id, machine());
    let identity = NodeIdentity { cluster_id: "test".into(), node_id: NodeId(id) };
    let node = RaftNode::start(config, identity, Arc::new(Empty), Arc::new(Empty)).await?;
    shared.borrow_mut().nodes.insert(id, node.clone());
    let voters = BTreeSet::from_iter((1..=nodes).map(NodeId));
    voters.iter().for_each(|voter| node.set_address(*voter, format!("{}:{PORT}", host(voter.0))));
    let run_group = async |number| {
        let group = node.open_group(GroupId(number), Arc::new(Empty)).await.unwrap();
        if number == 0 {
            shared.borrow_mut().leadership.insert(id, group.leadership());
        }
        if id == 1 {
            group.initialize(voters.clone()).await.unwrap();
        }
        loop {
            sleep(PROPOSAL_INTERVAL).await;
            let leadership = *group.leadership().borrow();
            if !leadership.is_ready {
                continue;
            }
            let successor = shared.borrow_mut().successor.take_if(|_| number == 0);
            if let Some(successor) = successor {
                // The tests look at the next commit instead.
                let _ = group.transfer_leader(NodeId(successor)).await;
                continue;
            }
            if shared.borrow().is_idle {
                continue;
            }
            let commit = Commit { leader: id, term: leadership.term, proposed_at: turmoil::sim_elapsed().unwrap() };
            let (proposal, shared) = (group.propose(Bytes::new(), commit.term).await.unwrap(), shared.clone());
            tokio::task::spawn_local(async move {
                if proposal.await.is_ok() {
                    shared.borrow_mut().commits.insert(number, commit);
                }
            });
        }
    };
    join_all((0..groups).map(run_group)).await;
    Ok(())
}
