//! Encoding of queries to replicas on other brokers, and of the responses. They need a few bytes per partition and
//! about 15 per pointer.

use bytes::{BufMut, Bytes, BytesMut};
use milepost_shard::{put_pointers, read_pointers};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{LeaderEpoch, Offset, Partition, Producer, ShardId, TopicId};

use crate::replica::query::{
    self, AbortedProducer, ActiveProducer, FetchedPointers, PartitionQuery, QueryError, QueryKind, QueryResponse,
    QueryResponses,
};

/// Maximum number of queries in a frame.
const QUERIES_MAX: usize = 1 << 20;
/// Maximum number of pointers in a frame. Partitions beyond it only report that they have more data, as in Kafka when a
/// fetch response is full.
pub(super) const POINTERS_MAX: usize = 8192;
/// A response to another broker ends after this many pointers, producers and aborted transactions. The broker then
/// repeats the queries without a response. An item has at most 120 bytes, so the response fits in a frame.
pub(super) const ITEMS_MAX: usize = 1 << 18;

/// Consistency of a remote query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// After a read index.
    Linearizable,
    /// From applied state, once at least `floor` is applied. Waits for `bytes_min` bytes.
    Applied { floor: u64, bytes_min: usize, wait_ms: u64 },
}

pub(super) fn encode_queries(shard: ShardId, mode: ReadMode, queries: &[PartitionQuery]) -> Bytes {
    let mut out = BytesMut::with_capacity(32 + queries.len() * 8);
    varint::put(&mut out, shard.into());
    match mode {
        ReadMode::Linearizable => out.put_u8(0),
        ReadMode::Applied { floor, bytes_min, wait_ms } => {
            out.put_u8(1);
            for number in [floor, bytes_min as u64, wait_ms] {
                varint::put(&mut out, number);
            }
        }
    }
    varint::put(&mut out, queries.len() as u64);
    let mut topic = TopicId::ZERO;
    for query in queries {
        let same_topic = query.partition.topic == topic;
        topic = query.partition.topic;
        out.put_u8(kind_number(&query.kind) << 2 | u8::from(query.read_committed) << 1 | u8::from(same_topic));
        if !same_topic {
            out.put_slice(topic.as_bytes());
        }
        varint::put_signed(&mut out, query.partition.index.into());
        varint::put_signed(&mut out, query.client_epoch.into());
        match query.kind {
            QueryKind::Fetch { offset, bytes_max } => {
                varint::put_signed(&mut out, offset.0);
                varint::put(&mut out, bytes_max as u64);
            }
            QueryKind::FromTimestamp(time) => varint::put_signed(&mut out, time),
            QueryKind::EpochEnd(epoch) => varint::put_signed(&mut out, epoch.into()),
            QueryKind::LatestOffset | QueryKind::EarliestOffset | QueryKind::MaxTimestamp | QueryKind::Producers => {}
        }
    }
    out.freeze()
}

/// Decodes the part after the shard id.
pub(super) fn decode_queries(bytes: &[u8]) -> Result<(ReadMode, Vec<PartitionQuery>), MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let mode = match r.byte()? {
        0 => ReadMode::Linearizable,
        1 => ReadMode::Applied { floor: r.u64()?, bytes_min: r.int()?, wait_ms: r.u64()? },
        _ => return Err(MalformedBytes),
    };
    let count = r.count(3)?;
    if count > QUERIES_MAX {
        return Err(MalformedBytes);
    }
    let mut topic = TopicId::ZERO;
    let mut queries = Vec::with_capacity(count);
    for _ in 0..count {
        let tag = r.byte()?;
        if tag & 1 == 0 {
            topic = TopicId::from_bytes(r.array()?);
        }
        let partition = Partition { topic, index: read_i32(&mut r)? };
        let client_epoch = LeaderEpoch(read_i32(&mut r)?);
        let kind = match tag >> 2 {
            0 => QueryKind::Fetch { offset: Offset(r.signed()?), bytes_max: r.int()? },
            1 => QueryKind::LatestOffset,
            2 => QueryKind::EarliestOffset,
            3 => QueryKind::FromTimestamp(r.signed()?),
            4 => QueryKind::MaxTimestamp,
            5 => QueryKind::EpochEnd(LeaderEpoch(read_i32(&mut r)?)),
            6 => QueryKind::Producers,
            _ => return Err(MalformedBytes),
        };
        queries.push(PartitionQuery { partition, client_epoch, read_committed: tag & 2 != 0, kind });
    }
    r.finish()?;
    Ok((mode, queries))
}

