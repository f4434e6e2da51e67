//! Starts a broker during an outage of the object store, so that restarts do not end the quorum.
//!
//! Usually the bucket proves that a data directory is current. In an outage a **witness** does: a running broker that has
//! applied this start's registration, and has claimed the bucket or has a witness itself. Old disks alone have none. The
//! broker stores no new records and deletes nothing until it has checked and claimed the bucket.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use milepost_base::config::{Config, DirectReadMode};
use milepost_cluster::archive::{ArchiveBucket, ArchiveEnd, BucketOwnership, Owner};
use milepost_cluster::impairment::witnesses_of_outage;
use milepost_cluster::metadata::{Cluster, DirectoryIdentity, JoinError};
use milepost_storage::marker::{self, ClusterMarker};
use milepost_storage::{FencedStore, ObjectStore, RangeSigner, StorageError, probe_at_start};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::broker::StartError;
use crate::broker::incarnation::SUPERSEDED;
use crate::broker::recovery::Recovery;

const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// For a data directory that can continue without the probe.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The other brokers need about this time to notice an outage.
const WITNESS_WAIT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A store that has failed its first probe.
#[derive(Clone)]
pub(super) struct LateStore {
    store: Arc<dyn ObjectStore>,
    pub identity: DirectoryIdentity,
    auto_restore: bool,
}

/// Whether the store has passed the checks of a start.
pub(super) enum StoreState {
    Checked(ClusterMarker),
    Late(LateStore),
}

/// Returns the signer of a store that works, or else a late store if the data directory has joined a cluster.
pub(super) async fn probe_store(
    store: &Arc<dyn ObjectStore>,
    config: &Config,
    identity: Option<DirectoryIdentity>,
) -> Result<(Option<RangeSigner>, Option<LateStore>), StorageError> {
    let joined = identity.filter(|own| own.started && config.cluster_id.iter().all(|id| *id == own.cluster_id));
    let timeout = if joined.is_some() { SHORT_TIMEOUT } else { PROBE_TIMEOUT };
    match (probe_at_start(&**store, Instant::now() + timeout).await, joined) {
        (Ok(()), _) => Ok((RangeSigner::probe(store, config).await?, None)),
        (Err(error), Some(identity)) if error.is_outage() => {
            warn!(%error, "the object store is unavailable: the start continues if the running brokers lack it too");
            if config.direct_reads == DirectReadMode::Signed {
                warn!("no direct reads until the next start");
            }
            Ok((None, Some(LateStore { store: store.clone(), identity, auto_restore: config.auto_restore })))
        }
        (Err(error), _) => Err(error),
    }
}

impl LateStore {
    /// Before any shard with partitions is opened. The store stays late if witnesses confirm the outage.
    ///
    /// # Errors
    /// Another broker has the store, or none runs. So a rolling restart with a wrong `store` stops at the first broker.
    pub async fn check_or_find_witnesses(self, cluster: &Cluster, own: &FencedStore) -> Result<StoreState, StartError> {
        let confirming = async {
            loop {
                sleep(RETRY_PAUSE).await;
                if let Some(witnesses) = witnesses_of_outage(cluster).await.filter(|_| !own.is_fenced()) {
                    return witnesses;
                }
            }
        };
        let wait = if cluster.view().brokers().count() > 1 { WITNESS_WAIT } else { Duration::ZERO };
        let deadline = Instant::now() + wait;
        let witnesses = tokio::select! {
            marker = retry(|| self.check(), |error| error.is_transient() && Instant::now() < deadline) => {
                own.set_unclaimed(marker.is_err());
                return marker.map(StoreState::Checked);
            }
            witnesses = confirming => witnesses,
        };
        // In place of the comparison with the log archive. The last index of a shard counts.
        let mut applied = Vec::from_iter(witnesses.into_iter().flat_map(|witness| witness.applied));
        applied.sort_unstable();
        for (shard, index) in applied {
            cluster.node().expect_committed(shard, index);
        }
        warn!("starting without the object store");
        Ok(StoreState::Late(self))
    }

    /// Returns when the broker may write. If it never may, it fails, unless a restore still reads its replicas.
    pub async fn claim(self, cluster: Cluster, recovery: Recovery, owner: Owner) -> ClusterMarker {
        let claim = || async {
            let marker = self.check().await?;
            let store = Arc::new(FencedStore::new(self.store.clone(), recovery.archive.bucket.paths.fence_key()));
            let mut ownership = BucketOwnership::new(cluster.clone(), store, marker.paths()?);
            owner.copy_conflict_from(&ownership.claim_at_start(&ArchiveEnd::default()).await?);
            Ok::<_, StartError>(marker)
        };
        // Like any running broker, this one outlasts an expired key. The other refusals are its own findings.
        let may_pass = |error: &StorageError| {
            !matches!(error, StorageError::Refused { operation: "start" | "claim" | "marker" | "probe", .. })
        };
        match retry(claim, may_pass).await {
            Ok(marker) => {
                recovery.store.set_unclaimed(false);
                info!("the object store is available, bucket claimed");
                return marker;
            }
            Err(_) if recovery.archive.bucket.is_fenced().await == Ok(true) => {}
            Err(error) => _ = recovery.refusal.send_replace(Some(error.to_string())),
        }
        pending().await
    }

    async fn check(&self) -> Result<ClusterMarker, StartError> {
        let found = self.identity.cluster_id.clone();
        let marker = match marker::read(&*self.store, Instant::now() + SHORT_TIMEOUT).await {
            Err(StorageError::NotFound { .. }) => return Err(JoinError::NoMarker { found }.into()),
            marker => marker?,
        };
        if marker.cluster_id != found {
            return Err(JoinError::ClusterMismatch { found, expected: marker.cluster_id }.into());
        }
        probe_at_start(&*self.store, Instant::now() + PROBE_TIMEOUT).await?;
        let bucket = ArchiveBucket::newest(self.store.clone(), &marker.paths()?).await?;
        if bucket.incarnation.0 != self.identity.incarnation || bucket.is_fenced().await? {
            return Err(StorageError::refused("start", SUPERSEDED).into());
        }
        if self.auto_restore {
            bucket.set_lost(self.identity.node_id, false).await?;
        }
        Ok(marker)
    }
}

async fn retry<T, F: Future<Output = Result<T, StartError>>>(
    attempt: impl Fn() -> F,
    may_pass: impl Fn(&StorageError) -> bool,
) -> Result<T, StartError> {
    loop {
        match attempt().await {
            Err(StartError::Store(error)) if may_pass(&error) => warn!(%error, "waiting for the object store"),
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
