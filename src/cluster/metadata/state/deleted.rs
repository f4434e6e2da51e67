//! Deleted topics that are retained, so that they can be undeleted.
//!
//! ```text
//! active ── DeleteAndRetainTopic ──► retained ── PurgeTopics ──► purged ── RemoveTopic ──► gone
//!        ◄───── UndeleteTopic ──────
//! ```
//! Retained and purged topics are `deleting`. `DeleteTopic` purges immediately. The controller removes only the partitions
//! of purged topics, and no entry leads back from there.

use std::collections::BTreeSet;
use std::sync::Arc;

use milepost_types::{LeaderEpoch, ShardId, Timestamp, TopicId};
use serde::{Deserialize, Serialize};

use super::configs::{CONFIG_BYTES_MAX, bytes_of};
use super::memory::topic_bytes;
use super::topics::{CLUSTER_PARTITIONS_MAX, SHARDS_MAX, TOPICS_MAX};
use super::{RootState, Topic, without_dots};
use crate::metadata::{RootRejection, RootResponse};

/// Retained topics are purged early above this part of a limit in `apply`, so that there is room for new topics.
const LIMIT_PERCENT: usize = 90;
/// Topics in one entry.
const PURGED_TOPICS_MAX: usize = 10_000;

/// When a retained topic was deleted, and when it is purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    pub time: Timestamp,
    pub retention_ms: i64,
    /// `retention_ms` after the deletion, or after the latest restore.
    pub purge_time: Timestamp,
}

impl RootState {
    pub fn deletion(&self, id: TopicId) -> Option<Deletion> {
        Some(**self.recovery.as_ref()?.retained.get(&id)?)
    }

    pub fn is_retained(&self, id: TopicId) -> bool {
        self.deletion(id).is_some()
    }

    /// In the order of their deletion.
    pub fn retained_topics(&self) -> Vec<(&Arc<Topic>, Deletion)> {
        let retained = self.recovery.iter().flat_map(|recovery| &recovery.retained);
        let mut topics: Vec<_> = retained.filter_map(|(id, deletion)| Some((self.topic(*id)?, **deletion))).collect();
        topics.sort_by_key(|(_, deletion)| deletion.time);
        topics
    }

    /// The retained topics whose time has ended or that have a lost shard, and the oldest ones near a limit.
    /// The others take at most `bytes_max` of memory.
    pub(crate) fn topics_to_purge(&self, now: Timestamp, bytes_max: Option<usize>) -> Vec<(TopicId, Deletion)> {
        let Some(recovery) = self.recovery.as_ref().filter(|recovery| !recovery.retained.is_empty()) else {
            return Vec::new();
        };
        // Garbage collection and the log archive need every shard that has partitions.
        let lost: BTreeSet<ShardId> = self.shards.keys().copied().filter(|id| self.is_shard_lost(*id)).collect();
        let droppable = self.droppable_shards();
        let mut excess = self.excess(&droppable);
        let retained = recovery.retained.keys().filter_map(|id| self.topic(*id));
        let mut excess_bytes =
            bytes_max.map_or(0, |max| retained.map(|topic| topic_bytes(topic)).sum::<usize>().saturating_sub(max));
        let has_room = excess == [0; 4] && excess_bytes == 0;
        if lost.is_empty() && has_room && recovery.retained.values().all(|deletion| now < deletion.purge_time) {
            return Vec::new();
        }
        let mut purged = Vec::new();
        for (topic, deletion) in self.retained_topics() {
            let remaining = excess_without(excess, topic, &droppable);
            let makes_room = remaining != excess || excess_bytes > 0;
            if deletion.purge_time <= now || makes_room || topic.placement.iter().any(|id| lost.contains(id)) {
                purged.push((topic.id, deletion));
                excess = remaining;
                excess_bytes = excess_bytes.saturating_sub(topic_bytes(topic));
            }
        }
        purged.truncate(PURGED_TOPICS_MAX);
        purged
    }

