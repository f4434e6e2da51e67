//! The batch pointers of one object for one shard, as brokers send them to leaders and leaders write them to the log.
//!
//! Most fields are encoded as the difference to the previous batch, so that a pointer takes less than 20 bytes.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, Producer, Slot, Timestamp, increment_sequence};

/// The batches of one object that belong to this shard. Encoded once by the broker that received the records, and
/// copied unchanged into the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectAppend {
    pub object: ObjectId,
    /// [`ObjectId::position`] of the previous object of the same stream and broker epoch in this shard; 0 for the first.
    pub previous_sequence: u64,
    pub parts: Vec<PartitionBatches>,
}

/// Batches of one partition that are adjacent in the object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionBatches {
    pub slot: Slot,
    /// First byte in the object.
    pub start: u64,
    pub batches: Vec<BatchMetadata>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMetadata {
    pub len: u32,
    /// The last offset delta of the batch + 1.
    pub offset_count: u32,
    pub max_timestamp: Timestamp,
    /// `None` if the producer is not idempotent.
    pub sequence: Option<ProducerSequence>,
}

/// The sequence numbers of a batch from an idempotent producer (KIP-98): `[base_sequence, base_sequence +
/// offset_count)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerSequence {
    pub producer: Producer,
    pub base_sequence: i32,
    pub transaction: Option<BatchTransaction>,
}

/// The transaction that a batch is part of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchTransaction {
    /// Assigned by the coordinator, beginning with 1.
    pub number: u64,
    /// The coordinator increments the producer epoch after each transaction (transaction version 2, KIP-890). So each
    /// transaction begins with sequence 0 in every partition.
    pub bumps_epoch: bool,
}

impl ObjectAppend {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(24 + self.parts.len() * 24);
        ObjectAppend::put_object(&mut out, self.object);
        varint::put(&mut out, self.object.position() - self.previous_sequence);
        let mut previous_slot = Slot(0);
        let mut previous_end = 0;
        let mut previous = PreviousBatches::default();
        varint::put(&mut out, self.parts.len() as u64);
        for part in &self.parts {
            varint::put_signed(&mut out, i64::from(part.slot.0) - i64::from(previous_slot.0));
            varint::put(&mut out, part.start - previous_end);
            varint::put(&mut out, part.batches.len() as u64);
            previous_slot = part.slot;
            previous_end = part.start;
            previous.next_sequence = None;
            for batch in &part.batches {
                batch.put(&mut out, &previous);
                previous.record(batch);
                previous_end += u64::from(batch.len);
            }
        }
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<ObjectAppend, MalformedBytes> {
        let mut r = VarintReader::new(bytes);
        let append = ObjectAppend::read(&mut r)?;
        r.finish()?;
        Ok(append)
    }

    pub(super) fn put_object(out: &mut BytesMut, object: ObjectId) {
        let (broker, epoch, sequence, attempt) = object.to_packed();
        varint::put(out, broker.0 as u64);
        varint::put(out, epoch.0);
        varint::put(out, sequence);
        varint::put(out, attempt.into());
    }

    pub(super) fn read_object(r: &mut VarintReader) -> Result<ObjectId, MalformedBytes> {
        Ok(ObjectId::from_packed((BrokerId(r.int()?), BrokerEpoch(r.u64()?), r.u64()?, r.int()?)))
    }

    pub(super) fn read(r: &mut VarintReader) -> Result<ObjectAppend, MalformedBytes> {
        let object = ObjectAppend::read_object(r)?;
        let previous_sequence = object.position().checked_sub(r.u64()?).ok_or(MalformedBytes)?;
        let mut slot = 0i64;
        let mut previous_end = 0u64;
        let mut previous = PreviousBatches::default();
        let part_count = r.count(3)?;
        let mut parts = Vec::with_capacity(part_count);
        for _ in 0..part_count {
            slot = slot.checked_add(r.signed()?).ok_or(MalformedBytes)?;
            let start = previous_end.checked_add(r.u64()?).ok_or(MalformedBytes)?;
            let batch_count = r.count(4)?;
            let mut batches = Vec::with_capacity(batch_count);
            previous_end = start;
            previous.next_sequence = None;
            for _ in 0..batch_count {
                let batch = BatchMetadata::read(r, &previous)?;
                previous.record(&batch);
                previous_end = previous_end.checked_add(batch.len.into()).ok_or(MalformedBytes)?;
                batches.push(batch);
            }
            let slot = u32::try_from(slot).map(Slot).map_err(|_| MalformedBytes)?;
            parts.push(PartitionBatches { slot, start, batches });
        }
        Ok(ObjectAppend { object, previous_sequence, parts })
    }
}

