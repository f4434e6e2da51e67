//! The log archive: a copy of the Raft logs of all shards in the bucket, from which a cluster can be restored.
//!
//! - **In**: applied entries of all shards; requests of brokers that wait ([`Cluster::wait_for_archive`]).
//! - **Out**: a chain of [`Segment`]s and checkpoints; after each segment a root entry that names it.
//! - **Promises**: each segment from the horizon on is a restore point with atomic transactions (`commit_list.rs`). A round
//!   without a change writes nothing. An unavailable shard delays only the requests that need it.
//! - **Never**: contains record bytes, or credentials that are not encrypted; keeps a Raft log from being purged; is
//!   written without an [`Owner`].
//! - **Limits**: one round at a time, with a limited number of bytes. A failed round keeps nothing in memory.
//!
//! ```text
//! coordinators ─ 1. prepared commits ─▶            ─ 4. PUT segment ────▶ bucket ◀─ checkpoints ─ replicas
//! replicas     ─ 2. new entries ──────▶  archiver
//! root shard   ─ 3. new entries ──────▶            ─ 5. AdvanceArchive ─▶ root shard ─▶ waiting requests
//! ```

mod archiver;
mod branches;
mod bucket;
mod checkpoints;
mod claim;
mod commit_list;
mod due_times;
#[cfg(test)]
mod golden_test;
mod lag;
mod ownership;
mod prune;
mod rollback;
mod root_state;
mod segment;
mod shard_reader;
mod source;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use milepost_raft::ReadError;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

pub use bucket::{ArchiveBucket, ArchiveObject, ArchiveWriter};
pub use ownership::{BucketOwnership, Owner, OwnershipError, claim_interval};
pub use prune::prune;
pub use rollback::ArchiveEnd;
pub use root_state::{ArchiveKeys, ArchivedRoot};
pub use segment::{ArchivedEntry, Manifest, Segment, ShardLog};

use milepost_base::config::Config;
use milepost_base::rpc::{self, RpcResponse};
use milepost_storage::StorageError;
use milepost_types::{NodeId, ShardId, Timestamp};

use crate::metadata::{Cluster, RoundId, SegmentId};
use crate::replica::LocalShards;

const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker's part in the archive: the archiver while it is the controller, and a source of entries at all times.
pub struct Archive {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    pub bucket: ArchiveBucket,
    /// Set when this start of the broker has claimed the bucket.
    owner: OnceLock<Owner>,
    keys: ArchiveKeys,
    pub config: Config,
    shared: Mutex<Shared>,
    requested: Notify,
}

/// State shared by the archiver and the request handlers.
#[derive(Default)]
struct Shared {
    rounds_begun: u64,
    is_requested: bool,
    maintenance: Maintenance,
    /// `archive_interval` after the start of the last round that has reached all shards, in any term (`lag.rs`).
    due_at: Option<Instant>,
    status: ArchiveStatus,
}

/// A request of the garbage collector for an archive round.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Maintenance {
    pub horizon: SegmentId,
    /// An object that this segment needs is missing, so all shards need later checkpoints.
    pub damaged: Option<SegmentId>,
}

/// The response to [`rpc::ARCHIVE_STATUS`]. The restore points are in the cluster metadata.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveStatus {
    pub node: NodeId,
    /// The other fields are only valid on the controller.
    pub is_controller: bool,
    /// How long a round that reaches all shards is overdue.
    pub lag_ms: u64,
    pub absent: BTreeSet<ShardId>,
    /// Why the last round has failed.
    pub error: Option<String>,
    /// There are users or hidden configs, but no key.
    pub omits_secrets: bool,
    // Totals of this process.
    pub segments: u64,
    pub checkpoints: u64,
    pub failures: u64,
    /// The latest one of any controller that this broker has reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsal: Option<Rehearsal>,
}

/// The result of loading the newest restore point from the bucket.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Rehearsal {
    pub time_ms: Timestamp,
    /// When the next one begins.
    pub due_ms: Timestamp,
    /// Why a restore would fail or lose data. Contains no value of a setting.
    pub problem: Option<String>,
    /// Earlier restore points may need an object that a rehearsal has found damaged.
    pub intact_since_ms: Timestamp,
}

