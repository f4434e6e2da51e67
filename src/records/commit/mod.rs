//! Commits the pointers of durable objects to the logs of their shards, in order, and returns the results.
//!
//! - **In**: [`Submission`]: the batches of one durable object for one shard, with a result sender for each batch. Also
//!   all other entries for a shard's log ([`Sequencers::propose`]): transaction markers ([`TxnMarkerClient`]), new log
//!   start offsets ([`delete_records()`]), changes of coordinators.
//! - **Out**: a [`CommitResult`](milepost_shard::CommitResult) for each batch, from applied state only.
//! - **Promises**: a shard gets the objects of each stream of this broker in order. A request without a
//!   response is repeated for the same object and gets the first results. An unknown outcome is never reported as a
//!   failure. A batch without a sequence is left out if its producer may have retried it ([`Attempt`]).
//! - **Never**: reads record bytes; assigns offsets. Applying an entry does.
//! - **Limits**: [`IN_FLIGHT_MAX`] requests in flight per shard. A submission fails (outcome unknown) after its
//!   deadline. New producers need room in the [`StateBudget`](milepost_cluster::metadata::StateBudget).
//!
//! ```text
//! upload ─▶ CommitLane ══RPC══▶ Sequencer ─▶ Raft ─▶ apply
//!           one per shard       one per shard
//!           on every broker     on its leader
//! ```

mod attempt;
mod delete_records;
mod gap_detector;
mod held_batches;
mod in_flight;
mod lane;
mod merge;
mod producer_expiry;
mod reused_sequences;
mod sequencer;
mod settled_watermark;
mod slot_resolver;
mod stored_transactions;
mod txn_markers;
mod wire;

#[cfg(test)]
mod golden_test;

pub use attempt::Attempt;
pub use attempt::PartitionAttempt;
pub use delete_records::{DeleteRecordsResult, delete_records};
pub use delete_records::{decode_delete_request, decode_delete_response};
pub use gap_detector::PREDECESSOR_WAIT_MAX;
pub use in_flight::{CommitResultReceiver, CommitResultSender, InFlightBarrier, InFlightGuard};
pub use lane::{CommitError, CommitLanes, IN_FLIGHT_MAX, Submission};
pub use producer_expiry::{ProducerLimits, expire_idle_producers, expire_producers};
pub use sequencer::{Sequencer, Sequencers};
pub use settled_watermark::{ObjectInFlight, SettledTracker};
pub use slot_resolver::decode_slots;
pub use slot_resolver::{SlotError, SlotResolver, handle_slots_request};
pub use stored_transactions::{handle_store_transaction, store_transaction};
pub use txn_markers::decode_txn_marker;
pub use txn_markers::{TxnMarker, TxnMarkerClient};
pub use wire::decode_commit_response;
pub use wire::encode_outcome;
pub use wire::{decode_outcome, split_shard, with_shard};
