use std::fmt;
use std::mem;
use std::str::FromStr;
use std::time::{Duration, Instant, SystemTime};

use crate::oauth::{FirstMessage, INVALID_TOKEN};
use crate::scram::ScramExchange;
use crate::{Principal, ScramMechanism, ScramStore, TokenVerifier, plain};

/// A client cannot authenticate again earlier after it has started to do so (Kafka: `KafkaChannel`).
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SaslMechanism {
    Plain,
    Scram(ScramMechanism),
    OAuthBearer,
}

impl SaslMechanism {
    pub const ALL: [SaslMechanism; 4] = [
        SaslMechanism::Plain,
        SaslMechanism::Scram(ScramMechanism::Sha256),
        SaslMechanism::Scram(ScramMechanism::Sha512),
        SaslMechanism::OAuthBearer,
    ];

    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::Scram(mechanism) => mechanism.name(),
            SaslMechanism::OAuthBearer => "OAUTHBEARER",
        }
    }
}

impl fmt::Display for SaslMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for SaslMechanism {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SaslMechanism, &'static str> {
        let found = SaslMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == text);
        found.ok_or("must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER")
    }
}

/// What the messages of clients are checked against.
#[derive(Debug, Clone, Copy)]
pub struct Credentials<'a> {
    pub users: &'a ScramStore,
    /// Required if [`SaslSession::expects_token`].
    pub tokens: Option<&'a TokenVerifier>,
    /// The time of day, for the expiry of tokens.
    pub time: SystemTime,
}

/// The client has proved that it is this user.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AuthenticatedUser {
    pub name: String,
    /// The time until its credentials expire. `None` if they do not.
    pub lifetime: Option<Duration>,
}

impl From<String> for AuthenticatedUser {
    fn from(name: String) -> AuthenticatedUser {
        AuthenticatedUser { name, lifetime: None }
    }
}

/// The client has not proved that it is a user.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidCredentials {
    /// The name that the client has sent, unless its message is malformed.
    pub user: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The request does not fit the state of the session, which stays as it is. The message is Kafka's.
    #[error("SaslAuthenticate request received after successful authentication")]
    IllegalState,
    /// The session has ended: close the connection.
    #[error("mechanism {0:?} is not enabled")]
    UnsupportedMechanism(String),
    /// The session has ended: close the connection. The message is for the client.
    #[error("{message}")]
    AuthenticationFailed {
        message: String,
        /// The name that the client has sent, if any.
        user: Option<String>,
    },
    /// The session has ended: close the connection. The message is for the client, the reason only for the log.
    #[error("{}", INVALID_TOKEN)]
    InvalidToken { reason: String },
}

/// The kinds of requests that a session distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaslRequest {
    ApiVersions,
    Handshake,
    Authenticate,
    Other,
}

/// The response to a message of a mechanism.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaslResponse {
    pub message: Vec<u8>,
    /// Set with the last message, when the client has authenticated.
    pub principal: Option<Principal>,
    /// The client has to authenticate again within this time. `None` for an unlimited session.
    pub lifetime: Option<Duration>,
}

/// The authentication of a connection with SASL. After a login, the same way renews it (KIP-368).
///
/// ```text
/// Waiting ──handshake──▶ Exchanging ──last message──▶ Waiting, with a login
///    └───────error──────────▶ Failed ◀──error──┘
/// ```
#[derive(Debug)]
pub struct SaslSession {
    mechanisms: Vec<SaslMechanism>,
    lifetime_max: Option<Duration>,
    state: State,
    login: Option<Login>,
    renewal_started_at: Option<Instant>,
}

#[derive(Debug)]
enum State {
    Waiting,
    Exchanging(SaslMechanism, Step),
    /// The client has got an error. It confirms this before the authentication fails for this reason.
    Rejecting(String),
    Failed,
}

/// The next message that the client sends.
#[derive(Debug)]
enum Step {
    Password,
    ScramUser(ScramMechanism),
    ScramProof(ScramExchange),
    Token,
}

