//! The requests of the record browser to the read path of this broker.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use serde::Serialize;

use super::unavailable;
use crate::console::access::Viewer;
use crate::console::screens::Failure;
use crate::fetch::timestamp_search::{EARLIEST, LATEST, query_kind};
use crate::fetch::{FetchService, PartitionLookup, RESPONSE_BYTES_MAX, locate_partition, look_up_partitions};
use crate::metadata::Topic;
use crate::protocol::{ErrorCode, StrBytes, decode, encode};
use crate::types::{LeaderEpoch, ResponseMemory, ResponseMemoryPool, Timestamp};

/// The last version with the names of topics.
const FETCH_VERSION: i16 = 12;
const FETCH_BYTES: i32 = 1 << 20;
const READ_COMMITTED: i8 = 1;
/// For a replica that has not applied the requested offset yet.
const WAIT: Duration = Duration::from_secs(2);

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

pub(super) struct PartitionReader<'a> {
    pub fetch: &'a FetchService,
    pub topic: &'a Topic,
    pub partition: i32,
    pub viewer: &'a Viewer,
}

impl PartitionReader<'_> {
    pub async fn bounds(&self, time: Option<Timestamp>) -> Result<Bounds, Failure> {
        // The high watermark first, so that it is only above the last stable offset while a transaction is open.
        let high_watermark = self.offset(LATEST, false).await?;
        let (log_start_offset, last_stable_offset) =
            (self.offset(EARLIEST, true).await?, self.offset(LATEST, true).await?);
        let offset_of_time = match time {
            Some(time) => Some(self.offset(time, true).await?),
            None => None,
        };
        Ok(Bounds {
            partition: self.partition,
            log_start_offset,
            last_stable_offset,
            high_watermark: high_watermark.max(last_stable_offset),
            offset_of_time: offset_of_time.map(|offset| if offset < 0 { last_stable_offset } else { offset }),
        })
    }

    async fn offset(&self, time: Timestamp, read_committed: bool) -> Result<i64, Failure> {
        let location = locate_partition(self.topic, self.partition);
        let lookup =
            PartitionLookup { location, client_epoch: LeaderEpoch(-1), read_committed, kind: query_kind(time) };
        let failed = |code: ErrorCode| unavailable(format!("Partition {} returns {code:?}", self.partition));
        let response = look_up_partitions(&self.fetch.replicas, &[lookup]).await.remove(0).map_err(failed)?;
        Ok(self.fetch.timestamp_searcher.find_offset(time, response).await.map_err(failed)?.offset.0)
    }

    /// At least one batch. `offset` is below the last stable offset.
    pub async fn fetch(&self, offset: i64) -> Result<PartitionData, Failure> {
        let partition = FetchPartition::default()
            .with_partition(self.partition)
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
        let body = self.fetch.fetch(FETCH_VERSION, body, &memory, permissions, WAIT, &connection.meter).await;
        let response: FetchResponse =
            body.and_then(|body| decode(FETCH_VERSION, body.to_vec().into())).map_err(unavailable)?;
        let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
        if let Some(error) = ResponseError::try_from_code(data.error_code) {
            return Err(unavailable(format!("Partition {} returns {error:?} at offset {offset}", self.partition)));
        }
        let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
        has_records.then_some(data).ok_or_else(|| unavailable("A replica or the object store does not respond"))
    }
}
