//! Group configs (KIP-848, KIP-932, KIP-1071). They override the broker configs for one group.

use milepost_types::BrokerId;

use crate::dynamic_config::ConfigType::{Boolean, Int, List, Long, String as Text};
use crate::dynamic_config::StaticBrokerConfigs;
use crate::dynamic_config::validator::ConfigValidator::{Any, AtLeast, OneOf, ShareOffsetReset};
use crate::dynamic_config::{ConfigDef, DynamicConfigError, broker, check_total_size, define, limits};
use crate::metadata::{Configs, RootState};

const ISOLATION: &[&str] = &["read_committed", "read_uncommitted"];

#[rustfmt::skip]
pub static GROUP_CONFIGS: &[ConfigDef] = &[
    define("consumer.assignment.interval.ms", "group.consumer.assignment.interval.ms", Int, "1000", Any, "Stored for clients. Assignments are not delayed."),
    define("consumer.assignor.offload.enable", "group.consumer.assignor.offload.enable", Boolean, "true", Any, "Stored for clients. The coordinator computes assignments itself."),
    define("consumer.heartbeat.interval.ms", "group.consumer.heartbeat.interval.ms", Int, "5000", Any, "Heartbeat interval of members."),
    define("consumer.session.timeout.ms", "group.consumer.session.timeout.ms", Int, "45000", Any, "A member without heartbeats is removed after this time."),
    define("errors.deadletterqueue.copy.record.enable", "errors.deadletterqueue.copy.record.enable", Boolean, "false", Any, "Dead letters have the key and the value of their record."),
    define("errors.deadletterqueue.topic.name", "errors.deadletterqueue.topic.name", Text, "", Any, "The topic for records that are rejected or reach the delivery limit; empty for none."),
    define("share.assignment.interval.ms", "group.share.assignment.interval.ms", Int, "1000", Any, "Stored for clients. Assignments are not delayed."),
    define("share.assignor.offload.enable", "group.share.assignor.offload.enable", Boolean, "true", Any, "Stored for clients. The coordinator computes assignments itself."),
    define("share.auto.offset.reset", "share.auto.offset.reset", Text, "latest", ShareOffsetReset, "Where a share group without offsets begins to read."),
    define("share.delivery.count.limit", "group.share.delivery.count.limit", Int, "5", Any, "Largest number of deliveries of a record."),
    define("share.heartbeat.interval.ms", "group.share.heartbeat.interval.ms", Int, "5000", Any, "Heartbeat interval of members."),
    define("share.isolation.level", "share.isolation.level", Text, "read_uncommitted", OneOf(ISOLATION), "Whether records of open transactions are delivered."),
    define("share.partition.max.record.locks", "group.share.partition.max.record.locks", Int, "2000", Any, "Largest number of records of a partition that are being delivered."),
    define("share.record.lock.duration.ms", "group.share.record.lock.duration.ms", Int, "30000", Any, "How long a member can hold a record before it is delivered again."),
    define("share.renew.acknowledge.enable", "share.renew.acknowledge.enable", Boolean, "true", Any, "Whether members can extend the lock of a record."),
    define("share.session.timeout.ms", "group.share.session.timeout.ms", Int, "45000", Any, "A member without heartbeats is removed after this time."),
    define("streams.acceptable.recovery.lag", "group.streams.acceptable.recovery.lag", Long, "10000", AtLeast(0), "Sent to members: the lag at which a task has caught up."),
    define("streams.assignment.interval.ms", "group.streams.assignment.interval.ms", Int, "1000", AtLeast(0), "Stored for clients. Assignments are not delayed."),
    define("streams.assignor.name", "", Text, "sticky", OneOf(&["sticky"]), "The assignor of tasks."),
    define("streams.assignor.offload.enable", "group.streams.assignor.offload.enable", Boolean, "true", Any, "Stored for clients. The coordinator computes assignments itself."),
    define("streams.heartbeat.interval.ms", "group.streams.heartbeat.interval.ms", Int, "5000", AtLeast(1), "Heartbeat interval of members."),
    define("streams.initial.rebalance.delay.ms", "group.streams.initial.rebalance.delay.ms", Int, "3000", AtLeast(0), "How long an empty group waits for more members before its first assignment."),
    define("streams.num.standby.replicas", "group.streams.num.standby.replicas", Int, "0", AtLeast(0), "Standby copies of each task with state."),
    define("streams.num.warmup.replicas", "group.streams.num.warmup.replicas", Int, "2", AtLeast(0), "Stored for clients. There are no warm-up tasks."),
    define("streams.rack.aware.assignment.tags", "group.streams.rack.aware.assignment.tags", List, "", Any, "Members without these client tags get a warning."),
    define("streams.session.timeout.ms", "group.streams.session.timeout.ms", Int, "45000", AtLeast(1), "A member without heartbeats is removed after this time."),
    define("streams.task.offset.interval.ms", "group.streams.task.offset.interval.ms", Int, "60000", AtLeast(1), "How often members report the offsets of their tasks."),
];

