use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{FuturesOrdered, StreamExt};
use milepost_base::metrics::{ProduceStage, RequestTrace};
use milepost_cluster::cache::Cache;
use milepost_cluster::controller::ServedBytes;
use milepost_cluster::cost::ObjectAccess;
use milepost_cluster::metadata::{Cluster, Standing};
use milepost_shard::ProducerSequence;
use milepost_storage::layout::Seal;
use milepost_storage::{Durable, Hedger, ObjectPaths, ObjectStore, PutWindow, StorageError, Turn, UploadKind};
use milepost_types::{BrokerEpoch, BrokerId, MemoryPermit, ObjectId, Partition, ShardId, StorageClass, Stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::error;

use crate::commit::{CommitError, CommitLanes, CommitResultSender, ObjectInFlight, SettledTracker, Submission};
use crate::upload::assemble::{AssembledObject, ShardBatches, assemble};
use crate::upload::{Acceptance, FailedSequences, OBJECTS_IN_FLIGHT_MAX, PendingBatch, UPLOADS_MAX, UploadFailureLog};

/// The attempt after this one is that of the hedged PUT. Which of the two is referenced is decided before the first
/// commit.
const FIRST_ATTEMPT: u16 = 1;
/// Between two uploads of an object with batches that no producer would repeat.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const OUTDATED_CHECK_PAUSE: Duration = Duration::from_millis(500);
/// While the window is full, the next buffers grow for this time. So a store that throttles requests gets larger objects.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(2);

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
    /// Time limit for an upload including retries. After that its batches are refused. In a backlog that moves, the window
    /// extends the limit.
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
    pub cluster: Cluster,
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
    pub acceptance: Acceptance,
}

/// The sequences of an object that is not stored yet. When this is dropped, also by a panic, they are recorded as
/// failed, unless [`UnstoredSequences::mark_stored`] was called. Otherwise the shard would hold later batches of their
/// producers until a timeout.
pub(super) struct UnstoredSequences {
    sequences: Vec<(Partition, ProducerSequence)>,
    failed_sequences: Arc<FailedSequences>,
}

