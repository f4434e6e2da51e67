use milepost_cluster::metadata::sample::{self, nodes};
use milepost_cluster::metadata::{QuorumMember, RootEntry};
use milepost_types::FormatLevel;

use super::*;

const SHARD: ShardId = ShardId(1);

/// Broker n has node n + 1.
fn cluster<const N: usize>(voters: [u64; N]) -> (RootState, Responses) {
    cluster_at(FormatLevel::LATEST, voters)
}

fn cluster_at<const N: usize>(level: FormatLevel, voters: [u64; N]) -> (RootState, Responses) {
    let mut view = sample::brokers_at(level, &["a", "b", "c", "a", "b"]);
    sample::create_shard(&mut view, voters);
    sample::topic(&mut view, "t", 1, 1, 1);
    (view, (0..5).map(|broker| (BrokerId(broker), Vitals::default())).collect())
}

/// Node 1 leads, and all members have caught up.
fn quorum(voters: u64, members: u64) -> Quorum {
    let member = |n| QuorumMember { node: NodeId(n), voter: n <= voters, match_index: Some(9), silent_ms: Some(0) };
    Quorum { term: 1, leader: NodeId(1), commit_index: 9, members: (1..=members).map(member).collect() }
}

/// The brokers that must not stop, and the number of spare voters.
fn answer(view: &RootState, quorum: &Quorum, responses: &Responses) -> (Vec<i32>, usize) {
    let tolerance = Tolerance::new(view, SHARD, Some(quorum), responses);
    ((0..5).filter(|broker| tolerance.needs(BrokerId(*broker))).collect(), tolerance.spare_voters())
}

#[test]
fn a_single_replica_is_needed() {
    let (view, responses) = cluster([1]);
    assert_eq!(answer(&view, &quorum(1, 1), &responses), (vec![0], 0));
}

#[test]
fn the_broker_between_the_ends_of_a_cut_link_is_needed() {
    let (view, mut responses) = cluster([1, 2, 3]);
    assert_eq!(answer(&view, &quorum(3, 3), &responses), (vec![], 1));
    responses.insert(BrokerId(2), Vitals { unreachable: vec![BrokerId(1)], ..Vitals::default() });
    assert_eq!(answer(&view, &quorum(3, 3), &responses), (vec![0], 0));
}

#[test]
fn a_cut_link_to_the_leader_is_named() {
    let (view, mut responses) = cluster([1, 2, 3]);
    responses.insert(BrokerId(2), Vitals { unreachable: vec![BrokerId(0)], ..Vitals::default() });
    let mut quorum = quorum(3, 3);
    quorum.members[2].silent_ms = Some(60_000);
    assert_eq!(answer(&view, &quorum, &responses), (vec![0, 1], 0));
    let tolerance = Tolerance::new(&view, SHARD, Some(&quorum), &responses);
    assert_eq!(Vec::from_iter(tolerance.cut_links()), [[BrokerId(0), BrokerId(2)]]);
}

#[test]
fn five_voters_tolerate_a_stop_with_one_cut_link() {
    let (view, mut responses) = cluster([1, 2, 3, 4, 5]);
    assert_eq!(answer(&view, &quorum(5, 5), &responses), (vec![], 2));
    responses.insert(BrokerId(2), Vitals { unreachable: vec![BrokerId(1)], ..Vitals::default() });
    assert_eq!(answer(&view, &quorum(5, 5), &responses), (vec![], 1));
}

#[test]
fn a_voter_that_cannot_sync_does_not_count() {
    let (view, mut responses) = cluster([1, 2, 3]);
    responses.insert(BrokerId(2), Vitals { sync_ms: 60_000, ..Vitals::default() });
    assert_eq!(answer(&view, &quorum(3, 3), &responses), (vec![0, 1], 0));
}

#[test]
fn a_move_counts_with_its_new_voters_only_if_they_run() {
    let (mut view, mut responses) = cluster([1, 2, 3]);
    view.apply(RootEntry::MoveShard { shard: SHARD, from: nodes([1, 2, 3]), to: nodes([1, 2, 4]), by_operator: true });
    assert_eq!(answer(&view, &quorum(3, 4), &responses), (vec![], 1));
    assert_eq!(answer(&view, &quorum(3, 3), &responses), (vec![0, 1], 0), "the new voter has not caught up");
    responses.remove(&BrokerId(3));
    assert_eq!(answer(&view, &quorum(3, 3), &responses), (vec![], 1));
}

#[test]
fn a_shard_is_lost_although_the_voters_of_its_unfinished_change_respond() {
    // At later levels, no entry gives up a shard.
    let (mut view, responses) = cluster_at(FormatLevel::FOURTH, [1, 2, 3]);
    let is_lost = |view: &RootState| Tolerance::new(view, SHARD, None, &responses).is_lost;
    sample::join_upgraded(&mut view, 1, "b");
    view.apply(RootEntry::SetVoters { shard: SHARD, voters: nodes([1, 4, 3]) });
    assert!(!is_lost(&view));
    sample::join_upgraded(&mut view, 2, "c");
    assert!(is_lost(&view) && !Tolerance::new(&view, SHARD, None, &responses).has_majority());
}
