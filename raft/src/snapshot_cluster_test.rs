//! Snapshots that consist of many parts, between nodes.

use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, copy};
use tokio::net::{TcpListener, TcpStream};

use crate::testing::{
    Journal, MemoryStore, RaftTestCluster, TEST_TIMEOUT, TestNode, eventually, node_set, random_loopback, start_node,
};
use crate::*;

const LINES: usize = 64;

fn small_parts(config: &mut RaftConfig) {
    config.snapshot_entries = u64::MAX;
    config.kept_entries = 5;
    config.snapshot_part_bytes = 1 << 10;
    config.install_timeout = Duration::from_secs(1);
}

/// Each line fills a part.
fn write_lines(node: &TestNode) -> Vec<Bytes> {
    let lines: Vec<Bytes> = (0..LINES).map(|nth| Bytes::from(vec![nth as u8; 1020])).collect();
    node.write_lines(lines.iter().cloned());
    node.run(node.group().snapshot_now()).expect("written");
    lines
}

#[test]
fn a_transfer_that_makes_progress_may_take_longer_than_the_timeout() {
    let mut cluster = RaftTestCluster::start(1, 1, small_parts);
    let lines = write_lines(cluster.leader());
    // Four parts at a time: 16 rounds for each of upload and download.
    *cluster.store.delay.lock().unwrap() = Duration::from_millis(100);
    cluster.add(NodeId(2));
    let started = Instant::now();
    let leader = cluster.leader();
    leader.run(leader.group().add_learner(NodeId(2))).expect("committed");
    assert_eq!(cluster.node(NodeId(2)).wait_for_lines(LINES), lines);
    assert!(started.elapsed() > Duration::from_secs(3));
    assert_eq!(cluster.store.len(), LINES, "uploaded once");
    eventually(|| leader.group().is_caught_up(NodeId(2)));
}

#[test]
fn a_transfer_with_a_lost_part_starts_again() {
    let mut cluster = RaftTestCluster::start(1, 1, small_parts);
    let lines = write_lines(cluster.leader());
    *cluster.store.delay.lock().unwrap() = Duration::from_millis(10);
    cluster.add(NodeId(2));
    let leader = cluster.leader();
    leader.run(leader.group().add_learner(NodeId(2))).expect("committed");
    eventually(|| cluster.store.len() == LINES);
    cluster.store.lose_all();
    assert_eq!(cluster.node(NodeId(2)).wait_for_lines(LINES), lines);
}

#[test]
fn the_leader_sends_the_snapshot_if_the_upload_or_the_download_fails() {
    for uploaded_parts in [0, LINES] {
        let mut cluster = RaftTestCluster::start(1, 1, small_parts);
        let lines = write_lines(cluster.leader());
        *cluster.store.delay.lock().unwrap() = Duration::from_millis(50);
        cluster.add(NodeId(2));
        let leader = cluster.leader();
        leader.run(leader.group().add_learner(NodeId(2))).expect("committed");
        eventually(|| cluster.store.len() >= uploaded_parts);
        cluster.store.failures.store(usize::MAX, Ordering::Relaxed);
        assert_eq!(cluster.node(NodeId(2)).wait_for_lines(LINES), lines);
    }
}

#[test]
fn a_copy_of_the_state_does_not_change_with_the_state() {
    let cluster = RaftTestCluster::start(1, 1, small_parts);
    let leader = cluster.leader();
    let lines = write_lines(leader);
    let from_snapshot = leader.run(leader.group().copy_state()).expect("the latest snapshot");
    let position = leader.write(b"another line").expect("committed").0;
    let from_state = leader.run(leader.group().copy_state()).expect("written");
    leader.write(b"one more line").expect("committed");
    leader.run(leader.group().snapshot_now()).expect("written, which deletes the previous snapshot");
    assert_eq!(from_state.position(), position);
    for (copy, count) in [(from_snapshot, LINES), (from_state, LINES + 1)] {
        let mut bytes = Vec::new();
        while bytes.len() < copy.bytes_len() as usize {
            bytes.extend_from_slice(&leader.run(copy.read(bytes.len() as u64, 1000)).expect("readable"));
        }
        assert_eq!(leader.run(copy.read(copy.bytes_len() + 1, 1000)).expect("nothing"), Bytes::new());
        let restored = Journal::default();
        restored.restore(copy.position(), &mut &bytes[..]).expect("whole");
        assert_eq!(restored.lines()[..LINES], lines);
        assert_eq!(restored.lines().len(), count);
    }
    let files = std::fs::read_dir(cluster.data_dir(leader.id()).join("snapshots")).expect("listed").count();
    assert_eq!(files, 1, "copies have no name");
}

/// A journal with secret lines.
#[derive(Default)]
struct SecretJournal(Journal);

impl StateMachine for SecretJournal {
    type Response = usize;

    fn apply(&self, at: LogPosition, payload: Bytes) -> Result<usize, StateMachineError> {
        self.0.apply(at, payload)
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.0.snapshot()
    }

    fn snapshot_without_secrets(&self) -> Option<WriteSnapshot> {
        Some(Box::new(|out| out.write_all(b"public")))
    }

    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        self.0.restore(at, snapshot)
    }
}

/// Opens a group with one member and writes a snapshot. Each line fills a part.
async fn write_secrets(node: &RaftNode) -> RaftGroup<SecretJournal> {
    let group = node.open_group(GroupId(1), Arc::new(SecretJournal::default())).await.expect("opened");
    group.initialize(node_set([1])).await.expect("initialized");
    let term = group.leadership().wait_for(|now| now.is_ready).await.expect("running").term;
    for nth in 0..LINES {
        let line = Bytes::from(vec![nth as u8; 1020]);
        group.propose(line, term).await.expect("enqueued").await.expect("committed");
    }
    group.snapshot_now().await.expect("written");
    group
}

