use bytes::Bytes;

use crate::batch::{BatchError, BufList, check_crc};
use crate::fetch::{BLOCK_BYTES, Block, BlockEntry, encode_index, split_batches};
use crate::shard::AbortedTxn;
use crate::storage::layout::SectionContents;
use crate::types::{Offset, Partition, ShardId, Timestamp};

/// A block of a source object with its bytes.
pub(crate) struct LoadedBlock {
    pub block: Block,
    pub bytes: Bytes,
}

/// Joins the batches of adjacent blocks to an extent that begins at `base_offset`: writes the assigned values into their
/// headers, and an index in front of them.
///
/// # Errors
/// A batch is corrupt.
pub(super) fn build_extent(
    shard: ShardId,
    partition: Partition,
    base_offset: Offset,
    aborted: &[AbortedTxn],
    blocks: &[LoadedBlock],
) -> Result<SectionContents, BatchError> {
    let mut batches = BufList::new();
    let mut entries: Vec<BlockEntry> = Vec::new();
    let mut open = BlockEntry { last_offset: base_offset, len: 0, max_timestamp: Timestamp::MIN };
    let (mut batch_count, mut record_count) = (0, 0);
    let (mut min_timestamp, mut max_timestamp) = (Timestamp::MAX, Timestamp::MIN);
    for LoadedBlock { block, bytes } in blocks {
        for placed in split_batches(block, bytes.clone().into()) {
            let placed = placed?;
            check_crc(&placed.header, &placed.bytes)?;
            let len_before = batches.len();
            placed.append_to(&mut batches)?;
            let header = &placed.header;
            // Some producers do not set the largest timestamp in the header.
            let has_timestamp = header.max_timestamp >= 0 && header.max_timestamp >= header.base_timestamp;
            let in_header = if has_timestamp { header.max_timestamp } else { block.pointer().max_timestamp };
            let newest = placed.append_time.unwrap_or(in_header);
            open.len += (batches.len() - len_before) as u64;
            open.max_timestamp = open.max_timestamp.max(newest);
            open.last_offset = placed.last_offset();
            batch_count += 1;
            record_count += header.count.max(0) as u32;
            min_timestamp = min_timestamp.min(placed.append_time.unwrap_or(header.base_timestamp));
            max_timestamp = max_timestamp.max(newest);
            if open.len >= BLOCK_BYTES as u64 {
                entries.push(open);
                open = BlockEntry { len: 0, max_timestamp: Timestamp::MIN, ..open };
            }
        }
        // Log cleaning may have removed the last batches of the block.
        open.last_offset = open.last_offset.max(block.pointer().last_offset);
    }
    if open.len > 0 {
        entries.push(open);
    } else if let Some(last) = entries.last_mut() {
        last.last_offset = open.last_offset;
    }
    let mut slices = vec![encode_index(base_offset, aborted, &entries)];
    slices.extend(batches.into_chunks());
    Ok(SectionContents {
        shard,
        partition,
        slices,
        crc32c: None,
        batch_count,
        record_count,
        min_timestamp,
        max_timestamp,
    })
}
