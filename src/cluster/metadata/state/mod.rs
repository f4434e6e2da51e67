use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use milepost_raft::NodeId;
use milepost_security::{AclStore, ScramStore};
use milepost_types::{BrokerEpoch, BrokerId, FormatRange, LeaderEpoch, ROOT_SHARD, ShardId, TopicId, arc_map};
use milepost_wire::protocol::TopicRef;
use serde::{Deserialize, Serialize};

use crate::metadata::entry::{
    ConfigResourceId, Configs, ListenerEndpoint, QuotaEntity, QuotaLimit, RootEntry, RootRejection, RootResponse,
};
use crate::metadata::state_machine::may_change_serving_brokers;

mod configs;
pub(super) mod deleted;
mod features;
pub(super) mod impaired;
mod leader_changes;
mod memory;
pub(super) mod mirrors;
mod moves;
pub(super) mod recovery;
mod registration;
pub(super) mod replication;
mod serving;
mod topics;
mod zones;

pub use serving::{ANY_ZONE, SLICES, SliceRange, slice_of, to_ranges};
pub use topics::Topic;

/// The limits of each entity, by quota key.
pub type StoredQuotas = OrdMap<QuotaEntity, Arc<BTreeMap<String, QuotaLimit>>>;

/// The replicated cluster metadata: the state machine of the root shard. Pure, like the state of the other shards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootState {
    /// The next node id, or 0 before the first one was issued.
    node_next: NodeId,
    /// Node ids by data directory id.
    directories: BTreeMap<String, NodeId>,
    #[serde(with = "arc_map")]
    brokers: BTreeMap<BrokerId, Arc<BrokerRegistration>>,
    /// Brokers by node. Derived from `brokers`.
    #[serde(skip)]
    brokers_by_node: OrdMap<NodeId, BrokerId>,
    epoch_next: BrokerEpoch,
    #[serde(with = "arc_map")]
    shards: BTreeMap<ShardId, Arc<Shard>>,
    /// The highest shard id so far. Ids are never reused, because brokers may still have the log of a dropped shard.
    shard_last: ShardId,
    /// Copies of the state share the topics, so that an entry does not copy all of them while a reader holds the state.
    #[serde(with = "arc_map")]
    topics: OrdMap<TopicId, Arc<Topic>>,
    /// Topics by name, without those that are being deleted. Derived from `topics`. `_` replaces `.` in the names, because
    /// Kafka allows no two names that differ only in these characters.
    #[serde(skip)]
    names: OrdMap<Arc<str>, TopicId>,
    /// Topics with [pending changes](Topic::has_pending_changes), except retained ones. Derived from `topics`.
    #[serde(skip)]
    pending_topics: OrdSet<TopicId>,
    producer_id_next: i64,
    /// Leader epochs of new topics start above this one.
    #[serde(default)]
    epoch_floor: LeaderEpoch,
    /// Feature levels that were set explicitly.
    #[serde(default)]
    features: BTreeMap<String, i16>,
    /// Number of feature updates.
    #[serde(default)]
    features_epoch: i64,
    /// Configs of all resources except topics.
    #[serde(with = "arc_map")]
    configs: OrdMap<ConfigResourceId, Arc<Configs>>,
    /// Memory of all configs. Derived from `topics` and `configs`.
    #[serde(skip)]
    config_bytes: usize,
    #[serde(default, with = "arc_map")]
    quotas: StoredQuotas,
    /// Number of quota changes.
    #[serde(default)]
    quotas_version: u64,
    acls: AclStore,
    scram_credentials: ScramStore,
    /// Not in snapshots of the first level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery: Option<recovery::Recovery>,
    /// The same. Only set together with the previous field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mirrors: Option<mirrors::Mirrors>,
    /// The number of applied [`RootEntry::Test`]. Not in snapshots of lower levels.
    #[cfg(feature = "test-format-level")]
    #[serde(default, skip_serializing_if = "is_zero")]
    pub test_entries: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRegistration {
    pub id: BrokerId,
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    pub zone: String,
    pub host: String,
    pub port: u16,
    pub internal_address: String,
    /// The broker has caught up in this epoch and is not shutting down.
    pub ready: bool,
    /// The broker is ready and has acknowledged heartbeats recently. Only such brokers are listed in Metadata responses
    /// and get new replicas.
    pub alive: bool,
    #[serde(default)]
    pub listeners: Vec<ListenerEndpoint>,
    #[serde(default)]
    pub start_count: u64,
    pub start_id: u64,
    /// The node of the broker's former data directory, until the broker is ready with the new one.
    pub replaced_node: Option<NodeId>,
    /// The format levels that the broker supported at its latest start.
    pub format_levels: FormatRange,
    /// The version of the broker's program. Only for display.
    pub release: String,
}

