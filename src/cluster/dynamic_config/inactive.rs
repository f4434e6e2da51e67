//! Configs that are accepted because Kafka's tools and frameworks set them, but have no effect.

use crate::dynamic_config::{ConfigDef, broker};
use crate::metadata::{ConfigResourceId, Configs};

/// The documentation of every config without effect begins with this.
const INACTIVE: &str = "Stored for clients.";

impl ConfigDef {
    pub(super) fn is_inactive(&self) -> bool {
        self.documentation.starts_with(INACTIVE)
    }
}

/// Logs the configs without effect that a change has set to another value than their default. Values are not logged,
/// because those of unknown broker configs may be secrets.
pub fn warn_of_inactive(resource: &ConfigResourceId, resource_name: &str, before: &Configs, after: &Configs) {
    let (resource_type, find): (&str, fn(&str) -> Option<&'static ConfigDef>) = match resource {
        ConfigResourceId::Topic(_) => ("topic", ConfigDef::of_topic),
        ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers => ("broker", |name| Some(broker::find(name)?.0)),
        ConfigResourceId::Group(_) => ("group", ConfigDef::of_group),
        ConfigResourceId::ClientMetrics(_) => ("client-metrics", ConfigDef::of_client_metrics),
    };
    let names: Vec<&str> = after
        .iter()
        .filter(|(name, value)| before.get(*name) != Some(*value))
        .filter(|(name, value)| find(name).is_none_or(|config| config.is_inactive() && value.trim() != config.default))
        .map(|(name, _)| name.as_str())
        .collect();
    if !names.is_empty() {
        tracing::warn!(
            resource_type,
            resource_name,
            configs = names.join(","),
            "configs are stored, but have no effect"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::dynamic_config::{TOPIC_CONFIGS, group};

    #[test]
    fn the_manual_lists_exactly_the_configs_without_effect() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compatibility.md")).unwrap();
        let section = page.split("\n## ").find(|section| section.starts_with("Configs without effect")).unwrap();
        let rows = section.lines().filter_map(|line| line.split('|').nth(2));
        let listed: BTreeSet<&str> = rows.flat_map(|names| names.split('`').skip(1).step_by(2)).collect();
        let of_brokers =
            broker::BROKER_CONFIGS.iter().map(|entry| &entry.config).filter(|of| !of.name.starts_with("group."));
        let all = of_brokers
            .chain(TOPIC_CONFIGS)
            .chain(group::GROUP_CONFIGS)
            .chain(ConfigDef::of_topic("internal.segment.bytes"));
        let inactive: BTreeSet<&str> = all.filter(|config| config.is_inactive()).map(|config| config.name).collect();
        assert_eq!(&listed ^ &inactive, BTreeSet::new());
    }
}
