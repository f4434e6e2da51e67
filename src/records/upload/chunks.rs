//! Writes batches to the journal. Whatever arrives during one append, or during [`CHUNK_INTERVAL`] if all can wait, becomes the next chunk.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milepost_base::metrics::{ProduceStage, RequestTrace};
use milepost_cluster::journal::{Journal, OpenSegment};
use milepost_storage::{ChunkedBytes, Durable, StorageError};
use milepost_types::{ObjectId, StorageClass};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use crate::commit::ObjectInFlight;
use crate::upload::uploader::StoredObject;
use crate::upload::{OBJECTS_IN_FLIGHT_MAX, PendingBatch, Uploader};

/// A chunk costs five syncs and ten frames between brokers, whatever its length.
const CHUNK_INTERVAL: Duration = Duration::from_millis(25);
/// A chunk of this length does not wait for more.
const CHUNK_BYTES_ENOUGH: usize = 1 << 20;

/// The batches of one request.
pub struct ChunkCall {
    pub batches: Vec<PendingBatch>,
    pub trace: Option<Arc<RequestTrace>>,
    /// The batches are on the journal for its price, and their producer keeps sending while it waits.
    pub may_wait: bool,
}

pub struct ChunkWriter {
    uploader: Uploader,
    journal: Arc<Journal>,
    object_bytes: usize,
    segments_in_flight: Arc<Semaphore>,
    /// The reference is weak, so that an idle writer does not keep its last segment unsettled.
    open: Option<(OpenSegment, std::sync::Weak<ObjectInFlight>)>,
}

impl ChunkWriter {
    pub fn new(uploader: Uploader, journal: Arc<Journal>, object_bytes: usize) -> ChunkWriter {
        let segments_in_flight = Arc::new(Semaphore::new(OBJECTS_IN_FLIGHT_MAX));
        ChunkWriter { uploader, journal, object_bytes, segments_in_flight, open: None }
    }

    /// Runs until the queue is closed and every chunk has been submitted.
    pub async fn run(mut self, mut calls: mpsc::Receiver<ChunkCall>) {
        let mut due = Instant::now();
        while let Some(first) = calls.recv().await {
            let (mut next, mut pending, mut traces, mut bytes) = (Some(first), Vec::new(), Vec::new(), 0);
            let mut may_wait = true;
            while let Some(call) = next {
                bytes += call.batches.iter().map(|of| of.batch.bytes().len()).sum::<usize>();
                pending.extend(call.batches);
                traces.extend(call.trace);
                may_wait &= call.may_wait && bytes < CHUNK_BYTES_ENOUGH && Instant::now() < due;
                next = match may_wait {
                    _ if bytes >= self.object_bytes => None,
                    true => timeout_at(due, calls.recv()).await.ok().flatten(),
                    false => calls.try_recv().ok(),
                };
            }
            due = Instant::now() + CHUNK_INTERVAL;
            self.write(pending, &traces).await;
        }
    }

    async fn write(&mut self, pending: Vec<PendingBatch>, traces: &[Arc<RequestTrace>]) {
        let started = Instant::now();
        traces.iter().for_each(|trace| trace.end_stage(ProduceStage::Buffer, started));
        let _memory: Vec<_> = pending.iter().map(|of| of.memory.clone()).collect();
        let has_only_copy = pending.iter().any(|of| of.result_sender.is_only_copy);
        let deadline = (!has_only_copy).then(|| started + self.uploader.config.put_timeout);
        let seal = self.uploader.cluster.seal();
        let Some((mut assembled, unstored)) = self.uploader.assemble(pending, seal) else { return };
        let appended = self.append(&assembled.bytes, deadline).await;
        let ended = Instant::now();
        traces.iter().for_each(|trace| trace.end_put(StorageClass::Regional, ended));
        match appended {
            Ok((object, start, in_flight)) => {
                self.uploader.object_access.add_written(object.id().stored(), assembled.topics);
                assembled.shards.values_mut().flat_map(|of| &mut of.parts).for_each(|part| part.start += start);
                unstored.mark_stored();
                self.uploader
                    .submit_in_time(StoredObject { object, shards: assembled.shards, seal, in_flight }, started);
            }
            Err(error) => _ = self.uploader.refuse(Some(unstored), &mut assembled.shards, &error),
        }
    }

    async fn append(
        &mut self,
        chunk: &ChunkedBytes,
        deadline: Option<Instant>,
    ) -> Result<(Durable<ObjectId>, u64, Arc<ObjectInFlight>), StorageError> {
        loop {
            if let Some((segment, in_flight)) = &mut self.open
                && let Some(in_flight) = in_flight.upgrade()
                && let Some((chunk, start)) = segment.append(chunk, deadline).await?
            {
                return Ok((chunk, start, in_flight));
            }
            let permit = self.segments_in_flight.clone().acquire_owned().await.expect("never closed");
            let in_flight = Arc::new(self.uploader.settled.begin(permit));
            let weak = Arc::downgrade(&in_flight);
            self.open =
                Some((self.journal.begin_segment(in_flight.sequence, self.object_bytes as u64, in_flight), weak));
            self.uploader.counters.objects.fetch_add(1, Relaxed);
        }
    }
}
