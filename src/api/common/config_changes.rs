//! Changes of configs, for AlterConfigs and IncrementalAlterConfigs. Each resource changes completely or not at all.

use std::collections::HashSet;

use milepost_cluster::dynamic_config::{self, ConfigDef, ConfigType, STORAGE_CLASS, topic_class};
use milepost_cluster::dynamic_config::{dead_letters, limits, loggers};
use milepost_cluster::metadata::{
    ARCHIVE_CONFIG, AVOID_IMPAIRED_CONFIG, ConfigResourceId, Configs, DRAIN_CONFIG, MetadataError,
    RESTORE_WINDOW_CONFIG, RootEntry, RootRejection, RootState, TIMESTAMP_TYPE_CONFIG,
};
use milepost_security::{Operation, Permissions};
use milepost_shard::Writer;
use milepost_types::{BrokerId, TopicId};
use milepost_wire::protocol::StrBytes;
use tokio::time::Instant;

use crate::common::error::code_and_message;
use crate::common::topic_names;
use crate::common::{config_resource, topics};
use crate::{AdminError, AdminService, RequestContext};

/// Attempts to apply a change while other clients change the same resource.
const ATTEMPTS_MAX: usize = 16;
/// Resources with configs, not counting topics.
const RESOURCES_MAX: usize = 100_000;

/// Kafka's `AlterConfigOp.OpType`.
pub const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// A change of one config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigChange {
    Set(String),
    Delete,
    /// Adds elements to a list config.
    Append(String),
    /// Removes elements from a list config.
    Subtract(String),
}

/// The requested changes of one resource.
pub struct ResourceChanges {
    pub resource_type: i8,
    pub name: StrBytes,
    /// AlterConfigs removes the configs that the request does not contain.
    pub replace_all: bool,
    pub changes: Result<Vec<(String, ConfigChange)>, AdminError>,
}

impl ResourceChanges {
    /// Leaving a broker does not wait for the log archive: that broker may be the reason why it is stalled.
    fn is_drain(&self) -> bool {
        !self.replace_all
            && matches!(self.changes.as_deref(), Ok([(name, _)]) if name == DRAIN_CONFIG || name == AVOID_IMPAIRED_CONFIG)
    }
}

/// The result for one resource.
pub struct ResourceResult {
    pub resource_type: i8,
    pub name: StrBytes,
    pub error_code: i16,
    pub error_message: Option<StrBytes>,
}

/// Alters the configs of all resources of a request, or only validates the changes.
pub async fn alter_resources(
    context: &RequestContext,
    resources: Vec<ResourceChanges>,
    validate_only: bool,
) -> Vec<ResourceResult> {
    let mut seen = HashSet::new();
    let keys = resources.iter().map(|resource| (resource.resource_type, resource.name.clone()));
    let duplicates: HashSet<(i8, StrBytes)> = keys.filter(|key| !seen.insert(key.clone())).collect();
    let duplicates = &duplicates;
    let deadline = topics::default_deadline();
    let results = topics::map_concurrently(resources, async |resource| {
        let is_duplicate = duplicates.contains(&(resource.resource_type, resource.name.clone()));
        let result = if is_duplicate {
            Err(AdminError::InvalidRequest("Each resource must appear at most once.".into()))
        } else {
            alter(context, &resource, validate_only, deadline).await
        };
        (resource, result)
    });
    let mut results = results.await;
    let changed =
        results.iter_mut().filter(|(resource, result)| result.is_ok() && !validate_only && !resource.is_drain());
    let changed = changed.filter(|(resource, _)| resource.resource_type != config_resource::BROKER_LOGGER);
    let changed = changed.map(|(_, result)| result).collect();
    context.services.admin.fail_unless_archived(changed, deadline).await;
    let results = results.into_iter().map(|(resource, result)| {
        let (error_code, error_message) = code_and_message(&result);
        ResourceResult { resource_type: resource.resource_type, name: resource.name, error_code, error_message }
    });
    results.collect()
}

