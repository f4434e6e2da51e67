//! Reads the partitions of a restore point in rounds. Each has a few blocks of many partitions, so that these share GETs.

use std::collections::VecDeque;
use std::sync::Arc;

use anyhow::anyhow;
use futures::future::try_join_all;
use milepost_base::simulated::limit;
use milepost_cluster::cache::Cache;
use milepost_records::fetch::{BLOCK_BYTES, Block, LoadError, load_unshared, locate_blocks, split_batches};
use milepost_shard::{BatchPointer, PartitionState};
use milepost_storage::ChunkedBytes;
use milepost_types::Offset;
use milepost_wire::batch::{BatchError, BufList};

use super::copy::Fatal;
use crate::mirror::records::{CheckedRecords, Continuation, check};

/// Of a round. Each may need a GET.
const POINTERS_MAX: usize = 256;
/// The GETs of these rounds run while an earlier one is copied.
const ROUNDS_AHEAD_MAX: usize = 8;

/// The next offset to read.
#[derive(Clone)]
pub(super) struct Cursor {
    pub source: Arc<PartitionState>,
    pub offset: Offset,
}

/// Adjacent blocks of a partition. Only the piece of an empty log has none.
pub(super) struct Piece {
    pub start: Cursor,
    pub blocks: Vec<Block>,
}

pub(super) struct Rounds {
    cache: Cache,
    bytes_max: usize,
    cursors: VecDeque<Cursor>,
    located: VecDeque<Vec<Piece>>,
}

impl Rounds {
    pub fn new(cache: Cache, bytes_max: usize, cursors: VecDeque<Cursor>) -> Rounds {
        Rounds { cache, bytes_max, cursors, located: VecDeque::new() }
    }

    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<Piece>>> {
        let ahead = (self.cache.preload_bytes_max() as usize / self.bytes_max).clamp(1, ROUNDS_AHEAD_MAX);
        while self.located.len() < ahead && !self.cursors.is_empty() {
            let mut lookups = Vec::new();
            let share = (self.bytes_max / self.cursors.len()).max(BLOCK_BYTES);
            for (cursor, pointers) in self.take_pointers(share) {
                lookups.push(locate(&self.cache, cursor, pointers, share));
            }
            let round = try_join_all(lookups).await?;
            let pointers = round.iter().flat_map(|piece| &piece.blocks).map(Block::pointer);
            self.cache.preload(pointers.map(|pointer| (pointer.object, pointer.byte_range())));
            self.cursors.extend(round.iter().filter_map(Piece::rest));
            self.located.push_back(round);
        }
        Ok(self.located.pop_front())
    }

    fn take_pointers(&mut self, share: usize) -> Vec<(Cursor, Vec<BatchPointer>)> {
        let mut taken = Vec::new();
        let mut round_bytes = 0;
        let mut pointers_left = limit("restored_pointers", POINTERS_MAX, 1..=4);
        while round_bytes < self.bytes_max
            && pointers_left > 0
            && let Some(cursor) = self.cursors.pop_front()
        {
            let mut bytes = 0;
            let pointers =
                cursor.source.pointers.from_offset(cursor.offset).take(pointers_left).take_while(|pointer| {
                    let has_room = bytes < share;
                    // Only extents are read in parts.
                    let len = if pointer.level > 0 { share.min(pointer.len as usize) } else { pointer.len as usize };
                    bytes += if has_room { len } else { 0 };
                    has_room
                });
            let pointers = Vec::from_iter(pointers);
            round_bytes += bytes;
            pointers_left -= pointers.len().max(1);
            taken.push((cursor, pointers));
        }
        taken
    }
}

async fn locate(cache: &Cache, start: Cursor, pointers: Vec<BatchPointer>, bytes_max: usize) -> anyhow::Result<Piece> {
    let located = locate_blocks(cache, &pointers, start.offset, bytes_max).await.map_err(|e| start.unreadable(e))?;
    Ok(Piece { start, blocks: located.blocks })
}

impl Cursor {
    fn fatal(&self, reason: impl std::fmt::Display) -> anyhow::Error {
        Fatal(format!("partition {}, from offset {}: {reason}", self.source.id.index, self.offset)).into()
    }

    fn unreadable(&self, error: LoadError) -> anyhow::Error {
        match error {
            LoadError::Unavailable | LoadError::Refused => anyhow!("the store does not return the records"),
            LoadError::NotFound | LoadError::Corrupt => self.fatal("an object is missing or damaged"),
        }
    }
}

impl Piece {
    pub fn bytes(&self) -> usize {
        self.blocks.iter().map(|block| block.pointer().len as usize).sum()
    }

    fn rest(&self) -> Option<Cursor> {
        let offset = self.blocks.last()?.pointer().last_offset + 1;
        (offset < self.start.source.high_watermark).then(|| Cursor { offset, ..self.start.clone() })
    }

    pub async fn load(self, cache: &Cache) -> anyhow::Result<(Piece, Vec<ChunkedBytes>)> {
        let loads = Vec::from_iter(self.blocks.iter().map(|block| load_unshared(cache, block)));
        let loaded = try_join_all(loads).await.map_err(|e| self.start.unreadable(e))?;
        Ok((self, loaded))
    }

    /// The loaded batches with their final headers.
    pub fn records(&self, loaded: Vec<ChunkedBytes>, copy: Continuation) -> anyhow::Result<CheckedRecords> {
        let bytes = self.assemble(loaded).map_err(|e| self.start.fatal(e))?;
        let records = check(bytes.to_vec().into(), copy).map_err(|e| self.start.fatal(e))?;
        if records.bytes.len() == bytes.len() { Ok(records) } else { Err(self.start.fatal("a batch is damaged")) }
    }

    fn assemble(&self, loaded: Vec<ChunkedBytes>) -> Result<BufList, BatchError> {
        let mut out = BufList::new();
        for batch in self.blocks.iter().zip(loaded).flat_map(|(block, bytes)| split_batches(block, bytes)) {
            let batch = batch?;
            // Log cleaning has emptied it, and may have removed its marker. It would open a transaction in the copy.
            let is_emptied = batch.header.count == 0 && batch.header.attributes.is_transactional();
            let is_last = batch.last_offset() + 1 == self.start.source.high_watermark;
            if batch.last_offset() >= self.start.offset && (is_last || !is_emptied) {
                batch.append_to(&mut out)?;
            }
        }
        Ok(out)
    }
}
