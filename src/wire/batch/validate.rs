//! Validates the batches of producers.

use std::ops::ControlFlow;

use bytes::Bytes;
use milepost_types::{Offset, Timestamp};

use super::header::{ATTRIBUTES, CRC_START};
use super::{
    Attributes, BatchError, BatchHeader, Codec, HEADER_BYTES, NO_PRODUCER, TimestampType, build, crc, records, varint,
};

/// The rules of the topic and of the request version.
#[derive(Debug, Clone, Copy)]
pub struct BatchRules {
    /// `max.message.bytes`: the limit for the size of a compressed batch.
    pub message_bytes_max: usize,
    /// False for Produce 6 and older: such clients cannot read zstd.
    pub zstd_allowed: bool,
    /// Compacted topics accept only records with keys. To check this, all records are decoded.
    pub keys_required: bool,
    /// The topic uses `LogAppendTime`: producers must not set it in their batches.
    pub log_append_time: bool,
    /// The range of timestamps that the topic accepts from producers.
    pub timestamp_max: Timestamp,
    pub timestamp_min: Timestamp,
    /// Limit for the decompressed size, if the records have to be decoded.
    pub inflated_bytes_max: usize,
}

impl Default for BatchRules {
    fn default() -> Self {
        BatchRules {
            message_bytes_max: 1024 * 1024 + 12,
            zstd_allowed: true,
            keys_required: false,
            log_append_time: false,
            timestamp_max: Timestamp::MAX,
            timestamp_min: Timestamp::MIN,
            inflated_bytes_max: records::INFLATED_BYTES_MAX,
        }
    }
}

/// At most this many records are reported for a rejected batch.
pub const RECORDS_REJECTED_MAX: usize = 100;

/// A batch that was accepted by [`validate`]. Only these can be written.
#[derive(Debug, Clone)]
pub struct ValidBatch {
    pub(super) header: BatchHeader,
    pub(super) bytes: Bytes,
    pub(super) max_timestamp: Timestamp,
}

impl ValidBatch {
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes of the batch. They are shared with its request frame, unless they were changed.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The largest timestamp of the records. Computed from the records if the value in the header is implausible.
    pub fn max_timestamp(&self) -> Timestamp {
        self.max_timestamp
    }

    /// The number of records, which is also the number of offsets.
    pub fn count(&self) -> i32 {
        self.header.count
    }
}

/// Splits the records of a partition into batches and validates each.
///
/// Compressed records are decompressed only if a rule requires it or the header has no timestamp. Kafka always
/// decompresses them, to check their number, offsets and timestamps. Here that would be the largest cost of the write
/// path. Offsets are assigned by the record count in the header, so a wrong count affects only the readers of that
/// batch.
///
/// # Errors
/// The first error. The caller must then store none of the partition's batches.
pub fn validate(records: Bytes, rules: &BatchRules) -> Result<Vec<ValidBatch>, BatchError> {
    if records.is_empty() {
        return Err(BatchError::InvalidRecord("no record batch"));
    }
    let mut rest = records;
    let mut batches = Vec::with_capacity(1);
    while !rest.is_empty() {
        let header = BatchHeader::peek(&rest)?;
        let bytes = rest.split_to(header.total_len);
        batches.push(validate_batch(header, bytes, rules)?);
    }
    Ok(batches)
}

fn validate_batch(header: BatchHeader, bytes: Bytes, rules: &BatchRules) -> Result<ValidBatch, BatchError> {
    if header.total_len > rules.message_bytes_max {
        return Err(BatchError::TooLarge { bytes: header.total_len, max: rules.message_bytes_max });
    }
    check_crc(&header, &bytes)?;
    let codec = header.attributes.codec()?;
    if codec == Codec::Zstd && !rules.zstd_allowed {
        return Err(BatchError::UnsupportedCodec(4));
    }
    if header.attributes.is_control() {
        return Err(BatchError::InvalidRecord("clients may not write control batches"));
    }
    // For other topics Kafka accepts the attribute and clears it. Here it is cleared when the batch is read.
    if rules.log_append_time && header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Err(BatchError::InvalidTimestamp("producers may not set the append time"));
    }
    if header.base_offset != Offset(0) {
        return Err(BatchError::InvalidRecord("base offset is not 0"));
    }
    if header.count < 1 || i64::from(header.last_offset_delta) != i64::from(header.count) - 1 {
        return Err(BatchError::InvalidRecord("record count and last offset delta do not match"));
    }
    check_producer(&header)?;
    if codec == Codec::None {
        check_lengths(&bytes[HEADER_BYTES..], header.count)?;
    }
    let max_timestamp = check_records(&header, &bytes, rules)?;
    // Only log cleaning sets a delete horizon. A producer's tombstones could otherwise expire before any consumer reads them.
    if header.delete_horizon().is_some() {
        let mut cleared = bytes.to_vec();
        cleared[ATTRIBUTES].copy_from_slice(&(header.attributes.0 & !Attributes::DELETE_HORIZON).to_be_bytes());
        build::write_crc(&mut cleared);
        return Ok(ValidBatch { header: BatchHeader::peek(&cleared)?, bytes: cleared.into(), max_timestamp });
    }
    Ok(ValidBatch { header, bytes, max_timestamp })
}