impl Archive {
    pub fn new(
        cluster: Cluster,
        shards: Arc<LocalShards>,
        bucket: ArchiveBucket,
        keys: ArchiveKeys,
        config: Config,
    ) -> Archive {
        Archive {
            cluster,
            shards,
            bucket,
            owner: OnceLock::new(),
            keys,
            config,
            shared: Mutex::default(),
            requested: Notify::new(),
        }
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("no holder panics")
    }

    fn writer(&self) -> Result<ArchiveWriter, StorageError> {
        self.bucket.writer(self.owner.get().ok_or_else(|| StorageError::retryable("archive", "no claim yet"))?)
    }

    pub fn set_rehearsal(&self, rehearsal: Rehearsal) {
        self.shared().status.rehearsal = Some(rehearsal);
    }

    pub fn status(&self) -> ArchiveStatus {
        let shared = self.shared();
        let lag = shared.due_at.map(|at| at.elapsed());
        let lag_ms = lag.unwrap_or_default().as_millis() as u64;
        ArchiveStatus { node: self.cluster.node_id(), lag_ms, ..shared.status.clone() }
    }

    pub fn key_ids(&self) -> Vec<u64> {
        self.keys.ids().collect()
    }

    /// Handles the requests of this module.
    pub async fn handle_request(self: Arc<Self>, kind: u8, body: Bytes) -> RpcResponse {
        let response = match kind {
            rpc::ARCHIVE_ROUND => self.request_round(&body),
            rpc::PREPARED_COMMITS => self.prepared_commits(&body).await,
            rpc::ARCHIVE_ENTRIES => self.entries(&body).await,
            rpc::ARCHIVE_CHECKPOINT => self.write_checkpoint(&body).await,
            // A restore must not take a broker on an old disk for a survivor.
            _ if self.owner.get().is_none() => Err(RpcResponse::NotLeader { leader: None }),
            _ => {
                let status = ArchiveStatus { is_controller: confirm_leadership(&self.cluster).await, ..self.status() };
                Ok(rmp_serde::to_vec_named(&status).expect("writing to memory does not fail").into())
            }
        };
        response.map_or_else(|failure| failure, RpcResponse::Done)
    }

    fn request_round(&self, body: &[u8]) -> Result<Bytes, RpcResponse> {
        let leadership = *self.cluster.root().leadership().borrow();
        if !leadership.is_ready {
            return Err(RpcResponse::NotLeader { leader: leadership.leader });
        }
        let mut shared = self.shared();
        if !body.is_empty() {
            let Maintenance { horizon, damaged } = source::decode(body)?;
            let earlier = shared.maintenance;
            shared.maintenance =
                Maintenance { horizon: horizon.max(earlier.horizon), damaged: damaged.max(earlier.damaged) };
        }
        shared.is_requested = true;
        self.requested.notify_one();
        Ok(encode(&RoundId { term: leadership.term, number: shared.rounds_begun + 1 }))
    }
}

impl Maintenance {
    /// Passes this to the archiver of this broker. The cluster metadata shows the effect.
    pub async fn request(self, cluster: &Cluster) {
        let _ = cluster.node().call(cluster.node_id(), rpc::ARCHIVE_ROUND, encode(&self), READ_INDEX_TIMEOUT).await;
    }
}

/// Whether this broker leads the root shard, and has applied all that was committed there before the call.
async fn confirm_leadership(cluster: &Cluster) -> bool {
    let root = cluster.root();
    let reading = async {
        loop {
            match root.read_index().await {
                // One late heartbeat must not end a round.
                Err(ReadError::NoQuorum) => sleep(READ_INDEX_TIMEOUT / 100).await,
                result => return result,
            }
        }
    };
    let Ok(Ok(index)) = timeout(READ_INDEX_TIMEOUT, reading).await else { return false };
    root.wait_applied(index, READ_INDEX_TIMEOUT).await.is_ok()
}

fn encode(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec(value).expect("writing to memory does not fail").into()
}