fn kind_number(kind: &QueryKind) -> u8 {
    match kind {
        QueryKind::Fetch { .. } => 0,
        QueryKind::LatestOffset => 1,
        QueryKind::EarliestOffset => 2,
        QueryKind::FromTimestamp(_) => 3,
        QueryKind::MaxTimestamp => 4,
        QueryKind::EpochEnd(_) => 5,
        QueryKind::Producers => 6,
    }
}

fn read_i32(r: &mut VarintReader) -> Result<i32, MalformedBytes> {
    r.signed_int::<i32>()
}

// The first byte of a response.
const FETCHED: u8 = 0;
const OFFSET: u8 = 1;
const POINTERS: u8 = 2;
const UNAVAILABLE: u8 = 3;
const UNKNOWN_LEADER_EPOCH: u8 = 4;
const OFFSET_OUT_OF_RANGE: u8 = 5;
const PRODUCERS: u8 = 6;

// Flags of fetched pointers.
const HAS_MORE: u8 = 1;
const IS_AHEAD: u8 = 2;
const HAS_ABORTED: u8 = 4;

/// `applied` is the replica's applied index. The responses contain no later changes.
pub(super) fn encode_responses(applied: u64, responses: &QueryResponses) -> Bytes {
    let mut out = BytesMut::with_capacity(16 + responses.len() * 8);
    varint::put(&mut out, applied);
    let mut pointers_left = POINTERS_MAX;
    for response in responses {
        match response {
            Ok(QueryResponse::Fetched(fetched)) => {
                out.put_u8(FETCHED);
                for offset in [fetched.log_start_offset, fetched.last_stable_offset, fetched.high_watermark] {
                    varint::put_signed(&mut out, offset.0);
                }
                let sent = fetched.pointers.len().min(pointers_left);
                let has_more = fetched.has_more || sent < fetched.pointers.len();
                let has_aborted = !fetched.aborted.is_empty();
                let flags = [(HAS_MORE, has_more), (IS_AHEAD, fetched.is_ahead), (HAS_ABORTED, has_aborted)];
                out.put_u8(flags.into_iter().filter(|(_, set)| *set).fold(0, |all, (flag, _)| all | flag));
                put_pointers(&mut out, fetched.pointers[..sent].iter());
                if has_aborted {
                    encode_aborted(&mut out, &fetched.aborted);
                }
                pointers_left -= sent;
            }
            Ok(QueryResponse::Offset { epoch, offset }) => {
                out.put_u8(OFFSET);
                varint::put_signed(&mut out, (*epoch).into());
                varint::put_signed(&mut out, offset.0);
            }
            Ok(QueryResponse::Pointers { start, pointers }) => {
                out.put_u8(POINTERS);
                varint::put_signed(&mut out, start.0);
                put_pointers(&mut out, pointers.iter());
            }
            Ok(QueryResponse::Producers(producers)) => {
                out.put_u8(PRODUCERS);
                encode_producers(&mut out, producers);
            }
            Err(QueryError::Unavailable) => out.put_u8(UNAVAILABLE),
            Err(QueryError::UnknownLeaderEpoch) => out.put_u8(UNKNOWN_LEADER_EPOCH),
            Err(QueryError::OffsetOutOfRange) => out.put_u8(OFFSET_OUT_OF_RANGE),
        }
    }
    out.freeze()
}

/// Returns the applied index and responses of the matching types to all queries or the first of them, at least one.
pub(super) fn decode_responses(
    queries: &[PartitionQuery],
    bytes: &[u8],
) -> Result<(u64, QueryResponses), MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let applied = r.u64()?;
    let mut responses = QueryResponses::new();
    for query in queries {
        if r.remaining() == 0 && !responses.is_empty() {
            break;
        }
        responses.push(decode_response(query, &mut r)?);
    }
    r.finish()?;
    Ok((applied, responses))
}

