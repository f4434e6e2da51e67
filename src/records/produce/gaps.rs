//! Ends the gap that a Java producer leaves in its sequences.
//!
//! Java starts a new epoch if a batch reaches `delivery.timeout.ms` during a retry, but not during its first attempt
//! (`Sender.failExpiredBatches`). It then repeats the next batch after each OUT_OF_ORDER_SEQUENCE_NUMBER, until that expires
//! too. Any long wait in the broker can cause this, so the gap is ended instead of each wait:
//!
//! - After a gap, the first attempts of later batches are refused at once ([`FailedSequences`]). If they expire, they do so
//!   during a retry.
//! - If a repeated batch follows a final gap, Java gets UNKNOWN_PRODUCER_ID, for which it starts a new epoch
//!   (`TransactionManager.canRetry`). It repeats only its oldest batch, so no earlier one is sent again with new sequences.
//!
//! Other clients get the error of Kafka. For librdkafka, UNKNOWN_PRODUCER_ID can be fatal.

use milepost_shard::{ProducerSequence, Rejection};
use milepost_types::Partition;
use milepost_wire::protocol::ErrorCode;

use crate::upload::FailedSequences;

/// Produce version 9 came with Java 2.8. Only since 2.5 does it start a new epoch by itself (KIP-360).
const NEW_EPOCH_SINCE: i16 = 9;

/// Whether a producer starts a new epoch after UNKNOWN_PRODUCER_ID.
pub(super) fn starts_new_epoch(is_java: bool, version: i16, is_transactional: bool) -> bool {
    is_java && version >= NEW_EPOCH_SINCE && !is_transactional
}

/// The first batch of a partition in a request, if it has a sequence.
#[derive(Clone, Copy)]
pub(super) struct SequencedBatch {
    pub partition: Partition,
    pub sequence: ProducerSequence,
    /// It is the oldest batch of a producer that [starts a new epoch](starts_new_epoch).
    pub can_end_gap: bool,
}

impl SequencedBatch {
    /// Records a gap before the batch. Returns the error that ends it, if there is one.
    pub fn end_gap(self, rejection: Rejection, failed_sequences: &FailedSequences) -> Option<ErrorCode> {
        if matches!(rejection, Rejection::SequenceGap | Rejection::OutOfOrderSequence) {
            failed_sequences.add(self.partition, self.sequence);
        }
        (self.can_end_gap && rejection == Rejection::OutOfOrderSequence).then_some(ErrorCode::UnknownProducerId)
    }
}
