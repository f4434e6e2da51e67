use bytes::Bytes;
use kafka_protocol::messages::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};
use milepost_security::Principal;
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::delegation_tokens;
use crate::{ApiResult, RequestContext};

/// The type of the principals of all clients.
const USER: &str = "User";

/// CreateDelegationToken (API 38, KIP-48). Always rejected, as on a Kafka broker without delegation tokens.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn create_delegation_token(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    encode(version, &response(version, &context.connection.principal(), decode(version, body)?))
}

fn response(
    version: i16,
    principal: &Principal,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let requester_type = StrBytes::from_static_str(USER);
    let requester = StrBytes::from_string(principal.name().to_owned());
    let (owner_type, owner) = match request.owner_principal_name.filter(|name| !name.is_empty()) {
        Some(name) => (request.owner_principal_type.unwrap_or_default(), name),
        None => (requester_type.clone(), requester.clone()),
    };
    let (error, timestamp) = delegation_tokens::rejection(principal);
    let response = CreateDelegationTokenResponse::default()
        .with_error_code(error.code())
        .with_principal_type(owner_type)
        .with_principal_name(owner)
        .with_issue_timestamp_ms(timestamp)
        .with_expiry_timestamp_ms(timestamp)
        .with_max_timestamp_ms(timestamp);
    // Version 3 added the requester.
    if version < 3 {
        return response;
    }
    response.with_token_requester_principal_type(requester_type).with_token_requester_principal_name(requester)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_gets_an_error_with_the_owner() {
        for version in 1..=3 {
            let request = CreateDelegationTokenRequest::default().with_owner_principal_name(None);
            let rejected = response(version, &Principal::anonymous(), request);
            assert_eq!((rejected.error_code, rejected.principal_name.as_str()), (64, "ANONYMOUS"));
            encode(version, &rejected).unwrap();
        }
        let request = CreateDelegationTokenRequest::default()
            .with_owner_principal_type(Some(StrBytes::from_static_str("User")))
            .with_owner_principal_name(Some(StrBytes::from_static_str("alice")));
        let rejected = response(3, &Principal::user("bob"), request);
        assert_eq!((rejected.error_code, rejected.principal_name.as_str()), (61, "alice"));
        assert_eq!(rejected.token_requester_principal_name.as_str(), "bob");
    }
}
