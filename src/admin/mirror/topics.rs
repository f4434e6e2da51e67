//! Creates the topics of the source that match, adds their partitions, and adopts demoted topics.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use milepost_base::runtime::now_ms;
use milepost_base::simulated;
use milepost_cluster::metadata::{
    Cluster, Configs, EPOCH_MARGIN, Mirror, MirrorChange, MirrorState, MirrorTopic, RootEntry, RootState, Topic,
    is_internal,
};
use milepost_raft::LogLimit;
use milepost_types::{LeaderEpoch, TopicId};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::{error, info};

use super::compare::until;
use super::configs::SourceConfigs;
use super::local_cluster::LocalCluster;
use super::poll::Poller;
use super::source::{SourceMetadata, SourceTopic, Sources, text};
use super::{CALL_TIMEOUT, NamePattern, Origin};

/// In one poll. The next one follows immediately.
const NEW_TOPICS_MAX: usize = 500;
/// For the sources, while an operator waits for a restored topic.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(2);

/// What a mirror does with a topic of its source.
pub(super) enum Selection<'a> {
    New,
    /// It is copied or promoted already.
    Known,
    Demoted(&'a Arc<Topic>),
    Conflict(String),
}

/// The names that match, without internal topics.
pub(super) fn matching<'a>(metadata: &'a SourceMetadata, pattern: &NamePattern) -> Vec<&'a str> {
    let topics = metadata.topics.iter().filter(|(name, topic)| {
        pattern.matches(name) && !is_internal(name) && !topic.as_ref().is_ok_and(|topic| topic.is_internal)
    });
    topics.map(|(name, _)| name.as_str()).collect()
}

pub(super) fn select<'a>(view: &'a RootState, mirror: &str, name: &str) -> Selection<'a> {
    let Some(local) = view.topic_colliding_with(name) else {
        let was_promoted = view.mirror(mirror).is_some_and(|mirror| mirror.promoted_topics.contains(name));
        return if was_promoted { Selection::Known } else { Selection::New };
    };
    match view.mirror_topic(local.id).filter(|_| local.name == name) {
        Some(copy) if copy.state == MirrorState::ReadOnly => Selection::Demoted(local),
        Some(copy) if copy.mirror == mirror => Selection::Known,
        _ => Selection::Conflict(conflict(name, &local.name)),
    }
}

fn conflict(name: &str, local: &str) -> String {
    format!("name conflict: topic {name} is not copied, because this cluster has another topic {local}")
}

/// Above the leader epochs that the source will reach.
pub(super) fn epoch_base(topic: &SourceTopic) -> anyhow::Result<LeaderEpoch> {
    ensure!(topic.partitions.iter().all(|(_, epoch)| epoch.0 >= 0), "the source returns no leader epoch");
    let highest = topic.partitions.iter().map(|(_, epoch)| epoch.0).max().unwrap_or(0);
    // Raft terms and further mirrors need the other half.
    ensure!(highest < i32::MAX / 2, "the source's leader epoch {highest} is too high");
    Ok(LeaderEpoch(highest + EPOCH_MARGIN))
}

