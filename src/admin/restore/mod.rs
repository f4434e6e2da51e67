//! Restores a cluster from its bucket, as a new incarnation. See `docs/recovery.md`.
//!
//! - **In**: the log archive, the write-ahead objects that it does not have yet, and the replicas of brokers that still run.
//! - **Out**: a [`RestoreReport`]; a fence; a checkpoint of each shard, and the first segment of the next incarnation.
//! - **Promises**: no acknowledged record is lost, and no offset belongs to two records, unless the report has a loss.
//!   Nothing is written before the whole restore has succeeded in memory. It can be repeated after any interruption, and
//!   of several at the same time one takes effect.
//! - **Never**: deletes a record, or copies one that a majority of the zones' buckets has.
//! - **Limits**: memory holds one shard, the entries after all checkpoints, and the listing of the bucket.
//!
//! ```text
//! verify ─▶ fence ─▶ wait ─▶ list ─▶ choose a point ─▶ for each shard: load, find the tail, extend, store ─▶ publish
//! ```

mod automatic;
mod brokers;
mod choose;
mod dropped;
mod gaps;
mod journal;
mod lag;
mod objects;
mod past;
mod point;
mod rebuild;
mod rehearsal;
mod report;
mod tail;
mod time;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use automatic::{report_while_starting, restore_when_lost};
pub(crate) use past::{PastCluster, Wanted};
pub use rehearsal::rehearse_regularly;
pub use report::format_time;
pub use report::{LossKind, PartitionGap, RestoreReport};

use milepost_base::config::Config;
use milepost_cluster::archive::{ArchiveBucket, ArchiveKeys, ArchiveWriter};
use milepost_cluster::metadata::Incarnation;
use milepost_storage::{FENCE_WAIT, ObjectPaths, ObjectStore, ResponsiveBuckets, StorageError, marker};
use milepost_types::Timestamp;

use crate::restore::brokers::FormerBrokers;
use crate::restore::rebuild::Rebuilt;

const MARKER_TIMEOUT: Duration = Duration::from_secs(30);
const VERIFICATIONS_MAX: usize = 3;

/// See `milepost restore --help`.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    pub execute: bool,
    pub force: bool,
    pub accept_loss: bool,
    pub deep: bool,
    pub to: Option<Timestamp>,
    pub offset_gap: Option<u64>,
    /// Replaces the wait for the fence. Only safe if no broker runs.
    pub fence_wait: Option<Duration>,
    /// Does nothing if this incarnation has been restored already.
    pub incarnation: Option<u32>,
    /// The last segment of the branch to restore.
    pub branch: Option<String>,
    /// The losses that are accepted without `accept_loss`.
    pub accepted: Vec<LossKind>,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("object store")]
    Store(#[source] StorageError),
    /// With the cause, and what the operator can do.
    #[error("{0}")]
    Refused(String),
    #[error("the cluster is fenced but not restored yet, so repeat the command")]
    Unfinished(#[source] Box<RestoreError>),
}

impl From<StorageError> for RestoreError {
    fn from(source: StorageError) -> Self {
        RestoreError::Store(match source {
            // The next run asks that bucket again.
            StorageError::Refused { operation: operation @ ResponsiveBuckets::SKIPPED, reason } => {
                StorageError::Retryable { operation, reason }
            }
            source => source,
        })
    }
}

/// One run of a restore.
#[derive(Clone)]
struct Restore<'a> {
    /// Of the incarnation that is restored.
    bucket: ArchiveBucket,
    /// Of the incarnation that it becomes.
    next: ArchiveBucket,
    /// Of the objects with records.
    paths: ObjectPaths,
    cluster_id: String,
    /// The internal address of the broker that created the cluster.
    creator: String,
    keys: ArchiveKeys,
    config: &'a Config,
    options: &'a RestoreOptions,
    progress: &'a (dyn Fn(String) + Sync),
}

