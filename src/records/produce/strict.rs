//! The results of strict topics wait for the log archive.

use std::collections::BTreeSet;

use milepost_cluster::metadata::Cluster;
use milepost_types::ShardId;
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef};
use tokio::time::{Instant, timeout_at};

use crate::ingest::StrictMemory;
use crate::produce::failure::{ProduceFailure, RecordErrors};
use crate::produce::response::{PartitionProduceResult, TopicProduceResult};

const NOT_ARCHIVED: &str = "The records were appended, but the log archive did not get them in time.";

/// Replaces the acknowledgements of strict topics by REQUEST_TIMED_OUT, unless their shards are archived in time.
///
/// Returns `None` if there is no memory for the results. An error response would need as much, because it waits behind
/// the earlier responses of its connection.
pub(super) async fn wait_for_archive(
    cluster: &Cluster,
    memory: &StrictMemory,
    mut topics: Vec<TopicProduceResult>,
    deadline: Instant,
) -> Option<Vec<TopicProduceResult>> {
    let shards: BTreeSet<_> = topics.iter_mut().flat_map(strict_acknowledgements).map(|(shard, _)| shard).collect();
    if shards.is_empty() {
        return Some(topics);
    }
    // The names are slices of the frame, which must not stay in memory.
    for result in &mut topics {
        if let TopicRef::Name(name) = &mut result.topic {
            *name = StrBytes::from_string(name.to_string());
        }
    }
    let charged = memory.try_charge(topics.iter().map(memory_bytes).sum()).zip(Some(topics));
    // Also without results, because each early retry could append the records again.
    let archived = timeout_at(deadline, cluster.wait_for_archive(&Vec::from_iter(shards))).await;
    let (_permit, mut topics) = charged?;
    if archived.is_err() {
        for (_, result) in topics.iter_mut().flat_map(strict_acknowledgements) {
            let record_errors = Some(Box::new(RecordErrors { message: NOT_ARCHIVED.into(), records: Vec::new() }));
            let failure = ProduceFailure { error: ErrorCode::RequestTimedOut, record_errors };
            *result = PartitionProduceResult::from_failure(result.index, failure);
        }
    }
    Some(topics)
}

fn memory_bytes(result: &TopicProduceResult) -> usize {
    let name = match &result.topic {
        TopicRef::Name(name) => name.len(),
        TopicRef::Id(_) => 0,
    };
    let errors = result.partitions.iter().filter_map(|partition| partition.record_errors.as_deref()).map(|errors| {
        let records: usize = errors.records.iter().map(|record| size_of_val(record) + record.1.capacity()).sum();
        size_of_val(errors) + errors.message.capacity() + records
    });
    let partitions = result.partitions.capacity() * size_of::<PartitionProduceResult>();
    size_of_val(result) + name + partitions + errors.sum::<usize>()
}

/// Includes duplicates, whose first attempt may not be archived. Clients take DUPLICATE_SEQUENCE_NUMBER for a success.
fn strict_acknowledgements(
    topic: &mut TopicProduceResult,
) -> impl Iterator<Item = (ShardId, &mut PartitionProduceResult)> {
    let strict = topic.strict.as_deref();
    let results = topic.partitions.iter_mut();
    let acknowledged =
        results.filter(|result| matches!(result.error, ErrorCode::None | ErrorCode::DuplicateSequenceNumber));
    acknowledged.filter_map(move |result| Some((strict?.placement[result.index as usize], result)))
}
