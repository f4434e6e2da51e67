use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use p521::ecdsa::signature::Signer;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

use crate::{AuthenticatedUser, InvalidJwks, TokenRules, TokenVerifier};

const NOW: u64 = 1_800_000_000;

// `ring` cannot create RSA keys, so a token was signed with another library.
const RSA_CLAIMS: &str = r#"{"iss":"https://issuer","aud":"kafka","sub":"alice","iat":1800000000,"exp":1800003600}"#;
const RSA_MODULUS: &str = "\
    s7wit7FpYwImQZmnLtd3G_JQoOiYDQZih38NNCpFxVKQWC5yl7GjmW8C24y7RhtYVJx7e33z9Zs2_JTpnrJwo01yhnRGt9hjDSuhQo3m\
    qZl38Hc3rL05R0d0fVffN_WljRCyUKPFwQ6g2Jg-5T8yBaaTfPatvG2x52Y-LEUEd4FPKnjYUCImciV4ZwB45-2jDi1hzofSL7_XSog0\
    XL87ndeUTr8r7J_DUge48l6wTplA_JnL3nTGx_oHKlLBYqExlR3OuPFhudbGNBrL3fIImfM1WICzqEmVF0kZ53lHZxLKfS3SpvWhyghL\
    xGFFW76lEmiubu2hA7rDQJtHkHCuHw";
const RS256_SIGNATURE: &str = "\
    ghbqGIqRRnWF8BjoOvd_rUfKok02ro6jTg7SgdMlM1ly8NxdDjjQCp8P2BsD2B7VryqaSt_kpNIOCsSpvVuU2cghNh2ym0TQ6CebktEF\
    7H0bkB9MVIFLCo2XH2E7sfIdbR_2jEQNiD7MpTiAGVyfAyPsXy0p_Wrzj7yTOIyXDZalJQdGLNyksOoI4vJXbCL-zYiq6waj9em_IN9m\
    l3xgMgHx6r5Ff03R-v7hk1ErWkfDM5zSx71LPT3JE_fbHD3I7Lf4SFnwcp_PKJb-tREYj_Q9s3tMrPgrnN2mUZj5yaKFjscRW_nFM3HY\
    KpUVV-06wMhHLc1XAKNae_jGjKv26g";
const PS256_SIGNATURE: &str = "\
    PPjQXg3cupo_7jL_SDDO0R2G8tetns_OFdR0Z8XTyjr1sz64NpN6uv0lkVro0Lsbh8oPvr5ETPr7TAs0_5V8Y4O5AP64BvB9_Aiay2v7\
    sknymiDMmvGI1Zkmiis3pfjBW_FSkuWYvOPQoLeb_1JXdEAa0ztevfyElbR7YfAOSFNjRmuu2G-sE9Og89DFQwnsvGPnEh0wb38QoWS9\
    E83G4uw3AwQ1ysdY_fwYaOkUjnbu2O1Vw2A3fOjp7SBAMNy6sgGd2RDDjYcTl8xBjslMbbEqryly0isRBNyF885p4dXix2kfQE0_M25s\
    KhLd5VeG8qxyLlv2FCliHL9B1rNQng";

pub fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(NOW)
}

fn rules() -> TokenRules {
    TokenRules {
        issuer: Some("https://issuer".to_owned()),
        audiences: vec!["kafka".to_owned(), "logs".to_owned()],
        subject_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
    }
}

fn with_key(rules: TokenRules, jwk: Value) -> Result<TokenVerifier, InvalidJwks> {
    TokenVerifier::new(rules).with_keys(json!({ "keys": [jwk] }).to_string().as_bytes())
}

fn issuer_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

fn issuer_jwk() -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": "ed", "x": BASE64.encode(issuer_key().public_key()) })
}

/// Accepts the tokens of [`token`].
pub fn verifier() -> TokenVerifier {
    with_key(rules(), issuer_jwk()).unwrap()
}

/// A valid token of `alice`, except for these changes of its claims.
pub fn token(changes: Value) -> String {
    sign(json!({ "alg": "EdDSA", "kid": "ed" }), claims(changes))
}

fn claims(changes: Value) -> Value {
    let mut claims = json!({ "iss": "https://issuer", "aud": "kafka", "sub": "alice", "iat": NOW, "exp": NOW + 3600 });
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims
}

fn sign(header: Value, claims: Value) -> String {
    let signed = signed_part(&header.to_string(), &claims.to_string());
    let signature = issuer_key().sign(signed.as_bytes());
    format!("{signed}.{}", BASE64.encode(signature))
}

fn signed_part(header: &str, claims: &str) -> String {
    format!("{}.{}", BASE64.encode(header), BASE64.encode(claims))
}

