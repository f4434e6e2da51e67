//! Runs compaction jobs. The leader of the shard names the object and publishes it. A **worker**, which is any broker,
//! reads the batches and writes the object.
//!
//! A worker keeps no state and needs no replica. It stores all inputs or none. If it fails, the job gets a new name and
//! another worker, and at last runs on the leader, which leaves out the inputs that cannot be read.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::in_own_task;
use milepost_base::simulated::limit;
use milepost_cluster::replica::LocalShard;
use milepost_types::{BrokerId, ShardId, with_causes};
use tokio::sync::{RwLock, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use crate::lifecycle::compacted_object::{BuiltExtent, JobInput, LoadedInput, load_job};
use crate::lifecycle::compaction_planner::cleaning_lag_max;
use crate::lifecycle::compactor::Compactor;
use crate::lifecycle::job_wire::{JobRequest, decode_extents, encode_extents};
use crate::lifecycle::publisher::{PublishError, StoredExtents};
use crate::lifecycle::retention::RetentionPolicy;
use crate::lifecycle::topic_configs::TopicConfigs;
use crate::lifecycle::workers::{Assignment, Workers};

/// Workers to try for a job. Then the leader runs it, and skips unreadable inputs.
const WORKERS_TRIED_MAX: usize = 2;
/// A worker gets no job for this long after a failure, and for [`FAILURE_FACTOR`] times the time that was lost.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
const FAILURE_FACTOR: u32 = 4;

/// Runs the compaction jobs of all shards and of the eraser.
pub struct JobRunner {
    pub(super) compactor: Compactor,
    pub(super) policies: Mutex<TopicConfigs<RetentionPolicy>>,
    pub(super) cleaning_lags: Mutex<TopicConfigs<Duration>>,
    /// Each merge has a read lock, and a step of erasure the write lock.
    pub(super) merges: RwLock<()>,
    /// The windows of these shards are due sooner, and regardless of the budget.
    pub(super) awaited_by_erasure: Mutex<HashSet<ShardId>>,
    workers: Mutex<Workers>,
    /// A permit for each job whose batches are in the memory of this broker.
    memory: Semaphore,
}

enum WorkerError {
    /// No other worker would succeed.
    Rejected,
    Failed(String),
}

impl<E: std::error::Error + 'static> From<E> for WorkerError {
    fn from(error: E) -> WorkerError {
        WorkerError::Failed(with_causes(&error))
    }
}

impl JobRunner {
    pub fn new(compactor: Compactor) -> JobRunner {
        let Compactor { cluster, static_configs, jobs_max, .. } = &compactor;
        let jobs_max = limit("compaction_jobs", *jobs_max, 1..=3).max(1);
        JobRunner {
            policies: TopicConfigs::new(cluster.clone(), static_configs.clone(), RetentionPolicy::of)
                .without(super::retention::WITHOUT_RETENTION)
                .into(),
            cleaning_lags: TopicConfigs::new(cluster.clone(), static_configs.clone(), cleaning_lag_max).into(),
            merges: RwLock::default(),
            awaited_by_erasure: Mutex::default(),
            workers: Workers::new(cluster.broker_id(), jobs_max).into(),
            memory: Semaphore::new(jobs_max),
            compactor,
        }
    }

