use bytes::Bytes;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use milepost_base::runtime::{in_own_task, now, spawn_blocking};
use milepost_security::{Credentials, SaslError, SaslResponse, SaslSession};
use milepost_wire::protocol::{decode, encode};
use milepost_wire::server::Jwks;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::common::error::error_message;
use crate::common::sasl;
use crate::{ApiResult, RequestContext};

/// SaslAuthenticate (API 36, KIP-152). Carries one message of the mechanism that the client has selected with
/// SaslHandshake.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn sasl_authenticate(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: SaslAuthenticateRequest = decode(version, body)?;
    let connection = &context.connection;
    // The session stays locked until the end, so that the connection does not read the next request earlier.
    let (_session, result) = match connection.sasl() {
        Some(gate) => {
            let session = gate.lock_session().await;
            let (session, result) = authenticate(context, gate.jwks(), session, request.auth_bytes).await;
            (Some(session), result)
        }
        None => (None, Err(SaslError::IllegalState)),
    };
    let response = SaslAuthenticateResponse::default();
    let response = match result {
        Ok(SaslResponse { message, principal, lifetime }) => {
            if let Some(principal) = principal {
                connection.set_principal(principal);
            }
            let lifetime_ms = lifetime.map_or(0, |lifetime| i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX));
            response.with_auth_bytes(message.into()).with_session_lifetime_ms(lifetime_ms)
        }
        Err(error) => {
            let code = sasl::handle_error(context, &error).await;
            response.with_error_code(code.code()).with_error_message(error_message(error.to_string()))
        }
    };
    encode(version, &response)
}

/// Passwords are checked on other threads. This takes milliseconds, and only half of the cores do it at the same time.
async fn authenticate(
    context: &RequestContext,
    jwks: Option<&Jwks>,
    mut session: OwnedMutexGuard<SaslSession>,
    message: Bytes,
) -> (OwnedMutexGuard<SaslSession>, Result<SaslResponse, SaslError>) {
    let tokens = match jwks {
        Some(jwks) if session.expects_token() => Some(jwks.verifier_for(&message).await),
        _ => None,
    };
    let admin = &context.services.admin;
    let view = admin.cluster.view();
    let expects_password = session.expects_password();
    let authenticate = move || {
        let credentials = Credentials { users: view.scram_credentials(), tokens: tokens.as_deref(), time: now() };
        let result = session.authenticate(&message, credentials, Instant::now().into_std());
        (session, result)
    };
    if !expects_password {
        return authenticate();
    }
    let queues = admin.password_queues.clone();
    let checks = admin.password_checks.clone();
    let address = context.connection.address.ip();
    let checked = in_own_task(async move {
        let place = queues.enter(address).await;
        let permit = checks.acquire_owned().await.expect("the semaphore is never closed");
        let check = move || {
            // The check continues if the client disconnects.
            let _permits = (place, permit);
            authenticate()
        };
        spawn_blocking(check).await
    });
    checked.await.expect("the check of a password does not panic")
}
