//! Removes records from stored batches, for log cleaning. The remaining records keep their offsets and timestamps, and
//! the batch keeps its offset range, leader epoch, producer and codec.

use std::ops::Range;

use bytes::Bytes;
use milepost_types::{Offset, Timestamp, varint::put_signed};

use super::header::{
    ATTRIBUTES, BASE_TIMESTAMP, BATCH_LENGTH, CRC_START, LENGTH_OVERHEAD_BYTES, MAX_TIMESTAMP, RECORD_COUNT,
};
use super::{
    Attributes, BatchError, BatchHeader, HEADER_BYTES, NO_PRODUCER, NO_SEQUENCE, build, crc, inflate, records, varint,
};

/// A batch as it is stored after its offsets were assigned. Its checksum and offsets are valid, its records may not be.
#[derive(Debug, Clone)]
pub struct StoredBatch {
    header: BatchHeader,
    bytes: Bytes,
}

impl StoredBatch {
    /// Removes the first batch from `rest` and checks its CRC.
    ///
    /// # Errors
    /// The bytes are damaged or truncated. `rest` is then unchanged or lacks the damaged batch.
    pub fn split_from(rest: &mut Bytes) -> Result<StoredBatch, BatchError> {
        let header = BatchHeader::peek(rest)?;
        let bytes = rest.split_to(header.total_len);
        if crc::crc32c(&[&bytes[CRC_START..]]) != header.crc {
            return Err(BatchError::Corrupt("CRC-32C does not match"));
        }
        // The base offset is not covered by the CRC.
        let last_offset = header.base_offset.0.checked_add(header.last_offset_delta.into());
        if header.base_offset < Offset(0)
            || header.last_offset_delta < 0
            || last_offset.is_none_or(|last| last == i64::MAX)
        {
            return Err(BatchError::Corrupt("impossible offsets"));
        }
        Ok(StoredBatch { header, bytes })
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The unchanged bytes of the batch.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn last_offset(&self) -> Offset {
        self.header.base_offset + i64::from(self.header.last_offset_delta)
    }

    /// Decompresses the records.
    ///
    /// # Errors
    /// An unknown codec, or records that cannot be decompressed or exceed `bytes_max`.
    pub fn records(&self, bytes_max: usize) -> Result<StoredRecords, BatchError> {
        let plain = inflate::all(self.header.attributes.codec()?, &self.bytes.slice(HEADER_BYTES..), bytes_max)?;
        Ok(StoredRecords { header: self.header, plain })
    }

    /// The batch with only these records. With a new `delete_horizon` (in ms since the Unix epoch), this replaces the
    /// base timestamp (KIP-534).
    ///
    /// # Errors
    /// The batch would exceed `i32::MAX` bytes, or `records` are not those of this batch.
    pub fn rebuild(&self, records: FilteredRecords, delete_horizon: Option<Timestamp>) -> Result<Bytes, BatchError> {
        let plain = match delete_horizon {
            Some(horizon) => records.with_base_timestamp(horizon)?,
            None => records.plain.into(),
        };
        let payload = build::compress(self.header.attributes.codec()?, plain, None);
        self.with_payload(&payload, records.count, records.max_timestamp, delete_horizon)
    }

    /// The batch with other compressed records.
    pub(super) fn with_payload(
        &self,
        payload: &[u8],
        count: i32,
        max_timestamp: Timestamp,
        delete_horizon: Option<Timestamp>,
    ) -> Result<Bytes, BatchError> {
        let mut header = self.header;
        if let Some(horizon) = delete_horizon {
            header.base_timestamp = horizon;
            header.attributes.0 |= Attributes::DELETE_HORIZON;
        }
        let length = i32::try_from(HEADER_BYTES - LENGTH_OVERHEAD_BYTES + payload.len())
            .map_err(|_| BatchError::TooLarge { bytes: payload.len(), max: i32::MAX as usize })?;
        let mut batch = Vec::with_capacity(HEADER_BYTES + payload.len());
        batch.extend_from_slice(&self.bytes[..HEADER_BYTES]);
        batch[BATCH_LENGTH].copy_from_slice(&length.to_be_bytes());
        batch[ATTRIBUTES].copy_from_slice(&header.attributes.0.to_be_bytes());
        batch[BASE_TIMESTAMP].copy_from_slice(&header.base_timestamp.to_be_bytes());
        batch[MAX_TIMESTAMP].copy_from_slice(&max_timestamp.to_be_bytes());
        batch[RECORD_COUNT].copy_from_slice(&count.to_be_bytes());
        batch.extend_from_slice(payload);
        build::write_crc(&mut batch);
        Ok(Bytes::from(batch))
    }

    /// A batch of [`HEADER_BYTES`] without records, with the same offset range and leader epoch. It belongs to no
    /// producer and no transaction.
    pub fn without_records(&self) -> Bytes {
        let attributes = Attributes(self.header.attributes.0 & Attributes::LOG_APPEND_TIME);
        let mut batch = Vec::with_capacity(HEADER_BYTES);
        batch.extend_from_slice(&self.bytes[..ATTRIBUTES.start]);
        batch.extend_from_slice(&attributes.0.to_be_bytes());
        batch.extend_from_slice(&self.header.last_offset_delta.to_be_bytes());
        batch.extend_from_slice(&(-1i64).to_be_bytes());
        batch.extend_from_slice(&self.header.max_timestamp.to_be_bytes());
        batch.extend_from_slice(&NO_PRODUCER.id.to_be_bytes());
        batch.extend_from_slice(&NO_PRODUCER.epoch.to_be_bytes());
        batch.extend_from_slice(&NO_SEQUENCE.to_be_bytes());
        batch.extend_from_slice(&0i32.to_be_bytes());
        batch[BATCH_LENGTH].copy_from_slice(&((HEADER_BYTES - LENGTH_OVERHEAD_BYTES) as i32).to_be_bytes());
        build::write_crc(&mut batch);
        Bytes::from(batch)
    }
}

/// The decompressed records of a [`StoredBatch`].
#[derive(Debug, Clone)]
pub struct StoredRecords {
    header: BatchHeader,
    pub plain: Bytes,
}

impl StoredRecords {
    /// The records, in order. Ends after the first error.
    ///
    /// # Errors
    /// A record is truncated, or the offsets are not ascending within the range of the batch.
    pub fn iter(&self) -> impl Iterator<Item = Result<StoredRecord<'_>, BatchError>> {
        let mut next = Some((0, -1));
        (0..self.header.count).map_while(move |_| {
            let (at, last_delta) = next?;
            let record = decode(&self.header, &self.plain, at).and_then(|record| {
                let is_ascending = (last_delta + 1..=self.header.last_offset_delta).contains(&record.offset_delta);
                if is_ascending {
                    Ok(record)
                } else {
                    Err(BatchError::InvalidRecord("record offsets are not ascending"))
                }
            });
            next = record.as_ref().ok().map(|record| (record.range.end, record.offset_delta));
            Some(record)
        })
    }

