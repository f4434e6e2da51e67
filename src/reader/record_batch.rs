//! Kafka's record batches of version 2, as a consumer sees them.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::inflate::{self, InflateError};
use crate::{Damage, varint};

// The positions of the fields in a header.
const LENGTH: usize = 8;
const LEADER_EPOCH: usize = 12;
const MAGIC: usize = 16;
const CRC: usize = 17;
const ATTRIBUTES: usize = 21;
const LAST_OFFSET_DELTA: usize = 23;
const BASE_TIMESTAMP: usize = 27;
const MAX_TIMESTAMP: usize = 35;
const PRODUCER_ID: usize = 43;
const RECORD_COUNT: usize = 57;
const HEADER_BYTES: usize = 61;

// The bits of the attributes.
const CODEC: i16 = 0b111;
const APPEND_TIME: i16 = 1 << 3;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;

const INFLATED_BYTES_MAX: usize = 512 << 20;
const MARKER_BYTES_MAX: usize = 1024;
/// The type of an abort marker, which follows the version in its key.
const ABORT: [u8; 2] = [0, 0];

/// A whole batch with a valid CRC.
#[derive(Debug, Clone)]
pub struct Batch(Bytes);

/// Its fields share the memory of its chunk. Copy those that you keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub offset: i64,
    /// Milliseconds since 1970.
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

impl Batch {
    /// Takes the first batch from `rest`. `None` if it is incomplete.
    pub(crate) fn split_from(rest: &mut Bytes) -> Result<Option<Batch>, Damage> {
        if rest.len() < HEADER_BYTES {
            return Ok(None);
        }
        let len = LEADER_EPOCH.saturating_add((&rest[LENGTH..]).get_u32() as usize);
        if rest[MAGIC] != 2 || len < HEADER_BYTES {
            return Err(Damage("a batch has an invalid header"));
        }
        let Some(batch) = take(rest, len).map(Batch) else { return Ok(None) };
        if crc32c(batch.at(ATTRIBUTES)) != batch.at(CRC).get_u32() {
            return Err(Damage("a batch has a wrong CRC"));
        }
        let delta = i64::from(batch.at(LAST_OFFSET_DELTA).get_i32());
        if delta < 0 || batch.at(0).get_i64().checked_add(delta + 1).is_none() {
            return Err(Damage("a batch has invalid offsets"));
        }
        Ok(Some(batch))
    }

    /// In the format of Kafka's log files.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Log cleaning may have removed records in this range.
    pub fn offsets(&self) -> Range<i64> {
        let base = self.at(0).get_i64();
        base..base + i64::from(self.at(LAST_OFFSET_DELTA).get_i32()) + 1
    }

    pub fn record_count(&self) -> usize {
        self.at(RECORD_COUNT).get_i32().max(0) as usize
    }

    /// Decompresses and decodes the records. Ends after the first error.
    pub fn records(&self) -> impl Iterator<Item = Result<Record, Damage>> {
        self.records_within(INFLATED_BYTES_MAX)
    }

    fn records_within(&self, bytes_max: usize) -> impl Iterator<Item = Result<Record, Damage>> {
        let inflated = inflate::all(self.attributes() & CODEC, &self.0.slice(HEADER_BYTES..), bytes_max);
        let mut rest = Some(inflated.map_err(|error| match error {
            InflateError::Corrupt(reason) => Damage(reason),
            InflateError::TooLarge { .. } => Damage("a batch is too large after decompression"),
        }));
        (0..self.record_count()).map_while(move |_| {
            Some(rest.take()?.and_then(|mut bytes| {
                let record = self.split_record(&mut bytes).ok_or(Damage("a record is malformed"))?;
                rest = Some(Ok(bytes));
                Ok(record)
            }))
        })
    }

    fn split_record(&self, rest: &mut Bytes) -> Option<Record> {
        let bytes = &mut nullable(rest)??;
        let _attributes = bytes.try_get_u8().ok()?;
        let created = self.at(BASE_TIMESTAMP).get_i64().wrapping_add(varint::signed(bytes)?);
        let timestamp = if self.attributes() & APPEND_TIME == 0 { created } else { self.at(MAX_TIMESTAMP).get_i64() };
        let offset = self.at(0).get_i64().checked_add(varint::signed(bytes)?)?;
        let (key, value) = (nullable(bytes)?, nullable(bytes)?);
        let count = u32::try_from(varint::signed(bytes)?).ok()?;
        let headers = (0..count).map(|_| Some((nullable(bytes)??, nullable(bytes)?))).collect::<Option<_>>()?;
        bytes.is_empty().then_some(Record { offset, timestamp, key, value, headers })
    }

    /// The bytes that the CRC does not cover.
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.0[..ATTRIBUTES]
    }

    pub(crate) fn transactional_producer(&self) -> Option<i64> {
        (self.attributes() & TRANSACTIONAL != 0).then(|| self.at(PRODUCER_ID).get_i64())
    }

    pub(crate) fn is_control(&self) -> bool {
        self.attributes() & CONTROL != 0
    }

    /// Log cleaning may have removed the record of a control batch.
    pub(crate) fn is_abort_marker(&self) -> Result<bool, Damage> {
        let marker = if self.is_control() { self.records_within(MARKER_BYTES_MAX).next().transpose()? } else { None };
        Ok(marker.and_then(|marker| marker.key).is_some_and(|key| key.get(2..4) == Some(&ABORT)))
    }

    fn attributes(&self) -> i16 {
        self.at(ATTRIBUTES).get_i16()
    }

    fn at(&self, position: usize) -> &[u8] {
        &self.0[position..]
    }
}

/// Bytes after their length, which is negative for null.
fn nullable(rest: &mut Bytes) -> Option<Option<Bytes>> {
    usize::try_from(varint::signed(rest)?).map_or(Some(None), |len| take(rest, len).map(Some))
}

pub(crate) fn take(rest: &mut Bytes, len: usize) -> Option<Bytes> {
    (len <= rest.len()).then(|| rest.split_to(len))
}

pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}
