//! Starts the tasks that claim the bucket and delete from it.

use milepost_raft::NodeError;
use tokio::task::JoinHandle;

use crate::broker::StartError;
use crate::broker::run::BrokerContext;
use crate::broker::shard_services::ShardServices;
use crate::cache::Cache;
use crate::lifecycle::{BucketOwnership, GarbageCollector};

/// Claims the bucket for this start, and returns the task that renews the claim.
///
/// # Errors
/// The data directories of this cluster are old or copied, the store refuses requests, or a replica has failed.
pub(super) async fn claim_bucket(
    context: &BrokerContext,
    services: &ShardServices,
) -> Result<JoinHandle<()>, StartError> {
    let BrokerContext { config, cluster, store, paths, .. } = context;
    let mut ownership = BucketOwnership::new(cluster.clone(), store.clone(), paths.clone());
    tokio::select! {
        claimed = ownership.claim_at_start() => claimed?,
        reason = cluster.node().wait_for_failure() => return Err(NodeError::Stopped(reason).into()),
    }
    let metrics = services.lifecycle_metrics.garbage_collection.clone();
    Ok(tokio::spawn(ownership.keep_claiming(config.gc_interval, metrics)))
}

pub(super) fn collect_garbage(context: &BrokerContext, services: &ShardServices, cache: &Cache) -> JoinHandle<()> {
    let collector = GarbageCollector {
        cluster: context.cluster.clone(),
        shards: context.shards.clone(),
        store: context.store.clone(),
        paths: context.paths.clone(),
        interval: context.config.gc_interval,
        metrics: services.lifecycle_metrics.garbage_collection.clone(),
    };
    tokio::spawn(collector.run_reporting(Some(cache.damaged().clone()), context.config.restore_window))
}
