use bytes::Bytes;
use kafka_protocol::messages::{DescribeDelegationTokenRequest, DescribeDelegationTokenResponse};
use milepost_wire::protocol::{decode, encode};

use crate::common::delegation_tokens;
use crate::{ApiResult, RequestContext};

/// DescribeDelegationToken (API 41, KIP-48). Always rejected, as on a Kafka broker without delegation tokens.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_delegation_token(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    decode::<DescribeDelegationTokenRequest>(version, body)?;
    let (error, _) = delegation_tokens::rejection(&context.connection.principal());
    encode(version, &DescribeDelegationTokenResponse::default().with_error_code(error.code()))
}
