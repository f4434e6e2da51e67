use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::testing::{Echo, Journal, RaftTestCluster, TEST_TIMEOUT, TestNode, eventually, node_set};
use crate::*;

fn defaults(_: &mut RaftConfig) {}

fn short_log(config: &mut RaftConfig) {
    config.snapshot_entries = 50;
    config.kept_entries = 5;
    config.segment_bytes = 16 << 10;
}

fn lines(count: usize) -> Vec<Bytes> {
    (0..count).map(|nth| Bytes::from(format!("line {nth}"))).collect()
}

#[test]
fn three_nodes_elect_a_leader_and_apply_the_same_entries() {
    let cluster = RaftTestCluster::start(3, 1, defaults);
    let leader = cluster.leader();
    for (nth, line) in lines(20).into_iter().enumerate() {
        let (_, count) = leader.write(&line).expect("committed");
        assert_eq!(count, nth + 1);
    }
    for node in &cluster.nodes {
        assert_eq!(node.wait_for_lines(20), lines(20));
        assert_eq!(node.group().voters(), node_set([1, 2, 3]));
        assert_eq!(node.group().leadership().borrow().leader, Some(leader.id()));
    }
    let acknowledged = leader.group().acknowledged_within(TEST_TIMEOUT);
    assert_eq!(acknowledged, [1, 2, 3].map(|id| (NodeId(id), true)).into());
    assert!(leader.group().last_contact().is_some());
}

#[test]
fn every_replica_is_notified_when_an_entry_is_appended() {
    let cluster = RaftTestCluster::start(3, 1, defaults);
    let leader = cluster.leader();
    for line in lines(20) {
        leader.write(&line).expect("committed");
    }
    for node in &cluster.nodes {
        // An append that was repeated is reported twice.
        eventually(|| {
            let appended = node.group().state_machine().appended();
            lines(20).iter().all(|line| appended.contains(line))
        });
    }
}

#[test]
fn pipelined_proposals_keep_their_order() {
    let cluster = RaftTestCluster::start(3, 1, defaults);
    let leader = cluster.leader();
    let term = leader.group().leadership().borrow().term;
    let positions = leader.run(async {
        let mut proposals = Vec::new();
        for line in lines(2_000) {
            proposals.push(leader.group().propose(line, term).await.expect("enqueued"));
        }
        futures::future::try_join_all(proposals).await.expect("committed")
    });
    assert!(positions.windows(2).all(|pair| pair[0].0.index + 1 == pair[1].0.index && pair[0].1 + 1 == pair[1].1));
    for node in &cluster.nodes {
        assert_eq!(node.wait_for_lines(2_000), lines(2_000));
    }
}

#[test]
fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let mut cluster = RaftTestCluster::start(3, 1, defaults);
    let first = cluster.leader_id();
    for line in lines(50) {
        cluster.node(first).write(&line).expect("committed");
    }
    cluster.take(first).kill();
    let second = cluster.leader();
    assert_ne!(second.id(), first);
    assert_eq!(second.group().state_machine().lines(), lines(50));
    let (_, count) = second.write(b"after").expect("two of three commit");
    assert_eq!(count, 51);
    cluster.add(first);
    assert_eq!(cluster.node(first).wait_for_lines(51)[..50], lines(50));
}

#[test]
fn a_leader_is_replaced_before_its_lease_expires_if_its_process_has_exited() {
    let without_election_timeout = |config: &mut RaftConfig| {
        config.election_timeout_min = TEST_TIMEOUT * 10;
        config.election_timeout_max = TEST_TIMEOUT * 20;
    };
    // Both remaining nodes are candidates, each for some of the groups.
    let mut cluster = RaftTestCluster::start(3, 2, without_election_timeout);
    let first = cluster.leader_id();
    let survivor = cluster.nodes.iter().map(|node| node.id()).find(|id| *id != first).expect("three nodes");
    let has_exited = |cluster: &RaftTestCluster, at: NodeId, node: NodeId| {
        let source = cluster.node(at);
        source.run(source.raft.has_exited(node))
    };
    assert!(!has_exited(&cluster, first, survivor));
    cluster.take(first).kill();
    let led_by_survivors = |node: &TestNode| {
        node.groups.iter().all(|group| {
            let now = *group.leadership().borrow();
            now.leader.is_some_and(|leader| leader != first)
        })
    };
    eventually(|| cluster.nodes.iter().all(led_by_survivors));
    // The new leader keeps trying to connect. An attempt during the exit may be reset instead of refused.
    let leader = cluster.leader_id();
    eventually(|| has_exited(&cluster, leader, first));
    cluster.leader().write(b"after").expect("two of three commit");
    cluster.add(first);
    // The result is not cached.
    assert!(!has_exited(&cluster, leader, first));
}

