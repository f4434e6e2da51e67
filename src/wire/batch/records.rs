//! Decodes the records of a batch. The bytes may be malicious: each function takes a limit for the decompressed size,
//! and returns an error if the records exceed it.

use std::io::{self, BufRead};
use std::ops::ControlFlow;

use bytes::Bytes;
use milepost_types::{Offset, Timestamp};

use super::{BatchError, BatchHeader, HEADER_BYTES, TimestampType, inflate, varint};

/// Largest size of the fields between the length of a record and its key: attributes, two deltas and the key length.
const PREFIX_BYTES_MAX: usize = 1 + 10 + 5 + 5;

/// The default limit for decompressed records. A full batch of highly repetitive text does not exceed it.
pub const INFLATED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A decoded record. Keys, values and headers share the bytes of the batch, unless it is compressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub offset_delta: i32,
    pub timestamp: Timestamp,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// The records of `batch`, in order. Ends after the first error.
///
/// # Errors
/// See [`BatchHeader::peek`]; an unknown codec, or records that cannot be decompressed or exceed `bytes_max`.
pub fn iter(batch: &Bytes, bytes_max: usize) -> Result<RecordIter, BatchError> {
    let header = BatchHeader::peek(batch)?;
    let payload = batch.slice(HEADER_BYTES..header.total_len);
    let remaining = inflate::all(header.attributes.codec()?, &payload, bytes_max)?;
    Ok(RecordIter { header, remaining, record_count: header.count })
}

/// Iterator over the records of one batch.
#[derive(Debug)]
pub struct RecordIter {
    header: BatchHeader,
    remaining: Bytes,
    /// Records that were not returned yet.
    record_count: i32,
}

impl Iterator for RecordIter {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.record_count <= 0 {
            return None;
        }
        let record = self.next_record();
        self.record_count = if record.is_ok() { self.record_count - 1 } else { 0 };
        Some(record)
    }
}

impl RecordIter {
    fn next_record(&mut self) -> Result<Record, BatchError> {
        const TRUNCATED: BatchError = BatchError::InvalidRecord("record is truncated");
        let length = self.varint().and_then(|n| usize::try_from(n).ok()).ok_or(TRUNCATED)?;
        if length > self.remaining.len() {
            return Err(TRUNCATED);
        }
        let after = self.remaining.split_off(length);
        let record = self.decode_record();
        self.remaining = after;
        record
    }

    /// Decodes the record that consists of all remaining bytes.
    fn decode_record(&mut self) -> Result<Record, BatchError> {
        const TRUNCATED: BatchError = BatchError::InvalidRecord("record is shorter than its fields");
        let mut rest: &[u8] = self.remaining.get(1..).ok_or(TRUNCATED)?;
        let timestamp_delta = varint::get_i64(&mut rest).ok_or(TRUNCATED)?;
        let offset_delta = varint::get_i32(&mut rest).ok_or(TRUNCATED)?;
        let at = self.remaining.len() - rest.len();
        self.remaining = self.remaining.slice(at..);
        let key = self.field()?;
        let value = self.field()?;
        let count = self.varint().ok_or(TRUNCATED)?;
        let mut headers = Vec::new();
        for _ in 0..count {
            let name = self.field()?.ok_or(BatchError::InvalidRecord("record header without a name"))?;
            headers.push((name, self.field()?));
        }
        if count < 0 || !self.remaining.is_empty() {
            return Err(BatchError::InvalidRecord("record is longer than its fields"));
        }
        let timestamp = timestamp(&self.header, timestamp_delta)?;
        Ok(Record { offset_delta, timestamp, key, value, headers })
    }

    /// A length-prefixed byte string; a negative length is null.
    fn field(&mut self) -> Result<Option<Bytes>, BatchError> {
        const TRUNCATED: BatchError = BatchError::InvalidRecord("record field exceeds its record");
        let Ok(length) = usize::try_from(self.varint().ok_or(TRUNCATED)?) else {
            return Ok(None);
        };
        if length > self.remaining.len() {
            return Err(TRUNCATED);
        }
        Ok(Some(self.remaining.split_to(length)))
    }

    fn varint(&mut self) -> Option<i32> {
        let mut rest: &[u8] = &self.remaining;
        let value = varint::get_i32(&mut rest)?;
        let at = self.remaining.len() - rest.len();
        self.remaining = self.remaining.slice(at..);
        Some(value)
    }
}

/// The fields of a record before its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordSummary {
    pub offset_delta: i32,
    pub timestamp: Timestamp,
    pub has_key: bool,
}