impl Poller<'_> {
    pub async fn copy_topics(&mut self, mirror: &Mirror, metadata: &SourceMetadata) -> anyhow::Result<()> {
        for (topic, copy) in self.copies(MirrorTopic::is_copying) {
            let result = self.follow_topic(&topic, &copy, metadata).await;
            self.findings.of(topic.id).problems.extend(result.err().as_ref().map(text));
        }
        let view = self.context.local.cluster.view();
        let (mut new, mut demoted) = (Vec::new(), Vec::new());
        for name in matching(metadata, &NamePattern::parse(&mirror.settings.topics)?) {
            match (select(&view, &self.source.name, name), metadata.topic(name)) {
                (Selection::Known, _) => {}
                (Selection::Conflict(problem), _) => self.findings.problems.push(problem),
                (_, Err(reason)) => self.findings.problems.push(format!("topic {name} is not copied: {reason}")),
                (Selection::New, Ok(source)) => new.push((name, source)),
                (Selection::Demoted(local), Ok(source)) => demoted.push((local, source)),
            }
        }
        let names: Vec<&str> = new.iter().map(|(name, _)| *name).collect();
        let (mut created, created_max) = (0, simulated::limit("new_copies", NEW_TOPICS_MAX, 1..=2));
        for (names, new) in names.chunks(created_max).zip(new.chunks(created_max)) {
            for (&(name, source), configs) in new.iter().zip(self.source.describe_configs(metadata, names).await?) {
                let result = async { self.create_topic(name, source, &configs?).await }.await;
                created += usize::from(result.is_ok());
                self.note(result.with_context(|| format!("topic {name} is not copied")));
            }
            if created >= created_max {
                break;
            }
        }
        let origins =
            self.source.origins(metadata, demoted.iter().map(|(topic, _)| topic.name.clone()).collect()).await?;
        for (local, source) in demoted {
            let result = self.adopt(local, source, origins.get(&local.name)).await;
            self.note(result);
        }
        Ok(())
    }

    async fn follow_topic(&self, topic: &Topic, copy: &MirrorTopic, metadata: &SourceMetadata) -> anyhow::Result<()> {
        // The step that reads the offsets reports a missing topic.
        let Ok(source) = metadata.topic(&topic.name) else { return Ok(()) };
        if source.id != copy.source_id {
            let reason = "the source has deleted the topic, and created another one with its name";
            return self.context.local.fail_topic(topic.id, copy.revision, reason).await;
        }
        if source.partitions.len() > topic.placement.len() {
            let partitions = source.partitions.len() as i32;
            let entry = RootEntry::AddPartitions { topic: topic.id, partitions, assignments: Vec::new() };
            self.context.local.cluster.propose(entry, CALL_TIMEOUT).await.context("partitions were not added")?;
        }
        Ok(())
    }

    async fn create_topic(&self, name: &str, source: &SourceTopic, configs: &SourceConfigs) -> anyhow::Result<()> {
        let Poller { context, source: of_mirror, .. } = self;
        let (configs, _) = configs.apply_to(&Configs::new(), context.local.resolver(&context.local.cluster.view()));
        let topic = context.admin.prepare_copy(name, source.partitions.len() as i32, configs).await?;
        let copy = MirrorTopic {
            mirror: of_mirror.name.clone(),
            source_id: source.id,
            version: 1,
            revision: 1,
            // The controller sets the writer before the partitions are live.
            is_applied: true,
            caught_up_at: now_ms(),
            ..MirrorTopic::default()
        };
        context.local.change(MirrorChange::CreateTopic { topic, copy, epoch_base: epoch_base(source)? }).await?;
        info!(mirror = of_mirror.name, topic = name, "copy of a topic created");
        Ok(())
    }

    /// Continues a demoted topic, if the source's topic is a promoted copy of all of it.
    async fn adopt(&self, local: &Topic, source: &SourceTopic, origin: Option<&Origin>) -> anyhow::Result<()> {
        let (name, view) = (&local.name, self.context.local.cluster.view());
        let Some(copy) =
            view.mirror_topic(local.id).filter(|copy| copy.state == MirrorState::ReadOnly && copy.is_applied)
        else {
            return Ok(());
        };
        let Some(origin) = origin.filter(|origin| origin.source_topic_id == local.id.to_string()) else {
            // Its own topics are demoted for the way back.
            ensure!(copy.mirror == self.source.name, conflict(name, name));
            return Ok(());
        };
        if origin.end_offsets.is_empty() {
            return Ok(());
        }
        match self.context.logs.stable_ends(local).await? {
            None => bail!("topic {name} is not copied while it has an open transaction"),
            Some(ends) if ends != origin.end_offsets => bail!(
                "topic {name} is not copied, because it has records that the source lacks: save them, then run \
                 `milepost mirror recopy`"
            ),
            Some(_) => {}
        }
        let adopted = MirrorTopic {
            mirror: self.source.name.clone(),
            source_id: source.id,
            end_offsets: Vec::new(),
            // The source has cleaned its log since the promotion.
            caught_up_at: origin.promoted_at,
            ..copy.with_state(MirrorState::Mirroring)
        };
        let epoch_base = epoch_base(source)?.max(LeaderEpoch(local.epoch_base.0.saturating_add(EPOCH_MARGIN)));
        self.context.local.change(MirrorChange::Update { topics: vec![(local.id, adopted)], epoch_base }).await?;
        info!(mirror = self.source.name, topic = name, "demoted topic adopted");
        Ok(())
    }
}