#[test]
fn all_nodes_restart_from_disk() {
    let mut cluster = RaftTestCluster::start(3, 1, short_log);
    let leader = cluster.leader();
    for line in lines(120) {
        leader.write(&line).expect("committed");
    }
    leader.run(leader.group().snapshot_now()).expect("written");
    leader.write(b"line 120").expect("committed");
    let term = leader.group().leadership().borrow().term;
    for id in [1, 2, 3] {
        cluster.take(NodeId(id)).kill();
    }
    (1..=3).for_each(|id| cluster.add(NodeId(id)));
    let leader = cluster.leader();
    assert!(leader.group().leadership().borrow().term > term, "a term is led once");
    assert_eq!(leader.wait_for_lines(121), lines(121));
    assert_eq!(leader.raft.groups_on_disk(), [GroupId(1)]);
    leader.write(b"line 121").expect("committed");
    for node in &cluster.nodes {
        assert_eq!(node.wait_for_lines(122), lines(122));
    }
}

#[test]
fn a_node_with_an_emptied_directory_rejoins_under_a_new_id_from_a_snapshot() {
    let mut cluster = RaftTestCluster::start(3, 1, short_log);
    let lost = cluster.nodes.iter().map(|node| node.id()).find(|id| *id != cluster.leader_id()).expect("a follower");
    for line in lines(200) {
        cluster.leader().write(&line).expect("committed");
    }
    cluster.take(lost).kill();
    let leader = cluster.leader();
    leader.run(leader.group().snapshot_now()).expect("written");
    cluster.add(NodeId(4));
    let leader = cluster.leader();
    leader.run(leader.group().add_learner(NodeId(4))).expect("committed");
    assert_eq!(cluster.node(NodeId(4)).wait_for_lines(200), lines(200));
    assert!(cluster.store.len() > 0, "the purged entries can only come from a snapshot");
    eventually(|| leader.group().is_caught_up(NodeId(4)));
    let voters: BTreeSet<NodeId> = [1, 2, 3, 4].map(NodeId).into_iter().filter(|id| *id != lost).collect();
    leader.run(leader.group().change_voters(voters.clone(), false)).expect("committed");
    assert_eq!(leader.group().voters(), voters);
    assert_eq!(leader.group().learners(), BTreeSet::new());
    leader.write(b"line 200").expect("committed");
    assert_eq!(cluster.node(NodeId(4)).wait_for_lines(201), lines(201));
    // The new node now has a snapshot on its own disk.
    cluster.take(NodeId(4)).kill();
    cluster.add(NodeId(4));
    assert_eq!(cluster.node(NodeId(4)).wait_for_lines(201), lines(201));
}

#[test]
fn an_abandoned_change_of_voters_is_visible_and_can_be_finished() {
    let mut cluster = RaftTestCluster::start(1, 1, defaults);
    // A change of only one voter would need no joint membership.
    for added in node_set([2, 3]) {
        cluster.add(added);
        let leader = cluster.leader();
        leader.run(leader.group().add_learner(added)).expect("committed");
        cluster.take(added).kill();
    }
    let leader = cluster.leader();
    assert!(!leader.group().is_joint());
    let voters = node_set([1, 2, 3]);
    // Without a second voter the first half of the change cannot be committed.
    let change = leader.group().change_voters(voters.clone(), false);
    leader.run(async {
        tokio::select! {
            result = change => panic!("the new voters are down: {result:?}"),
            () = async {
                while !leader.group().is_joint() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            } => {}
        }
    });
    cluster.add(NodeId(2));
    eventually(|| cluster.leader().write(b"x").is_ok());
    let leader = cluster.leader();
    assert!(leader.group().is_joint(), "the change does not finish by itself");
    leader.run(leader.group().change_voters(voters.clone(), false)).expect("committed");
    assert!(!leader.group().is_joint());
    assert_eq!(leader.group().voters(), voters);
}

#[test]
fn shutdown_transfers_leadership_first() {
    let mut cluster = RaftTestCluster::start(3, 1, defaults);
    cluster.leader().write(b"before").expect("committed");
    let first = cluster.leader_id();
    let leaving = cluster.take(first);
    let term = leaving.group().leadership().borrow().term;
    leaving.run(leaving.raft.shutdown());
    assert_eq!(leaving.group().stop_reason().as_deref(), Some("node is shut down"));
    let leader = cluster.leader();
    assert_ne!(leader.id(), first);
    assert_eq!(
        leader.group().leadership().borrow().term,
        term + 1,
        "an election by timeout would need more terms or time"
    );
    leader.write(b"after").expect("committed");
    assert!(matches!(leaving.write(b"too late"), Err(ProposeError::Stopped)));
}

