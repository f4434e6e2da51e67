use std::collections::HashSet;

use bytes::Bytes;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use milepost_cluster::dynamic_config::client_metrics::CLIENT_METRICS_CONFIGS;
use milepost_cluster::dynamic_config::{ConfigDef, ConfigSource, ConfigType, broker, topic};
use milepost_cluster::dynamic_config::{group, loggers};
use milepost_cluster::metadata::{ConfigResourceId, Configs, RootState};
use milepost_security::Operation;
use milepost_types::BrokerId;
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::config_resource;
use crate::common::error::code_and_message;
use crate::common::topic_names::distinct;
use crate::{AdminConfig, AdminError, ApiResult, RequestContext};

/// Resources that one request can describe, not counting topics. Groups and client metrics have configs under every
/// name, so the response to a small request could otherwise have gigabytes. Tools request them one by one.
const RESOURCES_MAX: usize = 1000;

/// A config of a resource, with its value and all synonyms.
struct DescribedConfig {
    name: String,
    kind: ConfigType,
    documentation: &'static str,
    read_only: bool,
    /// True for configs of unknown type: the value may be a secret, and is not returned.
    sensitive: bool,
    /// (config name, value, source) in order of precedence; never empty. A config may have no value.
    values: Vec<(String, Option<String>, ConfigSource)>,
}

/// DescribeConfigs (API 32, KIP-133, KIP-226).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_configs(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: DescribeConfigsRequest = decode(version, body)?;
    let view = admin.cluster.view();
    let results = limit_resources(&request.resources).map(|(resource, allowed)| {
        let operation = Operation::DescribeConfigs;
        let name = resource.resource_name.as_str();
        let authorized = allowed
            .and_then(|()| config_resource::authorize(&context.permissions, operation, resource.resource_type, name));
        let described = authorized.and_then(|()| describe(&view, &admin.config, admin.cluster.broker_id(), resource));
        let (code, message) = code_and_message(&described);
        let keys: HashSet<&str> = resource.configuration_keys.iter().flatten().map(|key| key.as_str()).collect();
        let is_requested = |config: &DescribedConfig| keys.is_empty() || keys.contains(config.name.as_str());
        let configs = described.unwrap_or_default().into_iter().filter(is_requested);
        let configs = configs.map(|c| c.into_response(request.include_synonyms, request.include_documentation));
        DescribeConfigsResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_configs(configs.collect())
    });
    encode(version, &DescribeConfigsResponse::default().with_results(results.collect()))
}

/// Each requested resource once, with an error for those beyond the limit.
fn limit_resources(
    requested: &[DescribeConfigsResource],
) -> impl Iterator<Item = (&DescribeConfigsResource, Result<(), AdminError>)> {
    let mut count = 0;
    let resources = distinct(requested, |resource| (resource.resource_type, resource.resource_name.clone()));
    resources.map(move |resource| {
        let is_topic = resource.resource_type == config_resource::TOPIC;
        count += usize::from(!is_topic);
        if is_topic || count <= RESOURCES_MAX {
            return (resource, Ok(()));
        }
        let message = format!("A request can describe {RESOURCES_MAX} resources that are not topics.");
        (resource, Err(AdminError::InvalidRequest(message)))
    })
}

fn describe(
    view: &RootState,
    admin_config: &AdminConfig,
    broker_id: BrokerId,
    requested: &DescribeConfigsResource,
) -> Result<Vec<DescribedConfig>, AdminError> {
    if config_resource::is_own_logger(broker_id, requested.resource_type, &requested.resource_name) {
        let logger = |(name, level): (String, &str)| DescribedConfig {
            values: vec![(name.clone(), Some(level.to_owned()), ConfigSource::DynamicBroker)],
            name,
            kind: ConfigType::String,
            documentation: "",
            read_only: false,
            sensitive: false,
        };
        return Ok(loggers::levels().into_iter().map(logger).collect());
    }
    let resource = config_resource::find(view, broker_id, requested.resource_type, &requested.resource_name)?;
    let none = Configs::new();
    let own = view.configs(&resource).unwrap_or(&none);
    let resolver = admin_config.static_configs.resolver(view, broker_id);
    // Configs with defaults from the broker configs.
    let inheriting = |config: &'static ConfigDef| {
        let own = (own, config_resource::dynamic_source(&resource));
        DescribedConfig::of(config, resolver.synonyms(Some(own), config))
    };
    Ok(match &resource {
        ConfigResourceId::Topic(_) => topic::described(own).map(inheriting).collect(),
        ConfigResourceId::Group(_) => group::GROUP_CONFIGS.iter().map(inheriting).collect(),
        ConfigResourceId::ClientMetrics(_) => CLIENT_METRICS_CONFIGS.iter().map(inheriting).collect(),
        // Only the cluster-wide dynamic configs.
        ConfigResourceId::AllBrokers => {
            own.iter().map(|(name, value)| dynamic(name, value, ConfigSource::DynamicDefaultBroker)).collect()
        }
        ConfigResourceId::Broker(_) => {
            let known = broker::all().map(|(name, config, dynamic)| {
                let default = (!config.no_broker_default).then_some((name, config.default, ConfigSource::Default));
                let values = resolver.broker_synonyms(name).chain(default);
                DescribedConfig { name: name.to_owned(), read_only: !dynamic, ..DescribedConfig::of(config, values) }
            });
            // As in Kafka, the configs of the authorizer and the throttles are only listed if they are set.
            let is_throttle =
                |name: &str| name.ends_with(".throttled.rate") || name.starts_with("replica.alter.log.dirs.");
            let known = known.filter(|config| {
                !config.sensitive && !is_throttle(&config.name) || config.values[0].2 != ConfigSource::Default
            });
            let unknown = own.iter().filter(|(name, _)| broker::find(name).is_none());
            known.chain(unknown.map(|(name, value)| dynamic(name, value, ConfigSource::DynamicBroker))).collect()
        }
    })
}

