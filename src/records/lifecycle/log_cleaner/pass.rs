use bytes::Bytes;
use milepost_base::simulated;
use milepost_types::{Offset, Timestamp};
use milepost_wire::batch::{
    BatchError, BufList, Codec, FilteredRecords, RECORD_HEAD_BYTES_MAX, StoredBatch, StoredRecord, StoredRecords,
    StreamedRecords,
};

use super::transactions::TransactionTracker;
use super::{AbortedTransaction, CleaningError, CleaningPlan, KeyOffsetMap};

/// A cleaned range may have twice its size, plus this. A producer may have compressed its records much better than the
/// cleaner does.
pub(crate) const GROWTH_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Settings of one pass over a partition.
#[derive(Debug, Clone, Copy)]
pub struct PassOptions {
    /// The time of the object store, in ms since the Unix epoch. The same for the whole pass.
    pub now: Timestamp,
    /// `delete.retention.ms`: how long tombstones and transaction markers stay after the first pass that reads them.
    pub delete_retention_ms: i64,
    /// Limit for the decompressed records of a batch. A larger batch stays as it is. All passes over a partition
    /// need the same limit: the keys of such a batch are not mapped later.
    pub inflated_bytes_max: usize,
}

impl PassOptions {
    /// The decompressed records; `None` if they are so large that they must be [`streamed`](Self::streamed).
    fn in_memory(&self, batch: &StoredBatch) -> Result<Option<StoredRecords>, BatchError> {
        let bytes_max = simulated::limit("cleaner_batch_bytes", RECORD_HEAD_BYTES_MAX, 1..=200);
        match batch.records(self.inflated_bytes_max.min(bytes_max)) {
            Err(BatchError::InflatesTooLarge { .. }) => Ok(None),
            records => records.map(Some),
        }
    }

    fn streamed<'a>(&self, batch: &'a StoredBatch) -> StreamedRecords<'a> {
        StreamedRecords { batch, inflated_bytes_max: self.inflated_bytes_max }
    }

    fn new_delete_horizon(&self) -> Timestamp {
        self.now.saturating_add(self.delete_retention_ms).max(0)
    }
}

/// Batches of a partition that are stored together, such as those of an extent.
#[derive(Debug, Clone, Copy)]
pub struct StoredRange<'a> {
    pub bytes: &'a Bytes,
    /// The offset range of the batches. It may have gaps.
    pub first_offset: Offset,
    pub next_offset: Offset,
    /// The aborted transactions with records in this range. Others may be included.
    pub aborted: &'a [AbortedTransaction],
}

impl StoredRange<'_> {
    /// The batches, in order. Ends after the first error.
    pub(super) fn batches(&self) -> impl Iterator<Item = Result<StoredBatch, BatchError>> {
        let mut rest = self.bytes.clone();
        let mut next_offset = self.first_offset;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            // No checksum covers the base offset. A wrong one could remove the records of other batches.
            let batch = StoredBatch::split_from(&mut rest).and_then(|batch| {
                let is_inside = batch.header().base_offset >= next_offset && batch.last_offset() < self.next_offset;
                if is_inside { Ok(batch) } else { Err(BatchError::Corrupt("batch offset is outside of its range")) }
            });
            match &batch {
                Ok(batch) => next_offset = batch.last_offset() + 1,
                Err(_) => rest.clear(),
            }
            Some(batch)
        })
    }
}

/// Whether [`KeyMapping`] accepts more batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MappingStatus {
    /// Call [`KeyMapping::add`] with the next range, if there is one below the planned end.
    Incomplete,
    /// The map is full or the planned end was reached.
    Complete,
}

/// The first step of a pass: reads the keys of the dirty batches.
#[derive(Debug)]
pub struct KeyMapping {
    map: KeyOffsetMap,
    transactions: TransactionTracker,
    options: PassOptions,
    first_dirty: Offset,
    planned_end: Offset,
    /// All records in `first_dirty..mapped_end` are in the map.
    mapped_end: Offset,
    is_full: bool,
}