#[test]
fn leadership_moves_on_request() {
    let cluster = RaftTestCluster::start(3, 1, defaults);
    let leader = cluster.leader();
    leader.write(b"x").expect("committed");
    let to = NodeId(leader.id().0 % 3 + 1);
    leader.run(leader.group().transfer_leader(to)).expect("transferred");
    assert_eq!(cluster.leader_id(), to);
    let rejected = leader.run(leader.group().transfer_leader(to));
    assert!(matches!(rejected, Err(NodeError::NotLeader { leader: Some(id) }) if id == to));
}

#[test]
fn a_proposal_for_another_term_is_rejected() {
    let cluster = RaftTestCluster::start(3, 1, defaults);
    let leader = cluster.leader();
    let term = leader.group().leadership().borrow().term;
    for wrong in [term - 1, term + 1] {
        let result = leader.run(async { leader.group().propose(Bytes::from_static(b"stale"), wrong).await?.await });
        assert!(matches!(result, Err(ProposeError::NotLeader { .. })), "{result:?}");
    }
    let rejected = cluster.follower().write(b"not here");
    assert_eq!(rejected, Err(ProposeError::NotLeader { leader: Some(leader.id()) }));
    leader.write(b"fresh").expect("committed");
    assert_eq!(leader.group().state_machine().lines(), ["fresh"]);
}

#[test]
fn a_read_index_covers_all_acknowledged_entries() {
    let cluster = RaftTestCluster::start(3, 1, defaults);
    let leader = cluster.leader();
    let (at, _) = leader.write(b"x").expect("committed");
    let index = leader.run(leader.group().read_index()).expect("a majority responds");
    assert!(index >= at.index);
    leader.run(leader.group().wait_applied(index, TEST_TIMEOUT)).expect("applied");
    let follower = cluster.follower();
    let rejected = follower.run(follower.group().read_index());
    assert_eq!(rejected, Err(ReadError::NotLeader { leader: Some(leader.id()) }));
    let late = follower.run(follower.group().wait_applied(index + 1_000, Duration::from_millis(1)));
    assert_eq!(late, Err(WaitError::Timeout));
}

#[test]
fn groups_share_a_log() {
    let cluster = RaftTestCluster::start(1, 16, defaults);
    let node = cluster.leader();
    node.run(async {
        for group in &node.groups {
            group.leadership().wait_for(|now| now.is_ready).await.expect("running");
        }
        let before = node.raft.log_syncs();
        for _ in 0..20 {
            let proposals = node.groups.iter().map(|group| async move {
                let term = group.leadership().borrow().term;
                group.propose(Bytes::from_static(b"x"), term).await?.await
            });
            futures::future::try_join_all(proposals).await.expect("committed");
        }
        let after = node.raft.log_syncs();
        assert_eq!(after.operations - before.operations, 320);
        // The number of syncs depends on the disk. The test of the log controls it.
        assert!((1..=320).contains(&(after.syncs - before.syncs)), "{before:?} {after:?}");
    });
}

#[test]
fn an_entry_that_the_state_machine_rejects_stops_the_replica() {
    let cluster = RaftTestCluster::start(1, 1, defaults);
    let node = cluster.leader();
    node.write(b"fine").expect("committed");
    let result = node.write(b"unknown kind");
    assert!(matches!(result, Err(ProposeError::OutcomeUnknown { .. })), "{result:?}");
    let waited = node.run(node.group().wait_applied(u64::MAX, TEST_TIMEOUT));
    assert_eq!(waited, Err(WaitError::Stopped));
    assert!(
        node.group().stop_reason().is_some_and(|reason| reason.contains("unknown kind")),
        "{:?}",
        node.group().stop_reason()
    );
    assert!(matches!(node.write(b"later"), Err(ProposeError::Stopped)));
}

#[test]
fn a_removed_group_is_deleted_and_can_be_opened_again_empty() {
    let mut cluster = RaftTestCluster::start(1, 2, defaults);
    cluster.leader().write(b"x").expect("committed");
    let node = cluster.take(NodeId(1));
    node.run(node.raft.remove_group(GroupId(1))).expect("removed");
    assert!(node.group().stop_reason().is_some());
    assert_eq!(node.raft.groups_on_disk(), [GroupId(2)]);
    node.run(node.raft.shutdown());
    node.kill();
    cluster.add(NodeId(1));
    assert_eq!(cluster.node(NodeId(1)).group().state_machine().lines(), Vec::<Bytes>::new());
    assert_eq!(cluster.node(NodeId(1)).group().voters(), BTreeSet::new());
}

