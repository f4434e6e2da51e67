//! Validates new topics, proposes changes to the root shard, and waits for their result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milepost_cluster::controller::create_missing_shards;
use milepost_cluster::dynamic_config::{self, STORAGE_CLASS, topic_class};
use milepost_cluster::metadata::{
    ConfigResourceId, NewTopic, RootEntry, RootRejection, RootResponse, RootState, Topic,
};
use milepost_shard::group::streams::InternalTopic;
use milepost_types::TopicId;
use milepost_wire::server::yield_after_long_poll;
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use crate::common::{internal_topics, replica_assignment, topic_names};
use crate::{AdminConfig, AdminError, AdminService, CONCURRENT_TOPICS_MAX, PARTITIONS_MAX, REQUEST_TIMEOUT_MAX};

/// Shortest timeout, also for requests with a timeout of zero.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const SHARD_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Below the 30 s after which clients give up, so that they receive the error.
const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(25);
const DEFAULT_REPLICAS: usize = 3;

/// The deadline of a request, within the limits of the broker.
pub fn deadline(timeout_ms: i32) -> Instant {
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    Instant::now() + timeout.clamp(REQUEST_TIMEOUT_MIN, REQUEST_TIMEOUT_MAX)
}

/// The deadline of a request without a timeout field.
pub fn default_deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT_DEFAULT
}

/// Processes the elements concurrently, with a limit. The results keep the order of the elements.
pub async fn map_concurrently<T, R, F: Future<Output = R>>(
    elements: impl IntoIterator<Item = T>,
    process: impl Fn(T) -> F,
) -> Vec<R> {
    let mut pending = stream::iter(elements).map(process).buffered(CONCURRENT_TOPICS_MAX);
    let mut results = Vec::new();
    while let Some(result) = pending.next().await {
        results.push(result);
        // Elements that are invalid, unchanged or only validated never wait.
        yield_after_long_poll().await;
    }
    results
}

/// The partitions that a request selects, by topic.
pub fn partitions_by_topic(requested: impl Iterator<Item = (TopicName, Vec<i32>)>) -> BTreeMap<String, BTreeSet<i32>> {
    let mut topics: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for (name, indexes) in requested {
        topics.entry(name.to_string()).or_default().extend(indexes);
    }
    topics
}

/// The error for a topic name that a request contains twice.
pub fn duplicate_name() -> AdminError {
    AdminError::InvalidRequest("Duplicate topic name.".into())
}

/// A request for a topic that the broker creates for a group. Numbers below 1 get their defaults.
pub fn creatable(name: &str, topic: &InternalTopic) -> CreatableTopic {
    let configs = topic.configs.clone().into_iter();
    let configs = configs
        .map(|(name, value)| CreatableTopicConfig::default().with_name(name.into()).with_value(Some(value.into())));
    CreatableTopic::default()
        .with_name(TopicName(name.to_owned().into()))
        .with_num_partitions(if topic.partitions > 0 { topic.partitions } else { -1 })
        .with_replication_factor(if topic.replication_factor > 0 { topic.replication_factor } else { -1 })
        .with_configs(configs.collect())
}

/// Validates a new topic and replaces missing values by their defaults.
///
/// # Errors
/// Kafka's errors for invalid topics.
pub fn validate_new_topic(
    view: &RootState,
    config: &AdminConfig,
    requested: &CreatableTopic,
) -> Result<NewTopic, AdminError> {
    topic_names::validate(&requested.name)?;
    internal_topics::reject_reserved(&requested.name)?;
    if view.topic_by_name(&requested.name).is_some() {
        return Err(RootRejection::TopicExists.into());
    }
    topic_names::reject_collision(view, &requested.name)?;
    let assignments =
        if requested.assignments.is_empty() { Vec::new() } else { replica_assignment::for_new_topic(view, requested)? };
    let (partitions, replication_factor) = match assignments.first() {
        Some(replicas) => (assignments.len() as i32, replicas.len() as u16),
        None => {
            if requested.replication_factor < -1 || requested.replication_factor == 0 {
                return Err(invalid_replication_factor());
            }
            let partitions = match (requested.num_partitions, config.internal_topic_partitions(&requested.name)) {
                (-1, Some(partitions)) => partitions,
                (requested, _) => partitions(config, requested)?,
            };
            match requested.replication_factor {
                -1 if config.internal_topic_partitions(&requested.name).is_some() => {
                    (partitions, internal_replication_factor(view, config)?)
                }
                factor => (partitions, replication_factor(view, config, factor)?),
            }
        }
    };
    Ok(NewTopic {
        id: Uuid::new_v4().into(),
        name: requested.name.to_string(),
        partitions,
        replication_factor,
        assignments,
        configs: dynamic_config::topic::check_strict(view, false, configs(view, config, requested)?)?,
    })
}

