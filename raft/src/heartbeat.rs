//! Sends the heartbeats of all groups that this node leads at the same moment, so that those for one peer share a
//! packet. The headers of a packet are three times as large as a heartbeat, and another packet acknowledges it.
//!
//! The same timer pauses the election timers of followers that have a leader. Otherwise each group would wake up by
//! itself. For groups without a leader it runs the [`ElectionPacer`].
//!
//! **A leader without a majority** must not keep the others from electing one. If it receives nothing, the transport
//! closes its connections, and new ones need a handshake. If a minority responds, which takes more than three voters,
//! its heartbeats would renew the leases of that minority indefinitely. So it transfers leadership to one of them. A leader
//! whose followers have only paused does neither, and continues as soon as they do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::dispatch::RequestDispatcher;
use crate::election_pacer::{ElectionPacer, Pace};
use crate::replica::RaftReplica;
use crate::{NodeId, RaftConfig};

/// Longer than a failover with healthy disks.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until it is aborted. openraft skips followers that have just acknowledged entries.
pub(crate) async fn send_heartbeats(dispatcher: Arc<RequestDispatcher>, config: Arc<RaftConfig>) {
    let mut timer = interval(config.heartbeat_interval);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut groups = BTreeMap::<_, GroupTimers>::new();
    let mut next_warning = Instant::now();
    loop {
        timer.tick().await;
        let mut earlier = std::mem::take(&mut groups);
        let mut triggers = Vec::new();
        for replica in dispatcher.replicas() {
            let timers = groups.entry(replica.group()).or_insert(earlier.remove(&replica.group()).unwrap_or_default());
            triggers.extend(timers.tick(&replica, &config).map(|trigger| trigger.send(replica)));
        }
        let is_leaderless = |timers: &GroupTimers| has_lasted(timers.leaderless_since, WARNING_INTERVAL);
        let shards = Vec::from_iter(groups.iter().filter(|(_, timers)| is_leaderless(timers)).map(|(id, _)| id.0));
        if !shards.is_empty() && Instant::now() >= next_warning {
            next_warning = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(?shards, "no leader: a majority of the voters must be reachable and able to sync");
        }
        // A group that is too busy to accept the trigger does not delay the others. It needs no heartbeats.
        let _ = timeout(config.heartbeat_interval, join_all(triggers)).await;
    }
}

enum Trigger {
    Heartbeat,
    Campaign,
    Transfer(NodeId),
}

impl Trigger {
    /// An error means that the replica has stopped. The task that watches the replica reports it.
    async fn send(self, replica: Arc<RaftReplica>) {
        let trigger = replica.raft().trigger();
        match self {
            Trigger::Heartbeat => drop(replica.unless_stopped(trigger.heartbeat()).await),
            Trigger::Campaign => drop(replica.unless_stopped(trigger.elect(true)).await),
            Trigger::Transfer(to) => {
                tracing::warn!(
                    shard = replica.group().0,
                    to = to.0,
                    "transferring leadership: only a minority responds"
                );
                drop(replica.begin_transfer(to).await);
            }
        }
    }
}

#[derive(Default)]
struct GroupTimers {
    has_ticked: bool,
    pacer: Option<ElectionPacer>,
    /// Since when this voter has had no contact to a leader, or as the leader none to a majority.
    leaderless_since: Option<Instant>,
    /// Since when some voters respond to this leader, but too few.
    minority_since: Option<Instant>,
}

impl GroupTimers {
    fn tick(&mut self, replica: &RaftReplica, config: &RaftConfig) -> Option<Trigger> {
        let pace = self.pace(replica, config.heartbeat_interval);
        let switches = replica.raft().runtime_config();
        let timer_runs = pace == Pace::Wait && replica.may_campaign();
        // Setting a switch wakes the group.
        if switches.is_elect_enabled() != timer_runs {
            switches.elect(timer_runs);
        }
        let lease = config.election_timeout_max;
        let is_leaderless = !replica.has_active_leader(lease) && replica.is_voter();
        track(&mut self.leaderless_since, is_leaderless);
        replica.send_heartbeats_only_to_voters(is_leaderless && replica.is_leader());
        let successor = is_leaderless.then(|| replica.successor()).flatten();
        track(&mut self.minority_since, successor.is_some());
        // The voters that do not respond may be syncing the vote for a new leader.
        if has_lasted(self.minority_since, lease + replica.log().sync_allowance()) {
            self.minority_since = None;
            return successor.map(Trigger::Transfer);
        }
        if pace == Pace::Campaign { Some(Trigger::Campaign) } else { replica.is_leader().then_some(Trigger::Heartbeat) }
    }

    fn pace(&mut self, replica: &RaftReplica, period: Duration) -> Pace {
        let leadership = *replica.leadership().borrow();
        let was_just_opened = !std::mem::replace(&mut self.has_ticked, true);
        // openraft's timer would be overdue at the end of the sync.
        if replica.waits_for_sync() {
            return Pace::Hold;
        }
        if leadership.leader.is_none() && replica.voters().len() > 1 && replica.may_campaign() {
            let now = Instant::now();
            let election_time = (period + replica.log().sync_allowance()).mul_f64(rand::random_range(0.6..1.2));
            let voters = replica.voters();
            let position = voters.iter().position(|voter| *voter == replica.node()).unwrap_or(0) as u64;
            // The groups of one log start with different candidates.
            let turn = (position + u64::from(replica.group().0) + leadership.term) % voters.len() as u64;
            let turn = replica.log().sync_allowance() * turn as u32;
            let pacer = self.pacer.get_or_insert(ElectionPacer::new(leadership.term, now));
            // A restarted leader has no election to wait for.
            let has_led = || replica.log().vote().is_some_and(|vote| vote.leader_id.voted_for == replica.node());
            return if was_just_opened && has_led() {
                Pace::Campaign
            } else {
                pacer.pace(leadership.term, election_time, turn, now)
            };
        }
        self.pacer = None;
        // An election timer resumes 2.5 periods after the last contact. An election is due after more than 4: the lease
        // and the election timeout. The timer of a leader is only due after a transfer that has failed.
        if !replica.is_leader() && replica.has_active_leader(period * 3 / 2) { Pace::Hold } else { Pace::Wait }
    }
}

/// Keeps the time since which a condition has held without a break.
fn track(since: &mut Option<Instant>, holds: bool) {
    *since = holds.then(|| since.unwrap_or_else(Instant::now));
}

fn has_lasted(since: Option<Instant>, time: Duration) -> bool {
    since.is_some_and(|since| since.elapsed() >= time)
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