/// Parses the changes of one resource, given as (name, operation, value).
///
/// # Errors
/// The request changes a config twice, or an operation or value is invalid.
pub fn parse_changes(
    configs: impl Iterator<Item = (StrBytes, i8, Option<StrBytes>)>,
) -> Result<Vec<(String, ConfigChange)>, AdminError> {
    let mut seen = HashSet::new();
    let mut changes = Vec::new();
    let mut nulls = Vec::new();
    for (name, operation, value) in configs {
        if !seen.insert(name.clone()) {
            return Err(AdminError::InvalidRequest("Error due to duplicate config keys".into()));
        }
        let value = value.map(|value| value.to_string());
        let change = match (operation, value) {
            (DELETE, _) => ConfigChange::Delete,
            (SET, Some(value)) => ConfigChange::Set(value),
            (APPEND, Some(value)) => ConfigChange::Append(value),
            (SUBTRACT, Some(value)) => ConfigChange::Subtract(value),
            (SET | APPEND | SUBTRACT, None) => {
                nulls.push(name.to_string());
                continue;
            }
            (other, _) => return Err(AdminError::InvalidRequest(format!("Unknown operations type {other}"))),
        };
        changes.push((name.to_string(), change));
    }
    if !nulls.is_empty() {
        return Err(AdminError::InvalidRequest(format!("Null value not supported for : {}", nulls.join(", "))));
    }
    Ok(changes)
}

/// Repeats the change if another client changes the resource at the same time.
async fn alter(
    context: &RequestContext,
    requested: &ResourceChanges,
    validate_only: bool,
    deadline: Instant,
) -> Result<(), AdminError> {
    let name = requested.name.as_str();
    let changes = requested.changes.as_ref().map_err(AdminError::clone)?;
    config_resource::authorize(&context.permissions, Operation::AlterConfigs, requested.resource_type, name)?;
    let admin = &context.services.admin;
    if config_resource::is_own_logger(admin.cluster.broker_id(), requested.resource_type, name)
        && !requested.replace_all
    {
        return alter_loggers(changes, validate_only);
    }
    for _ in 0..ATTEMPTS_MAX {
        let view = admin.cluster.view();
        let resource = find_resource(&view, admin.cluster.broker_id(), requested.resource_type, name, changes)?;
        reject_security_configs(&resource, changes)?;
        let before = view.configs(&resource).cloned().unwrap_or_default();
        let base = if requested.replace_all { Configs::new() } else { before.clone() };
        let after = apply_changes(&resource, base, changes)?;
        let after = validate(admin, &view, &resource, after)?;
        reject_copied_configs(&view, &resource, &before, &after)?;
        authorize_dead_letters(&context.permissions, &resource, &before, &after)?;
        if validate_only || after == before {
            return Ok(());
        }
        admin.announce_class_change(&view, &resource, [&before, &after], deadline).await?;
        let entry =
            RootEntry::AlterConfigs { resource: resource.clone(), before: before.clone(), after: after.clone() };
        match context.log_and_propose(entry, deadline).await {
            Err(AdminError::Cluster(MetadataError::Rejected(RootRejection::ConfigsChanged))) => {}
            Ok(_) => {
                dynamic_config::warn_of_inactive(&resource, name, &before, &after);
                return Ok(());
            }
            Err(e) => return Err(e),
        }
    }
    Err(RootRejection::ConfigsChanged.into())
}

fn alter_loggers(changes: &[(String, ConfigChange)], validate_only: bool) -> Result<(), AdminError> {
    let levels = changes.iter().map(|(name, change)| match change {
        ConfigChange::Set(level) => Ok((name.as_str(), Some(level.as_str()))),
        ConfigChange::Delete => Ok((name.as_str(), None)),
        _ => Err(AdminError::InvalidRequest("A log level is no list.".into())),
    });
    loggers::alter(&levels.collect::<Result<Vec<_>, _>>()?, validate_only).map_err(AdminError::InvalidConfig)
}

/// The broker writes dead letters in its own name. So whoever directs them must be allowed to read them from the group, and to write
/// them to the topic.
fn authorize_dead_letters(
    permissions: &Permissions,
    resource: &ConfigResourceId,
    before: &Configs,
    after: &Configs,
) -> Result<(), AdminError> {
    let ConfigResourceId::Group(group) = resource else { return Ok(()) };
    let [before, after] = [before, after].map(dead_letters::DeadLetterConfig::in_configs);
    let Some(changed) = after.filter(|after| Some(after) != before.as_ref()) else { return Ok(()) };
    config_resource::authorize(permissions, Operation::Read, config_resource::GROUP, group)?;
    config_resource::authorize(permissions, Operation::Write, config_resource::TOPIC, changed.topic)
}

