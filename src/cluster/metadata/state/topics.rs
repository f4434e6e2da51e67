//! Root entries for topics, and the placement of their partitions in shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_raft::NodeId;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{FormatLevel, LeaderEpoch, ShardId, TopicId};
use milepost_wire::protocol::{ErrorCode, TopicRef};
use serde::{Deserialize, Serialize};

use crate::metadata::entry::{Configs, NewTopic, RootRejection, RootResponse};
use crate::metadata::state::configs::bytes_of;
use crate::metadata::state::{LOG_APPEND_TIME, without_dots};
use crate::metadata::{RootState, Shard, is_internal};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    pub replication_factor: u16,
    pub configs: Configs,
    /// The shard of each partition. Partitions at or above `live_partitions` are still being created.
    pub placement: Vec<ShardId>,
    pub live_partitions: i32,
    pub deleting: bool,
    /// Base of the topic's leader epochs: an epoch is this plus the Raft term of the shard. Clients reject smaller
    /// epochs than they have seen under the same topic name, even if the topic was created again (librdkafka, Java).
    #[serde(default)]
    pub epoch_base: LeaderEpoch,
    /// Number of changes between CreateTime and LogAppendTime.
    #[serde(default)]
    pub append_time_version: u64,
    /// The latest of these changes that all shards have applied.
    #[serde(default)]
    pub applied_append_time_version: u64,
    /// The topic counts the changes of serving brokers after this one (`leader_changes.rs`). From format level 5 on.
    /// Always set if the next field has entries, because fields are stored by position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_change_at_creation: Option<i32>,
    /// By partition, the voters of its shard that a reassignment of only some partitions has named. From format level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub assigned_replicas: BTreeMap<i32, Vec<NodeId>>,
}

impl Topic {
    /// All partitions exist in their shards, and the topic is not being deleted.
    pub fn is_live(&self) -> bool {
        !self.deleting && self.live_partitions as usize == self.placement.len()
    }

    /// The shards of the live partitions.
    pub fn live_placement(&self) -> &[ShardId] {
        let live = self.placement.len().min(self.live_partitions.max(0) as usize);
        &self.placement[..live]
    }

    /// The topic's shards have to apply a creation, a deletion or a change of the timestamp type.
    pub fn has_pending_changes(&self) -> bool {
        !self.is_live() || self.applied_append_time_version != self.append_time_version
    }

    /// Whether the topic's own config sets LogAppendTime. `None` if it has no such config.
    pub(super) fn append_time(&self) -> Option<bool> {
        self.configs.get("message.timestamp.type").map(|value| value == LOG_APPEND_TIME)
    }
}

/// Number of consecutive partitions of a topic that share a shard. An object usually holds batches of few topics, so
/// this keeps the number of commit entries per object small. Topics with coordinators are spread partition by partition
/// instead, to spread the coordinators' load.
pub(super) const CONSECUTIVE_PARTITIONS: usize = 256;
/// Limits the memory that shards need on a broker.
pub(super) const SHARDS_MAX: usize = 1000;
/// See [`RootState::has_fixed_limits`].
pub(super) const TOPICS_MAX: usize = 200_000;
pub(super) const CLUSTER_PARTITIONS_MAX: u64 = 2_000_000;

impl RootState {
    /// As [`RootState::resolve_topic`], for a client that wants to do this with the topic.
    ///
    /// # Errors
    /// TOPIC_AUTHORIZATION_FAILED whether the topic exists or not, or else the error code of an unknown topic. Only an
    /// unknown id is reported to every client: permissions are for names, and ids are not secret.
    pub fn authorized_topic(
        &self,
        topic: &TopicRef,
        operation: Operation,
        permissions: &Permissions,
    ) -> Result<&Arc<Topic>, ErrorCode> {
        let found = self.resolve_topic(topic).ok_or(topic.unknown_topic_error());
        let name: &str = match topic {
            TopicRef::Name(name) => name,
            TopicRef::Id(_) => &found?.name,
        };
        if permissions.allows(operation, Resource::Topic(name)) {
            found
        } else {
            Err(ErrorCode::TopicAuthorizationFailed)
        }
    }

