//! Entries of the root shard's log, and their persistent format: a version byte, then one MessagePack value (fields by
//! position, variants by short name). Older releases cannot decode a variant with an additional field, so every change
//! is a new variant with a new format level.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_raft::NodeId;
use milepost_security::{AclBinding, ClusterSecret, ScramChange};
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, FormatRange, LeaderEpoch, ShardId, Timestamp, TopicId};
use serde::{Deserialize, Serialize};

use crate::metadata::ArchiveHead;
use crate::metadata::{Deletion, MirrorChange, SliceRange};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootEntry {
    /// Issues a Raft node id for a data directory. The same directory gets the same id again.
    #[serde(rename = "node")]
    AllocateNodeId { directory: String },
    /// Registers a start of a broker and issues its broker epoch, which fences earlier epochs. A new node under an
    /// existing broker id replaces the old node.
    #[serde(rename = "broker")]
    RegisterBroker(RegistrationRequest),
    /// The broker has caught up after its start and is listed in Metadata responses.
    #[serde(rename = "ready")]
    SetBrokerReady { broker: BrokerId, epoch: BrokerEpoch },
    /// The broker is shutting down. It loses clients and leadership until it registers again.
    #[serde(rename = "leave")]
    DeregisterBroker { broker: BrokerId, epoch: BrokerEpoch },
    /// Marks the broker as alive or dead, as the controller has found from its heartbeats.
    #[serde(rename = "alive")]
    SetBrokerAlive { broker: BrokerId, epoch: BrokerEpoch, alive: bool },
    /// Creates a shard with this replication factor and preferred leader, unless one exists.
    #[serde(rename = "shard")]
    CreateShard { replication_factor: u16, voters: Vec<NodeId>, preferred: NodeId },
    /// Sets the shard's voters after nodes were replaced.
    #[serde(rename = "voters")]
    SetVoters { shard: ShardId, voters: Vec<NodeId> },
    /// Moves the shard's replicas from the voters `from` to the voters `to`. The first of `to` is the preferred leader. After
    /// a move by an operator, the controller does not move the shard to balance the brokers.
    #[serde(rename = "move")]
    MoveShard { shard: ShardId, from: Vec<NodeId>, to: Vec<NodeId>, by_operator: bool },
    /// Moves the shard's replicas back to their previous nodes.
    #[serde(rename = "move_back")]
    CancelMove { shard: ShardId },
    /// The shard's leader is about to change the voters. Rejected unless `change` is the shard's `voters_version`.
    #[serde(rename = "moving")]
    StartVoterChange { shard: ShardId, change: u64 },
    /// The shard's Raft group has the voters of this change.
    #[serde(rename = "moved")]
    CompleteVoterChange { shard: ShardId, change: u64 },
    /// Removes a stopped broker for good, if `epoch` is its latest.
    #[serde(rename = "remove")]
    RemoveBroker { broker: BrokerId, epoch: BrokerEpoch },
    #[serde(rename = "topic")]
    CreateTopic(NewTopic),
    /// All partitions below `partitions` exist in their shards and can be used.
    #[serde(rename = "live")]
    SetLivePartitions { topic: TopicId, partitions: i32 },
    #[serde(rename = "grow")]
    AddPartitions {
        topic: TopicId,
        partitions: i32,
        /// Replicas of the added partitions, as in [`NewTopic`].
        #[serde(default)]
        assignments: Vec<Vec<NodeId>>,
    },
    #[serde(rename = "delete")]
    DeleteTopic {
        topic: TopicId,
        /// The largest leader epoch of the topic that clients may have seen.
        epoch: LeaderEpoch,
    },
    /// Removes a deleted topic after every shard has deleted its partitions.
    #[serde(rename = "gone")]
    RemoveTopic { topic: TopicId },
    /// Allocates a block of consecutive producer ids.
    #[serde(rename = "ids")]
    AllocateProducerIds { count: i64 },
    /// Sets the levels of these features in one step.
    #[serde(rename = "features")]
    UpdateFeatures { levels: BTreeMap<String, i16> },
    /// Replaces the configs of `resource` if they still equal `before` (compare and set).
    #[serde(rename = "configs")]
    AlterConfigs { resource: ConfigResourceId, before: Configs, after: Configs },
    /// All partitions of the topic have applied this change of the timestamp type. `partitions` is their number: the
    /// entry is ignored if the topic has grown since.
    #[serde(rename = "stamping")]
    CompleteAppendTimeChange { topic: TopicId, change: u64, partitions: i32 },
    /// Sets or removes (`None`) quotas of one client entity.
    #[serde(rename = "quotas")]
    AlterQuotas { entity: QuotaEntity, changes: BTreeMap<String, Option<QuotaLimit>> },
    /// Adds and removes ACLs. Those that exist already, or no longer, are ignored.
    #[serde(rename = "acls")]
    ChangeAcls { created: Vec<AclBinding>, deleted: Vec<AclBinding> },
    /// Sets and deletes SCRAM credentials of users. The first of these entries also sets the secret of the cluster.
    #[serde(rename = "scram")]
    AlterScramCredentials { changes: Vec<ScramChange>, secret: Option<ClusterSecret> },
    /// Sets the brokers that serve the partitions of these shards to the clients of a zone.
    #[serde(rename = "serving")]
    SetServing { zone: String, shards: Vec<(ShardId, Vec<SliceRange>)> },
    /// Sets the load of shards. See [`Shard::load`](crate::metadata::Shard).
    #[serde(rename = "Loads")]
    SetLoads { shards: Vec<(ShardId, BTreeMap<String, u64>)> },
    /// Issues no more broker epochs below this one, because a copy of the cluster has used them in object keys.
    #[serde(rename = "skip_epochs")]
    SkipBrokerEpochs { below: BrokerEpoch },
    /// Ends a round of the log archive.
    #[serde(rename = "archive")]
    AdvanceArchive(ArchiveHead),
    /// Precedes a change of configs that moves a topic into or out of the journal. [`TopicId::ZERO`] is the default class.
    #[serde(rename = "class")]
    AnnounceClassChange { topic: TopicId, time: Timestamp },
    /// Sets the first voters of restored shards, beginning with the preferred leader.
    #[serde(rename = "place")]
    PlaceRestoredShards { shards: Vec<(ShardId, Vec<NodeId>)> },
    /// As `DeleteTopic`, but the partitions stay until the topic is purged.
    #[serde(rename = "retain")]
    DeleteAndRetainTopic { topic: TopicId, epoch: LeaderEpoch, deletion: Deletion },
    /// Lets the controller remove retained topics. Ignores those that were undeleted since these deletions.
    #[serde(rename = "purge")]
    PurgeTopics { topics: Vec<(TopicId, Deletion)> },
    /// Gives a retained topic this name. Its partitions then become live like new ones.
    #[serde(rename = "undelete")]
    UndeleteTopic { topic: TopicId, name: String },
    /// As `SetLivePartitions`, but ignored unless the shards got the current `epoch_base` of the topic.
    #[serde(rename = "created")]
    CompleteCreation { topic: TopicId, partitions: i32, epoch_base: LeaderEpoch },
    #[serde(rename = "mirror")]
    Mirror(MirrorChange),
    /// Sets the number of replicas that clients see. The controller adds voters to the shards that have fewer.
    #[serde(rename = "factor")]
    SetReplicationFactor { topic: TopicId, factor: u16 },
    /// Sets the replicas that clients see of these partitions. No shard moves.
    #[serde(rename = "replicas")]
    AssignReplicas { topic: TopicId, replicas: Vec<(i32, Vec<NodeId>)> },
    /// Is only counted.
    #[cfg(feature = "test-format-level")]
    Test,
}

