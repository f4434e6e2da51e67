//! Removes records from a stored batch whose decompressed records are too large for the memory.
//!
//! The codecs need memory of their own: zstd a window of up to 128 MiB, and snappy all records, which are at most 22
//! times as large as the batch.

use std::io::{self, Read, Write};

use bytes::Bytes;
use milepost_types::{Timestamp, varint::put_signed};

use super::records::{read_varint, skip};
use super::stored::decode_head;
use super::{BatchError, HEADER_BYTES, StoredBatch, StoredRecord, build, inflate};

/// The part of a record that is in memory at once. A record with a longer key cannot be decoded.
pub const RECORD_HEAD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The records of a batch. Each method decompresses them again.
#[derive(Debug, Clone, Copy)]
pub struct StreamedRecords<'a> {
    pub batch: &'a StoredBatch,
    pub inflated_bytes_max: usize,
}

impl StreamedRecords<'_> {
    /// Calls `visit` for each record.
    ///
    /// # Errors
    /// The next record is invalid, or exceeds a limit.
    pub fn for_each(self, mut visit: impl FnMut(&StoredRecord<'_>)) -> Result<(), BatchError> {
        let result = self.read(|record, _, _| {
            visit(record);
            Ok(())
        });
        result.map_err(|error| self.convert_error(error))
    }

    /// The batch with only the retained records. See [`StoredBatch::rebuild`].
    ///
    /// # Errors
    /// As [`Self::for_each`]; `TooLarge` if the compressed records exceed `bytes_max`.
    pub fn rebuild(
        self,
        is_retained: impl Fn(&StoredRecord<'_>) -> bool,
        delete_horizon: Option<Timestamp>,
        bytes_max: usize,
    ) -> Result<Bytes, BatchError> {
        let header = self.batch.header();
        let (mut count, mut max_timestamp) = (0, Timestamp::MIN);
        let (mut length, mut prefix) = (Vec::new(), Vec::new());
        let mut payload = LimitedBuffer { bytes: Vec::new(), bytes_max };
        let written = build::compress_to(&mut payload, header.attributes.codec()?, None, |out| {
            self.read(|record, tail, tail_bytes| {
                if !is_retained(record) {
                    return Ok(());
                }
                count += 1;
                max_timestamp = max_timestamp.max(record.timestamp);
                prefix.clear();
                record.put_prefix(delete_horizon.unwrap_or(header.base_timestamp), &mut prefix);
                length.clear();
                put_signed(&mut length, (prefix.len() + record.fields.len() + tail_bytes) as i64);
                [&length[..], &prefix[..], record.fields].into_iter().try_for_each(|part| out.write_all(part))?;
                io::copy(tail, out).map(drop)
            })
        });
        written.map_err(|error| self.convert_error(error))?;
        self.batch.with_payload(&payload.bytes, count, max_timestamp, delete_horizon)
    }

    /// Calls `visit` with the head of each record, a reader of its other bytes, and their number.
    fn read(self, mut visit: impl FnMut(&StoredRecord<'_>, &mut dyn Read, usize) -> io::Result<()>) -> io::Result<()> {
        let header = self.batch.header();
        let codec = header.attributes.codec().map_err(io::Error::other)?;
        let payload = &self.batch.bytes()[HEADER_BYTES..];
        let mut reader = inflate::reader(codec, payload, self.inflated_bytes_max).map_err(io::Error::other)?;
        let mut head = Vec::new();
        let mut last_delta = -1;
        for _ in 0..header.count {
            let length = usize::try_from(read_varint(&mut *reader)?).map_err(io::Error::other)?;
            head.resize(length.min(RECORD_HEAD_BYTES_MAX).min(self.inflated_bytes_max), 0);
            reader.read_exact(&mut head)?;
            let tail_bytes = length - head.len();
            let record = decode_head(header, &head, tail_bytes).map_err(io::Error::other)?;
            if record.offset_delta <= last_delta || record.offset_delta > header.last_offset_delta {
                return Err(io::Error::other(BatchError::InvalidRecord("record offsets are not ascending")));
            }
            last_delta = record.offset_delta;
            let mut tail = (&mut reader).take(tail_bytes as u64);
            visit(&record, &mut tail, tail_bytes)?;
            let unread = tail.limit() as usize;
            skip(&mut *reader, unread)?;
        }
        // A codec verifies its checksum at the end.
        io::copy(&mut reader, &mut io::sink()).map(drop)
    }

    fn convert_error(self, error: io::Error) -> BatchError {
        error.downcast::<BatchError>().unwrap_or_else(|error| inflate::convert_error(&error, self.inflated_bytes_max))
    }
}

struct LimitedBuffer {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Write for LimitedBuffer {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let bytes = self.bytes.len() + more.len();
        if bytes > self.bytes_max {
            return Err(io::Error::other(BatchError::TooLarge { bytes, max: self.bytes_max }));
        }
        self.bytes.write(more)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::build::{BatchOptions, NewRecord};
    use crate::batch::{BatchHeader, Codec, records};

    fn stored(records: &[NewRecord<'_>], codec: Codec) -> StoredBatch {
        StoredBatch::split_from(&mut build::batch(records, &BatchOptions { codec, ..BatchOptions::default() })).unwrap()
    }

    fn decoded(bytes: Bytes) -> (BatchHeader, Vec<records::Record>) {
        let header = *StoredBatch::split_from(&mut bytes.clone()).unwrap().header();
        let records = records::iter(&bytes, usize::MAX).unwrap().map(Result::unwrap);
        (BatchHeader { crc: 0, total_len: 0, ..header }, records.collect())
    }

    #[test]
    fn the_result_is_the_same_as_in_memory_unless_it_exceeds_the_limit() {
        let value = vec![3; 100_000];
        let tombstone = NewRecord { value: None, headers: &[(b"name", None)], ..NewRecord::new(b"c", b"", -1) };
        let records = [NewRecord::new(b"a", b"v", 90), NewRecord::new(b"b", &value, 7), tombstone];
        let is_retained = |record: &StoredRecord<'_>| record.offset.0 > 0;
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let batch = stored(&records, codec);
            let streamed = StreamedRecords { batch: &batch, inflated_bytes_max: 1 << 20 };
            for horizon in [None, Some(1 << 40)] {
                let expected = batch.rebuild(batch.records(1 << 20).unwrap().filter(is_retained).unwrap(), horizon);
                assert!(streamed.rebuild(is_retained, horizon, 1 << 20).map(decoded) == expected.map(decoded));
            }
            assert!(matches!(streamed.rebuild(is_retained, None, 20), Err(BatchError::TooLarge { .. })), "{codec:?}");
        }
    }

    #[test]
    fn a_key_that_exceeds_the_head_of_its_record_is_an_error() {
        for (key_bytes, is_ok) in [(RECORD_HEAD_BYTES_MAX - 20, true), (RECORD_HEAD_BYTES_MAX, false)] {
            let batch = stored(&[NewRecord::new(&vec![0; key_bytes], &[0; 100], 0)], Codec::Zstd);
            assert_eq!(
                StreamedRecords { batch: &batch, inflated_bytes_max: usize::MAX }.for_each(|_| ()).is_ok(),
                is_ok
            );
        }
    }
}
