//! Handles [`MirrorRequest`]s. Any broker accepts them, and each can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use milepost_api::{AdminService, MirrorAdmin, RequestContext};
use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::topic_class;
use milepost_cluster::metadata::{
    MetadataError, MirrorChange, MirrorSettings, MirrorState, MirrorTopic, Promotion, RootRejection, RootState, Topic,
    is_internal,
};
use milepost_security::{AclBinding, Operation, Permissions, Resource};
use milepost_shard::Writer;
use milepost_types::{FormatLevel, Partition};
use serde_json::{Value, to_value};
use tokio::time::Instant;
use tracing::warn;

use super::acls::AclCopier;
use super::compare::{Comparer, until};
use super::local_cluster::LocalCluster;
use super::local_groups::{GroupClient, OffsetChange};
use super::report::{Reporter, StatusRequest};
use super::source::{Sources, text};
use super::undo::Restores;
use super::{
    CALL_TIMEOUT, Comparison, GROUPS_OF_TOPICS, MIRRORS_MAX, MirrorOptions, MirrorRequest, Mirrors, NamePattern,
    Origin, Preview,
};

/// Enough for the names of 50,000 topics.
const REQUEST_BYTES_MAX: usize = 16 << 20;
/// A change is stored in the cluster metadata, perhaps once for each topic.
const CHANGE_BYTES_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 64;
/// While the controller changes the same topics.
const ATTEMPTS_MAX: usize = 8;

/// The name is also that of a file.
pub(super) fn check_name(name: &str) -> anyhow::Result<()> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    ensure!(
        is_valid,
        "the name of a mirror has 1 to {NAME_BYTES_MAX} letters, digits and ._-, and begins with a letter or digit"
    );
    Ok(())
}

#[async_trait]
impl MirrorAdmin for Mirrors {
    async fn handle(&self, context: &RequestContext, request: &[u8], may_change: bool) -> Result<Value, String> {
        self.commands.authorize_and_execute(context, request, may_change).await.map_err(|e| text(&e))
    }

    async fn reserves(&self, topic: &str) -> bool {
        self.reservations.selects(topic)
    }

    async fn keep_deleted(&self, acls: &[AclBinding]) -> Result<(), String> {
        self.acls.add_revoked(acls).await.map_err(|e| text(&e))
    }
}

/// Handles the requests of operators.
pub(super) struct Commands {
    pub local: Arc<LocalCluster>,
    pub admin: Arc<AdminService>,
    pub sources: Arc<Sources>,
    pub groups: Arc<GroupClient>,
    pub acls: Arc<AclCopier>,
    pub reporter: Arc<Reporter>,
    pub comparer: Comparer,
    pub restores: Restores,
}

impl Commands {
    async fn authorize_and_execute(
        &self,
        context: &RequestContext,
        bytes: &[u8],
        may_change: bool,
    ) -> anyhow::Result<Value> {
        ensure!(bytes.len() <= REQUEST_BYTES_MAX, "the request has more than {REQUEST_BYTES_MAX} bytes");
        let request = serde_json::from_slice(bytes).ok().context("the broker's release has no such request")?;
        let require = |operation| {
            let is_allowed = context.permissions.allows(operation, Resource::Cluster);
            ensure!(is_allowed, "the permission {operation:?} on the cluster is required");
            Ok(())
        };
        match request {
            MirrorRequest::Origins { topics } => {
                Ok(to_value(origins(&self.local.cluster.view(), &context.permissions, topics))?)
            }
            MirrorRequest::Undo(request) => {
                if request.is_for_operators() {
                    require(Operation::Alter)?;
                    ensure!(may_change, "a restore needs IncrementalAlterConfigs");
                }
                ensure!(bytes.len() <= CHANGE_BYTES_MAX, "the request has more than {CHANGE_BYTES_MAX} bytes");
                self.restores.handle_undo(context, request).await
            }
            MirrorRequest::CopiedOffsets { topics } => {
                require(Operation::Alter)?;
                Ok(to_value(self.groups.copied_offsets(&topics).await?)?)
            }
            MirrorRequest::CheckExclusions => {
                require(Operation::Describe)?;
                self.check_exclusions().await.map(|()| Value::Null)
            }
            MirrorRequest::Compare { mirror, topics } => {
                require(Operation::Describe)?;
                if !context.permissions.includes(Operation::Alter, Resource::Cluster) {
                    return Ok(to_value(Comparison::hidden())?);
                }
                ensure!(bytes.len() <= CHANGE_BYTES_MAX, "the request has more than {CHANGE_BYTES_MAX} bytes");
                Ok(to_value(self.comparer.compare(&mirror, &NamePattern::parse(&topics)?).await)?)
            }
            MirrorRequest::Describe { mirror, confirms_groups } => {
                require(Operation::Describe)?;
                let mut report = self.reporter.report().await;
                if let Some(name) = mirror {
                    report.mirrors.retain(|mirror| mirror.name == name);
                    ensure!(!report.mirrors.is_empty(), unknown_mirror(&name));
                }
                if confirms_groups {
                    self.comparer.confirm_equal_groups(&mut report.mirrors).await;
                }
                report.retain_visible(&context.permissions);
                Ok(to_value(report)?)
            }
            change => {
                require(Operation::Alter)?;
                ensure!(may_change, "a change needs IncrementalAlterConfigs");
                ensure!(bytes.len() <= CHANGE_BYTES_MAX, "the request has more than {CHANGE_BYTES_MAX} bytes");
                let has_level = self.local.cluster.format_level() >= FormatLevel::SECOND;
                ensure!(has_level, "mirrors need format level 2: run `milepost finalize-upgrade`");
                context.audit.log_details(
                    "ChangeMirror",
                    "Cluster:kafka-cluster".into(),
                    serde_json::to_string(&change)?,
                );
                let result = self.execute(change, &context.permissions).await?;
                self.local.wait_for_archive(&[]).await.context("the change is in effect, but a restore may undo it")?;
                Ok(result)
            }
        }
    }

