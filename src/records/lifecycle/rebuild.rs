//! Builds the replacement of a damaged pointer: its intact batches, and empty ones for the other offsets. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use milepost_shard::{AbortedTxn, BatchPointer};
use milepost_types::{LeaderEpoch, Offset, Producer};
use milepost_wire::batch::{BatchHeader, BatchPrefix, StoredBatch, build, lost_range};

use crate::fetch::{Block, PlacedBatch, check_block, index_end, read_index};
use crate::lifecycle::extent_builder::LoadedBlock;
use crate::lifecycle::salvage::{Piece, intact_header, into_blocks, salvage};

/// What the shard's state and the adjacent extents know about aborted transactions.
pub struct KnownAborts {
    pub aborted: Vec<AbortedTxn>,
    /// Whether these include all that end after the pointer.
    pub has_later_ones: bool,
}

pub struct Rebuilt {
    pub blocks: Vec<LoadedBlock>,
    /// In the order of their markers.
    pub aborted: Vec<AbortedTxn>,
    /// The first and the last offset of each range whose records are lost.
    pub lost: Vec<(Offset, Offset)>,
}

/// Whether these are the unchanged bytes of the pointer's whole range.
pub(super) fn is_intact(pointer: &BatchPointer, bytes: &Bytes) -> bool {
    let is_intact = |block: &Block| check_block(block, &bytes_of(block, pointer, bytes)).is_ok();
    read_index(pointer, bytes).is_ok_and(|index| index.blocks.iter().all(is_intact))
}

/// The bytes of a block in a copy of its pointer's range, which may be truncated.
fn bytes_of(block: &Block, pointer: &BatchPointer, copy: &Bytes) -> Bytes {
    let position = |byte: u64| ((byte - pointer.start) as usize).min(copy.len());
    copy.slice(position(block.pointer().start)..position(block.pointer().byte_range().end()))
}

/// `copies` has all versions of the pointer's range that were found. A batch is kept if any of them has it intact.
pub fn rebuild(pointer: &BatchPointer, copies: &[Bytes], known: KnownAborts) -> Rebuilt {
    let best = |pieces_of: &dyn Fn(&Bytes) -> Vec<Piece>| {
        copies.iter().map(pieces_of).reduce(combine).unwrap_or_else(|| pieces_of(&Bytes::new()))
    };
    let mut aborted = known.aborted;
    aborted.retain(|txn| txn.first_offset <= pointer.last_offset && txn.last_offset >= pointer.base_offset);
    let pieces = if let Some(index) = copies.iter().find_map(|copy| read_index(pointer, copy).ok()) {
        aborted.extend(index.aborted);
        index.blocks.iter().flat_map(|block| best(&|copy| salvage(block, &bytes_of(block, pointer, copy)))).collect()
    } else {
        let mut pieces = best(&|copy| salvage_without_index(pointer, copy));
        let found = find_aborted(&mut pieces, &aborted, known.has_later_ones);
        aborted.extend(found);
        pieces
    };
    aborted.sort_unstable_by_key(|txn| (txn.last_offset, txn.first_offset));
    aborted.dedup_by_key(|txn| txn.last_offset);
    let (mut kept, mut lost) = (Vec::new(), Vec::<(Offset, Offset)>::new());
    for piece in pieces {
        let (first, last) = match piece {
            Piece::Intact(batch) => {
                kept.push(batch);
                continue;
            }
            Piece::Damaged { first, last } => (first, last),
        };
        kept.extend(fill(pointer, first, last, &aborted));
        match lost.last_mut() {
            Some((_, end)) if *end + 1 == first => *end = last,
            _ => lost.push((first, last)),
        }
    }
    Rebuilt { blocks: into_blocks(pointer, kept), aborted, lost }
}

/// Replaces damaged pieces by what another copy has at their offsets.
fn combine(pieces: Vec<Piece>, other: Vec<Piece>) -> Vec<Piece> {
    let mut combined = Vec::new();
    for piece in pieces {
        let Piece::Damaged { first, last } = piece else {
            combined.push(piece);
            continue;
        };
        for piece in &other {
            let (from, to) = match piece {
                Piece::Intact(batch) if first <= batch.base_offset && batch.last_offset() <= last => {
                    combined.push(Piece::Intact(PlacedBatch { bytes: batch.bytes.clone(), ..*batch }));
                    continue;
                }
                Piece::Intact(batch) => (batch.base_offset, batch.last_offset()),
                Piece::Damaged { first, last } => (*first, *last),
            };
            if from <= last && first <= to {
                combined.push(Piece::Damaged { first: first.max(from), last: last.min(to) });
            }
        }
    }
    combined
}

