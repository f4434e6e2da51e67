//! Queries on a partition's applied state. Pure: equal state gives equal responses on every replica.

use std::cmp::Reverse;

use milepost_shard::{AbortedTxn, BatchPointer, PartitionState, ProducerState, Writer};
use milepost_types::{LeaderEpoch, Offset, Partition, Producer, Timestamp};

/// Limit of pointers returned for a timestamp lookup. The reader searches them in order; more than one is needed only
/// if a batch header has a wrong maximum timestamp.
const TIMESTAMP_POINTERS_MAX: usize = 64;
/// The same including cleaned extents.
const TIMESTAMP_EXTENTS_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionQuery {
    pub partition: Partition,
    /// The leader epoch known to the client (KIP-320) without the leader changes, negative for none. A newer epoch than that
    /// of the replica means that the replica is behind. An older one is accepted.
    pub client_epoch: LeaderEpoch,
    /// Return only records below the last stable offset (Kafka: `isolation.level=read_committed`).
    pub read_committed: bool,
    pub kind: QueryKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryKind {
    /// Batch pointers from an offset on.
    Fetch { offset: Offset, bytes_max: usize },
    /// The end offset for this isolation level, and the current leader epoch.
    LatestOffset,
    /// The log start offset and its leader epoch, which is -1 while the log is empty.
    EarliestOffset,
    /// Batch pointers that may contain records at or after this time.
    FromTimestamp(Timestamp),
    /// The batch pointer with the largest timestamp (KIP-734).
    MaxTimestamp,
    /// The end offset of this leader epoch, or of the one before it (KIP-101).
    EpochEnd(LeaderEpoch),
    /// The active producers (KIP-664).
    Producers,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryResponse {
    /// To [`QueryKind::Fetch`].
    Fetched(FetchedPointers),
    /// To [`QueryKind::LatestOffset`], [`QueryKind::EarliestOffset`] and [`QueryKind::EpochEnd`]. Both are -1 if there
    /// is none.
    Offset { epoch: LeaderEpoch, offset: Offset },
    /// To [`QueryKind::FromTimestamp`] and [`QueryKind::MaxTimestamp`]. The log starts at `start`, which may be inside
    /// the first pointer.
    Pointers { start: Offset, pointers: Vec<BatchPointer> },
    /// To [`QueryKind::Producers`].
    Producers(Vec<ActiveProducer>),
}

/// State of an idempotent producer in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveProducer {
    pub producer: Producer,
    /// -1 before the first batch of its epoch.
    pub last_sequence: i32,
    pub last_timestamp: Timestamp,
    /// From the last transaction marker, -1 before the first.
    pub coordinator_epoch: LeaderEpoch,
    /// First offset of the open transaction.
    pub txn_start_offset: Option<Offset>,
}

/// Consumers skip this producer's records from `first_offset` to its next transaction marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedProducer {
    pub producer_id: i64,
    pub first_offset: Offset,
}

impl From<AbortedTxn> for AbortedProducer {
    fn from(AbortedTxn { producer_id, first_offset, .. }: AbortedTxn) -> AbortedProducer {
        AbortedProducer { producer_id, first_offset }
    }
}

/// The part of a partition that a fetch can return now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchedPointers {
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start_offset: Offset,
    /// Ordered by offset. Empty if there is no new data.
    pub pointers: Vec<BatchPointer>,
    /// For `read_committed`: aborted transactions in the range of the pointers, ordered by first offset. Those that ended
    /// in an extent are in its index instead.
    pub aborted: Vec<AbortedProducer>,
    /// Estimated number of bytes that the pointers contain for this reader.
    pub bytes: usize,
    /// There is more data after the pointers, so the reader is far behind the end of the log.
    pub has_more: bool,
    /// The fetch offset is past the high watermark of this replica. Never set while a mirror writes the partition.
    pub is_ahead: bool,
}

/// A reader with this many pointers ahead is catching up. Those into journal segments do not count: hundreds share one GET.
const CATCH_UP_POINTERS_MIN: usize = 32;

