//! The client's side of SASL.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;
use milepost_security::{SaslMechanism, ScramClient};

use crate::ClientError::{Authentication, TooManyLogins};
use crate::connection::Connection;
use crate::{BrokerError, ClientError};

/// The first version with the lifetime of the session.
const SASL_VERSION: i16 = 1;
/// Amazon MSK limits the logins with IAM to 100 a second for each broker, and to 4 on small ones. Only this text tells such a
/// refusal from one of the secret.
const RATE_EXCEEDED: &str = "Too many connects";

#[derive(Clone)]
pub struct Login {
    mechanism: SaslMechanism,
    user: String,
    secret: Arc<dyn Fn() -> io::Result<String> + Send + Sync>,
}

impl Login {
    /// `secret` returns the password, or the token for OAUTHBEARER. It is called for each login, so a token can be renewed.
    pub fn new(
        mechanism: SaslMechanism,
        user: &str,
        secret: impl Fn() -> io::Result<String> + Send + Sync + 'static,
    ) -> Login {
        Login { mechanism, user: user.to_owned(), secret: Arc::new(secret) }
    }

    /// Returns the lifetime of the session, if it has one.
    pub(crate) async fn authenticate(&self, connection: &mut Connection) -> Result<Option<Duration>, ClientError> {
        let secret = (self.secret)().map_err(|e| Authentication(e.to_string()))?;
        let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(self.mechanism.name()));
        let response = connection.exchange(SASL_VERSION, &request).await?;
        if let Err(error) = BrokerError::check(response.error_code, None) {
            let enabled: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
            return Err(Authentication(format!("the listener has the mechanisms {enabled:?}: {error}")));
        }
        let last = match self.mechanism {
            SaslMechanism::Plain => send(connection, format!("\0{}\0{secret}", self.user).into()).await?,
            SaslMechanism::OAuthBearer => {
                let response = send(connection, format!("n,,\x01auth=Bearer {}\x01\x01", secret.trim()).into()).await?;
                // RFC 7628: a rejection is a message of the server.
                if !response.auth_bytes.is_empty() {
                    let reason = String::from_utf8_lossy(&response.auth_bytes).replace(char::is_control, "?");
                    return Err(Authentication(format!("the token was rejected: {reason}")));
                }
                response
            }
            SaslMechanism::Scram(mechanism) => {
                let client = ScramClient::new(mechanism, &self.user);
                let challenge = send(connection, client.first_message()).await?;
                let proof = client.prove(&secret, &challenge.auth_bytes);
                let proof = proof.ok_or_else(|| Authentication("the broker's message is invalid".to_owned()))?;
                let response = send(connection, proof.message.clone()).await?;
                if !proof.is_confirmed_by(&response.auth_bytes) {
                    return Err(Authentication("the broker does not have the user's credential".to_owned()));
                }
                response
            }
        };
        Ok((last.session_lifetime_ms > 0).then(|| Duration::from_millis(last.session_lifetime_ms as u64)))
    }
}

async fn send(connection: &mut Connection, message: Vec<u8>) -> Result<SaslAuthenticateResponse, ClientError> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = connection.exchange(SASL_VERSION, &request).await?;
    let result = BrokerError::check(response.error_code, response.error_message.as_deref());
    match result.map_err(|e| e.to_string()) {
        Ok(()) => Ok(response),
        Err(reason) if reason.contains(RATE_EXCEEDED) => Err(TooManyLogins(reason)),
        Err(reason) => Err(Authentication(reason)),
    }
}