fn decode_response(
    query: &PartitionQuery,
    r: &mut VarintReader,
) -> Result<Result<QueryResponse, QueryError>, MalformedBytes> {
    Ok(match (r.byte()?, query.kind) {
        (FETCHED, QueryKind::Fetch { offset, .. }) => {
            let log_start_offset = Offset(r.signed()?);
            let last_stable_offset = Offset(r.signed()?);
            let high_watermark = Offset(r.signed()?);
            let flags = r.byte()?;
            let pointers = read_pointers(r)?;
            let bytes = pointers.iter().map(|pointer| query::bytes_from_offset(pointer, offset));
            Ok(QueryResponse::Fetched(FetchedPointers {
                high_watermark,
                last_stable_offset,
                log_start_offset,
                bytes: bytes.fold(0, usize::saturating_add),
                pointers,
                aborted: if flags & HAS_ABORTED != 0 { decode_aborted(r)? } else { Vec::new() },
                has_more: flags & HAS_MORE != 0,
                is_ahead: flags & IS_AHEAD != 0,
            }))
        }
        (OFFSET, QueryKind::LatestOffset | QueryKind::EarliestOffset | QueryKind::EpochEnd(_)) => {
            Ok(QueryResponse::Offset { epoch: LeaderEpoch(read_i32(r)?), offset: Offset(r.signed()?) })
        }
        (POINTERS, QueryKind::FromTimestamp(_) | QueryKind::MaxTimestamp) => {
            Ok(QueryResponse::Pointers { start: Offset(r.signed()?), pointers: read_pointers(r)? })
        }
        (PRODUCERS, QueryKind::Producers) => Ok(QueryResponse::Producers(decode_producers(r)?)),
        (UNAVAILABLE, _) => Err(QueryError::Unavailable),
        (UNKNOWN_LEADER_EPOCH, _) => Err(QueryError::UnknownLeaderEpoch),
        (OFFSET_OUT_OF_RANGE, _) => Err(QueryError::OffsetOutOfRange),
        _ => return Err(MalformedBytes),
    })
}

fn encode_aborted(out: &mut BytesMut, aborted: &[AbortedProducer]) {
    varint::put(out, aborted.len() as u64);
    let mut previous = 0;
    for producer in aborted {
        varint::put_signed(out, producer.producer_id);
        varint::put_signed(out, producer.first_offset.0.wrapping_sub(previous));
        previous = producer.first_offset.0;
    }
}

fn decode_aborted(r: &mut VarintReader) -> Result<Vec<AbortedProducer>, MalformedBytes> {
    let count = r.count(2)?;
    let mut first_offset = Offset(0);
    let mut decode_one = || {
        let producer_id = r.signed()?;
        first_offset = Offset(first_offset.0.wrapping_add(r.signed()?));
        Ok(AbortedProducer { producer_id, first_offset })
    };
    (0..count).map(|_| decode_one()).collect()
}

fn encode_producers(out: &mut BytesMut, producers: &[ActiveProducer]) {
    varint::put(out, producers.len() as u64);
    for active in producers {
        varint::put_signed(out, active.producer.id);
        varint::put_signed(out, active.producer.epoch.into());
        varint::put_signed(out, active.last_sequence.into());
        varint::put_signed(out, active.last_timestamp);
        varint::put_signed(out, active.coordinator_epoch.into());
        varint::put_signed(out, active.txn_start_offset.map_or(-1, |offset| offset.0));
    }
}

fn decode_producers(r: &mut VarintReader) -> Result<Vec<ActiveProducer>, MalformedBytes> {
    let count = r.count(6)?;
    let mut decode_one = || {
        let id = r.signed()?;
        let epoch = r.signed_int::<i16>()?;
        Ok(ActiveProducer {
            producer: Producer { id, epoch },
            last_sequence: read_i32(r)?,
            last_timestamp: r.signed()?,
            coordinator_epoch: LeaderEpoch(read_i32(r)?),
            txn_start_offset: Some(Offset(r.signed()?)).filter(|first| *first >= Offset(0)),
        })
    };
    (0..count).map(|_| decode_one()).collect()
}
