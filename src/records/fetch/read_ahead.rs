//! Loads the next bytes of readers that catch up, while they process a response.
//!
//! A **stream** is a series of reads of a partition, each beginning where the last one ended. From its second read on, its window has
//! the bytes of a second, up to its share of the cache. A single read after a seek loads nothing more.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::cache::Cache;
use crate::fetch::blocks::load_blocks;
use crate::fetch::locate::PartitionLocation;
use crate::replica::{PartitionQuery, QueryKind, QueryResponse, ReplicaReader};
use crate::shard::BatchPointer;
use crate::simulated::limit;
use crate::types::{ByteRange, LeaderEpoch, ObjectId, Offset, Partition};

/// Further readers get no read-ahead.
const STREAMS_MAX: usize = 16_384;
/// Limit of concurrent read-ahead tasks. Further responses start none.
const TASKS_MAX: usize = 64;
/// A stream ends after one to two such times without a read.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// A window has the bytes of at most this many reads.
const READS_MAX: u64 = 64;
/// Large extents are loaded in pieces of an eighth of the window, within these limits.
const PIECE_BYTES: (u64, u64) = (1 << 20, 8 << 20);
/// While its first window is read, a reader waits for the GETs. So these are short, and run side by side.
const FIRST_PIECE_BYTES_MAX: u64 = 2 << 20;
/// The least that a write-ahead object counts for in a window.
const OBJECT_BYTES_MIN: u64 = 64 << 10;
/// In the window of one stream.
const PIECES_MAX: usize = 256;

/// Records that a response has for a reader that catches up.
pub(super) struct ServedRead {
    pub location: PartitionLocation,
    pub offset: Offset,
    pub next_offset: Offset,
    pub bytes: u64,
    /// The reader has caught up.
    pub is_last: bool,
}

#[derive(Clone)]
struct Stream {
    last_read: Instant,
    window: u64,
    reads: u64,
    /// The estimated offset up to which bytes were requested. If these are evicted, they are not read ahead again.
    requested: Arc<AtomicI64>,
}

struct Streams {
    /// By the offset of the next read.
    open: HashMap<(Partition, Offset), Stream>,
    pruned: Instant,
}

pub(super) struct ReadAhead {
    cache: Cache,
    replicas: Arc<ReplicaReader>,
    streams: Mutex<Streams>,
    tasks: Arc<Semaphore>,
}

/// A write-ahead pointer, a short extent, or a part of a large one.
struct Piece {
    range: ByteRange,
    is_extent: bool,
    /// The number of pieces before it in its stream.
    depth: usize,
    end_offset: i64,
    requested: Arc<AtomicI64>,
}

impl Streams {
    /// Returns the stream that the read continues. All streams share `bytes_max`.
    fn advance(&mut self, read: &ServedRead, bytes_max: u64) -> Option<Stream> {
        if self.pruned.elapsed() > IDLE_MAX {
            self.open.retain(|_, stream| stream.last_read.elapsed() < IDLE_MAX);
            self.pruned = Instant::now();
        }
        let continued = self.open.remove(&(read.location.partition, read.offset)).map(|last| {
            let reads_per_second = (1.0 / last.last_read.elapsed().as_secs_f64()) as u64;
            let window = read.bytes * reads_per_second.clamp(2, READS_MAX);
            // One short or late read does not end the read-ahead.
            let window = window.max(last.window / 2).min(bytes_max / (self.open.len() as u64 + 1));
            Stream { last_read: Instant::now(), window, reads: last.reads + 1, ..last }
        });
        if read.is_last {
            return None;
        }
        if self.open.len() < limit("read_streams", STREAMS_MAX, 2..=8) {
            let new = || Stream { last_read: Instant::now(), window: 0, reads: 1, requested: Arc::default() };
            self.open.insert((read.location.partition, read.next_offset), continued.clone().unwrap_or_else(new));
        }
        continued
    }
}

impl ReadAhead {
    pub fn new(cache: Cache, replicas: Arc<ReplicaReader>) -> ReadAhead {
        let streams = Mutex::new(Streams { open: HashMap::new(), pruned: Instant::now() });
        ReadAhead { cache, replicas, streams, tasks: Arc::new(Semaphore::new(limit("read_aheads", TASKS_MAX, 1..=2))) }
    }

    /// Takes the reads of one response. Errors of the read-ahead are ignored; the reader will get them.
    pub fn continue_after(self: &Arc<Self>, reads: Vec<ServedRead>) {
        let advance = |read: ServedRead| {
            let stream = self.streams.lock().expect("no holder panics").advance(&read, self.cache.preload_bytes_max());
            Some((read, stream?))
        };
        let continued: Vec<_> = reads.into_iter().filter_map(advance).collect();
        if !continued.is_empty()
            && !self.cache.is_saturated()
            && let Ok(permit) = self.tasks.clone().try_acquire_owned()
        {
            let this = self.clone();
            tokio::spawn(async move { (this.load(continued).await, permit) });
        }
    }

