//! Removes the records below the log start offset from the batches of an extent. Pure.
//!
//! The extent keeps its range of offsets, and has a gap at its start, like one after log cleaning.

use bytes::Bytes;
use milepost_types::Offset;
use milepost_wire::batch::{BatchError, Codec, StoredBatch, StreamedRecords};

use crate::lifecycle::cleaner::INFLATED_BYTES_MAX;
use crate::lifecycle::compacted_object::LoadedInput;
use crate::lifecycle::log_cleaner::GROWTH_BYTES_MAX;

/// The log start offset of a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogStart {
    pub offset: Offset,
    /// A compressed batch above this size must not shrink. Log cleaning of release 0.1.0 may have skipped it, and later
    /// passes know that only by its size. They would remove tombstones that its records still need.
    pub inflated_bytes_max: Option<usize>,
}

/// `input` consists of extents, and `start` is not after their last offset.
///
/// # Errors
/// The batch with `start` cannot be decoded. Its block is unchanged, and `input` is valid.
pub(super) fn trim(input: &mut LoadedInput, start: LogStart) -> Result<(), BatchError> {
    input.blocks.retain(|loaded| loaded.block.pointer().last_offset >= start.offset);
    input.aborted.retain(|txn| txn.last_offset >= start.offset);
    let Some(first) = input.blocks.first_mut().filter(|first| first.block.pointer().base_offset < start.offset) else {
        return Ok(());
    };
    let (batch, rest) = split_at(first.bytes.to_bytes(), start)?;
    let trimmed = match count_deleted(&batch, start)? {
        0 => batch.bytes().clone(),
        all if all == batch.header().count => batch.without_records(),
        _ => {
            let bytes_max = 2 * batch.bytes().len() + GROWTH_BYTES_MAX;
            records(&batch, start).rebuild(|record| record.offset >= start.offset, None, bytes_max)?
        }
    };
    first.bytes = Bytes::from([trimmed, rest].concat()).into();
    Ok(())
}

/// Whether [`trim`] would change the block with `start`.
pub(super) fn has_deleted_records(block: Bytes, start: LogStart) -> Result<bool, BatchError> {
    let (batch, rest) = split_at(block.clone(), start)?;
    Ok(count_deleted(&batch, start)? > 0 || batch.bytes().len() + rest.len() < block.len())
}

/// The first batch that stays, and the bytes after it. The last one always stays, because a block is never empty.
fn split_at(mut block: Bytes, start: LogStart) -> Result<(StoredBatch, Bytes), BatchError> {
    loop {
        let batch = StoredBatch::split_from(&mut block)?;
        if batch.last_offset() >= start.offset || block.is_empty() {
            return Ok((batch, block));
        }
    }
}

fn count_deleted(batch: &StoredBatch, start: LogStart) -> Result<i32, BatchError> {
    let mut deleted = 0;
    if batch.header().base_offset < start.offset && batch.header().count > 0 {
        records(batch, start).for_each(|record| deleted += i32::from(record.offset < start.offset))?;
    }
    Ok(deleted)
}

fn records(batch: &StoredBatch, start: LogStart) -> StreamedRecords<'_> {
    let lowered = start.inflated_bytes_max.filter(|_| batch.header().attributes.codec() != Ok(Codec::None));
    StreamedRecords { batch, inflated_bytes_max: lowered.unwrap_or(INFLATED_BYTES_MAX) }
}

#[cfg(test)]
#[path = "trim_test.rs"]
mod tests;
