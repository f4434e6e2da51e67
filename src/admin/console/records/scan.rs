//! Decodes Fetch responses, and counts the work of one request.

use std::cmp::Reverse;
use std::collections::HashSet;

use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_wire::batch::{BatchError, StoredBatch, StoredRecord, StoredRecords};
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::partition::Bounds;
use super::query::{Position, Query};
use super::row::RecordRow;
use crate::console::screens::ROWS_PER_PAGE;

/// Of decompressed records. Also the limit for one batch, so a request decodes less than twice as much.
const BYTES_MAX: usize = 32 << 20;
/// Counted for each record in addition to its bytes.
const RECORD_BYTES: usize = 16;

#[derive(Default, Serialize)]
pub struct Found {
    pub records: Vec<RecordRow>,
    /// Those that were visited.
    pub partitions: Vec<Bounds>,
    /// Where reading forward began in the last of them. Its first record may be much later.
    #[serde(skip)]
    pub start_offset: i64,
    pub scanned_records: usize,
    /// After decompression.
    pub scanned_bytes: usize,
    /// Only for the order newest first.
    pub unread_offsets: Option<i64>,
    /// Names a batch that cannot be decoded. The request ends after it.
    pub skipped: Option<String>,
    /// `None` if all partitions are read.
    pub next: Option<String>,
    /// The cursor for records that arrive later. Only on the first page of the order newest first.
    pub tail: Option<String>,
}

pub(super) struct Scan {
    pub found: Found,
    pub query: Query,
    pub started: Instant,
    decoded_records: usize,
    /// Decoding continues if the client disconnects.
    _turn: OwnedSemaphorePermit,
}

impl Scan {
    pub fn new(query: Query, _turn: OwnedSemaphorePermit) -> Scan {
        Scan { found: Found::default(), query, started: Instant::now(), decoded_records: 0, _turn }
    }

    pub fn is_full(&self) -> bool {
        let bytes = self.found.scanned_bytes + self.decoded_records * RECORD_BYTES;
        self.found.records.len() == ROWS_PER_PAGE || bytes >= BYTES_MAX || self.found.skipped.is_some()
    }

    pub fn decompress(&mut self, batch: &StoredBatch) -> Result<StoredRecords, BatchError> {
        let records = batch.records(BYTES_MAX)?;
        self.found.scanned_bytes += records.plain.len();
        self.decoded_records += batch.header().count.max(0) as usize;
        Ok(records)
    }

    pub fn matches(&mut self, record: &StoredRecord<'_>) -> bool {
        self.found.scanned_records += 1;
        self.query.filter.matches(record.key, record.fields)
    }

    pub fn row(&self, partition: i32, record: &StoredRecord<'_>) -> Result<RecordRow, BatchError> {
        let position = Position { partition, offset: record.offset.0 };
        let row = RecordRow::decode(position, record.timestamp, record.fields, self.query.field_bytes_max);
        row.ok_or(BatchError::InvalidRecord("a header is truncated"))
    }

    pub fn skip(&mut self, partition: i32, batch: &StoredBatch, error: &BatchError) {
        let offsets = format!("{} to {} of partition {partition}", batch.header().base_offset.0, batch.last_offset().0);
        self.found.skipped = Some(format!("The offsets {offsets} cannot be shown: {error}."));
    }
}

/// The batches up to the first that reaches the offset `end`, and whether each has records for `read_committed`.
pub(super) fn batches(data: PartitionData, end: i64) -> Result<Vec<(StoredBatch, bool)>, BatchError> {
    let mut rest = data.records.unwrap_or_default();
    let mut upcoming = data.aborted_transactions.unwrap_or_default();
    upcoming.sort_by_key(|transaction| Reverse(transaction.first_offset));
    let (mut aborted_producers, mut batches) = (HashSet::new(), Vec::new());
    while !rest.is_empty() {
        let batch = StoredBatch::split_from(&mut rest)?;
        let (header, last) = (*batch.header(), batch.last_offset().0);
        while let Some(transaction) = upcoming.pop_if(|transaction| transaction.first_offset <= last) {
            aborted_producers.insert(transaction.producer_id.0);
        }
        let is_aborted = header.attributes.is_transactional() && aborted_producers.contains(&header.producer.id);
        if header.attributes.is_control() {
            aborted_producers.remove(&header.producer.id);
        }
        batches.push((batch, !header.attributes.is_control() && !is_aborted && header.count > 0));
        if last + 1 >= end {
            break;
        }
    }
    Ok(batches)
}
