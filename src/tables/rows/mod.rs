//! From records to Arrow batches.
//!
//! A buffer has the bytes of its records, which are far smaller than their decoded values. So a value may be decoded twice: to
//! find new columns, and to fill them.

mod arrays;
mod columns;
mod connect;
mod declared;
mod decoder;
mod empty;
mod excluded;
mod json;
mod layout;
mod logical;
mod notes;
mod partitioning;
mod path;
mod promotion;
mod refill;
mod repair;
mod stored;
mod stored_error;
mod value;

use std::ops::Range;
use std::sync::Arc;

pub use arrays::{ErrorCounts, record_batch};
pub use columns::{Columns, TypeChange};
pub use declared::DeclaredColumn;
pub use decoder::Decoder;
pub use empty::{EmptyFields, fill_batch, fillable_rows};
pub use excluded::ExcludedField;
pub use json::{json_text, parse_any_json, parse_json};
pub use layout::Layout;
pub use logical::{DecimalType, LogicalType};
use milepost_reader::Record;
pub use partitioning::{PartitionBy, Partitioner};
pub use refill::{Refill, RefillCounts, VALUE, repairable_rows};
pub use value::{Branch, DEPTH_MAX, Fields, Logical, Value};

use crate::registry::Part;

/// The prefix of the columns that are not from the value.
const RESERVED: &str = "_kafka_";
const TIMESTAMP_COLUMN: &str = "_kafka_timestamp";
/// The struct with the decoded key.
pub const KEY_FIELDS: &str = "_kafka_key_fields";
/// What the allocator adds to each block.
const ALLOCATION_BYTES: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErrorKind {
    Invalid,
    Mismatch,
    Lost,
    Gap,
}

impl ErrorKind {
    pub const ALL: [ErrorKind; 4] = [ErrorKind::Invalid, ErrorKind::Mismatch, ErrorKind::Lost, ErrorKind::Gap];

    pub fn name(self) -> &'static str {
        ["invalid", "mismatch", "lost", "gap"][self as usize]
    }
}

pub struct RowError {
    kind: ErrorKind,
    text: String,
}

/// The columns that need no decoding.
fn is_record_column(name: &str) -> bool {
    name.starts_with(RESERVED) && name != KEY_FIELDS
}

/// It has copies of the bytes, because a slice would keep a whole response in memory.
#[derive(Default)]
pub struct Row {
    pub partition: i32,
    pub offset: i64,
    /// Its producer has written another offset into the batch.
    pub had_wrong_offset: bool,
    /// Milliseconds since 1970, or -1.
    pub timestamp: i64,
    pub key: Option<Box<[u8]>>,
    pub value: Option<Box<[u8]>>,
    pub headers: Box<[Header]>,
    /// The row stands for offsets without readable records.
    pub missing: Option<Arc<RowError>>,
}

pub struct Header {
    pub key: Box<[u8]>,
    pub value: Option<Box<[u8]>>,
}

impl Row {
    pub fn new(partition: usize, offset: i64, record: &Record) -> Row {
        let copy = |bytes: &Option<bytes::Bytes>| bytes.as_deref().map(Box::from);
        Row {
            partition: partition as i32,
            offset,
            had_wrong_offset: offset != record.offset,
            timestamp: record.timestamp,
            key: copy(&record.key),
            value: copy(&record.value),
            headers: record
                .headers
                .iter()
                .map(|(key, value)| Header { key: key[..].into(), value: copy(value) })
                .collect(),
            missing: None,
        }
    }

    pub fn missing(partition: usize, offsets: Range<i64>, kind: ErrorKind, cause: &str) -> Row {
        let text = format!("offsets {} to {} {cause}", offsets.start, offsets.end - 1);
        Row {
            partition: partition as i32,
            offset: offsets.start,
            timestamp: chrono::Utc::now().timestamp_millis(),
            missing: Some(Arc::new(RowError { kind, text })),
            ..Row::default()
        }
    }

    /// Its memory in a vector that may be half empty.
    pub fn bytes(&self) -> usize {
        let size = |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| bytes.len() + ALLOCATION_BYTES);
        let headers =
            self.headers.iter().map(|of| size_of::<Header>() + size(Some(&of.key)) + size(of.value.as_deref()));
        2 * size_of::<Row>() + size(self.key.as_deref()) + size(self.value.as_deref()) + headers.sum::<usize>()
    }

    pub fn part(&self, part: Part) -> Option<&[u8]> {
        let bytes = if part == Part::Key { &self.key } else { &self.value };
        bytes.as_deref().filter(|_| self.missing.is_none())
    }

    /// The last one with this key counts.
    pub fn header(&self, key: &str) -> Option<&[u8]> {
        self.headers.iter().rfind(|header| &*header.key == key.as_bytes())?.value.as_deref()
    }

    /// In microseconds.
    fn time(&self) -> Option<i64> {
        Some(self.timestamp.saturating_mul(1000)).filter(|micros| self.timestamp != -1 && value::TIMES.contains(micros))
    }
}
