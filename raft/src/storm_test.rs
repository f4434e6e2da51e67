//! Runs five nodes with power failures, network partitions, membership changes, leadership transfers and snapshots.
//! Afterwards all replicas must be equal and contain every acknowledged line once, in log order.
//!
//! For longer runs: `SEEDS=20 FIRST_SEED=100 SECONDS=18 cargo test -p milepost-raft --lib storm_test -- --nocapture`

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::log::disk_memory::MemoryDisk;
use crate::testing::{
    Journal, MemoryStore, TEST_TIMEOUT, eventually, node_set, openraft_panics, random_loopback, start_node,
};
use crate::*;

const GROUP: GroupId = GroupId(1);
const NODES: u64 = 5;
/// A membership change is retried after this time, because a majority may be missing.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit for the recovery of the group after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);
const PENDING_MAX: usize = 500;

struct StormNode {
    runtime: Runtime,
    raft: RaftNode,
    group: Option<RaftGroup<Journal>>,
}

impl StormNode {
    fn completes<T>(&self, change: impl Future<Output = Result<T, NodeError>>) -> bool {
        self.runtime.block_on(async { matches!(timeout(CHANGE_TIMEOUT, change).await, Ok(Ok(_))) })
    }
}

/// The numbers that were proposed as lines, with their results.
#[derive(Default)]
struct ProposedLines {
    next: u64,
    pending: Vec<(u64, Proposal<usize>)>,
    /// Number to log index.
    acknowledged: BTreeMap<u64, u64>,
    rejected: BTreeSet<u64>,
    unknown: usize,
}

impl ProposedLines {
    fn collect_results(&mut self) {
        for (number, mut proposal) in std::mem::take(&mut self.pending) {
            match (&mut proposal).now_or_never() {
                None => self.pending.push((number, proposal)),
                Some(Ok((at, _))) => {
                    self.acknowledged.insert(number, at.index);
                }
                Some(Err(ProposeError::NotLeader { .. })) => {
                    self.rejected.insert(number);
                }
                Some(Err(_)) => self.unknown += 1,
            }
        }
    }

    fn check(&self, lines: &[Bytes]) {
        let number_of = |line: &Bytes| std::str::from_utf8(line).unwrap().parse::<u64>().unwrap();
        let positions: BTreeMap<u64, usize> = lines.iter().map(number_of).zip(0..).collect();
        assert_eq!(positions.len(), lines.len(), "a line was applied twice");
        let lost: Vec<_> = self.acknowledged.keys().filter(|number| !positions.contains_key(number)).collect();
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
        let rejected: Vec<_> = self.rejected.iter().filter(|number| positions.contains_key(number)).collect();
        assert!(rejected.is_empty(), "rejected and applied: {rejected:?}");
        let mut in_log: Vec<_> = self.acknowledged.iter().map(|(number, index)| (index, positions[number])).collect();
        in_log.sort_unstable();
        assert!(in_log.is_sorted_by_key(|(_, position)| position), "applied in another order than in the log");
    }
}

#[derive(Debug, Default)]
#[allow(dead_code, reason = "printed")]
struct FaultCounts {
    power_cuts: usize,
    partitions: usize,
    moves: usize,
    cancelled_moves: usize,
    snapshots: usize,
    retired: usize,
}

struct Storm {
    dir: tempfile::TempDir,
    store: MemoryStore,
    rng: StdRng,
    disks: BTreeMap<NodeId, MemoryDisk>,
    /// The nodes that have power.
    machines: BTreeMap<NodeId, StormNode>,
    addresses: BTreeMap<NodeId, String>,
    /// Nodes without power, with the time of their restart.
    restarts: BTreeMap<NodeId, Instant>,
    partition_end: Option<Instant>,
    /// The voters that the group should have.
    voters: BTreeSet<NodeId>,
    /// The voters before a move that is still in progress.
    previous_voters: BTreeSet<NodeId>,
    proposed_lines: ProposedLines,
    counts: FaultCounts,
}

