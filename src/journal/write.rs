//! The writer's side of a segment.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::journal::segment::Segment;
use crate::journal::{Journal, backup, wire};
use crate::rpc::{self, RpcResponse};
use crate::simulated::{has_mutant, limit};
use crate::storage::layout::segment::{HEADER_BYTES, put_frame};
use crate::storage::retry::with_deadline;
use crate::storage::{ChunkedBytes, Durable, StorageError};
use crate::types::{BrokerId, ByteRange, ObjectId, Stream};

const OPEN_TIME: Duration = Duration::from_secs(1);
/// After this time a PUT is the faster way.
const APPEND_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct OpenSegment {
    journal: Arc<Journal>,
    segment: Arc<Segment>,
    /// Without one, the segment has one chunk, which waits for the PUT.
    backup: Option<BrokerId>,
    chunks: u16,
    bytes_max: u64,
}

impl Journal {
    /// `unsettled` is dropped when the bucket has the segment.
    pub fn begin_segment(
        self: &Arc<Self>,
        sequence: u64,
        bytes_max: u64,
        unsettled: impl Send + 'static,
    ) -> OpenSegment {
        let id = ObjectId::segment(self.cluster.broker_id(), self.cluster.epoch(), sequence);
        let backup = self.choose_backup().filter(|_| self.obstacle().is_none());
        let segment = self.segments.create(id, self.paths.key(id), OPEN_TIME);
        self.peers().last_sequence = sequence;
        self.counters.segments.fetch_add(1, Relaxed);
        let (this, uploading) = (self.clone(), segment.clone());
        self.segments.spawn(async move {
            let release = wire::request(id, ByteRange::new(0, uploading.stored().await)).into();
            drop((unsettled, uploading));
            // If this is lost, the backup uploads too.
            this.call(backup?, rpc::JOURNAL_RELEASE, release, OPEN_TIME).await.ok()
        });
        OpenSegment { journal: self.clone(), segment, backup, chunks: 0, bytes_max }
    }

    /// The next chunk gets a higher sequence than all objects so far. A restore orders records by it.
    pub fn close_segment(&self) {
        self.segments.close_if(|id| self.is_own(id));
    }

    pub(super) fn is_own(&self, id: &ObjectId) -> bool {
        (id.broker, id.epoch) == (self.cluster.broker_id(), self.cluster.epoch())
    }
}

impl OpenSegment {
    /// Returns the chunk with its start in the segment, or `None` if the segment has ended without it.
    ///
    /// # Errors
    /// The chunk may still be stored, but must not be committed.
    pub async fn append(
        &mut self,
        chunk: &ChunkedBytes,
        deadline: Instant,
    ) -> Result<Option<(Durable<ObjectId>, u64)>, StorageError> {
        let range = ByteRange::new(self.segment.len(), (HEADER_BYTES + chunk.len()) as u64);
        let mut request = wire::request(self.segment.id, range);
        put_frame(&mut request, range.start, chunk);
        let request = Bytes::from(request);
        let frame = request.slice(request.len() - range.len as usize..);
        if !self.segment.push(range.start, frame.clone()) {
            return Ok(None);
        }
        let id = self.segment.id.chunk(self.chunks);
        self.chunks += 1;
        let is_synced = self.sync_twice(frame, request).await;
        let chunks_max = limit("segment_chunks", Stream::CHUNKS_MAX.into(), 2..=20);
        if !is_synced || range.end() >= self.bytes_max || usize::from(self.chunks) == chunks_max {
            self.segment.close();
        }
        let durable = async {
            if !is_synced && self.segment.stored().await < range.end() {
                return Ok(None);
            }
            let durable = Durable::of_chunk(&self.journal.store, id, range.len).await?;
            Ok(Some((durable, range.start + HEADER_BYTES as u64)))
        };
        with_deadline("put", deadline, durable).await
    }

    async fn sync_twice(&self, frame: Bytes, request: Bytes) -> bool {
        let (Some(backup), journal, len) = (self.backup, &self.journal, frame.len()) else { return false };
        let here = async {
            let syncing = journal.segments.sync(self.segment.clone(), frame, !has_mutant("writer_sync"));
            timeout(APPEND_TIMEOUT, syncing).await.map_err(|_| "the disk is too slow")?.map_err(|e| e.to_string())
        };
        let there = async {
            match journal.call(backup, rpc::JOURNAL_APPEND, request, APPEND_TIMEOUT).await? {
                RpcResponse::Done(_) => Ok(true),
                response if response == backup::CLOSED => Ok(false),
                response => Err(format!("{response:?}")),
            }
        };
        let (there, here) = futures::join!(there, here);
        let is_synced = |broker: BrokerId, result: Result<bool, String>| {
            result.unwrap_or_else(|error| {
                warn!(peer = broker.0, error, "chunk not synced in a journal: it waits for the bucket");
                journal.peers().failed_at.insert(broker, Instant::now());
                journal.counters.failed_appends.fetch_add(1, Relaxed);
                false
            })
        };
        let has_both = is_synced(journal.cluster.broker_id(), here) & is_synced(backup, there);
        if has_both {
            self.segment.acknowledge_all();
            journal.counters.chunks.fetch_add(1, Relaxed);
            journal.counters.bytes.fetch_add(len as u64, Relaxed);
        }
        has_both
    }
}