    pub(super) fn create_topic(&mut self, new: NewTopic) -> RootResponse {
        if let Some(existing) = self.topic_colliding_with(&new.name) {
            // A retry after a lost response creates no second topic.
            return if existing.id == new.id {
                RootResponse::Topic(new.id)
            } else {
                RootResponse::Rejected(RootRejection::TopicExists)
            };
        }
        // A late retry must not replace the topic after its deletion.
        if self.format_level() >= FormatLevel::SECOND && self.topics.contains_key(&new.id) {
            return RootResponse::Topic(new.id);
        }
        // Groups and transactions must still work in a full cluster.
        if !is_internal(&new.name) {
            let has_all_topics = self.has_fixed_limits() && self.topics.len() >= TOPICS_MAX;
            if has_all_topics || !self.has_room_for_partitions(new.partitions as u64) {
                return RootResponse::Rejected(RootRejection::TooManyPartitions);
            }
            if !self.has_room_for_configs(bytes_of(&new.configs)) {
                return RootResponse::Rejected(RootRejection::TooManyConfigs);
            }
        }
        let placement = if new.assignments.is_empty() {
            self.place(new.replication_factor, &[], new.partitions as usize, run_length(&new.name))
        } else {
            self.place_manually(&new.assignments)
        };
        let placement = match placement {
            Ok(placement) => placement,
            Err(rejection) => return RootResponse::Rejected(rejection),
        };
        let topic = Topic {
            id: new.id,
            name: new.name,
            replication_factor: new.replication_factor,
            configs: new.configs,
            leader_change_at_creation: Some(self.last_leader_change_of(&placement)).filter(|number| *number > 0),
            placement,
            live_partitions: 0,
            deleting: false,
            epoch_base: self.epoch_floor,
            append_time_version: 0,
            applied_append_time_version: 0,
            assigned_replicas: BTreeMap::new(),
        };
        self.config_bytes += bytes_of(&topic.configs);
        self.names.insert(without_dots(&topic.name).into(), new.id);
        self.topics.insert(new.id, Arc::new(topic));
        self.pending_topics.insert(new.id);
        RootResponse::Topic(new.id)
    }

    pub(super) fn add_partitions(&mut self, id: TopicId, partitions: i32, assignments: &[Vec<NodeId>]) -> RootResponse {
        let Some(topic) = self.topics.get(&id).filter(|t| !t.deleting).cloned() else {
            return RootResponse::Rejected(RootRejection::UnknownTopic);
        };
        let added = i64::from(partitions) - topic.placement.len() as i64;
        if added == 0 {
            // A retry after a lost response.
            return RootResponse::Done;
        }
        if added < 0 {
            return RootResponse::Rejected(RootRejection::PartitionCountNotIncreased);
        }
        let placement = if !self.has_room_for_partitions(added as u64) {
            Err(RootRejection::TooManyPartitions)
        } else if assignments.is_empty() {
            self.place(topic.replication_factor, &topic.placement, added as usize, run_length(&topic.name))
        } else if assignments.len() as i64 != added {
            // Other partitions were added in the meantime, so the assignments don't match.
            Err(RootRejection::PartitionCountNotIncreased)
        } else {
            self.place_manually(assignments)
        };
        let placement = match placement {
            Ok(placement) => placement,
            Err(rejection) => return RootResponse::Rejected(rejection),
        };
        self.change_topic(id, |topic| {
            topic.placement.extend(placement);
            // The new partitions get the timestamp type too. They start from 0, so that a late earlier change is not
            // applied to them.
            topic.applied_append_time_version = 0;
        })
    }

    pub(super) fn complete_creation(&mut self, id: TopicId, partitions: i32, epoch_base: LeaderEpoch) -> RootResponse {
        self.change_topic(id, |topic| {
            if topic.epoch_base == epoch_base {
                topic.live_partitions = topic.live_partitions.max(partitions);
            }
        })
    }

    /// Whether `apply` limits topics, partitions, configs and ACLs. From format level 5 on, all brokers have a
    /// [`StateBudget`](crate::metadata::StateBudget) instead.
    pub(super) fn has_fixed_limits(&self) -> bool {
        self.format_level() < FormatLevel::FIFTH
    }

    fn has_room_for_partitions(&self, added: u64) -> bool {
        let existing: u64 = self.shards().map(|shard| shard.partition_count).sum();
        !self.has_fixed_limits() || existing.saturating_add(added) <= CLUSTER_PARTITIONS_MAX
    }

