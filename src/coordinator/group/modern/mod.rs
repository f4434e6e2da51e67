//! The common part of consumer groups (KIP-848) and share groups (KIP-932), as in Kafka's `ModernGroup`: members with
//! epochs and sessions, subscriptions, assignments by the coordinator, and writing all of it to the log.
//!
//! **A group has one log entry in flight at a time.** Changes that arrive in the meantime share the next entry, and
//! each response waits for the entry that it depends on. So a group of any size writes one entry per round trip, not
//! one per heartbeat. If an entry fails, the waiting requests fail too, and the group is loaded again from the applied
//! state. Every entry contains the revision that it creates. If an entry is committed although it was reported as
//! failed, the shard therefore rejects the next one, and the coordinator loads the group again.

mod coordinator;
mod group;
mod subscriptions;
mod unsaved_changes;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

pub use coordinator::{ModernGroupContext, ModernGroups, ModernProposal};
pub use group::{MemberTimers, ModernGroup};

use milepost_shard::group::{Assignment, GroupChange, ModernGroupChange, StoredGroup, StoredModernGroup};
use milepost_types::Partition;
use milepost_wire::protocol::ErrorCode;

use crate::group::{GroupError, GroupResponse};

/// The broker settings that exist for both group types.
pub struct ModernGroupSettings {
    pub session_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// Members of a group.
    pub members_max: usize,
}

/// A member of a consumer group or share group: the difference between the two group types.
pub trait ModernMember: Debug + Default {
    type Config: Debug;
    /// Lookups over all members of a group.
    type Index: Debug + Default;
    /// Flags for the parts of a member that have changed since the last log entry.
    type ChangedParts: Debug + Default;
    /// The member in applied state.
    type Stored: Serialize;
    /// The changed parts of a member in a log entry.
    type StoredChange;

    /// Kafka's name of the group type, which is also the protocol type.
    const GROUP_TYPE: &'static str;
    /// The beginning of Kafka's message for an unknown group.
    const GROUP_LABEL: &'static str;
    /// Name of the group config that overrides the broker's session timeout.
    const SESSION_TIMEOUT: &'static str;
    /// Name of the group config that overrides the broker's heartbeat interval.
    const HEARTBEAT_INTERVAL: &'static str;
    const ALL_PARTS: Self::ChangedParts;

    fn settings(config: &Self::Config) -> ModernGroupSettings;

    /// `None` for a group of another type.
    fn stored_group(group: &StoredGroup) -> Option<&StoredModernGroup<Self::Stored>>;
    fn load(stored: &Self::Stored, now: Instant) -> Self;
    fn stored_change(&self, changed: &Self::ChangedParts) -> Self::StoredChange;
    fn group_change(change: ModernGroupChange<Self::StoredChange>) -> GroupChange;

    fn topics(&self) -> &BTreeSet<String>;
    fn topic_pattern(&self) -> Option<&String> {
        None
    }
    fn timers_mut(&mut self) -> &mut MemberTimers;
    /// The session timeout that the member has requested. `None` if that of the group applies.
    fn session_timeout(&self) -> Option<Duration> {
        None
    }
    fn add_to_index(&self, _id: &str, _index: &mut Self::Index) {}
    fn remove_from_index(&self, _id: &str, _index: &mut Self::Index) {}

    /// Kafka's name of the group's state.
    fn group_state(group: &ModernGroup<Self>) -> &'static str;
    /// Whether the group can become a classic group, without the member `_leaving` if it is set.
    fn can_downgrade(_group: &ModernGroup<Self>, _leaving: Option<&str>, _config: &Self::Config) -> bool {
        false
    }

    fn describe(group: &ModernGroup<Self>, config: &Self::Config) -> GroupResponse;
}

/// All partitions of an assignment.
pub fn assigned_partitions(assignment: &Assignment) -> impl Iterator<Item = Partition> {
    assignment
        .iter()
        .flat_map(|(topic, indexes)| indexes.iter().map(|index| Partition { topic: *topic, index: *index }))
}

/// The error for a member epoch that is neither the current one nor an acceptable earlier one.
pub fn fenced_member_epoch<M: ModernMember>(epoch: i32, current: i32, reason: &str) -> GroupError {
    let group_type = M::GROUP_TYPE;
    let comparison = if epoch > current { "greater" } else { "smaller" };
    let message = format!(
        "The {group_type} group member has a {comparison} member epoch ({epoch}) than the one known by the group \
         coordinator ({current}){reason}. The member must abandon all its partitions and rejoin."
    );
    (ErrorCode::FencedMemberEpoch, message)
}
