//! Log archive and restore handling in a running broker.

use std::sync::Arc;
use std::time::Duration;

use milepost_admin::console::{Readiness, ReadinessState};
use milepost_base::config::Config;
use milepost_cluster::archive::{Archive, ArchiveEnd, ArchiveKeys};
use milepost_cluster::controller::place_restored_shards;
use milepost_cluster::metadata::Cluster;
use milepost_storage::{FencedStore, StorageError};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{error, info};

use crate::broker::StartError;
use crate::broker::incarnation::{SUPERSEDED, superseded, unless_superseded};
use crate::broker::late_store::StoreState;
use crate::broker::run::BrokerContext;
use crate::broker::seeding::seed_shards;

const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Recovery {
    pub archive: Arc<Archive>,
    pub store: Arc<FencedStore>,
    /// The reason to exit, if a check that continues after the start has failed.
    pub refusal: watch::Sender<Option<String>>,
}

impl Recovery {
    pub fn read_keys(config: &Config) -> Result<ArchiveKeys, StorageError> {
        ArchiveKeys::read(config.archive_key_file.as_deref()).map_err(|reason| StorageError::refused("start", reason))
    }

    /// Closes the client ports when there is a fence. The replicas stay open, because the restore reads them.
    pub async fn run(self, stop_clients: watch::Sender<bool>, readiness: Readiness) {
        self.store.renew_until_fenced().await;
        error!(
            "a restore has fenced this cluster: clients are disconnected, and the broker exits when it has ended. \
             If `milepost restore` was interrupted, repeat it"
        );
        readiness.set(ReadinessState::Stopping);
        stop_clients.send_replace(true);
    }

    /// Returns the reason to exit, when a restore no longer needs this broker.
    pub async fn superseded(&self) -> &'static str {
        self.store.fenced().await;
        superseded(&self.archive.bucket).await;
        SUPERSEDED
    }

    pub async fn refused(&self) -> String {
        let mut refusal = self.refusal.subscribe();
        refusal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).expect("this is a sender")
    }

    pub async fn unless_superseded<T>(
        &self,
        step: impl Future<Output = Result<T, StartError>>,
    ) -> Result<T, StartError> {
        unless_superseded(&self.archive.bucket, step).await
    }

    /// Before shards are opened. Waits for the other brokers at the first start after a restore.
    pub async fn begin_shards(
        &self,
        context: &BrokerContext,
        state: &mut StoreState,
    ) -> Result<ArchiveEnd, StartError> {
        let report_wait = |reason| context.readiness.set(ReadinessState::Joining(reason));
        self.unless_superseded(async {
            if let StoreState::Late(late) = state {
                report_wait("waiting for the object store, or for a running broker that lacks it too".to_owned());
                *state = Box::pin(late.clone().check_or_find_witnesses(&context.cluster, &self.store)).await?;
            }
            place_restored_shards(&context.cluster, &report_wait).await;
            seed_shards(&context.cluster, &self.archive.bucket).await?;
            Ok(match state {
                StoreState::Checked(_) => Box::pin(self.archive.compare_with_disk()).await,
                StoreState::Late(_) => ArchiveEnd::default(),
            })
        })
        .await
    }

    /// The other brokers may stop too, and their disks may not return.
    pub async fn archive_before_stop(&self, cluster: &Cluster) {
        if !self.store.is_fenced() && timeout(LAST_ROUND_TIMEOUT, cluster.wait_for_archive(&[])).await.is_err() {
            info!("the latest entries may not be in the log archive");
        }
    }
}
