//! From records to Arrow batches.
//!
//! A buffer has the bytes of its records, which are far smaller than their decoded values. So a value may be decoded twice: to
//! find new columns, and to fill them.

mod arrays;
mod columns;
mod declared;
mod json;
mod partitioning;
mod value;

use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
pub use arrays::{ErrorCounts, record_batch};
pub use columns::Columns;
pub use declared::DeclaredColumn;
pub use json::parse_json;
use milepost_reader::Record;
pub use partitioning::{PartitionBy, Partitioner};
pub use value::{DEPTH_MAX, Fields, Value};

use crate::args::Format;
use crate::registry::{Registry, SchemaId};

/// The prefix of the columns that are not from the value.
const RESERVED: &str = "_kafka_";
const TIMESTAMP_COLUMN: &str = "_kafka_timestamp";
/// The comment of a column of strings that takes any value.
const JSON_COMMENT: &str = "JSON text";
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

    /// In microseconds.
    fn time(&self) -> Option<i64> {
        Some(self.timestamp.saturating_mul(1000)).filter(|micros| self.timestamp != -1 && value::TIMES.contains(micros))
    }
}

pub enum Decoder {
    Raw,
    Json,
    Registry(Box<Registry>),
}

impl Decoder {
    pub fn new(format: Format, registry: Option<&str>) -> Result<Decoder> {
        Ok(match format {
            Format::Raw => Decoder::Raw,
            Format::Json => Decoder::Json,
            Format::Registry => Decoder::Registry(Box::new(Registry::new(registry.unwrap_or_default())?)),
        })
    }

    /// Must precede the other methods. See [`Registry::wait_for`].
    pub async fn load_schemas(&mut self, rows: &[Row], known: Option<SchemaId>) -> Result<()> {
        let Decoder::Registry(registry) = self else { return Ok(()) };
        registry.wait_for(rows, known).await
    }

    pub fn known_schema(&self) -> Option<SchemaId> {
        if let Decoder::Registry(registry) = self { registry.known_id() } else { None }
    }

    pub fn add_columns(&self, rows: &[Row], columns: &mut Columns) {
        if let Decoder::Registry(registry) = self {
            registry.examples(rows).for_each(|fields| columns.add(&fields));
        }
        rows.iter().filter_map(|row| self.decode(row).ok()).for_each(|fields| columns.add(&fields));
    }

    fn decode<'a>(&self, row: &'a Row) -> Result<Fields<'a>> {
        match (self, row.value.as_deref().filter(|_| row.missing.is_none())) {
            (Decoder::Raw, _) | (_, None) => Ok(Vec::new()),
            (Decoder::Json, Some(bytes)) => parse_json(bytes),
            (Decoder::Registry(registry), Some(_)) => registry.decode(row),
        }
    }
}