/// The last successful authentication.
#[derive(Debug)]
struct Login {
    mechanism: SaslMechanism,
    principal: Principal,
    expires_at: Option<Instant>,
}

impl SaslSession {
    /// A session for these mechanisms. The client has to authenticate again within `lifetime_max`.
    pub fn new(mechanisms: Vec<SaslMechanism>, lifetime_max: Option<Duration>) -> SaslSession {
        SaslSession { mechanisms, lifetime_max, state: State::Waiting, login: None, renewal_started_at: None }
    }

    /// The enabled mechanisms.
    pub fn mechanisms(&self) -> &[SaslMechanism] {
        &self.mechanisms
    }

    /// Whether the client has authenticated, even if it is doing so again or its session has expired.
    pub fn is_authenticated(&self) -> bool {
        self.login.is_some()
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.state, State::Failed)
    }

    /// Whether the client may send this request now. If not, the connection has to be closed.
    pub fn allows(&self, request: SaslRequest, now: Instant) -> bool {
        match (&self.state, &self.login) {
            (State::Failed, _) => false,
            (State::Exchanging(..) | State::Rejecting(_), _) => request == SaslRequest::Authenticate,
            (State::Waiting, None) => matches!(request, SaslRequest::ApiVersions | SaslRequest::Handshake),
            (State::Waiting, Some(login)) => {
                let is_expired = login.expires_at.is_some_and(|expires_at| expires_at <= now);
                !is_expired || (request == SaslRequest::Handshake && self.can_renew(now))
            }
        }
    }

    fn can_renew(&self, now: Instant) -> bool {
        let is_limited = self.login.as_ref().is_some_and(|login| login.expires_at.is_some());
        let started_at = self.renewal_started_at;
        is_limited && started_at.is_none_or(|at| now.saturating_duration_since(at) >= RENEWAL_INTERVAL_MIN)
    }

    /// The client selects a mechanism.
    ///
    /// # Errors
    /// [`SaslError::IllegalState`] if the client has authenticated and cannot do so again now;
    /// [`SaslError::UnsupportedMechanism`].
    pub fn handshake(&mut self, name: &str, now: Instant) -> Result<(), SaslError> {
        let is_renewal = self.is_authenticated();
        if !matches!(self.state, State::Waiting) || (is_renewal && !self.can_renew(now)) {
            return Err(SaslError::IllegalState);
        }
        self.renewal_started_at = is_renewal.then_some(now);
        let Some(mechanism) = self.mechanisms.iter().copied().find(|mechanism| mechanism.name() == name) else {
            self.state = State::Failed;
            return Err(SaslError::UnsupportedMechanism(name.to_owned()));
        };
        let step = match mechanism {
            SaslMechanism::Plain => Step::Password,
            SaslMechanism::Scram(mechanism) => Step::ScramUser(mechanism),
            SaslMechanism::OAuthBearer => Step::Token,
        };
        self.state = State::Exchanging(mechanism, step);
        Ok(())
    }

    /// Whether [`SaslSession::authenticate`] will take milliseconds of CPU time.
    pub fn expects_password(&self) -> bool {
        matches!(self.state, State::Exchanging(_, Step::Password))
    }

    /// Whether [`SaslSession::authenticate`] needs [`Credentials::tokens`].
    pub fn expects_token(&self) -> bool {
        matches!(self.state, State::Exchanging(_, Step::Token))
    }

    /// The client sends a message of the selected mechanism.
    ///
    /// # Errors
    /// [`SaslError::IllegalState`] if no mechanism is selected; [`SaslError::AuthenticationFailed`].
    pub fn authenticate(
        &mut self,
        message: &[u8],
        credentials: Credentials<'_>,
        now: Instant,
    ) -> Result<SaslResponse, SaslError> {
        // All errors after this one end the session.
        let (mechanism, step) = match mem::replace(&mut self.state, State::Failed) {
            State::Exchanging(mechanism, step) => (mechanism, step),
            State::Rejecting(reason) => return Err(SaslError::InvalidToken { reason }),
            other => {
                self.state = other;
                return Err(SaslError::IllegalState);
            }
        };
        let failed = |message, user| Err(SaslError::AuthenticationFailed { message, user });
        if let Some(login) = &self.login
            && login.mechanism != mechanism
        {
            let message = format!(
                "SASL mechanism '{mechanism}' requested by client is not supported for re-authentication of mechanism \
                 '{}'",
                login.mechanism
            );
            return failed(message, None);
        }
        let (message, user) = match self.take_step(mechanism, step, message, credentials) {
            Ok((message, Some(user))) => (message, user),
            Ok((message, None)) => return Ok(SaslResponse { message, principal: None, lifetime: None }),
            Err(InvalidCredentials { user }) => {
                let during = if self.is_authenticated() { "re-authentication" } else { "authentication" };
                let message = format!(
                    "Authentication failed during {during} due to invalid credentials with SASL mechanism {mechanism}"
                );
                return failed(message, user);
            }
        };
        let principal = Principal::user(user.name);
        if let Some(login) = &self.login
            && login.principal != principal
        {
            let previous = &login.principal;
            let message = format!("Cannot change principals during re-authentication from {previous} to {principal}");
            return failed(message, Some(principal.name().to_owned()));
        }
        let lifetime = [self.lifetime_max, user.lifetime].into_iter().flatten().min();
        let expires_at = lifetime.and_then(|lifetime| now.checked_add(lifetime));
        self.login = Some(Login { mechanism, principal: principal.clone(), expires_at });
        self.state = State::Waiting;
        Ok(SaslResponse { message, principal: Some(principal), lifetime })
    }

    /// Returns the response, and the user after the last step.
    fn take_step(
        &mut self,
        mechanism: SaslMechanism,
        step: Step,
        message: &[u8],
        credentials: Credentials<'_>,
    ) -> Result<(Vec<u8>, Option<AuthenticatedUser>), InvalidCredentials> {
        match step {
            Step::Password => Ok((Vec::new(), Some(plain::authenticate(message, credentials.users)?.into()))),
            Step::ScramUser(scram) => {
                let (exchange, response) = ScramExchange::start(scram, message, credentials.users)?;
                self.state = State::Exchanging(mechanism, Step::ScramProof(exchange));
                Ok((response, None))
            }
            Step::ScramProof(exchange) => {
                let (user, response) = exchange.finish(message)?;
                Ok((response, Some(user.into())))
            }
            Step::Token => {
                let first = FirstMessage::parse(message).ok_or(InvalidCredentials { user: None })?;
                let verifier = credentials.tokens.ok_or(InvalidCredentials { user: None })?;
                match verifier.verify(first.token, credentials.time) {
                    Ok(user) if first.may_act_as(&user.name) => Ok((Vec::new(), Some(user))),
                    Ok(user) => Err(InvalidCredentials { user: Some(user.name) }),
                    Err(error) => {
                        self.state = State::Rejecting(error.reason());
                        Ok((INVALID_TOKEN.into(), None))
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::oauth_token_test::{now as time_of_day, token, verifier};
    use crate::scram::tests::{credentials, last_message};

    const SHA256: ScramMechanism = ScramMechanism::Sha256;
    const LIFETIME: Duration = Duration::from_secs(60);

    fn session(lifetime_max: Option<Duration>) -> SaslSession {
        SaslSession::new(SaslMechanism::ALL.to_vec(), lifetime_max)
    }

    fn authenticate(
        session: &mut SaslSession,
        message: &[u8],
        users: &ScramStore,
        now: Instant,
    ) -> Result<SaslResponse, SaslError> {
        let tokens = verifier();
        session.authenticate(message, Credentials { users, tokens: Some(&tokens), time: time_of_day() }, now)
    }

    fn log_in(session: &mut SaslSession, user: &str, now: Instant) -> Result<SaslResponse, SaslError> {
        session.handshake("PLAIN", now)?;
        authenticate(session, format!("\0{user}\0secret").as_bytes(), &credentials(user, "secret"), now)
    }

    fn allowed(session: &SaslSession, now: Instant) -> Vec<SaslRequest> {
        let all = [SaslRequest::ApiVersions, SaslRequest::Handshake, SaslRequest::Authenticate, SaslRequest::Other];
        all.into_iter().filter(|request| session.allows(*request, now)).collect()
    }

    #[test]
    fn a_client_authenticates_before_other_requests() {
        let now = Instant::now();
        let credentials = credentials("alice", "secret");
        let mut session = session(None);
        assert_eq!(allowed(&session, now), [SaslRequest::ApiVersions, SaslRequest::Handshake]);
        assert_eq!(authenticate(&mut session, b"", &credentials, now), Err(SaslError::IllegalState));
        session.handshake("SCRAM-SHA-256", now).unwrap();
        assert_eq!(allowed(&session, now), [SaslRequest::Authenticate]);
        assert_eq!(session.handshake("PLAIN", now), Err(SaslError::IllegalState));
        let first = authenticate(&mut session, b"n,,n=alice,r=x", &credentials, now).unwrap();
        assert_eq!((first.principal, first.lifetime), (None, None));
        assert_eq!(allowed(&session, now), [SaslRequest::Authenticate]);
        let proof = last_message(SHA256, "secret", "n=alice,r=x", &first.message);
        let last = authenticate(&mut session, &proof, &credentials, now).unwrap();
        assert_eq!((last.principal, last.lifetime), (Some(Principal::user("alice")), None));
        assert_eq!(allowed(&session, now + LIFETIME * 1000).len(), 4);
        // An unlimited session cannot be renewed, and an attempt does not end it.
        assert_eq!(session.handshake("SCRAM-SHA-256", now), Err(SaslError::IllegalState));
        assert_eq!(authenticate(&mut session, &proof, &credentials, now), Err(SaslError::IllegalState));
        assert!(session.is_authenticated() && session.allows(SaslRequest::Other, now));
    }

    #[test]
    fn a_failed_session_allows_nothing() {
        let now = Instant::now();
        let mut unsupported = SaslSession::new(vec![SaslMechanism::Plain], None);
        let rejected = unsupported.handshake("SCRAM-SHA-256", now);
        assert_eq!(rejected, Err(SaslError::UnsupportedMechanism("SCRAM-SHA-256".to_owned())));
        let mut wrong = session(None);
        wrong.handshake("PLAIN", now).unwrap();
        let rejected = authenticate(&mut wrong, b"\0alice\0wrong", &credentials("alice", "secret"), now).unwrap_err();
        let message =
            "Authentication failed during authentication due to invalid credentials with SASL mechanism PLAIN";
        assert_eq!(rejected.to_string(), message);
        for mut session in [unsupported, wrong] {
            assert!(session.has_failed() && allowed(&session, now).is_empty());
            assert_eq!(session.handshake("PLAIN", now), Err(SaslError::IllegalState));
        }
    }

    #[test]
    fn an_expired_session_can_only_be_renewed() {
        let start = Instant::now();
        let mut session = session(Some(LIFETIME));
        assert_eq!(log_in(&mut session, "alice", start).unwrap().lifetime, Some(LIFETIME));
        let expired = start + LIFETIME;
        assert_eq!(allowed(&session, expired - Duration::from_millis(1)).len(), 4);
        assert_eq!(allowed(&session, expired), [SaslRequest::Handshake]);
        log_in(&mut session, "alice", expired).unwrap();
        assert_eq!(allowed(&session, expired).len(), 4);
        // At most once per second.
        let soon = expired + Duration::from_millis(999);
        assert_eq!(log_in(&mut session, "alice", soon), Err(SaslError::IllegalState));
        assert!(log_in(&mut session, "alice", soon + Duration::from_millis(1)).is_ok());
    }

    #[test]
    fn a_renewed_session_keeps_its_principal_and_mechanism() {
        let now = Instant::now();
        let mut renewed = session(Some(LIFETIME));
        log_in(&mut renewed, "alice", now).unwrap();
        let error = log_in(&mut renewed, "bob", now).unwrap_err().to_string();
        assert_eq!(error, "Cannot change principals during re-authentication from User:alice to User:bob");
        assert!(renewed.has_failed());
        let mut renewed = session(Some(LIFETIME));
        log_in(&mut renewed, "alice", now).unwrap();
        renewed.handshake("SCRAM-SHA-256", now).unwrap();
        let error = authenticate(&mut renewed, b"n,,n=alice,r=x", &credentials("alice", "secret"), now).unwrap_err();
        assert!(error.to_string().contains("is not supported for re-authentication of mechanism 'PLAIN'"), "{error}");
    }

    /// Sends a token with these changes of its claims.
    fn log_in_with_token(session: &mut SaslSession, claims: Value, now: Instant) -> Result<SaslResponse, SaslError> {
        session.handshake("OAUTHBEARER", now)?;
        let message = format!("n,,\x01auth=Bearer {}\x01\x01", token(claims));
        authenticate(session, message.as_bytes(), &ScramStore::default(), now)
    }

    #[test]
    fn a_session_ends_when_its_token_expires() {
        let start = Instant::now();
        for (lifetime_max, expected) in [(None, 3600), (Some(LIFETIME), 60), (Some(LIFETIME * 100), 3600)] {
            let mut session = session(lifetime_max);
            let response = log_in_with_token(&mut session, json!({}), start).unwrap();
            let expected = Duration::from_secs(expected);
            assert_eq!((response.principal, response.lifetime), (Some(Principal::user("alice")), Some(expected)));
            assert_eq!(allowed(&session, start + expected), [SaslRequest::Handshake]);
            log_in_with_token(&mut session, json!({}), start + expected).unwrap();
            assert_eq!(allowed(&session, start + expected).len(), 4);
        }
    }

    #[test]
    fn an_invalid_token_fails_after_the_client_has_confirmed_the_error() {
        let now = Instant::now();
        let mut session = session(None);
        let response = log_in_with_token(&mut session, json!({ "iss": "https://other" }), now).unwrap();
        assert_eq!((response.message.as_slice(), response.principal), (INVALID_TOKEN.as_bytes(), None));
        assert_eq!(allowed(&session, now), [SaslRequest::Authenticate]);
        let error = authenticate(&mut session, b"\x01", &ScramStore::default(), now).unwrap_err();
        assert!(matches!(error, SaslError::InvalidToken { .. }) && session.has_failed(), "{error:?}");
        assert_eq!(error.to_string(), INVALID_TOKEN);
    }

    proptest! {
        #[test]
        fn no_message_causes_a_panic(
            mechanism in 0..SaslMechanism::ALL.len(),
            messages in prop::collection::vec(
                prop_oneof![
                    any::<Vec<u8>>(),
                    "n,(a=[a=,2C3D]{0,4})?,n=[a=,2C3Dä]{1,6},r=[ -~]{1,4}".prop_map(String::into_bytes),
                    "c=biws,r=[ -~]{0,4},p=[A-Za-z0-9=]{0,8}".prop_map(String::into_bytes),
                    "n,(a=[a-c]{0,2})?,\x01auth=Bearer [A-Za-z0-9.]{0,40}\x01\x01".prop_map(String::into_bytes),
                ],
                1..4,
            ),
        ) {
            let now = Instant::now();
            let mut session = session(None);
            session.handshake(SaslMechanism::ALL[mechanism].name(), now).unwrap();
            for message in messages {
                let response = authenticate(&mut session, &message, &ScramStore::default(), now);
                prop_assert!(response.is_err() || !session.is_authenticated());
            }
        }
    }
}