/// Verifies that the cluster in the store can be restored, and with `execute` restores it. `progress` gets the current
/// step, many times a second.
///
/// # Errors
/// The bucket is unchanged, except after [`RestoreError::Unfinished`].
pub async fn run(
    store: Arc<dyn ObjectStore>,
    config: &Config,
    options: &RestoreOptions,
    progress: &(dyn Fn(String) + Sync),
) -> Result<RestoreReport, RestoreError> {
    let buckets = ResponsiveBuckets::new(store, config.zone.as_deref());
    let skipped = || buckets.skipped_zones().into_iter().map(|zone| format!("the bucket of {zone} does not respond"));
    let with_skipped = |text: String| skipped().fold(text, |text, skipped| format!("{text} ({skipped})"));
    let progress = |step: String| progress(with_skipped(step));
    let restore = Restore::open(buckets.store.clone(), config, options, &progress).await?;
    let mut report = Box::pin(run_unless_done(&restore)).await.map_err(|error| match error {
        RestoreError::Refused(reason) => RestoreError::Refused(with_skipped(reason)),
        error => error,
    })?;
    if options.branch.is_some() {
        report
            .warnings
            .push("--branch gives up what only other branches have: compare their topics and objects".into());
    }
    report.warnings.extend(skipped().map(|skipped| format!("{skipped}, and was left out")));
    Ok(report)
}

async fn run_unless_done(restore: &Restore<'_>) -> Result<RestoreReport, RestoreError> {
    let options = restore.options;
    let is_repeatable = options.execute && options.to.is_none();
    if is_repeatable && restore.is_done().await? {
        return Ok(restore.report_done(restore.bucket.incarnation));
    }
    let result = verify_and_execute(restore).await;
    // The cluster of a faster restore deletes what this one reads. A repeated command would fence that cluster.
    if is_repeatable && result.is_err() && matches!(restore.next.first_segment().await, Ok(Some(_))) {
        return Ok(restore.report_done(restore.next.incarnation));
    }
    result
}

async fn verify_and_execute(restore: &Restore<'_>) -> Result<RestoreReport, RestoreError> {
    let options = restore.options;
    let verified = Box::pin(restore.verify()).await?;
    if !options.execute {
        return Ok(verified.report);
    }
    restore.expect_accepted(&verified.report)?;
    let brokers = FormerBrokers::new(restore, verified.addresses.clone()).await?;
    drop(verified);
    if !options.force && !restore.bucket.is_fenced().await? {
        restore.expect_stopped(&brokers).await?;
    }
    match restore.bucket.fence().await.map_err(RestoreError::from) {
        Ok(next) => Box::pin(restore.execute(&next, &brokers)).await.map_err(|e| RestoreError::Unfinished(e.into())),
        Err(RestoreError::Store(e)) if e.is_transient() => Err(RestoreError::Unfinished(Box::new(e.into()))),
        Err(e) => Err(e),
    }
}

