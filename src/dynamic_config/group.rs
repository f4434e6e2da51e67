//! Group configs (KIP-848, KIP-932). They override the broker configs for one group.

use crate::dynamic_config::ConfigType::{Boolean, Int, String as Text};
use crate::dynamic_config::validator::ConfigValidator::{Any, Between, OneOf, ShareOffsetReset};
use crate::dynamic_config::{ConfigDef, DynamicConfigError, check_total_size, define};
use crate::metadata::Configs;

const ISOLATION: &[&str] = &["read_committed", "read_uncommitted"];

#[rustfmt::skip]
pub static GROUP_CONFIGS: [ConfigDef; 14] = [
    define("consumer.assignment.interval.ms", "group.consumer.assignment.interval.ms", Int, "1000", Between(0, 15_000), "Stored for clients. Assignments are not delayed."),
    define("consumer.heartbeat.interval.ms", "group.consumer.heartbeat.interval.ms", Int, "5000", Between(5_000, 15_000), "Heartbeat interval of members."),
    define("consumer.session.timeout.ms", "group.consumer.session.timeout.ms", Int, "45000", Between(45_000, 60_000), "A member without heartbeats is removed after this time."),
    define("errors.deadletterqueue.copy.record.enable", "errors.deadletterqueue.copy.record.enable", Boolean, "false", Any, "Stored for clients. There are no dead letter queues."),
    define("errors.deadletterqueue.topic.name", "errors.deadletterqueue.topic.name", Text, "", Any, "Stored for clients. There are no dead letter queues."),
    define("share.assignment.interval.ms", "group.share.assignment.interval.ms", Int, "1000", Between(0, 15_000), "Stored for clients. Assignments are not delayed."),
    define("share.auto.offset.reset", "share.auto.offset.reset", Text, "latest", ShareOffsetReset, "Where a share group without offsets begins to read."),
    define("share.delivery.count.limit", "group.share.delivery.count.limit", Int, "5", Between(2, 10), "Largest number of deliveries of a record."),
    define("share.heartbeat.interval.ms", "group.share.heartbeat.interval.ms", Int, "5000", Between(5_000, 15_000), "Heartbeat interval of members."),
    define("share.isolation.level", "share.isolation.level", Text, "read_uncommitted", OneOf(ISOLATION), "Whether records of open transactions are delivered."),
    define("share.partition.max.record.locks", "group.share.partition.max.record.locks", Int, "2000", Between(100, 4_000), "Largest number of records of a partition that are being delivered."),
    define("share.record.lock.duration.ms", "group.share.record.lock.duration.ms", Int, "30000", Between(15_000, 60_000), "How long a member can hold a record before it is delivered again."),
    define("share.renew.acknowledge.enable", "share.renew.acknowledge.enable", Boolean, "true", Any, "Whether members can extend the lock of a record."),
    define("share.session.timeout.ms", "group.share.session.timeout.ms", Int, "45000", Between(45_000, 60_000), "A member without heartbeats is removed after this time."),
];

impl ConfigDef {
    pub fn of_group(name: &str) -> Option<&'static ConfigDef> {
        ConfigDef::find(&GROUP_CONFIGS, name)
    }
}

/// Validates the configs of a group.
///
/// # Errors
/// [`DynamicConfigError::InvalidConfig`] for the first invalid config, with Kafka's message.
pub fn validate(configs: &Configs) -> Result<(), DynamicConfigError> {
    for (name, value) in configs {
        let unknown = || DynamicConfigError::InvalidConfig(format!("Unknown group config name: {name}"));
        let config = ConfigDef::of_group(name).ok_or_else(unknown)?;
        match (config.validator, value.trim().parse::<i32>()) {
            // The range is that of the corresponding broker config, for which Kafka has a different message.
            (Between(low, high), Ok(number)) if !(low..=high).contains(&number.into()) => {
                return Err(DynamicConfigError::InvalidConfig(format!(
                    "{name} must be in the range {low} to {high} inclusive."
                )));
            }
            _ => config.validate(value)?,
        }
    }
    check_total_size(configs)?;
    let number = |name: &str| {
        let config = ConfigDef::of_group(name).expect("in the table");
        configs.get(name).map_or(config.default, String::as_str).trim().parse::<i64>().unwrap_or(0)
    };
    for kind in ["consumer", "share"] {
        let session = format!("{kind}.session.timeout.ms");
        let heartbeat = format!("{kind}.heartbeat.interval.ms");
        if number(&session) <= number(&heartbeat) {
            return Err(DynamicConfigError::InvalidConfig(format!("{session} must be greater than {heartbeat}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Result<(), DynamicConfigError> {
        validate(&Configs::from([(name.to_owned(), value.to_owned())]))
    }

    #[test]
    fn group_configs_are_sorted_and_their_defaults_are_valid() {
        assert!(GROUP_CONFIGS.is_sorted_by_key(|config| config.name));
        assert!(GROUP_CONFIGS.iter().all(|config| check(config.name, config.default).is_ok()));
    }

    #[test]
    fn invalid_configs_have_kafkas_messages() {
        let message = |name, value| check(name, value).unwrap_err().to_string();
        let range = "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.";
        assert_eq!(message("consumer.session.timeout.ms", "10"), range);
        assert_eq!(message("no.such", "1"), "Unknown group config name: no.such");
        assert!(message("share.auto.offset.reset", "x").ends_with("'by_duration:<PnDTnHnMn.nS>'."));
        assert!(check("share.isolation.level", "read_committed").is_ok());
    }
}
