//! Topic configs: their definitions and validation.

use milepost_types::FormatLevel;

use crate::dynamic_config::ConfigType::{Boolean, Double, Int, List, Long, String as Text};
use crate::dynamic_config::validator::ConfigValidator::{
    Any, AtLeast, Between, BetweenOr, EachOf, OneOf, Ratio, ThrottledReplicas,
};
use crate::dynamic_config::{ConfigDef, DynamicConfigError, check_total_size, define, without_broker_default};
use crate::metadata::{Configs, RootState, STRICT_CONFIG};

// The topic configs that Kafka does not have.
pub const LATENCY: &str = "milepost.latency";
pub const STORAGE_CLASS: &str = "milepost.storage.class";

const NO_LIMIT: &str = "9223372036854775807";
const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];
const TIMESTAMPS: &[&str] = &["CreateTime", "LogAppendTime"];
const LATENCIES: &[&str] = &["normal", "relaxed"];
const CLASSES: &[&str] = &["regional", "zonal", "journal", "auto"];
const POLICIES: &[&str] = &["compact", "delete"];

#[rustfmt::skip]
pub static TOPIC_CONFIGS: &[ConfigDef] = &[
    define("cleanup.policy", "log.cleanup.policy", List, "delete", EachOf(POLICIES), "Old records are deleted, or compacted to the latest record per key."),
    define("compression.gzip.level", "compression.gzip.level", Int, "-1", BetweenOr(1, 9, -1), "Level of gzip when the broker compresses batches."),
    define("compression.lz4.level", "compression.lz4.level", Int, "9", Between(1, 17), "Stored for clients. lz4 has only one level."),
    define("compression.type", "compression.type", Text, "producer", OneOf(CODECS), "Codec of stored batches; `producer` keeps the codec of the producer."),
    define("compression.zstd.level", "compression.zstd.level", Int, "3", Between(-131_072, 22), "Level of zstd when the broker compresses batches."),
    define("delete.retention.ms", "log.cleaner.delete.retention.ms", Long, "86400000", AtLeast(0), "How long tombstones of a compacted topic are kept."),
    define("errors.deadletterqueue.group.enable", "", Boolean, "false", Any, "Share groups may write their dead letters to this topic."),
    define("file.delete.delay.ms", "log.segment.delete.delay.ms", Long, "60000", AtLeast(0), "Stored for clients. Garbage collection has its own delay."),
    define("flush.messages", "log.flush.interval.messages", Long, NO_LIMIT, AtLeast(1), "Stored for clients. Every acknowledged record is durable."),
    without_broker_default(define("flush.ms", "log.flush.interval.ms", Long, NO_LIMIT, AtLeast(0), "Stored for clients. Every acknowledged record is durable.")),
    define("follower.replication.throttled.replicas", "", List, "", ThrottledReplicas, "Stored for clients. Replicas copy pointers, not records."),
    define("index.interval.bytes", "log.index.interval.bytes", Int, "4096", AtLeast(0), "Stored for clients. There are no index files."),
    define("leader.replication.throttled.replicas", "", List, "", ThrottledReplicas, "Stored for clients. Replicas copy pointers, not records."),
    define("local.retention.bytes", "log.local.retention.bytes", Long, "-2", AtLeast(-2), "Stored for clients. Brokers hold records only in caches."),
    define("local.retention.ms", "log.local.retention.ms", Long, "-2", AtLeast(-2), "Stored for clients. Brokers hold records only in caches."),
    define("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", Long, NO_LIMIT, AtLeast(1), "Longest time until a record is compacted."),
    define("max.decompressed.message.bytes", "max.decompressed.message.bytes", Int, "2147483639", Between(1, 2_147_483_639), "Largest decompressed size of a batch that Produce reads record by record."),
    define("max.message.bytes", "message.max.bytes", Int, "1048588", AtLeast(0), "Largest batch, after compression."),
    define("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms", Long, "3600000", AtLeast(0), "How far a record's timestamp can be in the future."),
    define("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms", Long, NO_LIMIT, AtLeast(0), "How far a record's timestamp can be in the past."),
    define("message.timestamp.type", "log.message.timestamp.type", Text, "CreateTime", OneOf(TIMESTAMPS), "Whether records have the producer's timestamp or that of the append."),
    define(super::topic_class::EARLY_ACKS, "", Boolean, "false", Any, "Requests with acks=1 are acknowledged before their records are stored, without an offset. A crash loses the last ones."),
    define(STRICT_CONFIG, "", Boolean, "false", Any, "Records and group offsets are acknowledged when the log archive has them, so a restore changes no offset."),
    define(LATENCY, LATENCY, Text, "normal", OneOf(LATENCIES), "Relaxed records wait up to a second for an object with other records, which saves requests."),
    define(STORAGE_CLASS, STORAGE_CLASS, Text, "regional", OneOf(CLASSES), "Where records are when they are acknowledged: in the regional bucket, in a bucket per zone, or in the journals of two brokers. `auto` takes the journal while it is cheaper."),
    define(super::schema_ids::SCHEMA_IDS, "", List, "", Any, "Values that are not null must begin with one of these ids of a schema registry. Empty for no check."),
    define("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio", Double, "0.5", Ratio, "Smallest ratio of uncompacted bytes for compaction."),
    define("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", Long, "0", AtLeast(0), "Shortest time until a record is compacted."),
    define("min.insync.replicas", "min.insync.replicas", Int, "1", AtLeast(1), "Live replicas that an append with acks=all requires."),
    define("preallocate", "log.preallocate", Boolean, "false", Any, "Stored for clients. There are no segment files."),
    define("remote.copy.lag.bytes", "log.remote.copy.lag.bytes", Long, "-1", AtLeast(-1), "Stored for clients. Records are only in the object store."),
    define("remote.copy.lag.ms", "log.remote.copy.lag.ms", Long, "0", AtLeast(-1), "Stored for clients. Records are only in the object store."),
    define("remote.log.copy.disable", "", Boolean, "false", Any, "Stored for clients. Records are only in the object store."),
    define("remote.log.delete.on.disable", "", Boolean, "false", Any, "Stored for clients. Records are only in the object store."),
    define("remote.storage.enable", "", Boolean, "false", Any, "Stored for clients. Records are only in the object store."),
    define("retention.bytes", "log.retention.bytes", Long, "-1", Any, "Bytes that a partition keeps; -1 for no limit."),
    without_broker_default(define("retention.ms", "log.retention.ms", Long, "604800000", AtLeast(-1), "How long records are kept; -1 for no limit.")),
    define("segment.bytes", "log.segment.bytes", Int, "1073741824", AtLeast(1 << 20), "Most bytes for a partition in one Produce request, and above retention.bytes. The upload rate determines the size of objects."),
    define("segment.index.bytes", "log.index.size.max.bytes", Int, "10485760", AtLeast(4), "Stored for clients. There are no index files."),
    without_broker_default(define("segment.jitter.ms", "log.roll.jitter.ms", Long, "0", AtLeast(0), "Stored for clients. There are no segment files.")),
    without_broker_default(define("segment.ms", "log.roll.ms", Long, "604800000", AtLeast(1), "Stored for clients. There are no segment files.")),
    define("unclean.leader.election.enable", "unclean.leader.election.enable", Boolean, "false", Any, "Stored for clients. A leader always has all committed pointers."),
];