impl Storm {
    fn start(seed: u64) -> Storm {
        let mut storm = Storm {
            dir: tempfile::tempdir().unwrap(),
            store: MemoryStore::default(),
            rng: StdRng::seed_from_u64(seed),
            disks: (1..=NODES).map(|id| (NodeId(id), MemoryDisk::default())).collect(),
            machines: BTreeMap::new(),
            addresses: BTreeMap::new(),
            restarts: BTreeMap::new(),
            partition_end: None,
            voters: node_set([1, 2, 3]),
            previous_voters: BTreeSet::new(),
            proposed_lines: ProposedLines::default(),
            counts: FaultCounts::default(),
        };
        (1..=NODES).for_each(|id| storm.start_node(NodeId(id)));
        storm.open_and_close_replicas();
        let first = &storm.machines[&NodeId(1)];
        let group = first.group.as_ref().unwrap();
        first.runtime.block_on(group.initialize(storm.voters.clone())).unwrap();
        // Before that, a power cut can undo the initialization.
        eventually(|| storm.leader().is_some());
        storm
    }

    fn start_node(&mut self, id: NodeId) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut config = RaftConfig::new(random_loopback(), self.dir.path().join(id.to_string()));
        config.snapshot_entries = 40;
        config.kept_entries = 5;
        config.segment_bytes = 4 << 10;
        config.caught_up_entries = 20;
        // A false alarm would stop a replica permanently, and the test would then fail to recover.
        config.checksum_interval = Duration::from_millis(50);
        config.memory_disk = Some(self.disks[&id].clone());
        let raft = runtime.block_on(start_node(config, id, self.store.clone()));
        self.addresses.insert(id, raft.listen_addr().to_string());
        self.machines.insert(id, StormNode { runtime, raft, group: None });
        self.connect_all();
    }

    fn connect_all(&self) {
        for machine in self.machines.values() {
            self.addresses.iter().for_each(|(id, address)| machine.raft.set_address(*id, address.clone()));
        }
    }

    /// A node has an open replica exactly while it is a member, as with the broker's reconciler. Former members delete
    /// their data, also if they had no power when the group left them.
    fn open_and_close_replicas(&mut self) {
        let members: BTreeSet<NodeId> = self.voters.union(&self.previous_voters).copied().collect();
        for (id, machine) in &mut self.machines {
            if members.contains(id) && machine.group.is_none() {
                let opened = machine.runtime.block_on(machine.raft.open_group(GROUP, Arc::new(Journal::default())));
                machine.group =
                    Some(opened.unwrap_or_else(|error| panic!("node {id} does not open its replica: {error}")));
            } else if !members.contains(id) {
                if machine.group.take().is_some() {
                    machine.runtime.block_on(machine.raft.close_group(GROUP));
                }
                if machine.raft.closed_groups().contains(&ClosedGroup { id: GROUP, is_retired: false }) {
                    machine.runtime.block_on(machine.raft.retire_group(GROUP)).expect("deleted");
                    self.counts.retired += 1;
                }
            }
        }
    }

    fn leader(&self) -> Option<(&StormNode, &RaftGroup<Journal>)> {
        let open = self.machines.values().filter_map(|machine| Some((machine, machine.group.as_ref()?)));
        let ready = open.filter(|(_, group)| group.leadership().borrow().is_ready);
        ready.max_by_key(|(_, group)| group.leadership().borrow().term)
    }

    /// One step of the leader towards the target voters. Returns whether the group has reached them.
    fn change_members(&self) -> bool {
        let Some((machine, group)) = self.leader() else { return false };
        let actual = group.voters();
        let learners = group.learners();
        if self.voters == actual && !group.is_joint() {
            let removed = learners.iter().all(|node| machine.completes(group.remove_learner(*node)));
            // The read index confirms that this node still leads.
            return removed && group.is_membership_stable() && machine.runtime.block_on(group.read_index()).is_ok();
        }
        let mut missing = self.voters.iter().filter(|node| !actual.contains(node) && !learners.contains(node));
        if missing.all(|node| machine.completes(group.add_learner(*node)))
            && self.voters.iter().all(|node| actual.contains(node) || group.is_caught_up(*node))
        {
            machine.completes(group.change_voters(self.voters.clone(), false));
        }
        false
    }

    /// Pipelines the proposals, so that faults hit them at every stage.
    fn propose_lines(&mut self) {
        self.proposed_lines.collect_results();
        let count = self.rng.random_range(1..60);
        let mut proposed = Vec::new();
        if self.proposed_lines.pending.len() < PENDING_MAX
            && let Some((machine, group)) = self.leader()
        {
            let term = group.leadership().borrow().term;
            machine.runtime.block_on(async {
                for number in self.proposed_lines.next..self.proposed_lines.next + count {
                    let proposing = group.propose(Bytes::from(number.to_string()), term);
                    let Ok(Ok(proposal)) = timeout(Duration::from_millis(100), proposing).await else { break };
                    proposed.push((number, proposal));
                }
            });
        }
        self.proposed_lines.next += count;
        self.proposed_lines.pending.extend(proposed);
    }

    /// One round of maintenance and writes.
    fn advance(&mut self) {
        let now = Instant::now();
        let due: Vec<NodeId> = self.restarts.extract_if(.., |_, at| *at <= now).map(|(id, _)| id).collect();
        due.into_iter().for_each(|id| self.start_node(id));
        if self.partition_end.is_some_and(|end| end <= now) {
            self.partition_end = None;
            self.connect_all();
        }
        self.open_and_close_replicas();
        if self.change_members() {
            self.previous_voters.clear();
        }
        self.propose_lines();
    }

    fn inject_fault(&mut self) {
        match self.rng.random_range(0..12) {
            0..=3 => self.cut_power(),
            4 | 5 => self.begin_move(),
            6 => self.cancel_move(),
            7 => self.take_snapshot(),
            8 => self.transfer_leader(),
            9 | 10 => self.partition(),
            _ => {}
        }
    }

    /// Cuts the power of one node if all members are running, or sometimes of all nodes. Some of the unsynced bytes
    /// survive.
    fn cut_power(&mut self) {
        let all_members_run = self.voters.union(&self.previous_voters).all(|id| self.machines.contains_key(id));
        let count = if self.rng.random_bool(0.15) { self.machines.len() } else { usize::from(all_members_run) };
        for id in self.machines.keys().copied().sample(&mut self.rng, count) {
            self.machines.remove(&id).unwrap().runtime.shutdown_background();
            let disk = self.disks.get_mut(&id).unwrap();
            let rng = &mut self.rng;
            *disk = disk.crash(|unsynced| if rng.random_bool(0.5) { 0 } else { rng.random_range(0..=unsynced) });
            self.restarts.insert(id, Instant::now() + Duration::from_millis(rng.random_range(0..1_500)));
            self.counts.power_cuts += 1;
        }
    }

    fn begin_move(&mut self) {
        let mut nodes: Vec<NodeId> = (1..=NODES).map(NodeId).collect();
        nodes.shuffle(&mut self.rng);
        let target: BTreeSet<NodeId> = nodes.into_iter().take(3).collect();
        if self.previous_voters.is_empty() && target != self.voters {
            self.previous_voters = std::mem::replace(&mut self.voters, target);
            self.counts.moves += 1;
        }
    }

    /// The old and the new nodes stay members until the group has the old voters again.
    fn cancel_move(&mut self) {
        if self.previous_voters.len() == 3 {
            let members = self.voters.union(&self.previous_voters).copied().collect();
            self.voters = std::mem::replace(&mut self.previous_voters, members);
            self.counts.cancelled_moves += 1;
        }
    }

    fn take_snapshot(&mut self) {
        let open = self.machines.values().filter_map(|machine| Some((machine, machine.group.as_ref()?)));
        if let Some((machine, group)) = open.choose(&mut self.rng) {
            self.counts.snapshots += usize::from(machine.completes(group.snapshot_now()));
        }
    }

    fn transfer_leader(&mut self) {
        let mut rng = StdRng::seed_from_u64(self.rng.random());
        if let Some((machine, group)) = self.leader()
            && let Some(to) = group.voters().into_iter().choose(&mut rng)
        {
            machine.completes(group.transfer_leader(to));
        }
    }

    /// Partitions one node from the others, in one or both directions.
    fn partition(&mut self) {
        if self.partition_end.is_some() {
            return;
        }
        let Some(cut_off) = self.machines.keys().copied().choose(&mut self.rng) else { return };
        let to = self.rng.random_bool(0.7);
        let from = self.rng.random_bool(0.7);
        for (id, machine) in &self.machines {
            if *id != cut_off && to {
                machine.raft.remove_address(cut_off);
            }
            if *id == cut_off && from {
                (1..=NODES).for_each(|peer| machine.raft.remove_address(NodeId(peer)));
            }
        }
        self.partition_end = Some(Instant::now() + Duration::from_millis(self.rng.random_range(100..2_500)));
        self.counts.partitions += 1;
    }

    /// Ends all faults and waits until the group has its target voters and commits lines.
    fn recover(&mut self) {
        let now = Instant::now();
        self.restarts.values_mut().for_each(|at| *at = now);
        self.partition_end = Some(now);
        let acknowledged = self.proposed_lines.acknowledged.len();
        self.advance();
        while !self.previous_voters.is_empty() || self.proposed_lines.acknowledged.len() == acknowledged {
            assert!(now.elapsed() < RECOVERY_TIMEOUT, "the group does not recover: {}", self.describe());
            std::thread::sleep(Duration::from_millis(20));
            self.advance();
        }
    }

    fn describe(&self) -> String {
        let acknowledged = self.proposed_lines.acknowledged.len();
        let mut text = format!(
            "target voters {:?}, before {:?}, {acknowledged} lines acknowledged, {:?}",
            self.voters, self.previous_voters, self.counts
        );
        for (id, machine) in &self.machines {
            let Some(group) = &machine.group else { continue };
            let leadership = *group.leadership().borrow();
            let applied = *group.applied().borrow();
            let members = (group.voters(), group.learners());
            text += &format!("\nnode {id}: {leadership:?} {applied:?} {members:?} stopped {:?}", group.stop_reason());
        }
        text
    }

    fn check(&self) {
        eventually(|| self.leader().is_some());
        let (_, leader) = self.leader().expect("it was ready before");
        let last = leader.applied().borrow().index;
        let expected = leader.state_machine().lines();
        for id in &self.voters {
            let machine = &self.machines[id];
            let group = machine.group.as_ref().expect("a member has a replica");
            machine.runtime.block_on(group.wait_applied(last, TEST_TIMEOUT)).expect("the replica catches up");
            let lines = group.state_machine().lines();
            let difference = lines.iter().zip(&expected).position(|(one, other)| one != other);
            assert_eq!(difference, None, "node {id} differs from the leader from this line on");
        }
        self.proposed_lines.check(&expected);
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn acknowledged_lines_survive_power_cuts_partitions_and_moves() {
    let panics = openraft_panics();
    let first = setting("FIRST_SEED", 1);
    for seed in first..first + setting("SEEDS", 3) {
        println!("seed {seed}");
        let faults_end = Instant::now() + Duration::from_secs(setting("SECONDS", 6));
        let mut storm = Storm::start(seed);
        while Instant::now() < faults_end {
            storm.advance();
            storm.inject_fault();
            std::thread::sleep(Duration::from_millis(storm.rng.random_range(0..40)));
        }
        storm.recover();
        storm.check();
        let acknowledged = storm.proposed_lines.acknowledged.len();
        let unknown = storm.proposed_lines.unknown;
        println!("{acknowledged} lines acknowledged, {unknown} with unknown result, {:?}", storm.counts);
        assert_eq!(openraft_panics(), panics);
    }
}
