//! The writer of a partition, and the batches that a mirror appends to it.
//!
//! ```text
//! source    | 0..9 |      | 14..20 | 21 |        log cleaning has left a gap
//! pointers  | 0..9 | 10..21            |        which belongs to the next pointer
//! ```
//! Copied batches create no producer state, so they never make a later batch a duplicate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::PartitionState;
use crate::mirror_entry::{CopiedBatch, CopiedPart, CopiedRole, SetWriter, Writer};
use crate::transaction_index::TransactionIndex;
use crate::{BatchPointer, PointerLog, Rejection, ReleasedBatch, WriteTxnMarkers};
use milepost_types::{LeaderEpoch, ObjectId, Offset, Producer};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WriterState {
    writer: Writer,
    revision: u64,
    /// The high watermark before this revision.
    since: Offset,
    /// Copied transactions without a marker: producer epoch and first offset, by producer id.
    open: BTreeMap<i64, (i16, Offset)>,
}

impl PartitionState {
    pub fn writer(&self) -> Writer {
        self.writer.as_ref().map_or(Writer::Clients, |state| state.writer)
    }

    /// First offsets and producer ids.
    pub(crate) fn open_copied_transactions(&self) -> impl Iterator<Item = (Offset, i64)> {
        self.writer.iter().flat_map(|state| &state.open).map(|(id, (_, first_offset))| (*first_offset, *id))
    }

    /// Returns the high watermark before the current revision. Aborts the transactions that a mirror has left open.
    pub(crate) fn set_writer(&mut self, change: &SetWriter, term: u64, released: &mut Vec<ReleasedBatch>) -> Offset {
        let SetWriter { revision, writer, time, .. } = *change;
        if let Some(current) = self.writer.as_ref().filter(|current| current.revision >= revision) {
            return current.since;
        }
        self.epoch_base = self.epoch_base.max(change.epoch_base);
        let since = self.high_watermark;
        let mut open = self.writer.take().map(|state| state.open).unwrap_or_default();
        for (id, (epoch, first_offset)) in open.extract_if(.., |_, _| writer != Writer::Mirror) {
            let (producer, coordinator_epoch) = (Producer { id, epoch }, LeaderEpoch(0));
            let targets = Vec::new();
            let abort =
                WriteTxnMarkers { append_time: time, producer, txn_no: 0, commit: false, coordinator_epoch, targets };
            let marker_offset = self.append_marker(&abort, term);
            self.transactions.end(first_offset, marker_offset, false);
        }
        self.writer = Some(Box::new(WriterState { writer, revision, since, open }));
        for (id, producer) in self.producers.clone() {
            if writer != Writer::Clients && !producer.held_batches.is_empty() {
                self.release_held_batches(id, false, term, released);
            }
            // Its sequences continue at the source.
            if writer == Writer::Mirror && producer.open_transaction.is_none() {
                self.producers.remove(&id);
            }
        }
        since
    }

    /// The caller advances the log start offset.
    ///
    /// # Errors
    /// The part is of another writer, or does not continue the log. Nothing has changed.
    pub(crate) fn append_copies(&mut self, object: ObjectId, part: &CopiedPart) -> Result<(), Rejection> {
        let is_writer = |state: &WriterState| (state.writer, state.revision) == (Writer::Mirror, part.revision);
        if !self.writer.as_deref().is_some_and(is_writer) {
            return Err(Rejection::StaleCoordinatorEpoch);
        }
        if part.batches.iter().any(|batch| batch.leader_epoch >= self.epoch_base) {
            return Err(Rejection::StaleProducerEpoch);
        }
        if part.expected_offset != self.high_watermark {
            return Err(Rejection::OutOfOrderSequence);
        }
        let first = part.batches.first().map_or(Offset::MAX, |batch| batch.base_offset).min(part.log_start_offset);
        if first > self.high_watermark {
            // The source has deleted all that was copied, and perhaps the markers of open transactions.
            (self.pointers, self.transactions) = (PointerLog::default(), TransactionIndex::default());
            self.copied_transactions().clear();
            self.high_watermark = first;
        }
        let mut start = part.start;
        for batch in &part.batches {
            self.append_copy(object, start, batch);
            start += u64::from(batch.len);
        }
        Ok(())
    }

    fn append_copy(&mut self, object: ObjectId, start: u64, batch: &CopiedBatch) {
        let base_offset = self.high_watermark;
        // After the gap: a consumer with a position inside of it would otherwise detect a truncation (KIP-320).
        let leader_epoch = self.begin_leader_epoch(batch.leader_epoch, batch.base_offset);
        let mut may_extend = true;
        match batch.role {
            CopiedRole::Transactional(Producer { id, epoch }) if !self.copied_transactions().contains_key(&id) => {
                self.copied_transactions().insert(id, (epoch, base_offset));
                self.transactions.begin(base_offset, id);
                may_extend = false;
            }
            CopiedRole::Marker { producer_id, commit } => {
                if let Some((_, first_offset)) = self.copied_transactions().remove(&producer_id) {
                    self.transactions.end(first_offset, batch.base_offset, commit);
                }
            }
            CopiedRole::Transactional(_) | CopiedRole::Plain => {}
        }
        let pointer = BatchPointer {
            base_offset,
            last_offset: batch.last_offset,
            leader_epoch,
            object,
            start,
            len: batch.len.into(),
            max_timestamp: batch.max_timestamp,
            append_time: None,
            control: None,
            level: 0,
        };
        if !(may_extend && self.pointers.extend_last(&pointer)) {
            self.pointers.push(pointer);
        }
        self.high_watermark = batch.last_offset + 1;
    }

    fn copied_transactions(&mut self) -> &mut BTreeMap<i64, (i16, Offset)> {
        &mut self.writer.as_mut().expect("a mirror is the writer").open
    }
}
