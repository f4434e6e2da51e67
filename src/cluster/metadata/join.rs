//! Creates a cluster or joins one, with an empty data directory.
//!
//! The marker object in the bucket names the data directory that created the cluster, and the address of its broker. All
//! others join through their seeds or that address. Therefore:
//! - Any number of brokers can start at the same time, and any of them can create the cluster.
//! - Two brokers never create two clusters in one bucket, not even with the same configured cluster id.
//! - A broker that crashed while it created the cluster continues after its restart.
//! - A broker with an emptied data directory finds its cluster again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::{join_all, ready};
use milepost_base::rpc::{self, RpcResponse};
use milepost_raft::{COMMIT_TIME_MAX, CallError, NodeId, PeerClient, TransportTls};
use milepost_storage::marker::{self, ClaimResult, ClusterMarker};
use milepost_storage::retry::with_retries;
use milepost_storage::{self as storage, KeyPrefix, ListStart, ObjectKey, ObjectPaths, ObjectStore, list_pages, paths};
use milepost_types::FormatLevel;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use uuid::Uuid;

use crate::metadata::Incarnation;
use crate::metadata::identity::{DirectoryIdentity, IdentityError};
use crate::metadata::initial_credentials::read_initial_credentials;
use crate::metadata::register::call_root_leader;
use crate::metadata::{InitialCredentialsError, RegistrationRequest, RootRejection};

const STORE_TIMEOUT: Duration = Duration::from_secs(30);
const LIST_ATTEMPTS_MAX: u32 = 8;
/// The leader commits the node id, the registration and the learner, one after the other.
const CALL_TIMEOUT: Duration = COMMIT_TIME_MAX.saturating_mul(3);
const SEED_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Some rejections are temporary: until the broker's previous process is considered dead, or until shards have replaced
/// another node.
const REJECTED_MAX: Duration = Duration::from_secs(30);
/// One of this many failed attempts is logged.
pub(super) const ATTEMPTS_PER_WARNING: u64 = 25;

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("object store: {0}")]
    Store(storage::StorageError),
    #[error(transparent)]
    InitialCredentials(#[from] InitialCredentialsError),
    #[error("data_dir belongs to cluster {found}, the bucket to cluster {expected}: wrong data_dir or wrong store")]
    ClusterMismatch { found: String, expected: String },
    #[error(
        "data_dir created cluster {cluster_id}, but the bucket names another data_dir as its creator: wrong store, or \
         the bucket was emptied and used again"
    )]
    FounderMismatch { cluster_id: String },
    #[error(
        "data_dir belongs to cluster {found}, but the bucket contains no cluster: wrong store, or the bucket was \
         emptied. A new cluster needs another, empty data_dir"
    )]
    NoMarker { found: String },
    #[error(
        "the bucket belongs to cluster {cluster_id} and this data_dir is empty: name brokers of that cluster in \
         `seeds` to join it, run `milepost restore` if its disks are lost, or use another prefix for a new cluster"
    )]
    NoSeeds { cluster_id: String },
    #[error(
        "seed {seed} belongs to another cluster than {store} ({in_store}): correct the bucket or prefix in `store`, or \
         remove the seeds to create another cluster"
    )]
    SeedClusterMismatch { seed: String, store: String, in_store: String },
    /// The cluster that this broker waited for no longer owns the bucket.
    #[error("the bucket no longer belongs to cluster {cluster_id}")]
    MarkerReplaced { cluster_id: String },
    #[error("cluster {cluster_id} rejected this broker: {rejection}")]
    Rejected { cluster_id: String, rejection: RootRejection },
    #[error("cluster_id is set to {expected}, but {owner} belongs to cluster {found}")]
    ClusterIdMismatch { expected: String, owner: &'static str, found: String },
}

impl From<storage::StorageError> for JoinError {
    fn from(cause: storage::StorageError) -> Self {
        JoinError::Store(cause)
    }
}

/// Sent by a data directory without a node id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub(super) directory: String,
    pub(super) registration: RegistrationRequest,
}

