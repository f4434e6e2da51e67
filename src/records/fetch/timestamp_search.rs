//! Finds offsets by timestamp (Kafka: ListOffsets).

use std::cmp::Reverse;
use std::sync::Arc;

use milepost_base::runtime;
use milepost_cluster::cache::Cache;
use milepost_cluster::replica::{PartitionQuery, QueryKind, QueryResponse};
use milepost_shard::BatchPointer;
use milepost_storage::ChunkedBytes;
use milepost_types::{LeaderEpoch, Offset, Timestamp};
use milepost_wire::batch;
use milepost_wire::batch::records::{self, INFLATED_BYTES_MAX};
use milepost_wire::protocol::ErrorCode;
use tokio::sync::Semaphore;

use crate::fetch::assemble::split_batches;
use crate::fetch::blocks::{Block, load_blocks};
use crate::fetch::read::{LoadError, load_batches};

// Timestamps with a special meaning (Kafka: ListOffsetsRequest).
pub const LATEST: Timestamp = -1;
pub const EARLIEST: Timestamp = -2;
pub const MAX_TIMESTAMP: Timestamp = -3;
pub const EARLIEST_LOCAL: Timestamp = -4;
pub const LATEST_TIERED: Timestamp = -5;
/// The first offset that waits for tiered storage (KIP-1023). There is none.
pub const EARLIEST_PENDING_UPLOAD: Timestamp = -6;

/// The result if no record matches.
pub const NO_OFFSET: ListedOffset = ListedOffset { offset: Offset(-1), timestamp: -1, epoch: LeaderEpoch(-1) };

/// Limit of concurrent searches. Each may use a core for up to a second.
const SEARCHES_MAX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    pub offset: Offset,
    pub timestamp: Timestamp,
    pub epoch: LeaderEpoch,
}

/// Searches stored batches by timestamp.
pub struct TimestampSearcher {
    cache: Arc<Cache>,
    permits: Arc<Semaphore>,
}

impl TimestampSearcher {
    pub fn new(cache: Arc<Cache>) -> TimestampSearcher {
        TimestampSearcher { cache, permits: Arc::new(Semaphore::new(SEARCHES_MAX)) }
    }

