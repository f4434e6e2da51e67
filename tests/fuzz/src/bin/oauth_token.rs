//! Tokens with any header and claims, signed by the issuer. An accepted token has the required claims. It is rejected
//! with the signature of another token.
//!
//! An input is the header, a line break, and the claims.

#![no_main]

use libfuzzer_sys::fuzz_target;
use milepost_fuzz::{AUDIENCE, ISSUER, NOW, TOKENS, send_token, sign_token};
use milepost_security::Principal;
use serde_json::Value;

const VALID: &[u8] = include_bytes!("../../seeds/oauth_token/valid");

fuzz_target!(init: assert!(is_accepted(VALID), "the valid token is rejected"), |input: &[u8]| {
    is_accepted(input);
});

fn is_accepted(input: &[u8]) -> bool {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (Some(header), Some(claims)) = (parts.next(), parts.next()) else { return false };
    let token = sign_token(header, claims);
    let Some(response) = send_token(&token, &TOKENS) else { return false };

    let (signed, _) = token.rsplit_once('.').expect("a token has three parts");
    let other = sign_token(header, b"{}");
    let (_, signature) = other.rsplit_once('.').expect("a token has three parts");
    assert!(send_token(&format!("{signed}.{signature}"), &TOKENS).is_none(), "the signature is that of another token");

    let claims: Value = serde_json::from_slice(claims).expect("accepted claims are JSON");
    assert_eq!(response.principal, claims["sub"].as_str().map(|user| Principal::user(user.trim())));
    assert!(claims["exp"].as_f64() > Some(NOW.as_secs_f64()), "the token has expired");
    for (name, required) in [("iss", ISSUER), ("aud", AUDIENCE)] {
        assert!(claims[name].to_string().contains(required), "the claim {name} is wrong");
    }
    true
}
