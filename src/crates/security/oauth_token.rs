//! Checks signed tokens (JWT, RFC 7519). `jsonwebtoken` parses them, and `ring` verifies their signatures.

use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::signature::{Error as SignatureError, Verifier};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Header, Validation, decode, decode_header,
};
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::AuthenticatedUser;
use crate::es512::{Es512Header, Es512Key};

/// Tolerance for the time from which on a token is valid (Kafka's default for `sasl.oauthbearer.clock.skew.seconds`).
const CLOCK_SKEW: Duration = Duration::from_secs(30);

const REASON_CHARS_MAX: usize = 256;

/// The tokens that are accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRules {
    /// `None` for any issuer.
    pub issuer: Option<String>,
    /// A token is for at least one of them. Empty for any audience.
    pub audiences: Vec<String>,
    /// The claim with the name of the user.
    pub subject_claim: String,
    pub scope_claim: String,
}

/// The reason why a token is rejected. Clients do not get it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("the issuer has no key for the token")]
    UnknownKey,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the claim {0} of the token is missing or invalid")]
    Claim(String),
    #[error("invalid token: {0}")]
    Jwt(jsonwebtoken::errors::Error),
}

impl From<jsonwebtoken::errors::Error> for TokenError {
    fn from(cause: jsonwebtoken::errors::Error) -> Self {
        TokenError::Jwt(cause)
    }
}

impl TokenError {
    /// For the log. It is cut, because it can contain the whole token, and waits for the client's next message.
    pub(crate) fn reason(&self) -> String {
        self.to_string().chars().take(REASON_CHARS_MAX).collect()
    }
}

/// The keys of an issuer cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidJwks {
    #[error("not a JSON Web Key Set: {0}")]
    Malformed(serde_json::Error),
    #[error("the JSON Web Key Set has no key for signatures with RSA, ES256, ES384, ES512 or EdDSA")]
    NoKeys,
}

impl From<serde_json::Error> for InvalidJwks {
    fn from(cause: serde_json::Error) -> Self {
        InvalidJwks::Malformed(cause)
    }
}

/// Checks tokens with the public keys of their issuer.
#[derive(Debug, Clone)]
pub struct TokenVerifier {
    rules: TokenRules,
    keys: Vec<TokenKey>,
    es512_keys: Vec<Es512Key>,
}

#[derive(Debug, Clone)]
struct TokenKey {
    id: Option<String>,
    /// `None` for all algorithms that this kind of key has.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

impl TokenVerifier {
    /// A verifier without keys, which rejects all tokens.
    pub fn new(rules: TokenRules) -> TokenVerifier {
        // Fails if it is installed already.
        let _ = RING.install_default();
        TokenVerifier { rules, keys: Vec::new(), es512_keys: Vec::new() }
    }

    /// A verifier with the same rules and the keys of a JSON Web Key Set (RFC 7517). Keys for other purposes are
    /// skipped.
    ///
    /// # Errors
    /// The document is malformed, or has no usable key.
    pub fn with_keys(&self, document: &[u8]) -> Result<TokenVerifier, InvalidJwks> {
        #[derive(Deserialize)]
        struct JwkSet {
            keys: Vec<Value>,
        }

        let mut jwks = serde_json::from_slice::<JwkSet>(document)?.keys;
        jwks.retain_mut(|jwk| normalize_numbers(jwk).is_some());
        let (on_p521, others): (Vec<_>, Vec<_>) = jwks.into_iter().partition(|jwk| jwk["crv"] == "P-521");
        let es512_keys: Vec<Es512Key> = on_p521.iter().filter_map(Es512Key::parse).collect();
        let keys: Vec<TokenKey> = others.into_iter().filter_map(TokenKey::parse).collect();
        if keys.is_empty() && es512_keys.is_empty() {
            return Err(InvalidJwks::NoKeys);
        }
        Ok(TokenVerifier { rules: self.rules.clone(), keys, es512_keys })
    }

    /// Whether a key for this token is missing. False if the token is malformed.
    pub(crate) fn lacks_key_for(&self, token: &str) -> bool {
        decode_header(token).is_ok_and(|header| self.find_key(&header).is_none())
            || Es512Header::of(token).is_some_and(|header| header.find_key(&self.es512_keys).is_none())
    }

    /// Returns the user of a valid token.
    pub(crate) fn verify(&self, token: &str, now: SystemTime) -> Result<AuthenticatedUser, TokenError> {
        let claims = self.signed_claims(token)?;
        let lifetime = time(&claims, "exp")?.duration_since(now).unwrap_or_default();
        if lifetime.is_zero() {
            return Err(TokenError::Expired);
        }
        time(&claims, "iat")?;
        if claims.contains_key("nbf") && time(&claims, "nbf")? > now + CLOCK_SKEW {
            return Err(TokenError::NotYetValid);
        }
        let TokenRules { subject_claim, scope_claim, .. } = &self.rules;
        let has_valid_scope = claims.get(scope_claim).is_none_or(is_valid_scope);
        if !has_valid_scope {
            return Err(TokenError::Claim(scope_claim.clone()));
        }
        let name = claims.get(subject_claim).and_then(Value::as_str).map(str::trim).filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| TokenError::Claim(subject_claim.clone()))?;
        Ok(AuthenticatedUser { name: name.to_owned(), lifetime: Some(lifetime) })
    }

