//! Produce requests (API 0, versions 3 to 13). They have their own decoder, which shares record bytes and names with
//! the frame.

use bytes::Bytes;
use milepost_types::TopicId;

use super::reader::ProtocolReader;
use super::{ProtocolError, StrBytes, TopicRef};

/// Limits of one request. Without them, a valid frame with many empty topics would need much more memory than its size.
#[derive(Debug, Clone, Copy)]
pub struct ProduceLimits {
    /// For all topics of the request together, and for their number.
    pub partitions_max: usize,
}

impl Default for ProduceLimits {
    fn default() -> Self {
        ProduceLimits { partitions_max: 100_000 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProduceRequest {
    pub transactional_id: Option<StrBytes>,
    pub acks: i16,
    pub timeout_ms: i32,
    pub topics: Vec<ProduceTopic>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProduceTopic {
    /// An id since version 13.
    pub topic: TopicRef,
    pub partitions: Vec<ProducePartition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducePartition {
    pub index: i32,
    /// Record batches. Empty if the client sent null.
    pub records: Bytes,
}

/// Versions are flexible since this one: compact lengths and tagged fields (KIP-482).
const FLEXIBLE_SINCE: i16 = 9;

/// Topics are identified by id since this version (KIP-516).
const TOPIC_IDS_SINCE: i16 = 13;

/// Decodes the body of a Produce request.
///
/// # Errors
/// The bytes do not follow the schema, or exceed `limits`: close the connection.
pub fn decode(version: i16, body: Bytes, limits: &ProduceLimits) -> Result<ProduceRequest, ProtocolError> {
    let compact = version >= FLEXIBLE_SINCE;
    let mut reader = ProtocolReader::new(body);
    let transactional_id = if compact {
        reader.compact_nullable_string("transactional id")?
    } else {
        reader.nullable_string("transactional id")?
    };
    let acks = reader.i16("acks")?;
    let timeout_ms = reader.i32("timeout")?;
    let count = check_limit(reader.count(compact, 3, "topics")?, "topics of a request", limits.partitions_max)?;
    let mut topics = Vec::with_capacity(count);
    let mut partitions_left = limits.partitions_max;
    for _ in 0..count {
        let topic = read_topic(version, &mut reader)?;
        let count = reader.count(compact, 5, "partitions")?;
        let count = check_limit(count, "partitions of a request", partitions_left)?;
        partitions_left -= count;
        let mut partitions = Vec::with_capacity(count);
        for _ in 0..count {
            let index = reader.i32("partition")?;
            let records = reader.nullable_bytes(compact, "records")?.unwrap_or_default();
            if compact {
                reader.tagged_fields()?;
            }
            partitions.push(ProducePartition { index, records });
        }
        if compact {
            reader.tagged_fields()?;
        }
        topics.push(ProduceTopic { topic, partitions });
    }
    if compact {
        reader.tagged_fields()?;
    }
    Ok(ProduceRequest { transactional_id, acks, timeout_ms, topics })
}

fn read_topic(version: i16, reader: &mut ProtocolReader) -> Result<TopicRef, ProtocolError> {
    const NAME: &str = "topic name";
    if version >= TOPIC_IDS_SINCE {
        let id = reader.take(16, "topic id")?;
        let id: [u8; 16] = id[..].try_into().expect("sixteen bytes were taken");
        return Ok(TopicRef::Id(TopicId::from_bytes(id)));
    }
    let name =
        if version >= FLEXIBLE_SINCE { reader.compact_nullable_string(NAME)? } else { reader.nullable_string(NAME)? };
    name.map(TopicRef::Name).ok_or(ProtocolError::Invalid(NAME))
}

fn check_limit(count: usize, item: &'static str, max: usize) -> Result<usize, ProtocolError> {
    if count > max { Err(ProtocolError::TooMany { item, count, max }) } else { Ok(count) }
}
