//! Raises the leader epoch in Metadata responses whenever they may name another leader, as in Kafka. librdkafka 2.4 to 2.6
//! ignores a new leader that has the old epoch.
//!
//! ```text
//! log epoch        = epoch_base + Raft term of the shard      batches, ListOffsets
//! advertised epoch = log epoch + leader changes               Metadata, the current epoch in requests
//! ```
//!
//! Another serving broker changes nothing in the log, so no log epoch begins. A partition stores no further epochs, and clients
//! wait for no entry of its shard. A response takes leaders and changes from one state, so the advertised epoch ends up higher
//! than any that a lagging broker has sent with the old leader.
//!
//! The changes of all shards are numbered in one sequence. A topic counts from the number at its creation. Otherwise each
//! deletion would add all earlier changes to the `epoch_base` of later topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use milepost_types::{BrokerId, FormatLevel, LeaderEpoch, ShardId};

use crate::metadata::{RootState, Topic};

/// What the choice of leaders uses of a live broker.
#[derive(PartialEq)]
pub(super) struct LiveBroker {
    id: BrokerId,
    zone: String,
    is_in_service: bool,
}

impl RootState {
    /// How far the advertised epoch of the topic's partitions in this shard is above their log epoch. Never decreases.
    pub fn leader_changes(&self, topic: &Topic, shard: ShardId) -> i32 {
        let at_creation = topic.leader_change_at_creation.unwrap_or(0);
        self.shard(shard).map_or(0, |shard| (shard.last_leader_change - at_creation).max(0))
    }

    pub(super) fn live_brokers(&self) -> Vec<LiveBroker> {
        let live = self.brokers().filter(|broker| broker.alive);
        live.map(|of| LiveBroker { id: of.id, zone: of.zone.clone(), is_in_service: self.is_in_service(of) }).collect()
    }

    /// The number of the latest change in any of these shards.
    pub(super) fn last_leader_change_of(&self, shards: &[ShardId]) -> i32 {
        shards.iter().filter_map(|id| Some(self.shard(*id)?.last_leader_change)).max().unwrap_or(0)
    }

    fn last_leader_change(&self) -> i32 {
        self.shards().map(|shard| shard.last_leader_change).max().unwrap_or(0)
    }

    pub(super) fn count_leader_change(&mut self, shards: &BTreeSet<ShardId>) {
        // An earlier release would refuse the higher epochs as unknown.
        if self.format_level() < FormatLevel::FIFTH {
            return;
        }
        let number = self.last_leader_change().saturating_add(1);
        for (_, shard) in self.shards.iter_mut().filter(|(id, _)| shards.contains(id)) {
            Arc::make_mut(shard).last_leader_change = number;
        }
    }

    /// The highest epoch that was advertised for a topic with this log epoch.
    pub(super) fn highest_advertised_epoch(&self, topic: &Topic, log_epoch: LeaderEpoch) -> LeaderEpoch {
        log_epoch.plus(topic.placement.iter().map(|shard| self.leader_changes(topic, *shard)).max().unwrap_or(0))
    }

    /// No advertised epoch of any topic is more than its Raft term above this one.
    pub(super) fn advertised_epoch_floor(&self) -> LeaderEpoch {
        self.epoch_floor.plus(self.last_leader_change())
    }
}

#[cfg(test)]
#[path = "leader_changes_test.rs"]
mod tests;