/// A dynamic broker config. Unknown ones may belong to a Kafka plugin.
fn dynamic(name: &str, value: &str, source: ConfigSource) -> DescribedConfig {
    let known = broker::find(name).map(|(config, _)| config);
    DescribedConfig {
        name: name.to_owned(),
        kind: known.map_or(ConfigType::Unknown, |config| config.kind),
        documentation: known.map_or("", |config| config.documentation),
        read_only: false,
        sensitive: known.is_none(),
        values: vec![(name.to_owned(), Some(value.to_owned()), source)],
    }
}

impl DescribedConfig {
    fn of<'a>(
        config: &'static ConfigDef,
        values: impl Iterator<Item = (&'static str, &'a str, ConfigSource)>,
    ) -> DescribedConfig {
        let values = values.map(|(name, value, source)| (name.to_owned(), Some(value.to_owned()), source));
        let mut values: Vec<_> = values.collect();
        if values.is_empty() {
            values.push((String::new(), None, ConfigSource::Default));
        }
        DescribedConfig {
            name: config.name.to_owned(),
            kind: config.kind,
            documentation: config.documentation,
            read_only: false,
            sensitive: config.kind == ConfigType::Unknown,
            values,
        }
    }

    fn into_response(self, with_synonyms: bool, with_documentation: bool) -> DescribeConfigsResourceResult {
        let text = |value: &Option<String>| {
            value.as_deref().filter(|_| !self.sensitive).map(|value| StrBytes::from_string(value.to_string()))
        };
        let synonyms = self.values.iter().filter(|(name, ..)| with_synonyms && !name.is_empty());
        let synonyms = synonyms.map(|(name, value, source)| {
            DescribeConfigsSynonym::default()
                .with_name(StrBytes::from_string(name.clone()))
                .with_value(text(value))
                .with_source(*source as i8)
        });
        let (_, value, source) = &self.values[0];
        DescribeConfigsResourceResult::default()
            .with_value(text(value))
            .with_read_only(self.read_only)
            .with_is_sensitive(self.sensitive)
            .with_config_source(*source as i8)
            .with_synonyms(synonyms.collect())
            .with_config_type(self.kind as i8)
            .with_documentation(with_documentation.then(|| StrBytes::from_static_str(self.documentation)))
            .with_name(StrBytes::from_string(self.name))
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::dynamic_config::StaticBrokerConfigs;
    use milepost_cluster::metadata::RootEntry;
    use milepost_wire::protocol::ErrorCode;

    use super::*;
    use crate::common::sample;

    const TOPIC: i8 = config_resource::TOPIC;
    const BROKER: i8 = config_resource::BROKER;

    fn view() -> RootState {
        let mut view = sample::cluster(&["a", "b"]);
        sample::topic(&mut view, "t", 1, 1, 1);
        view
    }

    fn describe_in(
        view: &RootState,
        resource_type: i8,
        name: &'static str,
    ) -> Result<Vec<DescribedConfig>, AdminError> {
        let defaults =
            StaticBrokerConfigs::new([("message.max.bytes", "5000".to_owned()), ("broker.rack", "b".to_owned())]);
        let admin_config = AdminConfig { static_configs: defaults, ..sample::admin_config() };
        let resource = DescribeConfigsResource::default().with_resource_type(resource_type);
        describe(view, &admin_config, BrokerId(1), &resource.with_resource_name(StrBytes::from_static_str(name)))
    }

    fn describe_resource(resource_type: i8, name: &'static str) -> Result<Vec<DescribedConfig>, AdminError> {
        describe_in(&view(), resource_type, name)
    }

    fn find(configs: Vec<DescribedConfig>, name: &str) -> DescribeConfigsResourceResult {
        configs.into_iter().find(|config| config.name == name).expect(name).into_response(true, true)
    }

    #[test]
    fn a_request_describes_each_resource_once_and_a_limited_number_of_groups() {
        let resource = |resource_type, name: String| {
            let resource = DescribeConfigsResource::default().with_resource_type(resource_type);
            resource.with_resource_name(StrBytes::from_string(name))
        };
        let groups = (0..=RESOURCES_MAX).map(|id| resource(config_resource::GROUP, id.to_string()));
        let topics = ["t", "t"].map(|name| resource(TOPIC, name.to_owned()));
        let requested: Vec<DescribeConfigsResource> = groups.chain(topics).collect();
        let (allowed, rejected): (Vec<_>, Vec<_>) =
            limit_resources(&requested).partition(|(_, allowed)| allowed.is_ok());
        assert_eq!((allowed.len(), rejected.len()), (RESOURCES_MAX + 1, 1));
        assert_eq!(rejected[0].0.resource_name.as_str(), RESOURCES_MAX.to_string());
    }

    #[test]
    fn topic_configs_have_a_source_and_synonyms() {
        let retention = find(describe_resource(TOPIC, "t").unwrap(), "retention.bytes");
        assert_eq!((retention.value.as_deref(), retention.config_source), (Some("-1"), 5));
        assert_eq!((retention.synonyms.len(), retention.synonyms[0].name.as_str()), (1, "log.retention.bytes"));
        // The broker config of the same meaning has no default in Kafka, so it is not listed as a synonym.
        let retention = find(describe_resource(TOPIC, "t").unwrap(), "retention.ms");
        assert_eq!((retention.value.as_deref(), retention.synonyms.len()), (Some("604800000"), 0));
        let size = find(describe_resource(TOPIC, "t").unwrap(), "max.message.bytes");
        assert_eq!((size.value.as_deref(), size.config_source, size.config_type), (Some("5000"), 4, 3));
        let sources: Vec<i8> = size.synonyms.iter().map(|synonym| synonym.source).collect();
        assert_eq!((sources, size.read_only), (vec![4, 5], false));
        assert!(size.documentation.is_some());
    }

    #[test]
    fn a_broker_describes_only_its_own_configs() {
        let size = find(describe_resource(BROKER, "1").unwrap(), "message.max.bytes");
        assert_eq!((size.value.as_deref(), size.read_only), (Some("5000"), false));
        let rack = find(describe_resource(BROKER, "1").unwrap(), "broker.rack");
        assert_eq!((rack.value.as_deref(), rack.read_only, rack.config_source), (Some("b"), true, 4));
        assert_eq!(find(describe_resource(BROKER, "1").unwrap(), "log.retention.ms").value, None);
        assert_eq!(describe_resource(BROKER, "").unwrap().len(), 0);
        for name in ["0", "x"] {
            assert_eq!(describe_resource(BROKER, name).err().unwrap().code(), ErrorCode::InvalidRequest);
        }
    }

    #[test]
    fn super_users_are_listed_without_a_value_if_there_are_any() {
        let static_configs = StaticBrokerConfigs::new([("super.users", "User:a".to_owned())]);
        let admin_config = AdminConfig { static_configs, ..sample::admin_config() };
        let resource = DescribeConfigsResource::default().with_resource_type(BROKER);
        let resource = resource.with_resource_name(StrBytes::from_static_str("1"));
        let super_users = find(describe(&view(), &admin_config, BrokerId(1), &resource).unwrap(), "super.users");
        assert_eq!((super_users.value, super_users.is_sensitive, super_users.config_source), (None, true, 4));
        assert!(describe_resource(BROKER, "1").unwrap().iter().all(|config| config.name != "super.users"));
    }

    #[test]
    fn cluster_wide_configs_apply_to_each_broker_and_topic() {
        let mut view = view();
        let after = [("log.retention.bytes", "7"), ("some.plugin", "secret")];
        let after = after.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        view.apply(RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after });
        assert_eq!(describe_in(&view, BROKER, "").unwrap().len(), 2);
        let hidden = find(describe_in(&view, BROKER, "").unwrap(), "some.plugin");
        assert_eq!((hidden.value, hidden.is_sensitive, hidden.synonyms[0].value.as_deref()), (None, true, None));
        for (kind, resource, name) in [(BROKER, "1", "log.retention.bytes"), (TOPIC, "t", "retention.bytes")] {
            let config = find(describe_in(&view, kind, resource).unwrap(), name);
            assert_eq!((config.value.as_deref(), config.config_source, config.synonyms.len()), (Some("7"), 3, 2));
        }
    }

    #[test]
    fn unknown_resources_have_kafkas_error_codes() {
        assert_eq!(describe_resource(TOPIC, "u").err().unwrap().code(), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(describe_resource(TOPIC, "a b").err().unwrap().code(), ErrorCode::InvalidTopic);
        assert_eq!(describe_resource(1, "1").err().unwrap().code(), ErrorCode::InvalidRequest);
        // Groups and client metrics subscriptions exist as soon as they are configured.
        assert_eq!(describe_resource(config_resource::GROUP, "g").unwrap().len(), group::GROUP_CONFIGS.len());
        assert_eq!(describe_resource(config_resource::CLIENT_METRICS, "m").unwrap().len(), 3);
    }
}
