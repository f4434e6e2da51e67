//! The session of a client that uses all SASL mechanisms and renews its login. Only the password, proof or token of a
//! user authenticates the client, and its principal never changes.
//!
//! Each line of an input is an action. `Client::act` describes them.

#![no_main]

use std::time::{Duration, Instant, UNIX_EPOCH};

use libfuzzer_sys::fuzz_target;
use milepost_fuzz::{AUDIENCE, CREDENTIALS, ISSUER, NOW, TOKENS, USERS, scram_proof, sign_token, token_message};
use milepost_security::{
    Credentials, Principal, SaslError, SaslMechanism, SaslRequest, SaslResponse, SaslSession, ScramMechanism,
};
use serde_json::json;

const LIFETIME_MAX: Duration = Duration::from_secs(60);

fuzz_target!(|input: &[u8]| {
    let start = Instant::now();
    let mut client = Client {
        session: SaslSession::new(SaslMechanism::ALL.to_vec(), Some(LIFETIME_MAX)),
        start,
        now: start,
        scram: None,
        exchanged: Default::default(),
        login: None,
    };
    for action in input.split(|byte| *byte == b'\n') {
        if let Some((kind, content)) = action.split_first() {
            client.act(*kind, content);
            client.check_allowed_requests();
        }
    }
});

struct Client {
    session: SaslSession,
    start: Instant,
    now: Instant,
    /// The mechanism of the last handshake.
    scram: Option<ScramMechanism>,
    /// The last message that the server has accepted without authenticating the client, and the response.
    exchanged: (String, String),
    /// The principal, and the time when its session expires.
    login: Option<(Principal, Instant)>,
}

impl Client {
    fn act(&mut self, kind: u8, content: &[u8]) {
        let text = String::from_utf8_lossy(content);
        match kind {
            // Selects the mechanism with this name.
            b'h' => {
                if self.session.handshake(&text, self.now).is_ok() {
                    self.scram = ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == text);
                }
            }
            // Sends these bytes. They can be a password, but no proof and no token.
            b'm' => {
                let user = find_user(|user, password| content.ends_with(format!("\0{user}\0{password}").as_bytes()));
                self.authenticate(content, user);
            }
            // Sends the proof that the client knows this password.
            b'p' => {
                let (first, response) = &self.exchanged;
                let proof = self.scram.and_then(|mechanism| scram_proof(mechanism, content, first, response));
                // HMAC pads its key with zeros, so zeros after a password result in the same proof.
                let user = find_user(|_, password| password == text.trim_end_matches('\0'));
                self.authenticate(proof.unwrap_or_default().as_bytes(), user);
            }
            // Sends a token of this user.
            b't' => {
                let now = NOW.as_secs();
                let claims = json!({ "iss": ISSUER, "aud": AUDIENCE, "sub": text, "iat": now, "exp": now + 3600 });
                let token = sign_token(br#"{"alg":"EdDSA"}"#, claims.to_string().as_bytes());
                self.authenticate(token_message(&token).as_bytes(), Some(text.trim()));
            }
            // Waits for this number of seconds.
            b'w' => self.now += Duration::from_secs(text.parse::<u8>().unwrap_or(1).into()),
            _ => {}
        }
    }

    /// Sends a message that can only authenticate this user.
    fn authenticate(&mut self, message: &[u8], user: Option<&str>) {
        let lacks_key = TOKENS.lacks_key(message);
        let time = UNIX_EPOCH + NOW + (self.now - self.start);
        let credentials = Credentials { users: &CREDENTIALS, tokens: Some(&*TOKENS), time };
        match self.session.authenticate(message, credentials, self.now) {
            Ok(SaslResponse { message: response, principal: None, .. }) => {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                self.exchanged = (text(message), text(&response));
            }
            Ok(SaslResponse { principal: Some(principal), lifetime, .. }) => {
                assert_eq!(Some(principal.name()), user, "authenticated without a proof");
                assert!(!lacks_key, "the key for the token is missing");
                let is_same = self.login.as_ref().is_none_or(|(previous, _)| *previous == principal);
                assert!(is_same, "the principal has changed to {principal}");
                let lifetime = lifetime.expect("the lifetime of sessions is limited");
                assert!(lifetime <= LIFETIME_MAX);
                self.login = Some((principal, self.now + lifetime));
            }
            Err(SaslError::IllegalState) => {}
            Err(_) => assert!(self.session.has_failed()),
        }
    }

    fn check_allowed_requests(&self) {
        let all = [SaslRequest::ApiVersions, SaslRequest::Handshake, SaslRequest::Authenticate, SaslRequest::Other];
        let allows = |request| self.session.allows(request, self.now);
        let is_valid = self.login.as_ref().is_some_and(|(_, expires_at)| self.now < *expires_at);
        assert!(is_valid || !allows(SaslRequest::Other), "a request is allowed without a valid login");
        assert!(!self.session.has_failed() || !all.into_iter().any(allows), "a failed session allows a request");
    }
}

/// The user for whose name and password this is true.
fn find_user(is_proven: impl Fn(&str, &str) -> bool) -> Option<&'static str> {
    USERS.into_iter().find(|(user, password)| is_proven(user, password)).map(|(user, _)| user)
}
