//! Clients that authenticate with signed tokens (OAUTHBEARER).

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_base::config::Config;
use milepost_base::runtime::now_ms;
use milepost_wire::protocol::ErrorCode;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey};
use serde_json::json;
use tempfile::TempDir;

use crate::support::{TestClient, config, str_bytes};

/// Signs tokens. The directory has its public key, and the data of the broker.
pub struct Issuer {
    key: KeyPair,
    dir: TempDir,
}

impl Issuer {
    pub fn new() -> Issuer {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let jwk = json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(key.public_key_raw()) });
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("keys.json"), json!({ "keys": [jwk] }).to_string()).unwrap();
        Issuer { key, dir }
    }

    /// A token of `alice` that is valid for this time.
    pub fn token(&self, seconds: i64) -> String {
        self.token_of("alice", seconds)
    }

    pub fn token_of(&self, user: &str, seconds: i64) -> String {
        let now = now_ms() / 1000;
        let claims = json!({ "iss": "https://issuer", "aud": "kafka", "sub": user, "iat": now, "exp": now + seconds });
        let signed = [json!({ "alg": "EdDSA" }), claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = self.key.sign(signed.as_bytes()).unwrap();
        format!("{signed}.{}", BASE64.encode(signature))
    }

    async fn start_broker(&self) -> BrokerServer {
        BrokerServer::start(self.config(&[])).await.unwrap()
    }

    /// Of a broker that accepts the tokens. Only `alice` may use it.
    pub fn config(&self, more_flags: &[&str]) -> Config {
        let keys = format!("--sasl-oauthbearer-jwks-endpoint-url=file://{}/keys.json", self.dir.path().display());
        let flags = [
            "--listeners=SASL_PLAINTEXT://127.0.0.1:0",
            "--sasl-enabled-mechanisms=OAUTHBEARER",
            "--sasl-oauthbearer-expected-issuer=https://issuer",
            "--sasl-oauthbearer-expected-audience=kafka",
            "--authorizer=acl",
            "--super-users=User:alice",
            &keys,
        ];
        config(&self.dir.path().join("data"), &[&flags[..], more_flags].concat())
    }
}

async fn log_in(client: &mut TestClient, token: &str) -> SaslAuthenticateResponse {
    let handshake = SaslHandshakeRequest::default().with_mechanism(str_bytes("OAUTHBEARER"));
    let response: SaslHandshakeResponse = client.request(ApiKey::SaslHandshake, 1, &handshake).await;
    assert_eq!(response.error_code, 0);
    send_message(client, format!("n,,\x01auth=Bearer {token}\x01\x01")).await
}

async fn send_message(client: &mut TestClient, message: String) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    client.request(ApiKey::SaslAuthenticate, 2, &request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_lasts_as_long_as_its_token_and_is_renewed_with_another() {
    let issuer = Issuer::new();
    let broker = issuer.start_broker().await;
    let mut client = TestClient::connect(&broker).await;
    for (topic, seconds) in [("first", 600), ("second", 1200)] {
        let response = log_in(&mut client, &issuer.token(seconds)).await;
        assert_eq!((response.error_code, response.auth_bytes.len()), (0, 0));
        let lifetime = response.session_lifetime_ms / 1000;
        assert!((seconds - 60..=seconds).contains(&lifetime), "{lifetime}");
        client.create_topic(topic, 1).await;
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_of_another_issuer_is_rejected() {
    let issuer = Issuer::new();
    let broker = issuer.start_broker().await;
    let mut client = TestClient::connect(&broker).await;
    let response = log_in(&mut client, &Issuer::new().token(600)).await;
    assert_eq!((response.error_code, &response.auth_bytes[..]), (0, &br#"{"status":"invalid_token"}"#[..]));
    let response = send_message(&mut client, "\x01".to_owned()).await;
    assert_eq!(response.error_code, ErrorCode::SaslAuthenticationFailed as i16);
    assert!(client.is_closed().await);
    broker.shut_down().await;
}
