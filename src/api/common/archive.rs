//! Administrative responses wait for the log archive, so that a restore undoes no acknowledged change.
//!
//! A request waits once, after all its changes. It also waits if it finds nothing to change, because it may repeat a
//! request that has timed out.

use tokio::time::{Instant, timeout_at};

use crate::api::{AdminError, AdminService};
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

    /// Replaces these results by an error, unless the cluster metadata is archived in time.
    pub(in crate::api) async fn fail_unless_archived<T>(
        &self,
        results: Vec<&mut Result<T, AdminError>>,
        deadline: Instant,
    ) {
        if !results.is_empty()
            && let Err(e) = self.wait_for_archive(&[], deadline).await
        {
            for result in results {
                *result = Err(e.clone());
            }
        }
    }
}
