//! Sends the heartbeats of all groups that this node leads at the same moment, so that those for one peer share a
//! packet. The headers of a packet are three times as large as a heartbeat, and another packet acknowledges it.
//!
//! The same timer pauses the election timers of groups that have a leader. Otherwise each group would wake up five times
//! per heartbeat, which is half of the wake-ups of an idle node.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::dispatch::RequestDispatcher;

/// Runs until it is aborted. openraft skips followers that have just acknowledged entries.
pub(crate) async fn send_heartbeats(dispatcher: Arc<RequestDispatcher>, period: Duration) {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let replicas = dispatcher.replicas();
        for replica in &replicas {
            // An election timer resumes 2.5 periods after the last contact. An election is due after more than 4:
            // the lease and the election timeout. A failed leadership transfer has ended the lease, so the election after
            // it may be up to a period late.
            replica.raft().runtime_config().tick(!replica.has_active_leader(period * 3 / 2));
        }
        let leaders = replicas.into_iter().filter(|replica| replica.is_leader());
        let heartbeats = leaders.map(|replica| async move {
            // An error means that the replica has stopped. The task that watches the replica reports it.
            let _ = replica.raft().trigger().heartbeat().await;
        });
        // A group that is too busy to accept the trigger does not delay the others. It needs no heartbeats.
        let _ = timeout(period, join_all(heartbeats)).await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::async_runtime::WatchReceiver;

    use super::*;
    use crate::GroupId;
    use crate::testing::{RaftTestCluster, TestNode, eventually};

    /// Whether openraft does nothing for three of its ticks. It publishes its metrics after every event.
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