impl FetchedPointers {
    /// Whether the reader is far behind the end of the log. Records are only compacted seconds or minutes after they were written.
    pub fn is_catching_up(&self) -> bool {
        let stored = self.pointers.iter().filter(|pointer| pointer.control.is_none() && !pointer.object.is_segment());
        self.has_more
            || self.pointers.first().is_some_and(|pointer| pointer.level > 0)
            || stored.take(CATCH_UP_POINTERS_MIN).count() == CATCH_UP_POINTERS_MIN
    }

    /// Keeps the first pointers. `bytes` and `aborted` still cover all of them.
    pub fn truncate(&mut self, pointers_max: usize) {
        self.has_more |= self.pointers.len() > pointers_max;
        self.pointers.truncate(pointers_max);
    }
}

/// The reason why a partition can't be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// No suitable replica was reached, or it has not applied the partition's creation. Retry later.
    #[error("no replica is available")]
    Unavailable,
    #[error("the client has a newer leader epoch")]
    UnknownLeaderEpoch,
    /// Below the log start offset, or past everything committed in the cluster.
    #[error("the offset is out of range")]
    OffsetOutOfRange,
}

/// One result per query, in the same order. From another broker there may be fewer, for the first queries.
pub type QueryResponses = Vec<Result<QueryResponse, QueryError>>;

pub fn evaluate(partition: &PartitionState, term: u64, query: &PartitionQuery) -> Result<QueryResponse, QueryError> {
    // The term may be older than the applied entries.
    let appended = partition.leader_epochs.last().map_or(LeaderEpoch(-1), |(epoch, _)| *epoch);
    let current = partition.leader_epoch(term).max(appended);
    if query.client_epoch > current {
        return Err(QueryError::UnknownLeaderEpoch);
    }
    let end = if query.read_committed { partition.first_unstable_offset() } else { partition.high_watermark };
    Ok(match query.kind {
        QueryKind::Fetch { offset, bytes_max } => {
            QueryResponse::Fetched(fetch(partition, offset, bytes_max, query.read_committed)?)
        }
        QueryKind::LatestOffset => {
            QueryResponse::Offset { epoch: current, offset: end.max(partition.log_start_offset) }
        }
        QueryKind::EarliestOffset => {
            let epoch = partition.leader_epochs.first().map_or(LeaderEpoch(-1), |(epoch, _)| *epoch);
            QueryResponse::Offset { epoch, offset: partition.log_start_offset }
        }
        QueryKind::FromTimestamp(target) => {
            let start = partition.log_start_offset;
            // No pointer crosses the end offset of an isolation level.
            let is_visible = |pointer: &BatchPointer| pointer.last_offset >= start && pointer.base_offset < end;
            let later = partition.pointers.from_timestamp(target).filter(is_visible);
            QueryResponse::Pointers { start, pointers: limit_candidates(partition, later) }
        }
        QueryKind::MaxTimestamp => {
            let mut pointers = largest_timestamp(partition);
            pointers.retain(|pointer| pointer.base_offset < end);
            QueryResponse::Pointers { start: partition.log_start_offset, pointers }
        }
        // A client has a larger epoch than the current one only from another log, such as a deleted topic with the same
        // name.
        QueryKind::EpochEnd(epoch) => {
            let (epoch, offset) =
                partition.end_offset_for_epoch(epoch, current).unwrap_or((LeaderEpoch(-1), Offset(-1)));
            QueryResponse::Offset { epoch, offset }
        }
        QueryKind::Producers => {
            let known_producers = partition.producers().filter(|(_, state)| state.is_known());
            QueryResponse::Producers(known_producers.map(|(id, state)| active_producer(*id, state)).collect())
        }
    })
}

/// The first candidates for a timestamp. Cleaned extents have a higher limit, because many of them may have lost the
/// records with their largest timestamps.
fn limit_candidates(partition: &PartitionState, candidates: impl Iterator<Item = BatchPointer>) -> Vec<BatchPointer> {
    let mut dirty = 0;
    let fits = |pointer: &BatchPointer| {
        dirty += usize::from(pointer.base_offset >= partition.cleaning.first_dirty);
        dirty <= TIMESTAMP_POINTERS_MAX
    };
    candidates.take(TIMESTAMP_EXTENTS_MAX).take_while(fits).collect()
}