    /// Places a topic's next partitions in shards of its replication factor: `run` consecutive partitions per shard,
    /// each run in the shard with the fewest partitions. An incomplete run is filled first. Shards with a missing
    /// leader or voter may have lost their majority for good, so they are used only if all shards have this problem.
    /// From the second format level on, shards that tolerate the loss of any zone are preferred, if at least half do.
    /// Otherwise a few shards would keep all partitions, while the others need only seconds to move their voters.
    fn place(
        &mut self,
        replication_factor: u16,
        existing: &[ShardId],
        added: usize,
        run: usize,
    ) -> Result<Vec<ShardId>, RootRejection> {
        let mut candidates: Vec<_> = self.automatic_shards(self.placed_factor(replication_factor)).collect();
        // Checking a shard takes time. Only the shard of the incomplete run and the emptiest ones can get partitions.
        candidates.sort_unstable_by_key(|s| (Some(&s.id) != existing.last(), s.partition_count, s.id));
        let is_spread = |s: &Shard| self.tolerates_zone_loss(&s.voters) && self.is_healthy(s);
        let only_spread = self.format_level() >= FormatLevel::SECOND
            && candidates.iter().filter(|s| is_spread(s)).count() * 2 >= candidates.len();
        let is_usable = |s: &Shard| if only_spread { is_spread(s) } else { self.is_healthy(s) };
        let healthy = candidates.iter().filter(|s| is_usable(s)).take(added.div_ceil(run) + 1);
        let mut load: Vec<(u64, ShardId)> = healthy.map(|s| (s.partition_count, s.id)).collect();
        if load.is_empty() {
            load = candidates.iter().map(|s| (s.partition_count, s.id)).collect();
        }
        if load.is_empty() {
            return Err(RootRejection::NoShard);
        }
        let mut current = existing.last().and_then(|last| load.iter().position(|(_, id)| id == last));
        let placement = (existing.len()..existing.len() + added).map(|index| {
            let emptiest = || (0..load.len()).min_by_key(|at| load[*at]).expect("checked not empty");
            let at = current.filter(|_| index % run != 0).unwrap_or_else(emptiest);
            current = Some(at);
            load[at].0 += 1;
            load[at].1
        });
        let placement: Vec<ShardId> = placement.collect();
        for (partitions, id) in load {
            if let Some(shard) = self.shards.get_mut(&id).filter(|s| s.partition_count != partitions) {
                Arc::make_mut(shard).partition_count = partitions;
            }
        }
        Ok(placement)
    }

    /// Returns a shard for each list of replicas, the first of which is the preferred leader. Uses a shard with exactly
    /// these replicas, or creates one.
    fn place_manually(&mut self, assignments: &[Vec<NodeId>]) -> Result<Vec<ShardId>, RootRejection> {
        let nodes: BTreeSet<NodeId> = self.brokers.values().map(|broker| broker.node).collect();
        if assignments.iter().any(|replicas| replicas.is_empty() || replicas.iter().any(|node| !nodes.contains(node))) {
            return Err(RootRejection::UnknownNode);
        }
        // In a shard that the controller has placed, the first replica would not lead, and the others could move.
        let takes_any = self.format_level() < FormatLevel::FIFTH;
        let fits = |shard: &&Arc<Shard>| {
            (takes_any || shard.manually_placed)
                && shard.moving_from.is_empty()
                && shard.voters.first() == Some(&shard.preferred_leader)
        };
        // In reverse order, so that the oldest shard remains in the map.
        let fitting = self.shards.values().rev().filter(fits);
        let mut shards: BTreeMap<Vec<NodeId>, ShardId> =
            fitting.map(|shard| (shard.voters.clone(), shard.id)).collect();
        let missing: BTreeSet<&Vec<NodeId>> =
            assignments.iter().filter(|replicas| !shards.contains_key(*replicas)).collect();
        if self.shards.len() + missing.len() > SHARDS_MAX {
            return Err(RootRejection::TooManyShards);
        }
        for replicas in missing {
            let shard = self.create_shard(replicas.clone(), replicas[0], true);
            shards.insert(replicas.clone(), shard);
        }
        let placement: Vec<ShardId> = assignments.iter().map(|replicas| shards[replicas]).collect();
        for id in &placement {
            Arc::make_mut(self.shards.get_mut(id).expect("of this state")).partition_count += 1;
        }
        Ok(placement)
    }

