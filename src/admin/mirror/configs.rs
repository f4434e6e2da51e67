//! Gives copies the effective configs of their sources. Kafka reports a broker's `log.retention.hours` as a default, so the
//! configs that are set on a topic are not enough.

use std::collections::{BTreeSet, HashMap};

use anyhow::Context;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use milepost_base::kafka_client::requests::{TOPIC_RESOURCE, configs_request};
use milepost_base::simulated;
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigDef, ConfigResolver, ConfigSource, topic};
use milepost_cluster::metadata::{ConfigResourceId, Configs, MirrorTopic, RootEntry};
use milepost_types::{Timestamp, TopicId};

use super::CALL_TIMEOUT;
use super::ownership::follows_source;
use super::poll::{Copy, Poller};
use super::source::{Source, SourceMetadata, check, text};

/// In one request, and in one poll.
pub(super) const TOPICS_MAX: usize = 500;
/// These decide which records are deleted, so no default of this cluster applies to a copy.
const ALWAYS_SET: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];
/// Kafka 3.6 has replaced this config by the other two (KIP-937). Until 4.0 it applies where they set no limit.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"];

/// Of a topic at the source.
#[derive(Default)]
pub(super) struct SourceConfigs {
    /// The effective values of the configs that a mirror copies.
    pub values: Configs,
    /// The names that are set on the topic itself.
    own: BTreeSet<String>,
}

impl Source {
    /// A result for each topic.
    pub async fn describe_configs(
        &self,
        metadata: &SourceMetadata,
        names: &[&str],
    ) -> anyhow::Result<Vec<anyhow::Result<SourceConfigs>>> {
        let mut all = Vec::with_capacity(names.len());
        for names in names.chunks(TOPICS_MAX) {
            let response = self.send(&metadata.address, &configs_request(TOPIC_RESOURCE, names)).await?;
            let found: HashMap<_, _> = response.results.iter().map(|of| (of.resource_name.as_str(), of)).collect();
            all.extend(names.iter().map(|name| {
                let result = found.get(name).context("the source returns no configs")?;
                check(result.error_code, "DescribeConfigs")?;
                Ok(SourceConfigs::new(&result.configs))
            }));
        }
        Ok(all)
    }

    /// As [`stale_after_ms`](super::progress::stale_after_ms), with the configs that the source has now.
    pub async fn stale_after_ms(&self, name: &str) -> anyhow::Result<Option<Timestamp>> {
        let metadata = self.metadata(Some(&[])).await?;
        let mut described = self.describe_configs(&metadata, &[name]).await?;
        let values = described.pop().context("the source returns no configs")??.values;
        let is_compacted = values.get(CleanupPolicy::NAME).is_some_and(|list| CleanupPolicy::parse(list).compacts);
        let retention_ms = values.get("delete.retention.ms").and_then(|ms| ms.parse::<Timestamp>().ok());
        Ok(retention_ms.filter(|_| is_compacted).map(|ms| ms / 2))
    }
}

impl SourceConfigs {
    fn new(described: &[DescribeConfigsResourceResult]) -> SourceConfigs {
        let SourceConfigs { mut values, mut own } = SourceConfigs::default();
        for config in described {
            values.extend(config.value.as_ref().map(|value| (config.name.to_string(), value.trim().to_owned())));
            own.extend((config.config_source == ConfigSource::DynamicTopic as i8).then(|| config.name.to_string()));
        }
        if let Some(difference) = values.remove(TIMESTAMP_DIFFERENCE) {
            let is_own = own.remove(TIMESTAMP_DIFFERENCE);
            for name in TIMESTAMP_LIMITS {
                if values.get(name).is_none_or(|limit| limit.parse() == Ok(i64::MAX)) {
                    values.insert(name.to_owned(), difference.clone());
                    own.extend(is_own.then(|| name.to_owned()));
                }
            }
        }
        values.retain(|name, _| topic::is_mirrored(name));
        SourceConfigs { values, own }
    }

    /// The configs that give a topic the source's values, and the problems with values that are invalid here.
    pub fn apply_to(&self, current: &Configs, resolver: ConfigResolver<'_>) -> (Configs, Vec<String>) {
        let (mut configs, mut problems) = (current.clone(), Vec::new());
        for (name, value) in &self.values {
            let may_inherit = !self.own.contains(name) && !ALWAYS_SET.contains(&name.as_str());
            match topic::validate([(name.as_str(), Some(value.as_str()))].into_iter()) {
                Ok(_) if may_inherit && resolver.topic_value(current, name) == value => {}
                Ok(valid) => configs.extend(valid),
                Err(e) => problems.push(format!("the config {name} is not copied: {e}")),
            }
        }
        (configs, problems)
    }

    pub fn differences(&self, current: &Configs, resolver: ConfigResolver<'_>) -> Vec<String> {
        let unequal = self.values.iter().filter_map(|(name, value)| match resolver.topic_value(current, name) {
            local if local != value => {
                Some(format!("the config {name} is {local:?} here, and {value:?} at the source"))
            }
            _ => (self.own.contains(name) && !current.contains_key(name))
                .then(|| format!("the config {name}={value} is set at the source, and only a default here")),
        });
        unequal.chain(self.unsupported()).collect()
    }

    pub fn unsupported(&self) -> impl Iterator<Item = String> {
        let names = self.own.iter().filter(|name| ConfigDef::of_topic(name).is_none());
        names.map(|name| format!("the config {name} is not copied: it does not exist here"))
    }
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

    async fn set_configs(&self, id: TopicId, source: &SourceConfigs) -> anyhow::Result<Vec<String>> {
        let view = self.context.local.cluster.view();
        let topic = view.active_topic(id).filter(|_| follows_source(&view, id));
        let Some(topic) = topic else { return Ok(Vec::new()) };
        let (after, problems) = source.apply_to(&topic.configs, self.context.local.resolver(&view));
        if after != topic.configs {
            self.context.local.keep_stale(&view, topic, &after).await?;
            let entry =
                RootEntry::AlterConfigs { resource: ConfigResourceId::Topic(id), before: topic.configs.clone(), after };
            self.context.local.cluster.propose(entry, CALL_TIMEOUT).await.context("configs were not changed")?;
        }
        Ok(problems)
    }
}