/// Kafka's own tests set it. As in Kafka, it is described only where it is set.
static INTERNAL_CONFIGS: &[ConfigDef] =
    &[define("internal.segment.bytes", "", Int, "1073741824", Any, "Stored for clients. There are no segment files.")];

/// The configs to describe for a topic with these own ones.
pub fn described(own: &Configs) -> impl Iterator<Item = &'static ConfigDef> {
    TOPIC_CONFIGS.iter().chain(INTERNAL_CONFIGS.iter().filter(|config| own.contains_key(config.name)))
}

/// Whether a mirror copies this config. Those for replicas and storage concern only one cluster.
pub fn is_mirrored(name: &str) -> bool {
    let is_local = ["milepost.", "remote.", "local.", "min.insync.", "unclean."].iter().any(|of| name.starts_with(of));
    ConfigDef::of_topic(name).is_some() && !is_local && !name.ends_with(".throttled.replicas")
}

impl ConfigDef {
    pub fn of_topic(name: &str) -> Option<&'static ConfigDef> {
        ConfigDef::find(TOPIC_CONFIGS, name).or_else(|| ConfigDef::find(INTERNAL_CONFIGS, name))
    }
}

/// Validates topic configs and returns them in the form in which they are stored.
///
/// # Errors
/// [`DynamicConfigError::InvalidConfig`] for the first invalid config, with Kafka's message.
pub fn validate<'a>(configs: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Result<Configs, DynamicConfigError> {
    let checked = configs.map(|(name, value)| {
        let unknown = || DynamicConfigError::InvalidConfig(format!("Unknown topic config name: {name}"));
        let config = ConfigDef::of_topic(name).ok_or_else(unknown)?;
        let null_value =
            || DynamicConfigError::InvalidConfig(format!("Null value not supported for topic configs: {name}"));
        let value = value.ok_or_else(null_value)?;
        config.validate(value)?;
        Ok((name.to_string(), value.trim().to_string()))
    });
    let configs: Configs = checked.collect::<Result<_, DynamicConfigError>>()?;
    check_total_size(&configs)?;
    let number = |name: &str| configs.get(name).and_then(|value| value.parse::<i64>().ok());
    if let (Some(min), Some(max)) = (number("min.compaction.lag.ms"), number("max.compaction.lag.ms"))
        && min > max
    {
        return Err(DynamicConfigError::InvalidConfig(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
        )));
    }
    if configs.get("remote.storage.enable").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(DynamicConfigError::InvalidConfig(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage."
                .into(),
        ));
    }
    Ok(configs)
}

