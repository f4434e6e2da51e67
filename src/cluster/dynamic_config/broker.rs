//! Broker configs. Those that topics and groups inherit can be changed at runtime, for one broker or for all. Those
//! that a broker was started with are read-only.

use crate::dynamic_config::ConfigType::{Boolean, Double, Int, List, Long, String as Text, Unknown};
use crate::dynamic_config::limits;
use crate::dynamic_config::read_only::is_read_only;
use crate::dynamic_config::validator::ConfigValidator::{self, Any, AtLeast, Between, ConnectionsByAddress};
use crate::dynamic_config::{
    ConfigDef, ConfigType, DynamicConfigError, TOPIC_CONFIGS, check_total_size, connection_limits, define,
    without_broker_default,
};
use crate::metadata::{
    ARCHIVE_CONFIG, AVOID_IMPAIRED_CONFIG, Configs, DRAIN_CONFIG, REBALANCE_CONFIG, RESTORE_WINDOW_CONFIG,
    SERVING_BROKERS_CONFIG,
};

/// The definition of a broker config that topics do not inherit.
#[derive(Debug)]
pub struct BrokerConfigDef {
    pub config: ConfigDef,
    /// Can be changed at runtime.
    pub dynamic: bool,
}

const fn read_only(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    documentation: &'static str,
) -> BrokerConfigDef {
    BrokerConfigDef { config: define(name, name, kind, default, Any, documentation), dynamic: false }
}

/// A config without a default.
const fn without_default(name: &'static str, kind: ConfigType, documentation: &'static str) -> BrokerConfigDef {
    BrokerConfigDef { config: without_broker_default(define(name, name, kind, "", Any, documentation)), dynamic: false }
}

/// A dynamic config of Kafka's brokers that has no effect here. Tools set it and expect to read it back.
const fn inactive(name: &'static str, kind: ConfigType, default: &'static str) -> BrokerConfigDef {
    let validator = if matches!(kind, Int | Long) { AtLeast(0) } else { Any };
    let documentation = "Stored for clients. It has no effect.";
    BrokerConfigDef { config: define(name, name, kind, default, validator, documentation), dynamic: true }
}

/// As [`inactive`], with a minimum value.
const fn inactive_from(min: i64, name: &'static str, kind: ConfigType, default: &'static str) -> BrokerConfigDef {
    let definition = inactive(name, kind, default);
    BrokerConfigDef { config: ConfigDef { validator: AtLeast(min), ..definition.config }, dynamic: definition.dynamic }
}

/// A config that has an effect and can be changed at runtime.
const fn dynamic(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    validator: ConfigValidator,
    documentation: &'static str,
) -> BrokerConfigDef {
    BrokerConfigDef { config: define(name, name, kind, default, validator, documentation), dynamic: true }
}

pub(super) const PRODUCER_EXPIRATION: &str = "producer.id.expiration.ms";
const LARGEST: &str = "Largest value that a group can set.";
const SMALLEST: &str = "Smallest value that a group can set.";
const INT_MAX: &str = "2147483647";
const LONG_MAX: &str = "9223372036854775807";

