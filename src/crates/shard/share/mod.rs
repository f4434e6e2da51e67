//! The replicated delivery state of share groups (KIP-932), for each group and partition.
//!
//! - **In**: [`SharePartitionEntry`], written by the leader of the shard and fenced by its term.
//! - **Out**: [`SharePartitionStates`], the same on every replica. A new leader continues from it.
//! - **Promises**: the start offset decreases only with a new state epoch. An update for an older state epoch has no
//!   effect. Nothing below the log start offset of the partition is delivered.
//! - **Never**: members and acquired records. These are in the memory of the leader (`coordinator/share_partition`).
//!   After a failover, acquired records are delivered again, as in Kafka.
//! - **Limits**: `group.share.partition.max.record.locks` limits the delivery ranges of a partition.
//!
//! ```text
//!  no longer stored │ terminal │ to be delivered (again) │ terminal │ never delivered
//! ──────────────────┼──────────┴─────────────────────────┴──────────┼────────────────▶ offsets
//!              start_offset                                  end of the ranges
//! ```

mod dead_letters;
mod entry;
mod state;

#[cfg(test)]
mod share_test;

pub use dead_letters::{DeadLetters, DeadRange, DeadRanges};
pub use entry::{SharePartitionChange, SharePartitionEntry, SharePartitionUpdate};
pub use state::{DeliveryRange, SharePartitionState, SharePartitionStates, share_partition_bytes};
