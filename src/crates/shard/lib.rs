//! The replicated state of a shard: the entries of its Raft log and a pure state machine that applies them.
//!
//! - **In**: log entries ([`ShardEntry`]). Those with batch pointers ([`ObjectAppend`]) are encoded by the broker that
//!   received the records; the leader adds the append time.
//! - **Out**: [`ApplyEffect`]: a result for each batch, and the partitions that have new records to read.
//! - **Promises**: replicas that applied the same log have the same state. Offsets, duplicates, order and fences are
//!   decided when an entry is applied, from applied state alone. So the loss of a leader cannot change a result.
//!   Rejections are results, not errors.
//! - **Never**: async, clocks, wire formats of Kafka, the object store, record bytes.
//! - **Limits**: the state has the last five appended batches and at most five held batches of each producer in a
//!   partition, 16 leader epochs of each partition, and the results of each broker's last 512 objects.
//!
//! The state also contains groups with their committed offsets ([`group`]), transactional ids ([`transaction`]) and the
//! delivery state of share groups ([`share`]).

mod by_topic;
mod cleaning;
mod commit_result;
pub mod entry;
mod entry_kind;
mod erasure;
pub mod group;
pub mod invariants;
mod log_start;
pub mod memory;
mod mirror_entry;
mod object_append;
mod object_chain;
mod object_compaction;
mod partition;
mod partition_slots;
mod pointer;
mod pointer_log;
mod pointer_page;
mod producer;
pub mod share;
mod snapshot;
mod state;
pub mod transaction;
mod transaction_index;
mod txn_markers;

#[cfg(test)]
mod coordinator_entries_test;
#[cfg(test)]
mod entry_test;
#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod limits_test;
#[cfg(test)]
mod mirror_test;
#[cfg(test)]
mod object_compaction_test;
#[cfg(test)]
mod restore_test;
#[cfg(test)]
mod state_test;
#[cfg(test)]
mod streams_test;
#[cfg(test)]
mod transactions_test;

pub use cleaning::{CleaningProgress, CompleteCleaning};
pub use commit_result::{CommitResult, EntryOutcome, Rejection, ReleasedBatch};
pub use entry::{BrokerFence, CreatePartitions, ReleaseHeldBatches, ShardEntry, ShardEntryError};
pub use erasure::{AdvanceErasure, ErasurePosition, ErasureProgress};
pub use milepost_types::Slot;
pub use mirror_entry::{
    COPIED_OFFSET_MAX, CopiedBatch, CopiedPart, CopiedRole, CopyOffsets, MirrorEntry, SetWriter, Writer,
};
pub use object_append::{BatchMetadata, BatchTransaction, ObjectAppend, PartitionBatches, ProducerSequence};
pub use object_chain::OBJECTS_REMEMBERED_MAX;
pub use object_compaction::{Extent, ReplacePointers};
pub use partition::PartitionState;
pub use pointer::{BatchPointer, CONTROL_BATCH_BYTES, TxnEndMarker};
pub use pointer_log::PointerLog;
pub use pointer_page::{put_pointers, read_pointers};
pub use producer::{OpenTransaction, PRODUCER_BYTES, ProducerMemory, ProducerState};
pub use snapshot::SnapshotError;
pub use state::restore::{OffsetGap, RestoredPartition, ShardRestore, TailBatch};
pub use state::{ApplyEffect, ShardState};
pub use transaction_index::AbortedTxn;
pub use txn_markers::{ANY_TRANSACTION, TxnMarkerTarget, WriteTxnMarkers};
