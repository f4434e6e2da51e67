//! Shapes the response for a reader that is behind, so that few GETs load it and nothing is left over. Pure.

use std::collections::HashSet;

use milepost_cluster::replica::{FetchedPointers, bytes_from_offset};
use milepost_types::{ObjectId, Offset};

use crate::fetch::blocks::BLOCK_BYTES;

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

/// Keeps as many pointers of each partition as fit into about `objects_max` objects, and always the first one.
pub(super) fn keep_few_objects(mut partitions: Vec<&mut FetchedPointers>, objects_max: usize) {
    let (mut objects, mut depth) = (HashSet::new(), 0);
    while !partitions.is_empty() && objects.len() < objects_max.max(1) {
        objects
            .extend(partitions.iter().filter_map(|fetched| fetched.pointers.get(depth)).map(|pointer| pointer.object));
        depth += 1;
        partitions.retain(|fetched| fetched.pointers.len() > depth);
    }
    partitions.into_iter().for_each(|fetched| fetched.truncate(depth));
}