    async fn execute(&self, request: MirrorRequest, permissions: &Permissions) -> anyhow::Result<Value> {
        let view = self.local.cluster.view();
        let settings =
            |name: &str| view.mirror(name).map(|of| of.settings.clone()).with_context(|| unknown_mirror(name));
        let names = match request {
            MirrorRequest::Describe { .. }
            | MirrorRequest::Origins { .. }
            | MirrorRequest::Compare { .. }
            | MirrorRequest::CopiedOffsets { .. }
            | MirrorRequest::Undo(_)
            | MirrorRequest::CheckExclusions => bail!("the request changes nothing"),
            MirrorRequest::ReturnGroup { group, topic } => {
                self.return_group(&group, &topic).await.map(|()| vec![topic])?
            }
            MirrorRequest::Create { mirror, options, dry_run } => {
                return Ok(to_value(self.create(mirror, options, dry_run).await?)?);
            }
            MirrorRequest::Alter { mirror: name, options } => {
                let before = settings(&name)?;
                let after = Some(with_options(before.clone(), options)?);
                self.local.change(MirrorChange::Set { name, before: Some(before), after }).await.map(|()| Vec::new())?
            }
            MirrorRequest::Delete { mirror: name } => {
                let before = Some(settings(&name)?);
                self.local.change(MirrorChange::Set { name: name.clone(), before, after: None }).await?;
                self.acls.retain_revoked(&name, |_| false).await.map(|()| Vec::new())?
            }
            MirrorRequest::Promote { mirror, topics, force, quiet_ms, ignored_groups } => {
                if !force {
                    self.copy_last_acls(mirror.as_deref(), &topics).await?;
                }
                let promotion = (!force).then(|| Promotion { started_at: now_ms(), quiet_ms, ignored_groups });
                self.change_topics(mirror.as_deref(), &topics, false, |view, _, copy| promote(view, copy, &promotion))
                    .await?
            }
            MirrorRequest::CancelPromotion { mirror, topics } => {
                self.change_topics(mirror.as_deref(), &topics, false, |_, _, copy| cancel_promotion(copy)).await?
            }
            MirrorRequest::Demote { mirror, topics } => {
                let demote =
                    |view: &RootState, topic: &Topic, copy: Option<&MirrorTopic>| self.demote(view, topic, copy);
                self.change_topics(mirror.as_deref(), &topics, mirror.is_none(), demote).await?
            }
            MirrorRequest::Recopy { mirror, topics, force } => {
                self.recopy(&mirror, &topics, force, permissions).await?
            }
        };
        Ok(to_value(names)?)
    }

