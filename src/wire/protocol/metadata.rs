//! The codec of Metadata responses, which may contain millions of partitions. The generated codec needs several allocations
//! for each of them.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use kafka_protocol::protocol::Encodable;
use milepost_base::metrics::RequestTrace;
use milepost_types::BrokerId;

use super::{ErrorCode, ProtocolError};
use crate::batch::BufList;

const FLEXIBLE_SINCE: i16 = 9;

/// A large response consists of buffers of about this length. A single one would be copied whenever it grows.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct TopicMetadata {
    /// Without partitions.
    pub topic: MetadataResponseTopic,
    pub partitions: Vec<PartitionRun>,
}

/// Consecutive partitions that differ only in their leaders.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionRun {
    pub first: MetadataResponsePartition,
    /// The leader of each partition, the first one included.
    pub leaders: Vec<Option<BrokerId>>,
}

/// Begins the replicas with the leader, if that is one of them.
pub fn list_leader_first(partition: &mut MetadataResponsePartition) {
    let position = partition.replica_nodes.iter().position(|replica| *replica == partition.leader_id);
    partition.replica_nodes.rotate_left(position.unwrap_or(0));
}

/// `response` is without topics. `list_leader_first` applies to the runs that `begins_with_leader` selects by their
/// first index.
///
/// # Errors
/// A field is set that this version does not have: a bug of the caller.
pub fn encode(
    version: i16,
    response: &MetadataResponse,
    topics: &[TopicMetadata],
    begins_with_leader: impl Fn(&MetadataResponseTopic, i32) -> bool,
) -> Result<BufList, ProtocolError> {
    let mut chunks = BufList::new();
    let mut out = BytesMut::new();
    let response_end = match version {
        ..=7 => 0,
        8 => 4,
        9 | 10 => 5,
        11 | 12 => 1,
        _ => 3,
    };
    let end = begin_array(&mut out, version, response, response_end, topics.len())?;
    for TopicMetadata { topic, partitions } in topics {
        RequestTrace::record_error(topic.error_code);
        let count = partitions.iter().map(|run| run.leaders.len()).sum();
        let topic_end = match version {
            ..=7 => 0,
            8 => 4,
            _ => 5,
        };
        let end = begin_array(&mut out, version, topic, topic_end, count)?;
        for run in partitions {
            put_partitions(&mut out, version, run, begins_with_leader(topic, run.first.partition_index))?;
        }
        out.put(end);
        if out.len() >= CHUNK_BYTES {
            chunks.push(std::mem::replace(&mut out, BytesMut::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4)).freeze());
        }
    }
    out.put(end);
    chunks.push(out.freeze());
    Ok(chunks)
}

/// Encodes a message up to its last array, which is empty, and begins an array of `len` elements instead. Returns the rest
/// of the message, which is `end_bytes` long.
fn begin_array(
    out: &mut BytesMut,
    version: i16,
    message: &impl Encodable,
    end_bytes: usize,
    len: usize,
) -> Result<BytesMut, ProtocolError> {
    put(out, version, message)?;
    // Copied: if the two shared their memory, each further write to `out` would copy all of it.
    let end = BytesMut::from(&out[out.len() - end_bytes..]);
    out.truncate(out.len() - end_bytes);
    if version >= FLEXIBLE_SINCE {
        out.truncate(out.len() - 1);
        milepost_types::varint::put(out, len as u64 + 1);
    } else {
        out.truncate(out.len() - 4);
        out.put_i32(len as i32);
    }
    Ok(end)
}

/// Encodes one partition for each leader, and copies it with the index of each of the others.
fn put_partitions(
    out: &mut BytesMut,
    version: i16,
    run: &PartitionRun,
    begins_with_leader: bool,
) -> Result<(), ProtocolError> {
    let mut by_leader: BTreeMap<Option<BrokerId>, BytesMut> = BTreeMap::new();
    for (index, leader) in (run.first.partition_index..).zip(&run.leaders) {
        let error = if leader.is_some() { ErrorCode::None } else { ErrorCode::LeaderNotAvailable };
        RequestTrace::record_error(error.code());
        let encoded = by_leader.entry(*leader).or_default();
        if encoded.is_empty() {
            let id = leader.map_or(-1, |leader| leader.0);
            let mut partition = run.first.clone().with_error_code(error.code()).with_leader_id(id.into());
            if begins_with_leader {
                list_leader_first(&mut partition);
            }
            put(encoded, version, &partition)?;
        }
        encoded[2..6].copy_from_slice(&index.to_be_bytes());
        out.put_slice(encoded);
    }
    Ok(())
}

