//! The public keys of the issuer of tokens (JWKS), for clients that authenticate with OAUTHBEARER.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::Request;
use hyper::header::LOCATION;
use hyper_rustls::{ConfigBuilderExt, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use milepost_base::config::TokenConfig;
use milepost_base::runtime::spawn_blocking;
use milepost_security::{InvalidJwks, TokenVerifier};
use milepost_types::{input, with_causes};
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use url::Url;

const INTERVAL: Duration = Duration::from_secs(3600);
/// A token with an unknown key makes the broker get the keys earlier, but not before this time.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(10);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 5;

/// The keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum JwksError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("{0}")]
    Http(String),
    #[error("the key set must be text in UTF-8")]
    Encoding,
    #[error(transparent)]
    Invalid(#[from] InvalidJwks),
}

/// Checks the tokens of clients with the latest keys of their issuer.
#[derive(Debug)]
pub struct Jwks {
    latest: watch::Receiver<LatestKeys>,
    is_requested: Arc<Notify>,
}

#[derive(Debug, Clone)]
struct LatestKeys {
    verifier: Arc<TokenVerifier>,
    /// The time of the last attempt to get them.
    read_at: Instant,
}

impl Jwks {
    /// Gets the keys now, and again every hour as long as the result is in use.
    ///
    /// # Errors
    /// A file cannot be used. If a server does not respond, the broker starts without keys, and tries again later.
    pub async fn open(config: TokenConfig) -> Result<Jwks, JwksError> {
        let TokenConfig { jwks_url, rules } = config;
        let verifier = TokenVerifier::new(rules);
        let verifier = match read(&jwks_url, &verifier).await {
            Ok(verifier) => verifier,
            Err(error) if is_file(&jwks_url) => return Err(error),
            Err(error) => {
                warn!(%jwks_url, %error, "no keys yet to check the tokens of clients");
                verifier
            }
        };
        let (keys, latest) = watch::channel(LatestKeys { verifier: verifier.into(), read_at: Instant::now() });
        let is_requested = Arc::new(Notify::new());
        tokio::spawn(refresh(jwks_url, keys, is_requested.clone()));
        Ok(Jwks { latest, is_requested })
    }

    /// The verifier for the first message of a client. Waits for new keys if its token has an unknown one, at most once
    /// in 10 s.
    pub async fn verifier_for(&self, message: &[u8]) -> Arc<TokenVerifier> {
        let mut latest = self.latest.clone();
        let LatestKeys { verifier, read_at } = latest.borrow_and_update().clone();
        if read_at.elapsed() < INTERVAL_MIN || !verifier.lacks_key(message) {
            return verifier;
        }
        self.is_requested.notify_waiters();
        // Does not fail, because the task runs as long as there are receivers.
        let _ = latest.changed().await;
        latest.borrow().verifier.clone()
    }
}

async fn refresh(jwks_url: Url, keys: watch::Sender<LatestKeys>, is_requested: Arc<Notify>) {
    loop {
        tokio::select! {
            () = keys.closed() => return,
            () = is_requested.notified() => {}
            () = sleep(INTERVAL) => {}
        }
        let old = keys.borrow().verifier.clone();
        let verifier = read(&jwks_url, &old).await.map(Arc::new).unwrap_or_else(|error| {
            warn!(%jwks_url, %error, "the old keys stay in use to check the tokens of clients");
            old
        });
        keys.send_replace(LatestKeys { verifier, read_at: Instant::now() });
    }
}

/// Returns a verifier with the current keys.
async fn read(jwks_url: &Url, verifier: &TokenVerifier) -> Result<TokenVerifier, JwksError> {
    let document = if is_file(jwks_url) {
        let path = jwks_url.to_file_path().map_err(|()| io::Error::from(io::ErrorKind::InvalidFilename))?;
        spawn_blocking(move || fs::read(path)).await.map_err(io::Error::from)??
    } else {
        let response = timeout(TIMEOUT, get(jwks_url)).await.unwrap_or_else(|_| Err("no response in time".into()));
        response.map_err(|error| JwksError::Http(with_causes(&*error)))?
    };
    let document = input::decode(&document).ok_or(JwksError::Encoding)?;
    Ok(verifier.with_keys(document.as_bytes())?)
}

fn is_file(url: &Url) -> bool {
    url.scheme() == "file"
}

/// Sends a GET request. Certificates are checked with the CAs of the system.
async fn get(url: &Url) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
    let tls = ClientConfig::builder_with_provider(Arc::new(milepost_base::tls::crypto_provider()));
    let tls = tls.with_safe_default_protocol_versions()?;
    let tls = match url.scheme() {
        "https" => spawn_blocking(|| tls.with_native_roots()).await.map_err(io::Error::from)??,
        _ => tls.with_root_certificates(RootCertStore::empty()),
    };
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls.with_no_client_auth());
    let client = Client::builder(TokioExecutor::new()).build(connector.https_or_http().enable_http1().build());
    let mut url = url.clone();
    for _ in 0..=REDIRECTS_MAX {
        let request = Request::get(url.as_str()).header("user-agent", concat!("milepost/", env!("CARGO_PKG_VERSION")));
        let response = client.request(request.body(Empty::<Bytes>::new())?).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await?.to_bytes().into());
        }
        let location = response.headers().get(LOCATION).filter(|_| status.is_redirection());
        url = redirected(&url, location.ok_or_else(|| format!("HTTP status {status}"))?.to_str()?)?;
    }
    Err("too many redirects".into())
}

