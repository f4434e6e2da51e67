use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use milepost_cluster::dynamic_config::schema_ids::{self, SCHEMA_IDS};
use milepost_cluster::dynamic_config::{
    CleanupPolicy, ConfigResolver, LATENCY, StaticBrokerConfigs, TopicClass, topic_class,
};
use milepost_cluster::metadata::{MirrorState, MirrorTopic, RootState, Topic};
use milepost_types::{BrokerId, Timestamp, TopicId};
use milepost_wire::batch::{BatchRules, Codec, Compression, records};
use milepost_wire::protocol::ErrorCode;

/// First Produce version that allows zstd (KIP-110).
const ZSTD_VERSION: i16 = 7;

/// The topic configs that apply to produced batches.
#[derive(Debug, Clone)]
pub(super) struct TopicProduceConfig {
    pub rules: BatchRules,
    /// Sorted. Values must have one of them.
    pub schema_ids: Option<Arc<[i32]>>,
    /// The limits for timestamps, relative to the time of the request.
    before_max_ms: Timestamp,
    after_max_ms: Timestamp,
    pub class: TopicClass,
    /// The error for all batches, if a mirror writes the topic or it is demoted.
    pub refusal: Option<ErrorCode>,
    /// Requests with `acks=1` do not wait for the store.
    pub acknowledges_early: bool,
    /// The batches wait for an object with others.
    pub is_relaxed: bool,
    /// The response waits for the log archive.
    pub is_strict: bool,
    pub min_insync_replicas: usize,
    /// Largest size of all batches of one request for a partition. Kafka's limit is `segment.bytes`.
    pub append_bytes_max: usize,
    /// The codec that batches are stored with. `None` keeps the producer's codec.
    pub compression: Option<Compression>,
}

/// The configs of topics, resolved once for each version of the cluster metadata.
pub struct TopicProduceConfigs {
    static_configs: StaticBrokerConfigs,
    broker: BrokerId,
    cache: Mutex<ConfigCache>,
}

#[derive(Default)]
struct ConfigCache {
    /// Its address identifies the version: `Arc::make_mut` moves a state that has a weak reference.
    view: Weak<RootState>,
    topics: HashMap<TopicId, TopicProduceConfig>,
}

impl TopicProduceConfigs {
    /// `static_configs` are the broker defaults for topic configs that are not set.
    pub fn new(static_configs: StaticBrokerConfigs, broker: BrokerId) -> TopicProduceConfigs {
        TopicProduceConfigs { static_configs, broker, cache: Mutex::default() }
    }

    /// The config for a request of this version that arrives `now`.
    pub(super) fn get(&self, topic: &Topic, view: &Arc<RootState>, version: i16, now: Timestamp) -> TopicProduceConfig {
        let mut cache = self.cache.lock().expect("no holder panics");
        if cache.view.as_ptr() != Arc::as_ptr(view) {
            *cache = ConfigCache { view: Arc::downgrade(view), topics: HashMap::new() };
        }
        let resolve = || TopicProduceConfig::of(topic, view, self.static_configs.resolver(view, self.broker));
        let mut config = cache.topics.entry(topic.id).or_insert_with(resolve).clone();
        config.rules.zstd_allowed = version >= ZSTD_VERSION;
        config.rules.timestamp_max = now.saturating_add(config.after_max_ms);
        // The default is i64::MAX, which means no limit.
        let earliest = now.checked_sub(config.before_max_ms).filter(|earliest| *earliest > 0);
        config.rules.timestamp_min = earliest.unwrap_or(Timestamp::MIN);
        config
    }
}

impl TopicProduceConfig {
    /// Without the rules that depend on the request.
    fn of(topic: &Topic, view: &RootState, resolver: ConfigResolver<'_>) -> TopicProduceConfig {
        let number = |name: &str| resolver.topic_number(&topic.configs, name);
        let text = |name: &str| resolver.topic_value(&topic.configs, name);
        let size = |name: &str| usize::try_from(number(name)).unwrap_or(0);
        TopicProduceConfig {
            rules: BatchRules {
                log_append_time: view.uses_append_time(topic),
                message_bytes_max: size("max.message.bytes"),
                keys_required: CleanupPolicy::of(&topic.configs, resolver).compacts,
                inflated_bytes_max: size("max.decompressed.message.bytes").min(records::INFLATED_BYTES_MAX),
                ..BatchRules::default()
            },
            schema_ids: Some(schema_ids::allowed(text(SCHEMA_IDS))).filter(|ids| !ids.is_empty()).map(Arc::from),
            before_max_ms: number("message.timestamp.before.max.ms"),
            after_max_ms: number("message.timestamp.after.max.ms"),
            refusal: view.mirror_topic(topic.id).and_then(|copy| refusal(copy)),
            class: TopicClass::of(&topic.configs, resolver),
            acknowledges_early: topic_class::acknowledges_early(&topic.configs, resolver),
            is_relaxed: text(LATENCY) == "relaxed",
            is_strict: topic.is_strict(),
            min_insync_replicas: size("min.insync.replicas"),
            append_bytes_max: size("segment.bytes"),
            compression: compression(text("compression.type"), |codec| {
                number(&format!("compression.{codec}.level")) as i32
            }),
        }
    }
}

