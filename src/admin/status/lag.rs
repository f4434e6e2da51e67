//! [`SHARD_LAG`](milepost_base::rpc::SHARD_LAG): how far offsets are behind the ends of their partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::future::join_all;
use milepost_base::rpc;
use milepost_shard::{PartitionState, ShardState};
use milepost_types::{Offset, Partition, ShardId, Timestamp, TopicId};
use serde::{Deserialize, Serialize};

use crate::status::record_time::{RecordTime, first_record_time};
use crate::status::{ClusterSnapshot, encode};

/// Offsets in one request, and partitions of share groups in one response.
const POSITIONS_MAX: usize = 100_000;
/// Largest encoded sizes: a partition index with an offset; a topic id with the head of its list; the head of a string.
const POSITION_BYTES: usize = 15;
const TOPIC_BYTES: usize = 24;
const STRING_BYTES: usize = 5;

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
            lag.records = delivery.lag(partition.high_watermark);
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
    /// Sends the distinct positions to their shards, in as few requests as possible. Share groups are sent to all shards.
    pub async fn read(snapshot: &ClusterSnapshot, mut positions: Vec<Position>, share_groups: Vec<String>) -> Lags {
        positions.sort_unstable();
        positions.dedup();
        let mut by_shard: BTreeMap<ShardId, Vec<Position>> = BTreeMap::new();
        if !share_groups.is_empty() {
            let used = snapshot.root.shards().filter(|shard| shard.partition_count > 0);
            by_shard.extend(used.map(|shard| (shard.id, Vec::new())));
        }
        for (partition, offset) in positions {
            let topic = snapshot.root.active_topic(partition.topic);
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
    let bytes_max = snapshot.client.request_bytes_max();
    for groups in split_by_size(share_groups, bytes_max, |_, id| STRING_BYTES + id.len()) {
        let request = LagRequest { offsets: Vec::new(), share_groups: groups.to_vec() };
        let response: LagResponse = snapshot.call_shard(shard, rpc::SHARD_LAG, &encode(&request)).await?;
        // A full response may lack partitions, so the lag is unknown.
        if response.share_groups.iter().map(Vec::len).sum::<usize>() >= POSITIONS_MAX {
            return None;
        }
        all.share_groups.extend(response.share_groups);
    }
    for positions in split_by_size(positions, bytes_max, position_bytes) {
        let request = LagRequest { offsets: by_topic(positions), share_groups: Vec::new() };
        let response: LagResponse = snapshot.call_shard(shard, rpc::SHARD_LAG, &encode(&request)).await?;
        all.lags.extend(response.lags);
    }
    Some(all)
}

fn position_bytes(previous: Option<&Position>, (partition, _): &Position) -> usize {
    let is_same_topic = previous.is_some_and(|(previous, _)| previous.topic == partition.topic);
    POSITION_BYTES + if is_same_topic { 0 } else { TOPIC_BYTES }
}

/// Splits items into parts of at most `bytes_max`, or of one item. `bytes_of` also gets the previous item of the part.
fn split_by_size<T>(mut items: &[T], bytes_max: usize, bytes_of: fn(Option<&T>, &T) -> usize) -> Vec<&[T]> {
    let mut parts = Vec::new();
    while !items.is_empty() {
        let mut bytes = 0;
        let is_too_large = |index: &usize| {
            bytes += bytes_of(items[..*index].last(), &items[*index]);
            bytes > bytes_max
        };
        let (part, rest) = items.split_at((0..items.len()).find(is_too_large).unwrap_or(items.len()).max(1));
        parts.push(part);
        items = rest;
    }
    parts
}

/// `positions` must be ordered by topic.
pub(super) fn by_topic(positions: &[Position]) -> Vec<(TopicId, Vec<(i32, Offset)>)> {
    let offsets = |of_topic: &[Position]| of_topic.iter().map(|(id, offset)| (id.index, *offset)).collect();
    positions.chunk_by(|a, b| a.0.topic == b.0.topic).map(|topic| (topic[0].0.topic, offsets(topic))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_stay_below_the_size_limit() {
        for per_topic in [1, 1000] {
            let topic = |number: u128| TopicId::from_bytes((number / per_topic).to_be_bytes());
            let positions: Vec<Position> =
                (0..5000).map(|n| (Partition { topic: topic(n), index: i32::MAX - n as i32 }, Offset::MAX)).collect();
            let parts = split_by_size(&positions, 10_000, position_bytes);
            assert_eq!(parts.concat(), positions);
            assert!(parts.len() <= 20 && parts.iter().all(|part| encode(&by_topic(part)).len() <= 10_003));
        }
    }
}
