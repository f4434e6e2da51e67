//! Reads `__consumer_offsets`. Its records are in no object: the coordinators build them from the state of their groups.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc;
use milepost_cluster::metadata::CONSUMER_OFFSETS;
use milepost_types::{FormatLevel, LeaderEpoch, Offset, Partition, ShardId, Timestamp, TopicId};
use milepost_wire::protocol::ErrorCode;
use milepost_wire::protocol::fetch::FetchPartition;
use serde::{Deserialize, Serialize};

use crate::commit::with_shard;
use crate::fetch::FetchService;
use crate::fetch::locate::PartitionLocation;
use crate::fetch::request::FetchParams;
use crate::fetch::timestamp_search::{LATEST, ListedOffset};
use crate::fetch::wait_for_data::LocationResult;

/// Coordinators do not wait for records. So a Fetch that finds none waits at most this long.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub struct RecordsRequest {
    pub queries: Vec<(Partition, Query)>,
    pub bytes_max: usize,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Query {
    #[serde(rename = "r")]
    Records { first: Offset, bytes_max: usize },
    #[serde(rename = "e")]
    End,
    #[serde(rename = "t")]
    Time(Timestamp),
}

/// The response has one for each query.
#[derive(Debug, Serialize, Deserialize)]
pub enum Found {
    #[serde(rename = "r")]
    Records {
        end: Offset,
        #[serde(with = "serde_bytes")]
        batches: Vec<u8>,
    },
    #[serde(rename = "o")]
    Offset(Offset, Timestamp),
    #[serde(rename = "x")]
    OutOfRange,
}

impl FetchService {
    /// `None` while the topic has no records.
    fn offsets_topic(&self) -> Option<TopicId> {
        let view = self.cluster.view();
        view.topic_by_name(CONSUMER_OFFSETS).filter(|_| view.format_level() >= FormatLevel::THIRD).map(|topic| topic.id)
    }

    /// Reads the requested partitions of the topic, and returns them by position. Their `locations` become errors, which
    /// remain for those whose coordinator does not respond.
    pub(super) async fn fetch_offsets_topic(
        &self,
        params: &FetchParams,
        locations: &mut [LocationResult],
    ) -> BTreeMap<usize, FetchPartition> {
        let topic = self.offsets_topic();
        let queries = (0..locations.len()).filter_map(|position| {
            let location = locations[position].ok().filter(|of| Some(of.partition.topic) == topic)?;
            locations[position] = Err(ErrorCode::NotLeaderOrFollower);
            let requested = &params.partitions()[position];
            Some((position, location, Query::Records { first: requested.offset, bytes_max: requested.bytes_max }))
        });
        let found = self.query_coordinators(queries.collect(), params.bytes_max.min(RESPONSE_BYTES_MAX)).await;
        let partitions = found.into_iter().map(|(position, found)| {
            let mut partition =
                FetchPartition::failed(params.partitions()[position].index, ErrorCode::OffsetOutOfRange);
            if let Found::Records { end, batches } = found {
                partition.error = ErrorCode::None;
                (partition.high_watermark, partition.last_stable_offset) = (end, end);
                partition.log_start_offset = Offset(0);
                partition.aborted_transactions = params.read_committed.then(Vec::new);
                partition.records = Bytes::from(batches).into();
            }
            (position, partition)
        });
        partitions.collect()
    }

    /// For ListOffsets, like [`FetchService::fetch_offsets_topic`]. The log of pointers is right about the earliest offset.
    pub async fn list_offsets_topic(
        &self,
        requested: Vec<(&mut LocationResult, Timestamp)>,
    ) -> BTreeMap<usize, ListedOffset> {
        let topic = self.offsets_topic();
        let queries = requested.into_iter().enumerate().filter_map(|(position, (result, time))| {
            let location = result.ok().filter(|of| Some(of.partition.topic) == topic && time >= LATEST)?;
            *result = Err(ErrorCode::NotLeaderOrFollower);
            Some((position, location, if time == LATEST { Query::End } else { Query::Time(time) }))
        });
        let queries = queries.collect();
        let listed = self.query_coordinators(queries, 0).await.into_iter().filter_map(|(position, found)| {
            let Found::Offset(offset, timestamp) = found else { return None };
            // Without an epoch, consumers do not validate their position against the log of pointers.
            Some((position, ListedOffset { offset, timestamp, epoch: LeaderEpoch(-1) }))
        });
        listed.collect()
    }

    async fn query_coordinators(
        &self,
        queries: Vec<(usize, PartitionLocation, Query)>,
        bytes_max: usize,
    ) -> Vec<(usize, Found)> {
        let mut by_shard: BTreeMap<ShardId, (Vec<usize>, Vec<_>)> = BTreeMap::new();
        for (position, location, query) in queries {
            by_shard.entry(location.shard).or_default().extend([(position, (location.partition, query))]);
        }
        let bytes_max = bytes_max / by_shard.len().max(1);
        let calls = by_shard.into_iter().map(|(shard, (positions, queries))| async move {
            let body = with_shard(shard, &rmp_serde::to_vec(&RecordsRequest { queries, bytes_max }).ok()?);
            let response = self.replicas.leader(shard).call(rpc::GROUP_RECORDS, body, TIMEOUT).await.ok()?;
            Some(positions.into_iter().zip(rmp_serde::from_slice::<Vec<Found>>(&response).ok()?))
        });
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }
}
