use serde::{Deserialize, Serialize};

use crate::producer::HeldBatch;
use milepost_types::{ObjectId, Offset, Timestamp};

/// The result of committing one batch. It is final, and the same on every replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitResult {
    #[serde(rename = "a")]
    Appended {
        base_offset: Offset,
        /// The timestamp of all records of the batch, if the topic uses `LogAppendTime`.
        append_time: Option<Timestamp>,
    },
    /// The batch was appended earlier, at `base_offset`. This is a success for the producer.
    #[serde(rename = "d")]
    Duplicate {
        base_offset: Offset,
        /// As in `Appended`.
        #[serde(default)]
        append_time: Option<Timestamp>,
    },
    /// The batch waits for an earlier sequence of its producer. Its result follows later.
    #[serde(rename = "h")]
    Held,
    #[serde(rename = "r")]
    Rejected(Rejection),
}

/// Why an entry, or a part of it, had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Rejection {
    /// The partition is not in this shard: it was never created here, or it is deleted.
    #[serde(rename = "p")]
    UnknownPartition,
    #[serde(rename = "e")]
    StaleProducerEpoch,
    /// An earlier sequence was never appended, and no broker has it in flight.
    #[serde(rename = "o")]
    OutOfOrderSequence,
    #[serde(rename = "d")]
    DuplicateSequence,
    /// An earlier sequence did not arrive in time. A retry may succeed.
    #[serde(rename = "g")]
    SequenceGap,
    /// The result of the batch is no longer stored. The producer has to send the batch again.
    #[serde(rename = "f")]
    ResultForgotten,
    /// The transaction has ended, or another transaction of the producer is open.
    #[serde(rename = "t")]
    InvalidTxnState,
    /// A marker of an older coordinator epoch, or an update for an older state epoch of a share partition.
    #[serde(rename = "c")]
    StaleCoordinatorEpoch,
    /// The partition has no state of the producer, and the leader's broker has no memory for more producers. A retry
    /// succeeds when idle producers have been removed.
    #[serde(rename = "m")]
    TooManyProducers,
}

/// The result of applying one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryOutcome {
    /// Of an append: one result for each batch, in the order of the object.
    Applied(Vec<CommitResult>),
    /// Of an append: the object does not follow `last_sequence`, the latest object of this broker epoch in the shard.
    ObjectOutOfOrder { last_sequence: u64 },
    /// Of an append: the broker epoch or the sequence is fenced. Of a coordinator's entry: it has another term, or it
    /// does not follow the current revision. A retry cannot succeed.
    Fenced,
    /// One result for each partition of [`WriteTxnMarkers`](crate::WriteTxnMarkers), or for each update of share
    /// partitions.
    PartitionResults(Vec<Result<(), Rejection>>),
    /// Of [`ReplacePointers`](crate::ReplacePointers): for each extent, whether it has replaced the pointers. Otherwise
    /// they have changed since the job began.
    PointersReplaced(Vec<bool>),
    /// Of a transactional offset commit.
    Rejected(Rejection),
}

/// The result of a batch that was held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleasedBatch {
    pub object: ObjectId,
    pub batch_index: u32,
    pub result: CommitResult,
}

impl ReleasedBatch {
    pub(super) fn of(held: &HeldBatch, result: CommitResult) -> Self {
        ReleasedBatch { object: held.object_id(), batch_index: held.batch_index, result }
    }
}