/// Forwards connections, and closes each of them after a response of this length.
async fn forward(listener: TcpListener, to: SocketAddr, response_bytes_max: u64) {
    while let Ok((mut client, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut server = TcpStream::connect(to).await.expect("listening");
            let (mut requests, mut to_client) = client.split();
            let (responses, mut to_server) = server.split();
            let mut responses = responses.take(response_bytes_max);
            tokio::select! {
                _ = copy(&mut requests, &mut to_server) => {}
                _ = copy(&mut responses, &mut to_client) => {}
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_reads_secrets_from_the_leader_and_continues_after_lost_connections() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = MemoryStore::default();
    let start = async |id: NodeId, advertised_address: String| {
        let mut config = RaftConfig::new(random_loopback(), dir.path().join(id.to_string()));
        small_parts(&mut config);
        config.install_timeout = TEST_TIMEOUT;
        config.advertised_address = advertised_address;
        start_node(config, id, store.clone()).await
    };
    let listener = TcpListener::bind(random_loopback()).await.expect("a port");
    let leader = start(NodeId(1), listener.local_addr().expect("bound").to_string()).await;
    tokio::spawn(forward(listener, leader.listen_addr(), 20 << 10));
    // It does not know the address of the leader.
    let follower = start(NodeId(2), String::new()).await;
    leader.set_address(NodeId(2), follower.listen_addr().to_string());
    let replica = follower.open_group(GroupId(1), Arc::new(SecretJournal::default())).await.expect("opened");
    let group = write_secrets(&leader).await;
    group.add_learner(NodeId(2)).await.expect("committed");
    let index = group.applied().borrow().index;
    replica.wait_applied(index, TEST_TIMEOUT).await.expect("installed");
    assert_eq!(replica.state_machine().0.lines(), group.state_machine().0.lines());
    assert_eq!(store.len(), 0);
    let traffic = follower.traffic();
    let parts = traffic.iter().find(|line| raft_kind_name(line.kind) == Some("snapshot_part")).expect("counted");
    assert_eq!(parts.frames_received, LINES as u64);
    assert!(parts.frames_sent > parts.frames_received, "no connection was lost");
}

#[tokio::test]
async fn a_copy_of_the_state_contains_no_secrets() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = RaftConfig::new(random_loopback(), dir.path());
    let node = start_node(config, NodeId(1), MemoryStore::default()).await;
    let copy = write_secrets(&node).await.copy_state().await.expect("written");
    assert_eq!(copy.read(0, 1 << 20).await.expect("readable"), b"public"[..]);
}

/// A state of so many MiB, which is generated when it is written. An entry adds its length.
#[derive(Default)]
struct Generated(AtomicU64);

impl StateMachine for Generated {
    type Response = ();

    fn apply(&self, _at: LogPosition, payload: Bytes) -> Result<(), StateMachineError> {
        self.0.fetch_add(payload.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn snapshot(&self) -> WriteSnapshot {
        let count = self.0.load(Ordering::Relaxed);
        Box::new(move |out| (0..count).try_for_each(|nth| out.write_all(&vec![nth as u8; 1 << 20])))
    }

    fn restore(&self, _at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        let mut piece = vec![0; 1 << 20];
        let mut count = 0u64;
        while snapshot.read_exact(&mut piece).is_ok() {
            assert!(piece.iter().all(|byte| *byte == count as u8));
            count += 1;
        }
        self.0.store(count, Ordering::Relaxed);
        Ok(())
    }
}

/// `cargo test -p milepost-raft three_gibibytes -- --ignored --nocapture`
#[test]
#[ignore = "needs 3 GB of memory and 6 GB of disk"]
fn a_snapshot_of_three_gibibytes_reaches_a_new_replica() {
    let mut cluster = RaftTestCluster::start(1, 1, |config| config.snapshot_entries = u64::MAX);
    cluster.add(NodeId(2));
    let (leader, follower) = (cluster.node(NodeId(1)), cluster.node(NodeId(2)));
    let group = leader.run(leader.raft.open_group(GroupId(2), Arc::new(Generated::default()))).expect("opened");
    let replica = follower.run(follower.raft.open_group(GroupId(2), Arc::new(Generated::default()))).expect("opened");
    leader.run(async {
        group.initialize(node_set([1])).await.expect("initialized");
        let term = group.leadership().wait_for(|now| now.is_ready).await.expect("running").term;
        // More entries than the log keeps after a snapshot.
        for _ in 0..3 {
            group.propose(vec![0; 1 << 10].into(), term).await.expect("enqueued").await.expect("committed");
        }
        for _ in 0..6_000 {
            group.propose(Bytes::new(), term).await.expect("enqueued").await.expect("committed");
        }
        let started = Instant::now();
        group.snapshot_now().await.expect("written");
        println!("written in {:?}", started.elapsed());
        group.add_learner(NodeId(2)).await.expect("committed");
        let index = group.applied().borrow().index;
        replica.wait_applied(index, Duration::from_secs(600)).await.expect("installed");
        println!("transferred in {:?}", started.elapsed());
    });
    assert_eq!(replica.state_machine().0.load(Ordering::Relaxed), 3 << 10);
    assert_eq!(cluster.store.len(), (3 << 30) / (16 << 20));
}
