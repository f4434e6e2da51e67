//! Undoes a mistake in one topic or group while the cluster runs. A restored topic is a copy whose source is a restore point.
//!
//! - **In**: [`UndoRequest`]s; the log archive, and the objects that it references.
//! - **Out**: a new topic, which is read-only until it is promoted; the former offsets of a group.
//! - **Promises**: records keep their offsets, timestamps and transactions. The next controller continues a copy. A copy that
//!   lacks an object fails.
//! - **Never**: changes an existing topic; references an old object, because garbage must stay garbage.
//! - **Limits**: [`RESTORES_MAX`] copies at a time, each with one shard in memory. They hold up garbage collection, so they fail
//!   after a day.

mod copy;
mod messages;
mod plan;
mod rounds;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, to_value};
use tokio::time::timeout;

pub(super) use copy::follow_restores;
pub use messages::*;

use milepost_api::{AdminService, RequestContext};
use milepost_base::runtime::now_ms;
use milepost_cluster::archive::Archive;
use milepost_cluster::metadata::{ArchivePhase, MirrorChange, MirrorState, MirrorTopic, is_internal};
use milepost_types::{FormatLevel, LeaderEpoch, Timestamp};
use plan::{Loads, TopicPlan, find_group, find_topic};

use super::local_cluster::LocalCluster;
use super::local_offsets::LocalLogs;
use super::report::Reporter;
use super::topics::Reservations;
use crate::restore::format_time;

const RESTORES_MAX: usize = 4;
/// A destructive command waits for this, and may be the fix for a stalled archive.
const POINT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Plans {
    topics: Loads<TopicPlan>,
    groups: Loads<PastGroup>,
}

/// Handles [`UndoRequest`]s.
pub(super) struct Restores {
    pub local: Arc<LocalCluster>,
    pub logs: Arc<LocalLogs>,
    pub admin: Arc<AdminService>,
    pub archive: Arc<Archive>,
    pub plans: Plans,
    pub reservations: Arc<Reservations>,
    pub reporter: Arc<Reporter>,
}

impl Restores {
    /// The caller has checked the permission.
    pub(super) async fn handle_undo(&self, context: &RequestContext, request: UndoRequest) -> anyhow::Result<Value> {
        let details = serde_json::to_string(&request)?;
        match request {
            UndoRequest::Point => Ok(to_value(self.current_point().await?)?),
            UndoRequest::Progress { topic } => Ok(to_value(self.restore_progress(&topic).await)?),
            UndoRequest::Group { group, time } => {
                self.expect_archive()?;
                let load = Box::pin(find_group(self.archive.clone(), self.local.cluster.clone(), group.clone(), time));
                let Some(past) = self.plans.groups.poll((group.clone(), time), load).await? else {
                    return Ok(Value::Null);
                };
                context.audit.log_details("RestoreGroup", format!("Group:{group}"), details);
                Ok(to_value(past)?)
            }
            UndoRequest::Topic { topic, time, new_name, execute } => {
                let has_level = self.local.cluster.format_level() >= FormatLevel::THIRD;
                ensure!(
                    has_level,
                    "this needs format level 3: run `milepost finalize-upgrade`, which ends the way back to 0.2.0"
                );
                self.expect_archive()?;
                ensure!(!is_internal(&topic), "{topic} stores no records: see `milepost groups restore`");
                let load = Box::pin(find_topic(self.archive.clone(), self.local.cluster.clone(), topic.clone(), time));
                let Some(plan) = self.plans.topics.poll((topic.clone(), time), load).await? else {
                    return Ok(Value::Null);
                };
                if let Some(change) = self.prepare_restore(&plan, &new_name).await?.filter(|_| execute) {
                    context.audit.log_details("RestoreTopic", format!("Topic:{topic}"), details);
                    self.local.change(change).await?;
                }
                Ok(to_value(plan.report)?)
            }
        }
    }

