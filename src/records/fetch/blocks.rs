//! The blocks of an extent: parts of about 256 KiB, so that a reader does not need the whole extent.
//!
//! An extent begins with its index:
//! ```text
//! index length u24 | version u8 | number of aborted transactions | marker offset, first offset, producer id of each
//!                  | last offset, length, largest timestamp, [CRC of the batch prefixes u32] of each block
//!                  | [CRC of the index u32] | record batches …
//! ```
//! The parts in brackets exist from format level 2 on.
//! The batches have their final headers, so an extent can be read without any other metadata.

use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::simulated;
use milepost_cluster::cache::{Cache, CacheError};
use milepost_shard::{AbortedTxn, BatchPointer};
use milepost_storage::crc32c;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{ByteRange, FormatLevel, Offset, Timestamp};

use crate::fetch::read::{LoadError, load_error};
use crate::fetch::verify::read_again;

/// A block ends with the batch that reaches this size.
pub const BLOCK_BYTES: usize = 256 * 1024;

/// The first read of an extent, which usually contains the whole index.
const INDEX_READ_BYTES: usize = 4 * 1024;

/// Larger indexes are rejected as corrupt. In the worst case, an extent consists of aborted transactions with one record
/// each, which need 150 bytes for their batches and up to 15 in the index.
pub(crate) const INDEX_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The version of an index with checksums. The first version is 0, and no single changed bit turns one into the other.
const VERSION_WITH_CHECKSUMS: u8 = 0x22;

/// Adjacent record batches that are loaded together: the range of a pointer into a write-ahead object, or one block of an
/// extent. It is never an extent with its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block(BatchPointer, Option<u32>);

impl Block {
    /// A block with the given batches, such as an extent without its index.
    pub fn of_batches(pointer: BatchPointer) -> Block {
        Block(pointer, None)
    }

    pub fn pointer(&self) -> &BatchPointer {
        &self.0
    }

    /// The checksum from the index of the extent, if that has any.
    pub fn prefixes_crc32c(&self) -> Option<u32> {
        self.1
    }
}

/// One entry of an extent's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockEntry {
    pub last_offset: Offset,
    pub len: u64,
    pub max_timestamp: Timestamp,
    /// See [`prefixes_crc32c`](crate::fetch::prefixes_crc32c).
    pub prefixes_crc32c: u32,
}

/// The index of an extent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtentIndex {
    pub blocks: Vec<Block>,
    /// The aborted transactions with records between the first and the last offset of the extent. They may begin before it
    /// and end after it.
    pub aborted: Vec<AbortedTxn>,
}

/// Encodes the index of an extent that begins at `base_offset`. `aborted` is in the order of the markers.
pub fn encode_index(base_offset: Offset, aborted: &[AbortedTxn], blocks: &[BlockEntry], format: FormatLevel) -> Bytes {
    let has_checksums = format >= FormatLevel::SECOND;
    let mut out = BytesMut::with_capacity(5 + 12 * (aborted.len() + blocks.len()));
    out.put_u32_le(0);
    varint::put(&mut out, aborted.len() as u64);
    let mut previous_marker = base_offset;
    for txn in aborted {
        varint::put(&mut out, (txn.last_offset - previous_marker) as u64);
        varint::put(&mut out, (txn.last_offset - txn.first_offset) as u64);
        varint::put_signed(&mut out, txn.producer_id);
        previous_marker = txn.last_offset;
    }
    let (mut previous_offset, mut previous_timestamp) = (base_offset, 0);
    for block in blocks {
        varint::put(&mut out, (block.last_offset - previous_offset) as u64);
        varint::put(&mut out, block.len);
        varint::put_signed(&mut out, block.max_timestamp.wrapping_sub(previous_timestamp));
        if has_checksums {
            out.put_u32_le(block.prefixes_crc32c);
        }
        (previous_offset, previous_timestamp) = (block.last_offset, block.max_timestamp);
    }
    let index_bytes = (out.len() - 4) as u32 + if has_checksums { 4 } else { 0 };
    out[..4].copy_from_slice(&index_bytes.to_le_bytes());
    if has_checksums {
        out[3] = VERSION_WITH_CHECKSUMS;
        let crc = crc32c(&out);
        out.put_u32_le(crc);
    }
    out.freeze()
}

/// The position of the first batch in an extent.
pub(crate) fn index_end(extent: &[u8]) -> Result<usize, MalformedBytes> {
    let &[low, middle, high, 0 | VERSION_WITH_CHECKSUMS, ..] = extent else { return Err(MalformedBytes) };
    let len = u32::from_le_bytes([low, middle, high, 0]) as usize;
    if len <= INDEX_BYTES_MAX { Ok(4 + len) } else { Err(MalformedBytes) }
}