/// The node id of the data directory, or the reason why it can't join.
pub(super) type JoinResponse = Result<NodeId, RootRejection>;

pub fn raft_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("raft")
}

/// Inputs for finding or creating the identity of a data directory.
pub struct Bootstrap<'a> {
    pub store: &'a dyn ObjectStore,
    /// The store URL as configured, for error messages.
    pub store_url: &'a str,
    pub data_dir: &'a Path,
    /// Internal addresses of other brokers.
    pub seeds: &'a [String],
    pub registration: &'a RegistrationRequest,
    /// The configured cluster id.
    pub cluster_id: Option<&'a str>,
    /// The file with the users of a new cluster.
    pub initial_credentials: Option<&'a Path>,
    pub tls: Option<&'a TransportTls>,
    pub report_wait: ReportWait<'a>,
}

/// Receives the reason why a broker has not joined yet, after each failed attempt.
pub type ReportWait<'a> = &'a (dyn Fn(String) + Sync);

impl Bootstrap<'_> {
    /// Returns the identity of this data directory. Creates a cluster or joins one if it has none. Retries until the
    /// cluster responds.
    ///
    /// # Errors
    /// Bucket, data directory and configuration don't match, or the bucket or the data directory can't be used. A
    /// restart is safe unless the message states otherwise.
    pub async fn resolve_identity(&self) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        loop {
            match self.try_resolve_identity().await {
                Err(e @ JoinError::MarkerReplaced { .. }) => info!("{e}, starting again"),
                result => return result,
            }
        }
    }

    async fn try_resolve_identity(&self) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        let existing = DirectoryIdentity::load(self.data_dir)?;
        let mut marker = self.read_marker().await?;
        if existing.as_ref().is_none_or(|identity| identity.founder && !identity.started) {
            marker = self.compare_with_seeds(marker).await?;
        }
        if let Some(marker) = &marker {
            self.expect_configured("the bucket", &marker.cluster_id)?;
        }
        match (existing, marker) {
            // Another data directory created the cluster, and this one stopped before it noticed. Its identity was
            // never used.
            (Some(losing), Some(marker))
                if losing.founder && !losing.started && losing.directory_id != marker.directory_id =>
            {
                self.join_after_losing(losing, marker).await
            }
            (Some(identity), Some(marker)) if identity.cluster_id != marker.cluster_id => {
                Err(JoinError::ClusterMismatch { found: identity.cluster_id, expected: marker.cluster_id })
            }
            (Some(identity), Some(marker)) if identity.founder && identity.directory_id != marker.directory_id => {
                Err(JoinError::FounderMismatch { cluster_id: marker.cluster_id })
            }
            // The previous start may have stopped before it had written the marker to every bucket.
            (Some(identity), Some(_)) if identity.founder && !identity.started => self.create_cluster(identity).await,
            (Some(identity), Some(marker)) => Ok((identity, marker)),
            // The marker was not written, or not yet. Only the same identity may write it.
            (Some(identity), None) if identity.founder && !identity.started => {
                self.expect_no_objects(&identity).await?;
                self.create_cluster(identity).await
            }
            (Some(identity), None) => Err(JoinError::NoMarker { found: identity.cluster_id }),
            (None, Some(marker)) => self.join(marker).await,
            (None, None) => {
                let identity = DirectoryIdentity {
                    cluster_id: self.cluster_id.map_or_else(|| Uuid::new_v4().to_string(), str::to_owned),
                    incarnation: marker::INCARNATION_FIRST,
                    directory_id: DirectoryIdentity::new_directory_id(),
                    node_id: NodeId(1),
                    founder: true,
                    started: false,
                    start_count: 0,
                    format_level: FormatLevel::FIRST,
                };
                self.expect_no_objects(&identity).await?;
                identity.store(self.data_dir)?;
                self.create_cluster(identity).await
            }
        }
    }

    pub async fn read_marker(&self) -> Result<Option<ClusterMarker>, JoinError> {
        match marker::read(self.store, Instant::now() + STORE_TIMEOUT).await {
            Ok(marker) => Ok(Some(marker)),
            Err(storage::StorageError::NotFound { .. }) => Ok(None),
            Err(e) => Err(e.into()),
        }
    }

    /// Rejects a store that does not belong to the seeds' cluster. With a mistyped prefix the broker would create a
    /// second cluster and accept records there. Seeds that do not listen yet are compared later (`broker::seed_check`).
    async fn compare_with_seeds(&self, mut marker: Option<ClusterMarker>) -> Result<Option<ClusterMarker>, JoinError> {
        loop {
            // Without a marker, every seed that responds belongs to another cluster.
            let client = self.client(marker.as_ref().map_or("", |marker| marker.cluster_id.as_str()));
            let seeds = self.seeds.iter().filter(|seed| **seed != self.registration.internal_address);
            let responses =
                join_all(seeds.map(async |seed| Some((seed, client.is_same_cluster(seed, SEED_TIMEOUT).await.ok()?))))
                    .await;
            let responses: Vec<(&String, bool)> = responses.into_iter().flatten().collect();
            let Some((seed, _)) = responses.first() else { return Ok(marker) };
            if responses.iter().any(|(_, is_same_cluster)| *is_same_cluster) {
                return Ok(marker);
            }
            // The seed may have created its cluster since the marker was read.
            let latest = self.read_marker().await?;
            if latest == marker {
                return Err(JoinError::SeedClusterMismatch {
                    seed: (*seed).clone(),
                    store: self.store_url.to_owned(),
                    in_store: marker.map_or("no cluster".into(), |marker| format!("cluster {}", marker.cluster_id)),
                });
            }
            marker = latest;
        }
    }

    fn client(&self, cluster_id: &str) -> PeerClient {
        PeerClient { cluster_id: cluster_id.to_owned(), tls: self.tls.cloned() }
    }

    fn expect_configured(&self, owner: &'static str, found: &str) -> Result<(), JoinError> {
        match self.cluster_id {
            Some(expected) if expected != found => {
                Err(JoinError::ClusterIdMismatch { expected: expected.into(), owner, found: found.into() })
            }
            _ => Ok(()),
        }
    }

    /// Claims the bucket for a new cluster. The identity is already on disk, so a restart repeats the same claim.
    async fn create_cluster(
        &self,
        identity: DirectoryIdentity,
    ) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        self.expect_configured("data_dir", &identity.cluster_id)?;
        storage::expect_no_expiration(self.store)?;
        if let Some(file) = self.initial_credentials {
            // Only to find errors before the bucket belongs to a new cluster. The credentials are created later.
            read_initial_credentials(file)?;
        }
        let deadline = Instant::now() + STORE_TIMEOUT;
        let address = &self.registration.internal_address;
        match marker::claim(self.store, &identity.cluster_id, &identity.directory_id, address, deadline).await? {
            ClaimResult::Claimed(marker) => {
                info!(cluster = marker.cluster_id, "created a new cluster in this bucket");
                Ok((identity, marker))
            }
            ClaimResult::AlreadyClaimed(marker) => self.join_after_losing(identity, marker).await,
        }
    }

    /// A new cluster would delete the objects of an earlier one with the same id.
    async fn expect_no_objects(&self, identity: &DirectoryIdentity) -> Result<(), JoinError> {
        let paths = ObjectPaths::new(&identity.cluster_id, identity.incarnation)?;
        let prefix = KeyPrefix::below(&ObjectKey::parse(paths.cluster_prefix())?);
        for bucket in storage::buckets(self.store) {
            let list =
                || list_pages(bucket.store, &prefix, ListStart::Beginning).try_all(|page| ready(page.is_empty()));
            let error = match with_retries("list", LIST_ATTEMPTS_MAX, Instant::now() + STORE_TIMEOUT, list).await {
                Ok(true) => continue,
                Ok(false) => {
                    let reason = format!(
                        "there are objects below {}, but no {}. Restore that file and start the brokers of its cluster, or \
                         use another cluster_id or prefix for a new cluster",
                        prefix.as_str(),
                        paths::marker_key()
                    );
                    storage::StorageError::refused("new cluster", reason)
                }
                Err(e) => e,
            };
            // With a marker, the cluster has been created in the meantime.
            return self.read_marker().await?.map(drop).ok_or_else(|| bucket.annotate_error(error).into());
        }
        Ok(())
    }

    async fn join_after_losing(
        &self,
        losing: DirectoryIdentity,
        marker: ClusterMarker,
    ) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        info!(
            cluster = losing.cluster_id,
            winner = marker.cluster_id,
            "another data directory created the cluster in this bucket"
        );
        DirectoryIdentity::delete(self.data_dir)?;
        self.join(marker).await
    }

    pub async fn join(&self, marker: ClusterMarker) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        self.expect_configured("the bucket", &marker.cluster_id)?;
        let mut seeds: Vec<&String> =
            self.seeds.iter().filter(|seed| **seed != self.registration.internal_address).collect();
        // Without seeds, the broker was meant to create a cluster of its own. After a restore, any broker may be first.
        let may_join = !self.seeds.is_empty() || marker.incarnation > marker::INCARNATION_FIRST;
        let is_creator = marker.address == self.registration.internal_address;
        if may_join && !is_creator && !seeds.contains(&&marker.address) {
            seeds.push(&marker.address);
        }
        if seeds.is_empty() {
            return Err(JoinError::NoSeeds { cluster_id: marker.cluster_id });
        }
        let directory = DirectoryIdentity::new_directory_id();
        let registration = RegistrationRequest { node: NodeId(0), ..self.registration.clone() };
        let request = JoinRequest { directory: directory.clone(), registration };
        let node_id = self.request_node_id(&marker, &seeds, &request).await?;
        let identity = DirectoryIdentity {
            cluster_id: marker.cluster_id.clone(),
            incarnation: marker.incarnation,
            directory_id: directory,
            node_id,
            founder: false,
            started: false,
            start_count: 0,
            format_level: FormatLevel::FIRST,
        };
        identity.store(self.data_dir)?;
        Ok((identity, marker))
    }

    /// Sends the request to one seed after another until one returns a node id.
    async fn request_node_id(
        &self,
        marker: &ClusterMarker,
        seeds: &[&String],
        request: &JoinRequest,
    ) -> Result<NodeId, JoinError> {
        let cluster_id = &marker.cluster_id;
        let client = self.client(cluster_id);
        let mut rejection_timer = RejectionTimer::default();
        let body = Bytes::from(rmp_serde::to_vec(request).expect("writing to memory does not fail"));
        for attempt in 1u64.. {
            let mut failures = Vec::with_capacity(seeds.len());
            // The first attempts fail after a crash, until the previous process is considered dead.
            let is_logged = attempt.is_multiple_of(ATTEMPTS_PER_WARNING);
            for seed in seeds {
                let failure = match send_join(&client, seed, body.clone()).await {
                    Ok(node) if Incarnation::of_node(node).0 != marker.incarnation => {
                        JoinFailure::Unavailable("it belongs to another incarnation of the cluster".into())
                    }
                    Ok(node) => {
                        info!(node = node.0, seed, "joined cluster");
                        return Ok(node);
                    }
                    Err(JoinFailure::Rejected(
                        rejection @ (RootRejection::ReleaseTooOld { .. } | RootRejection::ReleaseTooNew { .. }),
                    )) => return Err(JoinError::Rejected { cluster_id: cluster_id.to_owned(), rejection }),
                    Err(failure) => failure,
                };
                if is_logged {
                    warn!(seed, reason = %failure, cluster = cluster_id, "joining the cluster failed, retrying");
                }
                failures.push(failure);
            }
            (self.report_wait)(describe_failures(seeds, &failures));
            if is_logged {
                self.check_marker(marker, &failures).await?;
            }
            if let Some(rejection) = rejection_timer.record_attempt(failures) {
                return Err(JoinError::Rejected { cluster_id: cluster_id.to_owned(), rejection });
            }
            sleep(RETRY_PAUSE).await;
        }
        unreachable!("the loop ends only by return")
    }

    /// Logs instructions for the operator if no broker of the cluster responds.
    ///
    /// # Errors
    /// The operator has removed the marker, because the broker that created the cluster lost its disk.
    async fn check_marker(&self, marker: &ClusterMarker, failures: &[JoinFailure]) -> Result<(), JoinError> {
        if failures.iter().all(|failure| matches!(failure, JoinFailure::NoResponse(_))) {
            warn!(
                cluster = marker.cluster_id,
                created_by = marker.address,
                store = self.store_url,
                "no broker of the cluster responds: start the one that created it, with the same address, or name \
                 running brokers in `seeds`. If the disks of its brokers are lost, run `milepost restore`"
            );
        }
        match self.read_marker().await {
            Ok(found) if marker.incarnation == marker::INCARNATION_FIRST && found.as_ref() != Some(marker) => {
                Err(JoinError::MarkerReplaced { cluster_id: marker.cluster_id.clone() })
            }
            // The store may be unavailable for some time.
            _ => Ok(()),
        }
    }
}

