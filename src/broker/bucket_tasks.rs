//! Claims the bucket, and starts the background tasks that need its owner.

use std::sync::atomic::Ordering;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use milepost_admin::restore::rehearse_regularly;
use milepost_cluster::archive::{ArchiveEnd, BucketOwnership, Owner};
use milepost_cluster::cache::Cache;
use milepost_cluster::metadata::Cluster;
use milepost_raft::NodeError;
use milepost_records::lifecycle::GarbageCollector;
use milepost_storage::ObjectStore;
use milepost_storage::marker::ClusterMarker;
use milepost_storage::zonal::{CopyRepair, RepairShare};
use tokio::task::JoinHandle;

use crate::broker::StartError;
use crate::broker::join::BucketWriters;
use crate::broker::known_damage::KnownDamage;
use crate::broker::late_store::StoreState;
use crate::broker::run::BrokerContext;
use crate::broker::shard_services::ShardServices;

/// Claims the bucket for this start. Then starts the renewal of the claim, the archiver and the `writers`. A late store
/// is claimed in the background.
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
    let (owner, claimed) = match writers.store_state {
        StoreState::Checked(marker) => tokio::select! {
            claimed = ownership.claim_at_start(&end) => (claimed?, ready(marker).boxed()),
            reason = cluster.node().wait_for_failure() => return Err(NodeError::Stopped(reason).into()),
        },
        StoreState::Late(late) => {
            let owner = BucketOwnership::future_owner(recovery.store.clone());
            (owner.clone(), late.claim(cluster.clone(), recovery.clone(), owner).boxed())
        }
    };
    context.impairment.become_witness();
    let metrics = services.lifecycle_metrics.garbage_collection.clone();
    let report_conflict = move |has_conflict| metrics.has_conflict.store(has_conflict, Ordering::Relaxed);
    background.push(tokio::spawn(ownership.keep_claiming(owner.clone(), config.gc_interval, report_conflict)));
    background.push(archive(owner.clone()));
    background.push(tokio::spawn(recovery.archive.clone().warn_while_behind(end.behind)));
    writers.snapshots.owner.get_or_init(|| owner.clone());
    background.push(finish_claim(context, claimed));
    Ok(owner)
}

/// Afterwards the task repairs missing copies of objects, if each zone has its own bucket.
fn finish_claim(context: &BrokerContext, claimed: BoxFuture<'static, ClusterMarker>) -> JoinHandle<()> {
    let classes = context.recovery.store.class_router().cloned();
    let paths = context.paths.clone();
    let archive = context.recovery.archive.bucket.paths.archive_prefix();
    let interval = context.config.store_compare_every;
    let share = repair_share(context.cluster.clone());
    tokio::spawn(async move {
        let marker = claimed.await;
        if let Some(classes) = classes {
            CopyRepair::new(classes, paths, marker, interval).with_archive(archive).run(share).await;
        }
    })
}

/// Divides the repair work among the live brokers without coordination: each takes every n-th object.
fn repair_share(cluster: Cluster) -> impl Fn() -> RepairShare + Send + Sync {
    move || {
        let view = cluster.view();
        let alive: Vec<_> = view.brokers().filter(|b| b.alive && !view.is_avoided(b.id)).map(|b| b.id).collect();
        match alive.iter().position(|id| *id == cluster.broker_id()) {
            Some(index) => RepairShare { index, count: alive.len() },
            // Other brokers don't count on a broker that is not alive.
            None => RepairShare { index: 0, count: 0 },
        }
    }
}

/// Starts garbage collection and the rehearsals of a restore, and keeps the reports of damage.
pub(super) fn maintain_bucket(
    context: &BrokerContext,
    owner: &Owner,
    services: &ShardServices,
    cache: &Cache,
) -> [JoinHandle<()>; 3] {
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
    let known = KnownDamage::load(&config.data_dir, context.paths.cluster_prefix().to_owned());
    let (archive, intact_since_ms) = (recovery.archive.clone(), known.archive_intact_since_ms);
    [
        cluster.spawn_with_confirmed_clock(collector.run(damaged.clone(), config.restore_window)),
        tokio::spawn(rehearse_regularly(archive, cluster.clone(), config.clone(), damaged.clone(), intact_since_ms)),
        known.keep(context, damaged.clone()),
    ]
}
