//! Where a share group writes the records that it gives up (KIP-1191).

use crate::dynamic_config::limits;
use crate::metadata::{ConfigResourceId, Configs, RootState, SHARE_VERSION};

pub const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";
/// A config of the topic.
pub const GROUP_ENABLE: &str = "errors.deadletterqueue.group.enable";
const COPY_RECORD: &str = "errors.deadletterqueue.copy.record.enable";

#[derive(PartialEq, Eq)]
pub struct DeadLetterConfig<'a> {
    pub topic: &'a str,
    pub copies_records: bool,
}

fn is_on(configs: &Configs, name: &str) -> bool {
    configs.get(name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Whether the records that this group gives up now become dead letters.
pub fn are_enabled(group: &str, view: &RootState) -> bool {
    SHARE_VERSION.level(view) >= 2 && DeadLetterConfig::of(group, view).is_some()
}

impl<'a> DeadLetterConfig<'a> {
    pub fn of(group: &str, view: &'a RootState) -> Option<DeadLetterConfig<'a>> {
        DeadLetterConfig::in_configs(view.configs(&ConfigResourceId::Group(group.to_owned()))?)
    }

    pub fn in_configs(configs: &'a Configs) -> Option<DeadLetterConfig<'a>> {
        let topic = configs.get(TOPIC_NAME).map(|name| name.trim()).filter(|name| !name.is_empty())?;
        Some(DeadLetterConfig { topic, copies_records: is_on(configs, COPY_RECORD) })
    }

    /// No ACL applies to dead letters, so a topic has to allow them.
    ///
    /// # Errors
    /// Why the broker may not write or create the topic.
    pub fn check(&self, view: &RootState) -> Result<(), String> {
        let (name, prefix) = (self.topic, limits::text(view, limits::DEAD_LETTER_PREFIX));
        match view.topic_by_name(name) {
            _ if name.starts_with("__") => Err(format!("the name {name:?} is that of an internal topic")),
            _ if !name.starts_with(prefix) => {
                Err(format!("the name {name:?} does not begin with {prefix:?} ({})", limits::DEAD_LETTER_PREFIX))
            }
            Some(topic) if !is_on(&topic.configs, GROUP_ENABLE) => {
                Err(format!("topic {name:?} lacks {GROUP_ENABLE}=true"))
            }
            None if !limits::is_on(view, limits::DEAD_LETTER_CREATION) => {
                Err(format!("topic {name:?} does not exist: create it with {GROUP_ENABLE}=true"))
            }
            _ => Ok(()),
        }
    }
}
