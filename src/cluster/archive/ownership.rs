//! Proves that this cluster, and no older or copied state of it, owns the bucket.
//!
//! A broker commits a [`Claim`] to the root shard, writes it to the bucket, and then lists all claims. Of two copies that
//! do so, at least one finds the claim of the other, and from then on makes no claim. A cluster claims the bucket
//! - when a broker starts, so that no copy from before issues the same broker epoch and object keys again;
//! - between collecting references and deleting, so that no copy starts whose pointers need a deleted object;
//! - every minute, so that copies are soon outdated.
//!
//! A copy with the newest claim is refused if the log archive is ahead of it (`rollback.rs`). Otherwise it may claim first,
//! and the cluster that runs already writes a conflict object.
//! Both serve their clients, but neither deletes or archives until an operator has decided.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::join_all;
use milepost_base::simulated::has_mutant;
use milepost_raft::COMMIT_TIME_MAX;
use milepost_storage::store_requests::{list_with_retries, retried};
use milepost_storage::{FencedStore, ObjectPaths, ObjectStore, StorageError, buckets, put_idempotent};
use milepost_types::{BrokerEpoch, FormatLevel, with_causes};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, warn};

use crate::archive::ArchiveBucket;
use crate::archive::claim::{Claim, OwnClaims};
use crate::archive::rollback::ArchiveEnd;
use crate::metadata::{Cluster, MetadataError, RootEntry, RootRejection, SegmentId};

const CLAIM_INTERVAL_MAX: Duration = Duration::from_secs(60);
const PROPOSE_TIMEOUT: Duration = COMMIT_TIME_MAX;
const PUT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The other copy may still start brokers.
const SKIPPED_EPOCHS_MARGIN: u64 = 10_000;
const CONFLICT: &str = "conflict-";
/// The keys contain all information.
const CONTENT: Bytes = Bytes::from_static(b"milepost\n");

const OLD_DISKS: &str = "these data directories are old or copied. Start the current ones. If those are lost, run \
    `milepost restore`: the bucket has the newer state. See also MilepostBucketConflict in the runbooks";

/// Proves that this cluster has claimed the bucket. Whatever writes to the bucket or deletes from it needs one.
#[derive(Clone)]
pub struct Owner {
    store: Arc<dyn ObjectStore>,
    has_conflict: Arc<AtomicBool>,
}

impl Owner {
    /// For tests: without a claim.
    pub fn assumed(store: Arc<dyn ObjectStore>) -> Owner {
        Owner { store, has_conflict: Arc::default() }
    }

    /// For objects with records and snapshots. Their keys differ between two copies of a cluster.
    pub fn store(&self) -> Arc<dyn ObjectStore> {
        self.store.clone()
    }