impl<'a> Restore<'a> {
    async fn open(
        store: Arc<dyn ObjectStore>,
        config: &'a Config,
        options: &'a RestoreOptions,
        progress: &'a (dyn Fn(String) + Sync),
    ) -> Result<Restore<'a>, RestoreError> {
        let keys = ArchiveKeys::read(config.archive_key_file.as_deref()).map_err(RestoreError::Refused)?;
        let marker = match marker::read(&*store, Instant::now() + MARKER_TIMEOUT).await {
            Err(StorageError::NotFound { key }) => {
                return refuse(format!(
                    "{} contains no cluster (no {key}): check the bucket and the prefix",
                    config.store
                ));
            }
            marker => marker?,
        };
        if let Some(expected) = config.cluster_id.as_ref().filter(|id| **id != marker.cluster_id) {
            return refuse(format!(
                "cluster_id is {expected}, but the bucket belongs to cluster {}",
                marker.cluster_id
            ));
        }
        let paths = marker.paths()?;
        let bucket = ArchiveBucket::newest(store, &paths).await?;
        Ok(Restore {
            next: bucket.next(),
            bucket,
            paths,
            cluster_id: marker.cluster_id,
            creator: marker.address,
            keys,
            config,
            options,
            progress,
        })
    }

    /// Whether an earlier run has published an incarnation that no broker has used yet.
    async fn is_done(&self) -> Result<bool, StorageError> {
        let bucket = &self.bucket;
        Ok(self.options.incarnation.is_some_and(|source| source < bucket.incarnation.0)
            || bucket.incarnation > Incarnation::FIRST
                && bucket.founder().await?.is_none()
                && !bucket.is_fenced().await?)
    }

    fn report_done(&self, Incarnation(newest): Incarnation) -> RestoreReport {
        let done = RestoreReport { incarnation: newest - 1, restored_as: Some(newest), ..RestoreReport::default() };
        RestoreReport { cluster_id: self.cluster_id.clone(), was_restored_before: true, ..done }
    }

    /// A cluster that runs may delete what this is reading. Its later segments do not need that.
    async fn verify(&self) -> Result<Rebuilt, RestoreError> {
        let mut segments = self.segments().await?;
        let mut result = self.choose(&segments, None, None).await;
        for _ in 1..VERIFICATIONS_MAX {
            if result.as_ref().is_ok_and(|rebuilt| rebuilt.report.losses.is_empty())
                || std::mem::replace(&mut segments, self.segments().await?) == segments
            {
                break;
            }
            result = self.choose(&segments, None, None).await;
        }
        // Running brokers may have what is damaged.
        let mut addresses = match &result {
            Ok(rebuilt) if rebuilt.report.loss_kinds().contains(&LossKind::Damage) => rebuilt.addresses.clone(),
            Err(RestoreError::Refused(_)) if self.options.to.is_none() => Default::default(),
            _ => return result,
        };
        addresses.insert(self.creator.clone());
        if let Ok(mut point) = self.load_point(segments.last().copied().unwrap_or_default(), &segments).await
            && let Ok(root) = self.load_root(&mut point).await
        {
            addresses.extend(root.state.brokers().map(|broker| broker.internal_address.clone()));
        }
        let survivors = FormerBrokers::new(self, addresses).await?.survivors().await;
        if survivors.is_empty() { result } else { self.choose(&segments, None, Some(&survivors)).await }
    }

    fn expect_accepted(&self, report: &RestoreReport) -> Result<(), RestoreError> {
        let kinds = report.loss_kinds();
        if self.options.accept_loss || kinds.iter().all(|kind| self.options.accepted.contains(kind)) {
            return Ok(());
        }
        let names = Vec::from_iter(kinds.into_iter().map(LossKind::name)).join(",");
        refuse(format!("data would be lost, which needs --accept-loss={names}: {}", report.losses.join("; ")))
    }

    async fn execute(&self, next: &ArchiveWriter, brokers: &FormerBrokers) -> Result<RestoreReport, RestoreError> {
        let wait = self.options.fence_wait.unwrap_or(FENCE_WAIT);
        (self.progress)(format!("fenced incarnation {}, waiting {} s", self.bucket.incarnation.0, wait.as_secs()));
        sleep(wait).await;
        let rebuilt = self.choose(&self.segments().await?, Some(next), Some(&brokers.survivors().await)).await?;
        let Rebuilt { mut report, first_segment, .. } = rebuilt;
        self.expect_accepted(&report)?;
        next.put_segment(&first_segment).await?;
        report.was_restored_before = !next.publish(first_segment.manifest.id).await?;
        if report.was_restored_before && self.options.to.is_some() {
            return refuse("another restore was faster, and may have another time".into());
        }
        report.restored_as = Some(next.incarnation.0);
        Ok(report)
    }
}

fn refuse<T>(reason: String) -> Result<T, RestoreError> {
    Err(RestoreError::Refused(reason))
}
