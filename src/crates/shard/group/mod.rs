//! The replicated state of groups: members with their assignments, and committed offsets.
//!
//! - **In**: [`GroupEntry`], written by the coordinator (the leader of the shard) and fenced by its term.
//! - **Out**: [`StoredGroups`], the same on every replica. A new coordinator starts from it.
//! - **Promises**: an entry of another term has no effect. Deleting a topic deletes its committed offsets. Groups and
//!   offsets expire only by entries, never by the clock of a replica.
//! - **Never**: sessions, timers, waiting requests. These are in the memory of the coordinator (`coordinator/group`).
//!
//! A group is stored in the slot of its partition of `__consumer_offsets`.
//! Each kind of group, except Streams groups, has a variant of [`GroupKind`] and its own entries; committed offsets are the same for all kinds.
//! Offsets committed in a transaction are stored by producer until the transaction marker arrives.

mod consumer;
mod consumer_entry;
mod entry;
mod expiration;
mod memory;
mod modern;
mod owned_partitions;
mod pending_offsets;
mod records;
mod share;
mod state;
pub mod streams;
mod tombstones;

#[cfg(test)]
mod expiration_test;
#[cfg(test)]
mod group_test;

pub use consumer::{
    ClassicMemberMetadata, ConsumerGroupChange, ConsumerMemberChange, ConsumerMemberMetadata, CurrentAssignment,
    MemberState, StoredConsumerGroup, StoredConsumerMember,
};
pub use entry::{GroupChange, GroupEntry, GroupOffsetCommit, OffsetCommitBatch};
pub use expiration::{GroupExpiration, GroupExpirationBatch};
pub use memory::group_bytes;
pub use modern::{Assignment, ModernGroupChange, StoredModernGroup};
pub use owned_partitions::OwnedPartitions;
pub use records::{GroupLog, GroupRecord};
pub use share::{
    MemberEpochs, ShareGroupChange, ShareMemberChange, ShareMemberMetadata, StoredShareGroup, StoredShareMember,
};
pub use state::{
    CommittedOffset, GroupKind, PartitionOffsets, StoredClassicGroup, StoredClassicMember, StoredGroup, StoredGroups,
};
