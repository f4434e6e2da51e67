//! The rules of log cleaning (`cleanup.policy=compact`), as pure functions of record batches. They are those of Kafka's
//! `LogCleaner` (KIP-58, KIP-354, KIP-534).
//!
//! - **In**: the batches of a partition as bytes, from its log start offset on; its aborted transactions; the time.
//! - **Out**: the batches that remain. Unchanged batches are returned as the same bytes.
//! - **Promises**: offsets and their order never change. A record is only removed if a newer record with its key exists,
//!   if it is a tombstone after its delete horizon, if its transaction was aborted, or if it has no key. The last batch
//!   of each range stays, at least as a header, so that consumers can reach the end of the range.
//!   Tombstones after a batch that cannot be decoded stay. A range with a damaged batch is never rewritten.
//! - **Never**: I/O, async, clocks, random numbers.
//! - **Limits**: the memory of [`KeyOffsetMap`]; [`PassOptions::inflated_bytes_max`] for the records of a batch.
//!
//! ```text
//! log start             first dirty offset        mapped end              end of the log
//!     |-------- clean --------|------ dirty ----------|---- not cleaned ------|
//!                             '-- 1. KeyMapping ------'
//!     '----------------- 2. LogFilter ----------------'
//! ```
//! [`plan`] chooses the dirty part. [`KeyMapping`] reads its keys. [`LogFilter`] then filters all batches from the log
//! start offset on. If the keys do not fit the map, the pass cleans less, and the rest stays dirty. A pass may stop
//! after any range: each removed record has a newer one that still exists.

mod key_offset_map;
mod pass;
mod plan;
mod repair;
mod transactions;

#[cfg(test)]
mod kafka_test;
#[cfg(test)]
mod pass_test;
#[cfg(test)]
mod random_log_test;
#[cfg(test)]
mod untrusted_bytes_test;

pub use key_offset_map::{KeyOffsetMap, MAP_BYTES_DEFAULT, MapFull};
pub(super) use pass::GROWTH_BYTES_MAX;
pub use pass::{FilterStats, KeyMapping, LogFilter, MappingStatus, PassOptions, StoredRange};
pub use plan::{CleaningPlan, CleaningPolicy, HORIZON_DELAY_MS, LogRange, PartitionLog, plan};
pub(crate) use repair::AbortRepair;
pub use transactions::AbortedTransaction;
pub use transactions::{MarkerType, marker_type};

use milepost_wire::batch::BatchError;

/// Why a pass stops. Nothing that the pass has already returned is wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CleaningError {
    /// The bytes are not those that were stored. Read them again, or skip the partition.
    #[error("damaged batch")]
    Batch(#[from] BatchError),
    /// The transaction marker at this offset contradicts the list of aborted transactions. Cleaning could otherwise
    /// retain aborted records and remove committed ones.
    #[error("the marker at offset {0} contradicts the list of aborted transactions")]
    UnexpectedMarker(milepost_types::Offset),
}
