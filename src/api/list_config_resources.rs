use bytes::Bytes;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use milepost_cluster::metadata::{ConfigResourceId, RootState};
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::config_resource::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::{ApiResult, RequestContext};

/// The resource types with configs.
const RESOURCE_TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

/// ListConfigResources (API 74, KIP-714, KIP-1142). Version 0 lists only client metrics subscriptions and has no
/// resource type field.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn list_config_resources(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: ListConfigResourcesRequest = decode(version, body)?;
    if !context.permissions.allows(Operation::DescribeConfigs, Resource::Cluster) {
        let denied = ErrorCode::ClusterAuthorizationFailed.code();
        return encode(version, &ListConfigResourcesResponse::default().with_error_code(denied));
    }
    let requested = match (version, request.resource_types) {
        (0, _) => vec![CLIENT_METRICS],
        (_, requested) if requested.is_empty() => RESOURCE_TYPES.to_vec(),
        (_, requested) => requested,
    };
    let is_known = |resource_type: &i8| RESOURCE_TYPES.contains(resource_type);
    if !requested.iter().all(is_known) {
        let unsupported = ListConfigResourcesResponse::default().with_error_code(ErrorCode::UnsupportedVersion.code());
        return encode(version, &unsupported);
    }
    let view = admin.cluster.view();
    let mut resources = Vec::new();
    for resource_type in RESOURCE_TYPES.into_iter().filter(|resource_type| requested.contains(resource_type)) {
        resources.extend(names(&view, resource_type).into_iter().map(|name| {
            let resource = ConfigResource::default().with_resource_name(StrBytes::from_string(name));
            if version == 0 { resource } else { resource.with_resource_type(resource_type) }
        }));
    }
    encode(version, &ListConfigResourcesResponse::default().with_config_resources(resources))
}

fn names(view: &RootState, resource_type: i8) -> Vec<String> {
    let configured = |name: fn(&ConfigResourceId) -> Option<&String>| {
        view.configured_resources().filter_map(|(resource, _)| name(resource).cloned()).collect()
    };
    match resource_type {
        TOPIC => view.live_topics().map(|topic| topic.name.clone()).collect(),
        BROKER | BROKER_LOGGER => view.brokers().map(|broker| broker.id.to_string()).collect(),
        GROUP => configured(|resource| match resource {
            ConfigResourceId::Group(name) => Some(name),
            _ => None,
        }),
        _ => configured(|resource| match resource {
            ConfigResourceId::ClientMetrics(name) => Some(name),
            _ => None,
        }),
    }
}
