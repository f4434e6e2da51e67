//! Config resources, by the type and name in a request.

use milepost_cluster::dynamic_config::ConfigSource;
use milepost_cluster::metadata::{ConfigResourceId, RootRejection, RootState};
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::BrokerId;

use crate::AdminError;
use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::topic_names;

/// Kafka's `ConfigResource.Type`.
pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
/// The log levels of a broker.
pub const BROKER_LOGGER: i8 = 8;
pub const CLIENT_METRICS: i8 = 16;
pub const GROUP: i8 = 32;

/// Checks whether the client may describe or alter the configs of a resource. Those of brokers and client metrics need
/// a permission on the cluster.
///
/// # Errors
/// The client lacks the permission. For an unknown type, [`find`] returns the error.
pub fn authorize(
    permissions: &Permissions,
    operation: Operation,
    resource_type: i8,
    name: &str,
) -> Result<(), AdminError> {
    match resource_type {
        TOPIC if !permissions.allows(operation, Resource::Topic(name)) => Err(AdminError::TopicAuthorizationFailed),
        GROUP if !permissions.allows(operation, Resource::Group(name)) => Err(AdminError::GroupAuthorizationFailed),
        BROKER | BROKER_LOGGER | CLIENT_METRICS => authorize_cluster_operation(permissions, operation),
        _ => Ok(()),
    }
}

/// # Errors
/// The resource does not exist, or it is another broker.
pub fn find(
    view: &RootState,
    broker_id: BrokerId,
    resource_type: i8,
    name: &str,
) -> Result<ConfigResourceId, AdminError> {
    match resource_type {
        TOPIC => {
            topic_names::validate(name)?;
            Ok(ConfigResourceId::Topic(view.topic_by_name(name).ok_or(RootRejection::UnknownTopic)?.id))
        }
        BROKER if name.is_empty() => Ok(ConfigResourceId::AllBrokers),
        BROKER => match name.parse::<BrokerId>() {
            Ok(id) if id == broker_id => Ok(ConfigResourceId::Broker(id)),
            Ok(_) => Err(AdminError::InvalidRequest(format!(
                "Unexpected broker id, expected {broker_id} or empty string, but received {name}"
            ))),
            Err(_) => Err(AdminError::InvalidRequest(format!("Broker id must be an integer, but it is: {name}"))),
        },
        BROKER_LOGGER => match name.parse::<BrokerId>() {
            Ok(id) if id == broker_id => {
                Err(AdminError::InvalidRequest("Log levels are changed with IncrementalAlterConfigs.".into()))
            }
            Ok(_) => Err(AdminError::InvalidRequest(format!(
                "Unexpected broker id, expected {broker_id} but received {name}"
            ))),
            Err(_) => Err(AdminError::InvalidRequest(format!("Broker id must be an integer, but it is: {name}"))),
        },
        CLIENT_METRICS if name.is_empty() => Err(AdminError::InvalidRequest("Subscription name can't be empty".into())),
        CLIENT_METRICS => check_length(name).map(|name| ConfigResourceId::ClientMetrics(name.to_owned())),
        GROUP if name.is_empty() => Err(AdminError::InvalidRequest("Default group resources are not allowed.".into())),
        GROUP => check_length(name).map(|name| ConfigResourceId::Group(name.to_owned())),
        other => Err(AdminError::InvalidRequest(format!("Unknown resource type {other}"))),
    }
}

/// Log levels are not in the cluster metadata, so [`find`] refuses them.
pub fn is_own_logger(broker_id: BrokerId, resource_type: i8, name: &str) -> bool {
    resource_type == BROKER_LOGGER && name.parse().is_ok_and(|id: BrokerId| id == broker_id)
}

/// Limits the name, because it is stored in the cluster metadata.
fn check_length(name: &str) -> Result<&str, AdminError> {
    const NAME_BYTES_MAX: usize = 1024;
    if name.len() > NAME_BYTES_MAX {
        return Err(AdminError::InvalidRequest(format!("A resource name has at most {NAME_BYTES_MAX} bytes.")));
    }
    Ok(name)
}

/// The source of a config that is set for the resource itself.
pub fn dynamic_source(resource: &ConfigResourceId) -> ConfigSource {
    match resource {
        ConfigResourceId::Topic(_) => ConfigSource::DynamicTopic,
        ConfigResourceId::Broker(_) => ConfigSource::DynamicBroker,
        ConfigResourceId::AllBrokers => ConfigSource::DynamicDefaultBroker,
        ConfigResourceId::Group(_) => ConfigSource::DynamicGroup,
        ConfigResourceId::ClientMetrics(_) => ConfigSource::DynamicClientMetrics,
    }
}

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::ErrorCode;

    use super::*;
    use crate::common::sample;

    #[test]
    fn configs_need_a_permission_on_the_topic_the_group_or_the_cluster() {
        let alter = Operation::AlterConfigs;
        let types = [TOPIC, GROUP, BROKER, BROKER_LOGGER, CLIENT_METRICS];
        let codes = |resource| {
            let permissions = sample::permissions(&[(alter, resource)]);
            let authorized = |resource_type| authorize(&permissions, alter, resource_type, "1");
            types.map(|resource_type| authorized(resource_type).map_or_else(|e| e.code(), |()| ErrorCode::None))
        };
        let ok = ErrorCode::None;
        let topic = ErrorCode::TopicAuthorizationFailed;
        let group = ErrorCode::GroupAuthorizationFailed;
        let cluster = ErrorCode::ClusterAuthorizationFailed;
        assert_eq!(codes(Resource::Topic("1")), [ok, group, cluster, cluster, cluster]);
        assert_eq!(codes(Resource::Group("1")), [topic, ok, cluster, cluster, cluster]);
        assert_eq!(codes(Resource::Cluster), [topic, group, ok, ok, ok]);
    }
}