    /// Retains the records for which `is_retained` returns true.
    ///
    /// # Errors
    /// See [`StoredRecords::iter`].
    pub fn filter(self, mut is_retained: impl FnMut(&StoredRecord<'_>) -> bool) -> Result<FilteredRecords, BatchError> {
        let mut copied = Vec::new();
        // Adjacent records are copied together.
        let mut run = 0..0;
        let (mut count, mut removed) = (0, 0);
        let mut max_timestamp = Timestamp::MIN;
        let mut has_tombstone = false;
        for record in self.iter() {
            let record = record?;
            if !is_retained(&record) {
                removed += 1;
                continue;
            }
            if run.end != record.range.start {
                if copied.capacity() == 0 {
                    copied.reserve_exact(self.plain.len());
                }
                copied.extend_from_slice(&self.plain[run.clone()]);
                run.start = record.range.start;
            }
            run.end = record.range.end;
            count += 1;
            max_timestamp = max_timestamp.max(record.timestamp);
            has_tombstone |= !record.has_value;
        }
        let plain = if copied.is_empty() {
            self.plain.slice(run)
        } else {
            copied.extend_from_slice(&self.plain[run]);
            Bytes::from(copied)
        };
        Ok(FilteredRecords { header: self.header, plain, count, removed, max_timestamp, has_tombstone })
    }
}

/// The fields of a record that decide whether it stays.
#[derive(Debug, Clone)]
pub struct StoredRecord<'a> {
    pub offset: Offset,
    pub timestamp: Timestamp,
    pub key: Option<&'a [u8]>,
    /// False for tombstones.
    pub has_value: bool,
    pub(super) offset_delta: i32,
    attributes: u8,
    /// The position of the record, including its length, in the decompressed records.
    range: Range<usize>,
    /// Key, value and headers with their lengths.
    pub fields: &'a [u8],
}

