//! Deletes copies, so that their mirror copies them again.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use milepost_base::kafka_client::requests::metadata_request;
use milepost_cluster::metadata::{MirrorSettings, MirrorState, RootState, Topic};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::Writer;

use super::NamePattern;
use super::compare::limited;
use super::group_states::OffsetPair;
use super::ownership::Owner;
use super::requests::{Commands, select};
use super::source::{Source, SourceMetadata};
use super::source_groups::group_selection;

/// In Metadata responses (KIP-430).
const OPERATIONS_UNKNOWN: i32 = i32::MIN;

impl Commands {
    pub(super) async fn recopy(
        &self,
        mirror: &str,
        pattern: &str,
        force: bool,
        permissions: &Permissions,
    ) -> anyhow::Result<Vec<String>> {
        let (stored, source) = self.sources.source_of(mirror)?;
        let settings = &stored.settings;
        let (view, copied) = (self.local.cluster.view(), NamePattern::parse(&settings.topics)?);
        let topics = select(&view, None, pattern, false)?;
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
        if !force {
            let mut losses = lost_topics(&source, &metadata, &topics).await.context("nothing was deleted")?;
            losses
                .extend(self.lost_offsets(&source, &metadata, settings, &topics).await.context("nothing was deleted")?);
            losses.extend(settings.is_paused.then(|| "the mirror is paused".to_owned()));
            if !losses.is_empty() {
                bail!(
                    "nothing was deleted, because not all would return (--force accepts that): {}",
                    limited(losses).join("; ")
                );
            }
        }
        for topic in &topics {
            let version = |view: &RootState| view.mirror_topic(topic.id).map(|copy| copy.version);
            ensure!(
                version(&view) == version(&self.local.cluster.view()),
                "{} was changed at the same time: try again",
                topic.name
            );
            self.admin.delete_copy((*topic).clone()).await?;
        }
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    /// The groups that would not get their offsets back.
    async fn lost_offsets(
        &self,
        source: &Source,
        metadata: &SourceMetadata,
        settings: &MirrorSettings,
        topics: &[&Arc<Topic>],
    ) -> anyhow::Result<Vec<String>> {
        let names: BTreeMap<_, _> = topics.iter().map(|topic| (topic.id, &topic.name)).collect();
        let ids = topics.iter().map(|topic| (topic.name.clone(), topic.id)).collect();
        let mut ours = self.groups.local_groups(&names.keys().copied().collect()).await?;
        for topic in topics {
            self.groups.add_local_share_groups(&mut ours, topic).await?;
        }
        let is_selected = group_selection(settings)?;
        let theirs = source.read_groups(metadata, &ids, &|id| ours.contains_key(id) && is_selected(id)).await;
        let view = self.local.cluster.view();
        let lost = ours.iter().filter_map(|(id, group)| {
            group.offsets.iter().filter(|_| group.has_moved).find_map(|(partition, here)| {
                let source = theirs.offsets.get(id).and_then(|offsets| Some(offsets.get(partition)?.0));
                let pair = OffsetPair { index: partition.index, local: Some(here.offset), source };
                // As in the report, a start offset counts as copied unless it is ahead of the source's.
                let is_copied = here.is_copied() || theirs.share_groups.contains(id) && pair.local < source;
                // The consumers of a demoted topic have continued at the source.
                let is_outdated = is_copied || Owner::of(view.mirror_topic(partition.topic)?) == Owner::Local;
                let name = names[&partition.topic];
                if !is_selected(id) {
                    return Some(format!("group {id:?} has offsets in {name}, but --groups does not select it"));
                }
                (source.is_none() || source != pair.local && !is_outdated).then(|| pair.describe(id, name))
            })
        });
        Ok(lost.collect())
    }
}

/// Why records or configs would not return.
async fn lost_topics(
    source: &Source,
    metadata: &SourceMetadata,
    topics: &[&Arc<Topic>],
) -> anyhow::Result<Vec<String>> {
    let origins = source.origins(metadata, topics.iter().map(|topic| topic.name.clone()).collect()).await?;
    let mut losses = Vec::new();
    for Topic { id, name, configs, .. } in topics.iter().map(|topic| &***topic) {
        if origins.get(name).is_some_and(|origin| origin.is_copying && origin.source_topic_id == id.to_string()) {
            losses.push(format!("the source's {name} is only a copy of this one, and is not promoted"));
        }
        let own = configs.iter().filter(|(config, _)| config.starts_with("milepost."));
        losses.extend(own.map(|(config, value)| format!("{name} would lose {config}={value}")));
    }
    let request = metadata_request(&Vec::from_iter(topics.iter().map(|topic| topic.name.as_str())));
    for topic in source.send(&metadata.address, &request.with_include_topic_authorized_operations(true)).await?.topics {
        let (name, allowed) = (topic.name.unwrap_or_default(), topic.topic_authorized_operations);
        for operation in [Operation::Read, Operation::DescribeConfigs] {
            if allowed != OPERATIONS_UNKNOWN && allowed & (1 << operation.code()) == 0 {
                losses.push(format!("the mirror's user lacks the permission {operation:?} on {}", name.as_str()));
            }
        }
    }
    Ok(losses)
}