/// The reason why a seed returned no node id.
#[derive(Debug, thiserror::Error)]
enum JoinFailure {
    #[error(transparent)]
    NoResponse(#[from] CallError),
    /// The cluster can't handle the request now, for example because the root shard has no leader.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Rejected(RootRejection),
}

/// Takes the failures of one attempt, one per seed.
fn describe_failures(seeds: &[&String], failures: &[JoinFailure]) -> String {
    match seeds.iter().zip(failures).find(|(_, failure)| !matches!(failure, JoinFailure::NoResponse(_))) {
        Some((seed, failure)) => format!("seed {seed} responds: {failure}"),
        None => format!("no seed responds ({})", seeds.iter().map(|seed| seed.as_str()).collect::<Vec<_>>().join(", ")),
    }
}

/// Measures how long every seed that responds has rejected this broker.
#[derive(Debug, Default)]
struct RejectionTimer {
    rejected_since: Option<Instant>,
}

impl RejectionTimer {
    /// Takes the failures of one attempt, one per seed. Returns a rejection when all responses were rejections for more
    /// than [`REJECTED_MAX`].
    fn record_attempt(&mut self, failures: Vec<JoinFailure>) -> Option<RootRejection> {
        let responses = failures.into_iter().filter(|failure| !matches!(failure, JoinFailure::NoResponse(_)));
        let rejections: Option<Vec<RootRejection>> =
            responses.map(|response| if let JoinFailure::Rejected(r) = response { Some(r) } else { None }).collect();
        let Some(rejection) = rejections.and_then(|all| all.last().copied()) else {
            self.rejected_since = None;
            return None;
        };
        let rejected_since = *self.rejected_since.get_or_insert_with(Instant::now);
        (rejected_since.elapsed() > REJECTED_MAX).then_some(rejection)
    }
}

async fn send_join(client: &PeerClient, seed: &str, body: Bytes) -> Result<NodeId, JoinFailure> {
    let reason = match call_root_leader(client, seed, rpc::JOIN, body, CALL_TIMEOUT).await? {
        RpcResponse::Done(body) => match rmp_serde::from_slice::<JoinResponse>(&body) {
            Ok(response) => return response.map_err(JoinFailure::Rejected),
            Err(e) => e.to_string(),
        },
        RpcResponse::Rejected(reason) => reason,
        RpcResponse::NotLeader { .. } => "the root shard has no leader that can be reached".into(),
        RpcResponse::OutcomeUnknown => "outcome unknown".into(),
    };
    Err(JoinFailure::Unavailable(reason))
}

#[cfg(test)]
#[path = "join_test.rs"]
mod tests;