impl UnstoredSequences {
    pub fn mark_stored(mut self) {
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

pub(super) struct StoredObject {
    pub object: Durable<ObjectId>,
    pub shards: BTreeMap<ShardId, ShardBatches>,
    pub seal: Option<Seal>,
    pub in_flight: Arc<ObjectInFlight>,
}

/// With the end of its PUT, and its share of [`UPLOADS_MAX`].
type Uploaded = (StoredObject, Instant, OwnedSemaphorePermit);

impl Uploader {
    /// Runs until the queue is closed and every object has been submitted.
    pub async fn run(self, stream: Stream, mut buffers: mpsc::Receiver<SealedBuffer>) {
        let this = Arc::new(self);
        let limits = [OBJECTS_IN_FLIGHT_MAX, UPLOADS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        let mut uploads: FuturesOrdered<JoinHandle<Option<Uploaded>>> = FuturesOrdered::new();
        let mut is_open = true;
        // That of the previous object.
        let mut window = Arc::<PutWindow>::default();
        while is_open || !uploads.is_empty() {
            tokio::select! {
                Some(stored) = uploads.next() => match stored {
                    Ok(Some((stored, ended, _slot))) => this.submit_in_time(stored, ended),
                    Ok(None) => {}
                    // The result senders were dropped with the task, so the producers get an unknown outcome.
                    Err(e) => error!(error = %e, "upload task failed"),
                },
                next = next_buffer(&limits, &window, &mut buffers), if is_open => match next {
                    Some((buffer, [permit, slot])) => {
                        let in_flight = this.settled.begin(permit);
                        window = UploadKind::Produced(buffer.class).window(&*this.store);
                        let turn = window.enter(buffer.pending.iter().map(|of| of.batch.bytes().len()).sum());
                        // Tasks begin in any order, and the seals must be in that of the objects.
                        let seal = this.cluster.seal();
                        uploads.push_back(tokio::spawn(this.clone().upload(stream, buffer, seal, in_flight, slot, turn)));
                    }
                    None => is_open = false,
                },
            }
        }
    }

    async fn upload(
        self: Arc<Self>,
        stream: Stream,
        buffer: SealedBuffer,
        seal: Option<Seal>,
        in_flight: ObjectInFlight,
        slot: OwnedSemaphorePermit,
        mut turn: Turn,
    ) -> Option<Uploaded> {
        let UploadConfig { broker, epoch, put_timeout, .. } = self.config;
        let (sequence, attempt) = (in_flight.sequence, stream.lowest_attempt() + FIRST_ATTEMPT);
        let id = ObjectId { broker, epoch, sequence, attempt, class: buffer.class, ..ObjectId::default() };
        let mut upload_guard = Some(buffer.upload_guard);
        let started = Instant::now();
        buffer.traces.iter().for_each(|trace| trace.end_stage(ProduceStage::Buffer, started));
        let budget_wait = buffer.budget_wait.as_micros() as u64;
        self.counters.budget_wait_micros[buffer.class as usize].fetch_add(budget_wait, Ordering::Relaxed);
        let _memory: Vec<MemoryPermit> = buffer.pending.iter().map(|p| p.memory.clone()).collect();
        let (AssembledObject { bytes, topics, mut shards }, unstored) = self.assemble(buffer.pending, seal)?;
        // Directory buckets need one buffer. Otherwise each attempt at each bucket would make its own copy.
        let bytes = if buffer.class == StorageClass::Zonal { bytes.into_joined() } else { bytes };
        let (store, deadline) = (&*self.store, Instant::now() + put_timeout);
        let put = Durable::put_hedged(store, &self.paths, id, bytes.clone(), deadline, &self.hedger, Some(&turn));
        let mut stored = tokio::select! {
            biased;
            stored = put => stored,
            error = become_useless(&shards, &turn) => Err(error),
        };
        let mut unstored = Some(unstored);
        let ended = Instant::now();
        buffer.traces.iter().for_each(|trace| trace.end_put(buffer.class, ended));
        self.object_access.add_written(id, topics);
        let mut time_limit = put_timeout;
        self.acceptance.record(sequence, stored.is_ok());
        while let Err(error) = &stored {
            if !self.refuse(unstored.take(), &mut shards, error) {
                return None;
            }
            // The store accepts other objects, and these would wait behind this one for ever.
            let is_lasting = self.acceptance.duration() > put_timeout;
            if is_lasting && error.is_refusal() || matches!(error, StorageError::AlreadyExists { .. }) {
                error!(%error, sequence, "object refused: its records with acks=0 or an early acknowledgement are lost");
                return None;
            }
            upload_guard.take();
            sleep(RETRY_PAUSE).await;
            // An object that is too large for a slow link needs more time, and no second PUT beside it.
            turn.become_patient();
            time_limit += turn.patience();
            let deadline = Instant::now() + time_limit;
            stored = Durable::put_in_turn(store, &self.paths, id, bytes.clone(), deadline, Some(&turn)).await;
        }
        let object = stored.ok()?;
        self.counters.objects.fetch_add(1, Ordering::Relaxed);
        // Readers in this zone get the bytes without a GET.
        self.cache.insert(*object.id(), bytes);
        unstored.into_iter().for_each(UnstoredSequences::mark_stored);
        Some((StoredObject { object, shards, seal, in_flight: Arc::new(in_flight) }, ended, slot))
    }

    /// An object may have waited long for batches that outlast failures. Its other producers have then moved on.
    pub(super) fn submit_in_time(&self, mut stored: StoredObject, put_ended: Instant) {
        if put_ended.elapsed() > self.config.put_timeout {
            keep_only_copies(&mut stored.shards, CommitError::OutcomeUnknown);
        }
        self.submit(stored);
    }

    /// `None` if the batches were refused.
    pub(super) fn assemble(
        &self,
        mut pending: Vec<PendingBatch>,
        seal: Option<Seal>,
    ) -> Option<(AssembledObject, UnstoredSequences)> {
        // A restore would take them for batches from the time of the seal.
        pending.retain(|batch| !batch.result_sender.is_outdated());
        pending.first()?;
        let sequences = pending.iter().filter_map(|p| Some((p.partition, p.sequence()?))).collect();
        let unstored = UnstoredSequences { sequences, failed_sequences: self.failed_sequences.clone() };
        match assemble(pending, seal) {
            Ok(assembled) => Some((assembled, unstored)),
            Err((e, result_senders)) => {
                error!(error = %e, "object exceeds the limits of its format");
                drop(unstored);
                send_error(result_senders, CommitError::NotStored);
                None
            }
        }
    }

    /// Refuses the batches of an object that was not stored, and returns whether any are left that no producer would repeat. The
    /// sequences are recorded as failed before the producers retry.
    pub(super) fn refuse(
        &self,
        unstored: Option<UnstoredSequences>,
        shards: &mut BTreeMap<ShardId, ShardBatches>,
        error: &StorageError,
    ) -> bool {
        drop(unstored);
        self.counters.failed.fetch_add(1, Ordering::Relaxed);
        self.failure_log.record_failure(error);
        let error =
            if matches!(error, StorageError::Full { .. }) { CommitError::StoreFull } else { CommitError::NotStored };
        keep_only_copies(shards, error);
        shards.values().any(|batches| !batches.parts.is_empty())
    }

    /// Submits the batches of a durable object to the lanes of their shards.
    fn submit(&self, stored: StoredObject) {
        let (in_flight, deadline) = (stored.in_flight, Instant::now() + self.config.commit_timeout);
        let stamp = stored.seal.map(|seal| seal.stamp);
        self.failure_log.record_success();
        self.counters.object_bytes.fetch_add(stored.object.len(), Ordering::Relaxed);
        for (shard, mut batches) in stored.shards {
            self.counters.batches.fetch_add(batches.result_senders.len() as u64, Ordering::Relaxed);
            // These were sealed before an earlier object of their producer failed. The shard would hold them until a
            // timeout, because the failed batches never arrive.
            let blocked =
                batches.remove_blocked(|partition, sequence| self.failed_sequences.is_blocked(partition, sequence));
            send_error(blocked, CommitError::NotStored);
            // Their producers have continued at another broker. Without a sequence, they would follow newer records.
            // After an eviction, that includes producers with `acks=0`.
            let has_evicted = self.cluster.standing() != Standing::Serving;
            batches.remove(|_, batch, sender| {
                sender.is_outdated() || (has_evicted && batch.sequence.is_none() && sender.is_abandoned())
            });
            // Also without batches, so that the log shows a restore that they were left out.
            let ShardBatches { parts, result_senders, .. } = batches;
            let bytes = parts.iter().flat_map(|part| &part.batches).map(|batch| u64::from(batch.len)).sum();
            self.served_bytes.add_produced(shard, bytes);
            self.served_bytes.mark_live();
            let submission = Submission {
                object: stored.object,
                parts,
                result_senders,
                deadline,
                stamp,
                in_flight: in_flight.clone(),
            };
            self.lanes.submit(shard, submission);
        }
    }
}

/// Returns when all batches of an upload are outdated, and [`Turn::give_up`] cancels it. Its PUT would only delay their retries.
async fn become_useless(shards: &BTreeMap<ShardId, ShardBatches>, turn: &Turn) -> StorageError {
    let senders = || shards.values().flat_map(|batches| &batches.result_senders);
    loop {
        sleep(OUTDATED_CHECK_PAUSE).await;
        if senders().all(CommitResultSender::is_outdated)
            && let Some(error) = turn.give_up()
        {
            return error;
        }
    }
}

/// Sends the error to all batches that their producers would repeat, and removes them.
fn keep_only_copies(shards: &mut BTreeMap<ShardId, ShardBatches>, error: CommitError) {
    for batches in shards.values_mut() {
        send_error(batches.remove(|_, _, sender| !sender.is_only_copy), error);
    }
}

fn send_error(result_senders: Vec<CommitResultSender>, error: CommitError) {
    for sender in result_senders {
        sender.send(Err(error));
    }
}

/// Waits until another object may be in flight, then for the next buffer.
async fn next_buffer(
    [in_flight, uploads]: &[Arc<Semaphore>; 2],
    window: &PutWindow,
    buffers: &mut mpsc::Receiver<SealedBuffer>,
) -> Option<(SealedBuffer, [OwnedSemaphorePermit; 2])> {
    let _ = timeout(ROOM_WAIT_MAX, window.has_room()).await;
    let permit = in_flight.clone().acquire_owned().await.expect("the semaphore is never closed");
    let slot = uploads.clone().acquire_owned().await.expect("the semaphore is never closed");
    Some((buffers.recv().await?, [permit, slot]))
}
