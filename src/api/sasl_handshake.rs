use bytes::Bytes;
use kafka_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use tokio::time::Instant;

use crate::common::sasl;
use crate::{ApiResult, RequestContext};

/// SaslHandshake (API 17, KIP-43). The client selects a mechanism. After version 0, the messages of the mechanism
/// follow without request headers.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn sasl_handshake(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: SaslHandshakeRequest = decode(version, body)?;
    let response = SaslHandshakeResponse::default();
    let Some(gate) = context.connection.sasl() else {
        return encode(version, &response.with_error_code(ErrorCode::IllegalSaslState.code()));
    };
    let mut session = gate.lock_session().await;
    if version == 0 {
        // Only SaslAuthenticate can renew a session (KIP-368).
        if session.is_authenticated() {
            return encode(version, &response.with_error_code(ErrorCode::IllegalSaslState.code()));
        }
        gate.expect_bare_messages();
    }
    let code = match session.handshake(&request.mechanism, Instant::now().into_std()) {
        Ok(()) => ErrorCode::None,
        Err(error) => sasl::handle_error(context, &error).await,
    };
    let mechanisms = session.mechanisms().iter().map(|mechanism| StrBytes::from_static_str(mechanism.name()));
    encode(version, &response.with_error_code(code.code()).with_mechanisms(mechanisms.collect()))
}
