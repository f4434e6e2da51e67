//! Checks tokens as the listener `console_token_listener` does, with its keys and rules.

use std::sync::Arc;
use std::time::Duration;

use milepost_api::RequestAudit;
use milepost_base::runtime::now;
use milepost_security::{Credentials, SaslError, SaslMechanism, SaslResponse, SaslSession, ScramStore, TokenVerifier};
use milepost_wire::server::Jwks;
use tokio::time::Instant;

use super::unauthorized;
use crate::console::screens::Failure;

pub(super) struct Tokens(pub Option<Arc<Jwks>>);

impl Tokens {
    pub fn are_accepted(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the user, and the time until the token expires. A signature cannot be guessed, so failures have no limit.
    pub async fn check(&self, token: &str, audit: RequestAudit) -> Result<(String, Duration), Failure> {
        let message = format!("n,,\x01auth=Bearer {}\x01\x01", token.trim()).into_bytes();
        let jwks = self.0.as_ref().ok_or_else(|| unauthorized("Tokens are not accepted.", ""))?;
        let verifier = jwks.verifier_for(&message).await;
        match authenticate(&message, &verifier) {
            Ok(SaslResponse { principal: Some(user), lifetime: Some(lifetime), .. }) => {
                return Ok((user.name().to_owned(), lifetime));
            }
            Err(SaslError::InvalidToken { reason }) => audit.log_failed_login(None, &reason),
            _ => audit.log_failed_login(None, "the token is malformed"),
        }
        Err(unauthorized("The token is not valid.", "It may have expired. The audit log has the reason."))
    }
}

fn authenticate(message: &[u8], verifier: &TokenVerifier) -> Result<SaslResponse, SaslError> {
    let mut session = SaslSession::new(vec![SaslMechanism::OAuthBearer], None);
    let users = ScramStore::default();
    let credentials = || Credentials { users: &users, tokens: Some(verifier), time: now() };
    let instant = Instant::now().into_std();
    session.handshake(SaslMechanism::OAuthBearer.name(), instant)?;
    let response = session.authenticate(message, credentials(), instant)?;
    // A rejection takes one more message (RFC 7628, 3.2.3).
    if response.principal.is_some() { Ok(response) } else { session.authenticate(b"\x01", credentials(), instant) }
}