fn reject_copied_configs(
    view: &RootState,
    resource: &ConfigResourceId,
    before: &Configs,
    after: &Configs,
) -> Result<(), AdminError> {
    let is_changed = |name: &String| dynamic_config::topic::is_mirrored(name) && before.get(name) != after.get(name);
    match resource {
        ConfigResourceId::Topic(id)
            if view.writer(*id) == Writer::Mirror && before.keys().chain(after.keys()).any(is_changed) =>
        {
            Err(AdminError::PolicyViolation(
                "A mirror copies this config. Change it at the source, or promote the topic.",
            ))
        }
        _ => Ok(()),
    }
}

/// Rejects security configs of brokers. Existing ones from earlier versions can still be deleted. Other resources have
/// no such configs.
fn reject_security_configs(resource: &ConfigResourceId, changes: &[(String, ConfigChange)]) -> Result<(), AdminError> {
    let set = changes.iter().filter(|(_, change)| *change != ConfigChange::Delete).map(|(name, _)| name.as_str());
    match resource {
        ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers => Ok(dynamic_config::security::reject(set)?),
        ConfigResourceId::Topic(_) | ConfigResourceId::Group(_) | ConfigResourceId::ClientMetrics(_) => Ok(()),
    }
}

/// Finds the resource to change. As in Kafka, an invalid config is reported before a missing topic.
fn find_resource(
    view: &RootState,
    broker_id: BrokerId,
    resource_type: i8,
    name: &str,
    changes: &[(String, ConfigChange)],
) -> Result<ConfigResourceId, AdminError> {
    if resource_type == config_resource::TOPIC && name.is_empty() {
        return Err(AdminError::InvalidRequest("Default topic resources are not allowed.".into()));
    }
    config_resource::find(view, broker_id, resource_type, name).map_err(|e| match e.with_topic_name(name) {
        AdminError::UnknownTopic(name) => {
            let configs = apply_changes(&ConfigResourceId::Topic(TopicId::ZERO), Configs::new(), changes);
            let validated = configs.and_then(|configs| validate_topic(&configs));
            validated.err().unwrap_or(AdminError::UnknownTopic(name))
        }
        other => other,
    })
}

/// The configs after the changes.
fn apply_changes(
    resource: &ConfigResourceId,
    mut configs: Configs,
    changes: &[(String, ConfigChange)],
) -> Result<Configs, AdminError> {
    for (name, change) in changes {
        let value = match change {
            ConfigChange::Delete => {
                configs.remove(name);
                continue;
            }
            ConfigChange::Set(value) => value.clone(),
            ConfigChange::Append(more) => {
                let mut elements = list_elements(resource, &configs, name, "APPEND")?;
                let mut known: HashSet<String> = elements.iter().cloned().collect();
                elements.extend(more.split(',').map(str::to_owned).filter(|added| known.insert(added.clone())));
                elements.join(",")
            }
            ConfigChange::Subtract(less) => {
                let mut elements = list_elements(resource, &configs, name, "SUBTRACT")?;
                let removed: HashSet<&str> = less.split(',').collect();
                elements.retain(|element| !removed.contains(element.as_str()));
                elements.join(",")
            }
        };
        configs.insert(name.clone(), value);
    }
    Ok(configs)
}

/// The elements of a list config: its value, or its default if it is not set.
fn list_elements(
    resource: &ConfigResourceId,
    configs: &Configs,
    name: &str,
    operation: &str,
) -> Result<Vec<String>, AdminError> {
    let config = match resource {
        ConfigResourceId::Topic(_) => ConfigDef::of_topic(name),
        ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers => {
            dynamic_config::broker::find(name).map(|(config, _)| config)
        }
        ConfigResourceId::Group(_) => ConfigDef::of_group(name),
        // Kafka's controller does not treat these configs as lists, although its brokers do.
        ConfigResourceId::ClientMetrics(_) => None,
    };
    match config {
        Some(config) if config.kind == ConfigType::List => {
            let value = configs.get(name).map_or(config.default, String::as_str);
            Ok(dynamic_config::split_list(value).map(str::to_owned).collect())
        }
        _ => Err(AdminError::InvalidConfig(format!("Can't {operation} to key {name} because its type is not LIST."))),
    }
}

