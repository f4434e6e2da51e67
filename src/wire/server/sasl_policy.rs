use std::sync::Arc;
use std::time::Duration;

use milepost_security::{SaslMechanism, SaslSession};

use crate::server::Jwks;

/// How the clients of a listener authenticate with SASL.
#[derive(Debug, Clone)]
pub struct SaslPolicy {
    pub mechanisms: Vec<SaslMechanism>,
    /// Clients have to authenticate again within this time. `None` if they never have to.
    pub session_max: Option<Duration>,
    /// Whether the listener uses TLS.
    pub is_encrypted: bool,
    /// Enables PLAIN on a listener without TLS, where others can read the passwords.
    pub allow_plain_without_tls: bool,
    /// The keys for tokens. `None` without OAUTHBEARER.
    pub jwks: Option<Arc<Jwks>>,
}

impl SaslPolicy {
    pub(super) fn new_session(&self) -> SaslSession {
        let is_plain_allowed = self.is_encrypted || self.allow_plain_without_tls;
        let is_enabled = |mechanism: &SaslMechanism| is_plain_allowed || *mechanism != SaslMechanism::Plain;
        SaslSession::new(self.mechanisms.iter().copied().filter(is_enabled).collect(), self.session_max)
    }
}
