//! Decodes and checks a whole extent. docs/direct-reads.md has the format.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

use crate::lookup::Location;
use crate::record_batch::{crc32c, take};
use crate::{Batch, Damage, varint};

const VERSION_WITH_CHECKSUMS: u8 = 0x22;
const MISMATCH: Damage = Damage("an extent does not match its index");

pub(crate) struct Extent {
    pub batches: Vec<Batch>,
    pub aborted: Aborted,
}

/// The first offsets of aborted transactions, by producer and by the offset of the marker.
#[derive(Default)]
pub(crate) struct Aborted(BTreeMap<(i64, i64), i64>);

impl Aborted {
    pub fn contains(&self, batch: &Batch) -> bool {
        let (Some(producer), offsets) = (batch.transactional_producer(), batch.offsets()) else { return false };
        let next = self.0.range((producer, offsets.start)..=(producer, i64::MAX)).next();
        next.is_some_and(|(_, first_offset)| *first_offset < offsets.end)
    }
}

struct Block {
    last_offset: i64,
    len: usize,
    prefixes_crc32c: Option<u32>,
}

impl Extent {
    pub fn decode(location: &Location, mut rest: Bytes) -> Result<Extent, Damage> {
        let (aborted, blocks) =
            split_index(&mut rest, location.base_offset).ok_or(Damage("the index of an extent is damaged"))?;
        let (mut batches, mut end) = (Vec::new(), location.base_offset);
        for block in &blocks {
            let (mut bytes, mut prefixes) = (take(&mut rest, block.len).ok_or(MISMATCH)?, Vec::new());
            while let Some(batch) = Batch::split_from(&mut bytes)? {
                if batch.offsets().start < end || batch.offsets().end - 1 > block.last_offset {
                    return Err(MISMATCH);
                }
                end = batch.offsets().end;
                prefixes.extend_from_slice(batch.prefix());
                batches.push(batch);
            }
            if !bytes.is_empty() || block.prefixes_crc32c.is_some_and(|crc| crc != crc32c(&prefixes)) {
                return Err(MISMATCH);
            }
        }
        let is_whole = rest.is_empty() && blocks.last().is_some_and(|last| last.last_offset == location.last_offset);
        if is_whole { Ok(Extent { batches, aborted }) } else { Err(MISMATCH) }
    }
}

fn split_index(rest: &mut Bytes, base_offset: i64) -> Option<(Aborted, Vec<Block>)> {
    let &[low, middle, high, version @ (0 | VERSION_WITH_CHECKSUMS)] = rest.first_chunk()? else { return None };
    let has_checksums = version == VERSION_WITH_CHECKSUMS;
    let mut index = take(rest, 4 + u32::from_le_bytes([low, middle, high, 0]) as usize)?;
    if has_checksums && index.split_off(index.len() - 4).get_u32_le() != crc32c(&index) {
        return None;
    }
    let index = &mut index.get(4..)?;
    let (mut aborted, mut marker) = (Aborted::default(), base_offset);
    for _ in 0..varint::unsigned(index)? {
        marker = marker.checked_add_unsigned(varint::unsigned(index)?)?;
        let first_offset = marker.checked_sub_unsigned(varint::unsigned(index)?)?;
        aborted.0.insert((varint::signed(index)?, marker), first_offset);
    }
    let (mut blocks, mut last_offset) = (Vec::new(), base_offset);
    while !index.is_empty() {
        last_offset = last_offset.checked_add_unsigned(varint::unsigned(index)?)?;
        let (len, _max_timestamp) = (varint::unsigned(index)?.try_into().ok()?, varint::signed(index)?);
        let prefixes_crc32c = has_checksums.then(|| index.try_get_u32_le()).transpose().ok()?;
        blocks.push(Block { last_offset, len, prefixes_crc32c });
    }
    Some((aborted, blocks))
}
