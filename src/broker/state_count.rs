//! Counts the memory of all replicated state on this broker, for its [`StateBudget`](milepost_cluster::metadata::StateBudget).

use std::sync::Arc;
use std::time::Duration;

use milepost_base::runtime::spawn_blocking;
use milepost_cluster::metadata::{Cluster, RootState, StateKind, StateSize, StateUsage};
use milepost_cluster::replica::ReplicaReader;
use milepost_coordinator::group::GroupCoordinators;
use milepost_shard::ShardState;
use milepost_shard::memory::ShardMemory;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

/// Unless the state grows quickly.
const INTERVAL: Duration = Duration::from_secs(10);
/// Lets the changes that were just admitted be applied.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The pause is this many times as long as the previous count. So counting takes at most a tenth of one core.
const PAUSE_FACTOR: u32 = 9;
/// A coordinator does not respond while its shard is stalled. Its groups do not grow then.
const COORDINATOR_WAIT_MAX: Duration = Duration::from_secs(1);

/// Runs until the task is aborted.
pub(super) async fn count_state(cluster: Cluster, replicas: Arc<ReplicaReader>, groups: Arc<GroupCoordinators>) {
    let budget = cluster.state_budget();
    let mut pause = PAUSE_MIN;
    let mut classic_bytes = 0;
    let mut has_warned = false;
    loop {
        let count = async {
            sleep(pause).await;
            classic_bytes = groups.classic_memory(COORDINATOR_WAIT_MAX).await.unwrap_or(classic_bytes);
            let started = Instant::now();
            let (root, states) = (cluster.view(), replicas.states());
            let Ok(mut size) = spawn_blocking(move || size_of_state(&root, states)).await else {
                // After a panic, an empty result would admit anything.
                return budget.usage().size;
            };
            size[StateKind::Members] += classic_bytes;
            pause = (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, INTERVAL);
            size
        };
        budget.recount(count).await;
        let usage @ StateUsage { limit, size } = budget.usage();
        if usage.is_nearly_full() && !has_warned {
            let largest = size.largest().label();
            warn!(bytes = size.total(), limit, largest, "the memory for replicated state is nearly full");
        }
        has_warned = usage.is_nearly_full();
        let _ = timeout(INTERVAL, budget.count_due()).await;
    }
}

/// Releases each copy as soon as it is counted, because entries copy the parts that they change meanwhile.
fn size_of_state(root: &RootState, shards: Vec<ShardState>) -> StateSize {
    let mut size = root.size();
    for state in shards {
        let ShardMemory { pointers, producers, groups, members, transactional_ids, share_partitions } = state.memory();
        size[StateKind::Pointers] += pointers;
        size[StateKind::Producers] += producers;
        size[StateKind::Groups] += groups;
        size[StateKind::Members] += members;
        size[StateKind::TransactionalIds] += transactional_ids;
        size[StateKind::SharePartitions] += share_partitions;
    }
    size
}
