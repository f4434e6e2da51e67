//! Coordination of groups: members, assigned partitions and committed offsets.
//!
//! - **In**: a [`GroupRequest`] to one group, from the group APIs in `api/`.
//! - **Out**: a [`GroupResponse`], and log entries for everything that members rely on (`shard/group`).
//! - **Promises**: the coordinator of a group is the leader of the shard with the group's partition of
//!   `__consumer_offsets`. It acknowledges an offset commit or an assignment only after the shard has committed it, in
//!   the coordinator's own term. A new coordinator starts with all committed generations, members and offsets, and
//!   gives every member a full session.
//! - **Never**: reads records, or assigns the partitions of classic groups (one of their members does).
//! - **Limits**: see [`classic::ClassicGroupConfig`], [`consumer::ConsumerGroupConfig`] and
//!   [`share::ShareGroupConfig`]; [`OFFSET_METADATA_BYTES_MAX`] of metadata in an offset commit. New groups, members and
//!   offsets need room in the [`StateBudget`](milepost_cluster::metadata::StateBudget).
//!
//! ```text
//! GroupCoordinators   routes requests to the coordinator of a shard
//!     ▼
//! GroupCoordinator    one for each shard and term: proposes changes to the log and sends responses
//!     ▼ requests, timeouts, results of proposals      ▲ commands: changes and responses
//! GroupManager        selects the state machine for the type of the group
//!     ▼
//! ClassicGroups, ConsumerGroups, ShareGroups          pure state machines
//! ```
//!
//! `modern` has the common part of consumer groups and share groups. `streams` stands beside the manager, and `records`
//! serves the readers of `__consumer_offsets`.
//!
//! A heartbeat without changes needs only the coordinator's memory. OffsetFetch reads the applied state of the shard
//! after a read index, so a former leader never returns old offsets; the coordinator only validates the member epoch.

pub mod classic;
mod command;
pub mod consumer;
mod coordinator;
mod coordinators;
mod growth;
mod manager;
mod messages;
mod metadata_view;
mod metrics;
mod modern;
mod offsets;
mod records;
pub mod share;
pub mod streams;
mod timed_groups;

#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod test_harness;

use std::time::Duration;

pub use coordinators::GroupCoordinators;
pub use growth::admit_offsets;
pub use messages::{
    GroupError, GroupListing, GroupRef, GroupRequest, GroupRequestContext, GroupResponse, HeartbeatResult, RequestId,
};
pub use metadata_view::MetadataView;
pub use metrics::GroupMetrics;

use milepost_base::config::{Config, GroupMigrationPolicy};

/// By default, the longest metadata of an offset commit, in UTF-16 units (Kafka: `offset.metadata.max.bytes`).
pub const OFFSET_METADATA_BYTES_MAX: usize = 4096;
/// Total metadata of one group's members.
const GROUP_METADATA_BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// The range of session timeouts that members of classic groups can request (Kafka: `group.min.session.timeout.ms`,
    /// `group.max.session.timeout.ms`).
    pub session_timeout_min: Duration,
    pub session_timeout_max: Duration,
    pub classic: classic::ClassicGroupConfig,
    pub consumer: consumer::ConsumerGroupConfig,
    pub share: share::ShareGroupConfig,
}

impl From<&Config> for GroupConfig {
    fn from(config: &Config) -> GroupConfig {
        let policy = config.group_consumer_migration_policy;
        GroupConfig {
            session_timeout_min: config.group_min_session_timeout,
            session_timeout_max: config.group_max_session_timeout,
            classic: classic::ClassicGroupConfig {
                initial_rebalance_delay: config.group_initial_rebalance_delay,
                members_max: config.group_max_size,
                metadata_bytes_max: GROUP_METADATA_BYTES_MAX,
                offsets_retention: config.offsets_retention,
            },
            consumer: consumer::ConsumerGroupConfig {
                session_timeout: config.group_consumer_session_timeout,
                heartbeat_interval: config.group_consumer_heartbeat_interval,
                members_max: config.group_consumer_max_size,
                assignors: config.group_consumer_assignors.iter().map(|assignor| (*assignor).into()).collect(),
                allows_upgrade: matches!(policy, GroupMigrationPolicy::Bidirectional | GroupMigrationPolicy::Upgrade),
                allows_downgrade: matches!(
                    policy,
                    GroupMigrationPolicy::Bidirectional | GroupMigrationPolicy::Downgrade
                ),
                classic_members_max: config.group_max_size,
                metadata_bytes_max: GROUP_METADATA_BYTES_MAX,
                offsets_retention: config.offsets_retention,
            },
            share: share::ShareGroupConfig {
                session_timeout: config.group_share_session_timeout,
                heartbeat_interval: config.group_share_heartbeat_interval,
                members_max: config.group_share_max_size,
            },
        }
    }
}

/// Durations are 32-bit milliseconds in the protocol and in the log. Negative values are treated as 0.
fn duration_from_ms(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

/// Limited to `i32::MAX`.
fn duration_to_ms(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
