use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kafka_protocol::messages::{PushTelemetryRequest, PushTelemetryResponse};
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::telemetry::{COMPRESSIONS, PUSH_BYTES_MAX, subscription};
use crate::{ApiResult, RequestContext};

/// PushTelemetry (API 72, KIP-714). The metrics are counted and dropped.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn push_telemetry(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: PushTelemetryRequest = decode(version, body)?;
    let subscription_id = subscription(&admin.cluster.view(), &context.client, request.client_instance_id).id;
    let error = push_error(&request, subscription_id);
    if error == ErrorCode::None {
        admin.telemetry.pushes.fetch_add(1, Relaxed);
        admin.telemetry.bytes.fetch_add(request.metrics.len() as u64, Relaxed);
    }
    encode(version, &PushTelemetryResponse::default().with_error_code(error.code()))
}

fn push_error(request: &PushTelemetryRequest, subscription_id: i32) -> ErrorCode {
    if request.client_instance_id.is_nil() {
        ErrorCode::InvalidRequest
    } else if request.subscription_id != subscription_id {
        // The client requests its subscription again.
        ErrorCode::UnknownSubscriptionId
    } else if !COMPRESSIONS.contains(&request.compression_type) {
        ErrorCode::UnsupportedCompressionType
    } else if request.metrics.len() > PUSH_BYTES_MAX {
        ErrorCode::TelemetryTooLarge
    } else {
        ErrorCode::None
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_push_that_does_not_match_the_subscription_is_rejected() {
        let request =
            PushTelemetryRequest::default().with_client_instance_id(Uuid::from_u128(7)).with_subscription_id(5);
        assert_eq!(push_error(&request, 5), ErrorCode::None);
        assert_eq!(push_error(&request, 6), ErrorCode::UnknownSubscriptionId);
        assert_eq!(push_error(&request.clone().with_compression_type(5), 5), ErrorCode::UnsupportedCompressionType);
        let large = request.clone().with_metrics(Bytes::from(vec![0; PUSH_BYTES_MAX + 1]));
        assert_eq!(push_error(&large, 5), ErrorCode::TelemetryTooLarge);
        assert_eq!(push_error(&request.with_client_instance_id(Uuid::nil()), 5), ErrorCode::InvalidRequest);
    }
}