fn configs(
    view: &RootState,
    config: &AdminConfig,
    requested: &CreatableTopic,
) -> Result<BTreeMap<String, String>, AdminError> {
    // If a config is given twice, the last value counts.
    let configs: BTreeMap<&str, Option<&str>> =
        requested.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref())).collect();
    let configs = dynamic_config::topic::validate(configs.into_iter())?;
    if let Some(class) = configs.get(STORAGE_CLASS) {
        topic_class::check_class(view, &config.storage_classes, class).map_err(AdminError::InvalidConfig)?;
    }
    // No broker has this id, so only the defaults of all brokers count.
    let resolver = config.static_configs.resolver(view, milepost_types::BrokerId(-1));
    topic_class::check_combination(view, resolver, configs).map_err(AdminError::InvalidConfig)
}

fn partitions(config: &AdminConfig, requested: i32) -> Result<i32, AdminError> {
    match requested {
        -1 => Ok(config.num_partitions),
        1..=PARTITIONS_MAX => Ok(requested),
        _ if requested > 0 => {
            Err(AdminError::InvalidPartitions(format!("A topic has at most {PARTITIONS_MAX} partitions.")))
        }
        _ => {
            Err(AdminError::InvalidPartitions("Number of partitions was set to an invalid non-positive value.".into()))
        }
    }
}

/// As in Kafka, brokers that are down count too. Otherwise a topic that is created while a broker is down would have a
/// replica too few, permanently. The topic is placed on existing shards, and the root shard rejects it if there are
/// none.
pub fn replication_factor(view: &RootState, config: &AdminConfig, requested: i16) -> Result<u16, AdminError> {
    let brokers = view.brokers().count();
    let factor = if requested == -1 { config.default_replication_factor } else { requested };
    let factor = if factor == -1 { brokers.clamp(1, DEFAULT_REPLICAS) as i16 } else { factor };
    match u16::try_from(factor) {
        Ok(factor) if factor > 0 && usize::from(factor) <= brokers => Ok(factor),
        Ok(factor) if factor > 0 => {
            let message = format!(
                "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} cannot be \
                 reached because only {brokers} broker(s) are registered."
            );
            Err(AdminError::InvalidReplicationFactor(message))
        }
        _ => Err(invalid_replication_factor()),
    }
}

/// The groups and transactions of all topics depend on the internal ones, so a lower default does not apply to them.
pub(super) fn internal_replication_factor(view: &RootState, config: &AdminConfig) -> Result<u16, AdminError> {
    let (factor, safe) = (replication_factor(view, config, -1)?, DEFAULT_REPLICAS as u16);
    let is_possible = view.automatic_shards(safe).next().is_some()
        || view.brokers().filter(|broker| view.is_available(broker)).count() >= DEFAULT_REPLICAS;
    Ok(if is_possible { factor.max(safe) } else { factor })
}

fn invalid_replication_factor() -> AdminError {
    let message = "Replication factor must be larger than 0, or -1 to use the default value.";
    AdminError::InvalidReplicationFactor(message.into())
}

