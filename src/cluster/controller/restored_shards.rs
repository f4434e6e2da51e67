//! Gives the shards of a restored cluster their first voters. No other task of a broker runs before that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milepost_raft::COMMIT_TIME_MAX;
use milepost_types::{BrokerId, NodeId, ShardId};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::controller::placement::add_in_distinct_zones;
use crate::metadata::{BrokerRegistration, Cluster, ReportWait, RootEntry, RootState};

/// Other brokers replace the former ones when none has joined for this time.
const JOIN_WAIT: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(100);
const PROPOSE_TIMEOUT: Duration = COMMIT_TIME_MAX;

/// Runs on every broker at its start. Returns when all shards have voters.
pub async fn place_restored_shards(cluster: &Cluster, report_wait: ReportWait<'_>) {
    let (mut brokers, mut joined_at) = (0, Instant::now());
    loop {
        let view = cluster.view();
        let Some(needed) = view.unplaced_shards().map(|(shard, _)| usize::from(shard.replication_factor)).max() else {
            return;
        };
        cluster.addresses().update_from(&view);
        let former = view.unplaced_shards().flat_map(|(_, restored)| &restored.former_brokers);
        let missing: BTreeSet<i32> =
            former.filter(|id| !view.broker(**id).is_some_and(|broker| has_started(broker))).map(|id| id.0).collect();
        let started = view.brokers().filter(|broker| has_started(broker)).count();
        if brokers != started {
            (brokers, joined_at) = (started, Instant::now());
            info!(?missing, brokers, needed, "the restored cluster waits for its brokers");
            report_wait(format!("the restored cluster waits for brokers {missing:?}, or for {needed} with any ids"));
        }
        let is_controller = cluster.root().leadership().borrow().is_ready;
        if is_controller && brokers >= needed && (missing.is_empty() || joined_at.elapsed() > JOIN_WAIT) {
            let entry = RootEntry::PlaceRestoredShards { shards: placement(&view) };
            if let Err(error) = cluster.propose(entry, PROPOSE_TIMEOUT).await {
                warn!(%error, "restored shards not placed yet");
            }
        }
        sleep(TICK).await;
    }
}

/// A node that has only joined may have no data directory: its broker may have crashed, or may have asked to join the
/// previous incarnation.
fn has_started(broker: &BrokerRegistration) -> bool {
    broker.start_count > 0
}

/// Shards return to the brokers with the former ids. The brokers with the fewest replicas replace missing ones.
fn placement(view: &RootState) -> Vec<(ShardId, Vec<NodeId>)> {
    let nodes = |ids: &[BrokerId]| {
        Vec::from_iter(ids.iter().filter_map(|id| Some(view.broker(*id).filter(|broker| has_started(broker))?.node)))
    };
    let mut brokers: Vec<&BrokerRegistration> =
        view.brokers().map(|broker| &**broker).filter(|broker| has_started(broker)).collect();
    let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
    let placed = view.unplaced_shards().map(|(shard, restored)| {
        let mut voters = nodes(&restored.former_brokers);
        brokers.sort_by_key(|broker| replicas.get(&broker.node).copied());
        add_in_distinct_zones(view, &mut voters, &brokers, shard.replication_factor.into());
        voters.iter().for_each(|node| *replicas.entry(*node).or_default() += 1);
        (shard.id, voters)
    });
    placed.collect()
}

#[cfg(test)]
#[path = "restored_shards_test.rs"]
mod tests;