    /// Finds the offset for a requested timestamp in the response to its query ([`query_kind`]).
    ///
    /// # Errors
    /// The error code for the partition.
    pub async fn find_offset(&self, timestamp: Timestamp, response: QueryResponse) -> Result<ListedOffset, ErrorCode> {
        match response {
            QueryResponse::Offset { .. } if matches!(timestamp, LATEST_TIERED | EARLIEST_PENDING_UPLOAD) => {
                Ok(NO_OFFSET)
            }
            QueryResponse::Offset { epoch, offset } => Ok(ListedOffset { offset, timestamp: -1, epoch }),
            QueryResponse::Pointers { start, pointers } if timestamp == MAX_TIMESTAMP => {
                self.find_max_timestamp(&pointers, start).await
            }
            QueryResponse::Pointers { start, pointers } => self.find_timestamp(&pointers, start, timestamp).await,
            QueryResponse::Fetched(_) | QueryResponse::Producers(_) => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Finds the first record from `start` on with a timestamp of `target` or later. The result is exact within a
    /// batch.
    async fn find_timestamp(
        &self,
        pointers: &[BatchPointer],
        start: Offset,
        target: Timestamp,
    ) -> Result<ListedOffset, ErrorCode> {
        for pointer in pointers {
            for block in self.load_blocks(pointer, start).await? {
                if block.pointer().max_timestamp >= target
                    && let Some(found) = self.search(&block, Search::First { from: start, target }).await?
                {
                    return Ok(found);
                }
            }
        }
        Ok(NO_OFFSET)
    }

    /// Finds the first record from `start` on with the largest timestamp (KIP-734).
    async fn find_max_timestamp(&self, pointers: &[BatchPointer], start: Offset) -> Result<ListedOffset, ErrorCode> {
        // The newest record of a pointer or block may be deleted or cleaned, so its timestamp is only an upper bound.
        let best_rank = |pointer: &BatchPointer| (Reverse(pointer.max_timestamp), pointer.base_offset);
        let rank = |found: &ListedOffset| (Reverse(found.timestamp), found.offset);
        let mut pointers = pointers.to_vec();
        pointers.sort_by_key(best_rank);
        let mut largest: Option<ListedOffset> = None;
        for pointer in &pointers {
            if largest.is_some_and(|largest| rank(&largest) < best_rank(pointer)) {
                break;
            }
            let mut blocks = self.load_blocks(pointer, start).await?;
            blocks.sort_by_key(|block| best_rank(block.pointer()));
            for block in blocks {
                if largest.is_some_and(|largest| rank(&largest) < best_rank(block.pointer())) {
                    break;
                }
                let found = self.search(&block, Search::Largest { from: start }).await?;
                largest = largest.into_iter().chain(found).min_by_key(rank);
            }
        }
        Ok(largest.unwrap_or(NO_OFFSET))
    }

    async fn load_blocks(&self, pointer: &BatchPointer, from: Offset) -> Result<Vec<Block>, ErrorCode> {
        load_blocks(&self.cache, pointer, from).await.map_err(lookup_error)
    }

    /// Searches the block's batches. Clients choose the compression, so the number of concurrent searches is limited.
    async fn search(&self, block: &Block, search: Search) -> Result<Option<ListedOffset>, ErrorCode> {
        let pointer = block.pointer();
        // All records have the same timestamp, so the bytes are not needed.
        if let Some(timestamp) = pointer.append_time {
            let offset = pointer.base_offset.max(search.from());
            return Ok(Some(ListedOffset { offset, timestamp, epoch: pointer.leader_epoch }));
        }
        // Any number of searches can wait for a permit, so they hold no bytes. The batches are fetched into the cache
        // before that, because a search must not keep its permit while it waits for a slow store.
        drop(load_batches(&self.cache, block).await.map_err(lookup_error)?);
        let permits = self.permits.clone();
        let cache = self.cache.clone();
        let block = *block;
        let work = async move {
            let permit = permits.acquire_owned().await.expect("never closed");
            let bytes = load_batches(&cache, &block).await.map_err(lookup_error)?;
            let found = runtime::spawn_blocking(move || {
                // The search continues if the client disconnects.
                let _permit = permit;
                search.run(&block, bytes)
            });
            found.await.expect("a search does not panic").map_err(|_| ErrorCode::KafkaStorageError)
        };
        runtime::in_own_task(work).await
    }
}

impl super::FetchService {
    /// The offset that ListOffsets returns for this time. `None` if all records are older.
    pub async fn offset_for_time(
        &self,
        location: super::PartitionLocation,
        timestamp: Timestamp,
    ) -> Result<Option<Offset>, ErrorCode> {
        let (partition, kind) = (location.partition, QueryKind::FromTimestamp(timestamp));
        let query = PartitionQuery { partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind };
        let response = self.replicas.query(location.shard, &[query]).await.pop().and_then(Result::ok);
        let found =
            self.timestamp_searcher.find_offset(timestamp, response.ok_or(ErrorCode::NotLeaderOrFollower)?).await?;
        Ok(Some(found.offset).filter(|offset| *offset != NO_OFFSET.offset))
    }
}

fn lookup_error(error: LoadError) -> ErrorCode {
    match error {
        LoadError::Unavailable => ErrorCode::OffsetNotAvailable,
        error => error.into(),
    }
}

/// A search for a record at offset `from` or later.
#[derive(Debug, Clone, Copy)]
enum Search {
    /// The first record with a timestamp of `target` or later.
    First { from: Offset, target: Timestamp },
    /// The first of the records with the largest timestamp.
    Largest { from: Offset },
}

impl Search {
    fn from(self) -> Offset {
        let (Search::First { from, .. } | Search::Largest { from }) = self;
        from
    }

    /// # Errors
    /// The stored batches are corrupt.
    fn run(self, block: &Block, bytes: ChunkedBytes) -> Result<Option<ListedOffset>, batch::BatchError> {
        let mut largest: Option<ListedOffset> = None;
        for placed in split_batches(block, bytes) {
            let batch = placed?;
            if batch.last_offset() < self.from() {
                continue;
            }
            // Batches with malformed records are skipped. They are stored as the producer sent them.
            let found = match (self, batch.append_time) {
                // Log cleaning has removed records.
                (_, Some(append_time)) if batch.header.count <= batch.header.last_offset_delta => {
                    let first = records::find_timestamp(
                        &batch.bytes,
                        batch.base_offset,
                        self.from(),
                        Timestamp::MIN,
                        INFLATED_BYTES_MAX,
                    );
                    first.ok().flatten().map(|(offset, _)| (offset, append_time))
                }
                (_, Some(append_time)) => Some((batch.base_offset.max(self.from()), append_time)),
                (Search::First { from, target }, None) => {
                    records::find_timestamp(&batch.bytes, batch.base_offset, from, target, INFLATED_BYTES_MAX)
                        .ok()
                        .flatten()
                }
                (Search::Largest { from }, None) => {
                    records::max_timestamp(&batch.bytes, batch.base_offset, from, INFLATED_BYTES_MAX).ok().flatten()
                }
            };
            let Some((offset, timestamp)) = found else { continue };
            let found = ListedOffset { offset, timestamp, epoch: batch.leader_epoch };
            match self {
                Search::First { target, .. } if timestamp >= target => return Ok(Some(found)),
                Search::First { .. } => {}
                Search::Largest { .. } if largest.is_none_or(|largest| timestamp > largest.timestamp) => {
                    largest = Some(found);
                }
                Search::Largest { .. } => {}
            }
        }
        Ok(largest)
    }
}

/// The query for a requested timestamp. `None` for an unknown special timestamp.
pub fn query_kind(timestamp: Timestamp) -> Option<QueryKind> {
    match timestamp {
        // There is no tiered storage, but the query also checks the leader epoch of the client.
        LATEST | LATEST_TIERED | EARLIEST_PENDING_UPLOAD => Some(QueryKind::LatestOffset),
        EARLIEST | EARLIEST_LOCAL => Some(QueryKind::EarliestOffset),
        MAX_TIMESTAMP => Some(QueryKind::MaxTimestamp),
        target if target >= 0 => Some(QueryKind::FromTimestamp(target)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use bytes::Bytes;
    use futures::FutureExt;
    use milepost_cluster::cache::{CacheConfig, NoZonePeers};
    use milepost_storage::{InMemoryStore, ObjectPaths, ObjectStore};
    use milepost_types::{BrokerEpoch, BrokerId, ObjectId};
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

    use super::*;

    fn object(sequence: u64) -> ObjectId {
        ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(1), sequence, attempt: 1, ..ObjectId::default() }
    }

    #[tokio::test]
    async fn a_search_that_waits_for_a_permit_holds_no_bytes() {
        let stored = batch(&[NewRecord::value(b"a", 5), NewRecord::value(b"b", 7)], &BatchOptions::default());
        let paths = ObjectPaths::new("cluster", 1).unwrap();
        let store = Arc::new(InMemoryStore::new());
        store.put_if_absent(&paths.key(object(1)), stored.clone().into()).await.unwrap();
        // Without capacity, each insertion evicts the previous part.
        let config = CacheConfig { capacity_bytes: 1, ..CacheConfig::default() };
        let cache = Arc::new(Cache::open(store, paths, Arc::new(NoZonePeers), config).await.unwrap());
        let cached: Arc<[u8]> = Arc::from(&stored[..]);
        let memory = Arc::downgrade(&cached);
        cache.insert(object(1), Bytes::from_owner(cached));
        let pointer = BatchPointer {
            base_offset: Offset(10),
            last_offset: Offset(11),
            leader_epoch: LeaderEpoch(3),
            object: object(1),
            start: 0,
            len: stored.len() as u64,
            max_timestamp: 7,
            level: 0,
            append_time: None,
            control: None,
        };

        let block = load_blocks(&cache, &pointer, Offset(0)).await.unwrap()[0];
        let searcher = TimestampSearcher::new(cache.clone());
        let permits = searcher.permits.acquire_many(SEARCHES_MAX as u32).await.unwrap();
        let mut search = pin!(searcher.search(&block, Search::First { from: Offset(0), target: 6 }));
        assert!(search.as_mut().now_or_never().is_none());
        cache.insert(object(2), Bytes::new());
        assert_eq!(memory.strong_count(), 0);
        drop(permits);
        assert_eq!(search.await, Ok(Some(ListedOffset { offset: Offset(11), timestamp: 7, epoch: LeaderEpoch(3) })));
    }
}