    pub(super) fn workers(&self) -> MutexGuard<'_, Workers> {
        self.workers.lock().expect("no holder panics")
    }

    pub(super) async fn acquire_memory(&self) -> SemaphorePermit<'_> {
        self.memory.acquire().await.expect("never closed")
    }

    /// Stores the object of a job. Inputs that cannot be read are left out.
    pub(super) async fn store(
        self: Arc<Self>,
        shard: ShardId,
        term: u64,
        inputs: Vec<JobInput>,
        mut worker: Assignment,
    ) -> Result<StoredExtents, PublishError> {
        let Compactor { cluster, delay_max, .. } = &self.compactor;
        let mut failures = 0;
        while failures < WORKERS_TRIED_MAX {
            let turn = worker.turns.acquire().await;
            let available = self.workers().available(&cluster.view());
            if available == [cluster.broker_id()] {
                break;
            }
            // It may have failed while this job waited.
            if available.contains(&worker.broker) {
                let started = Instant::now();
                let error = match self.store_at(worker.broker, shard, term, &inputs).await {
                    Ok(stored) => return Ok(stored),
                    Err(WorkerError::Rejected) => break,
                    Err(WorkerError::Failed(error)) => error,
                };
                warn!(shard = shard.0, peer = worker.broker.0, error, "compaction job failed at a worker");
                let pause = FAILURE_PAUSE + started.elapsed() * FAILURE_FACTOR;
                self.workers().pause(worker.broker, Instant::now() + pause.min(*delay_max));
                failures += 1;
            }
            drop(turn);
            worker = self.workers().assign(&cluster.view());
        }
        worker = self.workers().assign_among(&[cluster.broker_id()]);
        // So the jobs of other leaders do not wait for all those of this one.
        let _turn = worker.turns.acquire().await;
        let _memory = self.acquire_memory().await;
        self.store_loaded(shard, term, self.load(inputs).await).await
    }

    async fn store_at(
        &self,
        worker: BrokerId,
        shard: ShardId,
        term: u64,
        inputs: &[JobInput],
    ) -> Result<StoredExtents, WorkerError> {
        let Compactor { cluster, publisher, .. } = &self.compactor;
        let node = cluster.view().broker(worker).ok_or(WorkerError::Rejected)?.node;
        let object = publisher.reserve(shard, term);
        let request = JobRequest::encode(shard, object.id, inputs);
        let response = cluster.node().call_bulk(node, rpc::COMPACT, request, publisher.put_timeout).await?;
        match RpcResponse::decode(response)? {
            RpcResponse::Done(body) => Ok(StoredExtents { object, extents: decode_extents(inputs, &body)? }),
            RpcResponse::Rejected(_) => Err(WorkerError::Rejected),
            _ => Err(WorkerError::Failed("its log has the cause".to_owned())),
        }
    }

    /// Handles [`rpc::COMPACT`].
    pub async fn handle_request(self: Arc<Self>, body: Bytes) -> RpcResponse {
        let work = async move { timeout(self.compactor.publisher.put_timeout, self.work(&body)).await? };
        match in_own_task(work).await {
            Ok(extents) => RpcResponse::Done(extents),
            Err(WorkerError::Rejected) => RpcResponse::Rejected("batches are damaged or missing".to_owned()),
            Err(WorkerError::Failed(error)) => {
                warn!(error, "compacted object not stored");
                RpcResponse::OutcomeUnknown
            }
        }
    }

    async fn work(&self, request: &[u8]) -> Result<Bytes, WorkerError> {
        let Compactor { publisher, catch_up_cache, .. } = &self.compactor;
        let saturated = || WorkerError::Failed("the link to the store is saturated".to_owned());
        if publisher.has_backlog() {
            return Err(saturated());
        }
        let _memory = self.acquire_memory().await;
        let JobRequest { shard, object, inputs } = JobRequest::decode(request)?;
        let sources: BTreeSet<_> =
            inputs.iter().flat_map(|of| &of.input.pointers).map(|pointer| pointer.object).collect();
        let count = inputs.len();
        let loaded = self.load(inputs).await;
        if loaded.len() < count && catch_up_cache.damaged().objects().is_disjoint(&sources) {
            return Err(WorkerError::Failed("batches cannot be read".to_owned()));
        }
        let built = publisher.build(shard, loaded).await?;
        if built.extents.len() < count {
            return Err(WorkerError::Rejected);
        }
        // The leader publishes jobs in order, so another worker is better than a wait.
        tokio::select! {
            biased;
            stored = publisher.put(object, &built) => stored?,
            () = publisher.until_backlog() => return Err(saturated()),
        };
        self.count_written(&built.extents);
        debug!(shard = shard.0, leader = object.broker.0, "compacted object stored by a worker");
        Ok(encode_extents(built.extents))
    }

    async fn load(&self, inputs: Vec<JobInput>) -> Vec<LoadedInput> {
        load_job(&self.compactor.catch_up_cache, &self.compactor.publisher.object_access, inputs).await
    }

    fn count_written(&self, extents: &[BuiltExtent]) {
        self.compactor.metrics.bytes_written.fetch_add(extents.iter().map(|(extent, _)| extent.len).sum(), Relaxed);
    }

    pub(super) async fn store_loaded(
        &self,
        shard: ShardId,
        term: u64,
        loaded: Vec<LoadedInput>,
    ) -> Result<StoredExtents, PublishError> {
        let stored = self.compactor.publisher.store_extents(shard, term, loaded).await?;
        self.count_written(&stored.extents);
        Ok(stored)
    }

    /// Returns the number of extents that have replaced their pointers.
    pub(super) async fn publish(
        &self,
        shard: &LocalShard,
        level: u8,
        job: StoredExtents,
    ) -> Result<usize, PublishError> {
        let Compactor { publisher, metrics, .. } = &self.compactor;
        let extents = job.extents.len();
        let pointers: usize = job.extents.iter().map(|(_, pointers)| pointers).sum();
        let replaced = publisher.replace_pointers(job, level).await?;
        metrics.extents_written.fetch_add(replaced.len() as u64, Relaxed);
        metrics.extents_unused.fetch_add((extents - replaced.len()) as u64, Relaxed);
        metrics.pointers_replaced.fetch_add(pointers as u64, Relaxed);
        debug!(shard = shard.id.0, level, pointers, extents, "pointers compacted");
        Ok(replaced.len())
    }
}
