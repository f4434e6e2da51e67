//! Shapes the response for a reader of extents, so that few GETs load it and nothing is left over. Pure.

use std::collections::HashSet;

use crate::fetch::blocks::BLOCK_BYTES;
use crate::replica::{FetchedPointers, bytes_from_offset};
use crate::types::{ByteRange, ObjectId, Offset};

/// A requested partition whose first pointer is an extent.
pub(super) struct Replay<'a> {
    pub fetched: &'a mut FetchedPointers,
    pub offset: Offset,
    pub bytes_max: usize,
}

pub(super) fn begins_with_extent(fetched: &FetchedPointers) -> bool {
    fetched.pointers.first().is_some_and(|pointer| pointer.level > 0)
}

/// Keeps whole extents within an equal share of `bytes_max`, and always the first one. Partitions that read the same object
/// at the same time share a GET. So one that is just ahead of another keeps only its first extent, until they meet.
pub(super) fn keep_whole_extents(replays: Vec<Replay<'_>>, bytes_max: usize) {
    let later = replays.iter().flat_map(|replay| &replay.fetched.pointers[1..]);
    let later: HashSet<ObjectId> = later.map(|pointer| pointer.object).collect();
    let share = bytes_max / replays.len().max(1);
    for Replay { fetched, offset, bytes_max } in replays {
        let first = fetched.pointers[0];
        let mut left = if later.contains(&first.object) { BLOCK_BYTES } else { share }.min(bytes_max);
        let fitting = fetched.pointers.iter().take_while(|pointer| {
            let rest = left.checked_sub(bytes_from_offset(pointer, offset));
            rest.inspect(|rest| left = *rest).is_some()
        });
        let count = fitting.count().max(1);
        // An extent that never fits is read in parts anyway.
        let is_next_large = fetched.pointers.get(count).is_some_and(|next| next.len > bytes_max as u64);
        fetched.truncate(count + usize::from(is_next_large));
    }
}

/// The bytes that a read from `offset` will need, as far as they are known without an index.
pub(super) fn known_ranges(
    fetched: &FetchedPointers,
    offset: Offset,
    bytes_max: usize,
) -> impl Iterator<Item = (ObjectId, ByteRange)> {
    // A read ends with a whole block, and does not count its first one.
    let mut left = if bytes_max == 0 { 0 } else { (bytes_max + 3 * BLOCK_BYTES) as u64 };
    fetched.pointers.iter().map_while(move |pointer| {
        let is_known = pointer.level > 0 && (pointer.base_offset >= offset || pointer.len <= left);
        let len = pointer.len.min(left);
        left -= len;
        is_known.then_some((pointer.object, ByteRange::new(pointer.start, len)))
    })
}
