//! The controller loads the newest restore point as a restore would, and has damaged objects replaced.
//!
//! It neither lists the objects with records nor reads the tail: that needs memory for each object, and garbage collection
//! reports the missing ones.

use std::sync::Arc;
use std::time::Duration;

use milepost_base::config::Config;
use milepost_base::runtime::{now_ms, spawn_blocking};
use milepost_cluster::archive::{Archive, ArchiveObject, Maintenance, Rehearsal};
use milepost_cluster::cache::DamagedObjects;
use milepost_cluster::metadata::{ArchivePhase, Cluster, SegmentId};
use milepost_shard::invariants;
use milepost_storage::{ResponsiveBuckets, StorageError};
use milepost_types::{ROOT_SHARD, with_causes};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::restore::{Restore, RestoreError, RestoreOptions};

/// A rehearsal reads the segments of up to one `gc_interval`, and a GET costs 8 % of a PUT. So at this distance rehearsals
/// add about 1.4 % to the price of the segments.
const GC_INTERVALS: u32 = 6;
/// After the start of a broker, and after a failure. Each further failure doubles it.
const DELAY_MAX: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_secs(1);
/// Fewer than in a restore. On a slow link, more would delay the other requests, and impair the controller.
const CONCURRENT_SEGMENTS: usize = 4;

/// Runs on every broker; works only while this broker leads the root shard. `stored_intact_since_ms` is from the last
/// rehearsal before the start of this broker.
pub async fn rehearse_regularly(
    archive: Arc<Archive>,
    cluster: Cluster,
    config: Config,
    damaged: Arc<DamagedObjects>,
    stored_intact_since_ms: i64,
) {
    let interval = config.gc_interval.saturating_mul(GC_INTERVALS);
    let first_delay = DELAY_MAX.min(config.gc_interval);
    let mut delay = first_delay;
    let head = || cluster.view().archive_head().filter(|head| head.phase == ArchivePhase::Restorable).cloned();
    sleep(delay).await;
    loop {
        sleep(TICK).await;
        let status = archive.status();
        let missing = damaged.objects().len();
        let mut intact_since_ms = status.rehearsal.as_ref().map_or(stored_intact_since_ms, |last| last.intact_since_ms);
        let is_due = status.rehearsal.is_none_or(|last| {
            !(last.time_ms..last.due_ms).contains(&now_ms()) || missing > 0 && last.problem.is_none()
        });
        let Some(newest) = head().filter(|_| status.is_controller && is_due) else { continue };
        let problem = match Box::pin(rehearse(&archive, &cluster, &config, newest.segment)).await {
            Ok(None) if missing > 0 => Some(format!("{missing} objects with records are missing or damaged")),
            Ok(problem) => problem,
            // Its objects may have been pruned.
            Err(_) if head().is_none_or(|head| head.horizon > newest.segment) => continue,
            Err(RestoreError::Store(error)) if error.is_damage() => {
                Maintenance { damaged: Some(newest.segment), ..Maintenance::default() }.request(&cluster).await;
                intact_since_ms = i64::MAX;
                Some(error.to_string())
            }
            Err(error) => {
                warn!(error = with_causes(&error), "the log archive cannot be read");
                Some("the log archive cannot be read; the log of the controller has the cause".to_owned())
            }
        };
        let pause = if let Some(problem) = &problem {
            warn!(segment = %newest.segment, problem, "rehearsal of a restore failed");
            let doubled = config.gc_interval.min(delay.saturating_mul(2));
            std::mem::replace(&mut delay, doubled)
        } else {
            info!(segment = %newest.segment, "restore rehearsed");
            delay = first_delay;
            intact_since_ms = intact_since_ms.min(newest.segment.time);
            interval
        };
        let due_ms = now_ms().saturating_add(pause.as_millis().try_into().unwrap_or(i64::MAX));
        archive.set_rehearsal(Rehearsal { time_ms: now_ms(), due_ms, problem, intact_since_ms });
    }
}

/// Returns a problem that new checkpoints would not solve.
async fn rehearse(
    archive: &Archive,
    cluster: &Cluster,
    config: &Config,
    id: SegmentId,
) -> Result<Option<String>, RestoreError> {
    let store = ResponsiveBuckets::new(archive.bucket.store.clone(), config.zone.as_deref()).store;
    let options = RestoreOptions::default();
    let restore = Restore::open(store, config, &options, &drop).await?;
    if restore.bucket.incarnation != archive.bucket.incarnation {
        return Ok(Some(format!("a restore would take incarnation {}", restore.bucket.incarnation.0)));
    }
    let segments = match restore.segments().await {
        Err(RestoreError::Refused(branches)) => return Ok(Some(branches)),
        segments => segments?,
    };
    if let Some(newest) = segments.last().filter(|newest| newest.term > cluster.root().leadership().borrow().term) {
        return Ok(Some(format!("a restore would take segment {newest}, which this cluster has not written")));
    }
    let mut point = restore.load_point_with(id, &segments, CONCURRENT_SEGMENTS).await?;
    if restore.load_root(&mut point).await?.lacks_key {
        return Ok(Some("no key in the controller's archive_key_file decrypts the users".to_owned()));
    }
    for shard in Vec::from_iter(point.manifest.shards.keys().copied().filter(|shard| *shard != ROOT_SHARD)) {
        let state = restore.load_shard(&mut point, shard).await?;
        if !spawn_blocking(move || invariants::hold(&state)).await.unwrap_or(false) {
            let segment = restore.bucket.key(ArchiveObject::Segment(id));
            return Err(StorageError::corrupt(&segment, format!("the state of shard {shard} is invalid")).into());
        }
    }
    Ok(None)
}
