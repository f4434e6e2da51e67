//! Starts the moves that `voter_balancer` chooses, and cancels those that cannot end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milepost_base::simulated;
use milepost_types::{BrokerId, ShardId};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::controller::election::has_leader;
use crate::controller::tasks::ControllerTerm;
use crate::controller::voter_balancer::{move_to_cancel, next_move};
use crate::controller::voter_count::raise_internal_factor;
use crate::metadata::{Cluster, RootEntry, RootState};
use crate::replica::LocalShards;

const INTERVAL: Duration = Duration::from_secs(2);
/// Replicas move to balance the brokers only after none has come or gone for this long.
const SETTLING_TIME: Duration = Duration::from_secs(60);
/// A change of voters that takes longer is stalled: drains and moves to other zones no longer wait for it.
const MOVE_SECONDS_MAX: usize = 30;
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Never returns; works only while this broker leads the root shard. It waits for other shards, so it is not part of the
/// controller's round, which detects dead brokers.
pub(super) async fn move_replicas(cluster: Cluster, shards: Arc<LocalShards>) {
    let mut timers = Timers::default();
    loop {
        sleep(INTERVAL).await;
        let leadership = *cluster.root().leadership().borrow();
        if leadership.is_ready {
            let controller = ControllerTerm { cluster: cluster.clone(), shards: shards.clone(), term: leadership.term };
            move_one(&controller, &mut timers).await;
        } else {
            timers = Timers::default();
        }
    }
}

async fn move_one(controller: &ControllerTerm, timers: &mut Timers) {
    let ControllerTerm { cluster, shards, .. } = controller;
    let view = cluster.view();
    if let Some(entry) = raise_internal_factor(&view) {
        info!(?entry, "raising the replication factor of an internal topic");
        controller.propose(entry).await;
    }
    let is_settled = timers.is_settled(&view, Instant::now());
    let mut stalled = timers.stalled_shards(&view, Instant::now());
    if let Some(shard) = move_to_cancel(&view, &stalled) {
        warn!(shard = shard.0, "cancelling a move to a broker that is down");
        controller.propose(RootEntry::CancelMove { shard }).await;
        return;
    }
    while let Some(entry @ RootEntry::MoveShard { shard, .. }) = next_move(&cluster.view(), is_settled, &stalled) {
        // After a move has started, no voter initializes the Raft group of a new shard.
        if has_leader(cluster, shards, shard, LEADER_TIMEOUT).await {
            info!(?entry, "moving a replica");
            controller.propose(entry).await;
            return;
        }
        debug!(shard = shard.0, "shard without a leader not moved");
        stalled.insert(shard);
    }
}

#[derive(Default)]
struct Timers {
    /// Brokers, and whether they are alive.
    brokers: Vec<(BrokerId, bool)>,
    unchanged_since: Option<Instant>,
    /// Pending changes, by shard and version of its voters.
    pending_since: BTreeMap<(ShardId, u64), Instant>,
    stalled: BTreeSet<ShardId>,
}

impl Timers {
    fn is_settled(&mut self, view: &RootState, now: Instant) -> bool {
        let brokers = view.brokers().map(|broker| (broker.id, broker.alive)).collect();
        if brokers != self.brokers {
            (self.brokers, self.unchanged_since) = (brokers, Some(now));
        }
        self.unchanged_since.is_some_and(|since| now - since >= SETTLING_TIME)
    }

    fn stalled_shards(&mut self, view: &RootState, now: Instant) -> BTreeSet<ShardId> {
        let seconds = simulated::limit("move_seconds", MOVE_SECONDS_MAX, 1..=6) as u64;
        let pending = view.shards().filter(|s| s.has_pending_voter_change()).map(|s| (s.id, s.voters_version));
        self.pending_since = pending.map(|change| (change, *self.pending_since.get(&change).unwrap_or(&now))).collect();
        let overdue = self.pending_since.iter().filter(|(_, since)| (now - **since).as_secs() >= seconds);
        let stalled: BTreeSet<ShardId> = overdue.map(|((shard, _), _)| *shard).collect();
        for shard in stalled.difference(&self.stalled) {
            warn!(shard = shard.0, seconds, "change of voters has not ended yet");
        }
        self.stalled.clone_from(&stalled);
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::sample::{self, nodes};

    #[test]
    fn each_change_of_voters_is_stalled_after_its_own_time() {
        let mut view = sample::brokers(&["a", "b", "c", "d"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        let shard = ShardId(1);
        view.apply(RootEntry::MoveShard { shard, from: nodes([1, 2, 3]), to: nodes([1, 2, 4]), by_operator: false });
        let (mut timers, start) = (Timers::default(), Instant::now());
        let mut stalled_at = |view: &RootState, seconds: usize| {
            timers.stalled_shards(view, start + Duration::from_secs(seconds as u64)).len()
        };
        assert_eq!([0, MOVE_SECONDS_MAX - 1, MOVE_SECONDS_MAX].map(|seconds| stalled_at(&view, seconds)), [0, 0, 1]);
        view.apply(RootEntry::CancelMove { shard });
        assert_eq!([2, 3].map(|n| stalled_at(&view, n * MOVE_SECONDS_MAX)), [0, 1]);
    }
}