    fn is_healthy(&self, shard: &Shard) -> bool {
        self.broker_by_node(shard.preferred_leader).is_some_and(|b| b.alive)
            && shard.voters.iter().all(|node| self.broker_by_node(*node).is_some())
            && self.keeps_majority(shard, None)
    }

    pub(super) fn delete_topic(&mut self, id: TopicId, epoch: LeaderEpoch) -> RootResponse {
        let advertised = self.topic(id).map_or(epoch, |topic| self.highest_advertised_epoch(topic, epoch));
        self.epoch_floor = self.epoch_floor.max(advertised);
        // The name can be used immediately for a new topic, which gets another id.
        if let Some(topic) = self.topics.get(&id).filter(|topic| !topic.deleting) {
            self.names.remove(&*without_dots(&topic.name));
        }
        self.set_deletion(id, None);
        self.change_topic(id, |topic| topic.deleting = true)
    }

    pub(super) fn remove_topic(&mut self, id: TopicId) -> RootResponse {
        let Some(topic) = self.topics.remove(&id) else { return RootResponse::Done };
        self.set_deletion(id, None);
        self.remove_mirror_topic(id);
        self.pending_topics.remove(&id);
        self.config_bytes -= bytes_of(&topic.configs);
        for shard in &topic.placement {
            if let Some(shard) = self.shards.get_mut(shard) {
                let shard = Arc::make_mut(shard);
                shard.partition_count = shard.partition_count.saturating_sub(1);
            }
        }
        self.drop_unused_shards();
        RootResponse::Done
    }

    pub(super) fn change_topic(&mut self, id: TopicId, change: impl FnOnce(&mut Topic)) -> RootResponse {
        let is_retained = self.is_retained(id);
        match self.topics.get_mut(&id) {
            Some(topic) => {
                let topic = Arc::make_mut(topic);
                change(topic);
                if topic.has_pending_changes() && !is_retained {
                    self.pending_topics.insert(id);
                } else {
                    self.pending_topics.remove(&id);
                }
                RootResponse::Done
            }
            None => RootResponse::Rejected(RootRejection::UnknownTopic),
        }
    }

    /// Completes a state that was read from a snapshot.
    pub(crate) fn rebuild_indexes(&mut self) {
        self.brokers_by_node = self.brokers.values().map(|broker| (broker.node, broker.id)).collect();
        let named = self.topics.values().filter(|topic| !topic.deleting);
        self.names = named.map(|topic| (Arc::<str>::from(without_dots(&topic.name)), topic.id)).collect();
        let pending = self.topics.values().filter(|topic| topic.has_pending_changes() && !self.is_retained(topic.id));
        self.pending_topics = pending.map(|topic| topic.id).collect();
        let of_topics = self.topics.values().map(|topic| &topic.configs);
        self.config_bytes = of_topics.chain(self.configs.values().map(Arc::as_ref)).map(bytes_of).sum();
    }
}

fn run_length(topic: &str) -> usize {
    if is_internal(topic) { 1 } else { CONSECUTIVE_PARTITIONS }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{CONSUMER_OFFSETS, sample};

    #[test]
    fn a_full_cluster_only_accepts_internal_topics() {
        let mut state = sample::cluster(&["a", "b", "c"]);
        let max = CLUSTER_PARTITIONS_MAX as i32;
        let large = sample::topic(&mut state, "large", 1, max - 1, 0);
        assert_eq!(state.add_partitions(large, max + 1, &[]), RootResponse::Rejected(RootRejection::TooManyPartitions));
        assert_eq!(state.add_partitions(large, max, &[]), RootResponse::Done);
        let other = sample::topic(&mut state, "other", 2, 1, 0);
        let internal = sample::topic(&mut state, CONSUMER_OFFSETS, 3, 1, 0);
        assert!(state.topic(other).is_none() && state.topic(internal).is_some());
    }

    #[test]
    fn the_fifth_level_has_no_fixed_limit_of_partitions() {
        for (level, is_accepted) in [(FormatLevel::FOURTH, false), (FormatLevel::FIFTH, true)] {
            let mut state = sample::brokers_at(level, &["a"]);
            sample::create_shard(&mut state, [1]);
            state.shards.values_mut().for_each(|shard| Arc::make_mut(shard).partition_count = CLUSTER_PARTITIONS_MAX);
            let topic = sample::assigned_topic(&mut state, "t", 1, vec![sample::nodes([1])]);
            assert_eq!(state.topic(topic).is_some(), is_accepted);
        }
    }
}