#[test]
fn a_token_names_its_user_until_it_expires() {
    let valid = AuthenticatedUser { name: "alice".to_owned(), lifetime: Some(Duration::from_secs(3600)) };
    assert_eq!(verifier().verify(&token(json!({})), now()).unwrap(), valid);
    let changes = json!({ "aud": ["x", "logs"], "sub": " alice ", "nbf": NOW + 30, "scope": ["a", "b"] });
    assert_eq!(verifier().verify(&token(changes), now()).unwrap(), valid);
}

#[test]
fn tokens_with_a_wrong_claim_are_rejected() {
    for changes in [
        json!({ "iss": "https://other" }),
        json!({ "iss": null }),
        json!({ "aud": "other" }),
        json!({ "aud": null }),
        json!({ "aud": [] }),
        json!({ "aud": ["kafka", 1] }),
        json!({ "exp": NOW }),
        json!({ "exp": null }),
        json!({ "exp": "tomorrow" }),
        json!({ "iat": null }),
        json!({ "nbf": NOW + 31 }),
        json!({ "sub": " " }),
        json!({ "sub": 1 }),
        json!({ "scope": "" }),
        json!({ "scope": ["a", "a"] }),
    ] {
        assert!(verifier().verify(&token(changes.clone()), now()).is_err(), "{changes}");
        let token = es512_token(json!({ "alg": "ES512" }), changes.clone());
        assert!(with_key(rules(), es512_jwk()).unwrap().verify(&token, now()).is_err(), "ES512: {changes}");
    }
}

#[test]
fn tokens_without_a_valid_signature_are_rejected() {
    for header in [
        json!({ "alg": "none" }),
        json!({ "alg": "HS256", "kid": "ed" }),
        json!({ "alg": "ES256", "kid": "ed" }),
        json!({ "alg": "EdDSA", "kid": "other" }),
        json!({ "kid": "ed" }),
    ] {
        assert!(verifier().verify(&sign(header.clone(), claims(json!({}))), now()).is_err(), "{header}");
    }
    let valid = token(json!({}));
    let (signed, signature) = valid.rsplit_once('.').unwrap();
    let other = token(json!({ "sub": "bob" }));
    let other = other.rsplit_once('.').unwrap().0;
    for malformed in ["", "a", "a.b.c", signed, &format!("{signed}."), &format!("{other}.{signature}")] {
        assert!(verifier().verify(malformed, now()).is_err(), "{malformed}");
    }
}

#[test]
fn the_reason_of_a_rejection_is_short() {
    let token = sign(json!({ "alg": "x".repeat(100_000) }), claims(json!({})));
    let reason = verifier().verify(&token, now()).unwrap_err().reason();
    assert!(reason.contains("xxx") && reason.len() < 1000, "{reason}");
}

#[test]
fn a_missing_key_is_noticed() {
    let signed_with = |key: &str| sign(json!({ "alg": "EdDSA", "kid": key }), claims(json!({})));
    assert!(!verifier().lacks_key_for(&signed_with("ed")));
    assert!(verifier().lacks_key_for(&signed_with("new")));
    assert!(!verifier().lacks_key_for("malformed"));
}

