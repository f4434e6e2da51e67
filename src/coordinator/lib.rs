//! Coordinators of groups, share partitions and transactions.
//!
//! - **In**: requests of clients, from any broker; applied state of the shard that the coordinator leads.
//! - **Out**: responses; log entries for everything that clients rely on.
//! - **Promises**: a coordinator runs only on the leader of its shard, and starts from applied state. Its entries
//!   contain the Raft term, so a former coordinator cannot change anything.
//! - **Never**: reads records; keeps state that clients rely on only in memory.
//! - **Limits**: 1,024 queued requests per shard and kind of coordinator.
//!
//! | module | coordinates | shards |
//! |---|---|---|
//! | [`group`] | members, assignments and committed offsets of all kinds of groups | of `__consumer_offsets` |
//! | [`transaction`] | transactional ids, and the markers that end their transactions | of `__transaction_state` |
//! | [`share_partition`] | which member of a share group gets which records | of all other topics |
//!
//! All of them run in a [`CoordinatorRuntime`].

pub mod group;
mod locate;
mod pending_responses;
mod proposals;
mod runtime;
mod shard_clock;
pub mod share_partition;
pub mod transaction;

pub use locate::{check_coordinator, coordinator_partition, not_coordinator_error, wait_for_coordinator_read};
pub use pending_responses::PendingResponses;
pub use proposals::{ProposalResult, Proposals, take_batch};
pub use runtime::{Coordinator, CoordinatorRuntime, CoordinatorService};
pub use shard_clock::ShardClock;
