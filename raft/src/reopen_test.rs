//! Groups that are closed on a node and opened again.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;

use crate::log::disk_memory::MemoryDisk;
use crate::log::recover;
use crate::testing::{Journal, MemoryStore, RaftTestCluster, TestNode, ThreadGate, eventually, node_set, start_node};
use crate::*;

/// A journal that writes its snapshots only while the gate is open.
#[derive(Default)]
struct SlowJournal {
    journal: Journal,
    gate: ThreadGate,
}

impl StateMachine for SlowJournal {
    type Response = usize;

    fn apply(&self, at: LogPosition, payload: Bytes) -> Result<usize, StateMachineError> {
        self.journal.apply(at, payload)
    }

    fn snapshot(&self) -> WriteSnapshot {
        let write = self.journal.snapshot();
        let gate = self.gate.clone();
        Box::new(move |out| {
            gate.pass();
            write(out)
        })
    }

    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        self.journal.restore(at, snapshot)
    }
}

fn manual_snapshots(config: &mut RaftConfig) {
    config.snapshot_entries = u64::MAX;
    config.kept_entries = 5;
}

/// Opens group 2 and writes some lines to it.
fn open_and_write(node: &TestNode, machine: &Arc<SlowJournal>) -> RaftGroup<SlowJournal> {
    let group = node.run(node.raft.open_group(GroupId(2), machine.clone())).expect("opened");
    node.run(async {
        group.initialize(node_set([1])).await.expect("initialized");
        let term = group.leadership().wait_for(|now| now.is_ready).await.expect("running").term;
        for _ in 0..20 {
            let proposal = group.propose(Bytes::from_static(b"x"), term).await.expect("enqueued");
            proposal.await.expect("committed");
        }
    });
    group
}

#[test]
fn a_snapshot_that_is_written_while_its_group_closes_does_not_replace_a_newer_one() {
    let mut cluster = RaftTestCluster::start(1, 1, manual_snapshots);
    let node = cluster.leader();
    let slow = Arc::new(SlowJournal::default());
    slow.gate.close();
    let group = open_and_write(node, &slow);
    let late_snapshot = node.runtime.spawn(async move { group.snapshot_now().await });
    slow.gate.wait_until_reached();
    node.run(node.raft.close_group(GroupId(2)));

    let reopened = open_and_write(node, &Arc::default());
    node.run(reopened.snapshot_now()).expect("written");
    slow.gate.open();
    node.run(late_snapshot).expect("no panic").expect_err("the replica is closed");

    let node = cluster.take(NodeId(1));
    node.run(node.raft.shutdown());
    drop(node);
    cluster.add(NodeId(1));
    let node = cluster.node(NodeId(1));
    let restored = Arc::new(SlowJournal::default());
    node.run(node.raft.open_group(GroupId(2), restored.clone())).expect("the snapshot that the log begins after");
    assert_eq!(restored.journal.lines().len(), 40);
}

#[test]
fn a_closed_group_keeps_its_durable_entries_after_a_power_failure() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let disk = MemoryDisk::default();
    let mut config = RaftConfig::new(([127, 0, 0, 1], 0).into(), dir.path());
    config.memory_disk = Some(disk.clone());
    let raft = runtime.block_on(start_node(config, NodeId(1), MemoryStore::default()));
    let node = TestNode { runtime, raft, groups: vec![] };
    open_and_write(&node, &Arc::default());
    node.run(node.raft.close_group(GroupId(2)));
    let recovered = recover(&disk.crash(|_| 0), node.raft.identity()).expect("an undamaged log");
    let group = &recovered.groups[&GroupId(2)];
    assert_eq!(group.committed, group.entries.last().map(|entry| entry.log_id));
}

#[test]
fn a_group_can_be_opened_after_a_cancelled_attempt() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().max_blocking_threads(1).build();
    let runtime = runtime.expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let config = RaftConfig::new(([127, 0, 0, 1], 0).into(), dir.path());
    let raft = runtime.block_on(start_node(config, NodeId(1), MemoryStore::default()));
    let open = || raft.open_group(GroupId(1), Arc::new(Journal::default()));
    // The snapshot is read on the only blocking thread, which is occupied.
    let (release, released) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || released.recv());
    assert!(runtime.block_on(async { open().now_or_never() }).is_none());
    drop(release);
    runtime.block_on(open()).expect("opened");
}

#[test]
fn a_group_can_be_opened_after_the_caller_that_closed_it_was_cancelled() {
    let cluster = RaftTestCluster::start(1, 1, manual_snapshots);
    let node = cluster.leader();
    let _ = node.run(async { node.raft.close_group(GroupId(1)).now_or_never() });
    eventually(|| node.run(node.raft.open_group(GroupId(1), Arc::new(Journal::default()))).is_ok());
}

#[test]
fn a_group_gets_a_leader_although_its_first_candidate_was_lost_after_the_votes() {
    use openraft::storage::RaftLogStorage;

    let (cluster, id, voters) = (RaftTestCluster::start(2, 1, |_| {}), GroupId(2), node_set([1, 2, 3]));
    let groups = Vec::from_iter(cluster.nodes.iter().map(|node| {
        node.run(async {
            let open = async || node.raft.open_group(id, Arc::new(Journal::default())).await.unwrap();
            open().await.log().clone().save_vote(&types::Vote::new(1, NodeId(3))).await.unwrap();
            node.raft.close_group(id).await;
            let voted = open().await;
            voted.initialize(voters.clone()).await.unwrap();
            assert!(voted.voters().is_empty());
            node.raft.close_group(id).await;
            node.raft.initialize_closed_group(id, voters.clone()).await.unwrap();
            open().await
        })
    }));
    eventually(|| groups.iter().any(|group| group.leadership().borrow().is_ready));
}