#[rustfmt::skip]
pub static BROKER_CONFIGS: &[BrokerConfigDef] = &[
    without_default("advertised.listeners", Text, "Address for clients."),
    read_only("allow.everyone.if.no.acl.found", Unknown, "false", "Everybody may use resources without any ACL."),
    read_only("authorizer.class.name", Text, "", "acl if ACLs decide what clients may do, report if they only cause log messages."),
    read_only("auto.create.topics.enable", Boolean, "true", "Metadata requests create missing topics."),
    read_only("auto.leader.rebalance.enable", Boolean, "true", "Leadership moves back to preferred leaders automatically."),
    inactive_from(1, "background.threads", Int, "10"),
    read_only("broker.id", Int, "-1", "This broker's id."),
    without_default("broker.rack", Text, "This broker's zone."),
    read_only("connections.max.idle.ms", Long, "600000", "Connections without requests are closed after this time."),
    read_only("connections.max.reauth.ms", Long, "0", "Clients have to authenticate with SASL again within this time; 0 for never."),
    read_only("controlled.shutdown.enable", Boolean, "true", "A broker transfers its leadership before it stops."),
    read_only("default.replication.factor", Int, "1", "Default replication factor of new topics; -1 means 3, or all brokers if there are fewer."),
    dynamic(limits::DELETE_TOPICS, Boolean, "true", Any, "Topics can be deleted."),
    dynamic(limits::DEAD_LETTER_CREATION, Boolean, "false", Any, "Missing dead letter topics are created."),
    dynamic(limits::DEAD_LETTER_PREFIX, Text, "dlq.", Any, "The beginning of the names of all dead letter topics."),
    dynamic(limits::FETCH_BYTES, Int, "57671680", AtLeast(1024), "Most record bytes in a response, unless its first batch is larger."),
    inactive("follower.replication.throttled.rate", Long, LONG_MAX),
    inactive("group.consumer.assignment.interval.ms", Int, "1000"),
    inactive("group.consumer.assignor.offload.enable", Boolean, "true"),
    read_only("group.consumer.assignors", List, "uniform,range", "Partition assignors of consumer groups."),
    read_only("group.consumer.heartbeat.interval.ms", Int, "5000", "Heartbeat interval of consumer group members."),
    dynamic("group.consumer.max.assignment.interval.ms", Int, "15000", AtLeast(0), LARGEST),
    dynamic("group.consumer.max.heartbeat.interval.ms", Int, "15000", AtLeast(1), LARGEST),
    dynamic("group.consumer.max.session.timeout.ms", Int, "60000", AtLeast(1), LARGEST),
    read_only("group.consumer.max.size", Int, INT_MAX, "Largest number of members of a group with the consumer protocol."),
    read_only("group.consumer.migration.policy", Text, "bidirectional", "Whether groups can change between the classic and the consumer protocol."),
    dynamic("group.consumer.min.assignment.interval.ms", Int, "0", AtLeast(0), SMALLEST),
    dynamic("group.consumer.min.heartbeat.interval.ms", Int, "5000", AtLeast(1), SMALLEST),
    dynamic("group.consumer.min.session.timeout.ms", Int, "45000", AtLeast(1), SMALLEST),
    read_only("group.consumer.session.timeout.ms", Int, "45000", "A member without heartbeats is removed after this time."),
    read_only("group.initial.rebalance.delay.ms", Int, "3000", "How long a new group waits for more members before its first rebalance."),
    read_only("group.max.session.timeout.ms", Int, "1800000", "Longest session timeout of a member."),
    read_only("group.max.size", Int, INT_MAX, "Largest number of members of a classic group."),
    read_only("group.min.session.timeout.ms", Int, "6000", "Shortest session timeout of a member."),
    inactive("group.share.assignment.interval.ms", Int, "1000"),
    inactive("group.share.assignor.offload.enable", Boolean, "true"),
    read_only("group.share.assignors", List, "simple", "Partition assignors of share groups."),
    read_only("group.share.delivery.count.limit", Int, "5", "Largest number of deliveries of a record."),
    read_only("group.share.heartbeat.interval.ms", Int, "5000", "Heartbeat interval of share group members."),
    dynamic("group.share.max.assignment.interval.ms", Int, "15000", AtLeast(0), LARGEST),
    dynamic("group.share.max.delivery.count.limit", Int, "10", Between(5, 25), LARGEST),
    dynamic("group.share.max.heartbeat.interval.ms", Int, "15000", AtLeast(1), LARGEST),
    dynamic("group.share.max.partition.max.record.locks", Int, "4000", Between(2000, 10_000), LARGEST),
    dynamic("group.share.max.record.lock.duration.ms", Int, "60000", Between(30_000, 3_600_000), LARGEST),
    dynamic("group.share.max.session.timeout.ms", Int, "60000", AtLeast(1), LARGEST),
    read_only("group.share.max.size", Int, "200", "Largest number of members of a share group."),
    dynamic("group.share.min.assignment.interval.ms", Int, "0", AtLeast(0), SMALLEST),
    dynamic("group.share.min.delivery.count.limit", Int, "2", Between(2, 5), SMALLEST),
    dynamic("group.share.min.heartbeat.interval.ms", Int, "5000", AtLeast(1), SMALLEST),
    dynamic("group.share.min.partition.max.record.locks", Int, "100", Between(100, 2000), SMALLEST),
    dynamic("group.share.min.record.lock.duration.ms", Int, "15000", Between(1000, 30_000), SMALLEST),
    dynamic("group.share.min.session.timeout.ms", Int, "45000", AtLeast(1), SMALLEST),
    read_only("group.share.partition.max.record.locks", Int, "2000", "Largest number of records of a partition that are being delivered."),
    read_only("group.share.record.lock.duration.ms", Int, "30000", "How long a member can hold a record before it is delivered again."),
    read_only("group.share.session.timeout.ms", Int, "45000", "A member without heartbeats is removed after this time."),
    dynamic("group.streams.acceptable.recovery.lag", Long, "10000", AtLeast(0), "Sent to members: the lag at which a task has caught up."),
    inactive("group.streams.assignment.interval.ms", Int, "1000"),
    inactive("group.streams.assignor.offload.enable", Boolean, "true"),
    dynamic("group.streams.heartbeat.interval.ms", Int, "5000", AtLeast(1), "Heartbeat interval of members."),
    dynamic("group.streams.initial.rebalance.delay.ms", Int, "3000", AtLeast(0), "How long an empty group waits for more members before its first assignment."),
    dynamic("group.streams.max.assignment.interval.ms", Int, "15000", AtLeast(0), LARGEST),
    dynamic("group.streams.max.heartbeat.interval.ms", Int, "15000", AtLeast(1), LARGEST),
    dynamic("group.streams.max.session.timeout.ms", Int, "60000", AtLeast(1), LARGEST),
    dynamic("group.streams.max.size", Int, INT_MAX, AtLeast(1), "Largest number of members of a Streams group."),
    dynamic("group.streams.max.standby.replicas", Int, "2", AtLeast(0), LARGEST),
    dynamic("group.streams.max.warmup.replicas", Int, "20", AtLeast(0), LARGEST),
    dynamic("group.streams.min.assignment.interval.ms", Int, "0", AtLeast(0), SMALLEST),
    dynamic("group.streams.min.heartbeat.interval.ms", Int, "5000", AtLeast(1), SMALLEST),
    dynamic("group.streams.min.session.timeout.ms", Int, "45000", AtLeast(1), SMALLEST),
    dynamic("group.streams.min.task.offset.interval.ms", Int, "15000", AtLeast(1), SMALLEST),
    dynamic("group.streams.num.standby.replicas", Int, "0", AtLeast(0), "Standby copies of each task with state."),
    inactive("group.streams.num.warmup.replicas", Int, "2"),
    dynamic("group.streams.rack.aware.assignment.tags", List, "", Any, "Members without these client tags get a warning."),
    dynamic("group.streams.session.timeout.ms", Int, "45000", AtLeast(1), "A member without heartbeats is removed after this time."),
    dynamic("group.streams.task.offset.interval.ms", Int, "60000", AtLeast(1), "How often members report the offsets of their tasks."),
    inactive("leader.replication.throttled.rate", Long, LONG_MAX),
    without_default("listener.security.protocol.map", Text, "Protocols of the listeners."),
    without_default("listeners", List, "Address for clients."),
    inactive("log.cleaner.backoff.ms", Long, "15000"),
    inactive_from(1 << 20, "log.cleaner.dedupe.buffer.size", Long, "134217728"),
    inactive("log.cleaner.io.buffer.load.factor", Double, "0.9"),
    inactive("log.cleaner.io.buffer.size", Int, "524288"),
    inactive("log.cleaner.io.max.bytes.per.second", Double, "1.7976931348623157E308"),
    inactive_from(1, "log.cleaner.threads", Int, "1"),
    without_default("log.dirs", Text, "Directory of this broker's Raft logs."),
    read_only("log.retention.hours", Int, "168", "Like log.retention.ms, which takes precedence."),
    without_default("log.retention.minutes", Int, "Like log.retention.ms, which takes precedence."),
    read_only("log.roll.hours", Int, "168", "Like log.roll.ms, which takes precedence."),
    read_only("log.roll.jitter.hours", Int, "0", "Like log.roll.jitter.ms, which takes precedence."),
    dynamic("max.connection.creation.rate", Int, INT_MAX, AtLeast(0), "Client connections that this broker accepts per second."),
    read_only("max.connections", Int, INT_MAX, "Largest number of client connections."),
    dynamic("max.connections.per.ip", Int, INT_MAX, AtLeast(0), "Largest number of client connections from one address."),
    dynamic("max.connections.per.ip.overrides", Text, "", ConnectionsByAddress, "Other limits for some addresses, as 10.0.0.1:100,10.0.0.2:200. Host names are rejected."),
    inactive("metric.reporters", List, ""),
    dynamic(ARCHIVE_CONFIG, Boolean, "true", Any, "Write the log archive, from which the cluster can be restored."),
    dynamic(DRAIN_CONFIG, Boolean, "false", Any, "Everything moves to other brokers, so that this one can be stopped."),
    dynamic(AVOID_IMPAIRED_CONFIG, Boolean, "true", Any, "Clients and leaders leave an impaired broker."),
    without_default("milepost.internal.listener", Text, "Address for other brokers and for `milepost audit`."),
    dynamic(REBALANCE_CONFIG, Boolean, "true", Any, "Replicas move automatically, so that all brokers have similar load."),
    dynamic(RESTORE_WINDOW_CONFIG, Long, "0", AtLeast(0), "How far back a restore can go at least."),
    dynamic(SERVING_BROKERS_CONFIG, Int, "0", Any, "Brokers per zone that serve clients while they can carry the load, for fewer and larger objects; 0 for all."),
    without_default("milepost.store", Text, "URL of the object store."),
    without_default("node.id", Int, "This broker's id."),
    inactive_from(1, "num.io.threads", Int, "8"),
    inactive_from(1, "num.network.threads", Int, "3"),
    read_only("num.partitions", Int, "1", "Default number of partitions of new topics."),
    inactive_from(1, "num.recovery.threads.per.data.dir", Int, "2"),
    inactive_from(1, "num.replica.fetchers", Int, "1"),
    dynamic(limits::OFFSET_METADATA_BYTES, Int, "4096", Between(0, 32_767), "Largest metadata of a committed offset."),
    read_only("offsets.retention.minutes", Int, "10080", "How long offsets are kept after their group has become empty."),
    read_only("offsets.topic.num.partitions", Int, "50", "Partitions of __consumer_offsets. Applies when the first group is created."),
    without_default("process.roles", List, "Every broker can also be a voter of the root shard."),
    dynamic(PRODUCER_EXPIRATION, Int, "86400000", AtLeast(1), "Partitions forget a producer after this time without writes, but not within 10 minutes."),
    read_only("quota.window.num", Int, "11", "Number of windows over which client rates are measured."),
    read_only("quota.window.size.seconds", Int, "1", "Length of a window."),
    inactive_from(1, "remote.log.manager.copy.max.bytes.per.second", Long, LONG_MAX),
    inactive_from(1, "remote.log.manager.fetch.max.bytes.per.second", Long, LONG_MAX),
    inactive("replica.alter.log.dirs.io.max.bytes.per.second", Long, LONG_MAX),
    read_only("sasl.enabled.mechanisms", List, "", "SASL mechanisms of all listeners."),
    read_only("security.inter.broker.protocol", Text, "PLAINTEXT", "Protocol between brokers."),
    read_only("share.auto.offset.reset", Text, "latest", "Where a share group without offsets begins to read."),
    read_only("share.isolation.level", Text, "read_uncommitted", "Whether records of open transactions are delivered."),
    read_only("socket.request.max.bytes", Int, "104857600", "Largest Produce request."),
    read_only("ssl.client.auth", Text, "none", "Whether clients need a certificate, for the strictest listener."),
    read_only("super.users", Unknown, "", "Principals that are allowed everything."),
    read_only("telemetry.max.bytes", Int, "1048576", "Largest push of client metrics."),
    read_only("transaction.max.timeout.ms", Int, "900000", "Longest transaction timeout of a producer."),
    inactive("transaction.partition.verification.enable", Boolean, "true"),
    read_only("transaction.state.log.num.partitions", Int, "50", "Partitions of __transaction_state. Applies when the first transactional id is created."),
    read_only("transactional.id.expiration.ms", Int, "604800000", "Transactional ids are removed after this time without transactions."),
];

