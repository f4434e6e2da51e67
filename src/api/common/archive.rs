//! Administrative responses wait for the log archive, so that a restore undoes no acknowledged change.
//!
//! A request waits once, after all its changes. It also waits if it finds nothing to change, because it may repeat a
//! request that has timed out.

use tokio::time::{Instant, timeout_at};

use crate::api::{AdminError, AdminService};
use crate::metadata::ArchivePhase;
use crate::types::ShardId;

impl AdminService {
    /// Waits until the archive has the cluster metadata and these shards as they are now, or is off.
    pub(in crate::api) async fn wait_for_archive(
        &self,
        shards: &[ShardId],
        deadline: Instant,
    ) -> Result<(), AdminError> {
        timeout_at(deadline, self.cluster.wait_for_archive(shards)).await.map_err(|_| AdminError::NotArchived)
    }

    /// Waits until the archive has all shards and is a restore point, which its first round may not be, or is off.
    pub(in crate::api) async fn wait_until_restorable(&self, deadline: Instant) -> Result<(), AdminError> {
        loop {
            let shards = self.cluster.view().archived_shards();
            self.wait_for_archive(&shards, deadline).await?;
            let view = self.cluster.view();
            let is_restorable = view.archive_head().is_some_and(|head| head.phase == ArchivePhase::Restorable);
            if is_restorable || !view.is_archive_enabled() {
                return Ok(());
            }
        }
    }

    /// A change counts only in an archive that can be restored. So one that has just been switched on needs all shards.
    async fn wait_for_metadata(&self, deadline: Instant) -> Result<(), AdminError> {
        self.wait_for_archive(&[], deadline).await?;
        let is_starting = self.cluster.view().archive_head().is_some_and(|head| head.phase != ArchivePhase::Restorable);
        if is_starting { self.wait_until_restorable(deadline).await } else { Ok(()) }
    }

    /// Replaces these results by an error, unless the cluster metadata is archived in time.
    pub(in crate::api) async fn fail_unless_archived<T>(
        &self,
        results: Vec<&mut Result<T, AdminError>>,
        deadline: Instant,
    ) {
        if !results.is_empty()
            && let Err(e) = self.wait_for_metadata(deadline).await
        {
            for result in results {
                *result = Err(e.clone());
            }
        }
    }
}
