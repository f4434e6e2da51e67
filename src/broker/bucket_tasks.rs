//! Claims the bucket, and starts the background tasks that need its owner.

use std::sync::atomic::Ordering;

use milepost_raft::NodeError;
use tokio::task::JoinHandle;

use crate::archive::{ArchiveEnd, BucketOwnership, Owner};
use crate::broker::StartError;
use crate::broker::join::BucketWriters;
use crate::broker::run::BrokerContext;
use crate::broker::shard_services::ShardServices;
use crate::cache::Cache;
use crate::lifecycle::GarbageCollector;
use crate::restore::rehearse_regularly;

/// Claims the bucket for this start. Then starts the renewal of the claim, the archiver and the `writers`.
///
/// # Errors
/// The data directories of this cluster are old or copied, the store refuses requests, or a replica has failed.
pub(super) async fn claim_bucket(
    context: &BrokerContext,
    services: &ShardServices,
    end: ArchiveEnd,
    writers: BucketWriters,
    background: &mut Vec<JoinHandle<()>>,
) -> Result<Owner, StartError> {
    let BrokerContext { config, cluster, recovery, paths, .. } = context;
    let archive = |owner| tokio::spawn(recovery.archive.clone().run(owner));
    let mut ownership = BucketOwnership::new(cluster.clone(), recovery.store.clone(), paths.clone());
    background.extend(ownership.unproven_owner().map(archive));
    let owner = tokio::select! {
        claimed = ownership.claim_at_start(&end) => claimed?,
        reason = cluster.node().wait_for_failure() => return Err(NodeError::Stopped(reason).into()),
    };
    let metrics = services.lifecycle_metrics.garbage_collection.clone();
    let report_conflict = move |has_conflict| metrics.has_conflict.store(has_conflict, Ordering::Relaxed);
    background.push(tokio::spawn(ownership.keep_claiming(owner.clone(), config.gc_interval, report_conflict)));
    background.push(archive(owner.clone()));
    background.push(tokio::spawn(recovery.archive.clone().warn_while_behind(end.behind)));
    background.extend(writers.start(&owner, cluster));
    Ok(owner)
}

/// Starts garbage collection and the rehearsals of a restore.
pub(super) fn maintain_bucket(
    context: &BrokerContext,
    owner: &Owner,
    services: &ShardServices,
    cache: &Cache,
) -> [JoinHandle<()>; 2] {
    let BrokerContext { config, cluster, recovery, .. } = context;
    let collector = GarbageCollector {
        cluster: cluster.clone(),
        shards: context.shards.clone(),
        store: owner.store(),
        paths: context.paths.clone(),
        interval: config.gc_interval,
        metrics: services.lifecycle_metrics.garbage_collection.clone(),
    };
    let damaged = cache.damaged();
    [
        tokio::spawn(collector.run_reporting(Some(damaged.clone()), config.restore_window)),
        tokio::spawn(rehearse_regularly(recovery.archive.clone(), cluster.clone(), config.clone(), damaged.clone())),
    ]
}