/// Decodes the index of an extent from its first bytes. The range of a pointer into a write-ahead object is one block.
///
/// # Errors
/// The index is corrupt, or longer than `head`.
pub fn read_index(extent: &BatchPointer, head: &[u8]) -> Result<ExtentIndex, MalformedBytes> {
    if extent.level == 0 {
        return Ok(ExtentIndex { blocks: vec![Block::of_batches(*extent)], aborted: Vec::new() });
    }
    let end = index_end(head)?;
    let mut index = head.get(..end).ok_or(MalformedBytes)?;
    let has_checksums = head[3] == VERSION_WITH_CHECKSUMS;
    if has_checksums {
        let checked = index.split_last_chunk().filter(|(covered, crc)| crc32c(covered) == u32::from_le_bytes(**crc));
        index = checked.ok_or(MalformedBytes)?.0;
    }
    let mut r = VarintReader::new(index.get(4..).ok_or(MalformedBytes)?);
    let mut previous_marker = extent.base_offset;
    let aborted = (0..r.count(3)?).map(|_| {
        let last_offset = Offset(previous_marker.0.checked_add_unsigned(r.u64()?).ok_or(MalformedBytes)?);
        let first_offset = Offset(last_offset.0.checked_sub_unsigned(r.u64()?).ok_or(MalformedBytes)?);
        previous_marker = last_offset;
        Ok(AbortedTxn { producer_id: r.signed()?, first_offset, last_offset })
    });
    let aborted = aborted.collect::<Result<_, MalformedBytes>>()?;
    let mut blocks = Vec::new();
    let mut start = extent.start + end as u64;
    let mut base_offset = extent.base_offset;
    let (mut previous_offset, mut previous_timestamp) = (base_offset, 0i64);
    while r.remaining() > 0 {
        let last_offset = Offset(previous_offset.0.checked_add(r.int()?).ok_or(MalformedBytes)?);
        let len = r.u64()?;
        let max_timestamp = previous_timestamp.wrapping_add(r.signed()?);
        let prefixes_crc32c = has_checksums.then(|| r.array().map(u32::from_le_bytes)).transpose()?;
        if last_offset < base_offset || last_offset > extent.last_offset {
            return Err(MalformedBytes);
        }
        blocks.push(Block(
            BatchPointer { base_offset, last_offset, start, len, max_timestamp, ..*extent },
            prefixes_crc32c,
        ));
        start = start.checked_add(len).ok_or(MalformedBytes)?;
        base_offset = last_offset + 1;
        (previous_offset, previous_timestamp) = (last_offset, max_timestamp);
    }
    let is_complete = start == extent.byte_range().end() && base_offset > extent.last_offset;
    if is_complete { Ok(ExtentIndex { blocks, aborted }) } else { Err(MalformedBytes) }
}

/// The blocks of an extent with their bytes. `bytes` is the whole extent.
///
/// # Errors
/// The index is corrupt.
pub fn split_extent(extent: &BatchPointer, bytes: &Bytes) -> Result<Vec<(Block, Bytes)>, MalformedBytes> {
    let ExtentIndex { blocks, .. } = read_index(extent, bytes)?;
    let with_bytes = |block: Block| {
        let start = (block.0.start - extent.start) as usize;
        (block, bytes.slice(start..start + block.0.len as usize))
    };
    Ok(blocks.into_iter().map(with_bytes).collect())
}

/// The blocks of a pointer, from the one that contains `from` on.
pub(crate) async fn load_blocks(cache: &Cache, pointer: &BatchPointer, from: Offset) -> Result<Vec<Block>, LoadError> {
    let mut blocks = load_index(cache, pointer).await?.blocks;
    blocks.drain(..blocks.partition_point(|block| block.0.last_offset < from));
    Ok(blocks)
}

/// Loads the index of a pointer ([`read_index`]) from the cache, and reports damage.
pub(crate) async fn load_index(cache: &Cache, pointer: &BatchPointer) -> Result<ExtentIndex, LoadError> {
    let decode = |head: &[u8]| read_index(pointer, head).map_err(|_| LoadError::Corrupt);
    if pointer.level == 0 {
        return decode(&[]);
    }
    let first = |len: usize| ByteRange::new(pointer.start, pointer.len.min(len as u64));
    let read = async |len: usize| match cache.get_range(pointer.object, first(len)).await {
        Ok(bytes) => Ok(bytes.to_bytes()),
        Err(CacheError::OutOfRange { .. }) => Ok(Bytes::new()),
        Err(e) => Err(load_error(cache, pointer.object, first(len), e)),
    };
    let mut head = read(simulated::limit("index_read_bytes", INDEX_READ_BYTES, 4..=32)).await?;
    if let Some(end) = index_end(&head).ok().filter(|end| *end > head.len()) {
        head = read(end).await?;
    }
    if let Ok(index) = decode(&head) {
        cache.damaged().withdraw(pointer.object, pointer.start);
        return Ok(index);
    }
    // The damage may be in the length.
    let extent = *pointer;
    let is_intact = move |head: &Bytes| read_index(&extent, head).is_ok();
    decode(&Box::pin(read_again(cache, pointer.object, first(4 + INDEX_BYTES_MAX), is_intact)).await?)
}

