//! The replicated state of transactional ids: the producer of each id and the state of its latest transaction.
//!
//! - **In**: [`TransactionEntry`], written by the coordinator (the leader of the shard) and fenced by its term.
//! - **Out**: [`TransactionalIds`], the same on every replica. A new coordinator starts from it and completes prepared
//!   transactions.
//! - **Promises**: an entry of another term, or for an older revision of its id, has no effect. The transactions of an
//!   id are numbered without gaps ([`TransactionMetadata::txn_no`]).
//! - **Never**: waiting requests and markers in flight. These are in the memory of the coordinator
//!   (`coordinator/transaction`).
//!
//! An id is stored in the slot of its partition of `__transaction_state`, which has no records. Times are on the
//! shard's clock ([`StoredGroups::clock_ms`](super::group::StoredGroups::clock_ms)).
//!
//! ```text
//!          Init               AddPartitions               Prepare                  Complete
//! (none) ───────▶ Empty ───────────────────▶ Ongoing ──────────────────▶ Prepare* ───────────▶ Complete* ──▶ (Remove)
//!                   ▲                           ▲                                                 │  │
//!                   │                           └──────────────── AddPartitions ──────────────────┘  │
//!                   └──────────────────────────────────────── Init ──────────────────────────────────┘
//! ```

mod entry;
mod state;

#[cfg(test)]
mod transaction_test;

pub use entry::{TransactionChange, TransactionEntry};
pub use entry::{put_partitions, read_partitions};
pub use state::{
    SearchResult, TransactionMetadata, TransactionState, TransactionalIds, input_partition, input_shard,
    transactional_id_bytes,
};