fn put(out: &mut BytesMut, version: i16, message: &impl Encodable) -> Result<(), ProtocolError> {
    message.encode(out, version).map_err(|error| ProtocolError::Codec(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::StrBytes;

    fn partition(epoch: i32, replicas: &[i32]) -> MetadataResponsePartition {
        MetadataResponsePartition::default()
            .with_leader_epoch(epoch)
            .with_replica_nodes(replicas.iter().map(|id| (*id).into()).collect())
            .with_isr_nodes(replicas[1..].iter().map(|id| (*id).into()).collect())
    }

    #[test]
    fn a_leader_that_is_a_replica_can_be_listed_first() {
        let leaders = [2, 3, 9, 2].map(|id| Some(BrokerId(id))).to_vec();
        let partitions = vec![PartitionRun { first: partition(7, &[1, 2, 3]), leaders }];
        let topics = [TopicMetadata { topic: MetadataResponseTopic::default(), partitions }];
        let encoded = encode(12, &MetadataResponse::default(), &topics, |_, _| true).unwrap();
        let decoded: MetadataResponse = crate::protocol::decode(12, encoded.to_vec().into()).unwrap();
        let replicas =
            decoded.topics[0].partitions.iter().map(|of| Vec::from_iter(of.replica_nodes.iter().map(|id| id.0)));
        assert_eq!(Vec::from_iter(replicas), [[2, 3, 1], [3, 1, 2], [1, 2, 3], [2, 3, 1]]);
    }

    #[test]
    fn every_version_is_encoded_as_by_the_generated_codec() {
        let runs = [
            PartitionRun { first: partition(7, &[1, 2, 3]), leaders: vec![Some(BrokerId(2)); 8000] },
            PartitionRun {
                first: partition(8, &[4]).with_partition_index(8000),
                leaders: vec![None, Some(BrokerId(4)), Some(BrokerId(5))],
            },
        ];
        let topic = |name| MetadataResponseTopic::default().with_name(Some(StrBytes::from_static_str(name).into()));
        let topics = [
            TopicMetadata { topic: topic("t").with_topic_authorized_operations(9), partitions: runs.to_vec() },
            TopicMetadata { topic: topic("unknown").with_error_code(3), partitions: Vec::new() },
        ];
        let expected_topics = topics.iter().map(|TopicMetadata { topic, partitions }| {
            let partitions = partitions.iter().flat_map(|PartitionRun { first, leaders }| {
                (first.partition_index..).zip(leaders).map(|(index, leader)| {
                    let partition = first.clone().with_partition_index(index);
                    match leader {
                        Some(leader) => partition.with_leader_id(leader.0.into()),
                        None => partition.with_leader_id((-1).into()).with_error_code(5),
                    }
                })
            });
            topic.clone().with_partitions(partitions.collect())
        });
        let expected_topics: Vec<_> = expected_topics.collect();
        for version in 0..=13 {
            let without_operations = |mut topic: MetadataResponseTopic| {
                if version < 8 {
                    topic.topic_authorized_operations = i32::MIN;
                }
                topic
            };
            let with_topic =
                |TopicMetadata { topic, partitions }| TopicMetadata { topic: without_operations(topic), partitions };
            let topics: Vec<TopicMetadata> = topics.iter().cloned().map(with_topic).collect();
            let response = MetadataResponse::default().with_controller_id(3.into());
            for count in 0..=topics.len() {
                let expected: Vec<_> = expected_topics[..count].iter().cloned().map(without_operations).collect();
                let expected = crate::protocol::encode(version, &response.clone().with_topics(expected)).unwrap();
                let encoded = encode(version, &response, &topics[..count], |_, _| false).unwrap();
                assert_eq!(encoded.to_vec(), expected.to_vec(), "version {version}, {count} topics");
            }
        }
    }
}