/// Checks valid configs against the state of the cluster, and returns them in the form in which they are stored.
///
/// # Errors
/// A topic cannot become strict without the log archive.
pub fn check_strict(view: &RootState, was_strict: bool, mut configs: Configs) -> Result<Configs, DynamicConfigError> {
    // Brokers of 0.2.0 would refuse all later changes of the topic.
    if view.format_level() < FormatLevel::THIRD {
        configs.retain(|name, _| ConfigDef::find(INTERNAL_CONFIGS, name).is_none());
    }
    let is_strict = configs.get(STRICT_CONFIG).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let is_first_level = view.format_level() < FormatLevel::SECOND;
    if is_strict && !was_strict && !view.is_archive_enabled() {
        let reason = if is_first_level {
            "begins with format level 2: run `milepost finalize-upgrade`"
        } else {
            "is off: set milepost.archive.enable=true for all brokers"
        };
        return Err(DynamicConfigError::InvalidConfig(format!(
            "{STRICT_CONFIG} needs the log archive, which {reason}"
        )));
    }
    if is_first_level {
        // An earlier release would refuse every later change of a topic with this config.
        configs.remove(STRICT_CONFIG);
    }
    Ok(configs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Result<Configs, DynamicConfigError> {
        validate([(name, Some(value))].into_iter())
    }

    #[test]
    fn no_topic_is_strict_at_the_first_format_level() {
        let set = |value| check_strict(&RootState::default(), false, check(STRICT_CONFIG, value).unwrap());
        assert!(set(" TRUE").unwrap_err().to_string().contains("finalize-upgrade"));
        assert_eq!(set("false"), Ok(Configs::new()));
    }

    #[test]
    fn topic_configs_are_sorted_and_their_defaults_are_valid() {
        for config in TOPIC_CONFIGS {
            assert!(config.validate(config.default).is_ok(), "{}", config.name);
        }
        assert!(TOPIC_CONFIGS.is_sorted_by_key(|config| config.name));
    }

    #[test]
    fn configs_are_validated_like_in_kafka() {
        let good = [
            ("cleanup.policy", "compact, delete"),
            ("cleanup.policy", ""),
            ("retention.ms", "-1"),
            ("retention.ms", " 5 "),
            ("preallocate", "TRUE"),
            ("compression.type", "zstd"),
            ("min.cleanable.dirty.ratio", "1"),
            ("max.message.bytes", "0"),
            ("leader.replication.throttled.replicas", "*"),
            ("leader.replication.throttled.replicas", "0:1,2:3"),
        ];
        for (name, value) in good {
            assert_eq!(check(name, value).unwrap()[name], value.trim(), "{name}");
        }
        let bad = [
            ("retention.ms", "-2"),
            ("retention.ms", "x"),
            ("retention.ms", ""),
            ("retention.ms", "9223372036854775808"),
            ("cleanup.policy", "keep"),
            ("preallocate", "yes"),
            ("compression.type", "brotli"),
            ("compression.gzip.level", "0"),
            ("min.cleanable.dirty.ratio", "NaN"),
            ("segment.bytes", "100"),
            ("message.timestamp.type", "logappendtime"),
            ("min.insync.replicas", "0"),
            ("remote.storage.enable", "true"),
            ("remote.copy.lag.bytes", "-2"),
            ("remote.copy.lag.ms", "-2"),
            ("max.decompressed.message.bytes", "2147483640"),
            ("cleanup.policy", "delete,"),
            ("no.such.config", "1"),
        ];
        for (name, value) in bad {
            assert!(matches!(check(name, value), Err(DynamicConfigError::InvalidConfig(_))), "{name}={value}");
        }
        assert!(validate([("retention.ms", None)].into_iter()).is_err());
    }

    #[test]
    fn invalid_configs_have_kafkas_messages() {
        let message = |name, value| check(name, value).unwrap_err().to_string();
        assert_eq!(
            message("retention.ms", "-2"),
            "Invalid value -2 for configuration retention.ms: Value must be at least -1"
        );
        assert_eq!(message("no.such", "1"), "Unknown topic config name: no.such");
        let lags = [("min.compaction.lag.ms", Some("9")), ("max.compaction.lag.ms", Some("8"))];
        assert!(validate(lags.into_iter()).is_err_and(|e| e.to_string().starts_with("conflict topic config setting")));
    }
}