    pub fn copy_conflict_from(&self, other: &Owner) {
        self.has_conflict.store(other.has_conflict.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(super) fn expect_no_conflict(&self) -> Result<(), StorageError> {
        if self.has_conflict.load(Ordering::Relaxed) {
            return Err(StorageError::refused("archive", OwnershipError::Conflict));
        }
        Ok(())
    }
}

/// The time between two claims of a running cluster. A copy must find a conflict before its second cycle of garbage
/// collection.
pub fn claim_interval(gc_interval: Duration) -> Duration {
    CLAIM_INTERVAL_MAX.min(gc_interval / 2)
}

impl ArchiveBucket {
    /// The newest claim, and the store's time of its object.
    pub async fn newest_claim(&self) -> Result<Option<(Claim, SystemTime)>, StorageError> {
        let prefix = self.paths.owner_prefix();
        let objects = list_with_retries(&*self.store, &prefix).try_concat().await?;
        let claim = |key: &str| Claim::parse(key.strip_prefix(prefix.as_str())?);
        Ok(objects.iter().filter_map(|object| Some((claim(object.key.as_str())?, object.last_modified))).max())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    #[error("the bucket is claimed by a newer state or a copy of this cluster (claim {0}): {OLD_DISKS}")]
    Foreign(Claim),
    #[error("the bucket is claimed by a newer state or a copy of this cluster (archived segment {0}): {OLD_DISKS}")]
    BehindArchive(SegmentId),
    #[error("two copies of this cluster have used the bucket: see MilepostBucketConflict in the runbooks")]
    Conflict,
    #[error("the claim of the bucket was not stored")]
    Store(#[from] StorageError),
    #[error("the claim of the bucket was not committed")]
    Metadata(#[from] MetadataError),
}

/// The objects below `owner/`.
struct Listing {
    claims: Vec<Claim>,
    /// The names of conflict objects.
    conflicts: Vec<String>,
}

impl Listing {
    fn expect_no_conflict(&self) -> Result<(), OwnershipError> {
        if self.conflicts.is_empty() { Ok(()) } else { Err(OwnershipError::Conflict) }
    }
}

pub struct BucketOwnership {
    cluster: Cluster,
    store: Arc<dyn ObjectStore>,
    paths: ObjectPaths,
    /// The last claim that this value has written. A listing does not prove that a majority of buckets has a claim.
    stored: Option<Claim>,
}

impl BucketOwnership {
    pub fn new(cluster: Cluster, store: Arc<dyn ObjectStore>, paths: ObjectPaths) -> BucketOwnership {
        let paths = paths.of_incarnation(cluster.incarnation().0);
        BucketOwnership { cluster, store, paths, stored: None }
    }

    /// Claims the bucket before this broker writes to it. Retries while the store or the root shard is unavailable.
    ///
    /// # Errors
    /// The bucket belongs to another state of this cluster, or refuses the requests.
    pub async fn claim_at_start(&mut self, end: &ArchiveEnd) -> Result<Owner, StorageError> {
        loop {
            let claiming = async {
                self.expect_current(end).await?;
                self.claim().await?.expect_no_conflict()
            };
            match claiming.await {
                Ok(()) => return Ok(self.owner(false)),
                Err(OwnershipError::Conflict) => return Ok(self.owner(true)),
                Err(e @ (OwnershipError::Foreign(_) | OwnershipError::BehindArchive(_))) => {
                    return Err(StorageError::refused("claim", e));
                }
                Err(OwnershipError::Store(e)) if !e.is_transient() || matches!(e, StorageError::Full { .. }) => {
                    return Err(e);
                }
                // The listing had no foreign claim, and only a running broker can remove configs.
                Err(OwnershipError::Metadata(MetadataError::Rejected(RootRejection::TooManyConfigs))) => {
                    return Ok(self.owner(false));
                }
                Err(e) => warn!(error = with_causes(&e), "claiming the bucket failed, retrying"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn owner(&self, has_conflict: bool) -> Owner {
        Owner { store: self.store.clone(), has_conflict: Arc::new(has_conflict.into()) }
    }

    /// For a store that refuses all writes until the claim has succeeded.
    pub fn future_owner(store: Arc<FencedStore>) -> Owner {
        assert!(store.is_unclaimed());
        Owner { store, has_conflict: Arc::default() }
    }

    /// `None`, except with the deliberate bug of the simulation.
    pub fn unproven_owner(&self) -> Option<Owner> {
        has_mutant("unclaimed").then(|| self.owner(false))
    }

    /// Before the claim, which would lock the current data directories out.
    async fn expect_current(&self, end: &ArchiveEnd) -> Result<(), OwnershipError> {
        if !end.has_successor() {
            return Ok(());
        }
        let own = self.committed_claims().await?;
        let Some(segment) = end.segment_ahead_of(&self.cluster) else { return Ok(()) };
        let listing = self.list().await?;
        if let Some(foreign) = own.find_foreign(&listing.claims) {
            self.skip_epochs_of(foreign).await;
        }
        let was_running = listing.conflicts.contains(&conflict_name(own));
        Err(if was_running { OwnershipError::Conflict } else { OwnershipError::BehindArchive(segment) })
    }

    /// Claims the bucket before objects are deleted.
    pub async fn claim_to_delete(&mut self) -> Result<Owner, OwnershipError> {
        let listing = match self.claim().await {
            // Only deleting makes room. No copy can start until then, so the last stored claim decides.
            Err(OwnershipError::Store(StorageError::Full { .. })) => {
                let (listing, own) = (self.list().await?, self.committed_claims().await?);
                own.find_foreign(&listing.claims).map_or(Ok(listing), |claim| Err(OwnershipError::Foreign(claim)))
            }
            result => result,
        };
        listing?.expect_no_conflict().map(|()| self.owner(false))
    }

    /// Runs on every broker that has started. The controller renews the claim, and the others if it does not: it may be of
    /// an older release.
    pub async fn keep_claiming(mut self, owner: Owner, gc_interval: Duration, report_conflict: impl Fn(bool)) {
        let mut earlier = [OwnClaims::default(); 2];
        loop {
            let has_conflict = owner.has_conflict.load(Ordering::Relaxed);
            report_conflict(has_conflict);
            sleep(claim_interval(gc_interval)).await;
            let own = OwnClaims::of(&self.cluster.view());
            let is_due = self.cluster.root().leadership().borrow().is_ready || own == earlier[0] || has_conflict;
            earlier = [earlier[1], own];
            let result = if is_due { self.renew().await } else { Ok(()) };
            match result {
                Ok(()) => owner.has_conflict.store(false, Ordering::Relaxed),
                Err(e @ OwnershipError::Conflict) => {
                    owner.has_conflict.store(true, Ordering::Relaxed);
                    error!(error = %e, prefix = self.paths.owner_prefix().as_str(), "no objects are deleted");
                }
                Err(e) => warn!(error = with_causes(&e), "claiming the bucket failed, retrying later"),
            }
        }
    }

    async fn renew(&mut self) -> Result<(), OwnershipError> {
        match self.claim().await {
            Ok(listing) => {
                let own = OwnClaims::of(&self.cluster.view());
                let superseded = listing.claims.iter().filter(|claim| own.supersedes(claim));
                let keys: Vec<_> = superseded.map(|claim| self.paths.owner_key(&claim.to_string())).collect();
                let buckets = buckets(&*self.store);
                let with_claims = buckets.iter().filter(|bucket| bucket.zone.is_some() == buckets[0].zone.is_some());
                // What stays is listed again, and deleted then.
                let deletes = with_claims.map(|bucket| retried("delete", || bucket.store.delete(&keys)));
                if !keys.is_empty() {
                    let _ = timeout(PUT_TIMEOUT, join_all(deletes)).await;
                }
                listing.expect_no_conflict()
            }
            Err(OwnershipError::Foreign(_)) => {
                self.put(&conflict_name(OwnClaims::of(&self.cluster.view()))).await?;
                Err(OwnershipError::Conflict)
            }
            Err(e) => Err(e),
        }
    }

    /// Succeeds when a claim that was committed during this call has been the newest in the bucket. Any number of brokers
    /// may call this at the same time.
    async fn claim(&mut self) -> Result<Listing, OwnershipError> {
        let before = self.committed_claims().await?;
        loop {
            let own = OwnClaims::of(&self.cluster.view());
            let listing = self.list().await?;
            // A faster broker has checked that claim before it committed the next one.
            if own.previous > before.current {
                return Ok(listing);
            }
            if let Some(foreign) = own.find_foreign(&listing.claims)
                && !(own.supersedes(&foreign) && self.has_object_of(own).await?)
            {
                // Another broker of this cluster may have written it.
                if self.committed_claims().await? != own {
                    continue;
                }
                self.skip_epochs_of(foreign).await;
                let was_running = listing.conflicts.contains(&conflict_name(own));
                return Err(if was_running { OwnershipError::Conflict } else { OwnershipError::Foreign(foreign) });
            }
            if self.stored != own.current {
                self.store_current(own).await?;
            } else if own == before {
                let next = own.next(&self.cluster.view(), rand::random());
                if self.propose(own.replace_with(next)).await? {
                    self.store_current(next).await?;
                }
            } else {
                return Ok(listing);
            }
        }
    }

    /// A listing of a majority of the zones' buckets lacks the newest claims if one of them was just emptied.
    async fn has_object_of(&self, own: OwnClaims) -> Result<bool, StorageError> {
        for claim in [own.previous, own.current].into_iter().flatten() {
            let key = self.paths.owner_key(&claim.to_string());
            match retried("head", || self.store.head(&key)).await {
                Err(StorageError::NotFound { .. }) => {}
                result => return result.map(|_| true),
            }
        }
        Ok(false)
    }

    /// Only the leader can get a read index of the root shard, so an entry without effect takes its place.
    async fn committed_claims(&self) -> Result<OwnClaims, MetadataError> {
        self.propose(OwnClaims::default().replace_with(OwnClaims::default())).await?;
        Ok(OwnClaims::of(&self.cluster.view()))
    }

    /// Returns false if the claims were not the expected ones.
    async fn propose(&self, entry: RootEntry) -> Result<bool, MetadataError> {
        match self.cluster.propose(entry, PROPOSE_TIMEOUT).await {
            Err(MetadataError::Rejected(RootRejection::ConfigsChanged)) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// If an operator gives the bucket to this cluster, it must not use the object keys of the other one.
    async fn skip_epochs_of(&self, foreign: Claim) {
        let below = BrokerEpoch(self.cluster.incarnation().restore_epoch().0 + foreign.number + SKIPPED_EPOCHS_MARGIN);
        if self.cluster.format_level() >= FormatLevel::SECOND
            && self.cluster.view().next_broker_epoch() < below
            && let Err(e) = self.propose(RootEntry::SkipBrokerEpochs { below }).await
        {
            warn!(error = %e, "broker epochs of the other cluster were not skipped");
        }
    }

    async fn store_current(&mut self, own: OwnClaims) -> Result<(), StorageError> {
        if let Some(claim) = own.current {
            self.put(&claim.to_string()).await?;
        }
        self.stored = own.current;
        Ok(())
    }

    async fn put(&self, name: &str) -> Result<(), StorageError> {
        match put_idempotent(&*self.store, &self.paths.owner_key(name), CONTENT, Instant::now() + PUT_TIMEOUT).await {
            // With damaged content.
            Err(StorageError::AlreadyExists { .. }) => Ok(()),
            result => result,
        }
    }

    async fn list(&self) -> Result<Listing, StorageError> {
        let prefix = self.paths.owner_prefix();
        let objects = list_with_retries(&*self.store, &prefix).try_concat().await?;
        let names = objects.iter().filter_map(|object| object.key.as_str().strip_prefix(prefix.as_str()));
        Ok(Listing {
            claims: names.clone().filter_map(Claim::parse).collect(),
            conflicts: names.filter(|name| name.starts_with(CONFLICT)).map(str::to_owned).collect(),
        })
    }
}

/// The name contains the last claim of the cluster that has found the conflict, so that its brokers can restart.
fn conflict_name(own: OwnClaims) -> String {
    format!("{CONFLICT}{}", own.current.map(|claim| claim.to_string()).unwrap_or_default())
}
