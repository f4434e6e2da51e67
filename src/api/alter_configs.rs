use bytes::Bytes;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};
use milepost_wire::protocol::{decode, encode};

use crate::common::config_changes::{ResourceChanges, SET, alter_resources, parse_changes};
use crate::{ApiResult, RequestContext};

/// AlterConfigs (API 33, KIP-133). Sets the given configs of each resource and removes all others.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn alter_configs(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: AlterConfigsRequest = decode(version, body)?;
    let resources = request.resources.into_iter().map(|resource| {
        let configs = resource.configs.into_iter().map(|config| (config.name, SET, config.value));
        ResourceChanges {
            resource_type: resource.resource_type,
            name: resource.resource_name,
            replace_all: true,
            changes: parse_changes(configs),
        }
    });
    let results = alter_resources(context, resources.collect(), request.validate_only).await;
    let responses = results.into_iter().map(|result| {
        AlterConfigsResourceResponse::default()
            .with_resource_type(result.resource_type)
            .with_resource_name(result.name)
            .with_error_code(result.error_code)
            .with_error_message(result.error_message)
    });
    encode(version, &AlterConfigsResponse::default().with_responses(responses.collect()))
}