/// Config values by name, as text.
pub type Configs = BTreeMap<String, String>;

/// A resource that has configs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConfigResourceId {
    #[serde(rename = "t")]
    Topic(TopicId),
    #[serde(rename = "b")]
    Broker(BrokerId),
    /// The defaults of all brokers.
    #[serde(rename = "a")]
    AllBrokers,
    #[serde(rename = "g")]
    Group(String),
    /// A client metrics subscription (KIP-714).
    #[serde(rename = "m")]
    ClientMetrics(String),
}

/// The clients that a quota applies to (KIP-546). `None` matches every value.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity {
    pub user: Option<QuotaEntityName>,
    pub client_id: Option<QuotaEntityName>,
    pub ip: Option<QuotaEntityName>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaEntityName {
    /// Clients without a quota under their own name.
    #[serde(rename = "d")]
    Default,
    #[serde(rename = "n")]
    Named(String),
}

/// A quota value. Stored as bits, so that it implements `Eq`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaLimit(u64);

impl QuotaLimit {
    pub fn new(value: f64) -> QuotaLimit {
        QuotaLimit(value.to_bits())
    }

    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// A broker sends this before it has the format level of the cluster, and to a leader of any release. So the fields can
/// never change. Whatever else a later release has to register needs an entry of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistrationRequest {
    pub broker: BrokerId,
    pub node: NodeId,
    pub zone: String,
    /// Advertised to clients of the main listener.
    pub host: String,
    pub port: u16,
    /// Advertised to other brokers, as `host:port`.
    pub internal_address: String,
    /// Advertised to clients, for each listener.
    #[serde(default)]
    pub listeners: Vec<ListenerEndpoint>,
    /// How many times the data directory has been started. Each start registers once, even if its request arrives twice
    /// or late. 0 before the first start.
    #[serde(default)]
    pub start_count: u64,
    /// Random number of this start. Distinguishes two copies of a data directory with the same count.
    #[serde(default)]
    pub start_id: u64,
    /// The node of this broker's former data directory, with which `--lost-node` confirms a new internal address.
    #[serde(default)]
    pub lost_node: Option<NodeId>,
    /// The format levels that the broker supports.
    pub format_levels: FormatRange,
    /// The version of the broker's program. Only for display.
    pub release: String,
}

