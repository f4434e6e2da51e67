//! Decides which ranges to load for a reader that is behind: those of its response, and then those of its next requests.
//!
//! A **stream** is a series of reads of a partition, each beginning where the last one ended. Its **window** has the bytes that it
//! reads in a second. All streams share [`Cache::preload_bytes_max`].

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use milepost_base::simulated::limit;
use milepost_cluster::cache::{CONSUMER_GET_BYTES, Cache};
use milepost_cluster::replica::{
    FetchedPointers, PartitionQuery, QueryKind, QueryResponse, ReplicaReader, bytes_from_offset,
};
use milepost_shard::BatchPointer;
use milepost_types::{ByteRange, LeaderEpoch, ObjectId, Offset};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::fetch::blocks::{BLOCK_BYTES, load_blocks};
use crate::fetch::locate::PartitionLocation;
use crate::fetch::replay::begins_with_extent;
use crate::fetch::streams::{Stream, Streams};

/// Limit of concurrent read-ahead tasks. Further requests start none.
const TASKS_MAX: usize = 64;
/// The first window of a read with this many pointers, which waits for short GETs. Other reads have none: on a slow link it would delay
/// the first response, and be wasted after a seek or a compaction.
const FIRST_READS: u64 = 8;
const MANY_POINTERS: usize = 32;
/// In the window of one stream.
const PIECES_MAX: usize = 4096;

/// A partition that a response will have records of.
pub(super) struct PlannedRead<'a> {
    pub location: PartitionLocation,
    pub offset: Offset,
    pub bytes_max: usize,
    pub fetched: &'a FetchedPointers,
}

pub(super) struct ReadAhead {
    cache: Cache,
    replicas: Arc<ReplicaReader>,
    streams: Mutex<Streams>,
    tasks: Arc<Semaphore>,
}

/// The bytes to load of one partition.
struct Window {
    location: PartitionLocation,
    offset: Offset,
    /// Including those of the current read.
    bytes: u64,
    requested: Arc<AtomicI64>,
}

/// A write-ahead pointer, a short extent, or a part of a large one.
struct Piece {
    range: ByteRange,
    /// The number of pieces before it in its stream.
    depth: usize,
    end_offset: i64,
    requested: Arc<AtomicI64>,
}

impl ReadAhead {
    pub fn new(cache: Cache, replicas: Arc<ReplicaReader>) -> ReadAhead {
        let tasks = Arc::new(Semaphore::new(limit("read_aheads", TASKS_MAX, 1..=2)));
        ReadAhead { cache, replicas, streams: Mutex::default(), tasks }
    }

    pub fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().expect("no holder panics")
    }

    /// Starts the loads for one response, and those that follow it if `continues`. Ignores errors; the reader will get them.
    pub fn begin(self: &Arc<Self>, reads: Vec<PlannedRead<'_>>, continues: bool) {
        let (behind, live): (Vec<_>, Vec<_>) = reads.into_iter().partition(|read| read.fetched.is_catching_up());
        if behind.is_empty() {
            return;
        }
        // These are loaded whole anyway.
        let live: HashSet<ObjectId> = live.iter().flat_map(|read| &read.fetched.pointers).map(|of| of.object).collect();
        let (mut ranges, mut streams) = (Vec::new(), Vec::new());
        for read in &behind {
            let is_seek = !self.streams().knows(read.location.partition, read.offset);
            ranges.extend(needed_ranges(read, is_seek).filter(|(_, object, _)| !live.contains(object)));
            let bytes = read.fetched.bytes.min(read.bytes_max) as u64;
            if continues && (read.fetched.has_more || read.fetched.bytes > read.bytes_max) {
                let first_reads = if read.fetched.pointers.len() >= MANY_POINTERS { FIRST_READS } else { 0 };
                let stream = self.streams().open(read.location.partition, read.offset, bytes, first_reads);
                streams.extend(stream.map(|stream| (read, bytes, stream)));
            }
        }
        ranges.sort_by_key(|(depth, ..)| *depth);
        self.cache.preload(ranges.into_iter().map(|(_, object, range)| (object, range)));
        let share = self.cache.preload_bytes_max() / self.streams().count().max(1) as u64;
        let window = |(read, bytes, Stream { window, requested, .. }): (&PlannedRead<'_>, u64, Stream)| {
            let (location, offset) = (read.location, read.offset);
            (window > 0).then(|| Window { location, offset, bytes: bytes + window.min(share), requested })
        };
        let windows: Vec<Window> = streams.into_iter().filter_map(window).collect();
        if !windows.is_empty()
            && let Ok(permit) = self.tasks.clone().try_acquire_owned()
        {
            let (this, memory) = (self.clone(), share * windows.len() as u64);
            tokio::spawn(async move { (this.load(windows, memory).await, permit) });
        }
    }

    /// A window counts the bytes that its reader wants, and `memory` those that are loaded for that.
    async fn load(&self, mut windows: Vec<Window>, mut memory: u64) {
        let mut wanted: u64 = windows.iter().map(|window| window.bytes).sum();
        for (object, mut pieces) in self.groups(&mut windows).await {
            let ranges = |pieces: &[Piece]| Vec::from_iter(pieces.iter().map(|piece| piece.range));
            let rest = memory.checked_sub(self.cache.preload_bytes(object, &ranges(&pieces)));
            let Some(rest) = rest.filter(|_| wanted > 0 && !self.cache.is_saturated()) else { break };
            (memory, wanted) = (rest, wanted.saturating_sub(pieces.iter().map(|piece| piece.range.len).sum()));
            pieces.retain(|piece| piece.end_offset > piece.requested.load(Relaxed));
            self.cache.preload(pieces.iter().map(|piece| (object, piece.range)));
            pieces.iter().for_each(|piece| _ = piece.requested.fetch_max(piece.end_offset, Relaxed));
        }
    }

    /// The pieces that can share a GET, in the order in which they will be needed.
    async fn groups(&self, windows: &mut [Window]) -> Vec<(ObjectId, Vec<Piece>)> {
        windows.sort_by_key(|window| window.location.shard);
        let mut groups: BTreeMap<(ObjectId, u64), Vec<Piece>> = BTreeMap::new();
        for of_shard in windows.chunk_by(|a, b| a.location.shard == b.location.shard) {
            let queries: Vec<PartitionQuery> = of_shard.iter().map(query).collect();
            let responses = self.replicas.wait_for_data(of_shard[0].location.shard, &queries, 0, Instant::now()).await;
            for (window, response) in of_shard.iter().zip(responses) {
                let Ok(QueryResponse::Fetched(fetched)) = response else { continue };
                let Some(skipped) = self.bytes_before(fetched.pointers.first(), window.offset).await else { continue };
                pieces(&fetched.pointers, skipped, window)
                    .for_each(|(key, piece)| groups.entry(key).or_default().push(piece));
            }
        }
        let mut groups = Vec::from_iter(groups.into_iter().map(|((object, _), pieces)| (object, pieces)));
        groups.sort_by_cached_key(|(_, pieces)| pieces.iter().map(|piece| piece.depth).min());
        groups
    }

    /// The bytes of the pointer before the block with this offset.
    async fn bytes_before(&self, pointer: Option<&BatchPointer>, offset: Offset) -> Option<u64> {
        let Some(pointer) = pointer.filter(|pointer| pointer.base_offset < offset) else { return Some(0) };
        Some(load_blocks(&self.cache, pointer, offset).await.ok()?.first()?.pointer().start - pointer.start)
    }
}

