//! An idempotent producer for one topic.

use std::collections::VecDeque;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use milepost_base::kafka_client::partitioner::partition_of;
use milepost_base::kafka_client::requests::{check_produced, produce_request};
use milepost_types::{Producer, increment_sequence};
use milepost_wire::batch::Codec;
use milepost_wire::batch::build::{self, BatchOptions};
use milepost_wire::batch::records::Record;
use milepost_wire::protocol::ErrorCode;

use crate::any_broker::AnyBroker;
use crate::kafka_client::{NO_RESULT, check_error};
use crate::partitions::Partitions;
use crate::write::args::Compression;

/// Below the default of `max.message.bytes`.
const BATCH_BYTES: usize = 1_000_000;
/// About the lengths and deltas of an encoded record.
const RECORD_OVERHEAD_BYTES: usize = 16;
/// More than the header of a batch and the framing of any codec.
const BATCH_OVERHEAD_BYTES: usize = 256;
/// Each costs a round trip. After them, a topic whose limit is unknown is taken to have the default.
const SIZE_PROBES_MAX: u32 = 8;

pub(super) struct TopicProducer<'a> {
    broker: &'a AnyBroker,
    topic: &'a str,
    options: BatchOptions,
    /// By partition.
    queues: Vec<Queue>,
    /// Shrinks when the topic rejects a batch as too large. A producer may lack the permission to read that limit.
    batch_bytes: usize,
    /// The topic accepts a batch of this size: its limit if that is known, or the largest batch so far.
    accepted_bytes: usize,
    /// `None` if the limit is known.
    size_probes_left: Option<u32>,
    /// Counts the bytes of records without a key, from a random partition on. They move to the next after each batch.
    keyless_bytes: usize,
    pub acknowledged: u64,
}

#[derive(Clone, Default)]
struct Queue {
    records: VecDeque<Record>,
    sequence: i32,
    /// Records at the front that are in the current request.
    in_flight: usize,
    /// The size of their batch.
    in_flight_bytes: usize,
}

impl<'a> TopicProducer<'a> {
    pub async fn start(
        broker: &'a AnyBroker,
        partitions: &'a Partitions,
        compression: Compression,
        batch_bytes_max: Option<usize>,
    ) -> anyhow::Result<Self> {
        let producer = broker.retry(|| async {
            let response = broker.send(&InitProducerIdRequest::default().with_transactional_id(None)).await?;
            let is_denied = response.error_code == ErrorCode::ClusterAuthorizationFailed.code();
            check_error(response.error_code, is_denied.then_some("the permission Write on the topic is required"))?;
            Ok(Producer { id: response.producer_id.0, epoch: response.producer_epoch })
        });
        let codec = match compression {
            Compression::None => Codec::None,
            Compression::Gzip => Codec::Gzip,
            Compression::Snappy => Codec::Snappy,
            Compression::Lz4 => Codec::Lz4,
            Compression::Zstd => Codec::Zstd,
        };
        let count = partitions.indexes.len();
        Ok(TopicProducer {
            broker,
            topic: &partitions.topic,
            options: BatchOptions { producer: producer.await?, codec, ..BatchOptions::default() },
            queues: vec![Queue::default(); count],
            batch_bytes: BATCH_BYTES,
            accepted_bytes: batch_bytes_max.unwrap_or(0),
            size_probes_left: batch_bytes_max.is_none().then_some(SIZE_PROBES_MAX),
            keyless_bytes: rand::random_range(0..count) * BATCH_BYTES,
            acknowledged: 0,
        })
    }

    /// Whether a batch with only this record is known to be small enough.
    pub fn fits(&mut self, record: &Record, is_recompressed: bool) -> bool {
        if self.size_probes_left == Some(0) {
            self.accepted_bytes = self.accepted_bytes.max(BATCH_BYTES);
        }
        let options = if is_recompressed { BatchOptions::default() } else { self.options };
        let alone = || Queue { records: [record.clone()].into(), ..Queue::default() }.next_batch(0, options);
        let fits = 2 * (size(record) + record.headers.len()) + BATCH_OVERHEAD_BYTES <= self.accepted_bytes
            || alone().len() <= self.accepted_bytes;
        if !fits {
            self.size_probes_left = self.size_probes_left.map(|left| left.saturating_sub(1));
        }
        fits
    }