#[test]
fn rsa_and_elliptic_curves_are_supported() {
    let accepts = |jwk: Value, signed: &str, signature: &str| {
        let verifier = with_key(rules(), jwk).unwrap();
        assert_eq!(verifier.verify(&format!("{signed}.{signature}"), now()).unwrap().name, "alice");
    };
    for (algorithm, signature) in [("RS256", RS256_SIGNATURE), ("PS256", PS256_SIGNATURE)] {
        let header = format!(r#"{{"alg":"{algorithm}","kid":"rsa"}}"#);
        let jwk = json!({ "kty": "RSA", "use": "sig", "kid": "rsa", "n": RSA_MODULUS, "e": "AQAB" });
        accepts(jwk, &signed_part(&header, RSA_CLAIMS), signature);
    }
    for (name, curve, algorithm) in [
        ("ES256", "P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
    ] {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        // The first byte says that the point is not compressed.
        let point = &key.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let jwk = json!({
            "kty": "EC", "crv": curve, "alg": name, "x": BASE64.encode(x), "y": BASE64.encode(y),
        });
        let signed = signed_part(&json!({ "alg": name }).to_string(), &claims(json!({})).to_string());
        let signature = key.sign(&random, signed.as_bytes()).unwrap();
        accepts(jwk, &signed, &BASE64.encode(signature));
    }
}

#[test]
fn the_settings_decide_which_claims_are_checked() {
    let rules = TokenRules {
        issuer: None,
        audiences: Vec::new(),
        subject_claim: "client_id".to_owned(),
        scope_claim: "scp".to_owned(),
    };
    let verifier = with_key(rules, issuer_jwk()).unwrap();
    let changes = json!({ "iss": null, "aud": "other", "client_id": "bob", "scope": "" });
    assert_eq!(verifier.verify(&token(changes), now()).unwrap().name, "bob");
}

#[test]
fn keys_for_other_purposes_are_skipped() {
    for jwk in [
        json!({ "kty": "oct", "k": "c2VjcmV0" }),
        json!({ "kty": "RSA", "use": "enc", "n": RSA_MODULUS, "e": "AQAB" }),
        json!({ "kty": "RSA", "alg": "RSA-OAEP", "n": RSA_MODULUS, "e": "AQAB" }),
        json!({ "kty": "new" }),
    ] {
        assert!(matches!(with_key(rules(), jwk.clone()), Err(InvalidJwks::NoKeys)), "{jwk}");
    }
    assert!(matches!(TokenVerifier::new(rules()).with_keys(b"{}"), Err(InvalidJwks::Malformed(_))));
}

#[test]
fn a_modulus_may_have_a_sign_byte_and_padding_but_forged_tokens_stay_invalid() {
    let modulus = [vec![0], BASE64.decode(RSA_MODULUS).unwrap()].concat();
    let token = |claims: &str| format!("{}.{RS256_SIGNATURE}", signed_part(r#"{"alg":"RS256","kid":"rsa"}"#, claims));
    for n in [BASE64.encode(&modulus), STANDARD.encode(&modulus)] {
        let verifier = with_key(rules(), json!({ "kty": "RSA", "kid": "rsa", "n": n, "e": "AAEAAQ" })).unwrap();
        assert_eq!(verifier.verify(&token(RSA_CLAIMS), now()).unwrap().name, "alice");
        assert!(verifier.verify(&token(&RSA_CLAIMS.replace("alice", "admin")), now()).is_err());
    }
}

#[test]
fn coordinates_may_have_more_or_fewer_leading_zeros() {
    let (algorithm, random) = (&signature::ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let documents = std::iter::repeat_with(|| EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap());
    let mut keys = documents.map(|document| EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap());
    let key = keys.find(|key| key.public_key().as_ref()[1] == 0).unwrap();
    let (x, y) = key.public_key().as_ref()[2..].split_at(31);
    let jwk = json!({ "kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode([&[0], y].concat()) });
    let signed = signed_part(r#"{"alg":"ES256"}"#, &claims(json!({})).to_string());
    let token = format!("{signed}.{}", BASE64.encode(key.sign(&random, signed.as_bytes()).unwrap()));
    assert_eq!(with_key(rules(), jwk).unwrap().verify(&token, now()).unwrap().name, "alice");
}

static ES512_KEY: LazyLock<p521::ecdsa::SigningKey> =
    LazyLock::new(|| p521::ecdsa::SigningKey::from_slice(&[1; 66]).unwrap());

fn es512_jwk() -> Value {
    let point = ES512_KEY.verifying_key().to_sec1_point(false);
    let (x, y) = point.as_bytes()[1..].split_at(66);
    json!({ "kty": "EC", "crv": "P-521", "kid": "ec", "x": BASE64.encode(x), "y": BASE64.encode([&[0], y].concat()) })
}

fn es512_token(header: Value, changes: Value) -> String {
    let signed = signed_part(&header.to_string(), &claims(changes).to_string());
    let signature: p521::ecdsa::Signature = ES512_KEY.sign(signed.as_bytes());
    format!("{signed}.{}", BASE64.encode(signature.to_bytes()))
}

#[test]
fn a_token_with_es512_needs_the_signature_of_its_key_and_no_extension() {
    let verifier = with_key(rules(), es512_jwk()).unwrap();
    let named = es512_token(json!({ "alg": "ES512", "kid": "ec" }), json!({}));
    let unnamed = es512_token(json!({ "alg": "ES512" }), json!({ "aud": ["x", "logs"] }));
    for valid in [&named, &unnamed] {
        assert_eq!(verifier.verify(valid, now()).unwrap().name, "alice");
    }
    let unknown = es512_token(json!({ "alg": "ES512", "kid": "new" }), json!({}));
    assert!(verifier.lacks_key_for(&unknown) && !verifier.lacks_key_for(&named));
    let signed = named.rsplit_once('.').unwrap().0;
    for invalid in [
        unknown,
        es512_token(json!({ "alg": "ES384" }), json!({})),
        es512_token(json!({ "alg": "ES512", "crit": ["x"] }), json!({})),
        format!("{signed}.{}", unnamed.rsplit_once('.').unwrap().1),
        format!("{signed}.{}", BASE64.encode([0; 132])),
        format!("{signed}."),
    ] {
        assert!(verifier.verify(&invalid, now()).is_err(), "{invalid}");
    }
}

#[test]
fn a_key_for_es512_is_for_signatures_and_on_its_curve() {
    for (name, value) in [("alg", "ES512"), ("use", "enc"), ("alg", "ECDH-ES"), ("x", "AQ")] {
        let mut jwk = es512_jwk();
        jwk[name] = value.into();
        assert_eq!(with_key(rules(), jwk).is_ok(), value == "ES512", "{value}");
    }
}
