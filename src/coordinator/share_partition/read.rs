//! Reads the batches of acquired records through this broker's cache.

use futures::future::join_all;
use milepost_cluster::cache::Cache;
use milepost_records::fetch::{
    Block, ExtentIndex, LoadError, PlacedBatch, load_unshared, locate_blocks, split_batches,
};
use milepost_shard::AbortedTxn;
use milepost_storage::ChunkedBytes;
use milepost_types::Offset;
use milepost_wire::batch::{BatchError, BatchHeader, BufList};
use tracing::error;

use crate::share_partition::wire::{AckBatch, AckType, AcquiredPartition, AcquiredRange};

/// Objects that are loaded in parallel for one partition.
const LOADS_MAX: usize = 8;

/// The batches and acquired ranges of one partition that go into the response.
#[derive(Debug, Default)]
pub struct AcquiredData {
    pub records: BufList,
    pub ranges: Vec<AcquiredRange>,
    /// Acknowledgements for acquired records that are not in the response: gaps, and records to deliver later.
    pub acks: Vec<AckBatch>,
    pub load_error: Option<LoadError>,
}

impl AcquiredData {
    /// For the first format level, which has no [`AckType::OffsetGap`]: ends only the acquired offsets of each gap.
    pub fn limit_gaps_to(&mut self, acquired: &[AcquiredRange]) {
        for ack in std::mem::take(&mut self.acks) {
            if ack.types == [AckType::OffsetGap] {
                self.acks.extend(intersect(acquired, ack.first_offset, ack.last_offset).map(AckBatch::gap));
            } else {
                self.acks.push(ack);
            }
        }
    }
}

/// Reads whole batches while they fit in `bytes_max`; at least one if `at_least_one`.
pub async fn read_acquired(
    cache: &Cache,
    acquired: &AcquiredPartition,
    bytes_max: usize,
    at_least_one: bool,
) -> AcquiredData {
    let end = acquired.ranges.first().map_or(Offset(0), |range| range.first_offset);
    let aborted = acquired.aborted.clone().unwrap_or_default();
    let mut reader = AcquiredReader { acquired, aborted, bytes_max, at_least_one, end, data: AcquiredData::default() };
    let mut blocks = match locate_blocks(cache, &acquired.pointers, end, usize::MAX).await {
        Ok(ExtentIndex { blocks, aborted }) => {
            if acquired.aborted.is_some() {
                reader.aborted.extend(aborted);
            }
            blocks
        }
        Err(error) => {
            reader.data.load_error = Some(error);
            return reader.finish();
        }
    };
    blocks.retain(|block| {
        let pointer = block.pointer();
        intersect(&acquired.ranges, pointer.base_offset, pointer.last_offset).next().is_some()
            && acquired.is_needed(pointer.base_offset)
    });
    'read: for blocks in blocks.chunks(LOADS_MAX) {
        let loads = join_all(blocks.iter().map(|block| load_unshared(cache, block))).await;
        for (block, bytes) in blocks.iter().zip(loads) {
            let has_room = bytes.and_then(|bytes| {
                reader.add_batches(block, bytes).map_err(|e| {
                    error!(partition = ?acquired.partition, ?block, error = %e, "stored batch is corrupt");
                    LoadError::Corrupt
                })
            });
            match has_room {
                Ok(true) => {}
                Ok(false) => break 'read,
                Err(error) => {
                    reader.data.load_error = Some(error);
                    break 'read;
                }
            }
        }
    }
    reader.finish()
}

struct AcquiredReader<'a> {
    acquired: &'a AcquiredPartition,
    /// Aborted transactions. Their records are not delivered.
    aborted: Vec<AbortedTxn>,
    bytes_max: usize,
    at_least_one: bool,
    /// All acquired records below this offset are either in the response or acknowledged as gaps.
    end: Offset,
    data: AcquiredData,
}

impl AcquiredReader<'_> {
    /// Adds the batches of a block. Returns false if one of them does not fit.
    fn add_batches(&mut self, block: &Block, bytes: ChunkedBytes) -> Result<bool, BatchError> {
        let mut next = block.pointer().base_offset;
        for batch in split_batches(block, bytes) {
            let batch = batch?;
            self.add_gap(next, batch.base_offset - 1);
            if !self.add_batch(&batch)? {
                return Ok(false);
            }
            next = batch.last_offset() + 1;
        }
        self.add_gap(next, block.pointer().last_offset);
        self.end = self.end.max(block.pointer().last_offset + 1);
        Ok(true)
    }

    /// Ends offsets that have no records, after log cleaning or a restore. If some of them are acquired, the group passes all
    /// of them in one step.
    fn add_gap(&mut self, first_offset: Offset, last_offset: Offset) {
        if first_offset <= last_offset && intersect(&self.acquired.ranges, first_offset, last_offset).next().is_some() {
            self.data.acks.push(AckBatch { first_offset, last_offset, types: vec![AckType::OffsetGap] });
            self.end = last_offset + 1;
        }
    }

    fn add_batch(&mut self, batch: &PlacedBatch) -> Result<bool, BatchError> {
        if !self.acquired.is_needed(batch.base_offset) {
            return Ok(false);
        }
        let last_offset = batch.last_offset();
        let ranges: Vec<AcquiredRange> = intersect(&self.acquired.ranges, batch.base_offset, last_offset).collect();
        if ranges.is_empty() {
            return Ok(true);
        }
        if batch.header.is_offset_gap() {
            self.add_gap(batch.base_offset, last_offset);
        } else if is_hidden(&batch.header, batch.base_offset, &self.aborted) {
            self.data.acks.extend(ranges.into_iter().map(AckBatch::gap));
        } else {
            let records = &mut self.data.records;
            let is_required = self.at_least_one && records.is_empty();
            if records.len() + batch.bytes.len() > self.bytes_max && !is_required {
                return Ok(false);
            }
            batch.append_to(records)?;
            ranges.into_iter().for_each(|range| AcquiredRange::push_merged(&mut self.data.ranges, range));
        }
        self.end = last_offset + 1;
        Ok(true)
    }

    fn finish(mut self) -> AcquiredData {
        let undelivered = intersect(&self.acquired.ranges, self.end, Offset::MAX);
        self.data.acks.extend(undelivered.map(AckBatch::not_delivered));
        self.data
    }
}

/// Returns whether the batch must not be delivered: a control batch, or for groups that read committed records a batch
/// of an aborted transaction.
fn is_hidden(header: &BatchHeader, base_offset: Offset, aborted: &[AbortedTxn]) -> bool {
    let contains_batch = |txn: &AbortedTxn| {
        txn.producer_id == header.producer.id && (txn.first_offset..=txn.last_offset).contains(&base_offset)
    };
    header.attributes.is_control() || header.attributes.is_transactional() && aborted.iter().any(contains_batch)
}

/// The parts of the ranges between two offsets, both inclusive.
fn intersect(
    ranges: &[AcquiredRange],
    first_offset: Offset,
    last_offset: Offset,
) -> impl Iterator<Item = AcquiredRange> {
    let from = ranges.partition_point(|range| range.last_offset < first_offset);
    let clamp = move |range: &AcquiredRange| AcquiredRange {
        first_offset: range.first_offset.max(first_offset),
        last_offset: range.last_offset.min(last_offset),
        ..*range
    };
    ranges[from..].iter().take_while(move |range| range.first_offset <= last_offset).map(clamp)
}
