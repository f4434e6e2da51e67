//! Replicas that have applied different entries than the rest of their group.

use std::fs;
use std::time::Duration;

use bytes::Bytes;

use crate::checksum::IndexChecksum;
use crate::log::record::{LogRecord, NextRecord, SegmentHeader, decode_segment_header, next_record};
use crate::testing::{RaftTestCluster, TEST_TIMEOUT, TestNode, eventually};
use crate::transport::kind;
use crate::types::{EntryPayload, Payload};
use crate::*;

/// Disables the periodic comparison. The tests call [`compare`].
fn without_periodic_comparison(config: &mut RaftConfig) {
    config.checksum_interval = TEST_TIMEOUT * 100;
    config.snapshot_entries = 50;
    config.kept_entries = 5;
}

/// Starts a cluster with 20 lines. One line differs at one member, which leads or follows. Returns that member.
fn diverged(nodes: u64, diverged_leads: bool) -> (RaftTestCluster, NodeId) {
    let mut cluster = RaftTestCluster::start(nodes, 1, without_periodic_comparison);
    for nth in 0..20 {
        cluster.leader().write(format!("line {nth}").as_bytes()).expect("committed");
    }
    let diverged_node = NodeId(cluster.leader_id().0 % nodes + 1);
    cluster.node(diverged_node).wait_for_lines(20);
    let node = cluster.take(diverged_node);
    node.run(node.raft.shutdown());
    node.kill();
    alter_log(&cluster, diverged_node);
    cluster.add(diverged_node);
    let wanted = |leader: &TestNode| (leader.id() == diverged_node) == diverged_leads;
    eventually(|| {
        let leader = cluster.leader();
        let successor = if diverged_leads { diverged_node } else { NodeId(diverged_node.0 % nodes + 1) };
        wanted(leader) || leader.run(leader.group().transfer_leader(successor)).is_ok()
    });
    (cluster, diverged_node)
}

/// Does nothing on followers.
fn compare(cluster: &RaftTestCluster) {
    cluster.nodes.iter().for_each(|node| node.run(node.group().replica().compare_checksums()));
}

/// Replaces one payload in the log of a stopped node and updates all checksums in the file.
fn alter_log(cluster: &RaftTestCluster, node: NodeId) {
    let mut altered = 0;
    for file in fs::read_dir(cluster.data_dir(node).join("log")).expect("a log") {
        let path = file.expect("listed").path();
        let segment = Bytes::from(fs::read(&path).expect("read"));
        let SegmentHeader::Valid { bytes: mut at, .. } = decode_segment_header(&segment) else {
            panic!("a valid segment")
        };
        let mut out = segment[..at as usize].to_vec();
        while let NextRecord::Record { group, mut record, bytes } = next_record(&segment, at as usize) {
            at += bytes;
            if let LogRecord::Entry(entry) = &mut record
                && entry.payload == EntryPayload::Normal(Payload(Bytes::from_static(b"line 3")))
            {
                entry.payload = EntryPayload::Normal(Payload(Bytes::from_static(b"LINE 3")));
                altered += 1;
            }
            record.encode(group, &mut out);
        }
        fs::write(path, out).expect("written");
    }
    assert_eq!(altered, 1);
}

/// The checksum at the last applied entry; `None` before the first.
fn checksum(node: &TestNode) -> Option<IndexChecksum> {
    node.run(node.group().replica().applied_checksum()).expect("running").newest_comparable(0)
}

fn assert_diverged_replica_stops_permanently(nodes: u64, diverged_leads: bool) {
    let (mut cluster, diverged_node) = diverged(nodes, diverged_leads);
    eventually(|| {
        compare(&cluster);
        cluster.node(diverged_node).group().stop_reason().is_some()
    });
    let node = cluster.take(diverged_node);
    let reason = node
        .run(async { tokio::time::timeout(TEST_TIMEOUT, node.raft.wait_for_failure()).await })
        .expect("the process ends");
    // A diverged leader may have reported the others, while the checksums of a majority were missing.
    let found =
        node.group().divergences().into_iter().find(|divergence| divergence.node == diverged_node).expect("reported");
    let Divergence { index, checksum, expected, .. } = found;
    let text = format!(
        "shard 1: replica of node {diverged_node} diverged: checksum {checksum:08x} at index {index}, expected"
    );
    assert!(reason.starts_with(&format!("{text} {expected:08x}; move everything in the data directory")), "{reason}");
    assert!(node.group().last_contact().is_none(), "readers must use another replica");
    assert_eq!(node.write(b"x"), Err(ProposeError::Stopped));
    node.run(node.raft.shutdown());
    let config = RaftConfig::new(([127, 0, 0, 1], 0).into(), cluster.data_dir(diverged_node));
    let opened = data_dir::open_data_dir(&config, node.raft.identity());
    assert!(matches!(opened, Err(NodeError::Diverged { reason: found, .. }) if found == reason));

    let (_, count) = cluster.leader().write(b"after").expect("a majority commits");
    for node in &cluster.nodes {
        assert_eq!(node.wait_for_lines(count)[3], "line 3");
        assert_eq!(node.group().stop_reason(), None);
    }
}

