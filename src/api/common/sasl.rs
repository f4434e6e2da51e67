//! Failures of authentication with SASL.

use std::time::Duration;

use milepost_security::SaslError;
use milepost_wire::protocol::ErrorCode;
use tokio::time::sleep;

use crate::RequestContext;

/// Kafka's default for `connection.failed.authentication.delay.ms`.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// Logs a failed authentication, and delays its response, so that passwords cannot be tried quickly. Returns the error
/// code for the response.
pub async fn handle_error(context: &RequestContext, error: &SaslError) -> ErrorCode {
    let (code, user) = match error {
        SaslError::IllegalState => return ErrorCode::IllegalSaslState,
        SaslError::UnsupportedMechanism(_) => (ErrorCode::UnsupportedSaslMechanism, None),
        SaslError::AuthenticationFailed { user, .. } => (ErrorCode::SaslAuthenticationFailed, user.as_deref()),
        SaslError::InvalidToken { .. } => (ErrorCode::SaslAuthenticationFailed, None),
    };
    let reason = match error {
        SaslError::InvalidToken { reason } => reason.clone(),
        _ => error.to_string(),
    };
    context.audit.log_failed_login(user, &reason);
    sleep(FAILURE_DELAY).await;
    code
}