/// Only the configured server may supply keys, and only with the configured scheme.
fn redirected(from: &Url, location: &str) -> Result<Url, Box<dyn Error + Send + Sync>> {
    let to = from.join(location)?;
    if to.origin() != from.origin() {
        return Err(format!("redirected to {to}: if you trust it, use it as sasl_oauthbearer_jwks_endpoint_url").into());
    }
    Ok(to)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    use milepost_security::TokenRules;
    use serde_json::json;
    use tokio::time::advance;

    use super::*;

    /// Replaces the keys of the issuer by one with this id.
    fn write_key(file: &Path, id: &str) {
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": BASE64.encode([7; 32]) });
        fs::write(file, format!("\u{feff}{}\r\n", json!({ "keys": [key] }))).unwrap();
    }

    /// A client's first message, with a token that is signed with this key.
    fn message(key_id: &str) -> Vec<u8> {
        let header = BASE64.encode(json!({ "alg": "EdDSA", "kid": key_id }).to_string());
        format!("n,,\x01auth=Bearer {header}.e30.AAAA\x01\x01").into_bytes()
    }

    async fn open(file: &Path) -> Result<Jwks, JwksError> {
        let rules = TokenRules {
            issuer: None,
            audiences: Vec::new(),
            subject_claim: "sub".to_owned(),
            scope_claim: "scope".to_owned(),
        };
        Jwks::open(TokenConfig { jwks_url: Url::from_file_path(file).unwrap(), rules }).await
    }

    #[tokio::test(start_paused = true)]
    async fn keys_are_read_again_for_a_token_with_an_unknown_key() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.json");
        assert!(open(&file).await.is_err());
        write_key(&file, "old");
        let jwks = open(&file).await.unwrap();
        write_key(&file, "new");
        let has_key = async |id: &str| !jwks.verifier_for(&message(id)).await.lacks_key(&message(id));
        assert!(has_key("old").await && !has_key("new").await);
        advance(INTERVAL_MIN).await;
        assert!(has_key("old").await && has_key("new").await);
        assert!(!has_key("old").await);
        fs::remove_file(&file).unwrap();
        advance(INTERVAL_MIN).await;
        assert!(!has_key("old").await && has_key("new").await, "the last keys stay in use");
    }

    #[tokio::test]
    async fn only_a_successful_response_within_the_limit_is_a_document() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let route = |bytes: usize| axum::routing::get(async move || "x".repeat(bytes));
        let router = axum::Router::new().route("/keys", route(DOCUMENT_BYTES_MAX));
        let router = router.route("/long", route(DOCUMENT_BYTES_MAX + 1));
        let moved = |to: &'static str| {
            axum::routing::get(async move || (hyper::StatusCode::MOVED_PERMANENTLY, [(LOCATION, to)]))
        };
        let router = router.route("/moved", moved("keys")).route("/loop", moved("/loop"));
        tokio::spawn(axum::serve(listener, router).into_future());
        let request = async |path: &str| get(&server.join(path).unwrap()).await.map_err(|error| error.to_string());
        assert_eq!(request("/keys").await.unwrap().len(), DOCUMENT_BYTES_MAX);
        assert_eq!(request("/long").await.unwrap_err(), "length limit exceeded");
        assert_eq!(request("/other").await.unwrap_err(), "HTTP status 404 Not Found");
        assert_eq!(request("/moved").await.unwrap().len(), DOCUMENT_BYTES_MAX);
        assert_eq!(request("/loop").await.unwrap_err(), "too many redirects");
    }

    #[test]
    fn redirects_keep_scheme_host_and_port() {
        let from = Url::parse("https://login.example/keys").unwrap();
        assert_eq!(redirected(&from, "https://LOGIN.example:443/keys/").unwrap().path(), "/keys/");
        for location in ["http://login.example/", "//other.example/", "https://login.example:444/", "file:///keys"] {
            assert!(redirected(&from, location).is_err(), "{location}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_are_read_every_hour() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.json");
        write_key(&file, "old");
        let mut jwks = open(&file).await.unwrap();
        write_key(&file, "new");
        jwks.latest.changed().await.unwrap();
        assert!(jwks.latest.borrow().verifier.lacks_key(&message("old")));
    }
}
