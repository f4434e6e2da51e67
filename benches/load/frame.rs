//! A Produce request that is encoded once. Each time it is sent only a few numbers are overwritten.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{BufMut, BytesMut};
use milepost_types::{Producer, varint};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::{Codec, HEADER_BYTES};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::producer::ProducerPlan;

const PRODUCE: i16 = 0;
pub const VERSION: i16 = 12;
/// Positions of producer id, producer epoch and base sequence in a batch.
const PRODUCER_POSITION: usize = 43;
const SEQUENCE_POSITION: usize = 53;
const CORRELATION_POSITION: usize = 8;
const SEND_TIME_BYTES: usize = 8;
/// Placeholder for the send time; its position is found by searching for it.
const SEND_TIME_PLACEHOLDER: [u8; SEND_TIME_BYTES] = *b"\xf1\xf2stamp\xf3";

/// Size and number of the records in a batch.
#[derive(Clone, Copy)]
pub struct BatchShape {
    pub value_bytes: usize,
    pub batch_records: usize,
    /// Compressed batches have text, and no send time.
    pub codec: Codec,
}

impl BatchShape {
    /// Records of 1 KB that fill a batch of 64 KB.
    pub const FULL_64_KB: BatchShape = BatchShape { value_bytes: 1024, batch_records: 63, codec: Codec::None };

    pub fn batch(&self, producer: Producer) -> Vec<u8> {
        self.batch_of(producer, false)
    }

    fn batch_of(&self, producer: Producer, transactional: bool) -> Vec<u8> {
        let BatchShape { value_bytes, batch_records, codec } = *self;
        let values = if codec == Codec::None {
            let mut value: Vec<u8> = (0..value_bytes).map(|i| ((i * 131) >> 3) as u8).collect();
            value[..SEND_TIME_BYTES].copy_from_slice(&SEND_TIME_PLACEHOLDER);
            value.repeat(batch_records)
        } else {
            json_events(value_bytes * batch_records)
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as i64);
        let records: Vec<_> = values.chunks(value_bytes).map(|value| NewRecord::value(value, now)).collect();
        let base_sequence = if producer.id >= 0 { 0 } else { -1 };
        build::batch(&records, &BatchOptions { producer, base_sequence, transactional, codec, control: false }).to_vec()
    }
}

/// Text that compresses like the events of an application.
fn json_events(bytes: usize) -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(1);
    let events = std::iter::repeat_with(|| {
        let (id, user, amount) = (random.random::<u64>(), random.random::<u16>(), random.random::<u8>());
        let status = ["created", "paid", "shipped", "cancelled"][random.random_range(0..4)];
        format!(r#"{{"order":"{id:x}","customer":{user},"status":"{status}","amount":{amount},"currency":"EUR"}}"#)
    });
    events.flat_map(String::into_bytes).take(bytes).collect()
}

/// Position of the send time in every batch of this shape.
pub fn send_time_position(batch: &[u8]) -> usize {
    let position = batch[HEADER_BYTES..].windows(SEND_TIME_BYTES).position(|bytes| bytes == SEND_TIME_PLACEHOLDER);
    HEADER_BYTES + position.expect("every batch has a send time")
}

/// The send time in a batch, in nanoseconds since the start of the run.
pub fn read_send_time(batch: &[u8], send_time_position: usize) -> u64 {
    let bytes = batch[send_time_position..send_time_position + SEND_TIME_BYTES].try_into().expect("eight bytes");
    u64::from_be_bytes(bytes)
}

pub struct ProduceFrame {
    bytes: BytesMut,
    batches: Vec<std::ops::Range<usize>>,
    send_time_position: Option<usize>,
}

impl ProduceFrame {
    /// A request with one batch for each partition of the plan and acks=all.
    pub fn new(plan: &ProducerPlan, producer: Producer) -> ProduceFrame {
        let ProducerPlan { client_id, topic, partitions, .. } = plan;
        let batch = plan.shape.batch_of(producer, plan.transactions.is_some());
        let mut bytes = BytesMut::new();
        let mut batches = Vec::with_capacity(partitions.len());
        bytes.put_i32(0);
        bytes.put_i16(PRODUCE);
        bytes.put_i16(VERSION);
        bytes.put_i32(0);
        bytes.put_i16(client_id.len() as i16);
        bytes.put_slice(client_id.as_bytes());
        bytes.put_u8(0);
        match &plan.transactions {
            Some((id, _)) => {
                put_compact_length(&mut bytes, id.len());
                bytes.put_slice(id.as_bytes());
            }
            None => bytes.put_u8(0),
        }
        bytes.put_i16(-1);
        bytes.put_i32(30_000);
        put_compact_length(&mut bytes, 1);
        put_compact_length(&mut bytes, topic.len());
        bytes.put_slice(topic.as_bytes());
        put_compact_length(&mut bytes, partitions.len());
        for partition in partitions {
            bytes.put_i32(*partition);
            put_compact_length(&mut bytes, batch.len());
            batches.push(bytes.len()..bytes.len() + batch.len());
            bytes.put_slice(&batch);
            bytes.put_u8(0);
        }
        bytes.put_slice(&[0, 0]);
        let length = bytes.len() as i32 - 4;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        let send_time_position = (plan.shape.codec == Codec::None).then(|| send_time_position(&batch));
        ProduceFrame { bytes, batches, send_time_position }
    }

    pub fn batch_bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.len()).sum()
    }

    /// Changes the producer id and epoch of all batches.
    pub fn set_producer(&mut self, producer: Producer) {
        for range in &self.batches {
            let batch = &mut self.bytes[range.clone()];
            batch[PRODUCER_POSITION..PRODUCER_POSITION + 8].copy_from_slice(&producer.id.to_be_bytes());
            batch[PRODUCER_POSITION + 8..SEQUENCE_POSITION].copy_from_slice(&producer.epoch.to_be_bytes());
        }
    }

    /// The request with a new correlation id, sequence and send time. All batches have the same sequence.
    pub fn patch(&mut self, correlation: i32, sequence: i32, send_time: u64) -> &[u8] {
        self.bytes[CORRELATION_POSITION..CORRELATION_POSITION + 4].copy_from_slice(&correlation.to_be_bytes());
        for range in &self.batches {
            let batch = &mut self.bytes[range.clone()];
            batch[SEQUENCE_POSITION..SEQUENCE_POSITION + 4].copy_from_slice(&sequence.to_be_bytes());
            if let Some(position) = self.send_time_position {
                batch[position..position + SEND_TIME_BYTES].copy_from_slice(&send_time.to_be_bytes());
            }
            build::write_crc(batch);
        }
        &self.bytes
    }
}

/// A compact length: an unsigned varint of the length plus one (KIP-482).
fn put_compact_length(out: &mut BytesMut, length: usize) {
    varint::put(out, length as u64 + 1);
}