impl BrokerRegistration {
    /// The address that the broker advertises to clients of this listener. `None` if it does not have the listener.
    pub fn address_for(&self, listener: &str) -> Option<(&str, u16)> {
        let endpoint = self.listeners.iter().find(|endpoint| endpoint.listener == listener)?;
        Some((&endpoint.host, endpoint.port))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    pub id: ShardId,
    /// Selects the shard for new partitions. From format level 4 on, the shard may have more voters.
    pub replication_factor: u16,
    pub voters: Vec<NodeId>,
    /// The voters at creation. Only they may initialize the Raft group.
    pub initial_voters: Vec<NodeId>,
    /// The voter that should lead while it is healthy.
    pub preferred_leader: NodeId,
    /// Number of partitions placed in this shard.
    pub partition_count: u64,
    /// The voters before a move, until it has finished; else empty.
    #[serde(default)]
    pub moving_from: Vec<NodeId>,
    /// Created for partitions with manually assigned replicas. Other partitions are not placed here.
    #[serde(default)]
    pub manually_placed: bool,
    /// An operator has chosen the voters, so the controller moves the shard only if one of them is removed or draining.
    pub moved_by_operator: bool,
    /// Other voter sets that the Raft group may still have; below format level 4 without removed nodes. Empty once the
    /// group is known to have `voters`.
    #[serde(default)]
    pub possible_voters: BTreeSet<BTreeSet<NodeId>>,
    /// Counts the changes of `voters`, so that late messages about earlier changes can be ignored.
    pub voters_version: u64,
    /// By zone, the brokers that serve the partitions to its clients.
    pub serving: BTreeMap<String, Vec<SliceRange>>,
    /// KB per second, by the zone of the broker: all produced bytes, and a quarter of the consumed ones. Updated only when
    /// the new values require other serving brokers.
    pub load: BTreeMap<String, u64>,
    /// The number of the latest change of its serving brokers (`leader_changes.rs`). 0 below format level 5.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_leader_change: i32,
}

const LOG_APPEND_TIME: &str = "LogAppendTime";
/// Broker config with the default of the topic config `message.timestamp.type`. Per-broker values are not supported,
/// because shards apply it.
pub const TIMESTAMP_TYPE_CONFIG: &str = "log.message.timestamp.type";
/// Config of a single broker: everything moves to others, so that it can be stopped.
pub const DRAIN_CONFIG: &str = "milepost.drain";
/// Config of all brokers: replicas move automatically, so that all brokers have similar load.
pub const REBALANCE_CONFIG: &str = "milepost.rebalance.enable";
/// Config of all brokers: how many brokers of a zone serve clients if they can carry the load; 0 for all.
pub const SERVING_BROKERS_CONFIG: &str = "milepost.serving.brokers.min";

impl RootState {
    pub fn apply(&mut self, entry: RootEntry) -> RootResponse {
        let live_before = may_change_serving_brokers(&entry).then(|| self.live_brokers());
        let response = self.apply_entry(entry);
        // A broker serves some clients of nearly every shard.
        if live_before.is_some_and(|before| before != self.live_brokers()) {
            self.count_leader_change(&self.shards.keys().copied().collect());
        }
        response
    }

