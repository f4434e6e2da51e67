//! Membership and assignments of share groups (KIP-932): a pure state machine.
//!
//! - **In**: requests to groups, topics, the current time, and the results of proposals to the log.
//! - **Out**: responses, and changes to propose to the log.
//! - **Promises**: epochs and errors are those of Kafka (`GroupMetadataManager.shareGroupHeartbeat`). Every partition
//!   of a subscribed topic is assigned to at least one member. Several members may share a partition, so nothing has to
//!   be revoked first. Responses never contain uncommitted changes. An empty group remains a share group until it is
//!   deleted.
//! - **Never**: waits, reads a clock, generates random numbers, encodes messages, or tracks records
//!   (`coordinator/share_partition` does).
//! - **Limits**: [`ShareGroupConfig`]: members per group, groups with members.
//!
//! ```text
//! a group:   members, subscriptions or topics change ─▶ epoch + 1 ─▶ new assignments for that epoch
//! a member:  the next heartbeat returns the group's epoch and the new assignment
//! ```
//!
//! # Decisions
//! **A member has one assignment, not a current and a target one.** Kafka stores both, and describes a member with its
//! old partitions until its next heartbeat. Since no partition has to be revoked, members are described with their new
//! partitions here. A response contains the assignment whenever the member's epoch changes or the request is complete.
//! Kafka omits it if the partitions are the same.
//!
//! **Partitions are initialized by the first fetch.** Kafka's coordinator initializes a partition when a member
//! subscribes, and assigns it afterwards. Here `share.auto.offset.reset` applies at the first fetch, which follows the
//! assignment immediately.

mod assignor;
mod coordinator;
mod group;
mod heartbeat;
mod messages;

#[cfg(test)]
mod test;

pub use coordinator::{ShareGroupConfig, ShareGroups};
pub use messages::{
    ShareGroupDescription, ShareGroupRequest, ShareGroupResponse, ShareHeartbeat, ShareMemberDescription,
};

/// Member epoch of a heartbeat that leaves the group.
pub const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;
/// Kafka's name of the assignor (`SimpleAssignor`).
pub const ASSIGNOR_NAME: &str = "simple";
/// Longest id of a new group. Every partition that the group reads stores the id.
pub(crate) const GROUP_ID_BYTES_MAX: usize = 255;
