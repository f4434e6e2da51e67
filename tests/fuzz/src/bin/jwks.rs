//! The keys of an issuer, and tokens that are checked with them. An input is a JSON Web Key Set.

#![no_main]

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use libfuzzer_sys::fuzz_target;
use milepost_fuzz::{TOKENS, send_token};

/// Algorithms with the length of their signatures, for RSA keys of 2048 bits.
const ALGORITHMS: [(&str, usize); 5] = [("RS256", 256), ("PS512", 256), ("ES256", 64), ("ES384", 96), ("EdDSA", 64)];

fuzz_target!(|document: &[u8]| {
    let Ok(tokens) = TOKENS.with_keys(document) else { return };
    for (algorithm, signature_bytes) in ALGORITHMS {
        let header = BASE64_URL.encode(format!(r#"{{"alg":"{algorithm}"}}"#));
        let claims = BASE64_URL.encode("{}");
        let signature = BASE64_URL.encode(vec![1_u8; signature_bytes]);
        let response = send_token(&format!("{header}.{claims}.{signature}"), &tokens);
        assert!(response.is_none(), "a token without claims is accepted");
    }
});
