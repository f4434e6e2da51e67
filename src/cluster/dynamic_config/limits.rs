//! Limits that have one value in the whole cluster. Kafka reads most of them from a broker's file.

use milepost_types::FormatLevel;

use crate::dynamic_config::{ConfigDef, broker, group};
use crate::metadata::{ConfigResourceId, Configs, RootState};

pub const DEAD_LETTER_CREATION: &str = "errors.deadletterqueue.auto.create.topics.enable";
pub const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";
pub const DELETE_TOPICS: &str = "delete.topic.enable";
pub const FETCH_BYTES: &str = "fetch.max.bytes";
pub const OFFSET_METADATA_BYTES: &str = "offset.metadata.max.bytes";

/// # Panics
/// There is no such broker config.
pub fn text<'a>(view: &'a RootState, name: &str) -> &'a str {
    let set = view.configs(&ConfigResourceId::AllBrokers).and_then(|configs| configs.get(name));
    set.map_or_else(|| broker::find(name).expect("a broker config").0.default, |value| value.trim())
}

pub fn number(view: &RootState, name: &str) -> usize {
    text(view, name).parse().unwrap_or(usize::MAX)
}

pub fn is_on(view: &RootState, name: &str) -> bool {
    text(view, name).eq_ignore_ascii_case("true")
}

/// # Errors
/// A limit is set for one broker. Or the cluster may have brokers that would ignore it, and refuse all later changes.
pub fn check_change(view: &RootState, resource: &ConfigResourceId, after: &Configs) -> Result<(), String> {
    let before = view.configs(resource);
    for (name, _) in after.iter().filter(|(name, value)| before.and_then(|of| of.get(*name)) != Some(value)) {
        let config = match resource {
            ConfigResourceId::Group(_) if group::needs_third_level(name) => ConfigDef::of_group(name),
            ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers if is_limit(name) => {
                broker::find(name).map(|of| of.0)
            }
            _ => None,
        };
        let Some(config) = config else { continue };
        if matches!(resource, ConfigResourceId::Broker(_)) && !config.is_inactive() {
            return Err(format!("{name} can only be set for all brokers."));
        }
        if view.format_level() < FormatLevel::THIRD {
            return Err(format!("{name} needs format level 3: run `milepost finalize-upgrade`."));
        }
    }
    Ok(())
}

fn is_limit(name: &str) -> bool {
    name.starts_with("group.")
        || [DEAD_LETTER_CREATION, DEAD_LETTER_PREFIX, DELETE_TOPICS, FETCH_BYTES, OFFSET_METADATA_BYTES].contains(&name)
}
