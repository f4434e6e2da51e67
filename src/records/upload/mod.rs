//! Writes sealed buffers as objects to the store, then commits their batches in order. Each stream has its own uploader.
//!
//! - **In**: [`SealedBuffer`]s, in order.
//! - **Out**: one durable object per buffer, its bytes in the cache, and a submission of its batches to each shard.
//! - **Promises**: batches are committed only after the store has acknowledged the object (a submission needs a
//!   [`Durable`](milepost_storage::Durable)). Uploads overlap, but objects are submitted in the order of their sequences.
//!   A sequence is never used for two contents. A PUT that takes longer than most is repeated as another attempt, so
//!   that a hanging PUT does not delay later objects.
//! - **Never**: deletes an object; references an object after a failed upload (it remains an orphan for garbage
//!   collection).
//! - **Limits**: [`UPLOADS_MAX`] concurrent uploads, [`OBJECTS_IN_FLIGHT_MAX`] objects between upload and commit
//!   result. The `PutWindow` limits their bytes.
//!
//! ```text
//! seal ─▶ assemble (shares or copies the bytes) ─▶ PUT ─▶ cache ─▶ commit (per shard) ─▶ commit result per batch
//! ```

mod acceptance;
mod assemble;
mod chunks;
mod failed_sequences;
mod failure_log;
mod uploader;

pub use acceptance::Acceptance;
pub use assemble::assemble;
pub use assemble::crc32c_of_batches;
pub use chunks::ChunkCall;
pub use chunks::ChunkWriter;
pub use failed_sequences::{Admission, FailedSequences};
pub use failure_log::UploadFailureLog;
pub use uploader::{SealedBuffer, UploadConfig, UploadCounters, UploadGuard, Uploader};

use milepost_shard::{BatchTransaction, OBJECTS_REMEMBERED_MAX, ProducerSequence};
use milepost_types::{MemoryPermit, Partition, ShardId, Slot};
use milepost_wire::batch::{BatchHeader, ValidBatch};

use crate::commit::CommitResultSender;

/// The most concurrent uploads. Only full objects use all of them, which a store with slow PUTs needs at high rates:
/// with PUTs of 1.5 s they carry 1.9 GB/s. Usually the memory for requests is the lower limit.
pub const UPLOADS_MAX: usize = 384;
/// While this many uploads are in progress, a buffer waits until it is full. So a slow store gets larger objects, not more
/// of them.
pub const PARTIAL_UPLOADS_MAX: usize = 16;

/// The most objects between the start of their upload and their last commit result.
pub const OBJECTS_IN_FLIGHT_MAX: usize = 448;

// A shard must still have the results of an object when its submission is repeated.
const _: () = assert!((OBJECTS_IN_FLIGHT_MAX as u64) < OBJECTS_REMEMBERED_MAX);

/// A validated batch that waits for its commit result.
pub struct PendingBatch {
    pub shard: ShardId,
    pub slot: Slot,
    pub partition: Partition,
    pub batch: ValidBatch,
    pub transaction: Option<BatchTransaction>,
    pub result_sender: CommitResultSender,
    /// The request's share of the memory budget. Held until the bytes are in the store, even if the client has
    /// disconnected.
    pub memory: MemoryPermit,
    /// `None` if the object must copy the batch. Otherwise the object shares its frame, and the cache counts this many bytes
    /// in addition. The first large batch of a frame has the count for the whole frame.
    pub spare_bytes: Option<usize>,
}

impl PendingBatch {
    /// Producer id, epoch and base sequence of the batch, and its transaction. `None` without an idempotent producer.
    pub fn sequence(&self) -> Option<ProducerSequence> {
        Some(ProducerSequence { transaction: self.transaction, ..producer_sequence(&self.batch)? })
    }
}

/// Producer id, epoch and base sequence of the batch. `None` without an idempotent producer.
pub fn producer_sequence(batch: &ValidBatch) -> Option<ProducerSequence> {
    let BatchHeader { producer, base_sequence, .. } = *batch.header();
    (producer.id >= 0).then_some(ProducerSequence { producer, base_sequence, transaction: None })
}