/// Validates the configs and returns them in the form in which they are stored.
fn validate(
    admin: &AdminService,
    view: &RootState,
    resource: &ConfigResourceId,
    configs: Configs,
) -> Result<Configs, AdminError> {
    match resource {
        ConfigResourceId::Topic(id) => {
            let configs = validate_topic(&configs)?;
            check_storage_class(admin, view, *id, &configs)?;
            let configs = topic_class::check_combination(view, admin.config_resolver(view), configs)
                .map_err(AdminError::InvalidConfig)?;
            let was_strict = view.topic(*id).is_some_and(|topic| topic.is_strict());
            return Ok(dynamic_config::topic::check_strict(view, was_strict, configs)?);
        }
        ConfigResourceId::Broker(_) => {
            if let Some(name) = [TIMESTAMP_TYPE_CONFIG, ARCHIVE_CONFIG, AVOID_IMPAIRED_CONFIG, RESTORE_WINDOW_CONFIG]
                .iter()
                .find(|name| configs.contains_key(**name))
            {
                return Err(AdminError::InvalidRequest(format!("{name} can only be set for all brokers.")));
            }
            dynamic_config::broker::validate(&configs)?;
        }
        ConfigResourceId::AllBrokers => dynamic_config::broker::validate(&configs)?,
        ConfigResourceId::Group(_) => {
            dynamic_config::group::validate(
                view,
                admin.config.static_configs.clone(),
                view.configs(resource),
                &configs,
            )?;
            check_dead_letter_topic(&configs)?;
        }
        ConfigResourceId::ClientMetrics(_) => dynamic_config::client_metrics::validate(&configs)?,
    }
    limits::check_change(view, resource, &configs).map_err(AdminError::InvalidRequest)?;
    topic_class::check_default(view, &admin.config.storage_classes, &configs).map_err(AdminError::InvalidRequest)?;
    if view.configs(resource).is_none() && view.configured_resources().count() >= RESOURCES_MAX {
        return Err(AdminError::InvalidRequest(format!(
            "The cluster has configs for {RESOURCES_MAX} resources, which is the maximum."
        )));
    }
    Ok(configs)
}

/// The rest is checked for each letter, because the topic and the configs of the cluster may be set later.
fn check_dead_letter_topic(configs: &Configs) -> Result<(), AdminError> {
    let name = configs.get(dead_letters::TOPIC_NAME).map_or("", |name| name.trim());
    if name.starts_with("__") || (!name.is_empty() && topic_names::validate(name).is_err()) {
        let message = format!("{} must be a valid topic name that does not begin with __.", dead_letters::TOPIC_NAME);
        return Err(AdminError::InvalidConfig(message));
    }
    Ok(())
}

fn validate_topic(configs: &Configs) -> Result<Configs, AdminError> {
    let configs = configs.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
    Ok(dynamic_config::topic::validate(configs)?)
}

