# shellcheck shell=bash
# Tokens for clients that authenticate with OAUTHBEARER. To be sourced by bash, after test_cluster.sh. Needs openssl.
#
#   use_token_issuer              before `cluster_start`: creates the keys, and makes brokers accept those of `issuer`
#   signed_token KEY SECONDS      prints a token for alice that expires after this time. KEY is `issuer` or `stranger`
TOKEN_KEYS=$TEST_DIR/token-keys

use_token_issuer() {
    local key modulus
    mkdir -p "$TOKEN_KEYS" || return
    for key in issuer stranger; do
        openssl genrsa -out "$TOKEN_KEYS/$key.pem" 2048 2>>"$TOKEN_KEYS/openssl.log" || return
    done
    # The encoded key ends with 256 bytes of modulus and 5 bytes for the exponent 65537, which is AQAB.
    modulus=$(openssl rsa -in "$TOKEN_KEYS/issuer.pem" -pubout -outform DER 2>>"$TOKEN_KEYS/openssl.log" |
        tail -c 261 | head -c 256 | base64url)
    printf '{"keys":[{"kty":"RSA","alg":"RS256","n":"%s","e":"AQAB"}]}' "$modulus" >"$TOKEN_KEYS/jwks.json" || return
    export MILEPOST_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL=file://$TOKEN_KEYS/jwks.json
    export MILEPOST_SASL_OAUTHBEARER_EXPECTED_ISSUER=https://issuer MILEPOST_SASL_OAUTHBEARER_EXPECTED_AUDIENCE=kafka
}

signed_token() { # KEY SECONDS
    local now signed
    now=$(date +%s)
    signed=$(printf '{"alg":"RS256"}' | base64url).$(
        printf '{"iss":"https://issuer","aud":"kafka","sub":"alice","iat":%d,"exp":%d}' "$now" $((now + $2)) | base64url
    )
    echo "$signed.$(printf %s "$signed" | openssl dgst -sha256 -sign "$TOKEN_KEYS/$1.pem" | base64url)"
}

base64url() { openssl base64 -A | tr -d = | tr /+ _-; }