impl StoredRecord<'_> {
    /// Encodes the bytes before the fields, with the timestamp relative to `base`.
    pub(super) fn put_prefix(&self, base: Timestamp, out: &mut Vec<u8>) {
        out.push(self.attributes);
        // Only a negative timestamp, which means that the record has none, can be out of range.
        put_signed(out, self.timestamp.saturating_sub(base));
        put_signed(out, self.offset_delta.into());
    }
}

const TRUNCATED: BatchError = BatchError::InvalidRecord("record is truncated");

fn decode<'a>(header: &BatchHeader, plain: &'a [u8], at: usize) -> Result<StoredRecord<'a>, BatchError> {
    let mut rest = plain.get(at..).ok_or(TRUNCATED)?;
    let length = varint::get_i32(&mut rest).and_then(|length| usize::try_from(length).ok()).ok_or(TRUNCATED)?;
    let start = plain.len() - rest.len();
    let record = decode_head(header, rest.get(..length).ok_or(TRUNCATED)?, 0)?;
    Ok(StoredRecord { range: at..start + length, ..record })
}

/// Decodes a record from the bytes after its length. They lack the last `tail_bytes`, which must come after the key.
pub(super) fn decode_head<'a>(
    header: &BatchHeader,
    head: &'a [u8],
    tail_bytes: usize,
) -> Result<StoredRecord<'a>, BatchError> {
    let (&attributes, mut rest) = head.split_first().ok_or(TRUNCATED)?;
    let timestamp_delta = varint::get_i64(&mut rest).ok_or(TRUNCATED)?;
    let offset_delta = varint::get_i32(&mut rest).ok_or(TRUNCATED)?;
    let fields = rest;
    let key = match usize::try_from(varint::get_i32(&mut rest).ok_or(TRUNCATED)?) {
        Ok(key_length) => {
            let (key, after) = rest.split_at_checked(key_length).ok_or(TRUNCATED)?;
            rest = after;
            Some(key)
        }
        Err(_) => None,
    };
    let value_length = varint::get_i32(&mut rest).ok_or(TRUNCATED)?;
    if usize::try_from(value_length).is_ok_and(|length| length > rest.len() + tail_bytes) {
        return Err(TRUNCATED);
    }
    Ok(StoredRecord {
        offset: Offset(header.base_offset.0.saturating_add(offset_delta.into())),
        timestamp: records::timestamp(header, timestamp_delta)?,
        key,
        has_value: value_length >= 0,
        offset_delta,
        attributes,
        range: 0..head.len(),
        fields,
    })
}

/// The records of a batch that stay after filtering.
#[derive(Debug, Clone)]
pub struct FilteredRecords {
    header: BatchHeader,
    plain: Bytes,
    pub count: i32,
    /// The number of removed records.
    pub removed: i32,
    pub max_timestamp: Timestamp,
    pub has_tombstone: bool,
}

impl FilteredRecords {
    /// Encodes the records again with timestamps relative to another base.
    fn with_base_timestamp(&self, base: Timestamp) -> Result<Vec<u8>, BatchError> {
        let mut out = Vec::with_capacity(self.plain.len() + 16 * self.count as usize);
        let mut body = Vec::new();
        let mut at = 0;
        for _ in 0..self.count {
            let record = decode(&self.header, &self.plain, at)?;
            at = record.range.end;
            body.clear();
            record.put_prefix(base, &mut body);
            put_signed(&mut out, (body.len() + record.fields.len()) as i64);
            out.extend_from_slice(&body);
            out.extend_from_slice(record.fields);
        }
        Ok(out)
    }
}