/// Whether this group config can only be set from format level 3 on.
pub(super) fn needs_third_level(name: &str) -> bool {
    name.starts_with("streams.") || name.ends_with(".assignor.offload.enable")
}

impl ConfigDef {
    pub fn of_group(name: &str) -> Option<&'static ConfigDef> {
        ConfigDef::find(GROUP_CONFIGS, name)
    }
}

/// Validates the configs of a group, within the limits of the cluster. Unchanged values may be outside of them.
///
/// # Errors
/// [`DynamicConfigError::InvalidConfig`] for the first invalid config, with Kafka's message.
pub fn validate(
    view: &RootState,
    defaults: StaticBrokerConfigs,
    before: Option<&Configs>,
    configs: &Configs,
) -> Result<(), DynamicConfigError> {
    let invalid = |message| Err(DynamicConfigError::InvalidConfig(message));
    for (name, value) in configs {
        let Some(config) = ConfigDef::of_group(name) else {
            return invalid(format!("Unknown group config name: {name}"));
        };
        let [low, high] = ["min", "max"].map(|side| bound(view, name, side));
        let range = low.unwrap_or(0)..=high.unwrap_or(i32::MAX);
        let is_new = before.and_then(|before| before.get(name)) != Some(value);
        if is_new && low.or(high).is_some() && value.trim().parse().is_ok_and(|number| !range.contains(&number)) {
            return invalid(format!("{name} must be in the range {} to {} inclusive.", range.start(), range.end()));
        }
        config.validate(value)?;
    }
    check_total_size(configs)?;
    // No broker has this id, so only the defaults of all brokers count.
    let resolver = defaults.resolver(view, BrokerId(-1));
    let number = |name: &str| resolver.group_value(configs, name).trim().parse::<i64>().unwrap_or(0);
    for kind in ["consumer", "share", "streams"] {
        let session = format!("{kind}.session.timeout.ms");
        let heartbeat = format!("{kind}.heartbeat.interval.ms");
        let is_set = configs.contains_key(&session) || configs.contains_key(&heartbeat);
        if is_set && number(&session) <= number(&heartbeat) {
            return invalid(format!("{session} must be greater than {heartbeat}"));
        }
    }
    Ok(())
}

/// For example, `group.share.max.session.timeout.ms` limits `share.session.timeout.ms`.
fn bound(view: &RootState, name: &str, side: &str) -> Option<i32> {
    let (kind, rest) = name.split_once('.')?;
    let (config, _) = broker::find(&format!("group.{kind}.{side}.{}", rest.trim_start_matches("num.")))?;
    limits::text(view, config.name).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Result<(), DynamicConfigError> {
        let configs = Configs::from([(name.to_owned(), value.to_owned())]);
        validate(&RootState::default(), StaticBrokerConfigs::default(), None, &configs)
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
