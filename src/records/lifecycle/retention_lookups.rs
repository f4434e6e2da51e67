//! Retention that needs more than the pointers, at the start of a log:
//! - Records without timestamps are as old as their object. Kafka uses the modification time of their segment.
//! - So are records and transaction markers that a broker has dated in the future.
//! - If an extent keeps a partition more than `segment.bytes` above `retention.bytes`, its first blocks expire.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use milepost_base::runtime::spawn_blocking;
use milepost_cluster::cache::Cache;
use milepost_cluster::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use milepost_cluster::metadata::Topic;
use milepost_cluster::replica::LocalShards;
use milepost_shard::{BatchPointer, PartitionState, ShardState};
use milepost_storage::{ObjectPaths, ObjectStore, retry};
use milepost_types::{ObjectId, Offset, ShardId, Slot, Timestamp, TopicId};
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::fetch::load_index;
use crate::lifecycle::future_times::{future_after, newest_create_time};
use crate::lifecycle::publisher::ObjectPublisher;
use crate::lifecycle::retention::{PartitionCheck, PartitionChecks};
use crate::lifecycle::topic_configs::TopicConfigs;

/// After this time a check sends no more requests. The next check continues.
const CHECK_TIME: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct RetentionLookups {
    store: Arc<dyn ObjectStore>,
    paths: ObjectPaths,
    cache: Cache,
    segment_bytes: TopicConfigs<u64>,
    write_times: Recent<ObjectId, Timestamp>,
    /// By object and start of a pointer.
    create_times: Recent<(ObjectId, u64), Timestamp>,
    /// By object and start of an extent: for each block, the bytes of the extent up to its end, and the next offset.
    block_ends: Recent<(ObjectId, u64), Vec<(u64, Offset)>>,
    deadline: Instant,
}

/// A partition that needs a lookup.
struct Candidate {
    partition: Arc<PartitionState>,
    first: BatchPointer,
    recent_from: Offset,
    /// Set if the first pointer has no timestamp, or one in the future.
    expired_before: Option<Timestamp>,
    /// Set if the first pointer is an extent that should expire in part.
    excess_bytes: Option<u64>,
}

impl RetentionLookups {
    pub fn new(publisher: &ObjectPublisher, static_configs: StaticBrokerConfigs, cache: Cache) -> RetentionLookups {
        RetentionLookups {
            store: publisher.store.clone(),
            paths: publisher.paths.clone(),
            cache,
            segment_bytes: TopicConfigs::new(publisher.cluster.clone(), static_configs, segment_bytes),
            write_times: Recent(HashMap::new()),
            create_times: Recent(HashMap::new()),
            block_ends: Recent(HashMap::new()),
            deadline: Instant::now(),
        }
    }

    /// The new log start offsets in the shards that this broker leads.
    pub(super) async fn find_expired(
        &mut self,
        shards: &LocalShards,
        checks: &Arc<PartitionChecks>,
        now: Timestamp,
    ) -> Vec<(ShardId, Vec<(Slot, Offset)>)> {
        self.deadline = Instant::now() + CHECK_TIME;
        let mut by_shard = Vec::new();
        for shard in shards.all() {
            if !shard.group.leadership().borrow().is_ready {
                continue;
            }
            let state = shard.replica().read(ShardState::clone);
            let (checks, segment_bytes) = (checks.clone(), self.segment_bytes.get());
            let found = spawn_blocking(move || (candidates(&state, &checks, &segment_bytes, now), state));
            let Ok((candidates, state)) = found.await else { continue };
            let mut expired = Vec::new();
            for Candidate { partition, first, recent_from, expired_before, excess_bytes } in candidates {
                let mut start = partition.log_start_offset;
                if let Some(bytes) = excess_bytes {
                    start = start.max(self.end_of_blocks(&first, bytes).await.unwrap_or(start));
                }
                while let Some(before) = expired_before
                    && let Some(pointer) = settled_pointer(&state, &partition, start)
                    && pointer.last_offset < recent_from
                    && self.is_expired(&pointer, before, future_after(now)).await
                {
                    start = pointer.last_offset + 1;
                }
                expired.extend((start > partition.log_start_offset).then_some((partition.slot, start)));
            }
            by_shard.push((shard.id, expired));
        }
        by_shard
    }

    /// Forgets the results that no check has used since the last call.
    pub(super) fn remove_unused(&mut self) {
        self.write_times.remove_unused();
        self.create_times.remove_unused();
        self.block_ends.remove_unused();
    }

