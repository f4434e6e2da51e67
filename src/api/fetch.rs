use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use milepost_cluster::quota::QuotaType;

use crate::{ApiResult, RequestContext};

/// Fetch (API 1).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn fetch(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let response = context
        .services
        .fetch
        .fetch(
            version,
            body,
            &context.response_memory,
            &context.permissions,
            context.poll_time_max,
            &context.connection.state,
        )
        .await;
    let (admin, located_bytes) = (&context.services.admin, context.connection.state.located_bytes.swap(0, Relaxed));
    if located_bytes > 0 && admin.quotas.is_enabled() {
        // The router adds the bytes of the response, and sets the throttle time for both.
        let client = admin.quota_client(&context.connection, context.client.client_id.as_deref());
        admin.quotas.record(QuotaType::Fetch, &client, located_bytes as f64);
    }
    response
}
