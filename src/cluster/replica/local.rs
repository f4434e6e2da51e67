//! Queries to a replica or subscription on this broker.

use std::sync::Arc;
use std::time::Duration;

use milepost_raft::RaftNode;
use milepost_shard::Slot;
use milepost_types::Partition;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::replica::local_shards::ReadableShard;
use crate::replica::query::{self, PartitionQuery, QueryError, QueryResponse, QueryResponses};
use crate::replica::read_index::apply_read_index;
use crate::replica::wire::{ITEMS_MAX, POINTERS_MAX};
use crate::replica::{ChangeWaiter, ReaderLocation, ShardReplica};

const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time for the check of an offset past the end of this replica. Readers that do not wait for data need it too,
/// otherwise they would never receive an error for a wrong offset.
const OFFSET_CHECK_TIME: Duration = Duration::from_millis(250);

/// A reader must not delay apply for long.
pub(super) const QUERIES_PER_LOCK: usize = 100;

/// Runs linearizable queries: they see everything committed before the call.
pub(super) async fn query(
    node: &RaftNode,
    shard: &impl ReadableShard,
    queries: &[PartitionQuery],
    reader: ReaderLocation,
) -> Result<QueryResponses, QueryError> {
    apply_read_index(node, shard, READ_INDEX_TIMEOUT).await.map_err(|_| QueryError::Unavailable)?;
    Ok(reject_ahead(read(shard, queries, reader)))
}

/// Reads applied state. Returns when there are `bytes_min` bytes, an error, or at the deadline. If an offset is past
/// the end of this replica, it may return up to [`OFFSET_CHECK_TIME`] later.
pub(super) async fn wait_for_data(
    node: &RaftNode,
    shard: &impl ReadableShard,
    queries: &[PartitionQuery],
    bytes_min: usize,
    deadline: Instant,
    reader: ReaderLocation,
) -> QueryResponses {
    let first_index = shard.replica().applied_index();
    let mut responses = read(shard, queries, reader);
    if responses.iter().any(is_ahead) {
        // The offset is past the end of this replica, but other replicas may have more. Only an offset past everything
        // committed is out of range. Without a leader this cannot be checked, and the reader receives no records.
        let check_deadline = deadline.max(Instant::now() + OFFSET_CHECK_TIME);
        if let Ok(Ok(checked)) = timeout_at(check_deadline, query(node, shard, queries, reader)).await {
            responses = checked;
        }
    }
    let waiter: ChangeWaiter = Arc::new(Notify::new());
    // A response that is full leaves out the last queries.
    let is_complete =
        |responses: &QueryResponses| responses.len() < queries.len() || query::is_complete(responses, bytes_min);
    while !is_complete(&responses) && Instant::now() < deadline {
        let partitions: Vec<Partition> = queries.iter().map(|query| query.partition).collect();
        wake_on_change(shard.replica(), &partitions, &waiter, reader);
        if shard.replica().applied_index() != first_index {
            responses = read(shard, queries, reader);
        }
        if !is_complete(&responses) {
            if timeout_at(deadline, waiter.notified()).await.is_err() {
                // Nothing has changed.
                break;
            }
            responses = read(shard, queries, reader);
        }
    }
    responses
}

/// Wakes `waiter` when one of the partitions changes. Returns false if this replica does not have all of them.
pub(super) fn wake_on_change(
    replica: &ShardReplica,
    partitions: &[Partition],
    waiter: &ChangeWaiter,
    reader: ReaderLocation,
) -> bool {
    let mut found = 0;
    for partitions in partitions.chunks(QUERIES_PER_LOCK) {
        let slots: Vec<Slot> = replica.read(|state| partitions.iter().filter_map(|p| state.slot_of(p)).collect());
        replica.wake_on_change(&slots, waiter, reader);
        found += slots.len();
    }
    found == partitions.len()
}

/// Reads applied state without waiting. Takes the lock once per query, so that it never delays apply for long. All
/// responses together have at most the pointers that fit one frame between brokers. Partitions beyond this limit only
/// report that they have more data. For a reader on another broker, the responses end after [`ITEMS_MAX`] items.
fn read(shard: &impl ReadableShard, queries: &[PartitionQuery], reader: ReaderLocation) -> QueryResponses {
    let term = shard.term();
    let mut pointers_left = POINTERS_MAX;
    let evaluate = |query: &PartitionQuery| {
        shard.replica().read(|state| {
            // The topic is live, but this replica has not applied the partition's creation yet.
            let partition = state.partition(&query.partition).ok_or(QueryError::Unavailable)?;
            query::evaluate(partition, term, query)
        })
    };
    let limit = |mut response: Result<QueryResponse, QueryError>| {
        if let Ok(QueryResponse::Fetched(fetched)) = &mut response {
            fetched.truncate(pointers_left);
            pointers_left -= fetched.pointers.len();
        }
        response
    };
    let items_max = if reader == ReaderLocation::Remote { ITEMS_MAX } else { usize::MAX };
    take_items(queries.iter().map(evaluate).map(limit), items_max)
}