    async fn is_expired(&mut self, pointer: &BatchPointer, before: Timestamp, future: Timestamp) -> bool {
        if (0..=future).contains(&pointer.max_timestamp) {
            return pointer.max_timestamp < before;
        }
        // A marker has no object, and the records of its transaction have expired.
        if pointer.control.is_some() {
            return true;
        }
        let is_old = self.write_time(pointer).await.is_some_and(|time| time < before);
        if !is_old || pointer.max_timestamp < 0 {
            return is_old;
        }
        let load = async { timeout(CHECK_TIME, newest_create_time(&self.cache, pointer, future)).await.ok()? };
        let created = self.create_times.get((pointer.object, pointer.start), self.deadline, load).await;
        created.is_some_and(|time| *time < before)
    }

    async fn write_time(&mut self, pointer: &BatchPointer) -> Option<Timestamp> {
        let load = async {
            let key = self.paths.key(pointer.object);
            let head = retry::with_deadline("head", Instant::now() + REQUEST_TIMEOUT, self.store.head(&key)).await;
            let head =
                head.inspect_err(|e| warn!(%key, error = %e, "retention cannot read the age of an object")).ok()?;
            let time = head.last_modified.duration_since(UNIX_EPOCH).ok()?.as_millis() as Timestamp;
            // A missing date must not expire records.
            (time > 0).then_some(time)
        };
        self.write_times.get(pointer.object, self.deadline, load).await.copied()
    }

    /// The offset after the blocks in the first `bytes` of an extent.
    async fn end_of_blocks(&mut self, extent: &BatchPointer, bytes: u64) -> Option<Offset> {
        let load = async {
            let Ok(Ok(index)) = timeout(REQUEST_TIMEOUT, load_index(&self.cache, extent)).await else {
                warn!(?extent, "retention cannot read the index of an extent");
                return None;
            };
            let blocks = index.blocks.iter().map(|block| block.pointer());
            Some(blocks.map(|block| (block.byte_range().end() - extent.start, block.last_offset + 1)).collect())
        };
        let ends = self.block_ends.get((extent.object, extent.start), self.deadline, load).await?;
        ends.iter().rfind(|(end, _)| *end <= bytes).map(|(_, offset)| *offset)
    }
}

fn segment_bytes(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<u64> {
    resolver.topic_number(&topic.configs, "segment.bytes").try_into().ok()
}

/// The pointer with this offset, if it may expire.
fn settled_pointer(state: &ShardState, partition: &PartitionState, offset: Offset) -> Option<BatchPointer> {
    partition.stable_pointers(offset).next().filter(|pointer| state.is_settled(pointer))
}

fn candidates(
    state: &ShardState,
    checks: &PartitionChecks,
    segment_bytes: &HashMap<TopicId, u64>,
    now: Timestamp,
) -> Vec<Candidate> {
    let usable_times = 0..=future_after(now);
    let candidate = |partition: &Arc<PartitionState>| {
        let &PartitionCheck { policy, recent_from } = checks.get(&partition.id)?;
        let segment_bytes = segment_bytes.get(&partition.id.topic)?;
        let first = settled_pointer(state, partition, partition.log_start_offset)?;
        let expired_before = policy
            .time_ms
            .filter(|_| !usable_times.contains(&first.max_timestamp))
            .map(|time| now.saturating_sub(time));
        let excess_bytes =
            Some(policy.excess_bytes(partition)).filter(|bytes| first.level > 0 && bytes > segment_bytes);
        let needs_lookup = expired_before.is_some() || excess_bytes.is_some();
        needs_lookup.then(|| Candidate {
            partition: partition.clone(),
            first,
            recent_from,
            expired_before,
            excess_bytes,
        })
    };
    state.partitions().filter_map(candidate).collect()
}

/// Results of lookups, and whether a recent check has used them.
struct Recent<K, V>(HashMap<K, (V, bool)>);

impl<K: Copy + Eq + Hash, V> Recent<K, V> {
    /// Runs `load` if the value is missing and the deadline has not passed.
    async fn get(&mut self, key: K, deadline: Instant, load: impl Future<Output = Option<V>>) -> Option<&V> {
        if !self.0.contains_key(&key) && Instant::now() < deadline {
            self.0.insert(key, (load.await?, true));
        }
        let (value, is_used) = self.0.get_mut(&key)?;
        *is_used = true;
        Some(value)
    }

    fn remove_unused(&mut self) {
        self.0.retain(|_, (_, is_used)| std::mem::take(is_used));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_result_is_kept_while_checks_use_it_and_none_is_loaded_after_the_deadline() {
        let mut recent = Recent(HashMap::new());
        let deadline = Instant::now() + CHECK_TIME;
        assert_eq!(recent.get(1, deadline, async { None }).await, None);
        for loaded in [5, 6] {
            assert_eq!(recent.get(1, deadline, async { Some(loaded) }).await, Some(&5));
            recent.remove_unused();
        }
        recent.remove_unused();
        assert_eq!(recent.get(1, Instant::now(), async { Some(7) }).await, None);
    }
}
