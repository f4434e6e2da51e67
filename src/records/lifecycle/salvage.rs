//! Separates the intact batches of a damaged block from the rest. Pure.

use bytes::{Buf, BufMut, Bytes};
use milepost_shard::BatchPointer;
use milepost_types::{ObjectId, Offset};
use milepost_wire::batch::{BatchHeader, BatchPrefix, HEADER_BYTES, check_crc};

use crate::fetch::{Block, PlacedBatch, check_block, prefixes_crc32c, split_batches};
use crate::lifecycle::extent_builder::LoadedBlock;

/// After base offset and length.
const EPOCH_START: usize = 12;

pub(super) enum Piece {
    Intact(PlacedBatch),
    /// Offsets without an intact batch.
    Damaged {
        first: Offset,
        last: Offset,
    },
}

/// The pieces of a block in the order of their offsets. `bytes` may be truncated.
pub(super) fn salvage(block: &Block, bytes: &Bytes) -> Vec<Piece> {
    if check_block(block, bytes).is_ok() {
        return split_batches(block, bytes.clone().into()).flatten().map(Piece::Intact).collect();
    }
    let pointer = block.pointer();
    let mut frames = frames(bytes);
    if (bytes.len() as u64) < pointer.len {
        frames.push(Bytes::new());
    }
    let headers: Vec<Option<BatchHeader>> = frames.iter().map(|frame| intact_header(frame)).collect();
    let has_invalid_crc = headers.contains(&None);
    let mut offsets = base_offsets(pointer, &headers);
    if !has_invalid_crc && !are_original_batches(block, &frames, &offsets) {
        offsets.fill(None);
    }
    let mut pieces = Vec::new();
    let mut next = pointer.base_offset;
    let mut follows_damage = false;
    for ((bytes, header), base_offset) in frames.into_iter().zip(&headers).zip(offsets) {
        let is_in_order = |(header, base): &(BatchHeader, Offset)| {
            (next..=pointer.last_offset - i64::from(header.last_offset_delta)).contains(base)
        };
        let Some((header, base_offset)) = header.zip(base_offset).filter(is_in_order) else {
            follows_damage = true;
            continue;
        };
        if follows_damage && next < base_offset {
            pieces.push(Piece::Damaged { first: next, last: base_offset - 1 });
        }
        follows_damage = false;
        let append_time =
            if pointer.has_final_headers() { PlacedBatch::stored_append_time(&header) } else { pointer.append_time };
        // If all CRCs are valid, the damage may be in an epoch. A later one is safe: nothing committed is truncated.
        let has_epoch = pointer.has_final_headers() && has_invalid_crc && header.leader_epoch < pointer.leader_epoch;
        let leader_epoch = if has_epoch { header.leader_epoch } else { pointer.leader_epoch };
        let batch = PlacedBatch { header, bytes, base_offset, leader_epoch, append_time };
        next = batch.last_offset() + 1;
        pieces.push(Piece::Intact(batch));
    }
    if follows_damage && next <= pointer.last_offset {
        pieces.push(Piece::Damaged { first: next, last: pointer.last_offset });
    }
    pieces
}

/// Splits at the lengths in the headers. After an impossible length, the rest is one frame: a search for the next batch
/// could find one inside of a record.
fn frames(bytes: &Bytes) -> Vec<Bytes> {
    let mut rest = bytes.clone();
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let len = rest.first_chunk().map_or(0, |prefix| BatchPrefix(*prefix).total_len());
        frames.push(rest.split_to(if (HEADER_BYTES..rest.len()).contains(&len) { len } else { rest.len() }));
    }
    frames
}

/// The header of the batch at the beginning of `bytes`, if its CRC is valid.
pub(super) fn intact_header(bytes: &[u8]) -> Option<BatchHeader> {
    let header = BatchHeader::peek(bytes).ok()?;
    (header.last_offset_delta >= 0 && check_crc(&header, &bytes[..header.total_len]).is_ok()).then_some(header)
}

/// The base offset of each frame of a damaged block, where it is known.
fn base_offsets(pointer: &BatchPointer, headers: &[Option<BatchHeader>]) -> Vec<Option<Offset>> {
    let count = |header: &Option<BatchHeader>| header.map(|header| i64::from(header.last_offset_delta) + 1);
    let mut offsets = vec![None; headers.len()];
    match headers.iter().map(count).sum::<Option<i64>>() {
        // All CRCs are valid, so the damage may be in an offset. Counting finds the right ones only without gaps.
        Some(total) if total != pointer.last_offset - pointer.base_offset + 1 => return offsets,
        None if pointer.has_final_headers() => {
            return headers.iter().map(|header| header.map(|h| h.base_offset)).collect();
        }
        _ => {}
    }
    let mut next = pointer.base_offset;
    for (offset, count) in offsets.iter_mut().zip(headers.iter().map_while(count)) {
        *offset = Some(next);
        next += count;
    }
    let mut end = pointer.last_offset + 1;
    for (offset, count) in offsets.iter_mut().rev().zip(headers.iter().rev().map_while(count)) {
        end = end - count;
        *offset = Some(end);
    }
    offsets
}

/// Whether the block had these batches at these offsets. Swapped batches and those of another block have valid CRCs too.
fn are_original_batches(block: &Block, batches: &[Bytes], offsets: &[Option<Offset>]) -> bool {
    let (mut prefixes, mut moved) = (Vec::new(), 0);
    for (batch, offset) in batches.iter().zip(offsets) {
        let Some(offset) = offset else { return false };
        let mut prefix = BatchPrefix::of(batch);
        (&mut prefix.0[..]).put_i64(offset.0);
        moved += usize::from(!batch.starts_with(&prefix.0));
        prefixes.push(prefix);
    }
    let Some(crc) = block.prefixes_crc32c() else { return moved <= 1 };
    // Epochs ascend, so a damaged one was between those of the adjacent batches.
    let last_epoch = block.pointer().leader_epoch.0;
    let epoch_at =
        |position: usize| prefixes.get(position).map_or(last_epoch, |prefix| (&prefix.0[EPOCH_START..]).get_i32());
    let matches_with_other_epoch = |position: usize| {
        let epochs = position.checked_sub(1).map_or(0, epoch_at).max(0)..=epoch_at(position + 1).min(last_epoch);
        epochs.filter(|epoch| *epoch != epoch_at(position)).any(|epoch| {
            let mut changed = prefixes.clone();
            (&mut changed[position].0[EPOCH_START..]).put_i32(epoch);
            prefixes_crc32c(&changed) == crc
        })
    };
    prefixes_crc32c(&prefixes) == crc || (0..prefixes.len()).any(matches_with_other_epoch)
}

/// The input of a new extent that replaces `source`.
pub(super) fn into_blocks(source: &BatchPointer, batches: Vec<PlacedBatch>) -> Vec<LoadedBlock> {
    let count = batches.len();
    let block = |(number, batch): (usize, PlacedBatch)| {
        let PlacedBatch { base_offset, leader_epoch, append_time, .. } = batch;
        let last_offset = if number == count { source.last_offset } else { batch.last_offset() };
        // At level 0 the values of the pointer are written into the header.
        let object = if source.object.has_copies() { ObjectId::default() } else { source.object };
        let pointer = BatchPointer { base_offset, last_offset, leader_epoch, append_time, level: 0, object, ..*source };
        LoadedBlock { block: Block::of_batches(pointer), bytes: batch.bytes.into() }
    };
    (1..).zip(batches).map(block).collect()
}
