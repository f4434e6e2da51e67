//! The writer's side of a segment.

mod proof;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc;
use milepost_base::simulated::limit;
use milepost_storage::layout::segment::{HEADER_BYTES, put_frame};
use milepost_storage::retry::with_deadline;
use milepost_storage::{ChunkedBytes, Durable, StorageError};
use milepost_types::{BrokerId, ByteRange, ObjectId, Stream};
use tokio::time::{Instant, sleep};

use crate::journal::segment::Segment;
use crate::journal::{Journal, wire};

const OPEN_TIME: Duration = Duration::from_secs(1);
const LEASE_RETRY_PAUSE: Duration = Duration::from_millis(500);

pub struct OpenSegment {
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
    /// Returns the chunk with its start in the segment, or `None` if the segment has ended without it. Without a deadline, it
    /// outlasts an outage of the store.
    ///
    /// # Errors
    /// The chunk may still be stored, but must not be committed.
    pub async fn append(
        &mut self,
        chunk: &ChunkedBytes,
        deadline: Option<Instant>,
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
        let synced = self.sync_twice(id, frame, request, deadline).await;
        let chunks_max = limit("segment_chunks", Stream::CHUNKS_MAX.into(), 2..=20);
        if synced.is_none() || range.end() >= self.bytes_max || usize::from(self.chunks) == chunks_max {
            self.segment.close();
        }
        let durable = async {
            let proof = if synced.is_some() { synced } else { self.wait_until_stored(id, range).await };
            let Some(proof) = proof else { return Ok(None) };
            loop {
                match Durable::of_chunk(&self.journal.store, proof).await {
                    Err(_) if deadline.is_none() && !self.journal.store.is_fenced() => sleep(LEASE_RETRY_PAUSE).await,
                    durable => return Ok(Some((durable?, range.start + HEADER_BYTES as u64))),
                }
            }
        };
        match deadline {
            Some(deadline) => with_deadline("put", deadline, durable).await,
            None => durable.await,
        }
    }
}
