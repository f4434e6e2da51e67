//! Finds the shards for which the archive is behind: it has missed a whole round.
//!
//! Segments record that, because their times cannot show it. An idle archive writes no segments either.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milepost_types::{ROOT_SHARD, ShardId, Timestamp};
use tokio::time::Instant;

/// When the next round that reads all entries of each shard is due.
pub(super) struct DueTimes {
    interval: Duration,
    /// Always has the root shard, which also stands for shards that no round has seen yet.
    shards: BTreeMap<ShardId, Instant>,
}

impl DueTimes {
    pub fn new(interval: Duration, due_at: Instant) -> DueTimes {
        DueTimes { interval, shards: BTreeMap::from([(ROOT_SHARD, due_at)]) }
    }

    fn of(&self, shard: ShardId) -> Instant {
        *self.shards.get(&shard).unwrap_or(&self.shards[&ROOT_SHARD])
    }

    /// Call after each successful round, also if it had nothing to write.
    pub fn end_round(&mut self, started: Instant, shards: impl Iterator<Item = ShardId>, absent: &BTreeSet<ShardId>) {
        let next = started.checked_add(self.interval).unwrap_or(started);
        let due_at = |shard| (shard, if absent.contains(&shard) { self.of(shard) } else { next });
        self.shards = shards.chain([ROOT_SHARD]).map(due_at).collect();
    }

    /// For a segment with the time `now`.
    pub fn behind_since(&self, shards: impl Iterator<Item = ShardId>, now: Timestamp) -> BTreeMap<ShardId, Timestamp> {
        let since =
            |shard| Some((shard, now - self.of(shard).elapsed().checked_sub(self.interval)?.as_millis() as i64));
        shards.filter_map(since).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const SHARDS: [ShardId; 3] = [ROOT_SHARD, ShardId(1), ShardId(2)];

    #[tokio::test(start_paused = true)]
    async fn a_shard_is_behind_from_two_intervals_after_the_last_round_that_has_read_it() {
        let mut times = DueTimes::new(INTERVAL, Instant::now());
        times.end_round(Instant::now(), SHARDS.into_iter(), &BTreeSet::new());
        advance(Duration::from_millis(1999)).await;
        assert!(times.behind_since(SHARDS.into_iter(), 1999).is_empty());
        times.end_round(Instant::now(), SHARDS.into_iter(), &[ShardId(2)].into());
        advance(Duration::from_millis(501)).await;
        let with_new_shard = SHARDS.into_iter().chain([ShardId(3)]);
        assert_eq!(times.behind_since(with_new_shard, 2500), [(ShardId(2), 2000)].into());
    }
}