    #[expect(clippy::too_many_lines, reason = "a table of all kinds of entries")]
    fn apply_entry(&mut self, entry: RootEntry) -> RootResponse {
        match entry {
            RootEntry::AllocateNodeId { directory } => self.allocate_node_id(directory),
            RootEntry::RegisterBroker(registration) => self.register(registration),
            RootEntry::SetBrokerReady { broker, epoch } => self.change_broker(broker, epoch, |b| {
                b.ready = true;
                b.alive = true;
                b.replaced_node = None;
            }),
            RootEntry::DeregisterBroker { broker, epoch } => self.change_broker(broker, epoch, |b| {
                b.ready = false;
                b.alive = false;
            }),
            RootEntry::SetBrokerAlive { broker, epoch, alive } => {
                self.change_broker(broker, epoch, |b| b.alive = alive && b.ready)
            }
            RootEntry::CreateShard { replication_factor, voters, preferred } => {
                // A shard with another number of voters would not count for this replication factor, so the controller
                // would create one again and again.
                if voters.len() != usize::from(replication_factor) {
                    return RootResponse::Rejected(RootRejection::NoShard);
                }
                let mut existing_shards = self.automatic_shards(replication_factor);
                if let Some(existing) = existing_shards.find(|shard| shard.preferred_leader == preferred) {
                    return RootResponse::Shard(existing.id);
                }
                drop(existing_shards);
                RootResponse::Shard(self.create_shard(voters, preferred, false))
            }
            RootEntry::SetVoters { shard, voters } => self.set_voters(shard, voters),
            RootEntry::MoveShard { shard, from, to, by_operator } => self.move_shard(shard, &from, to, by_operator),
            RootEntry::CancelMove { shard } => self.cancel_move(shard),
            RootEntry::StartVoterChange { shard, change } => self.start_voter_change(shard, change),
            RootEntry::CompleteVoterChange { shard, change } => self.complete_voter_change(shard, change),
            RootEntry::RemoveBroker { broker, epoch } => self.remove_broker(broker, epoch),
            RootEntry::CreateTopic(new) => self.create_topic(new),
            RootEntry::SetLivePartitions { topic, partitions } => {
                self.change_topic(topic, |t| t.live_partitions = t.live_partitions.max(partitions))
            }
            RootEntry::AddPartitions { topic, partitions, assignments } => {
                self.add_partitions(topic, partitions, &assignments)
            }
            RootEntry::DeleteTopic { topic, epoch } => self.delete_topic(topic, epoch),
            RootEntry::DeleteAndRetainTopic { topic, epoch, deletion } => self.retain_topic(topic, epoch, deletion),
            RootEntry::PurgeTopics { topics } => self.purge_topics(&topics),
            RootEntry::UndeleteTopic { topic, name } => self.undelete_topic(topic, name),
            RootEntry::CompleteCreation { topic, partitions, epoch_base } => {
                self.complete_creation(topic, partitions, epoch_base)
            }
            RootEntry::RemoveTopic { topic } => self.remove_topic(topic),
            RootEntry::AllocateProducerIds { count } => self.allocate_producer_ids(count),
            RootEntry::UpdateFeatures { levels } => self.update_features(levels),
            RootEntry::AlterConfigs { resource, before, after } => self.alter_configs(resource, &before, after),
            RootEntry::CompleteAppendTimeChange { topic, change, partitions } => self.change_topic(topic, |t| {
                if t.placement.len() == partitions as usize {
                    t.applied_append_time_version = t.applied_append_time_version.max(change);
                }
            }),
            RootEntry::AlterQuotas { entity, changes } => self.alter_quotas(entity, changes),
            RootEntry::ChangeAcls { created, deleted } => self.change_acls(created, &deleted),
            RootEntry::AlterScramCredentials { changes, secret } => {
                self.scram_credentials.alter(changes, secret);
                RootResponse::Done
            }
            RootEntry::SkipBrokerEpochs { below } => {
                self.epoch_next = self.epoch_next.max(below);
                RootResponse::Done
            }
            RootEntry::AdvanceArchive(head) => self.advance_archive(head),
            RootEntry::AnnounceClassChange { topic, time } => self.announce_class_change(topic, time),
            RootEntry::PlaceRestoredShards { shards } => self.place_restored_shards(shards),
            RootEntry::Mirror(change) => self.change_mirror(change),
            RootEntry::SetServing { zone, shards } => self.set_serving(&zone, shards),
            RootEntry::SetLoads { shards } => self.set_loads(shards),
            RootEntry::SetReplicationFactor { topic, factor } => self.set_replication_factor(topic, factor),
            RootEntry::AssignReplicas { topic, replicas } => self.assign_replicas(topic, replicas),
            #[cfg(feature = "test-format-level")]
            RootEntry::Test => {
                // Fields are stored by position.
                self.recovery.get_or_insert_default();
                self.mirrors.get_or_insert_default();
                self.test_entries += 1;
                RootResponse::Done
            }
        }
    }

