//! How long groups are without commits after a fault, in simulated time and with fixed seeds.
//!
//!     tests/run.sh raft_elections
//!
//! `SEEDS` sets the number of seeds for each case.

mod cluster;
#[path = "../../../tests/simulation/entropy.rs"]
mod entropy;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use milepost_raft::{COMMIT_TIME_MAX, SYNC_TIME_MAX};

use crate::cluster::{Cluster, host};

const SECOND: Duration = Duration::from_secs(1);
const SLOW_SYNCS: [Duration; 3] = [Duration::from_millis(1_400), Duration::from_secs(2), SYNC_TIME_MAX];

/// Runs a case with each seed, and compares the times that it returns with the limit.
fn check(limit: Duration, nodes: u64, groups: u32, case: impl Fn(&mut Cluster) -> Duration + Sync) {
    // The process has one source of random numbers, and each thread takes its seeds from there.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _running = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let run = |seed| {
        entropy::seed(seed);
        std::thread::scope(|scope| scope.spawn(|| case(&mut Cluster::start(seed, nodes, groups))).join().unwrap())
    };
    let seeds = std::env::var("SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let times: Vec<Duration> = (1..=seeds).map(run).collect();
    println!("{nodes} voters, limit {limit:?}: {times:.1?}");
    assert!(times.iter().all(|time| *time <= limit));
}

/// All groups keep committing in their terms, so the election did not succeed by luck.
fn assert_stable(cluster: &mut Cluster, groups: u32) {
    let terms = |cluster: &Cluster| Vec::from_iter((0..groups).map(|group| cluster.last_commit(group).term));
    // The last commit may be that of an entry of the former leader.
    cluster.time_until_commits();
    let before = terms(cluster);
    cluster.advance(COMMIT_TIME_MAX);
    assert!(cluster.time_until_commits() <= COMMIT_TIME_MAX);
    assert_eq!(terms(cluster), before);
}

/// Up to four operations follow each other: the votes of candidate and voter, the first entry, and the proposal. Each
/// can wait for two syncs, and a split vote repeats the first two after a pause of up to eight.
fn check_with_slow_syncs(voters: u64, fault: impl Fn(&mut Cluster) + Sync) {
    for sync_time in SLOW_SYNCS {
        check(5 * SECOND + 20 * sync_time, voters, 4, |cluster| {
            for node in 1..=voters {
                cluster.set_sync_time([node], sync_time);
                cluster.advance(sync_time.mul_f64(rand::random()));
            }
            cluster.time_until_commits();
            fault(cluster);
            let time = cluster.time_until_commits();
            assert_stable(cluster, 4);
            time
        });
    }
}

#[test]
fn four_groups_on_one_slow_log_replace_a_leader_that_has_exited() {
    for voters in [3, 5] {
        check_with_slow_syncs(voters, |cluster| cluster.crash(1));
    }
}

#[test]
fn four_groups_on_one_slow_log_replace_a_silent_leader() {
    for voters in [3, 5] {
        check_with_slow_syncs(voters, |cluster| cluster.freeze(1));
    }
}

#[test]
fn a_candidate_with_a_fast_disk_waits_for_slow_voters() {
    check(5 * SECOND + 14 * SYNC_TIME_MAX, 3, 4, |cluster| {
        cluster.set_sync_time([3], SYNC_TIME_MAX);
        cluster.advance(COMMIT_TIME_MAX);
        cluster.crash(1);
        cluster.time_until_commits()
    });
}

#[test]
fn with_slow_syncs_the_successor_of_a_transfer_wins() {
    for sync_time in SLOW_SYNCS {
        check(SECOND + 10 * sync_time, 3, 4, |cluster| {
            cluster.set_sync_time(1..=3, sync_time);
            cluster.time_until_commits();
            let before = cluster.last_commit(0);
            cluster.transfer_to(2);
            let time = cluster.time_until_commits();
            assert_eq!((cluster.last_commit(0).leader, cluster.last_commit(0).term), (2, before.term + 1));
            time
        });
    }
}

