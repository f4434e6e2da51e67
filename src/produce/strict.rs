//! The results of strict topics wait for the log archive.

use std::collections::BTreeSet;

use tokio::time::{Instant, timeout_at};

use crate::metadata::Cluster;
use crate::produce::failure::{ProduceFailure, RecordErrors};
use crate::produce::response::{PartitionProduceResult, TopicProduceResult};
use crate::protocol::{ErrorCode, StrBytes, TopicRef};
use crate::types::ShardId;

const NOT_ARCHIVED: &str = "The records were appended, but the log archive did not get them in time.";

/// Replaces the acknowledgements of strict topics by REQUEST_TIMED_OUT, unless their shards are archived in time.
pub(super) async fn wait_for_archive(cluster: &Cluster, topics: &mut [TopicProduceResult], deadline: Instant) {
    // The names are slices of the frame, which must not stay in memory.
    for result in topics.iter_mut() {
        if let TopicRef::Name(name) = &mut result.topic {
            *name = StrBytes::from_string(name.to_string());
        }
    }
    let (shards, results): (BTreeSet<_>, Vec<_>) = topics.iter_mut().flat_map(strict_acknowledgements).unzip();
    if results.is_empty() || timeout_at(deadline, cluster.wait_for_archive(&Vec::from_iter(shards))).await.is_ok() {
        return;
    }
    for result in results {
        let record_errors = Some(Box::new(RecordErrors { message: NOT_ARCHIVED.into(), records: Vec::new() }));
        let failure = ProduceFailure { error: ErrorCode::RequestTimedOut, record_errors };
        *result = PartitionProduceResult::from_failure(result.index, failure);
    }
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