/// The pointers that may have the record with the largest timestamp, in the order of their offsets. The timestamp of a
/// pointer is only an upper bound if the log starts inside of it, or if it is an extent, which may have been cleaned.
fn largest_timestamp(partition: &PartitionState) -> Vec<BatchPointer> {
    let start = partition.log_start_offset;
    let is_inexact = |p: &BatchPointer| p.level > 0 || p.base_offset < start;
    let mut inexact: Vec<_> = partition.pointers.from_offset(start).take_while(is_inexact).collect();
    let best = partition.pointers.find_max_timestamp(inexact.last().map_or(start, |last| last.last_offset + 1));
    inexact.retain(|p| best.is_none_or(|best| best.max_timestamp <= p.max_timestamp));
    inexact.sort_by_key(|p| Reverse(p.max_timestamp));
    let mut candidates = limit_candidates(partition, inexact.into_iter().chain(best));
    candidates.sort_by_key(|p| p.base_offset);
    candidates
}

fn active_producer(id: i64, state: &ProducerState) -> ActiveProducer {
    ActiveProducer {
        producer: Producer { id, epoch: state.epoch },
        last_sequence: state.last_sequence().unwrap_or(-1),
        last_timestamp: state.last_timestamp,
        coordinator_epoch: state.ended_transactions.coordinator_epoch.unwrap_or(LeaderEpoch(-1)),
        txn_start_offset: state.open_transaction.map(|open| open.first_offset),
    }
}

fn fetch(
    partition: &PartitionState,
    offset: Offset,
    bytes_max: usize,
    read_committed: bool,
) -> Result<FetchedPointers, QueryError> {
    if offset < partition.log_start_offset {
        return Err(QueryError::OffsetOutOfRange);
    }
    let mut fetched = FetchedPointers {
        high_watermark: partition.high_watermark,
        last_stable_offset: partition.last_stable_offset(),
        log_start_offset: partition.log_start_offset,
        // The log of a copy continues at its source, so the reader waits.
        is_ahead: offset > partition.high_watermark && partition.writer() != Writer::Mirror,
        ..FetchedPointers::default()
    };
    // Most partitions of a wide Fetch have no new records.
    if offset >= partition.high_watermark {
        return Ok(fetched);
    }
    let end = if read_committed { partition.first_unstable_offset() } else { partition.high_watermark };
    for pointer in partition.pointers.from_offset(offset).take_while(|pointer| pointer.base_offset < end) {
        if fetched.bytes >= bytes_max && !fetched.pointers.is_empty() {
            fetched.has_more = true;
            break;
        }
        fetched.bytes += bytes_from_offset(&pointer, offset);
        fetched.pointers.push(pointer);
    }
    if let Some(last) = fetched.pointers.last().filter(|_| read_committed) {
        let aborted = partition.transactions.aborted_between(offset, last.last_offset + 1);
        fetched.aborted = aborted.into_iter().map(AbortedProducer::from).collect();
    }
    Ok(fetched)
}

/// Estimated size of a pointer's records from `offset` on, assuming records of equal size. At least one byte.
pub fn bytes_from_offset(pointer: &BatchPointer, offset: Offset) -> usize {
    // Pointers from other brokers are not validated, so nothing here may overflow.
    let offsets_from = |first: Offset| pointer.last_offset.0.saturating_sub(first.0).saturating_add(1).max(1) as u128;
    let all = offsets_from(pointer.base_offset);
    let remaining = offsets_from(offset.max(pointer.base_offset));
    (u128::from(pointer.len) * remaining / all).max(1) as usize
}

/// Sum of the bytes in all responses. Errors count as 0.
pub fn total_bytes(responses: &QueryResponses) -> usize {
    let fetched = responses.iter().flatten().map(|response| match response {
        QueryResponse::Fetched(fetched) => fetched.bytes,
        QueryResponse::Offset { .. } | QueryResponse::Pointers { .. } | QueryResponse::Producers(_) => 0,
    });
    fetched.fold(0, usize::saturating_add)
}

