use bytes::Bytes;
use kafka_protocol::messages::{GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse};
use milepost_wire::protocol::{StrBytes, decode, encode};
use uuid::Uuid;

use crate::common::telemetry::{COMPRESSIONS, PUSH_BYTES_MAX, subscription};
use crate::{ApiResult, RequestContext};

/// GetTelemetrySubscriptions (API 71, KIP-714): the metrics that the client should push.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn get_telemetry_subscriptions(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: GetTelemetrySubscriptionsRequest = decode(version, body)?;
    let instance = if request.client_instance_id.is_nil() { Uuid::new_v4() } else { request.client_instance_id };
    let subscription = subscription(&admin.cluster.view(), &context.client, instance);
    let metrics = subscription.metrics.into_iter().map(StrBytes::from_string);
    let response = GetTelemetrySubscriptionsResponse::default()
        .with_client_instance_id(instance)
        .with_subscription_id(subscription.id)
        .with_accepted_compression_types(COMPRESSIONS.to_vec())
        .with_push_interval_ms(subscription.interval_ms)
        .with_telemetry_max_bytes(PUSH_BYTES_MAX as i32)
        .with_delta_temporality(true)
        .with_requested_metrics(metrics.collect());
    encode(version, &response)
}