    pub fn add(&mut self, record: Record, partition: Option<i32>) -> anyhow::Result<()> {
        let count = self.queues.len();
        let index = match (partition, &record.key) {
            (Some(index), _) => {
                ensure!((0..count as i32).contains(&index), "topic {:?} has no partition {index}", self.topic);
                index as usize
            }
            (None, Some(key)) => partition_of(key, count),
            (None, None) => {
                self.keyless_bytes += size(&record);
                self.keyless_bytes / BATCH_BYTES % count
            }
        };
        self.queues[index].records.push_back(record);
        Ok(())
    }

    /// Returns when all records are acknowledged.
    pub async fn flush(&mut self) -> anyhow::Result<()> {
        while let Some(request) = self.next_request() {
            let too_large = self.broker.retry(|| self.send(&request)).await?;
            for (index, queue) in (0..).zip(&mut self.queues) {
                if too_large.contains(&index) {
                    let bytes: usize = queue.records.range(..queue.in_flight).map(size).sum();
                    if queue.in_flight == 1 {
                        let reason = format!("a record of about {bytes} bytes exceeds max.message.bytes of the topic");
                        return check_error(ErrorCode::MessageTooLarge.code(), Some(&reason));
                    }
                    self.batch_bytes = self.batch_bytes.min(bytes / 2);
                } else {
                    queue.records.drain(..queue.in_flight);
                    queue.sequence = increment_sequence(queue.sequence, queue.in_flight as u32);
                    self.acknowledged += queue.in_flight as u64;
                    self.accepted_bytes = self.accepted_bytes.max(queue.in_flight_bytes);
                }
                queue.in_flight = 0;
                queue.in_flight_bytes = 0;
            }
        }
        self.queues.iter_mut().for_each(|queue| queue.records.shrink_to_fit());
        Ok(())
    }

    fn next_request(&mut self) -> Option<ProduceRequest> {
        let waiting = (0..).zip(&mut self.queues).filter(|(_, queue)| !queue.records.is_empty());
        let batches: Vec<_> =
            waiting.map(|(index, queue)| (index, queue.next_batch(self.batch_bytes, self.options))).collect();
        (!batches.is_empty()).then(|| produce_request(self.topic, batches))
    }

    /// Returns the partitions whose batch is too large. The others are written.
    async fn send(&self, request: &ProduceRequest) -> anyhow::Result<Vec<i32>> {
        let results = self.broker.send(request).await?.responses.pop().context(NO_RESULT)?.partition_responses;
        ensure!(results.len() == request.topic_data[0].partition_data.len(), NO_RESULT);
        let mut too_large = Vec::new();
        for result in results {
            if result.error_code == ErrorCode::MessageTooLarge.code() {
                too_large.push(result.index);
            } else {
                check_produced(&result).with_context(|| format!("{}:{}", self.topic, result.index))?;
            }
        }
        Ok(too_large)
    }
}

impl Queue {
    /// Has at least one record.
    fn next_batch(&mut self, bytes_max: usize, options: BatchOptions) -> Bytes {
        let mut bytes = 0;
        let fitting = self.records.iter().take_while(|record| {
            bytes += size(record);
            bytes <= bytes_max
        });
        self.in_flight = fitting.count().max(1);
        let records = self.records.range(..self.in_flight);
        let batch = build::batch_of(records, &BatchOptions { base_sequence: self.sequence, ..options });
        self.in_flight_bytes = batch.len();
        batch
    }
}

fn size(record: &Record) -> usize {
    let length = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
    let headers: usize = record.headers.iter().map(|(key, value)| key.len() + length(value)).sum();
    RECORD_OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers
}
