//! Finds the incarnation of the cluster that a broker starts in, and notices when a restore ends it.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use milepost_admin::restore::restore_when_lost;
use milepost_base::config::Config;
use milepost_cluster::archive::ArchiveBucket;
use milepost_cluster::metadata::{
    Bootstrap, DirectoryIdentity, IdentityError, Incarnation, JoinError, RootRejection, raft_dir,
};
use milepost_storage::marker::ClusterMarker;
use milepost_storage::{ObjectStore, StorageError};
use milepost_types::FormatLevel;
use tokio::time::sleep;
use tracing::warn;

use crate::broker::StartError;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) const SUPERSEDED: &str = "the cluster was restored from its bucket, so this data_dir is outdated: start the broker again, and delete nothing";

/// An identity, and the marker that names the first broker of its incarnation.
type Joined = (DirectoryIdentity, ClusterMarker);

/// As [`Bootstrap::resolve_identity`], in the newest incarnation. Waits while a restore is in progress.
pub(super) async fn resolve_identity(
    bootstrap: &Bootstrap<'_>,
    store: &Arc<dyn ObjectStore>,
    config: &Config,
) -> Result<Joined, JoinError> {
    loop {
        let existing = DirectoryIdentity::load(&config.data_dir)?;
        let own_ids = [existing.as_ref().map(|identity| &identity.cluster_id), config.cluster_id.as_ref()];
        let is_own = |marker: &ClusterMarker| own_ids.iter().flatten().all(|id| **id == marker.cluster_id);
        let Some(marker) = bootstrap.read_marker().await?.filter(is_own) else {
            return bootstrap.resolve_identity().await;
        };
        let bucket = ArchiveBucket::newest(store.clone(), &marker.paths()?).await?;
        match &existing {
            Some(identity) if identity.incarnation > bucket.incarnation.0 => {
                let reason = "data_dir belongs to a restored cluster that the bucket does not have: wrong store";
                return Err(StorageError::refused("start", reason).into());
            }
            Some(identity) if identity.incarnation < bucket.incarnation.0 => {
                let path = config.data_dir.join(format!("incarnation-{}", identity.incarnation));
                warn!(to = %path.display(), "the cluster was restored, moving the outdated data aside");
                move_aside(&config.data_dir, &path).map_err(|cause| IdentityError::Io { path, cause })?;
                continue;
            }
            // Its disk may have been missing at an earlier start.
            Some(identity) if config.auto_restore => {
                if let Err(error) = bucket.set_lost(identity.node_id, false).await {
                    warn!(%error, "this data directory may still count as lost");
                }
            }
            _ => {}
        }
        let may_restore = config.auto_restore && existing.is_none();
        tokio::select! {
            biased;
            joined = keep_joining(bootstrap, &bucket, &marker, may_restore) => return joined,
            () = restore_when_lost(store.clone(), config, bucket.incarnation), if may_restore => {}
            () = superseded(&bucket) => {}
        }
    }
}

/// Returns when a restore has published the next incarnation.
pub(super) async fn superseded(bucket: &ArchiveBucket) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Ok(Some(_)) = bucket.next().first_segment().await {
            return;
        }
    }
}

/// For steps of a start that wait for other brokers, which may be lost.
pub(super) async fn unless_superseded<T>(
    bucket: &ArchiveBucket,
    step: impl Future<Output = Result<T, StartError>>,
) -> Result<T, StartError> {
    tokio::select! {
        biased;
        result = step => result,
        () = superseded(bucket) => Err(StorageError::refused("start", SUPERSEDED).into()),
    }
}

async fn keep_joining(
    bootstrap: &Bootstrap<'_>,
    bucket: &ArchiveBucket,
    marker: &ClusterMarker,
    may_restore: bool,
) -> Result<Joined, JoinError> {
    while !bucket.is_fenced().await? {
        let joined = match bucket.incarnation {
            Incarnation::FIRST => bootstrap.resolve_identity().await,
            _ => join_restored(bootstrap, bucket, marker).await,
        };
        match joined {
            Err(
                error @ (JoinError::NoSeeds { .. }
                | JoinError::Rejected {
                    rejection: RootRejection::DirectoryRequired { .. } | RootRejection::MajorityWouldBeLost,
                    ..
                }),
            ) if may_restore => (bootstrap.report_wait)(format!("waiting for auto_restore: {error}")),
            joined => return joined,
        }
        sleep(CHECK_INTERVAL).await;
    }
    let reason = "the cluster is fenced: waiting for `milepost restore`. Repeat that command if it was interrupted";
    warn!("{reason}");
    (bootstrap.report_wait)(reason.to_owned());
    pending().await
}

/// The first broker to claim the incarnation creates its root shard. Its identity is on disk before the claim, so that it
/// continues after a crash.
async fn join_restored(
    bootstrap: &Bootstrap<'_>,
    bucket: &ArchiveBucket,
    first: &ClusterMarker,
) -> Result<Joined, JoinError> {
    let identity = match (DirectoryIdentity::load(bootstrap.data_dir)?, bucket.founder().await?) {
        (None, Some(founder)) => return bootstrap.join(founder).await,
        (Some(identity), Some(founder)) if identity.started || !identity.founder => return Ok((identity, founder)),
        (Some(identity), _) => identity,
        (None, None) => DirectoryIdentity {
            cluster_id: first.cluster_id.clone(),
            incarnation: bucket.incarnation.0,
            directory_id: DirectoryIdentity::new_directory_id(),
            node_id: bucket.incarnation.first_node(),
            founder: true,
            started: false,
            start_count: 0,
            format_level: FormatLevel::SECOND,
        },
    };
    identity.store(bootstrap.data_dir)?;
    let own = ClusterMarker {
        incarnation: identity.incarnation,
        directory_id: identity.directory_id.clone(),
        address: bootstrap.registration.internal_address.clone(),
        ..first.clone()
    };
    let founder = bucket.claim_as_founder(&own).await?;
    if founder.directory_id == identity.directory_id || identity.started || !identity.founder {
        return Ok((identity, founder));
    }
    DirectoryIdentity::delete(bootstrap.data_dir)?;
    bootstrap.join(founder).await
}

/// The data directory itself may be a mount point. The identity goes last, so that an interrupted move is repeated.
fn move_aside(data_dir: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    if raft_dir(data_dir).exists() {
        fs::rename(raft_dir(data_dir), raft_dir(to))?;
        fs::File::open(data_dir)?.sync_all()?;
    }
    fs::rename(data_dir.join("node.json"), to.join("node.json"))
}
