//! Gives copies the effective configs of their sources. Kafka reports a broker's `log.retention.hours` as a default, so the
//! configs that are set on a topic are not enough.

use std::collections::HashMap;

use anyhow::Context;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::CALL_TIMEOUT;
use super::poll::{Copy, Poller};
use super::source::{Source, SourceMetadata, check, text, topic_name};
use crate::dynamic_config::{ConfigResolver, topic};
use crate::metadata::{ConfigResourceId, Configs, MirrorTopic, RootEntry};
use crate::simulated;
use crate::types::TopicId;

/// Kafka's resource type.
const TOPIC: i8 = 2;
/// In one request, and in one poll.
pub(super) const TOPICS_MAX: usize = 500;

impl Source {
    /// For each topic, the effective values of the configs that a mirror copies.
    pub async fn describe_configs(
        &self,
        metadata: &SourceMetadata,
        names: &[&str],
    ) -> anyhow::Result<Vec<anyhow::Result<Configs>>> {
        let mut all = Vec::with_capacity(names.len());
        for names in names.chunks(TOPICS_MAX) {
            let resources = names.iter().map(|name| {
                let resource = DescribeConfigsResource::default().with_resource_type(TOPIC);
                resource.with_resource_name(topic_name(name).0).with_configuration_keys(None)
            });
            let request = DescribeConfigsRequest::default().with_resources(resources.collect());
            let response = self.send(&metadata.address, &request).await?;
            let found: HashMap<_, _> = response.results.iter().map(|of| (of.resource_name.as_str(), of)).collect();
            all.extend(names.iter().map(|name| {
                let result = found.get(name).context("the source returns no configs")?;
                check(result.error_code, "DescribeConfigs")?;
                let configs = result.configs.iter().filter(|config| topic::is_mirrored(&config.name));
                Ok(configs.filter_map(|of| Some((of.name.to_string(), of.value.as_ref()?.to_string()))).collect())
            }));
        }
        Ok(all)
    }
}

/// The configs that give a topic the source's values, and the problems with values that are invalid here.
pub(super) fn local_configs(
    current: &Configs,
    source: &Configs,
    resolver: ConfigResolver<'_>,
) -> (Configs, Vec<String>) {
    let (mut configs, mut problems) = (current.clone(), Vec::new());
    for (name, value) in source {
        match topic::validate([(name.as_str(), Some(value.as_str()))].into_iter()) {
            Ok(_) if resolver.topic_value(current, name) == value.trim() => {}
            Ok(valid) => configs.extend(valid),
            Err(e) => problems.push(format!("the config {name} is not copied: {e}")),
        }
    }
    (configs, problems)
}

impl Poller<'_> {
    /// With many topics, several polls share the work.
    pub async fn copy_next_configs(&mut self, metadata: &SourceMetadata) -> anyhow::Result<()> {
        let mut copies = self.copies(MirrorTopic::is_copying);
        let ids: Vec<TopicId> = copies.iter().map(|(topic, _)| topic.id).collect();
        self.config_problems.retain(|id, _| ids.binary_search(id).is_ok());
        copies.rotate_left(ids.partition_point(|id| *id <= self.configs_position));
        copies.truncate(simulated::limit("compared_configs", TOPICS_MAX, 1..=2));
        self.configs_position = copies.last().map_or(TopicId::ZERO, |(topic, _)| topic.id);
        let result = self.copy_configs(&copies, metadata).await;
        for (id, problems) in &self.config_problems {
            self.findings.of(*id).problems.extend_from_slice(problems);
        }
        result.map(drop)
    }

    /// Returns why topics may have outdated configs.
    pub async fn copy_configs(&mut self, copies: &[Copy], metadata: &SourceMetadata) -> anyhow::Result<Vec<String>> {
        let is_same = |(topic, copy): &&Copy| metadata.topic(&topic.name).is_ok_and(|of| of.id == copy.source_id);
        let copies: Vec<&Copy> = copies.iter().filter(is_same).collect();
        let names: Vec<&str> = copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
        let mut errors = Vec::new();
        for ((topic, _), source) in copies.into_iter().zip(self.source.describe_configs(metadata, &names).await?) {
            let problems = async { self.set_configs(topic.id, &source?).await }.await.unwrap_or_else(|e| {
                errors.push(format!("the configs of {}: {}", topic.name, text(&e)));
                vec![text(&e)]
            });
            self.config_problems.insert(topic.id, problems);
        }
        Ok(errors)
    }

    async fn set_configs(&self, id: TopicId, source: &Configs) -> anyhow::Result<Vec<String>> {
        let view = self.mirrors.cluster.view();
        let topic = view.active_topic(id).filter(|_| view.mirror_topic(id).is_some_and(|copy| copy.is_copying()));
        let Some(topic) = topic else { return Ok(Vec::new()) };
        let (after, problems) = local_configs(&topic.configs, source, self.mirrors.resolver(&view));
        if after != topic.configs {
            let entry =
                RootEntry::AlterConfigs { resource: ConfigResourceId::Topic(id), before: topic.configs.clone(), after };
            self.mirrors.cluster.propose(entry, CALL_TIMEOUT).await.context("configs were not changed")?;
        }
        Ok(problems)
    }
}
