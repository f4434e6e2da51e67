//! Cluster metadata: brokers, topics, configs, quotas and the voters of all shards, replicated by the root shard.
//!
//! - **In**: [`RootEntry`]s from any broker, committed by the leader of the root shard.
//! - **Out**: [`Cluster::view`], the metadata as applied on this broker. [`Bootstrap`] and [`Cluster::register`], with
//!   which a broker joins the cluster and registers each of its starts.
//! - **Promises**: when [`Cluster::propose`] returns, the change is visible in this broker's view. A node id belongs to
//!   one data directory and is never reused. Every registered broker supports the format level, and no entry of a higher
//!   level is written.
//! - **Never**: carries records or batch pointers; handles Kafka requests; chooses voters or leaders, which is the
//!   controller's task.
//! - **Limits**: one root shard with at most three voters. All other brokers are its learners. The state of all shards
//!   shares the [`StateBudget`] of a broker.
//!
//! ```text
//! data directory ──join──▶ node id ──register──▶ broker epoch ──caught up──▶ ready, listed for clients
//! ```

mod addresses;
mod archive_wait;
mod budget;
mod cluster;
pub mod entry;
mod features;
mod format_level;
mod hidden_configs;
mod identity;
mod incarnation;
mod initial_credentials;
mod internal_topics;
mod join;
mod quorum;
mod register;
pub mod sample;
mod seal_clock;
mod service_epoch;
mod state;
mod state_machine;

pub use budget::{Admission, StateBudget, StateFull, StateKind, StateSize, StateUsage};
pub use cluster::Standing;
pub use cluster::{Cluster, MetadataError};
pub use entry::{
    ConfigResourceId, Configs, ListenerEndpoint, NewTopic, QuotaEntity, QuotaEntityName, QuotaLimit,
    RegistrationRequest, RootEntry, RootRejection, RootResponse,
};
pub use features::STREAMS_VERSION;
pub use features::{
    FEATURES, FORMAT_FEATURE, Feature, FeatureLevel, Features, GROUP_VERSION, METADATA_VERSION, SHARE_VERSION,
    TRANSACTION_VERSION,
};
pub use format_level::{FORMAT_LEVELS, RELEASE, record_format_level};
pub use hidden_configs::IMPAIRED;
pub use hidden_configs::{CLAIMS, REVOKED_ACLS};
pub use identity::{DirectoryIdentity, IdentityError};
pub use incarnation::Incarnation;
pub use initial_credentials::{InitialCredentialsError, read_initial_credentials};
pub use internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE, is_internal};
pub use join::{Bootstrap, JoinError, ReportWait, raft_dir};
pub use quorum::{Quorum, QuorumMember};
pub use register::{BrokerStart, RegistrationError};
pub use service_epoch::Stamp;
pub(crate) use state::StoredQuotas;
pub use state::deleted::Deletion;
pub use state::impaired::{AVOID_IMPAIRED_CONFIG, Impairment};
pub use state::mirrors::{
    EPOCH_MARGIN, Mirror, MirrorChange, MirrorSettings, MirrorState, MirrorTopic, PointId, Promotion,
    REVOKED_ACL_PREFIX,
};
pub use state::recovery::RoundId;
pub(crate) use state::recovery::Secrets;
pub use state::recovery::{
    ARCHIVE_CONFIG, ArchiveHead, ArchivePhase, Checkpoint, RESTORE_WINDOW_CONFIG, STRICT_CONFIG, SegmentId,
};
pub use state::replication::{SAFE_REPLICAS, VoterSet};
pub use state::{
    ANY_ZONE, BrokerRegistration, DRAIN_CONFIG, REBALANCE_CONFIG, RootState, SERVING_BROKERS_CONFIG, SLICES, Shard,
    SliceRange, TIMESTAMP_TYPE_CONFIG, Topic, slice_of, to_ranges,
};
pub use state_machine::RootStateMachine;
pub use state_machine::write_state;
