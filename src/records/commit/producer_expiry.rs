//! Removes the state of idle producers from the partitions of the shards that this broker leads. It does so early if
//! the memory for replicated state is short.
//!
//! The state is needed to detect retries and late batches of ended transactions. Both arrive within minutes. Without
//! expiry, the snapshots would contain every producer that ever wrote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milepost_base::runtime::now_ms;
use milepost_base::simulated;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::{Cluster, StateKind};
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_raft::COMMIT_TIME_MAX;
use milepost_shard::{ProducerMemory, ShardEntry};
use milepost_types::{Slot, Timestamp};
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::{debug, info};

use crate::commit::Sequencers;

/// A pass reads all partitions of the broker, but only a few at a time. It takes about 20 ms for 100,000 partitions.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Partitions and producers that are read while the state of a shard is locked.
pub(super) const VISITED_MAX: usize = 4096;
/// Producers in the partitions of one entry, unless a single partition has more. Limits the time to apply the entry.
const ENTRY_PRODUCERS_MAX: usize = 4096;
const PROPOSAL_TIMEOUT: Duration = COMMIT_TIME_MAX;
const MINUTE_MS: Timestamp = 60_000;

/// When producers expire, and the memory for their state.
#[derive(Debug, Clone, Copy)]
pub struct ProducerLimits {
    /// Idle producers always expire after this time (Kafka: `producer.id.expiration.ms`).
    pub idle_ms_max: Timestamp,
    /// Above `bytes_max` the longest idle ones expire earlier, but not before this time.
    pub idle_ms_min: Timestamp,
    /// For the producers on a broker.
    pub bytes_max: usize,
    /// What the budget has counted for them. That includes subscriptions and the nodes of maps.
    pub counted_bytes: usize,
}

impl Default for ProducerLimits {
    fn default() -> Self {
        ProducerLimits {
            idle_ms_max: 24 * 60 * MINUTE_MS,
            idle_ms_min: 10 * MINUTE_MS,
            bytes_max: usize::MAX,
            counted_bytes: 0,
        }
    }
}

impl ProducerLimits {
    /// With the current configs and the free memory of this broker.
    pub fn of(cluster: &Cluster) -> ProducerLimits {
        let limits = ProducerLimits::default();
        let set =
            StaticBrokerConfigs::default().resolver(&cluster.view(), cluster.broker_id()).producer_expiration_ms();
        let usage = cluster.state_budget().counted();
        ProducerLimits {
            idle_ms_max: set.unwrap_or(limits.idle_ms_max).max(limits.idle_ms_min),
            bytes_max: usage.room_for(StateKind::Producers),
            counted_bytes: usage.size[StateKind::Producers],
            ..limits
        }
    }
}

/// The memory of all producers on this broker.
#[derive(Debug, Default)]
struct ProducerUsage {
    /// Of idle producers, by the minute in which they were last active.
    idle_bytes: BTreeMap<Timestamp, usize>,
    /// Of producers with an open transaction, which do not expire.
    busy_bytes: usize,
}

impl ProducerUsage {
    fn add(&mut self, producer: ProducerMemory) {
        if producer.is_in_transaction {
            self.busy_bytes += producer.bytes;
        } else {
            *self.idle_bytes.entry(producer.last_timestamp.div_euclid(MINUTE_MS)).or_default() += producer.bytes;
        }
    }

    fn total_bytes(&self) -> usize {
        self.busy_bytes + self.idle_bytes.values().sum::<usize>()
    }

    /// Producers that have been idle since this time expire.
    fn expired_before(&self, now: Timestamp, limits: ProducerLimits) -> Timestamp {
        let mut before = now - limits.idle_ms_max;
        let mut left = self.total_bytes();
        // The replicas get their part of the room.
        let bytes_max = limits.bytes_max as u128 * left as u128 / limits.counted_bytes.max(left).max(1) as u128;
        for (minute, bytes) in &self.idle_bytes {
            let end_of_minute = (minute + 1) * MINUTE_MS;
            let may_expire_early = left as u128 > bytes_max && end_of_minute <= now - limits.idle_ms_min;
            if end_of_minute > before && !may_expire_early {
                break;
            }
            before = before.max(end_of_minute);
            left -= bytes;
        }
        before
    }
}

/// The idle producers in one slot.
struct IdleProducers {
    slot: Slot,
    count: usize,
    oldest: Timestamp,
}

/// Expires idle producers until the task is aborted.
pub async fn expire_idle_producers(cluster: Cluster, shards: Arc<LocalShards>, sequencers: Arc<Sequencers>) {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut used_count = None;
    loop {
        ticks.tick().await;
        let limits = ProducerLimits::of(&cluster);
        // A count from before an early expiry would remove the same part again.
        if used_count.take() != Some(limits.counted_bytes) {
            let was_early = expire_producers(&shards.all(), &sequencers, limits, now_ms()).await;
            used_count = was_early.then_some(limits.counted_bytes);
        }
    }
}

