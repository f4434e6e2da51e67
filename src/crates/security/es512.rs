//! Tokens that are signed with ES512 (RFC 7518, section 3.4), which `jsonwebtoken` and `ring` lack.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use jsonwebtoken::errors::{Error, ErrorKind};
use p521::ecdsa::signature::Verifier;
use p521::ecdsa::{Signature, VerifyingKey};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::TokenRules;

const ALGORITHM: &str = "ES512";
/// The first byte of a point with both coordinates (SEC 1).
const UNCOMPRESSED: u8 = 4;

#[derive(Debug, Clone)]
pub(crate) struct Es512Key {
    id: Option<String>,
    key: VerifyingKey,
}

impl Es512Key {
    /// `None` for a key that has another purpose, or is not on the curve.
    pub fn parse(jwk: &Value) -> Option<Es512Key> {
        let allows = |name: &str, value: &str| jwk[name].is_null() || jwk[name] == value;
        let coordinate = |name: &str| BASE64.decode(jwk[name].as_str()?).ok();
        let point = [vec![UNCOMPRESSED], coordinate("x")?, coordinate("y")?].concat();
        let key = VerifyingKey::from_sec1_bytes(&point).ok()?;
        let is_usable = jwk["kty"] == "EC" && allows("alg", ALGORITHM) && allows("use", "sig");
        is_usable.then(|| Es512Key { id: jwk["kid"].as_str().map(str::to_owned), key })
    }

    /// Returns the claims after the checks that `jsonwebtoken` makes for other tokens: signature, issuer and audience.
    pub fn verify(&self, token: &str, rules: &TokenRules) -> Result<Map<String, Value>, Error> {
        let (signed, signature) = token.rsplit_once('.').ok_or(ErrorKind::InvalidToken)?;
        let signature = BASE64.decode(signature).ok().and_then(|bytes| Signature::from_slice(&bytes).ok());
        let signature = signature.ok_or(ErrorKind::InvalidSignature)?;
        self.key.verify(signed.as_bytes(), &signature).map_err(|_| ErrorKind::InvalidSignature)?;
        let claims = signed.split_once('.').and_then(|(_, claims)| BASE64.decode(claims).ok());
        let claims: Map<String, Value> = serde_json::from_slice(&claims.ok_or(ErrorKind::InvalidToken)?)?;
        if rules.issuer.is_some() && rules.issuer.as_deref() != claims.get("iss").and_then(Value::as_str) {
            return Err(ErrorKind::InvalidIssuer.into());
        }
        let is_audience = |expected: &String| match claims.get("aud") {
            Some(Value::Array(list)) => list.iter().all(Value::is_string) && list.iter().any(|one| one == expected),
            one => one.is_some_and(|one| one == expected),
        };
        if !rules.audiences.is_empty() && !rules.audiences.iter().any(is_audience) {
            return Err(ErrorKind::InvalidAudience.into());
        }
        Ok(claims)
    }
}

#[derive(Deserialize)]
pub(crate) struct Es512Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Vec<String>>,
    b64: Option<bool>,
}

impl Es512Header {
    /// `None` if the token has another algorithm, or needs an extension (RFC 7515, section 4.1.11).
    pub fn of(token: &str) -> Option<Es512Header> {
        let header: Es512Header = serde_json::from_slice(&BASE64.decode(token.split_once('.')?.0).ok()?).ok()?;
        (header.alg == ALGORITHM && header.crit.is_none() && header.b64 != Some(false)).then_some(header)
    }

    /// The key that the token names, or without a name the first one.
    pub fn find_key<'a>(&self, keys: &'a [Es512Key]) -> Option<&'a Es512Key> {
        keys.iter().find(|key| self.kid.is_none() || self.kid == key.id)
    }
}
