//! Checks the records that the source has returned for a partition, and describes them for the shard.
//!
//! They may have gaps, batches with holes or without records, and a last batch that is cut off. Messages of formats 0 and 1
//! are converted.

use std::collections::BTreeSet;

use bytes::Bytes;
use milepost_base::runtime::spawn_blocking;
use milepost_records::lifecycle::log_cleaner::{MarkerType, marker_type};
use milepost_shard::{COPIED_OFFSET_MAX, CopiedBatch, CopiedRole};
use milepost_types::{LeaderEpoch, Offset, Timestamp};
use milepost_wire::batch::records::INFLATED_BYTES_MAX;
use milepost_wire::batch::{
    BatchError, BatchPrefix, BufList, StoredBatch, is_legacy, offset_gap, patch, split_any_format,
};

/// Converted messages may be larger than the response, for which memory was reserved. They end at this excess.
const GROWTH_BYTES_MAX: usize = 4 << 10;

/// The copy that the records must continue.
#[derive(Debug, Clone, Copy)]
pub struct Continuation {
    pub offset: Offset,
    pub epoch_base: LeaderEpoch,
    /// The source may have removed tombstones and markers that the copy lacks.
    pub is_stale: bool,
}

#[derive(Debug, Default)]
pub struct CheckedRecords {
    /// Not shared with the response, because the cache keeps them.
    pub bytes: Bytes,
    pub batches: Vec<CopiedBatch>,
    /// Of the batches before they were merged.
    pub prefixes: Vec<BatchPrefix>,
    pub record_count: u32,
    /// The first batch is the gap that a restore of the source has left.
    pub begins_with_gap: bool,
    /// From this offset on, log cleaning may have removed records.
    pub cleaned_from: Option<Offset>,
    pub min_timestamp: Timestamp,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The only one after which another fetch may succeed.
    #[error("the source returns a damaged batch: {0}")]
    Damaged(BatchError),
    #[error("the source's log has diverged: it has a batch from offset {0} on, which reaches beyond the copy")]
    Overlap(Offset),
    #[error("the source has reached leader epoch {0}, which this cluster uses itself")]
    EpochReached(LeaderEpoch),
    #[error("the source has a batch with an offset above {COPIED_OFFSET_MAX}")]
    OffsetTooHigh,
    #[error(
        "the copy was behind for more than half of delete.retention.ms, and the source has cleaned offset {0}: \
         tombstones or transaction markers may be missing"
    )]
    Stale(Offset),
}

/// As [`check`]. Messages of old formats are compressed again, which takes too long for a thread of the runtime.
pub(super) async fn check_without_blocking(records: Bytes, copy: Continuation) -> anyhow::Result<CheckedRecords> {
    Ok(if is_legacy(&records) { spawn_blocking(move || check(records, copy)).await? } else { check(records, copy) }?)
}

/// Returns the batches before the first one that is refused. Converts old formats only if the records begin with one.
///
/// # Errors
/// The first one is refused.
pub fn check(mut rest: Bytes, mut copy: Continuation) -> Result<CheckedRecords, Refusal> {
    let mut records = CheckedRecords { min_timestamp: Timestamp::MAX, ..CheckedRecords::default() };
    let (mut bytes, mut open) = (Vec::with_capacity(rest.len()), BTreeSet::new());
    let may_convert = is_legacy(&rest);
    let bytes_max = rest.len() + GROWTH_BYTES_MAX;
    while bytes.len() < bytes_max && (may_convert || !is_legacy(&rest)) {
        let (batch, role) = match next_batch(&mut rest, copy) {
            Ok(Some(next)) => next,
            Err(refusal) if bytes.is_empty() => return Err(refusal),
            Ok(None) | Err(_) => break,
        };
        // The shard only needs the first batch of a transaction.
        let role = match role {
            CopiedRole::Transactional(producer) if !open.insert(producer.id) => CopiedRole::Plain,
            role => role,
        };
        if let CopiedRole::Marker { producer_id, .. } = role {
            open.remove(&producer_id);
        }
        bytes.extend_from_slice(batch.bytes());
        records.add(&batch, role);
        if is_cleaned(&batch, copy.offset) {
            records.cleaned_from.get_or_insert(copy.offset);
        }
        copy.offset = batch.last_offset() + 1;
    }
    bytes.shrink_to_fit();
    Ok(CheckedRecords { bytes: bytes.into(), ..records })
}

