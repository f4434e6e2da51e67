//! The requests of the record browser to the read path of this broker.

use std::ops::Range;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use milepost_cluster::metadata::Topic;
use milepost_cluster::replica::{QueryKind, QueryResponse};
use milepost_records::fetch::timestamp_search::{EARLIEST, LATEST, query_kind};
use milepost_records::fetch::{
    FetchService, PartitionLookup, RESPONSE_BYTES_MAX, locate_partition, look_up_partitions,
};
use milepost_types::{LeaderEpoch, Offset, ResponseMemory, ResponseMemoryPool, Timestamp};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use serde::Serialize;

use super::backward::Unread;
use super::unavailable;
use crate::console::access::Viewer;
use crate::console::screens::Failure;

/// The last version with the names of topics.
const FETCH_VERSION: i16 = 12;
pub(super) const FETCH_BYTES: i32 = 1 << 20;
const READ_COMMITTED: i8 = 1;
/// For a replica that has not applied the requested offset yet.
const WAIT: Duration = Duration::from_secs(2);
/// A partition may end with transaction markers, or with the gap of a restore.
const LAST_POINTERS_MAX: usize = 4;

#[derive(Serialize)]
pub struct Bounds {
    pub partition: i32,
    pub log_start_offset: i64,
    pub last_stable_offset: i64,
    pub high_watermark: i64,
    /// Of the first record from the requested time on.
    #[serde(skip)]
    pub offset_of_time: Option<i64>,
}

impl Bounds {
    pub(super) fn unread(&self) -> Unread {
        Unread::new(self.partition, self.log_start_offset..self.last_stable_offset)
    }
}

pub(super) struct TopicReader<'a> {
    pub fetch: &'a FetchService,
    pub topic: &'a Topic,
    pub viewer: &'a Viewer,
}

impl TopicReader<'_> {
    /// Sends three queries to each shard, and reads no object.
    pub async fn bounds(&self, partitions: Range<i32>) -> Result<Vec<Bounds>, Failure> {
        // The high watermark first, so that it is only above the last stable offset while a transaction is open.
        let high_watermarks = self.offsets(partitions.clone(), LATEST, false).await?;
        let starts = self.offsets(partitions.clone(), EARLIEST, true).await?;
        let ends = self.offsets(partitions.clone(), LATEST, true).await?;
        let bounds = partitions.enumerate().map(|(at, partition)| Bounds {
            partition,
            log_start_offset: starts[at],
            last_stable_offset: ends[at],
            high_watermark: high_watermarks[at].max(ends[at]),
            offset_of_time: None,
        });
        Ok(bounds.collect())
    }

    pub async fn bounds_at(&self, partition: i32, time: Option<Timestamp>) -> Result<Bounds, Failure> {
        let mut bounds = self.bounds(partition..partition + 1).await?.remove(0);
        if let Some(time) = time {
            let offset = self.offsets(partition..partition + 1, time, true).await?[0];
            bounds.offset_of_time = Some(if offset < 0 { bounds.last_stable_offset } else { offset });
        }
        Ok(bounds)
    }

    /// Calls [`Unread::estimate`] with the last pointers. Reads no object.
    pub async fn estimate(&self, partitions: &mut [Unread], is_search: bool) {
        let mut pending: Vec<&mut Unread> = partitions.iter_mut().collect();
        for _ in 0..LAST_POINTERS_MAX {
            pending.retain(|own| !own.offsets.is_empty());
            let mut lookups = Vec::new();
            for own in &pending {
                let last = QueryKind::Fetch { offset: Offset(own.offsets.end - 1), bytes_max: 1 };
                lookups.push(self.lookup(own.partition, Some(last), false));
            }
            let mut responses = look_up_partitions(&self.fetch.replicas, &lookups).await.into_iter();
            pending.retain_mut(|own| {
                let Some(Ok(QueryResponse::Fetched(fetched))) = responses.next() else { return false };
                fetched.pointers.first().is_some_and(|last| !own.estimate(last, is_search))
            });
        }
    }

    async fn offsets(&self, partitions: Range<i32>, time: Timestamp, committed: bool) -> Result<Vec<i64>, Failure> {
        let lookups: Vec<_> = partitions.clone().map(|own| self.lookup(own, query_kind(time), committed)).collect();
        let responses = look_up_partitions(&self.fetch.replicas, &lookups).await;
        let mut offsets = Vec::new();
        for (partition, response) in partitions.zip(responses) {
            let failed = |code: ErrorCode| unavailable(format!("Partition {partition} returns {code:?}"));
            let found = self.fetch.timestamp_searcher.find_offset(time, response.map_err(failed)?).await;
            offsets.push(found.map_err(failed)?.offset.0);
        }
        Ok(offsets)
    }

    fn lookup(&self, partition: i32, kind: Option<QueryKind>, read_committed: bool) -> PartitionLookup {
        let location = locate_partition(self.topic, partition);
        PartitionLookup { location, client_epoch: LeaderEpoch(-1), read_committed, kind }
    }

    /// At least one batch. `offset` is below the last stable offset.
    pub async fn fetch(&self, index: i32, offset: i64) -> Result<PartitionData, Failure> {
        let partition = FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(FETCH_BYTES);
        let name = StrBytes::from_string(self.topic.name.clone());
        let request = FetchRequest::default()
            .with_isolation_level(READ_COMMITTED)
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES)
            .with_max_wait_ms(WAIT.as_millis() as i32)
            .with_topics(vec![FetchTopic::default().with_topic(name.into()).with_partitions(vec![partition])]);
        let body = encode(FETCH_VERSION, &request).map_err(unavailable)?.to_vec().into();
        // The number of searches limits the memory.
        let memory = ResponseMemory::new(&ResponseMemoryPool::new(RESPONSE_BYTES_MAX));
        let Viewer { permissions, connection, .. } = self.viewer;
        let body = self.fetch.fetch(FETCH_VERSION, body, &memory, permissions, WAIT, &connection.state).await;
        let response: FetchResponse =
            body.and_then(|body| decode(FETCH_VERSION, body.to_vec().into())).map_err(unavailable)?;
        let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
        if let Some(error) = ResponseError::try_from_code(data.error_code) {
            return Err(unavailable(format!("Partition {index} returns {error:?} at offset {offset}")));
        }
        let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
        has_records.then_some(data).ok_or_else(|| unavailable("A replica or the object store does not respond"))
    }
}
