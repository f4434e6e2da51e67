use bytes::Bytes;
use kafka_protocol::messages::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};
use milepost_wire::protocol::{decode, encode};

use crate::common::delegation_tokens;
use crate::{ApiResult, RequestContext};

/// RenewDelegationToken (API 39, KIP-48). Always rejected, as on a Kafka broker without delegation tokens.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn renew_delegation_token(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    decode::<RenewDelegationTokenRequest>(version, body)?;
    let (error, timestamp) = delegation_tokens::rejection(&context.connection.principal());
    let response = RenewDelegationTokenResponse::default().with_error_code(error.code());
    encode(version, &response.with_expiry_timestamp_ms(timestamp))
}