#[test]
fn a_diverged_follower_stops_permanently_and_the_others_continue() {
    assert_diverged_replica_stops_permanently(3, false);
}

#[test]
fn a_diverged_leader_stops_permanently_and_the_others_continue() {
    assert_diverged_replica_stops_permanently(3, true);
}

#[test]
fn without_a_majority_the_difference_is_reported_and_no_replica_stops() {
    let (cluster, diverged_node) = diverged(2, false);
    let leader = cluster.leader();
    eventually(|| {
        compare(&cluster);
        !leader.group().divergences().is_empty()
    });
    assert_eq!(leader.group().divergences()[0].node, diverged_node);
    leader.write(b"after").expect("both voters run");
    assert!(cluster.nodes.iter().all(|node| node.group().stop_reason().is_none()));
}

#[test]
fn a_learner_that_starts_from_a_snapshot_has_the_same_checksum_also_after_a_restart() {
    let mut cluster = RaftTestCluster::start(1, 1, without_periodic_comparison);
    for nth in 0..200 {
        cluster.leader().write(format!("line {nth}").as_bytes()).expect("committed");
    }
    cluster.leader().run(cluster.leader().group().snapshot_now()).expect("written");
    cluster.add(NodeId(2));
    let leader = cluster.leader();
    leader.run(leader.group().add_learner(NodeId(2))).expect("committed");
    let checksums_are_equal = |cluster: &RaftTestCluster| {
        eventually(|| checksum(cluster.node(NodeId(2))) == checksum(cluster.node(NodeId(1))));
        compare(cluster);
        assert_eq!(cluster.leader().group().divergences(), []);
    };
    checksums_are_equal(&cluster);
    assert!(cluster.store.len() > 0, "the purged entries can only come from a snapshot");
    cluster.take(NodeId(2)).kill();
    cluster.add(NodeId(2));
    checksums_are_equal(&cluster);
}

#[test]
fn an_idle_group_sends_no_checksums() {
    let cluster = RaftTestCluster::start(3, 1, without_periodic_comparison);
    let leader = cluster.leader();
    let compared = || {
        compare(&cluster);
        let traffic = leader.raft.traffic();
        traffic.iter().filter(|line| line.kind == kind::CHECKSUM).map(|line| line.frames_sent).sum::<u64>()
    };
    for _ in 0..3 {
        let before = compared();
        leader.write(b"x").expect("committed");
        // Both followers, once they have acknowledged a heartbeat.
        eventually(|| compared() >= before + 2);
        let after = compared();
        assert_eq!([compared(), compared()], [after; 2]);
    }
}

/// A false alarm would stop a replica.
#[test]
fn healthy_replicas_stay_equal_through_load_elections_snapshots_and_restarts() {
    let mut cluster = RaftTestCluster::start(3, 1, |config| {
        config.checksum_interval = Duration::from_millis(5);
        config.snapshot_entries = 300;
        config.kept_entries = 20;
    });
    let mut compared = 0;
    for round in 0..9 {
        let leader = cluster.leader();
        let term = leader.group().leadership().borrow().term;
        let proposals = (0..500).map(|nth| leader.group().propose(Bytes::from(format!("{round} {nth}")), term));
        let proposals = leader.run(futures::future::join_all(proposals));
        // A restart or a leader change happens while the proposals are pending.
        let next = NodeId(leader.id().0 % 3 + 1);
        if round % 3 == 0 {
            let _ = leader.run(leader.group().transfer_leader(next));
        } else {
            cluster.take(next).kill();
            cluster.add(next);
        }
        drop(proposals);
        let traffic = cluster.nodes.iter().flat_map(|node| node.raft.traffic());
        compared += traffic.filter(|line| line.kind == kind::CHECKSUM).map(|line| line.frames_received).sum::<u64>();
    }
    assert!(compared > 0, "nothing was compared");
    eventually(|| cluster.leader().write(b"last").is_ok());
    let first = cluster.leader_id();
    for node in &cluster.nodes {
        eventually(|| checksum(node) == checksum(cluster.node(first)));
        assert_eq!((node.group().stop_reason(), node.group().divergences()), (None, vec![]));
    }
}