    /// The topics, partitions, bytes of configs and shards above [`LIMIT_PERCENT`], once the purged topics are removed.
    fn excess(&self, droppable: &BTreeSet<ShardId>) -> [usize; 4] {
        let partitions = self.shards().map(|shard| shard.partition_count as usize).sum();
        let fixed = |max| if self.has_fixed_limits() { max } else { usize::MAX };
        let limits = [
            (self.topics.len(), fixed(TOPICS_MAX)),
            (partitions, fixed(CLUSTER_PARTITIONS_MAX as usize)),
            (self.config_bytes, fixed(CONFIG_BYTES_MAX)),
            (self.shards.len(), SHARDS_MAX),
        ];
        let excess = limits.map(|(used, max)| used.saturating_sub(max / 100 * LIMIT_PERCENT));
        self.pending_topics()
            .filter(|topic| topic.deleting)
            .fold(excess, |excess, topic| excess_without(excess, topic, droppable))
    }

    /// The shards that only deleted topics keep. Empty far from the limit of shards, because this reads all topics.
    fn droppable_shards(&self) -> BTreeSet<ShardId> {
        if self.shards.len() <= SHARDS_MAX / 100 * LIMIT_PERCENT {
            return BTreeSet::new();
        }
        let mut shards: BTreeSet<ShardId> =
            self.shards().filter(|shard| shard.manually_placed).map(|shard| shard.id).collect();
        for shard in self.topics().filter(|topic| !topic.deleting).flat_map(|topic| &topic.placement) {
            shards.remove(shard);
        }
        shards
    }

    pub(super) fn retain_topic(&mut self, id: TopicId, epoch: LeaderEpoch, deletion: Deletion) -> RootResponse {
        // A retry neither extends the time, nor retains a purged topic.
        if self.active_topic(id).is_some() {
            self.delete_topic(id, epoch);
            self.set_deletion(id, Some(deletion));
            self.pending_topics.remove(&id);
        }
        RootResponse::Done
    }

    pub(super) fn purge_topics(&mut self, topics: &[(TopicId, Deletion)]) -> RootResponse {
        for (id, deletion) in topics {
            if self.deletion(*id) == Some(*deletion) {
                self.set_deletion(*id, None);
                self.pending_topics.insert(*id);
            }
        }
        RootResponse::Done
    }

    pub(super) fn undelete_topic(&mut self, id: TopicId, name: String) -> RootResponse {
        if let Some(existing) = self.topic_colliding_with(&name) {
            let is_retry = existing.id == id && existing.name == name;
            return if is_retry { RootResponse::Done } else { RootResponse::Rejected(RootRejection::TopicExists) };
        }
        let retained = self.topic(id).filter(|_| self.is_retained(id));
        if retained.is_none_or(|topic| topic.placement.iter().any(|shard| self.is_shard_lost(*shard))) {
            return RootResponse::Rejected(RootRejection::UnknownTopic);
        }
        self.set_deletion(id, None);
        self.names.insert(without_dots(&name).into(), id);
        // Clients may have seen higher leader epochs under this name. No partition is live until its shard has the new base.
        let epoch_floor = self.epoch_floor;
        self.change_topic(id, |topic| {
            topic.name = name;
            topic.deleting = false;
            topic.epoch_base = epoch_floor;
            topic.live_partitions = 0;
        })
    }

    /// Otherwise a topic that a restore brings back could be purged before anybody can undelete it.
    pub(super) fn restart_retention(&mut self, now: Timestamp) {
        let retained: Vec<_> =
            self.retained_topics().into_iter().map(|(topic, deletion)| (topic.id, deletion)).collect();
        for (id, deletion) in retained {
            self.set_deletion(
                id,
                Some(Deletion { purge_time: now.max(deletion.time) + deletion.retention_ms, ..deletion }),
            );
        }
    }

    pub(super) fn set_deletion(&mut self, id: TopicId, deletion: Option<Deletion>) {
        if let Some(deletion) = deletion {
            self.recovery.get_or_insert_default().retained.insert(id, Arc::new(deletion));
        } else if let Some(recovery) = &mut self.recovery {
            recovery.retained.remove(&id);
        }
    }
}

fn excess_without(excess: [usize; 4], topic: &Topic, droppable: &BTreeSet<ShardId>) -> [usize; 4] {
    let shards: BTreeSet<ShardId> = topic.placement.iter().copied().filter(|id| droppable.contains(id)).collect();
    let freed = [1, topic.placement.len(), bytes_of(&topic.configs), shards.len()];
    std::array::from_fn(|limit| excess[limit].saturating_sub(freed[limit]))
}

#[cfg(test)]
#[path = "deleted_test.rs"]
mod tests;
