//! Sends the heartbeats of all groups that this node leads at the same moment, so that those for one peer share a
//! packet. The headers of a packet are three times as large as a heartbeat, and another packet acknowledges it.
//!
//! The same timer pauses the election timers of groups that have a leader. Otherwise each group would wake up by
//! itself. For groups without a leader it runs the [`ElectionPacer`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::dispatch::RequestDispatcher;
use crate::election_pacer::{ElectionPacer, Pace, SYNCS_PER_ELECTION};

/// Runs until it is aborted. openraft skips followers that have just acknowledged entries.
pub(crate) async fn send_heartbeats(dispatcher: Arc<RequestDispatcher>, period: Duration) {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut pacers = BTreeMap::new();
    loop {
        timer.tick().await;
        let mut earlier_pacers = std::mem::take(&mut pacers);
        let mut triggered = Vec::new();
        for replica in dispatcher.replicas() {
            let (leadership, now) = (*replica.leadership().borrow(), Instant::now());
            let pace = if leadership.leader.is_none() && replica.voters().len() > 1 && replica.may_campaign() {
                let pacer = earlier_pacers.remove(&replica.group()).unwrap_or(ElectionPacer::new(leadership.term, now));
                let election_time = period + replica.log().latest_sync_time() * SYNCS_PER_ELECTION;
                let randomized = election_time.mul_f64(rand::random_range(0.6..1.2));
                pacers.entry(replica.group()).or_insert(pacer).pace(leadership.term, randomized, now)
            } else if replica.has_active_leader(period * 3 / 2) {
                // An election timer resumes 2.5 periods after the last contact. An election is due after more than 4:
                // the lease and the election timeout.
                Pace::Hold
            } else {
                Pace::Wait
            };
            let (switches, timer_runs) =
                (replica.raft().runtime_config(), pace == Pace::Wait && replica.may_campaign());
            // Setting a switch wakes the group.
            if switches.is_elect_enabled() != timer_runs {
                switches.elect(timer_runs);
            }
            if pace == Pace::Campaign || replica.is_leader() {
                triggered.push((replica, pace));
            }
        }
        let triggers = triggered.into_iter().map(|(replica, pace)| async move {
            let trigger = replica.raft().trigger();
            // An error means that the replica has stopped. The task that watches the replica reports it.
            let call =
                async { if pace == Pace::Campaign { trigger.elect(true).await } else { trigger.heartbeat().await } };
            let _ = replica.unless_stopped(call).await;
        });
        // A group that is too busy to accept the trigger does not delay the others. It needs no heartbeats.
        let _ = timeout(period, join_all(triggers)).await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::async_runtime::WatchReceiver;

    use super::*;
    use crate::GroupId;
    use crate::testing::{RaftTestCluster, TestNode, eventually};

    /// Whether openraft does nothing for two of its ticks. It publishes its metrics after every event.
    fn is_idle(node: &TestNode) -> bool {
        let mut metrics = node.group().replica().raft().metrics();
        metrics.borrow_and_update();
        node.run(async { timeout(Duration::from_millis(100), metrics.changed()).await.is_err() })
    }

    #[test]
    fn election_timers_pause_until_the_leader_is_silent() {
        let cluster = RaftTestCluster::start(3, 1, |_| {});
        let first = cluster.leader();
        cluster.nodes.iter().for_each(|node| eventually(|| is_idle(node)));
        // The node keeps its connections, so only a timeout can start an election.
        first.run(first.raft.close_group(GroupId(1)));
        assert_ne!(cluster.leader_id(), first.id());
    }
}
