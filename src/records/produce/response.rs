use std::sync::Arc;

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use milepost_cluster::metadata::Topic;
use milepost_types::{Offset, Timestamp};
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{self, ErrorCode, ProtocolError, StrBytes, TopicRef};

use crate::produce::failure::{ProduceFailure, RecordErrors};

pub(super) struct TopicProduceResult {
    pub topic: TopicRef,
    /// Set if the results wait for the log archive, as those of a strict topic do.
    pub strict: Option<Arc<Topic>>,
    pub partitions: Vec<PartitionProduceResult>,
}

pub(super) struct PartitionProduceResult {
    pub index: i32,
    pub error: ErrorCode,
    pub record_errors: Option<Box<RecordErrors>>,
    pub base_offset: Offset,
    /// Set for topics with `message.timestamp.type=LogAppendTime`.
    pub append_time: Option<Timestamp>,
}

impl PartitionProduceResult {
    pub fn failed(index: i32, error: ErrorCode) -> Self {
        PartitionProduceResult { index, error, record_errors: None, base_offset: Offset(-1), append_time: None }
    }

    pub fn from_failure(index: i32, failure: ProduceFailure) -> Self {
        PartitionProduceResult { record_errors: failure.record_errors, ..Self::failed(index, failure.error) }
    }
}

pub(super) fn first_error(topics: &[TopicProduceResult]) -> Option<ErrorCode> {
    let mut errors = topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error);
    errors.find(|error| *error != ErrorCode::None)
}

pub(super) fn encode(version: i16, topics: Vec<TopicProduceResult>) -> Result<BufList, ProtocolError> {
    let responses = topics.into_iter().map(|TopicProduceResult { topic, partitions, .. }| {
        let response = TopicProduceResponse::default().with_partition_responses(
            partitions.into_iter().map(|result| partition_response(version, result)).collect(),
        );
        match topic {
            TopicRef::Name(name) => response.with_name(TopicName(name)),
            TopicRef::Id(id) => response.with_topic_id(id.into()),
        }
    });
    protocol::encode(version, &ProduceResponse::default().with_responses(responses.collect()))
}

fn partition_response(version: i16, result: PartitionProduceResult) -> PartitionProduceResponse {
    // Version 8 added the error message and the record errors (KIP-467).
    let RecordErrors { message, records } = *result.record_errors.filter(|_| version >= 8).unwrap_or_default();
    let records = records.into_iter().map(|(index, error)| {
        let error = Some(StrBytes::from_string(error));
        BatchIndexAndErrorMessage::default().with_batch_index(index).with_batch_index_error_message(error)
    });
    // The log start offset is unknown, because this broker may have no replica of the partition. Clients use it only to
    // interpret UNKNOWN_PRODUCER_ID, which Java ignores without one.
    let log_start_offset = if result.error == ErrorCode::UnknownProducerId { 0 } else { -1 };
    PartitionProduceResponse::default()
        .with_index(result.index)
        .with_error_code(result.error.code())
        .with_base_offset(result.base_offset.0)
        .with_log_append_time_ms(result.append_time.unwrap_or(-1))
        .with_log_start_offset(log_start_offset)
        .with_record_errors(records.collect())
        .with_error_message((!message.is_empty()).then(|| StrBytes::from_string(message)))
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[test]
    fn every_version_can_encode_success_and_failure() {
        for version in 3..=13 {
            let topic = match version {
                13 => TopicRef::Id(TopicId::from_bytes([7; 16])),
                _ => TopicRef::Name(StrBytes::from_static_str("t")),
            };
            let appended = PartitionProduceResult {
                index: 0,
                error: ErrorCode::None,
                record_errors: None,
                base_offset: Offset(7),
                append_time: Some(9),
            };
            let record_errors = RecordErrors { message: "m".into(), records: vec![(3, "r".into())] };
            let failure =
                ProduceFailure { error: ErrorCode::NotEnoughReplicas, record_errors: Some(Box::new(record_errors)) };
            let partitions = vec![appended, PartitionProduceResult::from_failure(1, failure)];
            let encoded = encode(version, vec![TopicProduceResult { topic, strict: None, partitions }]).unwrap();
            let response: ProduceResponse = protocol::decode(version, encoded.to_vec().into()).unwrap();
            let partitions = &response.responses[0].partition_responses;
            assert_eq!((partitions[0].base_offset, partitions[0].log_append_time_ms), (7, 9), "version {version}");
            assert_eq!(partitions[1].error_code, ErrorCode::NotEnoughReplicas.code());
        }
    }
}