    pub fn brokers(&self) -> impl Iterator<Item = &Arc<BrokerRegistration>> {
        self.brokers.values()
    }

    pub fn broker(&self, id: BrokerId) -> Option<&Arc<BrokerRegistration>> {
        self.brokers.get(&id)
    }

    pub fn broker_by_node(&self, node: NodeId) -> Option<&Arc<BrokerRegistration>> {
        self.brokers.get(self.brokers_by_node.get(&node)?)
    }

    /// Whether an operator wants to stop this broker.
    pub fn is_draining(&self, broker: BrokerId) -> bool {
        let value = self.configs(&ConfigResourceId::Broker(broker)).and_then(|configs| configs.get(DRAIN_CONFIG));
        value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether the broker can get new replicas and partitions to serve.
    pub fn is_available(&self, broker: &BrokerRegistration) -> bool {
        broker.alive && !self.is_draining(broker.id)
    }

    pub fn is_rebalancing_enabled(&self) -> bool {
        let value = self.configs(&ConfigResourceId::AllBrokers).and_then(|configs| configs.get(REBALANCE_CONFIG));
        value.is_none_or(|value| !value.eq_ignore_ascii_case("false"))
    }

    /// How many brokers of a zone serve clients at least. `None` for all.
    pub fn serving_brokers_min(&self) -> Option<usize> {
        let value = self.configs(&ConfigResourceId::AllBrokers)?.get(SERVING_BROKERS_CONFIG)?;
        value.trim().parse().ok().filter(|min| *min > 0)
    }

    /// The id of a node's data directory.
    pub fn directory_by_node(&self, node: NodeId) -> Option<&str> {
        self.directories.iter().find(|(_, id)| **id == node).map(|(directory, _)| directory.as_str())
    }

    pub fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.values()
    }

    pub fn shard(&self, id: ShardId) -> Option<&Arc<Shard>> {
        self.shards.get(&id)
    }

