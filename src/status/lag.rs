//! [`SHARD_LAG`](crate::rpc::SHARD_LAG): how far offsets are behind the ends of their partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::rpc;
use crate::shard::{PartitionState, ShardState};
use crate::status::record_time::{RecordTime, first_record_time};
use crate::status::{ClusterSnapshot, encode};
use crate::types::{Offset, Partition, ShardId, Timestamp, TopicId};

/// Offsets in one request, and partitions of share groups in one response.
const POSITIONS_MAX: usize = 100_000;

/// A partition and an offset in it.
pub(super) type Position = (Partition, Offset);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LagRequest {
    /// By topic: partition index and offset.
    pub offsets: Vec<(TopicId, Vec<(i32, Offset)>)>,
    /// Their offsets are in the shards of the partitions, not in that of the coordinator.
    pub share_groups: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LagResponse {
    /// In the order of the request. `None` if the shard has no such partition.
    pub lags: Vec<Option<Lag>>,
    /// For each share group of the request.
    pub share_groups: Vec<Vec<(Position, Lag)>>,
}

/// The encoded names are short, because a response has up to 100,000 of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lag {
    #[serde(rename = "h")]
    pub high_watermark: Offset,
    /// Negative if the offset is past the high watermark.
    #[serde(rename = "r")]
    pub records: i64,
    /// Age of the first record from the offset on, by the clock of the broker. 0 if there is none; `None` if it has no
    /// timestamp.
    #[serde(rename = "a")]
    pub age_ms: Option<u64>,
    #[serde(rename = "i")]
    pub is_interpolated: bool,
    #[serde(rename = "b")]
    pub is_below_log_start: bool,
}

fn lag_of(partition: &PartitionState, offset: Offset, now: Timestamp) -> Lag {
    let time = first_record_time(partition, offset);
    let age_ms = match time {
        RecordTime::NoRecord => Some(0),
        RecordTime::Unknown => None,
        RecordTime::WriteAhead(time) | RecordTime::Compacted(time) => Some(now.saturating_sub(time).max(0) as u64),
    };
    Lag {
        high_watermark: partition.high_watermark,
        records: partition.high_watermark.0.saturating_sub(offset.0),
        age_ms,
        is_interpolated: matches!(time, RecordTime::Compacted(_)),
        is_below_log_start: offset < partition.log_start_offset,
    }
}

/// Handles a request.
pub(super) fn read_lag(state: &ShardState, request: &LagRequest, now: Timestamp) -> LagResponse {
    let positions = request.offsets.iter().flat_map(|(topic, offsets)| {
        offsets.iter().map(|(index, offset)| (Partition { topic: *topic, index: *index }, *offset))
    });
    let lags = positions.take(POSITIONS_MAX).map(|(id, offset)| Some(lag_of(state.partition(&id)?, offset, now)));
    let mut response = LagResponse { lags: lags.collect(), share_groups: Vec::new() };
    let mut remaining = POSITIONS_MAX;
    for group in &request.share_groups {
        let partitions = state.share_partitions().of_group(group).filter_map(|(slot, delivery)| {
            let partition = state.partition_in_slot(slot)?;
            let mut lag = lag_of(partition, delivery.start_offset, now);
            // KIP-1226: acknowledged records after the start offset are no lag.
            let finished = delivery.ranges.iter().filter(|range| range.is_terminal);
            lag.records -= finished.map(|range| range.last_offset - range.first_offset + 1).sum::<i64>();
            Some(((partition.id, delivery.start_offset), lag))
        });
        let partitions: Vec<_> = partitions.take(remaining).collect();
        remaining -= partitions.len();
        response.share_groups.push(partitions);
    }
    response
}

/// The responses of all shards.
#[derive(Default)]
pub(super) struct Lags {
    /// Ordered by position.
    positions: Vec<(Position, Lag)>,
    pub share_groups: HashMap<String, Vec<(Position, Lag)>>,
    pub unavailable_shards: BTreeSet<ShardId>,
}

impl Lags {
    /// Sends each shard one request for up to [`POSITIONS_MAX`] distinct positions. With share groups, all shards get one.
    pub async fn read(snapshot: &ClusterSnapshot, mut positions: Vec<Position>, share_groups: Vec<String>) -> Lags {
        positions.sort_unstable();
        positions.dedup();
        let mut by_shard: BTreeMap<ShardId, Vec<Position>> = BTreeMap::new();
        if !share_groups.is_empty() {
            by_shard.extend(snapshot.root.shards().map(|shard| (shard.id, Vec::new())));
        }
        for (partition, offset) in positions {
            let topic = snapshot.root.topic(partition.topic);
            if let Some(shard) = topic.and_then(|topic| topic.live_placement().get(partition.index as usize)) {
                by_shard.entry(*shard).or_default().push((partition, offset));
            }
        }
        let requests = by_shard.iter().map(|(shard, positions)| read_shard(snapshot, *shard, positions, &share_groups));
        let requests: Vec<_> = requests.collect();
        let responses = join_all(requests).await;
        let mut all = Lags::default();
        for ((shard, positions), response) in by_shard.into_iter().zip(responses) {
            let Some(response) = response else {
                all.unavailable_shards.insert(shard);
                continue;
            };
            all.positions.extend(positions.into_iter().zip(response.lags).filter_map(|(at, lag)| Some((at, lag?))));
            for (group, partitions) in share_groups.iter().zip(response.share_groups) {
                all.share_groups.entry(group.clone()).or_default().extend(partitions);
            }
        }
        all.positions.sort_unstable_by_key(|(position, _)| *position);
        all
    }

    pub fn get(&self, position: Position) -> Option<Lag> {
        let index = self.positions.binary_search_by_key(&position, |(position, _)| *position).ok()?;
        Some(self.positions[index].1)
    }
}

async fn read_shard(
    snapshot: &ClusterSnapshot,
    shard: ShardId,
    positions: &[Position],
    share_groups: &[String],
) -> Option<LagResponse> {
    let mut all = LagResponse::default();
    if !share_groups.is_empty() {
        let request = LagRequest { offsets: Vec::new(), share_groups: share_groups.to_vec() };
        all = snapshot.call_shard(shard, rpc::SHARD_LAG, &encode(&request)).await?;
    }
    for positions in positions.chunks(POSITIONS_MAX) {
        let request = LagRequest { offsets: by_topic(positions), share_groups: Vec::new() };
        let response: LagResponse = snapshot.call_shard(shard, rpc::SHARD_LAG, &encode(&request)).await?;
        all.lags.extend(response.lags);
    }
    Some(all)
}

/// `positions` must be ordered by topic.
pub(super) fn by_topic(positions: &[Position]) -> Vec<(TopicId, Vec<(i32, Offset)>)> {
    let offsets = |of_topic: &[Position]| of_topic.iter().map(|(id, offset)| (id.index, *offset)).collect();
    positions.chunk_by(|a, b| a.0.topic == b.0.topic).map(|topic| (topic[0].0.topic, offsets(topic))).collect()
}