/// The values of the batches before the current one, which its encoding refers to.
#[derive(Default)]
struct PreviousBatches {
    max_timestamp: Timestamp,
    /// Of the last batch in the object that has a sequence.
    last_sequence: Option<ProducerSequence>,
    /// The sequence that follows the previous batch of the same partition.
    next_sequence: Option<ProducerSequence>,
}

impl PreviousBatches {
    fn record(&mut self, batch: &BatchMetadata) {
        self.max_timestamp = batch.max_timestamp;
        self.last_sequence = batch.sequence.or(self.last_sequence);
        self.next_sequence = batch.sequence.map(|sequence| {
            let base_sequence = increment_sequence(sequence.base_sequence, batch.offset_count);
            ProducerSequence { base_sequence, ..sequence }
        });
    }
}

// Flags of a batch: its first byte, which determines the fields that follow.
const IDEMPOTENT: u8 = 1;
/// The sequence follows the previous batch of the partition. No further fields.
const FOLLOWS: u8 = 2;
/// Producer and transaction are those of the last batch in the object that has a sequence. Only the sequence number
/// follows.
const SAME_PRODUCER: u8 = 4;
/// The transaction number follows the producer. Later batches with `FOLLOWS` or `SAME_PRODUCER` do not repeat it.
const TRANSACTIONAL: u8 = 8;
/// With [`TRANSACTIONAL`]: see [`BatchTransaction::bumps_epoch`].
const BUMPS_EPOCH: u8 = 16;

impl BatchMetadata {
    fn put(&self, out: &mut BytesMut, previous: &PreviousBatches) {
        let follows = self.sequence.is_some() && self.sequence == previous.next_sequence;
        let is_same_producer = self.sequence.zip(previous.last_sequence).is_some_and(|(sequence, last)| {
            sequence.producer == last.producer && sequence.transaction == last.transaction
        });
        let flags = match self.sequence {
            None => 0,
            Some(_) if follows => IDEMPOTENT | FOLLOWS,
            Some(_) if is_same_producer => IDEMPOTENT | SAME_PRODUCER,
            Some(ProducerSequence { transaction: Some(BatchTransaction { bumps_epoch: true, .. }), .. }) => {
                IDEMPOTENT | TRANSACTIONAL | BUMPS_EPOCH
            }
            Some(ProducerSequence { transaction: Some(_), .. }) => IDEMPOTENT | TRANSACTIONAL,
            Some(_) => IDEMPOTENT,
        };
        out.put_u8(flags);
        varint::put(out, self.len.into());
        varint::put(out, self.offset_count.into());
        varint::put_signed(out, self.max_timestamp.wrapping_sub(previous.max_timestamp));
        let Some(sequence) = self.sequence.filter(|_| !follows) else { return };
        if !is_same_producer {
            varint::put_signed(out, sequence.producer.id);
            varint::put_signed(out, sequence.producer.epoch.into());
            if let Some(transaction) = sequence.transaction {
                varint::put(out, transaction.number);
            }
        }
        varint::put(out, sequence.base_sequence as u64);
    }

    fn read(r: &mut VarintReader, previous: &PreviousBatches) -> Result<BatchMetadata, MalformedBytes> {
        let flags = r.byte()?;
        let len = r.int()?;
        let offset_count = r.int()?;
        let max_timestamp = previous.max_timestamp.wrapping_add(r.signed()?);
        let sequence = match flags {
            0 => None,
            _ if flags == IDEMPOTENT | FOLLOWS => Some(previous.next_sequence.ok_or(MalformedBytes)?),
            _ if flags == IDEMPOTENT | SAME_PRODUCER => {
                let last = previous.last_sequence.ok_or(MalformedBytes)?;
                Some(ProducerSequence { base_sequence: r.int()?, ..last })
            }
            _ if flags == IDEMPOTENT || flags & !BUMPS_EPOCH == IDEMPOTENT | TRANSACTIONAL => {
                let producer = Producer { id: r.signed()?, epoch: r.signed_int()? };
                let transaction = if flags & TRANSACTIONAL == 0 {
                    None
                } else {
                    Some(BatchTransaction { number: r.u64()?, bumps_epoch: flags & BUMPS_EPOCH != 0 })
                };
                Some(ProducerSequence { producer, base_sequence: r.int()?, transaction })
            }
            _ => return Err(MalformedBytes),
        };
        if offset_count == 0 {
            return Err(MalformedBytes);
        }
        Ok(BatchMetadata { len, offset_count, max_timestamp, sequence })
    }
}
