//! Users and tokens for the fuzz targets in `src/bin`, and the valid messages of clients.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD as BASE64_URL};
use milepost_security::{
    ClusterSecret, Credentials, SaslMechanism, SaslResponse, SaslSession, ScramChange, ScramCredential, ScramMechanism,
    ScramStore, TokenRules, TokenVerifier,
};
use ring::signature::{Ed25519KeyPair, KeyPair};
use ring::{digest, hmac, pbkdf2};
use serde_json::json;

/// Names and passwords.
pub const USERS: [(&str, &str); 2] = [("alice", "secret"), ("bob", "hunter2")];
/// The time at which tokens are checked, since 1970.
pub const NOW: Duration = Duration::from_secs(1_800_000_000);
/// The claim `iss` of valid tokens.
pub const ISSUER: &str = "https://issuer";
/// The claim `aud` of valid tokens.
pub const AUDIENCE: &str = "kafka";

/// The credentials of [`USERS`]. With one iteration, a password is checked in microseconds.
pub static CREDENTIALS: LazyLock<ScramStore> = LazyLock::new(|| {
    let mut credentials = ScramStore::default();
    for (user, password) in USERS {
        let changes = ScramMechanism::ALL.map(|mechanism| {
            let credential = ScramCredential::from_password(mechanism, password.as_bytes(), b"salt".to_vec(), 1);
            ScramChange { user: user.to_owned(), mechanism, credential: Some(credential) }
        });
        credentials.alter(changes.into(), Some(ClusterSecret::from_bytes([7; 32])));
    }
    credentials
});

static ISSUER_KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("the seed has the right length"));

/// Accepts tokens that [`sign_token`] returns, if their claims are valid.
pub static TOKENS: LazyLock<TokenVerifier> = LazyLock::new(|| {
    let rules = TokenRules {
        issuer: Some(ISSUER.to_owned()),
        audiences: vec![AUDIENCE.to_owned()],
        subject_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
    };
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": "ed", "x": BASE64_URL.encode(ISSUER_KEY.public_key()) });
    let keys = json!({ "keys": [key] }).to_string();
    TokenVerifier::new(rules).with_keys(keys.as_bytes()).expect("the key is valid")
});

/// The last message of a SCRAM client with this password. `first` is its first message, and `response` the server's.
/// Returns `None` if these are no messages of SCRAM.
pub fn scram_proof(mechanism: ScramMechanism, password: &[u8], first: &str, response: &str) -> Option<String> {
    let (algorithm, derivation) = match mechanism {
        ScramMechanism::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
        ScramMechanism::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
    };
    let sign = |key: &[u8], message: &str| hmac::sign(&hmac::Key::new(algorithm, key), message.as_bytes());
    let bare = first.splitn(3, ',').nth(2)?;
    let mut fields = response.split(',');
    let nonce = fields.next()?;
    let salt = BASE64.decode(fields.next()?.strip_prefix("s=")?).ok()?;
    let iterations: NonZeroU32 = fields.next()?.strip_prefix("i=")?.parse().ok()?;

    let mut salted_password = vec![0; algorithm.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, iterations, &salt, password, &mut salted_password);
    let client_key = sign(&salted_password, "Client Key");
    let stored_key = digest::digest(algorithm.digest_algorithm(), client_key.as_ref());
    let without_proof = format!("c=biws,{nonce}");
    let signature = sign(stored_key.as_ref(), &format!("{bare},{response},{without_proof}"));
    let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
    Some(format!("{without_proof},p={}", BASE64.encode(proof)))
}

/// A token that the issuer has signed. The header and the claims should be JSON.
pub fn sign_token(header: &[u8], claims: &[u8]) -> String {
    let signed = format!("{}.{}", BASE64_URL.encode(header), BASE64_URL.encode(claims));
    let signature = ISSUER_KEY.sign(signed.as_bytes());
    format!("{signed}.{}", BASE64_URL.encode(signature))
}

/// The message of an OAUTHBEARER client.
pub fn token_message(token: &str) -> String {
    format!("n,,\x01auth=Bearer {token}\x01\x01")
}

/// Sends a token in a new session. Returns the response if the token is accepted.
pub fn send_token(token: &str, tokens: &TokenVerifier) -> Option<SaslResponse> {
    let now = Instant::now();
    let mut session = SaslSession::new(vec![SaslMechanism::OAuthBearer], None);
    session.handshake(SaslMechanism::OAuthBearer.name(), now).expect("the mechanism is enabled");
    let credentials = Credentials { users: &CREDENTIALS, tokens: Some(tokens), time: UNIX_EPOCH + NOW };
    let response = session.authenticate(token_message(token).as_bytes(), credentials, now);
    response.ok().filter(|response| response.principal.is_some())
}
