//! Administrative responses wait for the log archive, so that a restore undoes no acknowledged change.
//!
//! A request waits once, after all its changes. It also waits if it finds nothing to change, because it may repeat a
//! request that has timed out.

use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::topic_class::{allows_journal, is_true};
use milepost_cluster::metadata::{ArchivePhase, ConfigResourceId, Configs, RootEntry, RootState, STRICT_CONFIG};
use milepost_types::{FormatLevel, ShardId, TopicId};
use tokio::time::{Instant, timeout_at};

use crate::{AdminError, AdminService};

impl AdminService {
    /// Waits until the archive has the cluster metadata and these shards as they are now, or is off.
    pub async fn wait_for_archive(&self, shards: &[ShardId], deadline: Instant) -> Result<(), AdminError> {
        timeout_at(deadline, self.cluster.wait_for_archive(shards)).await.map_err(|_| AdminError::NotArchived)
    }

    /// Waits until the archive has all shards and is a restore point, which its first round may not be, or is off.
    pub(crate) async fn wait_until_restorable(&self, deadline: Instant) -> Result<(), AdminError> {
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

    /// Takes the configs before and after a change. A restore must know each topic that may have records only in journals, but
    /// brokers use a new class before the archive has it, and finish their batches with the old one afterwards.
    pub(crate) async fn announce_class_change(
        &self,
        view: &RootState,
        resource: &ConfigResourceId,
        configs: [&Configs; 2],
        deadline: Instant,
    ) -> Result<(), AdminError> {
        let [before, after] = configs.map(|configs| allows_journal(view, resource, configs));
        // An announced change of the default class does not cover strict topics.
        let [was_strict, is_strict] = configs.map(|of| view.may_have_left_journal() && is_true(of, STRICT_CONFIG));
        if (before, was_strict) == (after, is_strict) || view.format_level() < FormatLevel::SECOND {
            return Ok(());
        }
        let topic = if let ConfigResourceId::Topic(id) = resource { *id } else { TopicId::ZERO };
        self.propose(RootEntry::AnnounceClassChange { topic, time: now_ms() }, deadline).await?;
        if after || was_strict {
            self.wait_for_archive(&[], deadline).await.map_err(|_| AdminError::ClassNotChanged)?;
        }
        Ok(())
    }

    /// Replaces these results by an error, unless the cluster metadata is archived in time.
    pub(crate) async fn fail_unless_archived<T>(&self, results: Vec<&mut Result<T, AdminError>>, deadline: Instant) {
        if !results.is_empty()
            && let Err(e) = self.wait_for_metadata(deadline).await
        {
            for result in results {
                *result = Err(e.clone());
            }
        }
    }
}
