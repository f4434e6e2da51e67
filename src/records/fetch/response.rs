//! The parts of a Fetch response other than its records.

use milepost_cluster::replica::{AbortedProducer, FetchedPointers};
use milepost_wire::protocol::ErrorCode;
use milepost_wire::protocol::fetch::{AbortedTransaction, FetchPartition, FetchResponse, FetchTopic};

use crate::fetch::partition_set::RequestedPartition;
use crate::fetch::request::FetchParams;

/// A partition of the response with watermarks and aborted transactions, but no records.
pub(super) fn without_records(
    params: &FetchParams,
    requested: &RequestedPartition,
    fetched: &FetchedPointers,
) -> FetchPartition {
    FetchPartition {
        high_watermark: fetched.high_watermark,
        last_stable_offset: fetched.last_stable_offset,
        log_start_offset: fetched.log_start_offset,
        aborted_transactions: params.read_committed.then(|| aborted_transactions(&fetched.aborted)),
        ..FetchPartition::failed(requested.index, ErrorCode::None)
    }
}

pub(super) fn aborted_transactions(producers: &[AbortedProducer]) -> Vec<AbortedTransaction> {
    let transaction = |producer: &AbortedProducer| AbortedTransaction {
        producer_id: producer.producer_id,
        first_offset: producer.first_offset,
    };
    producers.iter().map(transaction).collect()
}

pub(super) fn by_topic(params: &FetchParams, partitions: Vec<(usize, FetchPartition)>) -> Vec<FetchTopic> {
    let requested = &params.fetch.partitions;
    let mut indexes = vec![None; requested.topics.len()];
    let mut topics: Vec<FetchTopic> = Vec::new();
    for (position, partition) in partitions {
        let topic = params.partitions()[position].topic;
        let index = *indexes[topic].get_or_insert_with(|| {
            topics.push(FetchTopic { topic: requested.topics[topic].clone(), partitions: Vec::new() });
            topics.len() - 1
        });
        topics[index].partitions.push(partition);
    }
    topics
}

pub(super) fn empty_response() -> FetchResponse {
    let topics = Vec::new();
    FetchResponse { throttle_time_ms: 0, error: ErrorCode::None, session_id: 0, topics, node_endpoints: Vec::new() }
}

pub(super) fn error_response(error: ErrorCode) -> FetchResponse {
    FetchResponse { error, ..empty_response() }
}
