//! The classic groups of one shard, as a pure state machine.
//!
//! - **In**: [`ClassicGroupRequest`]s of members and tools, the current time, and the results of proposals to the log.
//! - **Out**: [`ClassicGroupCommand`]s: responses, and changes to propose.
//! - **Promises**: errors, timers and transitions are those of Kafka (`GroupMetadataManager`, `ClassicGroup`,
//!   `OffsetMetadataManager`). Members receive an assignment only after it is committed. Generations never decrease.
//! - **Never**: waits, reads a clock, generates random numbers, or encodes messages.
//! - **Limits**: [`ClassicGroupConfig`]: members and pending joins per group, bytes of member metadata, groups with
//!   members.
//!
//! ```text
//!          first join           all joined, or timeout             leader's assignment committed
//!   Empty ──────────────▶ PreparingRebalance ───────────▶ CompletingRebalance ───────────▶ Stable
//!     ▲                      │      ▲   ▲                          │                         │
//!     └── last member left ──┘      │   └── join, leave, expiry ──┘                         │
//!                                   └────────── join, leave, expiry ────────────────────────┘
//! ```
//!
//! An empty group without pending requests is not kept in memory, because the shard's state contains all of it.

mod coordinator;
mod group;
mod join;
mod messages;
mod migration;
mod offsets;
mod rebalance;
mod subscription;
mod sync;

#[cfg(test)]
mod test;

pub use coordinator::{ClassicGroupCommand, ClassicGroupConfig, ClassicGroups, ClassicProposal};
pub use group::{ClassicGroup, ClassicGroupMember, ClassicGroupState, check_instance_id};
pub use messages::{
    ClassicGroupDescription, ClassicGroupRequest, ClassicGroupResponse, ClassicMemberDescription, JoinGroup,
    JoinGroupResult, LeavingMember, MemberIdentity, OffsetCommit, ProducerTransaction, SyncGroup, protocol_bytes,
};
pub(super) use subscription::CONSUMER_PROTOCOL_TYPE;
