use milepost_cluster::metadata::{StateFull, StateKind};
use milepost_shard::Rejection;
use milepost_types::Timestamp;
use milepost_wire::batch::{BatchError, BatchRules};
use milepost_wire::protocol::ErrorCode;

use crate::commit::CommitError;
use crate::produce::error_codes;

/// The error of a partition, from validation or commit.
#[derive(Debug)]
pub(super) struct ProduceFailure {
    pub error: ErrorCode,
    /// Error message and rejected records (KIP-467).
    pub record_errors: Option<Box<RecordErrors>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RecordErrors {
    pub message: String,
    /// (index in the batch, message) of the rejected records.
    pub records: Vec<(i32, String)>,
}

impl From<ErrorCode> for ProduceFailure {
    fn from(error: ErrorCode) -> ProduceFailure {
        ProduceFailure { error, record_errors: None }
    }
}

impl From<CommitError> for ProduceFailure {
    fn from(e: CommitError) -> ProduceFailure {
        let message = matches!(e, CommitError::StoreFull).then(|| e.to_string());
        let record_errors = message.map(|message| Box::new(RecordErrors { message, records: Vec::new() }));
        ProduceFailure { error: error_codes::commit_error_code(e), record_errors }
    }
}

impl ProduceFailure {
    /// See [`error_codes::rejection_error_code`].
    pub fn rejected(rejection: Rejection, unverified: bool) -> ProduceFailure {
        let message = (rejection == Rejection::TooManyProducers).then(|| StateFull(StateKind::Producers).to_string());
        let record_errors = message.map(|message| Box::new(RecordErrors { message, records: Vec::new() }));
        ProduceFailure { error: error_codes::rejection_error_code(rejection, unverified), record_errors }
    }

    pub fn read_only(error: ErrorCode) -> ProduceFailure {
        let message = "The topic is read-only until it is promoted. See `milepost mirror describe`.".to_owned();
        ProduceFailure { error, record_errors: Some(Box::new(RecordErrors { message, records: Vec::new() })) }
    }

    /// The error messages are Kafka's (`LogValidator`).
    pub fn from_batch_error(e: &BatchError, rules: &BatchRules, topic: &str, index: i32) -> ProduceFailure {
        let record_errors = match e {
            BatchError::MissingKeys(records) => Some(missing_keys(records, topic, index)),
            BatchError::TimestampsOutOfRange(records) => Some(timestamps_out_of_range(records, rules)),
            _ => None,
        };
        ProduceFailure { error: error_codes::batch_error_code(e), record_errors: record_errors.map(Box::new) }
    }
}

fn missing_keys(records: &[i32], topic: &str, index: i32) -> RecordErrors {
    let error = format!("Compacted topic cannot accept message without key in topic partition {topic}-{index}.");
    let count = records.len();
    let first = records.iter().take(3).map(|record| format!("RecordError(batchIndex={record}, message='{error}')"));
    let first: Vec<String> = first.collect();
    let message = format!(
        "One or more records have been rejected due to {count} record errors in total, and only showing the first three \
         errors at most: [{}]",
        first.join(", ")
    );
    RecordErrors { message, records: records.iter().map(|record| (*record, error.clone())).collect() }
}

fn timestamps_out_of_range(records: &[(i32, Timestamp)], rules: &BatchRules) -> RecordErrors {
    let min = rules.timestamp_min.max(0);
    let max = rules.timestamp_max;
    let error = |(record, timestamp): &(i32, Timestamp)| {
        let error = format!(
            "Timestamp {timestamp} of message with offset {record} is out of range. The timestamp should be within \
             [{min}, {max}]"
        );
        (*record, error)
    };
    let message = "One or more records have been rejected due to invalid timestamp".to_owned();
    RecordErrors { message, records: records.iter().map(error).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_lists_the_rejected_records() {
        let rules = BatchRules { timestamp_min: 10, timestamp_max: 20, ..BatchRules::default() };
        let failure = |e| ProduceFailure::from_batch_error(&e, &rules, "t", 1);
        let keyless = failure(BatchError::MissingKeys(vec![0, 2, 3, 4]));
        let errors = keyless.record_errors.unwrap();
        assert_eq!(keyless.error, ErrorCode::InvalidRecord);
        assert_eq!(errors.records.len(), 4);
        assert_eq!(errors.records[1].0, 2);
        assert!(errors.message.contains("due to 4 record errors"));
        assert_eq!(errors.message.matches("batchIndex").count(), 3);
        let late = failure(BatchError::TimestampsOutOfRange(vec![(1, 30)]));
        assert_eq!(late.error, ErrorCode::InvalidTimestamp);
        assert!(late.record_errors.unwrap().records[0].1.ends_with("within [10, 20]"));
        assert!(failure(BatchError::Truncated).record_errors.is_none());
    }
}