/// The blocks of several pointers from offset `from` on, until they have `bytes_max` bytes. At least one. Also returns the
/// aborted transactions in the indexes of these extents that end at `from` or later. A transaction may occur twice.
///
/// # Errors
/// The first block cannot be located. After that, an error only ends the list.
pub async fn locate_blocks(
    cache: &Cache,
    pointers: &[BatchPointer],
    from: Offset,
    bytes_max: usize,
) -> Result<ExtentIndex, LoadError> {
    let mut located = ExtentIndex { blocks: Vec::with_capacity(pointers.len()), aborted: Vec::new() };
    let mut bytes = 0;
    for pointer in pointers {
        if bytes >= bytes_max && !located.blocks.is_empty() {
            break;
        }
        let index = match load_index(cache, pointer).await {
            Ok(index) => index,
            Err(_) if !located.blocks.is_empty() => break,
            Err(error) => return Err(error),
        };
        located.aborted.extend(index.aborted.into_iter().filter(|txn| txn.last_offset >= from));
        for block in index.blocks.into_iter().skip_while(|block| block.0.last_offset < from) {
            if bytes >= bytes_max && !located.blocks.is_empty() {
                return Ok(located);
            }
            // Most of the first block may be before `from`.
            bytes += if located.blocks.is_empty() { 0 } else { block.0.len as usize };
            located.blocks.push(block);
        }
    }
    Ok(located)
}

#[cfg(test)]
mod tests {
    use milepost_types::{LeaderEpoch, ObjectId, ObjectKind};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn extent(base_offset: i64, entries: &[BlockEntry], index: &Bytes) -> BatchPointer {
        BatchPointer {
            base_offset: Offset(base_offset),
            last_offset: entries.last().map_or(Offset(base_offset), |last| last.last_offset),
            leader_epoch: LeaderEpoch(3),
            object: ObjectId { kind: ObjectKind::Compacted, ..ObjectId::default() },
            start: 1000,
            len: index.len() as u64 + entries.iter().map(|entry| entry.len).sum::<u64>(),
            max_timestamp: 0,
            append_time: None,
            control: None,
            level: 1,
        }
    }

    proptest! {
        #[test]
        fn an_index_decodes_to_the_encoded_blocks(
            level in 1i16..=2,
            base_offset in 0i64..1 << 50,
            blocks in vec((0i64..1 << 30, 1u64..1 << 30, any::<i64>()), 1..50),
            aborted in vec((0i64..1 << 30, 0i64..1 << 30, any::<i64>()), 0..5),
        ) {
            let mut next = base_offset;
            let entry = |(offsets, len, max_timestamp): (i64, u64, i64)| {
                let last_offset = Offset(next + offsets);
                next = last_offset.0 + 1;
                BlockEntry { last_offset, len, max_timestamp, prefixes_crc32c: if level == 1 { 0 } else { len as u32 } }
            };
            let entries: Vec<BlockEntry> = blocks.into_iter().map(entry).collect();
            let mut marker = Offset(base_offset);
            let transaction = |(distance, offsets, producer_id)| {
                marker += distance;
                AbortedTxn { producer_id, first_offset: Offset(marker.0 - offsets), last_offset: marker }
            };
            let aborted: Vec<AbortedTxn> = aborted.into_iter().map(transaction).collect();
            let index = encode_index(Offset(base_offset), &aborted, &entries, FormatLevel(level));
            let extent = extent(base_offset, &entries, &index);
            prop_assert_eq!(index_end(&index), Ok(index.len()));
            let decoded = read_index(&extent, &index).unwrap();
            let as_entry = |block: &Block| {
                let BatchPointer { last_offset, len, max_timestamp, .. } = block.0;
                BlockEntry { last_offset, len, max_timestamp, prefixes_crc32c: block.1.unwrap_or(0) }
            };
            prop_assert_eq!(decoded.blocks.iter().map(as_entry).collect::<Vec<_>>(), entries);
            prop_assert_eq!(decoded.blocks[0].0.start, 1000 + index.len() as u64);
            prop_assert_eq!(decoded.aborted, aborted);
            let shorter = BatchPointer { len: extent.len - 1, ..extent };
            prop_assert!(read_index(&shorter, &index).is_err());
        }

        #[test]
        fn damaged_indexes_never_panic(bytes in vec(any::<u8>(), 0..60)) {
            let bytes = [&(bytes.len() as u32).to_le_bytes()[..], &bytes].concat();
            let _ = read_index(&extent(5, &[], &Bytes::new()), &bytes);
        }
    }
}
