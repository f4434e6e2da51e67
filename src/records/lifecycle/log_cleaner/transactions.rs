//! Which batches belong to aborted transactions, and which transactions have batches (Kafka:
//! `CleanedTransactionMetadata`).

use std::collections::{BTreeSet, HashMap, HashSet};

use milepost_types::Offset;
use milepost_wire::batch::{BatchError, StoredBatch};

use super::CleaningError;

/// An aborted transaction of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedTransaction {
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The offset of its marker.
    pub marker_offset: Offset,
    pub producer_id: i64,
}

/// The transactions that are open at the current position of a scan. Batches must be passed in the order of their
/// offsets.
///
/// Its memory is limited by the number of transactions that are open at the same time, and by the aborted transactions
/// of one range.
#[derive(Debug, Default)]
pub(super) struct TransactionTracker {
    /// Aborted transactions that begin after the current position.
    upcoming: BTreeSet<AbortedTransaction>,
    /// Aborted transactions that were reached, by producer id.
    aborted: HashMap<i64, OpenAbort>,
    /// Producers with batches of a transaction that will be committed.
    committed: HashSet<i64>,
    /// The same for batches before a lost range.
    before_lost_range: HashSet<i64>,
}

#[derive(Debug)]
struct OpenAbort {
    marker_offset: Offset,
    has_batches: bool,
}

impl TransactionTracker {
    /// Adds aborted transactions with records at or after the current position. The same one may be added repeatedly.
    pub(super) fn add_aborted(&mut self, transactions: &[AbortedTransaction]) {
        self.upcoming.extend(transactions);
    }

    /// Whether the records of a batch were aborted. Must not be called for markers.
    pub(super) fn is_aborted(&mut self, batch: &StoredBatch) -> bool {
        if !batch.header().attributes.is_transactional() {
            return false;
        }
        self.advance(batch);
        let producer_id = batch.header().producer.id;
        match self.aborted.get_mut(&producer_id) {
            Some(transaction) => {
                transaction.has_batches = true;
                true
            }
            None => {
                self.committed.insert(producer_id);
                false
            }
        }
    }

    /// Ends the transaction of a marker. Returns whether the transaction has no batches, so that the marker is no longer
    /// needed.
    pub(super) fn end(&mut self, marker: &StoredBatch) -> Result<bool, CleaningError> {
        self.advance(marker);
        let producer_id = marker.header().producer.id;
        let unexpected = CleaningError::UnexpectedMarker(marker.last_offset());
        match marker_type(marker)? {
            MarkerType::Abort if self.committed.contains(&producer_id) => Err(unexpected),
            MarkerType::Abort => {
                Ok(self.aborted.remove(&producer_id).is_none_or(|transaction| !transaction.has_batches))
            }
            MarkerType::Commit if self.aborted.contains_key(&producer_id) => Err(unexpected),
            MarkerType::Commit => {
                let has_earlier_batches = self.before_lost_range.remove(&producer_id);
                Ok(!self.committed.remove(&producer_id) && !has_earlier_batches)
            }
            MarkerType::Removed => Ok(true),
            MarkerType::Other => Ok(false),
        }
    }

    /// Passes lost batches, which may have included any commit marker. If not, the marker is still needed.
    pub(super) fn skip_lost_range(&mut self) {
        self.before_lost_range.extend(self.committed.drain());
    }

    /// Moves to the position of `batch`.
    fn advance(&mut self, batch: &StoredBatch) {
        while let Some(next) = self.upcoming.first().copied()
            && next.first_offset <= batch.last_offset()
        {
            self.upcoming.pop_first();
            // The list may be older than the batches. A transaction that ended before must not affect later ones.
            if next.marker_offset >= batch.header().base_offset {
                let open = self.aborted.get(&next.producer_id);
                if open.is_none_or(|open| open.marker_offset != next.marker_offset) {
                    let transaction = OpenAbort { marker_offset: next.marker_offset, has_batches: false };
                    self.aborted.insert(next.producer_id, transaction);
                }
            }
        }
        let producer_id = batch.header().producer.id;
        if self.aborted.get(&producer_id).is_some_and(|open| open.marker_offset < batch.header().base_offset) {
            self.aborted.remove(&producer_id);
        }
    }
}

pub enum MarkerType {
    Abort,
    Commit,
    /// A control batch without a record: Kafka has removed it.
    Removed,
    /// A type that log cleaning does not know and must retain.
    Other,
}

pub fn marker_type(marker: &StoredBatch) -> Result<MarkerType, BatchError> {
    // The key consists of a version and a type, 2 B each.
    const RECORD_BYTES_MAX: usize = 64 * 1024;
    let records = marker.records(RECORD_BYTES_MAX)?;
    let Some(record) = records.iter().next().transpose()? else { return Ok(MarkerType::Removed) };
    match record.key {
        Some([_, _, 0, 0]) => Ok(MarkerType::Abort),
        Some([_, _, 0, 1]) => Ok(MarkerType::Commit),
        Some([_, _, _, _]) => Ok(MarkerType::Other),
        _ => Err(BatchError::InvalidRecord("control record without a type")),
    }
}
