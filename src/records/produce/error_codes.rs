//! Kafka's error code for each failure of a batch. A retriable failure has a code that the Java client, librdkafka and
//! franz-go all retry.

use milepost_shard::Rejection;
use milepost_wire::batch::BatchError;
use milepost_wire::protocol::ErrorCode;

use crate::commit::{CommitError, SlotError};

/// The first Produce version whose clients support TRANSACTION_ABORTABLE (KIP-890).
const ABORTABLE_SINCE: i16 = 11;

pub(crate) fn batch_error_code(e: &BatchError) -> ErrorCode {
    match e {
        BatchError::InvalidMagic(0 | 1)
        | BatchError::InvalidRecord(_)
        | BatchError::MissingKeys(_)
        | BatchError::Truncated => ErrorCode::InvalidRecord,
        // No such record format exists, so the bytes are damaged.
        BatchError::InvalidMagic(_) | BatchError::Corrupt(_) => ErrorCode::CorruptMessage,
        BatchError::InvalidTimestamp(_) | BatchError::TimestampsOutOfRange(_) => ErrorCode::InvalidTimestamp,
        BatchError::TooLarge { .. } | BatchError::InflatesTooLarge { .. } => ErrorCode::MessageTooLarge,
        BatchError::UnsupportedCodec(_) => ErrorCode::UnsupportedCompressionType,
    }
}

pub(crate) fn slot_error_code(e: SlotError) -> ErrorCode {
    match e {
        SlotError::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        // No leader can be reached. The client refreshes its metadata and retries.
        SlotError::Unavailable => ErrorCode::NotLeaderOrFollower,
    }
}

/// `unverified`: the transaction coordinator did not verify the batch's transaction.
pub fn rejection_error_code(rejection: Rejection, unverified: bool) -> ErrorCode {
    match rejection {
        // Retriable: for the next attempt, the coordinator verifies the transaction.
        Rejection::InvalidTxnState if unverified => ErrorCode::NotEnoughReplicas,
        Rejection::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        Rejection::StaleProducerEpoch => ErrorCode::InvalidProducerEpoch,
        Rejection::OutOfOrderSequence => ErrorCode::OutOfOrderSequenceNumber,
        Rejection::DuplicateSequence => ErrorCode::DuplicateSequenceNumber,
        // Not OUT_OF_ORDER_SEQUENCE_NUMBER: that is fatal in librdkafka, and the missing batch may still arrive.
        Rejection::SequenceGap | Rejection::TooManyProducers => ErrorCode::NotEnoughReplicas,
        Rejection::ResultForgotten => ErrorCode::RequestTimedOut,
        Rejection::InvalidTxnState => ErrorCode::InvalidTxnState,
        Rejection::StaleCoordinatorEpoch => ErrorCode::TransactionCoordinatorFenced,
    }
}

/// Translates an error of the transaction coordinator for producers, like Kafka's brokers (`AddPartitionsToTxnManager`,
/// `ReplicaManager`).
pub(crate) fn verification_error_code(e: ErrorCode, version: i16) -> ErrorCode {
    match e {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_SINCE => ErrorCode::InvalidTxnState,
        // All clients retry this code, but franz-go only after its next refresh of metadata, in up to 5 s. So the
        // verifier has already waited for an election, and the coordinator for the previous transaction.
        ErrorCode::ConcurrentTransactions
        | ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        other => other,
    }
}

pub(crate) fn commit_error_code(e: CommitError) -> ErrorCode {
    match e {
        CommitError::OutcomeUnknown => ErrorCode::RequestTimedOut,
        // The batch was not appended. A newer start of this broker has replaced this one, so the client has to
        // reconnect.
        CommitError::Fenced => ErrorCode::NotLeaderOrFollower,
        CommitError::NotStored => ErrorCode::NotEnoughReplicas,
        // Like Kafka with a full log directory. Java, librdkafka since 1.6, franz-go and Sarama retry it.
        CommitError::StoreFull => ErrorCode::KafkaStorageError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_receive_only_errors_that_their_version_supports() {
        let codes = |e| [7, 11, 12].map(|version| verification_error_code(e, version));
        assert_eq!(codes(ErrorCode::ProducerFenced), [ErrorCode::InvalidProducerEpoch; 3]);
        assert_eq!(codes(ErrorCode::NotCoordinator), [ErrorCode::NotEnoughReplicas; 3]);
        assert_eq!(codes(ErrorCode::InvalidTxnState), [ErrorCode::InvalidTxnState; 3]);
        let abortable = ErrorCode::TransactionAbortable;
        assert_eq!(codes(abortable), [ErrorCode::InvalidTxnState, abortable, abortable]);
    }

    #[test]
    fn an_invalid_transaction_is_final_only_after_verification() {
        assert_eq!(rejection_error_code(Rejection::InvalidTxnState, true), ErrorCode::NotEnoughReplicas);
        assert_eq!(rejection_error_code(Rejection::InvalidTxnState, false), ErrorCode::InvalidTxnState);
        assert_eq!(rejection_error_code(Rejection::StaleProducerEpoch, true), ErrorCode::InvalidProducerEpoch);
    }
}