/// The mirrors that create a topic with this name as soon as their source has one.
fn selecting_mirrors<'a>(view: &'a RootState, topic: &str) -> Vec<&'a String> {
    let is_selected = |(name, mirror): &(&String, &Arc<Mirror>)| {
        matches!(select(view, name, topic), Selection::New)
            && NamePattern::parse(&mirror.settings.topics).is_ok_and(|pattern| pattern.matches(topic))
    };
    view.mirrors().filter(is_selected).map(|(name, _)| name).collect()
}

/// The names of topics that mirrors are about to create.
pub(super) struct Reservations {
    pub cluster: Cluster,
    pub sources: Arc<Sources>,
    pub name_lookups: Semaphore,
    pub reservation_log: LogLimit,
}

impl Reservations {
    /// Whether automatic creation must leave this name alone. The source may get the topic later.
    pub(super) fn selects(&self, topic: &str) -> bool {
        let view = self.cluster.view();
        let Some(mirror) = selecting_mirrors(&view, topic).pop() else { return false };
        if let Some(omitted) = self.reservation_log.admit() {
            info!(mirror, topic, omitted, "topic not created automatically, because a mirror selects its name");
        }
        true
    }

    /// Whether a mirror is about to create a topic with this name. Without its source, that is only assumed of deleted copies.
    pub(super) async fn will_copy(&self, topic: &str) -> bool {
        let deadline = Instant::now() + RESERVATION_TIMEOUT;
        let view = self.cluster.view();
        for name in selecting_mirrors(&view, topic) {
            let metadata = until(deadline, async {
                let _permit = self.name_lookups.acquire().await?;
                self.sources.source_of(name)?.1.metadata(Some(&[topic])).await
            });
            let is_reserved = match metadata.await {
                Ok(metadata) => metadata.topic(topic).is_ok(),
                Err(_) => view.topics().any(|deleted| deleted.name == topic && view.mirror_topic(deleted.id).is_some()),
            };
            if is_reserved {
                return true;
            }
        }
        false
    }
}

impl LocalCluster {
    /// Has no effect if the topic has another writer by now.
    pub(super) async fn fail_topic(&self, id: TopicId, revision: u64, reason: &str) -> anyhow::Result<()> {
        let view = self.cluster.view();
        let copy = view.mirror_topic(id).filter(|copy| copy.is_copying() && copy.revision == revision);
        let Some((topic, copy)) = view.active_topic(id).zip(copy) else { return Ok(()) };
        let mut changes = vec![(id, copy.with_state(MirrorState::Failed(reason.to_owned())))];
        // Topics are promoted together or not at all.
        if matches!(copy.state, MirrorState::Promoting(_)) {
            let others = view.mirror_topics().filter(|(other, of)| other.id != id && of.state == copy.state);
            changes.extend(others.map(|(other, of)| (other.id, of.with_state(MirrorState::Mirroring))));
        }
        self.update(changes).await?;
        error!(mirror = copy.mirror, topic = topic.name, reason, "copy of a topic failed");
        Ok(())
    }
}
