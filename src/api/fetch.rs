use bytes::Bytes;

use crate::api::{ApiResult, RequestContext};

/// Fetch (API 1).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn fetch(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    context
        .services
        .fetch
        .fetch(
            version,
            body,
            &context.response_memory,
            &context.permissions,
            context.poll_time_max,
            &context.connection.meter,
        )
        .await
}
