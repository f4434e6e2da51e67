use std::iter::once;
use std::mem::take;

use bytes::Bytes;
use milepost_shard::BatchPointer;
use milepost_storage::ChunkedBytes;
use milepost_types::{LeaderEpoch, Offset, Timestamp};
use milepost_wire::batch::{self, BatchError, BatchHeader, BatchPrefix, BufList, TimestampType, patch};

use crate::fetch::blocks::Block;
use crate::fetch::read::ReadLimits;

/// A stored batch with the values that were assigned when it was committed.
pub struct PlacedBatch {
    pub header: BatchHeader,
    pub bytes: Bytes,
    pub base_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// See [`BatchPointer::append_time`].
    pub append_time: Option<Timestamp>,
}

impl PlacedBatch {
    /// The append time of a batch in an extent.
    pub fn stored_append_time(header: &BatchHeader) -> Option<Timestamp> {
        (header.attributes.timestamp_type() == TimestampType::LogAppendTime).then_some(header.max_timestamp)
    }

    pub fn last_offset(&self) -> Offset {
        self.base_offset + i64::from(self.header.last_offset_delta)
    }

    /// Appends the batch to `out` with the assigned values in its header. Returns the new prefix.
    ///
    /// # Errors
    /// The batch is corrupt.
    pub fn append_to(&self, out: &mut BufList) -> Result<BatchPrefix, batch::BatchError> {
        patch::append_patched(&self.bytes, self.base_offset, self.leader_epoch, self.append_time, out)
    }
}

/// Splits the bytes of a block into batches. In a write-ahead object their offsets are consecutive from the pointer's
/// base offset. Those of an extent or of a mirror have the assigned values in their headers.
pub fn split_batches(
    block: &Block,
    bytes: ChunkedBytes,
) -> impl Iterator<Item = Result<PlacedBatch, batch::BatchError>> {
    let pointer = *block.pointer();
    let mut rest = UnreadBatches { chunk: Bytes::new(), later_chunks: bytes.into_chunks() };
    let mut next_offset = pointer.base_offset;
    std::iter::from_fn(move || {
        let (header, bytes) = match rest.next()? {
            Ok(batch) => batch,
            Err(e) => return Some(Err(e)),
        };
        let BatchPointer { leader_epoch, append_time, .. } = pointer;
        let placed = if !pointer.has_final_headers() {
            PlacedBatch { header, bytes, base_offset: next_offset, leader_epoch, append_time }
        } else {
            // The batch's checksum does not cover the offset.
            let last_offset = header.base_offset.0.checked_add(header.last_offset_delta.into());
            if header.base_offset < next_offset || last_offset.is_none_or(|last| last > pointer.last_offset.0) {
                rest.clear();
                return Some(Err(BatchError::Corrupt("the offset is outside of its extent")));
            }
            PlacedBatch {
                header,
                bytes,
                base_offset: header.base_offset,
                leader_epoch: header.leader_epoch,
                append_time: PlacedBatch::stored_append_time(&header),
            }
        };
        next_offset = placed.last_offset() + 1;
        Some(Ok(placed))
    })
}

/// The batches of a block that have not been returned yet.
struct UnreadBatches<I> {
    chunk: Bytes,
    later_chunks: I,
}

impl<I: Iterator<Item = Bytes>> UnreadBatches<I> {
    /// Removes the next batch. Nothing remains after an error.
    fn next(&mut self) -> Option<Result<(BatchHeader, Bytes), BatchError>> {
        if self.chunk.is_empty() {
            self.chunk = self.later_chunks.next()?;
        }
        // The chunks of an object that this broker has written end with a batch. Parts and blocks of other objects do not.
        let header = BatchHeader::peek(&self.chunk).or_else(|_| {
            self.chunk = once(take(&mut self.chunk)).chain(&mut self.later_chunks).collect::<ChunkedBytes>().to_bytes();
            BatchHeader::peek(&self.chunk).inspect_err(|_| self.clear())
        });
        Some(header.map(|header| (header, self.chunk.split_to(header.total_len))))
    }

    fn clear(&mut self) {
        self.chunk.clear();
        self.later_chunks.by_ref().for_each(drop);
    }
}

/// Collects the batches of one partition for a response.
///
/// Batches without records are left out, because kafka-go cannot pass a response that has no others. A consumer needs
/// only the one at the end of the log, to reach the high watermark.
pub(super) struct ResponseBatches {
    limits: ReadLimits,
    pub out: BufList,
    /// After the last batch in `out`.
    pub next_offset: Option<Offset>,
    /// The latest batch, if it has no records.
    skipped: Option<PlacedBatch>,
}