    async fn load(&self, mut streams: Vec<(ServedRead, Stream)>) {
        streams.sort_by_key(|(read, _)| read.location.shard);
        // Those with the same key can share a GET, so all or none of them are loaded.
        let mut groups: BTreeMap<(ObjectId, u64), Vec<Piece>> = BTreeMap::new();
        for of_shard in streams.chunk_by(|(a, _), (b, _)| a.location.shard == b.location.shard) {
            let queries: Vec<PartitionQuery> = of_shard.iter().map(|(read, stream)| query(read, stream)).collect();
            let responses =
                self.replicas.wait_for_data(of_shard[0].0.location.shard, &queries, 0, Instant::now()).await;
            for ((read, stream), response) in of_shard.iter().zip(responses) {
                let Ok(QueryResponse::Fetched(fetched)) = response else { continue };
                let Some(skipped) = self.bytes_before(fetched.pointers.first(), read.next_offset).await else {
                    continue;
                };
                pieces(&fetched.pointers, skipped, stream)
                    .for_each(|(key, piece)| groups.entry(key).or_default().push(piece));
            }
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_cached_key(|(_, pieces)| pieces.iter().map(|piece| piece.depth).min());
        let mut bytes_left: u64 = streams.iter().map(|(_, stream)| stream.window).sum();
        let (mut extents, mut objects, mut requested) = (Vec::new(), Vec::new(), Vec::new());
        let is_starting = streams.iter().all(|(_, stream)| stream.reads <= READS_MAX);
        for ((object, _), mut pieces) in groups {
            let bytes: u64 = pieces.iter().map(|piece| piece.range.len).sum();
            // A write-ahead object is loaded whole, and may be larger than the last ones.
            let bytes = if pieces[0].is_extent {
                bytes
            } else {
                bytes.max(self.cache.usual_object_bytes()).max(OBJECT_BYTES_MIN)
            };
            let Some(rest) = bytes_left.checked_sub(bytes) else { break };
            bytes_left = rest;
            pieces.retain(|piece| piece.end_offset > piece.requested.load(Relaxed));
            extents.extend(pieces.iter().filter(|piece| piece.is_extent).map(|piece| (object, piece.range)));
            objects.extend(pieces.first().filter(|piece| !piece.is_extent).map(|piece| (object, piece.range)));
            if is_starting {
                self.cache.preload(extents.drain(..));
            }
            requested.extend(pieces);
        }
        for piece in requested {
            piece.requested.fetch_max(piece.end_offset, Relaxed);
        }
        self.cache.preload(extents.into_iter());
        let load =
            |(object, range): (ObjectId, ByteRange)| async move { drop(self.cache.get_range(object, range).await) };
        join_all(objects.into_iter().map(load).collect::<Vec<_>>()).await;
    }

    /// The bytes of the pointer before the block with this offset.
    async fn bytes_before(&self, pointer: Option<&BatchPointer>, offset: Offset) -> Option<u64> {
        let Some(pointer) = pointer.filter(|pointer| pointer.base_offset < offset) else { return Some(0) };
        Some(load_blocks(&self.cache, pointer, offset).await.ok()?.first()?.pointer().start - pointer.start)
    }
}

fn query(read: &ServedRead, stream: &Stream) -> PartitionQuery {
    // More than the window, so that the last objects have the extents of all partitions.
    let kind = QueryKind::Fetch { offset: read.next_offset, bytes_max: 2 * stream.window as usize };
    PartitionQuery { partition: read.location.partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind }
}

/// The pieces after the first `skipped` bytes, each with its group.
fn pieces(pointers: &[BatchPointer], skipped: u64, stream: &Stream) -> impl Iterator<Item = ((ObjectId, u64), Piece)> {
    let bytes_max = if stream.reads <= READS_MAX { FIRST_PIECE_BYTES_MAX } else { PIECE_BYTES.1 };
    let piece_bytes = (stream.window / 8).next_power_of_two().clamp(PIECE_BYTES.0, bytes_max);
    let stored = pointers.iter().enumerate().filter(|(_, pointer)| pointer.control.is_none());
    let parts = stored.flat_map(move |(position, pointer)| {
        let from = if position == 0 { skipped } else { 0 };
        let numbers = from / piece_bytes..pointer.len.div_ceil(piece_bytes);
        numbers
            .map(move |number| (pointer, from.max(number * piece_bytes)..pointer.len.min((number + 1) * piece_bytes)))
    });
    parts.take(limit("read_ahead_pieces", PIECES_MAX, 1..=4)).enumerate().map(move |(depth, (pointer, part))| {
        let offsets = (pointer.last_offset - pointer.base_offset + 1) as f64;
        let end_offset = pointer.base_offset.0 + (offsets * (part.end as f64 / pointer.len as f64)) as i64;
        let range = ByteRange::new(pointer.start + part.start, part.end - part.start);
        let group = (pointer.object, if pointer.len > piece_bytes { range.end() } else { 0 });
        (group, Piece { range, is_extent: pointer.level > 0, depth, end_offset, requested: stream.requested.clone() })
    })
}