/// Checks the checksum of a stored batch.
///
/// # Errors
/// `Corrupt`: the bytes are damaged.
pub fn check_crc(header: &BatchHeader, bytes: &[u8]) -> Result<(), BatchError> {
    if crc::crc32c(&[&bytes[CRC_START..]]) == header.crc {
        Ok(())
    } else {
        Err(BatchError::Corrupt("CRC-32C does not match"))
    }
}

fn check_producer(header: &BatchHeader) -> Result<(), BatchError> {
    let is_consistent = if header.producer.id == NO_PRODUCER.id {
        // The sequence is ignored then: clients send -1 or 0.
        !header.attributes.is_transactional()
    } else {
        header.producer.id >= 0 && header.producer.epoch >= 0 && header.base_sequence >= 0
    };
    if is_consistent { Ok(()) } else { Err(BatchError::InvalidRecord("producer id, epoch and sequence do not match")) }
}

/// Checks that uncompressed records fill the batch exactly; otherwise readers would fail.
pub(super) fn check_lengths(mut rest: &[u8], count: i32) -> Result<(), BatchError> {
    for _ in 0..count {
        let length = varint::get_i32(&mut rest).and_then(|length| usize::try_from(length).ok());
        rest = length.and_then(|length| rest.get(length..)).ok_or(BatchError::InvalidRecord("record is truncated"))?;
    }
    if rest.is_empty() { Ok(()) } else { Err(BatchError::InvalidRecord("bytes after the last record")) }
}

/// Returns the largest timestamp of the records. Decodes them if the checks need more than the header.
fn check_records(header: &BatchHeader, bytes: &[u8], rules: &BatchRules) -> Result<Timestamp, BatchError> {
    // Some producers do not set the maximum in the header, but a lookup by time must find their records.
    let is_max_plausible = header.max_timestamp >= 0 && header.max_timestamp >= header.base_timestamp;
    // The header contains the largest timestamp, but not the smallest.
    let is_in_range = rules.log_append_time || header.max_timestamp <= rules.timestamp_max && rules.timestamp_min < 0;
    if is_max_plausible && is_in_range && !rules.keys_required {
        return Ok(header.max_timestamp);
    }
    let mut max_timestamp = Timestamp::MIN;
    let mut index = 0;
    let mut without_key = Vec::new();
    let mut out_of_range = Vec::new();
    let accepted = rules.timestamp_min..=rules.timestamp_max;
    records::scan(bytes, rules.inflated_bytes_max, |record| {
        max_timestamp = max_timestamp.max(record.timestamp);
        if rules.keys_required && !record.has_key && without_key.len() < RECORDS_REJECTED_MAX {
            without_key.push(index);
        }
        // A negative timestamp means that the record has none.
        let has_timestamp = record.timestamp >= 0 && !rules.log_append_time;
        if has_timestamp && !accepted.contains(&record.timestamp) && out_of_range.len() < RECORDS_REJECTED_MAX {
            out_of_range.push((index, record.timestamp));
        }
        index += 1;
        ControlFlow::Continue(())
    })?;
    if !out_of_range.is_empty() {
        return Err(BatchError::TimestampsOutOfRange(out_of_range));
    }
    if !without_key.is_empty() {
        return Err(BatchError::MissingKeys(without_key));
    }
    Ok(max_timestamp)
}
