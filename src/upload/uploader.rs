use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{FuturesOrdered, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::error;

use crate::cache::Cache;
use crate::commit::{CommitError, CommitLanes, CommitResultSender, ObjectInFlight, SettledTracker, Submission};
use crate::controller::ServedBytes;
use crate::cost::ObjectAccess;
use crate::metrics::{ProduceStage, RequestTrace};
use crate::shard::ProducerSequence;
use crate::storage::{Durable, Hedger, ObjectPaths, ObjectStore, StorageError};
use crate::types::{BrokerEpoch, BrokerId, MemoryPermit, ObjectId, Partition, ShardId, StorageClass};
use crate::upload::assemble::{ShardBatches, assemble};
use crate::upload::{FailedSequences, OBJECTS_IN_FLIGHT_MAX, PendingBatch, UPLOADS_MAX, UploadFailureLog};

/// The attempt after this one is that of the hedged PUT. Which of the two is referenced is decided before the first
/// commit.
const FIRST_ATTEMPT: u16 = 1;

/// A buffer that accepts no more batches.
pub struct SealedBuffer {
    /// Storage class of its object.
    pub class: StorageClass,
    pub pending: Vec<PendingBatch>,
    /// Of the requests with these batches.
    pub traces: Vec<Arc<RequestTrace>>,
    /// How long the buffer has waited for the budget of PUT requests.
    pub budget_wait: Duration,
    pub upload_guard: UploadGuard,
}

/// Dropped when the upload of a buffer has ended, with or without success.
pub struct UploadGuard {
    /// Closed for the task that fills the next buffer.
    pub ended: watch::Sender<()>,
    /// One of the [`PARTIAL_UPLOADS_MAX`](crate::upload::PARTIAL_UPLOADS_MAX). A full buffer may have none.
    pub slot: Option<OwnedSemaphorePermit>,
}

pub struct UploadConfig {
    pub broker: BrokerId,
    pub epoch: BrokerEpoch,
    /// Time limit for an upload including retries. After that its batches are refused.
    pub put_timeout: Duration,
    /// Time limit for the commit results of a durable object.
    pub commit_timeout: Duration,
}

#[derive(Debug, Default)]
pub struct UploadCounters {
    pub objects: AtomicU64,
    pub object_bytes: AtomicU64,
    pub batches: AtomicU64,
    pub failed: AtomicU64,
    /// The time that buffers have waited for the budget of PUT requests, by storage class.
    pub budget_wait_micros: [AtomicU64; StorageClass::ALL.len()],
}

/// Uploads sealed buffers as objects. Runs in one task.
pub struct Uploader {
    pub config: UploadConfig,
    pub store: Arc<dyn ObjectStore>,
    pub paths: ObjectPaths,
    pub hedger: Hedger,
    pub cache: Arc<Cache>,
    pub lanes: Arc<CommitLanes>,
    pub settled: Arc<SettledTracker>,
    pub failed_sequences: Arc<FailedSequences>,
    pub counters: Arc<UploadCounters>,
    pub served_bytes: Arc<ServedBytes>,
    pub object_access: Arc<ObjectAccess>,
    pub failure_log: UploadFailureLog,
}

/// The sequences of an object that is not stored yet. When this is dropped, also by a panic, they are recorded as
/// failed, unless [`UnstoredSequences::mark_stored`] was called. Otherwise the shard would hold later batches of their
/// producers until a timeout.
struct UnstoredSequences {
    sequences: Vec<(Partition, ProducerSequence)>,
    failed_sequences: Arc<FailedSequences>,
}

impl UnstoredSequences {
    fn mark_stored(mut self) {
        self.sequences.clear();
    }
}

impl Drop for UnstoredSequences {
    fn drop(&mut self) {
        for (partition, sequence) in self.sequences.drain(..) {
            self.failed_sequences.add(partition, sequence);
        }
    }
}

struct StoredObject {
    object: Durable<ObjectId>,
    shards: Vec<(ShardId, ShardBatches)>,
    in_flight: ObjectInFlight,
}

impl Uploader {
    /// Runs until the queue is closed and every object has been submitted.
    pub async fn run(self, mut buffers: mpsc::Receiver<SealedBuffer>) {
        let this = Arc::new(self);
        let in_flight = Arc::new(Semaphore::new(OBJECTS_IN_FLIGHT_MAX));
        let mut uploads: FuturesOrdered<JoinHandle<Option<StoredObject>>> = FuturesOrdered::new();
        let mut is_open = true;
        while is_open || !uploads.is_empty() {
            tokio::select! {
                Some(stored) = uploads.next() => match stored {
                    Ok(Some(stored)) => this.submit(stored),
                    Ok(None) => {}
                    // The result senders were dropped with the task, so the producers get an unknown outcome.
                    Err(e) => error!(error = %e, "upload task failed"),
                },
                next = next_buffer(&in_flight, &mut buffers), if is_open && uploads.len() < UPLOADS_MAX => match next {
                    Some((buffer, permit)) => {
                        let in_flight = this.settled.begin(permit);
                        uploads.push_back(tokio::spawn(this.clone().upload(buffer, in_flight)));
                    }
                    None => is_open = false,
                },
            }
        }
    }

    async fn upload(self: Arc<Self>, buffer: SealedBuffer, in_flight: ObjectInFlight) -> Option<StoredObject> {
        let UploadConfig { broker, epoch, put_timeout, .. } = self.config;
        let sequence = in_flight.sequence;
        let id =
            ObjectId { broker, epoch, sequence, attempt: FIRST_ATTEMPT, class: buffer.class, ..ObjectId::default() };
        let _upload_guard = buffer.upload_guard;
        let started = Instant::now();
        buffer.traces.iter().for_each(|trace| trace.end_stage(ProduceStage::Buffer, started));
        let budget_wait = buffer.budget_wait.as_micros() as u64;
        self.counters.budget_wait_micros[buffer.class as usize].fetch_add(budget_wait, Ordering::Relaxed);
        let sequences = buffer.pending.iter().filter_map(|p| Some((p.partition, p.sequence()?))).collect();
        let unstored = UnstoredSequences { sequences, failed_sequences: self.failed_sequences.clone() };
        let batches = buffer.pending.len() as u64;
        let _memory: Vec<MemoryPermit> = buffer.pending.iter().map(|p| p.memory.clone()).collect();
        let assembled = match assemble(buffer.pending) {
            Ok(assembled) => assembled,
            Err((e, result_senders)) => {
                error!(sequence, error = %e, "object exceeds the limits of its format");
                refuse(unstored, result_senders, CommitError::NotStored);
                return None;
            }
        };
        // Directory buckets need one buffer. Otherwise each attempt at each bucket would make its own copy.
        let bytes = if buffer.class == StorageClass::Zonal { assembled.bytes.into_joined() } else { assembled.bytes };
        let deadline = Instant::now() + put_timeout;
        let stored = Durable::put_hedged(&*self.store, &self.paths, id, bytes.clone(), deadline, &self.hedger).await;
        let ended = Instant::now();
        buffer.traces.iter().for_each(|trace| trace.end_put(buffer.class, ended));
        self.object_access.add_written(id, assembled.topics);
        match stored {
            Ok(object) => {
                self.failure_log.record_success();
                self.counters.objects.fetch_add(1, Ordering::Relaxed);
                self.counters.object_bytes.fetch_add(object.len(), Ordering::Relaxed);
                self.counters.batches.fetch_add(batches, Ordering::Relaxed);
                // Readers in this zone get the bytes without a GET.
                self.cache.insert(*object.id(), bytes);
                unstored.mark_stored();
                Some(StoredObject { object, shards: assembled.shards.into_iter().collect(), in_flight })
            }
            Err(e) => {
                self.counters.failed.fetch_add(1, Ordering::Relaxed);
                self.failure_log.record_failure(&e);
                let is_full = matches!(e, StorageError::Full { .. });
                let commit_error = if is_full { CommitError::StoreFull } else { CommitError::NotStored };
                let result_senders = assembled.shards.into_values().flat_map(|s| s.result_senders).collect();
                refuse(unstored, result_senders, commit_error);
                None
            }
        }
    }

    /// Submits the batches of a durable object to the lanes of their shards.
    fn submit(&self, stored: StoredObject) {
        let in_flight = Arc::new(stored.in_flight);
        let deadline = Instant::now() + self.config.commit_timeout;
        for (shard, mut batches) in stored.shards {
            // These were sealed before an earlier object of their producer failed. The shard would hold them until a
            // timeout, because the failed batches never arrive.
            let blocked =
                batches.remove_blocked(|partition, sequence| self.failed_sequences.is_blocked(partition, sequence));
            send_error(blocked, CommitError::NotStored);
            let ShardBatches { parts, result_senders, .. } = batches;
            if parts.is_empty() {
                continue;
            }
            let bytes = parts.iter().flat_map(|part| &part.batches).map(|batch| u64::from(batch.len)).sum();
            self.served_bytes.add_produced(shard, bytes);
            let submission =
                Submission { object: stored.object, parts, result_senders, deadline, in_flight: in_flight.clone() };
            self.lanes.submit(shard, submission);
        }
    }
}

/// Refuses batches of an object that was not stored. Their sequences are recorded as failed before the producers retry.
fn refuse(unstored: UnstoredSequences, result_senders: Vec<CommitResultSender>, error: CommitError) {
    drop(unstored);
    send_error(result_senders, error);
}

fn send_error(result_senders: Vec<CommitResultSender>, error: CommitError) {
    for sender in result_senders {
        sender.send(Err(error));
    }
}

/// Waits until another object may be in flight, then for the next buffer.
async fn next_buffer(
    in_flight: &Arc<Semaphore>,
    buffers: &mut mpsc::Receiver<SealedBuffer>,
) -> Option<(SealedBuffer, OwnedSemaphorePermit)> {
    let permit = in_flight.clone().acquire_owned().await.expect("the semaphore is never closed");
    Some((buffers.recv().await?, permit))
}