fn next_batch(rest: &mut Bytes, copy: Continuation) -> Result<Option<(StoredBatch, CopiedRole)>, Refusal> {
    let mut batch = loop {
        match split_any_format(rest, INFLATED_BYTES_MAX).map_err(Refusal::Damaged)? {
            Some(batch) if batch.last_offset() < copy.offset => {}
            Some(batch) => break batch,
            None => return Ok(None),
        }
    };
    let header = *batch.header();
    if batch.last_offset() >= COPIED_OFFSET_MAX {
        return Err(Refusal::OffsetTooHigh);
    } else if header.leader_epoch >= copy.epoch_base {
        return Err(Refusal::EpochReached(header.leader_epoch));
    } else if copy.is_stale && is_cleaned(&batch, copy.offset) {
        return Err(Refusal::Stale(copy.offset));
    } else if header.base_offset < copy.offset && header.count != 0 {
        return Err(Refusal::Overlap(header.base_offset));
    } else if header.base_offset < copy.offset {
        batch = empty_batch(batch.last_offset(), header.leader_epoch).map_err(Refusal::Damaged)?;
    }
    let (attributes, producer) = (batch.header().attributes, header.producer);
    let role = match attributes.is_control().then(|| marker_type(&batch)).transpose().map_err(Refusal::Damaged)? {
        Some(MarkerType::Commit) => CopiedRole::Marker { producer_id: producer.id, commit: true },
        Some(MarkerType::Abort) => CopiedRole::Marker { producer_id: producer.id, commit: false },
        None if attributes.is_transactional() => CopiedRole::Transactional(producer),
        Some(MarkerType::Removed | MarkerType::Other) | None => CopiedRole::Plain,
    };
    Ok(Some((batch, role)))
}

/// Whether records are missing in the batch, or between `expected` and the batch.
fn is_cleaned(batch: &StoredBatch, expected: Offset) -> bool {
    let header = batch.header();
    header.base_offset > expected || header.count <= header.last_offset_delta
}

fn empty_batch(offset: Offset, leader_epoch: LeaderEpoch) -> Result<StoredBatch, BatchError> {
    let mut bytes = BufList::new();
    patch::append_patched(&offset_gap(1)[0], offset, leader_epoch, None, &mut bytes)?;
    StoredBatch::split_from(&mut bytes.into_chunks().into_iter().flatten().collect())
}

impl CheckedRecords {
    fn add(&mut self, batch: &StoredBatch, role: CopiedRole) {
        let header = batch.header();
        let (len, last_offset, max_timestamp) = (header.total_len as u32, batch.last_offset(), header.max_timestamp);
        match self.batches.last_mut() {
            Some(last) if role == CopiedRole::Plain && last.leader_epoch == header.leader_epoch => {
                (last.len, last.last_offset) = (last.len + len, last_offset);
                last.max_timestamp = last.max_timestamp.max(max_timestamp);
            }
            _ => {
                let (base_offset, leader_epoch) = (header.base_offset, header.leader_epoch);
                self.batches.push(CopiedBatch { len, base_offset, last_offset, leader_epoch, max_timestamp, role });
            }
        }
        self.begins_with_gap |= self.prefixes.is_empty() && header.is_offset_gap();
        self.prefixes.push(BatchPrefix::of(batch.bytes()));
        self.record_count = self.record_count.saturating_add(header.count.max(0) as u32);
        self.min_timestamp = self.min_timestamp.min(header.base_timestamp.min(max_timestamp));
    }
}