/// Retriable during a promotion, so that producers can be restarted one by one.
fn refusal(copy: &MirrorTopic) -> Option<ErrorCode> {
    match copy.state {
        MirrorState::Promoted if copy.is_applied => None,
        MirrorState::Promoted | MirrorState::Promoting(_) => Some(ErrorCode::NotEnoughReplicas),
        MirrorState::Mirroring | MirrorState::Failed(_) | MirrorState::ReadOnly => Some(ErrorCode::PolicyViolation),
    }
}

fn compression(compression_type: &str, level: impl Fn(&str) -> i32) -> Option<Compression> {
    let codec = match compression_type {
        "uncompressed" => Codec::None,
        "gzip" => Codec::Gzip,
        "snappy" => Codec::Snappy,
        "lz4" => Codec::Lz4,
        "zstd" => Codec::Zstd,
        _ => return None,
    };
    let level = if matches!(codec, Codec::Gzip | Codec::Lz4 | Codec::Zstd) { level(compression_type) } else { 0 };
    Some(Compression { codec, level })
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::{ConfigResourceId, Configs, NewTopic, RootEntry};
    use milepost_types::NodeId;

    use super::*;

    fn view_with_topic(configs: &[(&str, &str)]) -> Arc<RootState> {
        let mut view = RootState::default();
        view.apply(RootEntry::CreateShard { replication_factor: 1, voters: vec![NodeId(1)], preferred: NodeId(1) });
        let configs: Configs = configs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let id = TopicId::from_bytes([1; 16]);
        view.apply(RootEntry::CreateTopic(NewTopic {
            id,
            name: "t".into(),
            partitions: 1,
            replication_factor: 1,
            assignments: Vec::new(),
            configs,
        }));
        Arc::new(view)
    }

    fn get(configs: &TopicProduceConfigs, view: &Arc<RootState>, now: Timestamp) -> TopicProduceConfig {
        configs.get(view.topic_by_name("t").unwrap(), view, 9, now)
    }

    fn topic_config(configs: &[(&str, &str)]) -> TopicProduceConfig {
        let view = view_with_topic(configs);
        get(&TopicProduceConfigs::new(StaticBrokerConfigs::default(), BrokerId(0)), &view, 1_000_000)
    }

    #[test]
    fn cached_configs_follow_the_time_and_changes_of_the_metadata() {
        let configs = TopicProduceConfigs::new(StaticBrokerConfigs::default(), BrokerId(0));
        let mut view = view_with_topic(&[]);
        assert_eq!([0, 5].map(|now| get(&configs, &view, now).rules.timestamp_max), [3_600_000, 3_600_005]);
        let after = Configs::from([("message.max.bytes".to_owned(), "77".to_owned())]);
        let entry = RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after };
        // As in the state machine of the root shard.
        Arc::make_mut(&mut view).apply(entry);
        assert_eq!(get(&configs, &view, 0).rules.message_bytes_max, 77);
    }

    #[test]
    fn a_topic_without_configs_has_kafkas_defaults() {
        let config = topic_config(&[]);
        let rules = &config.rules;
        assert_eq!((rules.message_bytes_max, rules.timestamp_min), (1_048_588, Timestamp::MIN));
        assert_eq!(
            (rules.timestamp_max, rules.log_append_time, rules.keys_required),
            (1_000_000 + 3_600_000, false, false)
        );
        assert_eq!((config.min_insync_replicas, config.compression, config.append_bytes_max), (1, None, 1 << 30));
    }

    #[test]
    fn topic_configs_override_the_defaults() {
        let config = topic_config(&[
            ("message.timestamp.before.max.ms", "1000"),
            ("message.timestamp.type", "LogAppendTime"),
            ("cleanup.policy", "delete, compact"),
            ("compression.type", "zstd"),
            ("compression.zstd.level", "-5"),
        ]);
        assert_eq!((config.rules.timestamp_min, config.rules.log_append_time), (999_000, true));
        assert!(config.rules.keys_required);
        assert_eq!(config.compression, Some(Compression { codec: Codec::Zstd, level: -5 }));
        assert_eq!(topic_config(&[("compression.type", "uncompressed")]).compression.unwrap().codec, Codec::None);
    }
}