impl KeyMapping {
    pub fn new(plan: &CleaningPlan, options: PassOptions, map: KeyOffsetMap) -> KeyMapping {
        KeyMapping {
            map,
            transactions: TransactionTracker::default(),
            options,
            first_dirty: plan.first_dirty,
            planned_end: plan.end,
            mapped_end: plan.first_dirty,
            is_full: false,
        }
    }

    /// Adds the next dirty batches. Ranges must be passed in order, and the first one must contain the first dirty
    /// offset. Records of aborted transactions and transaction markers are not added.
    ///
    /// # Errors
    /// The range is damaged, or its aborted transactions are wrong. Give up this pass.
    pub fn add(&mut self, range: &StoredRange<'_>) -> Result<MappingStatus, CleaningError> {
        self.transactions.add_aborted(range.aborted);
        for batch in range.batches() {
            if self.is_full || self.mapped_end >= self.planned_end {
                break;
            }
            let batch = batch?;
            if batch.header().base_offset >= self.planned_end {
                self.mapped_end = self.planned_end;
                break;
            }
            let is_control = batch.header().attributes.is_control();
            if is_control {
                self.transactions.end(&batch)?;
            } else if batch.header().is_lost_range() {
                self.transactions.skip_lost_range();
            } else if !self.transactions.is_aborted(&batch) {
                self.add_batch(&batch)?;
            }
            if !self.is_full {
                self.mapped_end = self.mapped_end.max(batch.last_offset() + 1).min(self.planned_end);
            }
        }
        let is_complete = self.is_full || self.mapped_end == self.planned_end;
        Ok(if is_complete { MappingStatus::Complete } else { MappingStatus::Incomplete })
    }

    /// The first offset that this pass does not clean. It is inside of a batch if the map became full there.
    pub fn mapped_end(&self) -> Offset {
        self.mapped_end
    }

    /// The second step of the pass.
    pub fn into_filter(self) -> LogFilter {
        LogFilter {
            map: self.map,
            transactions: TransactionTracker::default(),
            options: self.options,
            end: self.mapped_end,
            keeps_tombstones: false,
            first_dirty: self.first_dirty,
            earlier_limit: None,
        }
    }

    fn add_batch(&mut self, batch: &StoredBatch) -> Result<(), BatchError> {
        if batch.last_offset() < self.first_dirty {
            return Ok(());
        }
        // A batch that cannot be decoded stays as it is. Consumers may not be able to read its records, so older ones
        // must stay as well.
        let streamed = self.options.streamed(batch);
        match self.options.in_memory(batch) {
            Ok(Some(records)) if records.iter().all(|record| record.is_ok()) => {
                self.map.prefetch(records.iter().flatten().filter_map(|record| record.key));
                records.iter().flatten().for_each(|record| self.add_record(&record));
                Ok(())
            }
            Ok(None) if streamed.for_each(|_| ()).is_ok() => streamed.for_each(|record| self.add_record(record)),
            _ => Ok(()),
        }
    }

    fn add_record(&mut self, record: &StoredRecord<'_>) {
        if let Some(key) = record.key
            && !self.is_full
            && (self.first_dirty..self.planned_end).contains(&record.offset)
            && self.map.insert(key, record.offset).is_err()
        {
            self.is_full = true;
            self.mapped_end = self.mapped_end.max(record.offset);
        }
    }
}

/// What [`LogFilter::filter`] did. Control records are included.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FilterStats {
    pub bytes_read: u64,
    pub bytes_retained: u64,
    /// Batches that stay unchanged because their records cannot be decoded or exceed the limit.
    pub undecodable_batches: u64,
    /// The earliest delete horizon of the remaining tombstones and markers. A pass after it can remove them.
    pub next_delete_horizon: Option<Timestamp>,
}

