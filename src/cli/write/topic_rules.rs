//! The configs of a topic that reject or delete records.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use milepost_base::kafka_client::requests::{config_values, configs_request};
use milepost_cluster::dynamic_config::schema_ids::{self, SCHEMA_IDS};
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigDef};
use milepost_security::Operation;
use milepost_types::Timestamp;
use milepost_wire::batch::has_schema_id;
use milepost_wire::batch::records::Record;

use crate::any_broker::AnyBroker;
use crate::kafka_client::{TOPIC_RESOURCE, metadata_request};

pub(super) struct TopicRules {
    /// `None` if the configs cannot be read.
    pub batch_bytes_max: Option<usize>,
    pub recompresses: bool,
    needs_keys: bool,
    schema_ids: Vec<i32>,
    /// In milliseconds.
    accepted_ages: Option<RangeInclusive<i64>>,
    /// The default if the configs cannot be read.
    retention_ms: Option<i64>,
}

impl TopicRules {
    pub async fn read(broker: &AnyBroker, topic: &str) -> TopicRules {
        let configs = describe(broker, topic).await.unwrap_or_default();
        let is_known = !configs.is_empty();
        let default = |name: &str| ConfigDef::of_topic(name).map_or("", |config| config.default);
        let text = |name: &str| configs.get(name).map_or(default(name), String::as_str);
        let number = |name: &str| text(name).parse().unwrap_or(i64::MAX);
        let keeps_timestamps = text("message.timestamp.type") == "CreateTime";
        let policy = CleanupPolicy::parse(text(CleanupPolicy::NAME));
        let expires = keeps_timestamps && policy.deletes;
        let ages =
            number("message.timestamp.after.max.ms").saturating_neg()..=number("message.timestamp.before.max.ms");
        TopicRules {
            batch_bytes_max: is_known.then(|| number("max.message.bytes").min(number("segment.bytes")) as usize),
            recompresses: text("compression.type") != "producer",
            needs_keys: policy.compacts,
            schema_ids: schema_ids::allowed(text(SCHEMA_IDS)),
            accepted_ages: (is_known && keeps_timestamps).then_some(ages),
            retention_ms: Some(number("retention.ms")).filter(|ms| expires && *ms >= 0),
        }
    }

    /// Apart from its size. The broker decides, with its own clock.
    pub fn may_reject(&self, record: &Record, now: Timestamp) -> bool {
        let is_untimely =
            self.accepted_ages.as_ref().is_some_and(|ages| !ages.contains(&now.saturating_sub(record.timestamp)));
        let lacks_id = !self.schema_ids.is_empty()
            && record.value.as_ref().is_some_and(|value| !has_schema_id(value, &self.schema_ids));
        lacks_id || (self.needs_keys && record.key.is_none()) || (record.timestamp >= 0 && is_untimely)
    }

    /// Returns a warning for the first record that is older than the retention.
    pub fn check_age(&mut self, record: &Record, now: Timestamp) -> Option<String> {
        let ms = self.retention_ms.take_if(|ms| record.timestamp >= 0 && now - record.timestamp > *ms)?;
        let retention = humantime::format_duration(Duration::from_millis(ms as u64));
        let whose = if self.batch_bytes_max.is_some() { "the topic's" } else { "the default" };
        Some(format!(
            "is older than {whose} retention.ms ({retention}), so it may be deleted within minutes: raise that config, \
             or write the records without their timestamps"
        ))
    }
}

async fn describe(broker: &AnyBroker, topic: &str) -> Option<BTreeMap<String, String>> {
    // A producer need not have this permission, and a denied request would be in the audit log.
    let request = metadata_request(&[topic]).with_include_topic_authorized_operations(true);
    let allowed = broker.send(&request).await.ok()?.topics.pop()?.topic_authorized_operations;
    if allowed & (1 << Operation::DescribeConfigs.code()) == 0 {
        return None;
    }
    let result = broker.send(&configs_request(TOPIC_RESOURCE, &[topic])).await.ok()?.results.pop()?;
    Some(config_values(&result.configs))
}
