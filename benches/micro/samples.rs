//! Inputs of the benchmarks.

use bytes::{BufMut, Bytes, BytesMut};
use milepost_shard::entry::encode_append_entry;
use milepost_shard::{
    BatchMetadata, CreatePartitions, ObjectAppend, PartitionBatches, ProducerSequence, ShardEntry, ShardState,
};
use milepost_storage::layout::SectionContents;
use milepost_types::{
    BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Partition, Producer, ShardId, Slot, TopicId, varint,
};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::{BufList, Codec, NO_SEQUENCE, patch};
use milepost_wire::protocol::fetch::{FetchPartition, FetchResponse, FetchTopic};
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef};

use crate::{NOW, PRODUCER};

const TOPIC: TopicId = TopicId::ZERO;

pub fn batch(value_bytes: usize, records: usize, producer: Producer, codec: Codec) -> Bytes {
    let value: Vec<u8> = (0..value_bytes).map(|i| ((i * 31) >> 2) as u8).collect();
    let records = vec![NewRecord::value(&value, NOW); records];
    let base_sequence = if producer.id >= 0 { 0 } else { NO_SEQUENCE };
    build::batch(&records, &BatchOptions { producer, base_sequence, codec, ..BatchOptions::default() })
}

/// A log with batches of 10 records of 1 KB, each with another key, and its end.
pub fn keyed_log(record_count: i64, codec: Codec) -> (Bytes, Offset) {
    const BATCH_RECORDS: usize = 10;
    let value: Vec<u8> = (0..1000).map(|i| ((i * 31) >> 2) as u8).collect();
    let mut log = BufList::new();
    for first in (0..record_count).step_by(BATCH_RECORDS) {
        let keys: Vec<[u8; 8]> = (first..).take(BATCH_RECORDS).map(i64::to_be_bytes).collect();
        let records: Vec<_> = keys.iter().map(|key| NewRecord::new(key, &value, NOW)).collect();
        let batch = build::batch(&records, &BatchOptions { codec, ..BatchOptions::default() });
        patch::append_patched(&batch, Offset(first), LeaderEpoch(1), None, &mut log).expect("valid batch");
    }
    (log.to_vec().into(), Offset(record_count))
}

/// The body of a Produce request of version 9 with one topic.
pub fn produce_body(partitions: usize, records_bytes: usize) -> Bytes {
    let records = vec![7u8; records_bytes];
    let mut out = BytesMut::new();
    out.put_u8(0);
    out.put_i16(-1);
    out.put_i32(30_000);
    out.put_slice(&[2, 2, b't']);
    put_compact_length(&mut out, partitions);
    for index in 0..partitions as i32 {
        out.put_i32(index);
        put_compact_length(&mut out, records.len());
        out.put_slice(&records);
        out.put_u8(0);
    }
    out.put_slice(&[0, 0]);
    out.freeze()
}

/// A compact length: an unsigned varint of the length plus one (KIP-482).
fn put_compact_length(out: &mut BytesMut, length: usize) {
    varint::put(out, length as u64 + 1);
}

pub fn fetch_response(partitions: i32, batch: &Bytes) -> FetchResponse {
    let partition = |index| {
        let mut records = BufList::new();
        patch::append_patched(batch, Offset(5), LeaderEpoch(1), None, &mut records).expect("valid batch");
        FetchPartition { records, ..FetchPartition::failed(index, ErrorCode::None) }
    };
    let topic = FetchTopic {
        topic: TopicRef::Name(StrBytes::from_static_str("t")),
        partitions: (0..partitions).map(partition).collect(),
    };
    let topics = vec![topic];
    FetchResponse { throttle_time_ms: 0, error: ErrorCode::None, session_id: 0, topics, node_endpoints: Vec::new() }
}

/// An append of `batches` batches of ten records each to the first `partitions` partitions.
pub fn append(
    broker: i32,
    sequence: u64,
    partitions: u32,
    batches: usize,
    producer: Producer,
    append_number: i32,
) -> ObjectAppend {
    const RECORDS: u32 = 10;
    const BYTES: u32 = 10_300;
    let batch = |n: usize| BatchMetadata {
        len: BYTES,
        offset_count: RECORDS,
        max_timestamp: NOW + n as i64,
        sequence: Some(ProducerSequence {
            producer,
            base_sequence: (append_number * batches as i32 + n as i32) * RECORDS as i32,
            transaction: None,
        }),
    };
    let part = |slot: u32| PartitionBatches {
        slot: Slot(slot),
        start: u64::from(slot) * u64::from(BYTES) * batches as u64,
        batches: (0..batches).map(batch).collect(),
    };
    let object =
        ObjectId { broker: BrokerId(broker), epoch: BrokerEpoch(1), sequence, attempt: 1, ..ObjectId::default() };
    ObjectAppend { object, previous_sequence: sequence - 1, parts: (0..partitions).map(part).collect() }
}

pub fn empty_state(partitions: i32) -> ShardState {
    let create =
        CreatePartitions { topic: TOPIC, partitions: (0..partitions).collect(), ..CreatePartitions::default() };
    let mut state = ShardState::default();
    state.apply(1, &ShardEntry::CreatePartitions(create).encode()).expect("valid entry");
    state
}

/// A state after `appends` appends to every partition by one producer.
pub fn filled_state(partitions: u32, appends: u64) -> ShardState {
    let mut state = empty_state(partitions as i32);
    for sequence in 1..=appends {
        let append = append(2, sequence, partitions, 1, PRODUCER, sequence as i32 - 1);
        state.apply(1, &encode_append_entry(NOW, &append.encode())).expect("valid entry");
    }
    state
}

pub fn section_contents(partitions: i32, bytes: usize) -> Vec<SectionContents> {
    let records = Bytes::from(vec![3u8; bytes]);
    let contents = |index| SectionContents {
        shard: ShardId(1),
        partition: Partition { topic: TOPIC, index },
        slices: vec![records.clone()],
        crc32c: None,
        batch_count: 1,
        record_count: 10,
        min_timestamp: NOW,
        max_timestamp: NOW,
    };
    (0..partitions).map(contents).collect()
}