    /// Checks signature, issuer and audience.
    fn signed_claims(&self, token: &str) -> Result<Map<String, Value>, TokenError> {
        if let Some(header) = Es512Header::of(token) {
            return Ok(header.find_key(&self.es512_keys).ok_or(TokenError::UnknownKey)?.verify(token, &self.rules)?);
        }
        let header = decode_header(token)?;
        let key = self.find_key(&header).ok_or(TokenError::UnknownKey)?;
        Ok(decode(token, &key.key, &self.validation(header.alg))?.claims)
    }

    /// The key that a token names, or without a name the first one for its algorithm.
    fn find_key(&self, header: &Header) -> Option<&TokenKey> {
        let is_named = |key: &TokenKey| header.kid.is_none() || header.kid == key.id;
        self.keys.iter().find(|key| is_named(key) && key.supports(header.alg))
    }

    /// What `jsonwebtoken` checks. It would compare times with the system clock.
    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        let mut required = vec!["exp"];
        validation.validate_exp = false;
        if let Some(issuer) = &self.rules.issuer {
            validation.set_issuer(&[issuer]);
            required.push("iss");
        }
        if self.rules.audiences.is_empty() {
            validation.validate_aud = false;
        } else {
            validation.set_audience(&self.rules.audiences);
            required.push("aud");
        }
        validation.set_required_spec_claims(&required);
        validation
    }
}

impl TokenKey {
    /// Returns `None` for a key that is not public, has another purpose, or is of an unknown kind.
    fn parse(jwk: Value) -> Option<TokenKey> {
        let jwk: Jwk = serde_json::from_value(jwk).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let algorithm = jwk.common.key_algorithm.map(Algorithm::try_from).transpose().ok()?;
        let is_for_signatures = jwk.common.public_key_use.is_none_or(|purpose| purpose == PublicKeyUse::Signature);
        let is_usable = is_for_signatures && key.family() != AlgorithmFamily::Hmac;
        is_usable.then_some(TokenKey { id: jwk.common.key_id, algorithm, key })
    }

    fn supports(&self, algorithm: Algorithm) -> bool {
        self.key.family() == algorithm.family() && self.algorithm.is_none_or(|own| own == algorithm)
    }
}

/// RFC 7518 prescribes the length of each number, and Base64url without padding. Providers that use Java's `BigInteger`
/// add or omit leading zeros, and some use plain Base64. Kafka accepts that.
fn normalize_numbers(jwk: &mut Value) -> Option<()> {
    let (names, bytes_min) = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
        ("RSA", _) => (["n", "e"], 0_usize),
        ("EC", Some("P-256")) => (["x", "y"], 32),
        ("EC", Some("P-384")) => (["x", "y"], 48),
        ("EC", Some("P-521")) => (["x", "y"], 66),
        _ => return Some(()),
    };
    for name in names {
        let text = jwk[name].as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let digits: Vec<u8> = BASE64.decode(text).ok()?.into_iter().skip_while(|byte| *byte == 0).collect();
        jwk[name] = BASE64.encode([vec![0; bytes_min.saturating_sub(digits.len())], digits].concat()).into();
    }
    Some(())
}

fn time(claims: &Map<String, Value>, name: &str) -> Result<SystemTime, TokenError> {
    let seconds = claims.get(name).and_then(Value::as_f64);
    let since_epoch = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let time = since_epoch.and_then(|since_epoch| UNIX_EPOCH.checked_add(since_epoch));
    time.ok_or_else(|| TokenError::Claim(name.to_owned()))
}

/// As in Kafka, which rejects blank and repeated scopes, although only custom authorizers use them.
fn is_valid_scope(claim: &Value) -> bool {
    let mut seen = HashSet::new();
    let mut is_new = |scope: &Value| {
        scope.as_str().map(str::trim).is_some_and(|scope| !scope.is_empty() && seen.insert(scope.to_owned()))
    };
    match claim {
        Value::String(_) => is_new(claim),
        Value::Array(scopes) => scopes.iter().all(is_new),
        _ => true,
    }
}

/// `jsonwebtoken` itself only supports aws-lc-rs, which needs a C build, and `rsa`, which has RUSTSEC-2023-0071.
static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() })),
    key_utils: KeyUtils::new_unimplemented(),
};

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), SignatureError> {
        let verified = match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => rsa_algorithm(self.algorithm)
                .and_then(|algorithm| RsaPublicKeyComponents { n, e }.verify(algorithm, message, signature).ok()),
            DecodingKeyKind::SecretOrDer(point) => curve_algorithm(self.algorithm)
                .and_then(|algorithm| UnparsedPublicKey::new(algorithm, point).verify(message, signature).ok()),
        };
        verified.ok_or_else(SignatureError::new)
    }
}

fn rsa_algorithm(algorithm: Algorithm) -> Option<&'static RsaParameters> {
    match algorithm {
        Algorithm::RS256 => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => Some(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => Some(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => Some(&signature::RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}

fn curve_algorithm(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    match algorithm {
        Algorithm::ES256 => Some(&signature::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => Some(&signature::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => Some(&signature::ED25519),
        _ => None,
    }
}
