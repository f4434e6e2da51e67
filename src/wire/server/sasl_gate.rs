use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use milepost_security::{SaslRequest, SaslSession};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, timeout};

use crate::protocol::ApiKey;
use crate::server::{ConnectionError, Jwks, SaslPolicy};

/// Limit for the authentication of a new connection, and for each message of a later one.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest frame before authentication (Kafka: `sasl.server.max.receive.size`).
pub(super) const FRAME_BYTES_MAX: usize = 512 * 1024;
/// Most requests before authentication. Clients need up to six, and could otherwise repeat ApiVersions without a limit.
const REQUESTS_MAX: usize = 16;

/// Closes a connection whose client sends other requests before it has authenticated, or after its session has expired.
#[derive(Debug)]
pub struct SaslGate {
    session: Arc<Mutex<SaslSession>>,
    /// The deadline for the first authentication.
    deadline: Instant,
    /// The number of requests before the first authentication.
    requests: AtomicUsize,
    jwks: Option<Arc<Jwks>>,
    /// The client has sent version 0 of SaslHandshake.
    has_bare_messages: AtomicBool,
}

impl SaslGate {
    pub(super) fn new(policy: &SaslPolicy) -> SaslGate {
        let session = Arc::new(Mutex::new(policy.new_session()));
        let deadline = Instant::now() + AUTHENTICATION_TIMEOUT;
        SaslGate {
            session,
            deadline,
            requests: AtomicUsize::new(0),
            jwks: policy.jwks.clone(),
            has_bare_messages: false.into(),
        }
    }

    /// The keys for the tokens of clients. `None` without OAUTHBEARER.
    pub fn jwks(&self) -> Option<&Jwks> {
        self.jwks.as_deref()
    }

    /// The session, for the handlers that change it. The connection reads its next request after the guard is dropped.
    pub async fn lock_session(&self) -> OwnedMutexGuard<SaslSession> {
        self.session.clone().lock_owned().await
    }

    /// Until the client has authenticated, its frames have no header. Call this while the session is locked.
    pub fn expect_bare_messages(&self) {
        self.has_bare_messages.store(true, Relaxed);
    }

    pub(super) fn has_bare_messages(&self) -> bool {
        self.has_bare_messages.load(Relaxed)
    }

    /// Waits while a handler has locked the session. Returns the deadline for the next request, if there is one.
    ///
    /// # Errors
    /// The authentication has failed or takes too long.
    pub(super) async fn wait_until_unlocked(&self) -> Result<Option<Instant>, ConnectionError> {
        let session = timeout(AUTHENTICATION_TIMEOUT, self.session.lock()).await.map_err(|_| timed_out())?;
        if session.has_failed() {
            return Err(ConnectionError::Closed("authentication failed".into()));
        }
        Ok((!session.is_authenticated()).then_some(self.deadline))
    }

    /// Returns whether the client has authenticated.
    ///
    /// # Errors
    /// The client may not send this request now.
    pub(super) async fn check_request(&self, api: ApiKey, frame_bytes: usize) -> Result<bool, ConnectionError> {
        let request = match api {
            ApiKey::ApiVersions => SaslRequest::ApiVersions,
            ApiKey::SaslHandshake => SaslRequest::Handshake,
            ApiKey::SaslAuthenticate => SaslRequest::Authenticate,
            _ => SaslRequest::Other,
        };
        let session = self.session.lock().await;
        if !session.allows(request, Instant::now().into_std()) {
            let reason = if session.is_authenticated() { "the session has expired" } else { "not authenticated" };
            return Err(ConnectionError::Closed(format!("{api:?} rejected: {reason}").into()));
        }
        if session.is_authenticated() {
            return Ok(true);
        }
        if frame_bytes > FRAME_BYTES_MAX {
            return Err(ConnectionError::FrameTooLarge { api, bytes: frame_bytes, max: FRAME_BYTES_MAX });
        }
        if self.requests.fetch_add(1, Relaxed) >= REQUESTS_MAX {
            return Err(ConnectionError::Closed("too many requests before authentication".into()));
        }
        Ok(false)
    }
}

pub(super) fn timed_out() -> ConnectionError {
    ConnectionError::Closed("the client did not authenticate in time".into())
}

#[cfg(test)]
mod tests {
    use milepost_security::SaslMechanism;

    use super::*;

    /// A gate for clients without TLS.
    fn gate() -> SaslGate {
        SaslGate::new(&SaslPolicy {
            mechanisms: SaslMechanism::ALL.to_vec(),
            session_max: None,
            is_encrypted: false,
            allow_plain_without_tls: false,
            jwks: None,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn clients_send_only_a_few_small_requests_for_authentication_first() {
        let gate = gate();
        assert!(gate.check_request(ApiKey::ApiVersions, FRAME_BYTES_MAX).await.is_ok());
        let too_large = gate.check_request(ApiKey::ApiVersions, FRAME_BYTES_MAX + 1).await;
        assert!(matches!(too_large, Err(ConnectionError::FrameTooLarge { .. })));
        assert!(matches!(gate.check_request(ApiKey::Metadata, 100).await, Err(ConnectionError::Closed(_))));
        for _ in 1..REQUESTS_MAX {
            assert!(!gate.check_request(ApiKey::ApiVersions, 100).await.unwrap());
        }
        assert!(gate.check_request(ApiKey::ApiVersions, 100).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn plain_needs_tls() {
        let gate = gate();
        assert!(gate.lock_session().await.handshake("PLAIN", Instant::now().into_std()).is_err());
        let failed = gate.wait_until_unlocked().await.unwrap_err();
        assert_eq!(failed.to_string(), "authentication failed");
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_request_waits_for_the_authentication_but_not_forever() {
        let gate = gate();
        let session = gate.lock_session().await;
        assert!(timeout(Duration::from_secs(1), gate.wait_until_unlocked()).await.is_err());
        drop(session);
        assert_eq!(gate.wait_until_unlocked().await.unwrap(), Some(gate.deadline));
        let _session = gate.lock_session().await;
        assert!(gate.wait_until_unlocked().await.is_err());
    }
}