/// Advertised address of a broker for the clients of one listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerEndpoint {
    /// The name of the listener.
    pub listener: String,
    pub host: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTopic {
    pub id: TopicId,
    pub name: String,
    pub partitions: i32,
    pub replication_factor: u16,
    pub configs: Configs,
    /// Replicas of each partition, the preferred leader first, if the client assigned them. Else empty.
    #[serde(default)]
    pub assignments: Vec<Vec<NodeId>>,
}

/// The result of applying a root entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootResponse {
    #[serde(rename = "ok")]
    Done,
    #[serde(rename = "node")]
    Node(NodeId),
    #[serde(rename = "epoch")]
    Epoch(BrokerEpoch),
    #[serde(rename = "ids")]
    FirstProducerId(i64),
    #[serde(rename = "shard")]
    Shard(ShardId),
    #[serde(rename = "topic")]
    Topic(TopicId),
    #[serde(rename = "no")]
    Rejected(RootRejection),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RootRejection {
    #[error("a topic with this name exists")]
    TopicExists,
    #[error("This server does not host this topic-partition.")]
    UnknownTopic,
    #[error("no shard with this replication factor exists yet")]
    NoShard,
    #[error("the number of partitions can only grow")]
    #[serde(rename = "NotGrowing")]
    PartitionCountNotIncreased,
    #[error(
        "the cluster has the maximum number of shards, and none has exactly these replicas: use the replica \
         assignment of existing partitions"
    )]
    TooManyShards,
    #[error("the node is unknown or was replaced")]
    UnknownNode,
    #[error(
        "another node is alive under this broker id: if it was replaced, wait until it is silent; if not, change \
         broker_id"
    )]
    BrokerInUse,
    #[error(
        "broker_id is {to}, but this data_dir belongs to broker {from}: set broker_id to {from}, or use an empty \
         data_dir for a new broker"
    )]
    BrokerIdChanged { from: BrokerId, to: BrokerId },
    #[error(
        "this data_dir is an old copy: the broker has run with a newer one since. Use the newer one. If that was \
         a snapshot, and a shard has no leader, run `milepost restore`. Or, to join \
         as a new node, move everything in this one aside except `objects` and `journal`, which have records"
    )]
    #[serde(rename = "OldDirectory")]
    OutdatedDirectory,
    #[error(
        "this data_dir is empty, but shard {shard} has no majority without the broker's former data_dir (node \
         {node}): mount that one. If it is lost for good, run `milepost restore`, or give up the shard's topics with \
         `milepost topics delete --purge`"
    )]
    #[serde(rename = "DirectoryNeeded")]
    DirectoryRequired { node: NodeId, shard: ShardId },
    #[error(
        "this data_dir is empty, and the broker with this broker_id had another internal address (node {node}): \
         change broker_id, or start with --lost-node={node} if this broker replaces that one"
    )]
    #[serde(rename = "OtherAddress")]
    AddressMismatch { node: NodeId },
    #[error("the shard's replicas are moving: wait until the move has finished, or cancel it")]
    #[serde(rename = "Moving")]
    MoveInProgress,
    #[error("the replicas are not moving")]
    #[serde(rename = "NotMoving")]
    NoMoveInProgress,
    #[error("the shard's replicas have changed, or the requested replicas are invalid")]
    ShardChanged,
    #[error("no broker has this id")]
    UnknownBroker,
    #[error("the broker is alive: stop it first")]
    BrokerAlive,
    #[error(
        "without this broker a shard may lose its majority of replicas: wait until moves in progress have finished, \
         start the other brokers, or delete its topics with `milepost topics delete --purge`"
    )]
    #[serde(rename = "LastReplicas")]
    MajorityWouldBeLost,
    /// Read the configs again and retry.
    #[error("the configs were changed by another request at the same time")]
    ConfigsChanged,
    #[error("the cluster has the maximum number of topics or partitions: delete some")]
    TooManyPartitions,
    #[error("the configs of all resources together have the maximum size: delete some")]
    TooManyConfigs,
    #[error("the cluster has the maximum number of ACLs: delete some, or use prefixes")]
    TooManyAcls,
    #[error(
        "the cluster has format level {level}, but this release supports only {supported}: start the release that the \
         other brokers run. A format level cannot be lowered"
    )]
    ReleaseTooOld { level: FormatLevel, supported: FormatRange },
    #[error(
        "the cluster has format level {level}, but this release supports only {supported}: upgrade to the releases in \
         between first, each followed by `milepost finalize-upgrade`"
    )]
    ReleaseTooNew { level: FormatLevel, supported: FormatRange },
    #[error(
        "broker {broker} does not support format level {level}, only {supported}: start it with a release that does, or \
         unregister it if it is gone for good"
    )]
    BrokerNotUpgraded { broker: BrokerId, level: FormatLevel, supported: FormatRange },
    #[error("the format level is {current} and cannot be lowered")]
    FormatLevelLowered { current: FormatLevel },
}