    async fn create(&self, name: String, options: MirrorOptions, dry_run: bool) -> anyhow::Result<Preview> {
        check_name(&name)?;
        let mut settings = with_options(MirrorSettings::default(), options)?;
        // A repeated command leaves a mirror without groups as it is.
        if self.local.cluster.view().mirror(&name).is_some_and(|mirror| mirror.settings.groups.is_none()) {
            settings.groups.take_if(|groups| groups == GROUPS_OF_TOPICS);
        }
        let preview = self.preview(&name, &settings).await?;
        settings.source_cluster_id.clone_from(&preview.source_cluster_id);
        let view = self.local.cluster.view();
        match view.mirror(&name) {
            Some(mirror) => ensure!(mirror.settings == settings, "mirror {name} exists: use `milepost mirror alter`"),
            None => ensure!(view.mirrors().count() < MIRRORS_MAX, "a cluster has at most {MIRRORS_MAX} mirrors"),
        }
        if !dry_run {
            self.local.cluster.skip_producer_ids(CALL_TIMEOUT).await?;
            self.local.change(MirrorChange::Set { name, before: None, after: Some(settings) }).await?;
        }
        Ok(preview)
    }

    /// Changes all selected topics or none. `next` returns `None` for a topic that needs no change.
    async fn change_topics(
        &self,
        mirror: Option<&str>,
        pattern: &str,
        includes_others: bool,
        next: impl Fn(&RootState, &Topic, Option<&MirrorTopic>) -> anyhow::Result<Option<MirrorTopic>>,
    ) -> anyhow::Result<Vec<String>> {
        for _ in 0..ATTEMPTS_MAX {
            let view = self.local.cluster.view();
            let (topics, mut changes) = (select(&view, mirror, pattern, includes_others)?, Vec::new());
            for topic in &topics {
                ensure!(topic.is_live(), "partitions of {} are being created: try again", topic.name);
                let copy = view.mirror_topic(topic.id).map(|copy| &**copy);
                let next = next(&view, topic, copy)
                    .with_context(|| format!("nothing was changed, because of {}", topic.name))?;
                changes.extend(next.map(|next| (topic.id, next)));
            }
            match self.local.update(changes).await {
                Err(e) if matches!(e.downcast_ref(), Some(MetadataError::Rejected(RootRejection::ConfigsChanged))) => {}
                result => return result.map(|()| topics.iter().map(|topic| topic.name.clone()).collect()),
            }
        }
        bail!("the topics were changed at the same time: try again")
    }

    fn demote(
        &self,
        view: &RootState,
        topic: &Topic,
        copy: Option<&MirrorTopic>,
    ) -> anyhow::Result<Option<MirrorTopic>> {
        let is_early = topic_class::acknowledges_early(&topic.configs, self.local.resolver(view));
        ensure!(!is_early, "acknowledged records could be rejected: remove milepost.acks.early first");
        match copy {
            None => Ok(Some(MirrorTopic::demoted())),
            Some(copy) if copy.state == MirrorState::ReadOnly => Ok(None),
            Some(copy) if copy.is_writable() => Ok(Some(copy.with_state(MirrorState::ReadOnly))),
            Some(_) => bail!("it is not promoted"),
        }
    }

    /// From the start of a promotion, the source takes no rights away. So what it has revoked until now is copied first.
    async fn copy_last_acls(&self, mirror: Option<&str>, pattern: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let view = self.local.cluster.view();
        let copies = select(&view, mirror, pattern, false)?.into_iter().filter_map(|topic| view.mirror_topic(topic.id));
        let names: BTreeSet<_> =
            copies.filter(|copy| copy.state == MirrorState::Mirroring).map(|copy| &copy.mirror).collect();
        for name in names {
            let Some((_, source)) = self.sources.source_of(name).ok().filter(|(of, _)| of.settings.copies_acls) else {
                continue;
            };
            // The command compares the ACLs after the promotion, and names those that differ.
            if let Err(e) =
                until(deadline, async { self.acls.copy_acls(&source, &source.metadata(None).await?).await }).await
            {
                warn!(mirror = name, problem = text(&e), "ACLs not copied before a promotion");
            }
        }
        Ok(())
    }

    async fn return_group(&self, group: &str, topic: &str) -> anyhow::Result<()> {
        let topic = self.local.cluster.view().topic_by_name(topic).context("the topic is deleted")?.clone();
        let partitions = (0..topic.placement.len() as i32).map(|index| Partition { topic: topic.id, index }).collect();
        self.groups.change_offsets(group, partitions, OffsetChange::Return).await
    }

    async fn check_exclusions(&self) -> anyhow::Result<()> {
        for (broker, response) in self.reporter.call_brokers::<()>(&StatusRequest::Exclusions, CALL_TIMEOUT).await {
            response.with_context(|| format!("broker {broker}"))?;
        }
        Ok(())
    }
}