/// Finds a broker config by name, and returns whether it can be changed at runtime.
pub fn find(name: &str) -> Option<(&'static ConfigDef, bool)> {
    let own =
        BROKER_CONFIGS.binary_search_by(|entry| entry.config.name.cmp(name)).ok().map(|index| &BROKER_CONFIGS[index]);
    let own = own.map(|entry| (&entry.config, entry.dynamic));
    let inherited = || TOPIC_CONFIGS.iter().find(|config| config.broker_name == name).map(|config| (config, true));
    own.or_else(inherited)
}

/// All broker configs: (name, definition, whether it can be changed at runtime).
pub fn all() -> impl Iterator<Item = (&'static str, &'static ConfigDef, bool)> {
    let own = BROKER_CONFIGS.iter().map(|entry| (entry.config.name, &entry.config, entry.dynamic));
    let inherited = TOPIC_CONFIGS.iter().filter(|config| !config.broker_name.is_empty());
    own.chain(inherited.map(|config| (config.broker_name, config, true)))
}

/// Validates broker configs that a client sets. As in Kafka, unknown names are accepted, because they may belong to a
/// plugin. Their values are never returned to clients.
///
/// # Errors
/// [`DynamicConfigError::InvalidRequest`], as in Kafka for invalid broker configs.
pub fn validate(configs: &Configs) -> Result<(), DynamicConfigError> {
    let read_only = |name: &&String| find(name).map_or_else(|| is_read_only(name), |(_, dynamic)| !dynamic);
    let read_only: Vec<&str> = configs.keys().filter(read_only).map(String::as_str).collect();
    if !read_only.is_empty() {
        return Err(DynamicConfigError::InvalidRequest(format!(
            "Cannot update these configs dynamically: [{}]",
            read_only.join(", ")
        )));
    }
    check_total_size(configs)?;
    connection_limits::reject_lockout(configs)?;
    configs.iter().try_for_each(|(name, value)| match find(name) {
        Some((config, _)) => config.validator.check(name, config.kind, value).map_err(|reason| {
            DynamicConfigError::InvalidRequest(format!("Invalid value {value} for configuration {name}: {reason}"))
        }),
        None => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Result<(), DynamicConfigError> {
        validate(&Configs::from([(name.to_owned(), value.to_owned())]))
    }

    #[test]
    fn broker_configs_are_sorted_and_unique() {
        assert!(BROKER_CONFIGS.is_sorted_by_key(|entry| entry.config.name));
        let mut names: Vec<&str> = all().map(|(name, ..)| name).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn read_only_configs_cannot_be_changed() {
        let error = check("broker.id", "4").unwrap_err();
        assert_eq!(error.to_string(), "Cannot update these configs dynamically: [broker.id]");
        assert!(matches!(error, DynamicConfigError::InvalidRequest(_)));
        assert!(check("log.flush.interval.messages", "5").is_ok());
        assert!(check("log.retention.ms", "x").is_err());
        assert!(check("group.consumer.assignors", "x").is_err() && check("replica.lag.time.max.ms", "5").is_err());
        assert!(check("max.connections.per.ip.overrides", "10.0.0.1:5,::1:9").is_ok());
        assert!(check("max.connections.per.ip.overrides", "localhost:5").is_err());
        for (name, _, _) in all().filter(|(name, _, dynamic)| *dynamic && name.contains("threads")) {
            assert!(check(name, "0").is_err() && check(name, "1").is_ok(), "{name}");
        }
        let error = check("num.io.threads", "0").unwrap_err().to_string();
        assert_eq!(error, "Invalid value 0 for configuration num.io.threads: Value must be at least 1");
        assert!(check("no.such", "1").is_ok());
    }
}