/// Number of pointers, producers and aborted transactions in a response, plus one.
pub(super) fn item_count(response: &Result<QueryResponse, QueryError>) -> usize {
    1 + match response {
        Ok(QueryResponse::Fetched(fetched)) => fetched.pointers.len() + fetched.aborted.len(),
        Ok(QueryResponse::Pointers { pointers, .. }) => pointers.len(),
        Ok(QueryResponse::Producers(producers)) => producers.len(),
        Ok(QueryResponse::Offset { .. }) | Err(_) => 0,
    }
}

/// Whether a waiting reader can return: there is enough data, or an error to report.
pub(super) fn is_complete(responses: &QueryResponses, bytes_min: usize) -> bool {
    total_bytes(responses) >= bytes_min || responses.iter().any(Result::is_err)
}

#[cfg(test)]
mod tests {
    use milepost_shard::{BatchMetadata, CreatePartitions, ObjectAppend, PartitionBatches, ShardEntry, ShardState};
    use milepost_types::{BrokerEpoch, BrokerId, ObjectId, Slot};

    use super::*;

    /// A shard with one empty partition, in slot 0.
    fn shard() -> ShardState {
        let mut state = ShardState::default();
        let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
        state.apply(3, &ShardEntry::CreatePartitions(create).encode()).unwrap();
        state
    }

    #[test]
    fn truncated_pointers_set_has_more() {
        let mut state = shard();
        for sequence in 1..=3 {
            let object =
                ObjectId { broker: BrokerId(0), epoch: BrokerEpoch(1), sequence, attempt: 1, ..ObjectId::default() };
            let batch = BatchMetadata { len: 100, offset_count: 1, max_timestamp: 0, sequence: None };
            let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
            let append = ObjectAppend { object, previous_sequence: sequence - 1, parts };
            state.apply(3, &ShardEntry::Append { append_time: 0, append }.encode()).unwrap();
        }
        let mut fetched = fetch(state.partition_in_slot(Slot(0)).unwrap(), Offset(0), 1 << 20, false).unwrap();
        fetched.truncate(3);
        assert_eq!((fetched.pointers.len(), fetched.has_more), (3, false));
        fetched.truncate(2);
        assert_eq!((fetched.pointers.len(), fetched.has_more), (2, true));
    }

    #[test]
    fn cleaned_extents_have_a_higher_limit_in_a_timestamp_lookup() {
        let mut partition = PartitionState::clone(shard().partition_in_slot(Slot(0)).unwrap());
        partition.cleaning.first_dirty = Offset(100);
        let extent = |offset| BatchPointer {
            base_offset: Offset(offset),
            last_offset: Offset(offset),
            leader_epoch: LeaderEpoch(0),
            object: ObjectId::default(),
            start: 0,
            len: 1,
            max_timestamp: 0,
            append_time: None,
            control: None,
            level: 1,
        };
        assert_eq!(limit_candidates(&partition, (0..1000).map(extent)).len(), 100 + TIMESTAMP_POINTERS_MAX);
        partition.cleaning.first_dirty = Offset(2000);
        assert_eq!(limit_candidates(&partition, (0..2000).map(extent)).len(), TIMESTAMP_EXTENTS_MAX);
    }

    #[test]
    fn an_epoch_above_the_current_one_has_no_end_offset() {
        let state = shard();
        let partition = state.partition_in_slot(Slot(0)).unwrap();
        let end = |epoch| {
            let query = PartitionQuery {
                partition: partition.id,
                client_epoch: LeaderEpoch(-1),
                read_committed: false,
                kind: QueryKind::EpochEnd(LeaderEpoch(epoch)),
            };
            match evaluate(partition, 3, &query) {
                Ok(QueryResponse::Offset { epoch, offset }) => (epoch.0, offset.0),
                response => panic!("{response:?}"),
            }
        };
        assert_eq!([3, 4, -1].map(end), [(3, 0), (-1, -1), (-1, -1)]);
    }
}