#[derive(Debug, thiserror::Error)]
pub enum RootEntryDecodeError {
    #[error("unknown root entry version {0}")]
    Version(u8),
    #[error("root entry is empty")]
    Empty,
    #[error("root entry is malformed: {0}")]
    Malformed(rmp_serde::decode::Error),
}

impl From<rmp_serde::decode::Error> for RootEntryDecodeError {
    fn from(cause: rmp_serde::decode::Error) -> Self {
        RootEntryDecodeError::Malformed(cause)
    }
}

impl RootEntry {
    /// The lowest format level at which this entry may be written.
    pub fn min_level(&self) -> FormatLevel {
        match self {
            RootEntry::AllocateNodeId { .. }
            | RootEntry::RegisterBroker(_)
            | RootEntry::SetBrokerReady { .. }
            | RootEntry::DeregisterBroker { .. }
            | RootEntry::SetBrokerAlive { .. }
            | RootEntry::CreateShard { .. }
            | RootEntry::SetVoters { .. }
            | RootEntry::MoveShard { .. }
            | RootEntry::CancelMove { .. }
            | RootEntry::StartVoterChange { .. }
            | RootEntry::CompleteVoterChange { .. }
            | RootEntry::RemoveBroker { .. }
            | RootEntry::CreateTopic(_)
            | RootEntry::SetLivePartitions { .. }
            | RootEntry::AddPartitions { .. }
            | RootEntry::DeleteTopic { .. }
            | RootEntry::RemoveTopic { .. }
            | RootEntry::AllocateProducerIds { .. }
            | RootEntry::UpdateFeatures { .. }
            | RootEntry::AlterConfigs { .. }
            | RootEntry::CompleteAppendTimeChange { .. }
            | RootEntry::AlterQuotas { .. }
            | RootEntry::ChangeAcls { .. }
            | RootEntry::AlterScramCredentials { .. }
            | RootEntry::SetServing { .. }
            | RootEntry::SetLoads { .. } => FormatLevel::FIRST,
            RootEntry::Mirror(MirrorChange::CreateTopic { copy, .. }) if copy.restored_from.is_some() => {
                FormatLevel::THIRD
            }
            RootEntry::SkipBrokerEpochs { .. }
            | RootEntry::DeleteAndRetainTopic { .. }
            | RootEntry::PurgeTopics { .. }
            | RootEntry::UndeleteTopic { .. }
            | RootEntry::CompleteCreation { .. }
            | RootEntry::AdvanceArchive(_)
            | RootEntry::Mirror(_)
            | RootEntry::AnnounceClassChange { .. }
            | RootEntry::PlaceRestoredShards { .. } => FormatLevel::SECOND,
            RootEntry::SetReplicationFactor { .. } => FormatLevel::FOURTH,
            RootEntry::AssignReplicas { .. } => FormatLevel::FIFTH,
            #[cfg(feature = "test-format-level")]
            RootEntry::Test => FormatLevel::TEST,
        }
    }

