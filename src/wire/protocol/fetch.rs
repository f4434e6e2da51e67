//! Fetch responses (API 1, versions 4 to 18). They have their own encoder, which shares the record bytes instead of
//! copying them.

use bytes::BytesMut;
use milepost_types::{BrokerId, LeaderEpoch, Offset};

use super::writer::ProtocolWriter;
use super::{ErrorCode, ProtocolError, StrBytes, TopicRef};
use crate::batch::BufList;

#[derive(Debug)]
pub struct FetchResponse {
    pub throttle_time_ms: i32,
    pub error: ErrorCode,
    /// 0 outside a fetch session.
    pub session_id: i32,
    pub topics: Vec<FetchTopic>,
    /// Addresses of the leaders in `current_leader` (KIP-951). Sent since version 16.
    pub node_endpoints: Vec<NodeEndpoint>,
}

#[derive(Debug)]
pub struct FetchTopic {
    /// By name or id, as in the request.
    pub topic: TopicRef,
    pub partitions: Vec<FetchPartition>,
}

#[derive(Debug)]
pub struct FetchPartition {
    pub index: i32,
    pub error: ErrorCode,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start_offset: Offset,
    /// `None` for consumers that read uncommitted records.
    pub aborted_transactions: Option<Vec<AbortedTransaction>>,
    pub preferred_read_replica: Option<BrokerId>,
    /// Record batches with their offsets and timestamps already set.
    pub records: BufList,
    /// Where the client's log diverges from the broker's. Sent since version 12.
    pub diverging_epoch: Option<EpochEnd>,
    /// Set if the request was sent to the wrong broker. Sent since version 12.
    pub current_leader: Option<CurrentLeader>,
}

impl FetchPartition {
    /// The response for a partition with an error.
    pub fn failed(index: i32, error: ErrorCode) -> Self {
        FetchPartition {
            index,
            error,
            high_watermark: Offset(-1),
            last_stable_offset: Offset(-1),
            log_start_offset: Offset(-1),
            aborted_transactions: None,
            preferred_read_replica: None,
            records: BufList::new(),
            diverging_epoch: None,
            current_leader: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: i64,
    pub first_offset: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    pub epoch: LeaderEpoch,
    pub end_offset: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentLeader {
    pub leader: BrokerId,
    pub epoch: LeaderEpoch,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEndpoint {
    pub node: BrokerId,
    pub host: StrBytes,
    pub port: u16,
    pub rack: Option<StrBytes>,
}

/// Versions are flexible since this one: compact lengths and tagged fields (KIP-482).
const FLEXIBLE_SINCE: i16 = 12;

/// Topics are identified by id since this version (KIP-516).
const TOPIC_IDS_SINCE: i16 = 13;

/// Encodes the body of a Fetch response.
///
/// # Errors
/// `Invalid` if a topic has an id in a version with names, or a name in a version with ids.
pub fn encode(version: i16, response: FetchResponse) -> Result<BufList, ProtocolError> {
    encode_with_field(version, response, None)
}

/// As [`encode`], with a further tagged field. Only flexible versions can have one.
pub fn encode_with_field(
    version: i16,
    response: FetchResponse,
    field: Option<(u32, BufList)>,
) -> Result<BufList, ProtocolError> {
    let compact = version >= FLEXIBLE_SINCE;
    // Enough for an empty response.
    let mut out = BufList::from(BytesMut::with_capacity(128));
    let mut writer = ProtocolWriter::new(&mut out, compact);
    writer.i32(response.throttle_time_ms);
    if version >= 7 {
        writer.error(response.error);
        writer.i32(response.session_id);
    }
    writer.length(Some(response.topics.len()));
    for topic in response.topics {
        match topic.topic {
            TopicRef::Name(name) if version < TOPIC_IDS_SINCE => writer.string(&name),
            TopicRef::Id(id) if version >= TOPIC_IDS_SINCE => writer.raw(id.as_bytes()),
            _ => return Err(ProtocolError::Invalid("topic reference for this version of Fetch")),
        }
        writer.length(Some(topic.partitions.len()));
        for partition in topic.partitions {
            write_partition(version, partition, &mut writer);
        }
        writer.no_tagged_fields();
    }
    if compact {
        let has_endpoints = version >= 16 && !response.node_endpoints.is_empty();
        let endpoints = has_endpoints.then(|| (0, encode_endpoints(&response.node_endpoints)));
        writer.varint(u32::from(has_endpoints) + u32::from(field.is_some()));
        endpoints.into_iter().chain(field).for_each(|(tag, body)| writer.tagged(tag, body));
    }
    Ok(out)
}

fn write_partition(version: i16, partition: FetchPartition, writer: &mut ProtocolWriter<'_>) {
    writer.i32(partition.index);
    writer.error(partition.error);
    writer.i64(partition.high_watermark.0);
    writer.i64(partition.last_stable_offset.0);
    if version >= 5 {
        writer.i64(partition.log_start_offset.0);
    }
    writer.length(partition.aborted_transactions.as_ref().map(Vec::len));
    for aborted in partition.aborted_transactions.iter().flatten() {
        writer.i64(aborted.producer_id);
        writer.i64(aborted.first_offset.0);
        writer.no_tagged_fields();
    }
    if version >= 11 {
        writer.i32(partition.preferred_read_replica.map_or(-1, |broker| broker.0));
    }
    writer.records(partition.records);
    if version >= FLEXIBLE_SINCE {
        let diverging = partition.diverging_epoch.map(|end| encode_pair(end.epoch.0, &end.end_offset.0.to_be_bytes()));
        let leader = partition.current_leader.map(|leader| encode_pair(leader.leader.0, &leader.epoch.0.to_be_bytes()));
        writer.varint(u32::from(diverging.is_some()) + u32::from(leader.is_some()));
        for (tag, body) in [(0, diverging), (1, leader)] {
            if let Some(body) = body {
                writer.tagged(tag, body);
            }
        }
    }
}

/// An encoded structure with a number and `second`, without tagged fields.
fn encode_pair(first: i32, second: &[u8]) -> BufList {
    let mut out = BufList::new();
    out.put(&first.to_be_bytes());
    out.put(second);
    out.put(&[0]);
    out
}

fn encode_endpoints(nodes: &[NodeEndpoint]) -> BufList {
    let mut out = BufList::new();
    let mut writer = ProtocolWriter::new(&mut out, true);
    writer.length(Some(nodes.len()));
    for node in nodes {
        writer.i32(node.node.0);
        writer.string(&node.host);
        writer.i32(i32::from(node.port));
        match &node.rack {
            Some(rack) => writer.string(rack),
            None => writer.length(None),
        }
        writer.no_tagged_fields();
    }
    out
}
