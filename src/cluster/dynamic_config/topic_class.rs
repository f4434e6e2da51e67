//! The values of `milepost.storage.class`, and the configs that cannot be combined with them.

use milepost_types::{FormatLevel, StorageClass};

use crate::dynamic_config::{CleanupPolicy, ConfigResolver, LATENCY, STORAGE_CLASS};
use crate::metadata::{ConfigResourceId, Configs, RootState, STRICT_CONFIG, Topic, is_internal};

pub(crate) const EARLY_ACKS: &str = "milepost.acks.early";
/// The disks that have a record when the journal acknowledges it.
const JOURNAL_COPIES: i64 = 2;
const NEEDS_LEVEL: &str = "needs format level 2: run `milepost finalize-upgrade`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicClass {
    Regional,
    Zonal,
    Journal,
    Auto,
}

pub fn is_true(configs: &Configs, name: &str) -> bool {
    configs.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

impl TopicClass {
    fn from_name(name: &str) -> TopicClass {
        match name.trim() {
            "zonal" => TopicClass::Zonal,
            "journal" => TopicClass::Journal,
            "auto" => TopicClass::Auto,
            _ => TopicClass::Regional,
        }
    }

    /// The journal would gain nothing for strict, relaxed and early topics, so they do not inherit it. A topic that needs
    /// more copies than the journal has uses the bucket too, also with a class of its own.
    pub fn of(configs: &Configs, resolver: ConfigResolver<'_>) -> TopicClass {
        let class = TopicClass::from_name(resolver.topic_value(configs, STORAGE_CLASS));
        let needs_bucket = || {
            journal_conflict(configs, resolver).is_some()
                || resolver.topic_number(configs, "min.insync.replicas") > JOURNAL_COPIES
        };
        if class.has_journal() && needs_bucket() { TopicClass::Regional } else { class }
    }

    pub fn has_journal(self) -> bool {
        matches!(self, TopicClass::Journal | TopicClass::Auto)
    }

    pub fn bucket(self) -> StorageClass {
        if self == TopicClass::Zonal { StorageClass::Zonal } else { StorageClass::Regional }
    }
}

fn journal_conflict(configs: &Configs, resolver: ConfigResolver<'_>) -> Option<&'static str> {
    if is_true(configs, STRICT_CONFIG) {
        Some("milepost.archive.strict, whose responses wait for the bucket")
    } else if is_true(configs, EARLY_ACKS) {
        Some("milepost.acks.early, which sends no records between zones")
    } else if resolver.topic_value(configs, LATENCY) == "relaxed" {
        Some("milepost.latency=relaxed, whose records wait for an object")
    } else {
        None
    }
}

fn early_conflict(configs: &Configs, resolver: ConfigResolver<'_>) -> Option<&'static str> {
    if is_true(configs, STRICT_CONFIG) {
        Some("milepost.archive.strict, whose responses wait for the bucket")
    } else if CleanupPolicy::of(configs, resolver).compacts {
        Some("cleanup.policy=compact: after a network failure, an old value could replace a newer one")
    } else if resolver.topic_value(configs, LATENCY) == "relaxed" {
        Some("milepost.latency=relaxed, whose records wait longer than an early acknowledgement may")
    } else {
        None
    }
}

/// A conflict can arise later, from a default of the brokers.
pub fn acknowledges_early(configs: &Configs, resolver: ConfigResolver<'_>) -> bool {
    is_true(configs, EARLY_ACKS) && early_conflict(configs, resolver).is_none()
}

/// Whether any broker may write the topic to its journal.
pub fn may_use_journal(view: &RootState, topic: &Topic) -> bool {
    !is_internal(&topic.name) && allows_journal(view, &ConfigResourceId::Topic(topic.id), &topic.configs)
}

/// Whether these configs of a topic or of brokers select the journal on any broker.
pub fn allows_journal(view: &RootState, resource: &ConfigResourceId, configs: &Configs) -> bool {
    let has_journal = |configs: &Configs| Some(TopicClass::from_name(configs.get(STORAGE_CLASS)?).has_journal());
    let by_default = || {
        let resources =
            view.brokers().map(|broker| ConfigResourceId::Broker(broker.id)).chain([ConfigResourceId::AllBrokers]);
        resources.filter_map(|resource| has_journal(view.configs(&resource)?)).any(|has_journal| has_journal)
    };
    match resource {
        ConfigResourceId::Topic(_) => {
            !is_true(configs, STRICT_CONFIG) && has_journal(configs).unwrap_or_else(by_default)
        }
        _ => has_journal(configs) == Some(true),
    }
}

/// Checks that the cluster can store a class.
pub fn check_class(view: &RootState, buckets: &[StorageClass], name: &str) -> Result<(), String> {
    let class = TopicClass::from_name(name);
    if !buckets.contains(&class.bucket()) {
        let needed = if class.has_journal() { ", which the journal needs" } else { "" };
        Err(format!("{STORAGE_CLASS}: this cluster has no {} store{needed}", class.bucket().name()))
    } else if class.has_journal() && view.format_level() < FormatLevel::SECOND {
        Err(format!("{STORAGE_CLASS}={name} {NEEDS_LEVEL}"))
    } else {
        Ok(())
    }
}

/// As [`check_class`], for a default of brokers. Release 0.1.0 accepts each of its classes there.
pub fn check_default(view: &RootState, buckets: &[StorageClass], configs: &Configs) -> Result<(), String> {
    let class = configs.get(STORAGE_CLASS).filter(|name| TopicClass::from_name(name).has_journal());
    class.map_or(Ok(()), |name| check_class(view, buckets, name))
}

/// Checks the configs of a topic against each other, and returns them in the form in which they are stored.
pub fn check_combination(
    view: &RootState,
    resolver: ConfigResolver<'_>,
    mut configs: Configs,
) -> Result<Configs, String> {
    if let Some(class) = configs.get(STORAGE_CLASS).filter(|name| TopicClass::from_name(name).has_journal())
        && let Some(conflict) = journal_conflict(&configs, resolver)
    {
        return Err(format!("{STORAGE_CLASS}={class} cannot be combined with {conflict}"));
    }
    let is_early = is_true(&configs, EARLY_ACKS);
    if let Some(conflict) = early_conflict(&configs, resolver).filter(|_| is_early) {
        return Err(format!("{EARLY_ACKS} cannot be combined with {conflict}"));
    }
    // An earlier release would refuse every later change of a topic with this config.
    if view.format_level() < FormatLevel::SECOND && configs.remove(EARLY_ACKS).is_some() && is_early {
        return Err(format!("{EARLY_ACKS} {NEEDS_LEVEL}"));
    }
    super::schema_ids::check(&mut configs, view.format_level())?;
    Ok(configs)
}

#[cfg(test)]
mod tests {
    use milepost_types::BrokerId;

    use super::*;
    use crate::dynamic_config::StaticBrokerConfigs;

    #[test]
    fn a_topic_that_needs_three_copies_uses_the_bucket_and_its_configs_stay_valid() {
        let view = RootState::default();
        for (name, class) in [("journal", TopicClass::Journal), ("auto", TopicClass::Auto)] {
            for (copies, expected) in [("2", class), ("3", TopicClass::Regional)] {
                let pairs = [(STORAGE_CLASS, name), ("min.insync.replicas", copies)];
                let own = |count: usize| pairs[..count].iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
                let defaults = StaticBrokerConfigs::new([("min.insync.replicas", copies.to_owned())]);
                let cases: [(_, Configs); 2] = [(StaticBrokerConfigs::default(), own(2)), (defaults, own(1))];
                for (defaults, configs) in cases {
                    let resolver = defaults.resolver(&view, BrokerId(1));
                    assert_eq!(TopicClass::of(&configs, resolver), expected, "{configs:?}");
                    assert_eq!(check_combination(&view, resolver, configs.clone()), Ok(configs));
                }
            }
        }
    }
}