#[test]
fn a_closed_group_opens_again_with_its_data() {
    let cluster = RaftTestCluster::start(1, 1, defaults);
    let node = cluster.leader();
    node.write(b"x").expect("committed");
    node.run(node.raft.close_group(GroupId(1)));
    assert!(node.group().stop_reason().is_some());
    assert_eq!(node.raft.groups_on_disk(), [GroupId(1)]);
    let opened = node.run(node.raft.open_group(GroupId(1), Arc::new(Journal::default()))).expect("closed before");
    let ready = node.run(async { opened.leadership().wait_for(|now| now.is_ready).await.map(|now| now.term) });
    assert!(ready.expect("it elects itself") > 1);
    assert_eq!(opened.voters(), BTreeSet::from([node.id()]));
    assert_eq!(opened.state_machine().lines(), [Bytes::from_static(b"x")]);
}

/// openraft backs off inside the stream of requests. A network that connects before it takes a request from the stream
/// would loop without a delay.
#[test]
fn connection_attempts_to_a_dead_peer_back_off() {
    let mut cluster = RaftTestCluster::start(3, 1, defaults);
    let dead = cluster.nodes.iter().map(|node| node.id()).find(|id| *id != cluster.leader_id()).expect("a follower");
    cluster.leader().write(b"x").expect("committed");
    cluster.take(dead).kill();
    let leader = cluster.leader();
    let before = leader.raft.connection_requests(dead);
    let start = Instant::now();
    let mut writes = 0;
    while start.elapsed() < Duration::from_secs(2) {
        leader.write(b"y").expect("two of three commit");
        writes += 1;
    }
    let attempts = leader.raft.connection_requests(dead) - before;
    // Twenty heartbeats, and appends that back off to two per second.
    assert!(attempts < 100, "{attempts} attempts during {writes} writes");
}

#[test]
fn the_log_can_be_inspected_while_the_node_runs() {
    let cluster = RaftTestCluster::start(1, 1, defaults);
    let node = cluster.leader();
    for line in lines(3) {
        node.write(&line).expect("committed");
    }
    let entries: Vec<_> =
        inspect::entries(&cluster.data_dir(NodeId(1))).expect("a log").collect::<Result<_, _>>().expect("undamaged");
    let kinds: Vec<_> = entries.iter().map(|entry| entry.kind).collect();
    use inspect::EntryKind::*;
    assert_eq!(kinds, [Membership, Blank, Normal, Normal, Normal]);
    let payloads: Vec<_> = entries[2..].iter().map(|entry| entry.payload.clone()).collect();
    assert_eq!(payloads, lines(3));
    assert!(entries.iter().all(|entry| entry.group == GroupId(1) && entry.bytes_on_disk > 18));
    assert!(entries.windows(2).all(|pair| pair[0].index + 1 == pair[1].index));
}

#[test]
fn a_directory_is_used_by_one_node_at_a_time() {
    let cluster = RaftTestCluster::start(1, 1, defaults);
    let config = RaftConfig::new(([127, 0, 0, 1], 0).into(), cluster.data_dir(NodeId(1)));
    let identity = NodeIdentity { cluster_id: "test".into(), node_id: NodeId(1) };
    let store = Arc::new(cluster.store.clone());
    let service = Arc::new(Echo);
    let second = cluster.nodes[0].run(RaftNode::start(config, identity, store, service));
    assert!(matches!(second, Err(NodeError::Locked(_))));
}

#[test]
fn a_node_that_has_run_before_does_not_start_without_its_log() {
    let mut cluster = RaftTestCluster::start(1, 1, defaults);
    cluster.leader().write(b"x").expect("committed");
    let node = cluster.take(NodeId(1));
    node.run(node.raft.shutdown());
    node.kill();
    cluster.adjust = |config| config.log_must_exist = true;
    cluster.add(NodeId(1));
    assert_eq!(cluster.node(NodeId(1)).wait_for_lines(1), ["x"]);
    let node = cluster.take(NodeId(1));
    node.run(node.raft.shutdown());
    std::fs::remove_dir_all(cluster.data_dir(NodeId(1)).join("log")).expect("removed");
    let mut config = RaftConfig::new(([127, 0, 0, 1], 0).into(), cluster.data_dir(NodeId(1)));
    config.log_must_exist = true;
    let opened = data_dir::open_data_dir(&config, node.raft.identity());
    assert!(matches!(opened, Err(NodeError::LogMissing(_))));
}
