//! Finds the matching records in Fetch responses, until one request has done as much work as it may.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::PartitionData;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::partition::Bounds;
use super::query::{Position, Query};
use super::row::RecordRow;
use crate::batch::{BatchError, StoredBatch};
use crate::console::screens::ROWS_PER_PAGE;

/// Of decompressed records. Also the limit for one batch, so a request decodes less than twice as much.
const BYTES_MAX: usize = 32 << 20;
/// Counted for each record in addition to its bytes.
const RECORD_BYTES: usize = 16;
/// Partitions and fetches together.
const STEPS_MAX: usize = 64;
/// A continued search may begin with the end of a partition. It reads from the next one, however slow the cluster is.
const STEPS_MIN: usize = 3;
const DURATION_MAX: Duration = Duration::from_secs(3);

#[derive(Default, Serialize)]
pub struct Found {
    pub records: Vec<RecordRow>,
    /// Those that were visited.
    pub partitions: Vec<Bounds>,
    /// Where reading began in the last of them. Its first record may be much later.
    #[serde(skip)]
    pub start_offset: i64,
    pub scanned_records: usize,
    /// Names a batch that cannot be decoded. The request ends after it.
    pub skipped: Option<String>,
    /// `None` at the end of the last partition.
    pub next: Option<Position>,
}

pub(super) struct Scan {
    pub found: Found,
    query: Query,
    bytes: usize,
    steps: usize,
    started: Instant,
    /// Decoding continues if the client disconnects.
    _turn: OwnedSemaphorePermit,
}

impl Scan {
    pub fn new(query: Query, _turn: OwnedSemaphorePermit) -> Scan {
        Scan { found: Found::default(), query, bytes: 0, steps: 0, started: Instant::now(), _turn }
    }

    pub fn is_exhausted(&self) -> bool {
        self.is_full() || self.steps >= STEPS_MAX || (self.steps >= STEPS_MIN && self.started.elapsed() >= DURATION_MAX)
    }

    fn is_full(&self) -> bool {
        self.found.records.len() == ROWS_PER_PAGE || self.bytes >= BYTES_MAX || self.found.skipped.is_some()
    }

    pub fn add_partition(&mut self, bounds: Bounds, unread: &Range<i64>) {
        self.found.start_offset = unread.start.min(unread.end);
        self.steps += 1;
        self.found.partitions.push(bounds);
    }

    /// Returns the first offset that remains unread. Blocks.
    pub fn add_response(&mut self, data: PartitionData, mut unread: Range<i64>) -> Result<i64, BatchError> {
        self.steps += 1;
        let (partition, mut rest) = (data.partition_index, data.records.unwrap_or_default());
        let mut upcoming = data.aborted_transactions.unwrap_or_default();
        upcoming.sort_by_key(|transaction| Reverse(transaction.first_offset));
        let mut aborted_producers = HashSet::new();
        while !rest.is_empty() && !unread.is_empty() && !self.is_full() {
            let batch = StoredBatch::split_from(&mut rest)?;
            let (header, last) = (batch.header(), batch.last_offset().0);
            while let Some(transaction) = upcoming.pop_if(|transaction| transaction.first_offset <= last) {
                aborted_producers.insert(transaction.producer_id.0);
            }
            let is_aborted = header.attributes.is_transactional() && aborted_producers.contains(&header.producer.id);
            if header.attributes.is_control() {
                aborted_producers.remove(&header.producer.id);
            } else if !is_aborted && header.count > 0 {
                match self.add_batch(partition, &batch, &unread) {
                    Ok(Some(next)) => return Ok(next),
                    Ok(None) => {}
                    Err(error) => {
                        let offsets = format!("{} to {last} of partition {partition}", header.base_offset.0);
                        self.found.skipped = Some(format!("The offsets {offsets} cannot be shown: {error}."));
                    }
                }
            }
            unread.start = unread.start.max(last + 1);
        }
        Ok(unread.start)
    }

    /// Returns the offset of the first record for which the page has no room.
    fn add_batch(
        &mut self,
        partition: i32,
        batch: &StoredBatch,
        wanted: &Range<i64>,
    ) -> Result<Option<i64>, BatchError> {
        let records = batch.records(BYTES_MAX)?;
        self.bytes += records.plain.len();
        for record in records.iter() {
            let record = record?;
            self.bytes += RECORD_BYTES;
            if !wanted.contains(&record.offset.0) {
                continue;
            }
            if self.found.records.len() == ROWS_PER_PAGE {
                return Ok(Some(record.offset.0));
            }
            self.found.scanned_records += 1;
            if self.query.matches(record.key) {
                let position = Position { partition, offset: record.offset.0 };
                let row = RecordRow::decode(position, record.timestamp, record.fields, self.query.field_bytes_max);
                self.found.records.push(row.ok_or(BatchError::InvalidRecord("a header is truncated"))?);
            }
        }
        Ok(None)
    }
}
