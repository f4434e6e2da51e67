use milepost_base::simulated;
use milepost_shard::AbortedTxn;
use milepost_storage::layout::SectionContents;
use milepost_storage::{ChunkedBytes, concat_crc32c, crc32c};
use milepost_types::{FormatLevel, Offset, Partition, ShardId, Timestamp};
use milepost_wire::batch::{BatchError, BatchPrefix, BufList, check_crc};

use crate::fetch::{BLOCK_BYTES, Block, BlockEntry, INDEX_BYTES_MAX, encode_index, prefixes_crc32c, split_batches};
use crate::upload::crc32c_of_batches;

/// A block of a source object with its bytes.
pub struct LoadedBlock {
    pub block: Block,
    pub bytes: ChunkedBytes,
}

/// Joins the batches of adjacent blocks to an extent that begins at `base_offset`: writes the assigned values into their
/// headers, and an index in front of them.
///
/// # Errors
/// A batch is corrupt, or readers would reject the index for its length.
pub(super) fn build_extent(
    shard: ShardId,
    partition: Partition,
    base_offset: Offset,
    aborted: &[AbortedTxn],
    blocks: &[LoadedBlock],
    format: FormatLevel,
) -> Result<SectionContents, BatchError> {
    let mut batches = BufList::new();
    let mut entries: Vec<BlockEntry> = Vec::new();
    let mut open = BlockEntry { last_offset: base_offset, len: 0, max_timestamp: Timestamp::MIN, prefixes_crc32c: 0 };
    let mut prefixes = Vec::new();
    let mut closed_batches = 0;
    let mut close = |open: &mut BlockEntry, prefixes: &[BatchPrefix]| {
        if open.len > 0 {
            entries.push(BlockEntry { prefixes_crc32c: prefixes_crc32c(&prefixes[closed_batches..]), ..*open });
        } else if let Some(last) = entries.last_mut() {
            last.last_offset = open.last_offset;
        }
        closed_batches = prefixes.len();
        *open = BlockEntry { len: 0, max_timestamp: Timestamp::MIN, ..*open };
    };
    let block_bytes = simulated::limit("block_bytes", BLOCK_BYTES, 1..=1000) as u64;
    let mut record_count = 0;
    let (mut min_timestamp, mut max_timestamp) = (Timestamp::MAX, Timestamp::MIN);
    for LoadedBlock { block, bytes } in blocks {
        for placed in split_batches(block, bytes.clone()) {
            let placed = placed?;
            check_crc(&placed.header, &placed.bytes)?;
            prefixes.push(placed.append_to(&mut batches)?);
            let header = &placed.header;
            // Some producers do not set the largest timestamp in the header.
            let has_timestamp = header.max_timestamp >= 0 && header.max_timestamp >= header.base_timestamp;
            let in_header = if has_timestamp { header.max_timestamp } else { block.pointer().max_timestamp };
            let newest = placed.append_time.unwrap_or(in_header);
            open.len += placed.bytes.len() as u64;
            open.max_timestamp = open.max_timestamp.max(newest);
            open.last_offset = placed.last_offset();
            record_count += header.count.max(0) as u32;
            min_timestamp = min_timestamp.min(placed.append_time.unwrap_or(header.base_timestamp));
            max_timestamp = max_timestamp.max(newest);
            if open.len >= block_bytes {
                close(&mut open, &prefixes);
            }
        }
        // Log cleaning may have removed the last batches of the block.
        open.last_offset = open.last_offset.max(block.pointer().last_offset);
    }
    close(&mut open, &prefixes);
    let index = encode_index(base_offset, aborted, &entries, format);
    if index.len() > INDEX_BYTES_MAX {
        return Err(BatchError::TooLarge { bytes: index.len(), max: INDEX_BYTES_MAX });
    }
    let with_index = |crc| concat_crc32c([(crc32c(&index), index.len() as u64), (crc, batches.len() as u64)]);
    let crc32c = crc32c_of_batches(&prefixes).map(with_index);
    let mut slices = vec![index];
    slices.extend(batches.into_chunks());
    Ok(SectionContents {
        shard,
        partition,
        slices,
        crc32c,
        batch_count: prefixes.len() as u32,
        record_count,
        min_timestamp,
        max_timestamp,
    })
}

#[cfg(test)]
mod tests {
    use milepost_shard::BatchPointer;
    use milepost_types::{LeaderEpoch, ObjectId, TopicId};
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

    use super::*;

    /// An extent of two such batches. The second one gets an append time, which changes its CRC.
    fn extent_of(batch: &[u8]) -> Result<SectionContents, BatchError> {
        let blocks = [(7, None), (8, Some(2_000))].map(|(offset, append_time)| LoadedBlock {
            block: Block::of_batches(BatchPointer {
                base_offset: Offset(offset),
                last_offset: Offset(offset),
                leader_epoch: LeaderEpoch(3),
                object: ObjectId::default(),
                start: 0,
                len: batch.len() as u64,
                max_timestamp: 1_000,
                append_time,
                control: None,
                level: 0,
            }),
            bytes: bytes::Bytes::copy_from_slice(batch).into(),
        });
        build_extent(
            ShardId(1),
            Partition { topic: TopicId::from_bytes([7; 16]), index: 0 },
            Offset(7),
            &[],
            &blocks,
            FormatLevel::LATEST,
        )
    }

    #[test]
    fn an_index_that_readers_would_reject_is_not_written() {
        let txn = AbortedTxn { producer_id: i64::MAX, first_offset: Offset(0), last_offset: Offset(0) };
        let (partition, aborted) = (Partition { topic: TopicId::default(), index: 0 }, vec![txn; INDEX_BYTES_MAX / 10]);
        let built = build_extent(ShardId(1), partition, Offset(0), &aborted, &[], FormatLevel::LATEST);
        assert!(matches!(built, Err(BatchError::TooLarge { .. })));
    }

    #[test]
    fn the_checksum_of_an_extent_is_derived_from_the_verified_crcs_of_large_batches() {
        let mut large = batch(&[NewRecord::new(b"key", &[1; 20_000], 1_000)], &BatchOptions::default()).to_vec();
        let extent = extent_of(&large).unwrap();
        assert_eq!(extent.crc32c, Some(crc32c(&extent.slices.concat())));
        large[10_000] ^= 1;
        assert!(matches!(extent_of(&large), Err(BatchError::Corrupt(_))));
    }
}