    /// Whether the shard existed, and never exists again. False for shards that are newer than this metadata.
    pub fn was_dropped(&self, id: ShardId) -> bool {
        id != ROOT_SHARD && id <= self.shard_last && !self.shards.contains_key(&id)
    }

    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// Also finds a topic that is being deleted. Its name may already belong to another one.
    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// The topic with this id, unless it is being deleted. For clients, only these topics exist.
    pub fn active_topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topic(id).filter(|topic| !topic.deleting)
    }

    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topic_colliding_with(name).filter(|topic| topic.name == name)
    }

    /// The topic with this name, or with one that differs only in `.` and `_`.
    pub fn topic_colliding_with(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(&*without_dots(name))?)
    }

    /// The topic with this name or id, unless it is being deleted.
    pub fn resolve_topic(&self, topic: &TopicRef) -> Option<&Arc<Topic>> {
        match topic {
            TopicRef::Name(name) => self.topic_by_name(name),
            TopicRef::Id(id) => self.active_topic(*id),
        }
    }

    /// Topics that are being created, changed or removed.
    pub fn pending_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.pending_topics.iter().filter_map(|id| self.topics.get(id))
    }

    /// The topics that differ from those in `earlier`, each as it was and as it is. Takes no time for the others, if one
    /// state is a later version of the other.
    pub fn changed_topics<'a>(
        &'a self,
        earlier: &'a RootState,
    ) -> impl Iterator<Item = (Option<&'a Arc<Topic>>, Option<&'a Arc<Topic>>)> {
        earlier.topics.diff(&self.topics).map(|change| match change {
            DiffItem::Add(_, topic) => (None, Some(topic)),
            DiffItem::Update { old: (_, old), new: (_, new) } => (Some(old), Some(new)),
            DiffItem::Remove(_, topic) => (Some(topic), None),
        })
    }

    /// Topics with at least one live partition, approximately in order of names.
    pub fn live_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.values().filter_map(|id| self.topics.get(id)).filter(|t| t.live_partitions > 0)
    }

    /// Whether appended records get the append time as timestamp (`message.timestamp.type=LogAppendTime`).
    pub fn uses_append_time(&self, topic: &Topic) -> bool {
        topic.append_time().unwrap_or_else(|| uses_append_time_by_default(self.configs(&ConfigResourceId::AllBrokers)))
    }

    /// The configs set on a resource itself, without defaults.
    pub fn configs(&self, resource: &ConfigResourceId) -> Option<&Configs> {
        match resource {
            ConfigResourceId::Topic(id) => self.topics.get(id).map(|topic| &topic.configs),
            other => self.configs.get(other).map(Arc::as_ref),
        }
    }

    /// All resources except topics that have configs.
    pub fn configured_resources(&self) -> impl Iterator<Item = (&ConfigResourceId, &Configs)> {
        self.configs.iter().map(|(resource, configs)| (resource, &**configs))
    }

    /// A copy without credentials and the secret of the cluster. Of the configs of brokers, it has only those that the
    /// metadata depends on, because others may be passwords, such as `ssl.key.password`.
    pub fn without_secrets(&self) -> RootState {
        let mut state = RootState { scram_credentials: ScramStore::default(), ..self.clone() };
        for resource in self.configs.keys() {
            if matches!(resource, ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers) {
                let configs = Arc::make_mut(&mut state.configs[resource]);
                configs.retain(|name, _| name.starts_with("milepost.") || name == TIMESTAMP_TYPE_CONFIG);
            }
        }
        state
    }

    /// Ignores changes for an older broker epoch.
    fn change_broker(
        &mut self,
        id: BrokerId,
        epoch: BrokerEpoch,
        change: impl FnOnce(&mut BrokerRegistration),
    ) -> RootResponse {
        if let Some(broker) = self.brokers.get_mut(&id).filter(|b| b.epoch == epoch) {
            change(Arc::make_mut(broker));
        }
        RootResponse::Done
    }

    /// Shards that partitions of this replication factor are placed in automatically.
    pub fn automatic_shards(&self, replication_factor: u16) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.values().filter(move |s| s.replication_factor == replication_factor && !s.manually_placed)
    }

    fn create_shard(&mut self, voters: Vec<NodeId>, preferred_leader: NodeId, manually_placed: bool) -> ShardId {
        self.shard_last.0 += 1;
        let id = self.shard_last;
        let shard = Shard {
            id,
            replication_factor: voters.len() as u16,
            initial_voters: voters.clone(),
            voters,
            preferred_leader,
            partition_count: 0,
            moving_from: Vec::new(),
            manually_placed,
            moved_by_operator: false,
            possible_voters: BTreeSet::new(),
            voters_version: 0,
            serving: BTreeMap::new(),
            load: BTreeMap::new(),
            last_leader_change: 0,
        };
        self.shards.insert(id, Arc::new(shard));
        id
    }

    fn set_loads(&mut self, shards: Vec<(ShardId, BTreeMap<String, u64>)>) -> RootResponse {
        for (id, load) in shards {
            if let Some(shard) = self.shards.get_mut(&id) {
                Arc::make_mut(shard).load = load;
            }
        }
        RootResponse::Done
    }

    /// The number of producer ids that were issued or skipped.
    pub(crate) fn producer_id_count(&self) -> i64 {
        self.producer_id_next
    }

    fn allocate_producer_ids(&mut self, count: i64) -> RootResponse {
        let first = self.producer_id_next;
        self.producer_id_next += count.max(1);
        RootResponse::FirstProducerId(first)
    }
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

fn without_dots(name: &str) -> Cow<'_, str> {
    if name.contains('.') { Cow::Owned(name.replace('.', "_")) } else { Cow::Borrowed(name) }
}

fn uses_append_time_by_default(all_brokers: Option<&Configs>) -> bool {
    all_brokers.and_then(|configs| configs.get(TIMESTAMP_TYPE_CONFIG)).is_some_and(|value| value == LOG_APPEND_TIME)
}

#[cfg(test)]
mod mirrors_test;
#[cfg(test)]
#[path = "state_test.rs"]
mod tests;
#[cfg(test)]
mod unused_test;