    fn expect_archive(&self) -> anyhow::Result<()> {
        let is_enabled = self.local.cluster.view().is_archive_enabled();
        ensure!(is_enabled, "there is no log archive: it needs format level 2 and milepost.archive.enable");
        Ok(())
    }

    async fn current_point(&self) -> anyhow::Result<Option<Timestamp>> {
        let shards = Vec::from_iter(self.local.cluster.view().shards_of(|topic| !topic.deleting));
        timeout(POINT_TIMEOUT, self.local.cluster.wait_for_archive(&shards))
            .await
            .ok()
            .context("the log archive is behind")?;
        let view = self.local.cluster.view();
        let head =
            view.archive_head().filter(|head| view.is_archive_enabled() && head.phase == ArchivePhase::Restorable);
        Ok(head.map(|head| head.segment.time))
    }

    /// `None` if an equal request has created the topic.
    async fn prepare_restore(&self, plan: &TopicPlan, name: &str) -> anyhow::Result<Option<MirrorChange>> {
        let view = self.local.cluster.view();
        if let Some(existing) = view.topic_colliding_with(name) {
            let copy =
                view.mirror_topic(existing.id).filter(|copy| copy.source_id == plan.topic.id && existing.name == name);
            match copy.and_then(|copy| copy.restored_from.as_deref()) {
                Some(point) if *point == plan.point => return Ok(None),
                Some(point) => {
                    bail!("the name {name:?} is taken by a restore with --to {}", format_time(point.segment.time))
                }
                None => bail!("the name {name:?} is taken by the topic {}: choose another with --as", existing.name),
            }
        }
        // Until the horizon of an incarnation advances, the points of the previous one exist.
        let horizon = view.archive_head().map(|head| head.horizon).unwrap_or_default();
        ensure!(horizon.term == 0 || horizon.time <= plan.point.segment.time, "that time has just left the window");
        ensure!(!is_internal(name), "the name {name:?} is reserved: choose another with --as");
        ensure!(
            !self.reservations.will_copy(name).await,
            "the name {name:?} is taken by a mirror: choose another with --as"
        );
        ensure!(
            view.unfinished_restores().count() < RESTORES_MAX,
            "{RESTORES_MAX} topics are being restored: wait for one of them"
        );
        self.admin.check_readers_of_copy(&plan.topic.name, name)?;
        let topic =
            self.admin.prepare_copy(name, plan.topic.placement.len() as i32, plan.topic.configs.clone()).await?;
        let copy = MirrorTopic {
            source_id: plan.topic.id,
            version: 1,
            revision: 1,
            // The controller sets the writer before the partitions are live.
            is_applied: true,
            caught_up_at: now_ms(),
            restored_from: Some(Box::new(plan.point)),
            ..MirrorTopic::default()
        };
        // `local_offsets` needs an unused epoch below the base.
        Ok(Some(MirrorChange::CreateTopic {
            topic,
            copy,
            epoch_base: LeaderEpoch(plan.last_epoch.0.saturating_add(2)),
        }))
    }

    async fn restore_progress(&self, name: &str) -> Progress {
        let view = self.local.cluster.view();
        let Some(topic) = view.topic_by_name(name) else { return Progress::Unknown };
        let Some(copy) = view.mirror_topic(topic.id) else { return Progress::Unknown };
        match &copy.state {
            MirrorState::Failed(reason) => return Progress::Failed(reason.clone()),
            MirrorState::ReadOnly | MirrorState::Promoted if copy.is_applied => return Progress::Complete,
            _ => {}
        }
        let offsets = self.logs.offsets_of_topics(&[topic]).await.remove(0).unwrap_or_default();
        let mut problems = Vec::new();
        if let Some(report) = self.reporter.report().await.mirrors.into_iter().find(|mirror| mirror.name.is_empty()) {
            problems = report.problems;
            problems.extend(report.topics.into_iter().filter(|of| of.name == name).flat_map(|of| of.problems));
        }
        Progress::Copying { ends: offsets.iter().map(|of| of.end).collect(), problems }
    }
}