#[test]
fn after_a_crash_of_all_nodes_no_lease_delays_the_election() {
    // The lease has 2 s.
    check(SECOND * 3 / 2, 3, 4, |cluster| {
        (1..=3).for_each(|node| cluster.crash(node));
        (1..=3).for_each(|node| cluster.sim.bounce(host(node)));
        cluster.time_until_commits()
    });
}

#[test]
fn a_restarted_follower_does_not_replace_its_leader() {
    check(SECOND, 3, 4, |cluster| {
        let before = cluster.last_commit(0);
        cluster.crash(2);
        cluster.sim.hold(host(1), host(2));
        cluster.sim.bounce(host(2));
        cluster.advance(10 * SECOND);
        let time = cluster.time_until_commits();
        assert_eq!(cluster.last_commit(0).term, before.term);
        time
    });
}

#[test]
fn a_restarted_follower_refuses_votes_while_it_hears_its_leader() {
    check(SECOND, 3, 4, |cluster| {
        let before = cluster.last_commit(0);
        cluster.set_proposing(false);
        cluster.advance(SECOND);
        cluster.crash(2);
        cluster.sim.bounce(host(2));
        cluster.advance(3 * SECOND);
        cluster.sim.hold(host(1), host(3));
        cluster.advance(10 * SECOND);
        cluster.set_proposing(true);
        let time = cluster.time_until_commits();
        assert_eq!(cluster.last_commit(0).term, before.term);
        time
    });
}

#[test]
fn commits_continue_soon_after_a_pause_of_two_followers() {
    for seconds in [3, 4, 11] {
        check(2 * SECOND, 3, 4, |cluster| {
            [2, 3].into_iter().for_each(|node| cluster.freeze(node));
            cluster.advance(seconds * SECOND);
            [2, 3].into_iter().for_each(|node| cluster.resume(node));
            cluster.time_until_commits()
        });
    }
}

#[test]
fn a_leader_campaigns_again_if_its_successor_hangs() {
    check(3 * SECOND, 3, 1, |cluster| {
        cluster.set_proposing(false);
        cluster.advance(SECOND);
        let before = cluster.last_commit(0);
        cluster.freeze(2);
        // Node 3 votes, but never campaigns with success.
        cluster.forget_address(3, 1);
        cluster.transfer_to(2);
        cluster.advance(SECOND / 5);
        cluster.set_proposing(true);
        let time = cluster.time_until_commits();
        assert_eq!((cluster.last_commit(0).leader, cluster.last_commit(0).term), (1, before.term + 1));
        time
    });
}

#[test]
fn a_leader_whose_disk_hangs_stops_leading_after_a_transfer() {
    check(3 * SECOND, 3, 1, |cluster| {
        cluster.set_sync_time([1], 3600 * SECOND);
        cluster.advance(SECOND);
        cluster.transfer_to(2);
        cluster.advance(SECOND / 5);
        let time = cluster.time_until_commits();
        assert_eq!([1, 2].map(|node| cluster.is_ready(node)), [false, true]);
        time
    });
}

#[test]
fn a_leader_that_can_send_but_not_receive_is_replaced() {
    for voters in [3, 5] {
        check(10 * SECOND, voters, 4, |cluster| {
            cluster.stop_receiving(1);
            cluster.time_until_commits()
        });
    }
}

#[test]
fn a_leader_that_reaches_only_a_minority_of_five_is_replaced() {
    check(10 * SECOND, 5, 4, |cluster| {
        // The next leader needs the vote of node 2, which still follows node 1.
        cluster.freeze(5);
        [3, 4].into_iter().for_each(|follower| cluster.sim.hold(host(1), host(follower)));
        let time = cluster.time_until_commits();
        assert_stable(cluster, 4);
        time
    });
}

#[test]
fn a_leader_that_reaches_a_majority_of_five_stays() {
    check(SECOND, 5, 4, |cluster| {
        [4, 5].into_iter().for_each(|follower| cluster.sim.hold(host(1), host(follower)));
        assert_stable(cluster, 4);
        cluster.time_until_commits()
    });
}
