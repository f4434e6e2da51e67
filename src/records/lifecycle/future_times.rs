//! Recovers from times that a wrong clock of a broker has left in the log. The timestamps of producers are never doubted.

use milepost_base::runtime::{now_ms, spawn_blocking};
use milepost_cluster::cache::Cache;
use milepost_cluster::replica::LocalShard;
use milepost_shard::{BatchPointer, ShardEntry, ShardState};
use milepost_types::Timestamp;
use tracing::warn;

use crate::commit::Sequencers;
use crate::fetch::{load_batches, load_index, split_batches};

const TOLERANCE_MS: Timestamp = 60_000;

/// Later times are in the future for the clocks of both the store and the brokers.
pub(super) fn future_after(store_time: Timestamp) -> Timestamp {
    store_time.max(now_ms()).saturating_add(TOLERANCE_MS)
}

/// Needs format level 3. A failed entry is repeated by the next check.
pub(super) async fn limit_append_times(shard: &LocalShard, sequencers: &Sequencers, store_time: Timestamp) {
    if !shard.group.leadership().borrow().is_ready {
        return;
    }
    let state = shard.replica().read(ShardState::clone);
    let limit = future_after(store_time);
    if let Ok(true) = spawn_blocking(move || state.has_append_time_after(limit)).await {
        let entry = ShardEntry::LimitAppendTimes { time: store_time.max(now_ms()) };
        let response = sequencers.propose(shard.id, entry.encode()).await;
        warn!(shard = shard.id.0, ?response, "append times were in the future, setting them back");
    }
}

/// No producer has given a record of the pointer a later timestamp. Reads the blocks that have a time after `limit`.
/// `None` if that fails.
pub(super) async fn newest_create_time(cache: &Cache, pointer: &BatchPointer, limit: Timestamp) -> Option<Timestamp> {
    let mut newest = 0;
    for block in load_index(cache, pointer).await.ok()?.blocks {
        if block.pointer().max_timestamp <= limit {
            newest = newest.max(block.pointer().max_timestamp);
            continue;
        }
        for batch in split_batches(&block, load_batches(cache, &block).await.ok()?) {
            let batch = batch.ok()?;
            if batch.append_time.is_none() && !batch.header.attributes.is_control() {
                newest = newest.max(batch.header.max_timestamp);
            }
        }
        if newest > limit {
            return Some(pointer.max_timestamp);
        }
    }
    Some(newest)
}