    /// The first byte of the encoding.
    fn version(&self) -> u8 {
        match self {
            RootEntry::SetReplicationFactor { .. } | RootEntry::AssignReplicas { .. } => 7,
            _ => 6,
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new().writer();
        out.get_mut().put_u8(self.version());
        rmp_serde::encode::write(&mut out, self).expect("writing to memory does not fail");
        out.into_inner().freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<RootEntry, RootEntryDecodeError> {
        let (version, body) = bytes.split_first().ok_or(RootEntryDecodeError::Empty)?;
        if !matches!(version, 6 | 7) {
            return Err(RootEntryDecodeError::Version(*version));
        }
        let entry: RootEntry = rmp_serde::from_slice(body)?;
        if entry.version() == *version { Ok(entry) } else { Err(RootEntryDecodeError::Version(*version)) }
    }
}

#[cfg(test)]
mod tests {
    use milepost_test_support::golden;

    use super::*;
    use crate::metadata::sample::topic_id;

    #[test]
    fn the_entries_for_replicas_keep_their_bytes_and_truncated_ones_are_refused() {
        let (topic, replicas) = (topic_id(1), vec![(2, vec![NodeId(3), NodeId(1)]), (4, Vec::new())]);
        for (name, entry, level) in [
            ("set_replication_factor", RootEntry::SetReplicationFactor { topic, factor: 300 }, FormatLevel::FOURTH),
            ("assign_replicas", RootEntry::AssignReplicas { topic, replicas }, FormatLevel::FIFTH),
        ] {
            let bytes = entry.encode();
            golden::check(&format!("metadata/{name}"), &bytes);
            assert_eq!(RootEntry::decode(&bytes).unwrap(), entry);
            assert_eq!(entry.min_level(), level);
            assert!((0..bytes.len()).all(|len| RootEntry::decode(&bytes[..len]).is_err()));
        }
    }

    #[test]
    fn a_version_that_does_not_fit_the_variant_is_refused() {
        let topic = topic_id(1);
        for (entry, other) in
            [(RootEntry::SetReplicationFactor { topic, factor: 3 }, 6), (RootEntry::RemoveTopic { topic }, 7)]
        {
            let bytes = [&[other], &entry.encode()[1..]].concat();
            assert!(
                matches!(RootEntry::decode(&bytes), Err(RootEntryDecodeError::Version(version)) if version == other)
            );
        }
    }
}
