//! Checks the prefix that the serializers of a schema registry put before a value: a zero byte, and an id of four bytes.

use std::io::{self, BufRead, Read};

use super::records::{read_varint, skip};
use super::{BatchError, HEADER_BYTES, RECORDS_REJECTED_MAX, ValidBatch, inflate};

const PREFIX_BYTES: usize = 5;

/// Whether `value` begins with one of the sorted ids.
pub fn has_schema_id(value: &[u8], allowed: &[i32]) -> bool {
    matches!(value, [0, a, b, c, d, ..] if allowed.binary_search(&i32::from_be_bytes([*a, *b, *c, *d])).is_ok())
}

impl ValidBatch {
    /// The indexes of the first records whose values are not null and have none of the sorted ids. Needs a few KiB of memory.
    pub fn without_schema_id(&self, allowed: &[i32], bytes_max: usize) -> Result<Vec<i32>, BatchError> {
        let convert_error = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => BatchError::InvalidRecord("record is shorter than its fields"),
            _ => inflate::convert_error(&error, bytes_max),
        };
        let mut reader = inflate::reader(self.header.attributes.codec()?, &self.bytes[HEADER_BYTES..], bytes_max)?;
        let mut rejected = Vec::new();
        for index in 0..self.header.count {
            if !is_next_allowed(&mut *reader, allowed).map_err(convert_error)? && rejected.len() < RECORDS_REJECTED_MAX
            {
                rejected.push(index);
            }
        }
        // Some consumers read up to the end of a batch, whatever its count.
        if !reader.fill_buf().map_err(convert_error)?.is_empty() {
            return Err(BatchError::InvalidRecord("batch is longer than its records"));
        }
        Ok(rejected)
    }
}

fn is_next_allowed(reader: &mut dyn BufRead, allowed: &[i32]) -> io::Result<bool> {
    let length = read_varint(reader)?.max(0);
    let mut record = Read::take(reader, length as u64);
    // The attributes, the timestamp delta, which may have 64 bits, and the offset delta.
    skip(&mut record, 1)?;
    let mut byte = [0x80_u8];
    while byte[0] & 0x80 != 0 {
        record.read_exact(&mut byte)?;
    }
    read_varint(&mut record)?;
    let key_length = read_varint(&mut record)?;
    skip(&mut record, key_length.max(0) as usize)?;
    let value_length = read_varint(&mut record)?;
    let mut prefix = [0; PREFIX_BYTES];
    let prefix = &mut prefix[..PREFIX_BYTES.min(value_length.max(0) as usize)];
    record.read_exact(prefix)?;
    let rest = record.limit() as usize;
    skip(&mut record, rest)?;
    Ok(value_length < 0 || has_schema_id(prefix, allowed))
}