/// The second step of a pass: removes records.
#[derive(Debug)]
pub struct LogFilter {
    map: KeyOffsetMap,
    transactions: TransactionTracker,
    options: PassOptions,
    end: Offset,
    /// The keys of an earlier batch were not mapped. It may have a value for the key of any tombstone.
    keeps_tombstones: bool,
    first_dirty: Offset,
    earlier_limit: Option<usize>,
}

/// The records of a batch that stay.
#[derive(Default)]
struct Retained {
    count: i32,
    has_tombstone: bool,
    /// `None` for a streamed batch.
    records: Option<FilteredRecords>,
}

impl LogFilter {
    /// The first offset that this pass does not clean.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Earlier passes may have had this lower [`PassOptions::inflated_bytes_max`]. Tombstones then stay from the first
    /// clean batch on that exceeds it.
    pub(crate) fn set_earlier_limit(&mut self, inflated_bytes_max: Option<usize>) {
        self.earlier_limit = inflated_bytes_max;
    }

    fn may_have_been_skipped(&self, batch: &StoredBatch) -> bool {
        let Some(inflated_bytes_max) = self.earlier_limit else { return false };
        let records = StreamedRecords { batch, inflated_bytes_max };
        batch.header().base_offset < self.first_dirty
            && batch.header().attributes.codec() != Ok(Codec::None)
            && records.for_each(|_| ()).is_err()
    }

    /// Appends to `out` what remains of the next range. All ranges from the log start offset on must be passed, in order.
    /// The last batch of the range always stays, if necessary without records.
    ///
    /// # Errors
    /// The range is damaged, or its aborted transactions are wrong. Discard `out` and give up this pass. The output of
    /// earlier ranges is valid.
    pub fn filter(&mut self, range: &StoredRange<'_>, out: &mut BufList) -> Result<FilterStats, CleaningError> {
        self.transactions.add_aborted(range.aborted);
        let mut stats = FilterStats { bytes_read: range.bytes.len() as u64, ..FilterStats::default() };
        let out_start = out.len();
        let out_max = out_start + 2 * range.bytes.len() + GROWTH_BYTES_MAX;
        let mut batches = range.batches().peekable();
        while let Some(batch) = batches.next() {
            let batch = batch?;
            // Share groups pass the gap of a restore in one step only if they find its batch.
            let remaining = if batch.header().base_offset >= self.end || batch.header().is_offset_gap() {
                Some(batch.bytes().clone())
            } else if batch.header().attributes.is_control() {
                self.filter_marker(&batch, &mut stats)?
            } else if batch.header().is_lost_range() {
                self.transactions.skip_lost_range();
                Some(batch.bytes().clone())
            } else if self.transactions.is_aborted(&batch) {
                None
            } else {
                self.filter_batch(&batch, out_max.saturating_sub(out.len()), &mut stats)?
            };
            match remaining {
                Some(bytes) => out.push(bytes),
                None if batches.peek().is_some() => {}
                None if is_placeholder(&batch) => out.push(batch.bytes().clone()),
                None => out.push(batch.without_records()),
            }
        }
        stats.bytes_retained = (out.len() - out_start) as u64;
        Ok(stats)
    }

    /// A marker stays while its transaction has batches. The first pass without such batches sets its delete horizon.
    fn filter_marker(&mut self, marker: &StoredBatch, stats: &mut FilterStats) -> Result<Option<Bytes>, CleaningError> {
        if !self.transactions.end(marker)? {
            return Ok(Some(marker.bytes().clone()));
        }
        if marker.header().count == 0 {
            return Ok(None);
        }
        let Some(horizon) = marker.header().delete_horizon() else {
            let records = marker.records(self.options.inflated_bytes_max).and_then(|records| records.filter(|_| true));
            let Ok(records) = records else {
                stats.undecodable_batches += 1;
                return Ok(Some(marker.bytes().clone()));
            };
            let horizon = self.options.new_delete_horizon();
            stats.add_delete_horizon(horizon);
            return Ok(Some(marker.rebuild(records, Some(horizon))?));
        };
        if horizon <= self.options.now {
            return Ok(None);
        }
        stats.add_delete_horizon(horizon);
        Ok(Some(marker.bytes().clone()))
    }

