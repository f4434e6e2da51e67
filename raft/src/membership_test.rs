//! Membership changes of a group.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use openraft::raft::VoteRequest;

use crate::testing::{Journal, RaftTestCluster, TEST_TIMEOUT, eventually, node_set, openraft_panics};
use crate::transport::kind;
use crate::types::{Membership, Vote, log_id};
use crate::*;

fn lines(range: std::ops::Range<u64>) -> impl Iterator<Item = Bytes> {
    range.map(|number| Bytes::from(format!("line {number}")))
}

/// Chosen so that only a part of the range that a learner still needs is purged.
const KEPT_ENTRIES: u64 = 150;

/// openraft stops the replication task of a removed learner asynchronously, and purges the log after that.
#[test]
fn a_learner_that_is_removed_during_replication_has_the_entries_of_the_leader_when_it_returns() {
    let mut cluster = RaftTestCluster::start(1, 1, |config| {
        config.snapshot_entries = u64::MAX;
        config.kept_entries = KEPT_ENTRIES;
    });
    let panics = openraft_panics();
    cluster.add(NodeId(2));
    let leader = cluster.leader();
    let learner = cluster.node(NodeId(2));
    leader.run(leader.group().add_learner(NodeId(2))).expect("committed");
    let received = leader.write_lines(lines(0..100));
    learner.run(learner.group().wait_applied(received.index, TEST_TIMEOUT)).expect("applied");

    // The learner is removed and the log is purged while the replication task is about to read the next entries.
    let reader = leader.log().reader_gate.clone();
    reader.close();
    leader.write_lines(lines(100..101));
    reader.wait_until_reached();
    leader.write_lines(lines(101..300));
    // The first read ends here. The second one covers all lines since then.
    reader.close();
    reader.wait_until_reached();
    leader.run(leader.group().remove_learner(NodeId(2))).expect("committed");
    leader.run(leader.group().snapshot_now()).expect("written");
    let is_purged = || leader.log().purged().is_some_and(|purged| purged.index > received.index);
    assert!(!is_purged(), "the entries are still being read");
    reader.open();
    eventually(is_purged);
    leader.run(leader.group().add_learner(NodeId(2))).expect("committed");
    let last = leader.write_lines(lines(300..301));
    learner.run(learner.group().wait_applied(last.index, TEST_TIMEOUT)).expect("applied");
    assert_eq!(learner.group().state_machine().lines(), leader.group().state_machine().lines());
    assert_eq!(openraft_panics(), panics, "the reader returned entries that do not follow");
}

#[test]
fn a_removed_leader_rejects_further_membership_changes() {
    let cluster = RaftTestCluster::start(3, 1, |_| {});
    let leader = cluster.leader();
    let others: BTreeSet<NodeId> = (1..=3).map(NodeId).filter(|id| *id != leader.id()).collect();
    leader.run(leader.group().change_voters(others.clone(), false)).expect("committed");
    let rejected = leader.run(leader.group().change_voters(others, false));
    assert!(matches!(rejected, Err(NodeError::NotLeader { .. })), "{rejected:?}");
    assert_eq!(leader.group().stop_reason(), None);
}

#[test]
fn a_joint_membership_does_not_outgrow_its_encoding() {
    let mut cluster = RaftTestCluster::start(1, 1, |_| {});
    cluster.add(NodeId(2));
    cluster.add(NodeId(3));
    let nodes = [cluster.node(NodeId(2)), cluster.node(NodeId(3))];
    let unfinished = (0..codec::CONFIGS_MAX).map(|change| node_set([2, 3, 10 + change])).collect();
    let membership = Membership::new_with_defaults(unfinished, []);
    nodes[0].run(nodes[0].group().replica().raft().initialize(membership)).expect("initialized");
    let ready = || nodes.into_iter().find(|node| node.group().leadership().borrow().is_ready);
    eventually(|| ready().is_some());
    let leader = ready().expect("a leader");

    let refused = leader.run(leader.group().change_voters(BTreeSet::from([leader.id()]), true));
    assert!(matches!(refused, Err(NodeError::Refused(_))), "{refused:?}");
    leader.run(leader.group().change_voters(node_set([2, 3, 10]), true)).expect("committed");
    assert!(!leader.group().is_joint());
}

/// The voters 1, 2 and 3 without `node`.
fn without(node: NodeId) -> BTreeSet<NodeId> {
    (1..=3).map(NodeId).filter(|id| *id != node).collect()
}

#[test]
fn a_former_member_can_delete_its_log_and_become_a_member_again() {
    let cluster = RaftTestCluster::start(3, 1, |_| {});
    let leader = cluster.leader();
    let former = cluster.node(*without(leader.id()).first().expect("two others"));
    let last = leader.write_lines(lines(0..100));
    former.run(former.group().wait_applied(last.index, TEST_TIMEOUT)).expect("applied");
    former.run(former.group().snapshot_now()).expect("written");
    leader.run(leader.group().change_voters(without(former.id()), false)).expect("committed");

    let id = GroupId(1);
    assert!(matches!(former.run(former.raft.retire_group(id)), Err(NodeError::AlreadyOpen(_))));
    former.run(former.raft.close_group(id));
    assert_eq!(former.raft.closed_groups(), [ClosedGroup { id, is_retired: false }]);
    former.run(former.raft.retire_group(id)).expect("retired");
    assert_eq!(former.raft.closed_groups(), [ClosedGroup { id, is_retired: true }]);
    former.run(former.raft.retire_group(id)).expect("no change");

    let machine = Arc::new(Journal::default());
    let group = former.run(former.raft.open_group(id, machine.clone())).expect("opened");
    assert!(machine.lines().is_empty(), "the snapshot is deleted as well");
    // A stale member with an old log asks for a vote. Without its old log, the former member would accept.
    let vote = |last: u64| {
        let request = VoteRequest::new(Vote::new(1000, NodeId(9)), Some(log_id(1, last)));
        let mut body = messages::encode_vote_request(id, &request);
        messages::decode_group_id(&mut body).expect("well-formed");
        let response = former.run(group.replica().handle_request(kind::PRE_VOTE, body)).expect("a response");
        messages::decode_vote_response(response).expect("well-formed").vote_granted
    };
    assert!(!vote(last.index - 1));

    leader.run(leader.group().add_learner(former.id())).expect("committed");
    eventually(|| leader.group().is_caught_up(former.id()));
    leader.run(leader.group().change_voters((1..=3).map(NodeId).collect(), false)).expect("committed");
    let last = leader.write_lines(lines(100..101));
    former.run(group.wait_applied(last.index, TEST_TIMEOUT)).expect("applied");
    assert_eq!(machine.lines(), leader.group().state_machine().lines());
    eventually(|| leader.run(leader.group().transfer_leader(former.id())).is_ok());
}

#[test]
fn a_removed_node_can_be_forgotten() {
    let cluster = RaftTestCluster::start(3, 1, |_| {});
    let leader = cluster.leader();
    let removed = *without(leader.id()).first().expect("two others");
    leader.run(leader.group().change_voters(without(removed), false)).expect("committed");
    let is_known = || leader.raft.traffic().iter().any(|traffic| traffic.peer == removed);
    assert!(is_known());
    cluster.node(removed).run(cluster.node(removed).raft.shutdown());
    eventually(|| {
        // openraft may still try to reach the node for a moment.
        leader.raft.forget_peer(removed);
        !is_known()
    });
    leader.write_lines(lines(0..10));
    assert!(!is_known() && leader.raft.traffic().len() > 1, "the other peer is still known");
}