/// The first responses, until they have `items_max` items.
fn take_items(responses: impl Iterator<Item = Result<QueryResponse, QueryError>>, items_max: usize) -> QueryResponses {
    let mut taken = QueryResponses::new();
    let mut items = 0;
    for response in responses {
        items += query::item_count(&response);
        taken.push(response);
        if items >= items_max {
            break;
        }
    }
    taken
}

fn is_ahead(response: &Result<QueryResponse, QueryError>) -> bool {
    matches!(response, Ok(QueryResponse::Fetched(fetched)) if fetched.is_ahead)
}

/// After a read index, an offset past the end of this replica is past everything committed.
fn reject_ahead(responses: QueryResponses) -> QueryResponses {
    let reject = |response| if is_ahead(&response) { Err(QueryError::OffsetOutOfRange) } else { response };
    responses.into_iter().map(reject).collect()
}

#[cfg(test)]
mod tests {
    use milepost_raft::{LogPosition, StateMachine};
    use milepost_shard::{CreatePartitions, PartitionState, ShardEntry};
    use milepost_types::{LeaderEpoch, Offset, Producer};

    use super::*;
    use crate::metadata::sample;
    use crate::replica::{ActiveProducer, LocalShard, QueryKind};

    #[test]
    fn a_response_ends_when_it_has_enough_items() {
        let producers = |count| {
            let producer = ActiveProducer {
                producer: Producer { id: 1, epoch: 0 },
                last_sequence: 0,
                last_timestamp: 0,
                coordinator_epoch: LeaderEpoch(-1),
                txn_start_offset: None,
            };
            Ok(QueryResponse::Producers(vec![producer; count]))
        };
        let taken = |items_max| take_items([0, 3, 0, 9, 1].map(producers).into_iter(), items_max).len();
        assert_eq!([0, 1, 2, 5, 6, 7, 16, usize::MAX].map(taken), [1, 1, 2, 2, 3, 4, 4, 5]);
    }

    #[test]
    fn the_current_epoch_is_not_older_than_the_records() {
        let replica = ShardReplica::default();
        let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
        let partition = Partition { topic: create.topic, index: 0 };
        replica.apply(LogPosition { index: 1, term: 1 }, ShardEntry::CreatePartitions(create).encode()).unwrap();
        let mut state = replica.read(|state| PartitionState::clone(state.partition(&partition).unwrap()));
        let (epoch, offset) = (state.leader_epoch(2), Offset(5));
        (state.leader_epochs, state.high_watermark) = (vec![(epoch, Offset(0))], offset);
        for kind in [QueryKind::LatestOffset, QueryKind::EpochEnd(epoch)] {
            let query = PartitionQuery { partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind };
            assert_eq!(query::evaluate(&state, 1, &query), Ok(QueryResponse::Offset { epoch, offset }));
        }
    }

    #[tokio::test]
    async fn without_a_leader_an_offset_past_the_end_does_not_delay_a_reader() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, id) = sample::start_node(dir.path(), Arc::new(sample::NoRequests)).await;
        let replica = Arc::new(ShardReplica::default());
        let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
        let partition = Partition { topic: create.topic, index: 0 };
        replica.apply(LogPosition { index: 1, term: 1 }, ShardEntry::CreatePartitions(create).encode()).unwrap();
        let shard = LocalShard::new(id, cluster.node().open_group(id, replica).await.unwrap());

        let kind = QueryKind::Fetch { offset: Offset(1), bytes_max: 1 };
        let query = PartitionQuery { partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind };
        let started = Instant::now();
        let responses = wait_for_data(cluster.node(), &shard, &[query], 1, started, ReaderLocation::Local).await;
        assert!(started.elapsed() < READ_INDEX_TIMEOUT / 2, "{:?}", started.elapsed());
        assert!(is_ahead(&responses[0]), "{responses:?}");
        cluster.node().shutdown().await;
    }
}
