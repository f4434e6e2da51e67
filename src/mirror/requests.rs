//! Handles [`MirrorRequest`]s. Any broker accepts them, and each can be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use serde_json::{Value, to_value};

use super::source::text;
use super::{CALL_TIMEOUT, MIRRORS_MAX, MirrorOptions, MirrorRequest, Mirrors, NamePattern, Origin, Preview};
use crate::api::{MirrorAdmin, RequestContext};
use crate::dynamic_config::topic_class;
use crate::metadata::{
    MetadataError, MirrorChange, MirrorSettings, MirrorState, MirrorTopic, Promotion, RootRejection, RootState, Topic,
    is_internal,
};
use crate::runtime::now_ms;
use crate::security::{Operation, Permissions, Resource};
use crate::shard::Writer;
use crate::types::FormatLevel;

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
        self.authorize_and_execute(context, request, may_change).await.map_err(|e| text(&e))
    }
}

impl Mirrors {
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
                Ok(to_value(origins(&self.cluster.view(), &context.permissions, topics))?)
            }
            MirrorRequest::Describe { mirror } => {
                require(Operation::Describe)?;
                let mut report = self.report().await;
                if let Some(name) = mirror {
                    report.mirrors.retain(|mirror| mirror.name == name);
                    ensure!(!report.mirrors.is_empty(), unknown_mirror(&name));
                }
                report.retain_visible(&context.permissions);
                Ok(to_value(report)?)
            }
            change => {
                require(Operation::Alter)?;
                ensure!(may_change, "a change needs IncrementalAlterConfigs");
                ensure!(bytes.len() <= CHANGE_BYTES_MAX, "the request has more than {CHANGE_BYTES_MAX} bytes");
                let has_level = self.cluster.format_level() >= FormatLevel::SECOND;
                ensure!(has_level, "mirrors need format level 2: run `milepost finalize-upgrade`");
                context.audit.log_details(
                    "ChangeMirror",
                    "Cluster:kafka-cluster".into(),
                    serde_json::to_string(&change)?,
                );
                let result = self.execute(change, &context.permissions).await?;
                self.wait_for_archive(&[]).await.context("the change is in effect, but a restore may undo it")?;
                Ok(result)
            }
        }
    }

    async fn execute(&self, request: MirrorRequest, permissions: &Permissions) -> anyhow::Result<Value> {
        let view = self.cluster.view();
        let settings =
            |name: &str| view.mirror(name).map(|of| of.settings.clone()).with_context(|| unknown_mirror(name));
        let names = match request {
            MirrorRequest::Describe { .. } | MirrorRequest::Origins { .. } => bail!("the request changes nothing"),
            MirrorRequest::Create { mirror, options, dry_run } => {
                return Ok(to_value(self.create(mirror, options, dry_run).await?)?);
            }
            MirrorRequest::Alter { mirror: name, options } => {
                let before = settings(&name)?;
                let after = Some(with_options(before.clone(), options)?);
                self.change(MirrorChange::Set { name, before: Some(before), after }).await.map(|()| Vec::new())?
            }
            MirrorRequest::Delete { mirror: name } => {
                let before = Some(settings(&name)?);
                self.change(MirrorChange::Set { name, before, after: None }).await.map(|()| Vec::new())?
            }
            MirrorRequest::Promote { mirror, topics, force, quiet_ms, ignored_groups } => {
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
            MirrorRequest::Recopy { mirror, topics } => {
                self.recopy(&mirror, &settings(&mirror)?, &topics, permissions).await?
            }
        };
        Ok(to_value(names)?)
    }

    async fn create(&self, name: String, options: MirrorOptions, dry_run: bool) -> anyhow::Result<Preview> {
        check_name(&name)?;
        let mut settings = with_options(MirrorSettings::default(), options)?;
        let preview = self.preview(&name, &settings).await?;
        settings.source_cluster_id.clone_from(&preview.source_cluster_id);
        let view = self.cluster.view();
        match view.mirror(&name) {
            Some(mirror) => ensure!(mirror.settings == settings, "mirror {name} exists: use `milepost mirror alter`"),
            None => ensure!(view.mirrors().count() < MIRRORS_MAX, "a cluster has at most {MIRRORS_MAX} mirrors"),
        }
        if !dry_run {
            self.cluster.skip_producer_ids(CALL_TIMEOUT).await?;
            self.change(MirrorChange::Set { name, before: None, after: Some(settings) }).await?;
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
            let view = self.cluster.view();
            let (topics, mut changes) = (select(&view, mirror, pattern, includes_others)?, Vec::new());
            for topic in &topics {
                ensure!(topic.is_live(), "partitions of {} are being created: try again", topic.name);
                let copy = view.mirror_topic(topic.id).map(|copy| &**copy);
                let next = next(&view, topic, copy)
                    .with_context(|| format!("nothing was changed, because of {}", topic.name))?;
                changes.extend(next.map(|next| (topic.id, next)));
            }
            match self.update(changes).await {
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
        let is_early = topic_class::acknowledges_early(&topic.configs, self.resolver(view));
        ensure!(!is_early, "acknowledged records could be rejected: remove milepost.acks.early first");
        match copy {
            None => Ok(Some(MirrorTopic::demoted())),
            Some(copy) if copy.state == MirrorState::ReadOnly => Ok(None),
            Some(copy) if copy.is_writable() => Ok(Some(copy.with_state(MirrorState::ReadOnly))),
            Some(_) => bail!("it is not promoted"),
        }
    }

    async fn recopy(
        &self,
        mirror: &str,
        settings: &MirrorSettings,
        pattern: &str,
        permissions: &Permissions,
    ) -> anyhow::Result<Vec<String>> {
        let (view, copied) = (self.cluster.view(), NamePattern::parse(&settings.topics)?);
        let topics = select(&view, None, pattern, false)?;
        let source = super::Source::new(self.sources_dir.as_deref(), mirror, Some(&settings.source_cluster_id));
        let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        let metadata = source.metadata(Some(&names)).await.context("nothing was deleted")?;
        for topic in &topics {
            let (name, copy) = (&topic.name, view.mirror_topic(topic.id).context("a topic is no copy")?);
            let check = || {
                ensure!(
                    permissions.allows_in_cluster(Operation::Delete, Resource::Topic(name)),
                    "the permission Delete is required"
                );
                ensure!(copy.state.writer() != Writer::Clients, "it is writable: demote it first");
                ensure!(!matches!(copy.state, MirrorState::Promoting(_)), "it is being promoted: cancel that first");
                ensure!(
                    copy.mirror == mirror || copy.state == MirrorState::ReadOnly,
                    "mirror {} copies it",
                    copy.mirror
                );
                ensure!(copied.matches(name), "the mirror's topics do not include it");
                metadata.topic(name).map_err(anyhow::Error::msg)
            };
            check().with_context(|| format!("nothing was deleted, because of {name}"))?;
        }
        for topic in &topics {
            let version = |view: &RootState| view.mirror_topic(topic.id).map(|copy| copy.version);
            ensure!(
                version(&view) == version(&self.cluster.view()),
                "{} was changed at the same time: try again",
                topic.name
            );
            self.admin.delete_copy((*topic).clone()).await?;
        }
        Ok(names.into_iter().map(str::to_owned).collect())
    }
}

fn unknown_mirror(name: &str) -> String {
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
fn select<'a>(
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
    let copy = copy.context("it is no copy")?;
    match (&copy.state, promotion) {
        (MirrorState::Promoted, _) => Ok(None),
        // Its partitions would have different writers before the promotion.
        _ if !copy.is_applied => bail!("its writer is being changed: try again"),
        (_, None) => Ok(Some(copy.with_state(MirrorState::Promoted))),
        (MirrorState::Failed(reason), _) => {
            bail!("it has failed, and needs --force or `milepost mirror recopy`: {reason}")
        }
        (MirrorState::ReadOnly, _) => bail!("it is demoted, and only --force makes it writable"),
        _ if view.mirror(&copy.mirror).is_none() => bail!("its mirror is deleted, and only --force makes it writable"),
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