/// The position of the first intact batch from which the lengths lead to the end of the extent. Batches in the value of
/// a record are followed by the rest of that record instead.
fn start_of_chain(extent: &BatchPointer, copy: &[u8]) -> Option<usize> {
    let mut visited = HashSet::new();
    (0..copy.len()).filter(|start| intact_header(&copy[*start..]).is_some()).find(|start| {
        let mut position = *start;
        while let Some(prefix) = copy.get(position..).and_then(|rest| rest.first_chunk())
            && visited.insert(position)
        {
            position += BatchPrefix(*prefix).total_len();
        }
        position as u64 == extent.len
    })
}

/// Treats everything from the first intact batch on as one block.
fn salvage_without_index(extent: &BatchPointer, copy: &Bytes) -> Vec<Piece> {
    // For a copy whose end is missing or damaged too.
    let is_start = |rest: &[u8]| {
        let after = intact_header(rest).map(|header| &rest[header.total_len..]);
        after.is_some_and(|after| after.is_empty() || BatchHeader::peek(after).is_ok())
    };
    let is_first = |start: &usize| {
        copy.get(*start..).and_then(intact_header).is_some_and(|header| header.base_offset == extent.base_offset)
    };
    let start = index_end(copy)
        .ok()
        .filter(is_first)
        .or_else(|| start_of_chain(extent, copy))
        .or_else(|| (0..copy.len()).find(|start| is_start(&copy[*start..])))
        .unwrap_or(0);
    let block = Block::of_batches(BatchPointer { len: extent.len - start as u64, ..*extent });
    let mut pieces = salvage(&block, &copy.slice(start..));
    if let Some(Piece::Intact(batch)) = pieces.first()
        && batch.base_offset > extent.base_offset
    {
        pieces.insert(0, Piece::Damaged { first: extent.base_offset, last: batch.base_offset - 1 });
    }
    pieces
}

/// Finds the aborted transactions of an extent without an index from its markers. A batch whose marker may be lost
/// counts as damaged: it must not become visible if it was aborted.
fn find_aborted(pieces: &mut [Piece], known: &[AbortedTxn], has_later_ones: bool) -> Vec<AbortedTxn> {
    let mut found = BTreeMap::new();
    // For each producer with a later marker: the offset of the next one, if it aborts.
    let mut next_markers: HashMap<i64, Option<Offset>> = HashMap::new();
    let mut knows_all_markers = has_later_ones;
    for piece in pieces.iter_mut().rev() {
        let batch = match piece {
            Piece::Intact(batch) if !batch.header.is_lost_range() => batch,
            _ => {
                next_markers.clear();
                knows_all_markers = false;
                continue;
            }
        };
        let (producer_id, first_offset) = (batch.header.producer.id, batch.base_offset);
        let contains_batch = |txn: &AbortedTxn| {
            txn.producer_id == producer_id && (txn.first_offset..txn.last_offset).contains(&first_offset)
        };
        if batch.header.attributes.is_control() {
            next_markers.insert(producer_id, is_abort_marker(batch).then_some(first_offset));
        } else if batch.header.attributes.is_transactional() {
            match next_markers.get(&producer_id) {
                Some(&Some(last_offset)) => {
                    found.insert(last_offset, AbortedTxn { producer_id, first_offset, last_offset });
                }
                None if !knows_all_markers && !known.iter().any(contains_batch) => {
                    *piece = Piece::Damaged { first: first_offset, last: batch.last_offset() };
                }
                _ => {}
            }
        }
    }
    found.into_values().collect()
}

fn is_abort_marker(marker: &PlacedBatch) -> bool {
    StoredBatch::split_from(&mut marker.bytes.clone()).is_ok_and(|batch| {
        // The key consists of a version and a type.
        let records = batch.records(marker.bytes.len());
        records.is_ok_and(|records| records.iter().flatten().any(|record| matches!(record.key, Some([_, _, 0, 0]))))
    })
}

/// Empty batches for lost offsets. Abort markers among them are written again: without its marker, a consumer would
/// also drop the later transactions of the producer.
fn fill(pointer: &BatchPointer, first: Offset, last: Offset, aborted: &[AbortedTxn]) -> Vec<PlacedBatch> {
    let mut batches = Vec::new();
    let mut base_offset = first;
    while base_offset <= last {
        let bytes = match aborted.get(aborted.partition_point(|txn| txn.last_offset < base_offset)) {
            Some(txn) if txn.last_offset == base_offset => {
                let producer = Producer { id: txn.producer_id, epoch: 0 };
                build::end_transaction_marker(producer, false, LeaderEpoch(0), pointer.max_timestamp)
            }
            next => {
                let last = next.map_or(last, |txn| last.min(txn.last_offset - 1));
                lost_range(i32::try_from(last - base_offset).unwrap_or(i32::MAX))
            }
        };
        let header = BatchHeader::peek(&bytes).expect("it was just built");
        let batch = PlacedBatch { header, bytes, base_offset, leader_epoch: pointer.leader_epoch, append_time: None };
        base_offset = batch.last_offset() + 1;
        batches.push(batch);
    }
    batches
}