/// Expires the idle producers in those of the shards that this broker leads. `shards` are all shards with a replica on
/// this broker. Proposes entries only if there is something to change. A failed proposal is repeated by the next pass.
/// Returns whether some have expired early.
pub async fn expire_producers(
    shards: &[Arc<LocalShard>],
    sequencers: &Sequencers,
    limits: ProducerLimits,
    now: Timestamp,
) -> bool {
    let mut usage = ProducerUsage::default();
    let mut idle = Vec::new();
    for shard in shards {
        idle.push((shard, read_producers(shard, &mut usage).await));
    }
    let before = usage.expired_before(now, limits);
    let is_early = before > now - limits.idle_ms_max;
    if is_early {
        info!(bytes = usage.total_bytes(), idle_ms = now - before, "too many producers: idle ones expire early");
    }
    for (shard, idle) in idle.into_iter().filter(|(shard, _)| shard.group.leadership().borrow().is_ready) {
        let expired: Vec<IdleProducers> = idle.into_iter().filter(|producers| producers.oldest < before).collect();
        for slots in group_slots(expired) {
            propose(shard, sequencers, &ShardEntry::ExpireProducers { before, slots }).await;
        }
    }
    is_early
}

/// Adds the producers of a shard to `usage`, and returns the idle ones by slot. Locks the state only for short times.
async fn read_producers(shard: &LocalShard, usage: &mut ProducerUsage) -> Vec<IdleProducers> {
    let mut idle: Vec<IdleProducers> = Vec::new();
    let mut position = None;
    let visited_max = simulated::limit("visited_producers", VISITED_MAX, 1..=4);
    loop {
        position = shard.replica().read(|state| {
            state.visit_producers(position, visited_max, |slot, producer| {
                usage.add(producer);
                if producer.is_in_transaction {
                    return;
                }
                match idle.last_mut().filter(|last| last.slot == slot) {
                    Some(last) => {
                        last.count += 1;
                        last.oldest = last.oldest.min(producer.last_timestamp);
                    }
                    None => idle.push(IdleProducers { slot, count: 1, oldest: producer.last_timestamp }),
                }
            })
        });
        if position.is_none() {
            return idle;
        }
        yield_now().await;
    }
}

/// The slots for each entry.
fn group_slots(expired: Vec<IdleProducers>) -> Vec<Vec<Slot>> {
    let mut entries: Vec<Vec<Slot>> = Vec::new();
    let mut count = ENTRY_PRODUCERS_MAX;
    for producers in expired {
        if count + producers.count > ENTRY_PRODUCERS_MAX {
            entries.push(Vec::new());
            count = 0;
        }
        count += producers.count;
        entries.last_mut().expect("the first slot begins an entry").push(producers.slot);
    }
    entries
}

async fn propose(shard: &LocalShard, sequencers: &Sequencers, entry: &ShardEntry) {
    let response = timeout(PROPOSAL_TIMEOUT, sequencers.propose_when_possible(shard.id, entry.encode())).await;
    debug!(shard = shard.id.0, ?response, "idle producers expired");
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = 100_000 * MINUTE_MS;
    const DAY: Timestamp = 24 * 60;

    /// The idle minutes after which producers expire, if they were last active this many minutes ago, each with 100 bytes.
    /// The limit is 300 bytes.
    fn plan(minutes_ago: &[Timestamp], busy_bytes: usize) -> Timestamp {
        let mut usage = ProducerUsage { busy_bytes, ..ProducerUsage::default() };
        for minutes in minutes_ago {
            let last_timestamp = NOW - minutes * MINUTE_MS;
            usage.add(ProducerMemory { bytes: 100, last_timestamp, is_in_transaction: false });
        }
        let before = usage.expired_before(NOW, ProducerLimits { bytes_max: 300, ..ProducerLimits::default() });
        (NOW - before) / MINUTE_MS
    }

    #[test]
    fn producers_in_subscriptions_let_those_in_replicas_expire_early_too() {
        let mut usage = ProducerUsage::default();
        for minutes in [900, 20] {
            usage.add(ProducerMemory {
                bytes: 100,
                last_timestamp: NOW - minutes * MINUTE_MS,
                is_in_transaction: false,
            });
        }
        let idle_minutes = |counted_bytes| {
            let limits = ProducerLimits { bytes_max: 300, counted_bytes, ..ProducerLimits::default() };
            (NOW - usage.expired_before(NOW, limits)) / MINUTE_MS
        };
        assert_eq!([300, 400, 700].map(idle_minutes), [DAY, 899, 19]);
    }

    #[test]
    fn the_longest_idle_producers_expire_early_if_there_are_too_many() {
        assert_eq!(plan(&[], 0), DAY);
        assert_eq!(plan(&[2000, 1000, 20, 0], 0), DAY, "one has expired, the others fit");
        assert_eq!(plan(&[1000, 900, 20, 5, 0], 0), 899);
        assert_eq!(plan(&[1000, 900, 20, 5, 0], 100), 19);
    }

    #[test]
    fn active_producers_stay_even_if_they_need_all_memory() {
        assert_eq!(plan(&[1000, 9, 5, 4, 3], 0), 999);
        assert_eq!(plan(&[1000, 9], 300), 999);
        assert_eq!(plan(&[9, 5, 4], 0), DAY);
    }

    #[test]
    fn an_entry_has_a_limited_number_of_producers() {
        let idle = [(1, 4000), (2, 96), (3, 1), (4, 9000), (5, 1)];
        let idle = idle.map(|(slot, count)| IdleProducers { slot: Slot(slot), count, oldest: 0 });
        let entries = group_slots(idle.into());
        assert_eq!(entries, [vec![Slot(1), Slot(2)], vec![Slot(3)], vec![Slot(4)], vec![Slot(5)]]);
        assert!(group_slots(Vec::new()).is_empty());
    }
}