impl ResponseBatches {
    pub fn new(limits: ReadLimits) -> ResponseBatches {
        ResponseBatches { limits, out: BufList::new(), next_offset: None, skipped: None }
    }

    /// Appends the block's batches from `offset` on, as long as they fit. Returns whether there is room for the next
    /// block.
    pub fn append_block(&mut self, block: &Block, bytes: ChunkedBytes, offset: Offset) -> Result<bool, BatchError> {
        for placed in split_batches(block, bytes) {
            let placed = placed?;
            if placed.last_offset() < offset {
                continue;
            }
            self.skipped = None;
            let header = &placed.header;
            let is_reported = self.limits.reports_missing && (header.is_lost_range() || header.is_offset_gap());
            if header.count == 0 && !is_reported {
                self.skipped = Some(placed);
            } else if !self.append(&placed)? {
                return Ok(false);
            }
        }
        Ok(self.out.is_empty() || self.out.len() < self.limits.bytes_max)
    }

    /// Appends the latest batch if it was left out.
    pub fn append_skipped(&mut self) -> Result<(), BatchError> {
        self.skipped.take().map_or(Ok(()), |skipped| self.append(&skipped).map(drop))
    }

    /// Returns whether the batch fits.
    fn append(&mut self, batch: &PlacedBatch) -> Result<bool, BatchError> {
        let may_exceed_limit = self.out.is_empty() && self.limits.allow_large_first_batch;
        let fits = may_exceed_limit || self.out.len() + batch.bytes.len() <= self.limits.bytes_max;
        if fits {
            batch.append_to(&mut self.out)?;
            self.next_offset = Some(batch.last_offset() + 1);
        }
        Ok(fits)
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::ObjectId;
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

    use super::*;

    fn pointer(level: u8, len: usize) -> BatchPointer {
        BatchPointer {
            base_offset: Offset(10),
            last_offset: Offset(13),
            leader_epoch: LeaderEpoch(3),
            object: ObjectId::default(),
            start: 0,
            len: len as u64,
            max_timestamp: 7,
            append_time: None,
            control: None,
            level,
        }
    }

    /// The bytes of each batch; `None` for an error.
    fn split(chunks: &[&Bytes]) -> Vec<Option<Bytes>> {
        let block = Block::of_batches(pointer(0, 0));
        let batches = split_batches(&block, chunks.iter().copied().cloned().collect());
        batches.map(|placed| Some(placed.ok()?.bytes)).collect()
    }

    #[test]
    fn batches_are_found_wherever_the_chunks_end() {
        let batches =
            ["a", "bb", "c"].map(|value| batch(&[NewRecord::value(value.as_bytes(), 5)], &BatchOptions::default()));
        let all = Bytes::from(batches.concat());
        for (first, second) in (0..=all.len()).flat_map(|second| (0..=second).map(move |first| (first, second))) {
            let found = split(&[&all.slice(..first), &all.slice(first..second), &all.slice(second..)]);
            assert_eq!(found, batches.clone().map(Some), "{first}, {second}");
        }
        let shared = split(&batches.each_ref()).into_iter().flatten().map(|batch| batch.as_ptr());
        assert!(shared.eq(batches.iter().map(|batch| batch.as_ptr())));
        let truncated = split(&[&batches[0], &batches[1].slice(..20), &batches[1].slice(20..65)]);
        assert_eq!(truncated, [Some(batches[0].clone()), None]);
    }

    #[test]
    fn a_damaged_offset_in_an_extent_is_an_error() {
        let stored = batch(&[NewRecord::value(b"a", 5), NewRecord::value(b"b", 7)], &BatchOptions::default());
        let pointer = pointer(1, stored.len());
        let is_valid = |offset: i64| {
            let mut patched = BufList::new();
            patch::append_patched(&stored, Offset(offset), LeaderEpoch(1), None, &mut patched).unwrap();
            let bytes = Bytes::from(patched.to_vec());
            split_batches(&Block::of_batches(pointer), bytes.into()).all(|placed| placed.is_ok())
        };
        assert_eq!([9, 10, 12, 13, i64::MAX, i64::MIN].map(is_valid), [false, true, true, false, false, false]);
    }
}