/// The ranges of a read as far as they are known without an index, each with the position of its pointer. After a seek into an
/// extent, its index is loaded together with the estimated place of the records.
fn needed_ranges(read: &PlannedRead<'_>, is_seek: bool) -> impl Iterator<Item = (usize, ObjectId, ByteRange)> {
    const BLOCK: u64 = BLOCK_BYTES as u64;
    // A read ends with a whole block, and does not count its first one.
    let mut left =
        read.bytes_max as u64 + if begins_with_extent(read.fetched) && read.bytes_max > 0 { 3 * BLOCK } else { 0 };
    let mut ranges = Vec::new();
    for (depth, pointer) in read.fetched.pointers.iter().enumerate().filter(|(_, of)| of.control.is_none()) {
        let mut add = |from, len| ranges.push((depth, pointer.object, ByteRange::new(pointer.start + from, len)));
        let is_known = pointer.level == 0 || pointer.base_offset >= read.offset || pointer.len <= left;
        if left == 0 || !is_known && !is_seek {
            break;
        }
        let rest = (bytes_from_offset(pointer, read.offset) as u64).saturating_add(BLOCK).min(pointer.len);
        let from = if is_known { 0 } else { pointer.len - rest };
        let len = if pointer.level == 0 { pointer.len } else { (pointer.len - from).min(left) };
        if from > 0 {
            add(0, 1);
        }
        add(from, len);
        left = left.saturating_sub(len);
    }
    ranges.into_iter()
}

fn query(window: &Window) -> PartitionQuery {
    // More than the window, so that the last objects have the extents of all partitions.
    let kind = QueryKind::Fetch { offset: window.offset, bytes_max: 2 * window.bytes as usize };
    PartitionQuery { partition: window.location.partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind }
}

/// The pieces after the first `skipped` bytes, each with its group.
fn pieces(pointers: &[BatchPointer], skipped: u64, window: &Window) -> impl Iterator<Item = ((ObjectId, u64), Piece)> {
    let stored = pointers.iter().enumerate().filter(|(_, pointer)| pointer.control.is_none());
    let parts = stored.flat_map(move |(position, pointer)| {
        let from = pointer.start + if position == 0 { skipped } else { 0 };
        let end = pointer.byte_range().end();
        // At multiples of the step, so that pieces consist of whole pages.
        let step = if pointer.len > CONSUMER_GET_BYTES && pointer.level > 0 { CONSUMER_GET_BYTES } else { end.max(1) };
        (from / step..end.div_ceil(step))
            .map(move |number| (pointer, from.max(number * step)..end.min((number + 1) * step)))
    });
    parts.take(limit("read_ahead_pieces", PIECES_MAX, 1..=4)).enumerate().map(move |(depth, (pointer, part))| {
        let offsets = (pointer.last_offset - pointer.base_offset + 1) as f64;
        let end_offset =
            pointer.base_offset.0 + (offsets * ((part.end - pointer.start) as f64 / pointer.len as f64)) as i64;
        let group = (pointer.object, if pointer.len > CONSUMER_GET_BYTES { part.end } else { 0 });
        (group, Piece { range: part.into(), depth, end_offset, requested: window.requested.clone() })
    })
}
