//! Checks the source of a new mirror, and finds what it would copy.

use std::time::Duration;

use anyhow::{Context, ensure};
use milepost_cluster::dynamic_config::CleanupPolicy;
use milepost_cluster::metadata::{Configs, Mirror, MirrorSettings};
use milepost_records::fetch::timestamp_search::{EARLIEST, LATEST};
use tokio::time::timeout;

use super::compare::limited;
use super::report::StatusRequest;
use super::requests::Commands;
use super::source::{Source, SourceMetadata, text};
use super::source_groups::group_selection;
use super::topics::{Selection, epoch_base, matching, select};
use super::{NamePattern, Preview};

/// Together below the time that a command waits for a response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(12);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(8);

impl Commands {
    /// # Errors
    /// This broker cannot use the source, or the brokers have different sources with this name.
    pub(super) async fn preview(&self, name: &str, settings: &MirrorSettings) -> anyhow::Result<Preview> {
        let (source, probe) = (self.sources.open(name, None), StatusRequest::Probe(name.to_owned()));
        let (metadata, probes) = tokio::join!(
            timeout(PROBE_TIMEOUT, source.checked_metadata()),
            self.reporter.call_brokers::<Result<String, String>>(&probe, PROBE_TIMEOUT)
        );
        let metadata = metadata.ok().context("the source is unreachable: it does not respond")??;
        ensure!(metadata.cluster_id != self.local.cluster.cluster_id(), "the source has the id of this cluster");
        let mut preview =
            Preview { source_cluster_id: metadata.cluster_id.clone(), brokers: probes.len(), ..Preview::default() };
        for (broker, probe) in probes {
            match probe.unwrap_or_else(|e| Err(text(&e))) {
                Ok(id) => {
                    ensure!(id == metadata.cluster_id, "the source of broker {broker} is another cluster, {id:?}");
                    preview.brokers_reaching_source += 1;
                }
                Err(reason) => preview.warnings.push(format!("broker {broker} cannot copy its partitions: {reason}")),
            }
        }
        preview.warnings.extend(self.sources.unknown_racks(&metadata));
        if settings.copies_acls && source.uses_iam() {
            preview
                .warnings
                .push("--acls copies Kafka's ACLs, but no IAM policies: create ACLs for these clients".to_owned());
        }
        match timeout(SURVEY_TIMEOUT, self.survey(&source, &metadata, settings, &mut preview)).await {
            Ok(result) => preview.warnings.extend(result.err().as_ref().map(text)),
            Err(_) => preview.warnings.push("the source responds slowly, so these figures are incomplete".to_owned()),
        }
        Ok(preview)
    }

    async fn survey(
        &self,
        source: &Source,
        metadata: &SourceMetadata,
        settings: &MirrorSettings,
        preview: &mut Preview,
    ) -> anyhow::Result<()> {
        let view = self.local.cluster.view();
        let mut names = matching(metadata, &NamePattern::parse(&settings.topics)?);
        if names.is_empty() {
            preview.warnings.push("no topic matches that the mirror's user may describe".to_owned());
        }
        names.retain(|name| match select(&view, &source.name, name) {
            Selection::Conflict(problem) => {
                preview.warnings.push(problem);
                false
            }
            _ => true,
        });
        preview.topics = names.iter().map(|name| (*name).to_owned()).collect();
        let offsets = |timestamp| source.topic_offsets(metadata, &names, timestamp);
        let (starts, ends) = tokio::join!(offsets(EARLIEST), offsets(LATEST));
        for ((name, starts), ends) in starts.iter().zip(ends.values()) {
            match starts.as_ref().and_then(|starts| Ok(starts.iter().zip(ends.as_ref()?))) {
                Ok(ranges) => {
                    preview.partitions += ranges.len();
                    preview.records =
                        ranges.fold(preview.records, |sum, (start, end)| sum.saturating_add(*end - *start));
                }
                Err(reason) => preview.warnings.push(format!("topic {name}: {reason}")),
            }
        }
        preview.warnings.extend(source.try_fetch(metadata, &names).await);
        for (name, configs) in names.iter().zip(source.describe_configs(metadata, &names).await?) {
            let epoch = metadata.topic(name).ok().map(epoch_base).transpose();
            match epoch.and(configs) {
                Ok(configs) => {
                    preview.warnings.extend(deadline(&configs.values).map(|warning| format!("topic {name} {warning}")));
                    let (_, invalid) = configs.apply_to(&Configs::new(), self.local.resolver(&view));
                    let lost = invalid.into_iter().chain(configs.unsupported());
                    preview.warnings.extend(lost.map(|warning| format!("topic {name}: {warning}")));
                }
                Err(e) => preview.warnings.push(format!("topic {name} is not copied: {}", text(&e))),
            }
        }
        let acls = self.survey_acls(source, metadata, settings, preview).await.context("ACLs are not copied");
        preview.warnings.extend(acls.err().as_ref().map(text));
        survey_groups(source, metadata, settings, preview).await
    }

    async fn survey_acls(
        &self,
        source: &Source,
        metadata: &SourceMetadata,
        settings: &MirrorSettings,
        preview: &mut Preview,
    ) -> anyhow::Result<()> {
        let mut mirror = self.local.cluster.view().mirror(&source.name).map(|of| Mirror::clone(of)).unwrap_or_default();
        mirror.settings = settings.clone();
        let planned = self.acls.plan_acls(source, metadata, &mirror).await;
        if settings.copies_acls {
            let (plan, _) = planned?;
            preview.acls = plan.count;
            preview.warnings.extend(plan.notes);
        } else if planned.is_ok_and(|(plan, _)| !plan.created.is_empty()) {
            preview
                .warnings
                .push("the source has ACLs for these topics or groups, which only --acls copies".to_owned());
        }
        Ok(())
    }
}

async fn survey_groups(
    source: &Source,
    metadata: &SourceMetadata,
    settings: &MirrorSettings,
    preview: &mut Preview,
) -> anyhow::Result<()> {
    preview.warnings.extend(source.hidden_groups(metadata).await);
    let ids = preview.topics.iter().filter_map(|name| Some((name.clone(), metadata.topic(name).ok()?.id))).collect();
    let is_selected = group_selection(settings)?;
    let groups = source.read_groups(metadata, &ids, &|_| true).await;
    preview.groups = groups.offsets.keys().filter(|id| is_selected(id)).count();
    let others = groups.offsets.keys().filter(|id| !is_selected(id));
    let others = others.map(|id| format!("group {id:?} has offsets in these topics, but --groups does not select it"));
    preview.warnings.extend(limited(others.chain(groups.errors.into_iter().map(|(_, error)| error))));
    Ok(())
}

/// See [`stale_after_ms`](super::progress::stale_after_ms).
fn deadline(configs: &Configs) -> Option<String> {
    configs.get(CleanupPolicy::NAME).filter(|list| CleanupPolicy::parse(list).compacts)?;
    let time =
        humantime::format_duration(Duration::from_millis(configs.get("delete.retention.ms")?.parse::<u64>().ok()? / 2));
    Some(format!(
        "is compacted, and must be copied within {time}; or raise its delete.retention.ms at the source first"
    ))
}