    /// Removes the outdated records of a committed batch. Fails if the new batch exceeds `bytes_max`.
    fn filter_batch(
        &mut self,
        batch: &StoredBatch,
        bytes_max: usize,
        stats: &mut FilterStats,
    ) -> Result<Option<Bytes>, BatchError> {
        let may_have_been_skipped = self.may_have_been_skipped(batch);
        if may_have_been_skipped {
            stats.undecodable_batches += 1;
            self.keeps_tombstones = true;
        }
        // A tombstone above the end can still have older records. Its delete horizon is set when it is cleaned.
        let may_expire = batch.last_offset() < self.end && !self.keeps_tombstones;
        let horizon = batch.header().delete_horizon();
        let is_after_horizon = may_expire && horizon.is_some_and(|horizon| horizon <= self.options.now);
        let Ok(retained) = self.retained(batch, is_after_horizon) else {
            stats.undecodable_batches += u64::from(!may_have_been_skipped);
            self.keeps_tombstones = true;
            return Ok(Some(batch.bytes().clone()));
        };
        if retained.count == 0 {
            return Ok(None);
        }
        let mut new_horizon = None;
        if retained.has_tombstone && may_expire {
            new_horizon = horizon.is_none().then(|| self.options.new_delete_horizon());
            stats.add_delete_horizon(horizon.unwrap_or(self.options.new_delete_horizon()));
        }
        // Later passes recognize a skipped batch only by its size.
        if may_have_been_skipped || (retained.count == batch.header().count && new_horizon.is_none()) {
            return Ok(Some(batch.bytes().clone()));
        }
        let is_retained = |record: &StoredRecord<'_>| self.is_retained(record, is_after_horizon);
        let rebuilt = match retained.records {
            Some(records) => batch.rebuild(records, new_horizon)?,
            None => self.options.streamed(batch).rebuild(is_retained, new_horizon, bytes_max)?,
        };
        if rebuilt.len() > bytes_max {
            return Err(BatchError::TooLarge { bytes: rebuilt.len(), max: bytes_max });
        }
        Ok(Some(rebuilt))
    }

    fn retained(&self, batch: &StoredBatch, is_after_horizon: bool) -> Result<Retained, BatchError> {
        if let Some(records) = self.options.in_memory(batch)? {
            self.map.prefetch(records.iter().flatten().filter_map(|record| record.key));
            let records = records.filter(|record| self.is_retained(record, is_after_horizon))?;
            return Ok(Retained { count: records.count, has_tombstone: records.has_tombstone, records: Some(records) });
        }
        let mut retained = Retained::default();
        self.options.streamed(batch).for_each(|record| {
            if self.is_retained(record, is_after_horizon) {
                retained.count += 1;
                retained.has_tombstone |= !record.has_value;
            }
        })?;
        Ok(retained)
    }

    fn is_retained(&self, record: &StoredRecord<'_>, is_after_horizon: bool) -> bool {
        if record.offset >= self.end {
            return true;
        }
        let Some(key) = record.key else { return false };
        let is_newest = self.map.get(key).is_none_or(|newest| record.offset >= newest);
        is_newest && (record.has_value || !is_after_horizon)
    }
}

impl FilterStats {
    fn add_delete_horizon(&mut self, horizon: Timestamp) {
        self.next_delete_horizon = Some(self.next_delete_horizon.map_or(horizon, |earliest| earliest.min(horizon)));
    }
}

/// Whether the batch is a header that an earlier pass has left.
fn is_placeholder(batch: &StoredBatch) -> bool {
    batch.header().count == 0 && batch.bytes().len() == milepost_wire::batch::HEADER_BYTES
}