impl AdminService {
    /// With `auto_restore`, a shard that loses its majority with one disk would have the whole cluster restored.
    ///
    /// # Errors
    /// Too few replicas are assigned manually.
    pub(crate) fn with_enough_replicas(&self, new: NewTopic) -> Result<NewTopic, AdminError> {
        let needed = DEFAULT_REPLICAS as u16;
        let is_possible = self.cluster.view().brokers().count() >= DEFAULT_REPLICAS;
        if !self.auto_restore || !is_possible || new.replication_factor >= needed {
            Ok(new)
        } else if new.assignments.is_empty() {
            Ok(NewTopic { replication_factor: needed, ..new })
        } else {
            let message = format!("With auto_restore, each partition needs at least {needed} replicas.");
            Err(AdminError::InvalidReplicaAssignment(message))
        }
    }

    /// Proposes a change to the root shard, and waits until it is applied on this broker.
    pub async fn propose(&self, entry: RootEntry, deadline: Instant) -> Result<RootResponse, AdminError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        Ok(self.cluster.propose(entry, timeout).await?)
    }

    /// Creates the topic and waits until all partitions are live.
    pub async fn create_topic(&self, new: NewTopic, deadline: Instant) -> Result<Arc<Topic>, AdminError> {
        let id = new.id;
        let partitions = new.partitions;
        if new.assignments.is_empty() {
            self.wait_for_shards(new.replication_factor, deadline).await?;
        }
        self.propose(RootEntry::CreateTopic(new.clone()), deadline).await?;
        dynamic_config::warn_of_inactive(&ConfigResourceId::Topic(id), &new.name, &BTreeMap::new(), &new.configs);
        self.wait_until_live(id, partitions, deadline).await
    }

    /// Creates the missing shards. Without any, the root shard would reject a topic too. But clients retry automatic topic
    /// creation, and each attempt would add an entry to its log.
    pub(crate) async fn wait_for_shards(&self, replication_factor: u16, deadline: Instant) -> Result<(), AdminError> {
        let created = async {
            loop {
                create_missing_shards(&self.cluster, replication_factor).await;
                let view = self.cluster.view();
                if view.automatic_shards(view.planned_factor(replication_factor)).next().is_some() {
                    return Ok(());
                } else if view.brokers().filter(|broker| broker.alive && !view.is_draining(broker.id)).count()
                    < usize::from(replication_factor)
                {
                    return Err(RootRejection::NoShard.into());
                }
                sleep(SHARD_RETRY_PAUSE).await;
            }
        };
        timeout_at(deadline, created).await.map_err(|_| AdminError::TimedOut)?
    }

    /// Waits until the topic has this many live partitions.
    pub(crate) async fn wait_until_live(
        &self,
        id: TopicId,
        partitions: i32,
        deadline: Instant,
    ) -> Result<Arc<Topic>, AdminError> {
        let mut applied = self.cluster.root().applied();
        loop {
            // Marks the current state as seen before it is read, so that no later change is missed.
            applied.borrow_and_update();
            match self.cluster.view().topic(id) {
                Some(topic) if topic.deleting => return Err(RootRejection::UnknownTopic.into()),
                Some(topic) if topic.live_partitions >= partitions => return Ok(topic.clone()),
                Some(_) => {}
                None => return Err(RootRejection::UnknownTopic.into()),
            }
            // The channel closes only when the process ends.
            let Ok(Ok(())) = timeout_at(deadline, applied.changed()).await else { return Err(AdminError::TimedOut) };
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopicConfig};
    use milepost_wire::protocol::{ErrorCode, StrBytes};

    use super::*;
    use crate::common::sample;

    fn requested(name: &'static str, partitions: i32, factor: i16) -> CreatableTopic {
        let name = StrBytes::from_static_str(name).into();
        CreatableTopic::default().with_name(name).with_num_partitions(partitions).with_replication_factor(factor)
    }

    #[test]
    fn a_default_of_one_replica_does_not_apply_to_internal_topics() {
        let config = AdminConfig { default_replication_factor: 1, ..sample::admin_config() };
        for (zones, name, factor) in [(3, "t", 1), (3, "__consumer_offsets", 3), (2, "__consumer_offsets", 1)] {
            let view = sample::cluster(&["a", "b", "c"][..zones]);
            assert_eq!(
                validate_new_topic(&view, &config, &requested(name, -1, -1)).unwrap().replication_factor,
                factor
            );
        }
    }

    fn code(view: &RootState, requested: &CreatableTopic) -> ErrorCode {
        validate_new_topic(view, &sample::admin_config(), requested).unwrap_err().code()
    }

    #[test]
    fn missing_values_are_replaced_by_the_brokers_defaults() {
        let two = validate_new_topic(&sample::cluster(&["a", "b"]), &sample::admin_config(), &requested("t", -1, -1))
            .unwrap();
        assert_eq!((two.partitions, two.replication_factor), (4, 2));
        let five =
            validate_new_topic(&sample::cluster(&["a"; 5]), &sample::admin_config(), &requested("t", 7, -1)).unwrap();
        assert_eq!((five.partitions, five.replication_factor), (7, 3));
        assert_ne!(two.id, five.id);
    }

    #[test]
    fn invalid_topics_are_rejected_with_kafkas_error_code() {
        let mut view = sample::cluster(&["a", "b"]);
        sample::topic(&mut view, "there", 1, 1, 1);
        sample::topic(&mut view, "there_too", 2, 1, 1);
        assert_eq!(code(&view, &requested("there", 1, 1)), ErrorCode::TopicAlreadyExists);
        assert_eq!(code(&view, &requested("there.too", 1, 1)), ErrorCode::InvalidTopic);
        assert_eq!(code(&view, &requested("", 1, 1)), ErrorCode::InvalidTopic);
        for partitions in [0, -2, PARTITIONS_MAX + 1, i32::MIN] {
            assert_eq!(code(&view, &requested("t", partitions, 1)), ErrorCode::InvalidPartitions);
        }
        for factor in [0, -2, 3, i16::MIN] {
            assert_eq!(code(&view, &requested("t", 1, factor)), ErrorCode::InvalidReplicationFactor);
        }
        assert_eq!(code(&view, &requested("t", 0, 0)), ErrorCode::InvalidReplicationFactor);
        assert_eq!(code(&view, &requested("t", 0, 3)), ErrorCode::InvalidPartitions);
        assert_eq!(code(&view, &requested("__cluster_metadata", 1, 1)), ErrorCode::InvalidRequest);
        let assigned = requested("t", -1, -1).with_assignments(vec![CreatableReplicaAssignment::default()]);
        assert_eq!(code(&view, &assigned), ErrorCode::InvalidReplicaAssignment);
        assert_eq!(code(&view, &requested("t", 1, 1).with_configs(vec![retention(None)])), ErrorCode::InvalidConfig);
    }

    fn retention(value: Option<&'static str>) -> CreatableTopicConfig {
        let config = CreatableTopicConfig::default().with_name(StrBytes::from_static_str("retention.ms"));
        config.with_value(value.map(StrBytes::from_static_str))
    }

    #[test]
    fn the_last_value_of_a_duplicate_config_counts() {
        let view = sample::cluster(&["a"]);
        let duplicate = |first, last| requested("t", 1, 1).with_configs(vec![retention(first), retention(last)]);
        let new = validate_new_topic(&view, &sample::admin_config(), &duplicate(Some("x"), Some("5"))).unwrap();
        assert_eq!(new.configs["retention.ms"], "5");
        assert_eq!(code(&view, &duplicate(Some("5"), Some("x"))), ErrorCode::InvalidConfig);
    }

    #[test]
    fn a_broker_that_is_down_does_not_lower_the_replication_factor() {
        let mut view = sample::cluster(&["a", "b", "c"]);
        sample::set_dead(&mut view, 1);
        for factor in [-1, 3] {
            assert_eq!(
                validate_new_topic(&view, &sample::admin_config(), &requested("t", 1, factor))
                    .unwrap()
                    .replication_factor,
                3
            );
        }
    }

    #[tokio::test]
    async fn results_keep_the_order_of_the_elements() {
        let done = map_concurrently(0..100u64, |i| async move {
            tokio::task::yield_now().await;
            i
        });
        assert_eq!(done.await, (0..100).collect::<Vec<_>>());
    }
}