/// Rejects a change to a storage class for which this broker has no store.
fn check_storage_class(
    admin: &AdminService,
    view: &RootState,
    topic: TopicId,
    configs: &Configs,
) -> Result<(), AdminError> {
    let topic = view.topic(topic).ok_or(RootRejection::UnknownTopic)?;
    let resolver = admin.config_resolver(view);
    let old_class = resolver.topic_value(&topic.configs, STORAGE_CLASS);
    let new_class = resolver.topic_value(configs, STORAGE_CLASS);
    if old_class != new_class {
        topic_class::check_class(view, &admin.config.storage_classes, new_class).map_err(AdminError::InvalidConfig)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::ErrorCode;

    use super::*;
    use crate::common::sample;

    fn text(text: &'static str) -> StrBytes {
        StrBytes::from_static_str(text)
    }

    fn after(
        resource: &ConfigResourceId,
        before: &[(&str, &str)],
        change: ConfigChange,
        name: &str,
    ) -> Result<Option<String>, AdminError> {
        let before: Configs = before.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        apply_changes(resource, before, &[(name.to_owned(), change)]).map(|configs| configs.get(name).cloned())
    }

    #[test]
    fn append_and_subtract_start_from_the_current_value() {
        let topic = ConfigResourceId::Topic(TopicId::ZERO);
        let policy =
            |before: &[(&str, &str)], change| after(&topic, before, change, "cleanup.policy").unwrap().unwrap();
        // Not set: Kafka starts from the default.
        assert_eq!(policy(&[], ConfigChange::Append("compact".into())), "delete,compact");
        assert_eq!(
            policy(&[("cleanup.policy", "compact")], ConfigChange::Append("compact,delete".into())),
            "compact,delete"
        );
        assert_eq!(policy(&[("cleanup.policy", "compact,delete")], ConfigChange::Subtract("delete".into())), "compact");
        assert_eq!(policy(&[], ConfigChange::Subtract("delete".into())), "");
        let error = after(&topic, &[], ConfigChange::Append("1".into()), "retention.ms").unwrap_err();
        assert_eq!(error.to_string(), "Can't APPEND to key retention.ms because its type is not LIST.");
        let subscription = ConfigResourceId::ClientMetrics("s".into());
        let error = after(&subscription, &[], ConfigChange::Append("a".into()), "metrics").unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidConfig);
        let group = ConfigResourceId::Group("g".into());
        assert!(after(&group, &[], ConfigChange::Subtract("1".into()), "no.such").is_err());
    }

    #[test]
    fn long_lists_are_changed() {
        let topic = ConfigResourceId::Topic(TopicId::ZERO);
        let list = (0..100_000).map(|element| element.to_string()).collect::<Vec<_>>().join(",");
        let name = "leader.replication.throttled.replicas";
        let added = after(&topic, &[], ConfigChange::Append(list.clone()), name).unwrap();
        assert_eq!(added, Some(list.clone()));
        let removed = after(&topic, &[(name, list.as_str())], ConfigChange::Subtract(list.clone()), name).unwrap();
        assert_eq!(removed, Some(String::new()));
    }

    #[test]
    fn configs_are_set_and_deleted() {
        let broker = ConfigResourceId::AllBrokers;
        assert_eq!(after(&broker, &[], ConfigChange::Set("5".into()), "a").unwrap(), Some("5".to_owned()));
        assert_eq!(after(&broker, &[("a", "5")], ConfigChange::Delete, "a").unwrap(), None);
        assert_eq!(after(&broker, &[], ConfigChange::Delete, "a").unwrap(), None);
    }

    #[test]
    fn invalid_configs_are_reported_before_missing_topics() {
        let view = sample::cluster(&["a"]);
        let code = |name, changes: &[(String, ConfigChange)]| {
            find_resource(&view, BrokerId(0), config_resource::TOPIC, name, changes).unwrap_err().code()
        };
        let set = |name: &str, value: &str| [(name.to_owned(), ConfigChange::Set(value.to_owned()))];
        assert_eq!(code("t", &[]), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code("t", &set("retention.ms", "5")), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code("t", &set("retention.ms", "x")), ErrorCode::InvalidConfig);
        assert_eq!(code("t", &set("no.such", "5")), ErrorCode::InvalidConfig);
        assert_eq!(code("a b", &set("no.such", "5")), ErrorCode::InvalidTopic);
        assert_eq!(code("", &set("no.such", "5")), ErrorCode::InvalidRequest);
    }

    #[test]
    fn contradictory_changes_are_rejected() {
        let set = |name, operation, value: Option<&'static str>| (text(name), operation, value.map(text));
        let error_message = |configs: Vec<(StrBytes, i8, Option<StrBytes>)>| {
            let error = parse_changes(configs.into_iter()).unwrap_err();
            assert_eq!(error.code(), ErrorCode::InvalidRequest);
            error.to_string()
        };
        assert_eq!(
            error_message(vec![set("a", SET, Some("1")), set("a", DELETE, None)]),
            "Error due to duplicate config keys"
        );
        assert_eq!(
            error_message(vec![set("a", SET, None), set("b", APPEND, None)]),
            "Null value not supported for : a, b"
        );
        assert_eq!(error_message(vec![set("a", 4, Some("1"))]), "Unknown operations type 4");
    }
}
