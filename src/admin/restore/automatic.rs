//! Restores a cluster without an operator, when its brokers return with empty disks (`auto_restore`).
//!
//! Only a broker can report that its own data directory is lost. So a failure of the network starts nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milepost_base::config::Config;
use milepost_cluster::archive::ArchiveObject;
use milepost_cluster::metadata::{DirectoryIdentity, Incarnation, RootState, VoterSet};
use milepost_storage::ObjectStore;
use milepost_types::{NodeId, with_causes};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::restore::{Restore, RestoreError, RestoreOptions, run};

const JOIN_TIME_MAX: Duration = Duration::from_secs(60);
/// Each attempt reads the archive, so the pause doubles.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(900);

/// Runs while a broker with an empty data directory tries to join. Returns when the incarnation has been restored.
pub async fn restore_when_lost(store: Arc<dyn ObjectStore>, config: &Config, incarnation: Incarnation) {
    let options = RestoreOptions { execute: true, force: true, incarnation: Some(incarnation.0), ..Default::default() };
    let progress = |step: String| debug!(step, "restoring");
    sleep(JOIN_TIME_MAX).await;
    let mut pause = PAUSE_MIN;
    loop {
        let restoring = async {
            let restore = Restore::open(store.clone(), config, &options, &progress).await?;
            if restore.bucket.incarnation == incarnation && !restore.report_lost_directory(None).await? {
                return Ok(None);
            }
            warn!("too many data directories are lost, restoring the cluster from its bucket");
            run(store.clone(), config, &options, &progress).await.map(Some)
        };
        match Box::pin(restoring).await {
            Ok(Some(report)) => {
                return warn!(incarnation = report.restored_as, report.tail_records, ?report.warnings, "cluster restored");
            }
            Ok(None) => {}
            Err(error) => warn!(error = with_causes(&error), "automatic restore failed, retrying"),
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// A broker that has joined with an empty data directory must report the former one too: the controller may be lost before the
/// archive has the new one. The task ends when the result is dropped.
pub fn report_while_starting(store: &Arc<dyn ObjectStore>, config: &Config) -> JoinSet<()> {
    let is_enabled = config.auto_restore;
    let (store, config) = (store.clone(), config.clone());
    let reporting = async move {
        let options = RestoreOptions::default();
        loop {
            sleep(JOIN_TIME_MAX / 2).await;
            let Ok(Some(identity)) = DirectoryIdentity::load(&config.data_dir) else { continue };
            let report = async {
                let restore = Restore::open(store.clone(), &config, &options, &drop).await?;
                restore.report_lost_directory(Some(identity.node_id)).await
            };
            match Box::pin(report).await {
                Ok(_) => return,
                Err(error) => warn!(error = with_causes(&error), "former data directory not reported, retrying"),
            }
        }
    };
    JoinSet::from_iter(is_enabled.then_some(reporting))
}

impl Restore<'_> {
    /// Returns whether the cluster cannot continue without the directories that have been reported. `own` is the node of
    /// the current directory, if it has one.
    async fn report_lost_directory(&self, own: Option<NodeId>) -> Result<bool, RestoreError> {
        let segments = self.segments().await?;
        let Some(newest) = segments.last() else { return Ok(false) };
        let address = self.config.internal_advertise.to_string();
        if newest.term == 0 {
            // The first broker of a restored cluster is the only voter of the root shard.
            return Ok(self.bucket.founder().await?.is_some_and(|founder| founder.address == address));
        }
        let mut point = self.load_point(*newest, &segments).await?;
        let root = self.load_root(&mut point).await?.state;
        let former = root.broker(self.config.broker_id).filter(|broker| broker.internal_address == address);
        let Some(former) = former.filter(|former| own.is_none_or(|own| former.node < own)) else { return Ok(false) };
        self.bucket.set_lost(former.node, true).await?;
        let listed = self.bucket.list_in("lost").await?;
        let is_lost = |node| root.broker_by_node(node).is_none() || listed.contains(&ArchiveObject::LostNode(node));
        Ok(has_lost_majority(&root, &point.manifest.root_voters, former.node, is_lost))
    }
}

/// Only groups with `own` as a voter count: an operator may have given up another shard long ago.
fn has_lost_majority(
    root: &RootState,
    root_voters: &BTreeSet<NodeId>,
    own: NodeId,
    is_lost: impl Fn(NodeId) -> bool,
) -> bool {
    let shards = root.shards().filter(|shard| shard.partition_count > 0 && !shard.voters.is_empty());
    let mut all = shards.flat_map(|shard| shard.voter_sets()).chain([VoterSet::new(root_voters.iter().copied())]);
    all.any(|voters| voters.nodes.contains(&own) && !voters.has_majority(|node| !is_lost(node)))
}

#[cfg(test)]
#[path = "automatic_test.rs"]
mod tests;