/// Calls `visit` for each record until it breaks. Needs only a few KiB of memory, however large the decompressed
/// records are.
///
/// # Errors
/// See [`iter`]; `InvalidRecord` if there are fewer records than in the header's count, or a record is too short.
pub fn scan(
    batch: &[u8],
    bytes_max: usize,
    mut visit: impl FnMut(RecordSummary) -> ControlFlow<()>,
) -> Result<(), BatchError> {
    // These are stored batches, in which `LogAppendTime` can only have been set by the producer and is ignored.
    let mut header = BatchHeader::peek(batch)?;
    header.attributes = header.attributes.with_create_time();
    let payload = &batch[HEADER_BYTES..header.total_len];
    let mut reader = inflate::reader(header.attributes.codec()?, payload, bytes_max)?;
    for _ in 0..header.count {
        let record = read_summary(&header, &mut *reader, bytes_max)?;
        if visit(record).is_break() {
            break;
        }
    }
    Ok(())
}

/// Finds the first record at offset `from` or above with a timestamp of `target` or later. `base_offset` is that of the
/// batch.
///
/// # Errors
/// As [`scan`].
pub fn find_timestamp(
    batch: &[u8],
    base_offset: Offset,
    from: Offset,
    target: Timestamp,
    bytes_max: usize,
) -> Result<Option<(Offset, Timestamp)>, BatchError> {
    let mut found = None;
    scan(batch, bytes_max, |record| {
        let offset = Offset(base_offset.0.saturating_add(i64::from(record.offset_delta)));
        if offset < from || record.timestamp < target {
            return ControlFlow::Continue(());
        }
        found = Some((offset, record.timestamp));
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Finds the first record with the largest timestamp among those at offset `from` or above; `None` if there are no such
/// records.
///
/// # Errors
/// As [`scan`].
pub fn max_timestamp(
    batch: &[u8],
    base_offset: Offset,
    from: Offset,
    bytes_max: usize,
) -> Result<Option<(Offset, Timestamp)>, BatchError> {
    let mut best: Option<(Offset, Timestamp)> = None;
    scan(batch, bytes_max, |record| {
        let offset = base_offset.0.saturating_add(i64::from(record.offset_delta));
        if offset >= from.0 && best.is_none_or(|(_, largest)| record.timestamp > largest) {
            best = Some((Offset(offset), record.timestamp));
        }
        ControlFlow::Continue(())
    })?;
    Ok(best)
}

/// With `LogAppendTime` all records have the maximum timestamp of the header.
pub(super) fn timestamp(header: &BatchHeader, delta: i64) -> Result<Timestamp, BatchError> {
    match header.attributes.timestamp_type() {
        TimestampType::LogAppendTime => Ok(header.max_timestamp),
        TimestampType::CreateTime => {
            header.base_timestamp.checked_add(delta).ok_or(BatchError::InvalidRecord("timestamp overflows"))
        }
    }
}

fn read_summary(header: &BatchHeader, reader: &mut dyn BufRead, bytes_max: usize) -> Result<RecordSummary, BatchError> {
    const TRUNCATED: BatchError = BatchError::InvalidRecord("record is shorter than its fields");
    let convert_error = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => TRUNCATED,
        _ => inflate::convert_error(&error, bytes_max),
    };
    let length = read_varint(reader).map_err(convert_error)?;
    let length = usize::try_from(length).map_err(|_| BatchError::InvalidRecord("record has a negative length"))?;
    let mut prefix = [0; PREFIX_BYTES_MAX];
    let prefix = &mut prefix[..length.min(PREFIX_BYTES_MAX)];
    reader.read_exact(prefix).map_err(convert_error)?;
    skip(reader, length - prefix.len()).map_err(convert_error)?;
    let mut rest: &[u8] = prefix.get(1..).ok_or(TRUNCATED)?;
    let timestamp_delta = varint::get_i64(&mut rest).ok_or(TRUNCATED)?;
    let offset_delta = varint::get_i32(&mut rest).ok_or(TRUNCATED)?;
    let key_length = varint::get_i32(&mut rest).ok_or(TRUNCATED)?;
    Ok(RecordSummary { offset_delta, timestamp: timestamp(header, timestamp_delta)?, has_key: key_length >= 0 })
}

pub(super) fn read_varint(reader: &mut dyn BufRead) -> io::Result<i32> {
    let mut bytes = [0; 5];
    for taken in 1..=bytes.len() {
        reader.read_exact(&mut bytes[taken - 1..taken])?;
        if bytes[taken - 1] & 0x80 == 0 {
            return varint::get_i32(&mut &bytes[..taken]).ok_or_else(|| io::ErrorKind::InvalidData.into());
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

pub(super) fn skip(reader: &mut dyn BufRead, mut bytes: usize) -> io::Result<()> {
    while bytes > 0 {
        let ready = reader.fill_buf()?.len().min(bytes);
        if ready == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        reader.consume(ready);
        bytes -= ready;
    }
    Ok(())
}