pub(super) fn unknown_mirror(name: &str) -> String {
    format!("there is no mirror {name:?}: see `milepost mirror list`")
}

fn with_options(mut settings: MirrorSettings, options: MirrorOptions) -> anyhow::Result<MirrorSettings> {
    let MirrorOptions { topics, groups, acls, bytes_per_second, is_paused } = options;
    settings.topics = topics.unwrap_or(settings.topics);
    settings.groups = groups.or(settings.groups).filter(|groups| !groups.trim().is_empty());
    settings.copies_acls = acls.unwrap_or(settings.copies_acls);
    settings.bytes_per_second = bytes_per_second.or(settings.bytes_per_second).filter(|rate| *rate > 0);
    settings.is_paused = is_paused.unwrap_or(settings.is_paused);
    NamePattern::parse(&settings.topics).context("topics")?;
    settings.groups.as_deref().map(NamePattern::parse).transpose().context("groups")?;
    Ok(settings)
}

/// The topics of a mirror or of all mirrors that match. With `includes_others`, also those that no mirror has written.
pub(super) fn select<'a>(
    view: &'a RootState,
    mirror: Option<&str>,
    text: &str,
    includes_others: bool,
) -> anyhow::Result<Vec<&'a Arc<Topic>>> {
    let pattern = NamePattern::parse(text)?;
    let topics =
        view.topics().filter(|topic| !topic.deleting && !is_internal(&topic.name) && pattern.matches(&topic.name));
    let is_of_mirror = |copy: &Arc<MirrorTopic>| mirror.is_none_or(|mirror| copy.mirror == mirror);
    let mut topics: Vec<_> =
        topics.filter(|topic| view.mirror_topic(topic.id).map_or(includes_others, is_of_mirror)).collect();
    topics.sort_by_key(|topic| &topic.name);
    ensure!(!topics.is_empty(), "no topic matches {text:?}: see `milepost mirror describe`");
    Ok(topics)
}

/// Without `promotion` it is forced.
fn promote(
    view: &RootState,
    copy: Option<&MirrorTopic>,
    promotion: &Option<Promotion>,
) -> anyhow::Result<Option<MirrorTopic>> {
    const FORCE: &str = "--force makes it writable, without the newer records of the source";
    let copy = copy.context("it is no copy")?;
    match (&copy.state, promotion) {
        (MirrorState::Promoted, _) => Ok(None),
        // Its partitions would have different writers before the promotion.
        _ if !copy.is_applied => bail!("its writer is being changed: try again"),
        _ if copy.unfinished_restore().is_some() => bail!("it is still being restored"),
        (_, None) => Ok(Some(copy.with_state(MirrorState::Promoted))),
        _ if copy.restored_from.is_some() => bail!("it is a restored topic, and only --force makes it writable"),
        (MirrorState::Failed(reason), _) => {
            bail!("it has failed, and needs --force or `milepost mirror recopy`: {reason}; {FORCE}")
        }
        (MirrorState::ReadOnly, _) => {
            bail!("it is demoted: {FORCE}. `milepost mirror recopy` copies it again, and drops what the source lacks")
        }
        _ if view.mirror(&copy.mirror).is_none() => bail!("its mirror is deleted, and only {FORCE}"),
        (_, Some(promotion)) => Ok(Some(copy.with_state(MirrorState::Promoting(promotion.clone())))),
    }
}

fn cancel_promotion(copy: Option<&MirrorTopic>) -> anyhow::Result<Option<MirrorTopic>> {
    let copy = copy.context("it is no copy")?;
    ensure!(copy.state != MirrorState::Promoted, "it is promoted already: see `milepost mirror demote`");
    Ok(matches!(copy.state, MirrorState::Promoting(_)).then(|| copy.with_state(MirrorState::Mirroring)))
}

fn origins(view: &RootState, permissions: &Permissions, names: Vec<String>) -> BTreeMap<String, Origin> {
    let origin = |name: String| {
        let topic =
            view.topic_by_name(&name).filter(|_| permissions.includes(Operation::Describe, Resource::Topic(&name)))?;
        let copy = view.mirror_topic(topic.id)?;
        let end_offsets = if copy.is_writable() { copy.end_offsets.clone() } else { Vec::new() };
        let (promoted_at, is_copying) = (copy.promoted_at, copy.state.writer() == Writer::Mirror);
        Some((name, Origin { source_topic_id: copy.source_id.to_string(), end_offsets, promoted_at, is_copying }))
    };
    names.into_iter().filter_map(origin).collect()
}
