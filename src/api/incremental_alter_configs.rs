use bytes::Bytes;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use milepost_wire::protocol::{decode, encode};

use crate::common::config_changes::{ResourceChanges, alter_resources, parse_changes};
use crate::mirror::{self, MIRROR_TAG};
use crate::{ApiResult, RequestContext};

/// IncrementalAlterConfigs (API 44, KIP-339). Changes only the given configs.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn incremental_alter_configs(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: IncrementalAlterConfigsRequest = decode(version, body)?;
    if let Some(field) = request.unknown_tagged_fields.get(&MIRROR_TAG) {
        let result = mirror::handle(context, field, true).await;
        return encode(
            version,
            &IncrementalAlterConfigsResponse::default().with_unknown_tagged_field(MIRROR_TAG, result),
        );
    }
    let resources = request.resources.into_iter().map(|resource| {
        let configs = resource.configs.into_iter().map(|config| (config.name, config.config_operation, config.value));
        ResourceChanges {
            resource_type: resource.resource_type,
            name: resource.resource_name,
            replace_all: false,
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
    encode(version, &IncrementalAlterConfigsResponse::default().with_responses(responses.collect()))
}
