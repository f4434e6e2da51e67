//! Sends GET and PUT requests of objects without the SDK's request pipeline, which takes more CPU time than all other work of a
//! broker with small objects. The credentials are those of the SDK.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_sdk_s3::config::{Credentials, ProvideCredentials, SharedCredentialsProvider};
use aws_sdk_s3::primitives::{ByteStream, ByteStreamError, DateTime, DateTimeFormat};
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningError, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4;
use aws_smithy_runtime_api::client::identity::Identity;
use hyper::{Request, Response};
use hyper_util::client::legacy::connect::capture_connection;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tracing::warn;
use url::Url;

use crate::storage::ChunkedBytes;
use crate::storage::s3::client::CREDENTIALS_TIMEOUT;
use crate::storage::s3::errors::ErrorResponse;
use crate::storage::s3::http::{HttpClient, request_body};
use crate::types::with_causes;

/// The characters of a key that are encoded in a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

/// Credentials are loaded again this long before they expire.
const CREDENTIALS_MARGIN: Duration = Duration::from_secs(5 * 60);
/// Credentials without an expiry are loaded again after this time.
const CREDENTIALS_VALID: Duration = Duration::from_secs(15 * 60);
/// Longer descriptions of errors are cut.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Time between two attempts to load credentials.
const CREDENTIALS_RETRY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct DirectClient {
    http: HttpClient,
    location: ObjectLocation,
    credentials: CredentialsCache,
    settings: SigningSettings,
    /// The server's clock compared with the one of this machine, in seconds. Set when the server rejects the date of a request.
    clock_offset: AtomicI64,
}

/// The URL of requests for objects, and the region and service in their signatures.
#[derive(Debug, PartialEq)]
pub struct ObjectLocation {
    /// The URL of an object without its key.
    base_url: String,
    region: String,
    service: String,
}

impl ObjectLocation {
    /// Reads the location from the URL of a request for `key` that the SDK has signed.
    pub fn of_presigned(url: &str, key: &str) -> Option<ObjectLocation> {
        let base_url = url.split('?').next()?.strip_suffix(key)?.to_owned();
        let url = Url::parse(url).ok()?;
        let (_, credential) = url.query_pairs().find(|(name, _)| name == "X-Amz-Credential")?;
        // Access key, date, region, service, "aws4_request".
        let mut parts = credential.rsplit('/').skip(1).map(str::to_owned);
        let (service, region) = (parts.next()?, parts.next()?);
        Some(ObjectLocation { base_url, region, service })
    }

    pub fn base_url(&self) -> &str {
        &self.base_url
    }
}

/// A GET or PUT of an object.
pub struct ObjectRequest<'a> {
    pub method: &'static str,
    /// The key without the prefix of the store.
    pub key: &'a str,
    pub headers: Vec<(&'static str, String)>,
    pub body: ChunkedBytes,
    /// Whether to sign the bytes of the body as well.
    pub signs_body: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// Nothing was sent.
    #[error("the request cannot be signed")]
    Signing(#[from] SigningError),
    /// Nothing was sent.
    #[error("the request is invalid")]
    Invalid(#[from] hyper::http::Error),
    #[error("no response")]
    NoResponse(#[from] hyper_util::client::legacy::Error),
    #[error("the response ended early")]
    Body(#[from] ByteStreamError),
    #[error("the server reported an error")]
    Response(ErrorResponse),
}

impl DirectClient {
    pub fn new(
        http: HttpClient,
        location: ObjectLocation,
        provider: SharedCredentialsProvider,
        credentials: Credentials,
    ) -> DirectClient {
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        let credentials = CredentialsCache { provider, current: Arc::new(Mutex::new(credentials.into())) };
        DirectClient { http, location, credentials, settings, clock_offset: AtomicI64::default() }
    }

    /// # Errors
    /// There is no response, or it reports an error.
    pub async fn send(&self, request: ObjectRequest<'_>) -> Result<Response<ByteStream>, SendError> {
        let is_put = request.method == "PUT";
        let identity = self.credentials.get().await;
        let (head, body) = self.sign(request, &identity)?.into_parts();
        let (body, _guard) = request_body(body);
        let mut request = Request::from_parts(head, body);
        let connection = capture_connection(&mut request);
        let mut response = self.http.request(request).await?.map(ByteStream::from_body_1_x);
        let status = response.status();
        if status.is_success() && !is_put {
            return Ok(response);
        }
        // Some servers respond to a PUT with a status of success before they know the result.
        let document = read_document(std::mem::take(response.body_mut())).await?;
        let error = ErrorResponse::parse(status.as_u16(), &document);
        // A web server sends an ETag too, but with a page.
        let is_page = document.windows(5).any(|tag| tag.eq_ignore_ascii_case(b"<html"));
        if status.is_success() && error.code.is_empty() && !is_page {
            return Ok(response);
        }
        if error.code == "RequestTimeTooSkewed" {
            self.correct_clock(response.headers().get("date").and_then(|date| date.to_str().ok()));
        }
        // Servers close the connection if they have not read the whole body. And behind a load balancer, a new connection may
        // lead to a server that works.
        let is_unusable = is_put || status.is_server_error() && error.code != "SlowDown";
        if let Some(connection) = connection.connection_metadata().as_ref().filter(|_| is_unusable) {
            connection.poison();
        }
        Err(SendError::Response(error))
    }

    fn sign(&self, request: ObjectRequest<'_>, identity: &Identity) -> Result<Request<ChunkedBytes>, SendError> {
        let ObjectRequest { method, key, headers, body, signs_body } = request;
        let url = format!("{}{}", self.location.base_url, utf8_percent_encode(key, ENCODED));
        let offset = self.clock_offset.load(Ordering::Relaxed);
        let parameters = v4::SigningParams::builder()
            .identity(identity)
            .region(&self.location.region)
            .name(&self.location.service)
            .time(DateTime::from_secs(unix_seconds() + offset).try_into().unwrap_or_else(|_| SystemTime::now()))
            .settings(self.settings.clone())
            .build()
            .expect("all parameters are set")
            .into();
        let signed_body =
            if signs_body { SignableBody::Precomputed(sha256_hex(&body)) } else { SignableBody::UnsignedPayload };
        let signed_headers = headers.iter().map(|(name, value)| (*name, value.as_str()));
        let signable = SignableRequest::new(method, &url, signed_headers, signed_body)?;
        let (signature, _) = sign(signable, &parameters)?.into_parts();
        let mut request = Request::builder().method(method).uri(url);
        request = request.header("user-agent", concat!("milepost/", env!("CARGO_PKG_VERSION")));
        if method == "PUT" {
            request = request.header("content-length", body.len());
        }
        request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        request = signature.headers().fold(request, |request, (name, value)| request.header(name, value));
        Ok(request.body(body)?)
    }

    fn correct_clock(&self, date: Option<&str>) {
        let Some(Ok(date)) = date.map(|date| DateTime::from_str(date, DateTimeFormat::HttpDate)) else { return };
        let offset = date.secs() - unix_seconds();
        warn!(offset, "the clock differs from that of the object store by this many seconds");
        self.clock_offset.store(offset, Ordering::Relaxed);
    }
}

fn sha256_hex(body: &ChunkedBytes) -> String {
    let digest = body.chunks().fold(Sha256::new(), Sha256::chain_update).finalize();
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unix_seconds() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs() as i64)
}

/// Reads the description of an error. Longer ones are cut.
async fn read_document(mut body: ByteStream) -> Result<Vec<u8>, ByteStreamError> {
    let mut document = Vec::new();
    while document.len() < ERROR_BYTES_MAX
        && let Some(piece) = body.try_next().await?
    {
        document.extend_from_slice(&piece);
    }
    Ok(document)
}

/// The latest credentials of the provider chain. They are loaded again in the background before they expire.
#[derive(Debug)]
struct CredentialsCache {
    provider: SharedCredentialsProvider,
    current: Arc<Mutex<CachedCredentials>>,
}

#[derive(Debug)]
struct CachedCredentials {
    identity: Identity,
    load_at: SystemTime,
}

impl From<Credentials> for CachedCredentials {
    fn from(credentials: Credentials) -> Self {
        let now = SystemTime::now();
        let load_at = credentials.expiry().map_or(now + CREDENTIALS_VALID, |expiry| expiry - CREDENTIALS_MARGIN);
        CachedCredentials { identity: credentials.into(), load_at: load_at.max(now + CREDENTIALS_RETRY) }
    }
}

impl CredentialsCache {
    /// Waits only if the credentials have expired.
    async fn get(&self) -> Identity {
        let now = SystemTime::now();
        let (identity, is_due) = {
            let mut current = self.current.lock().expect("no holder panics");
            let is_due = current.load_at <= now;
            if is_due {
                current.load_at = now + CREDENTIALS_RETRY;
            }
            (current.identity.clone(), is_due)
        };
        let has_expired = identity.expiration().is_some_and(|expiry| expiry <= now);
        if !is_due && !has_expired {
            return identity;
        }
        let loading = tokio::spawn(load(self.provider.clone(), self.current.clone()));
        if has_expired {
            let _ = loading.await;
        }
        self.current.lock().expect("no holder panics").identity.clone()
    }
}

async fn load(provider: SharedCredentialsProvider, current: Arc<Mutex<CachedCredentials>>) {
    let error = match timeout(CREDENTIALS_TIMEOUT, provider.provide_credentials()).await {
        Ok(Ok(credentials)) => return *current.lock().expect("no holder panics") = credentials.into(),
        Ok(Err(e)) => with_causes(&e),
        Err(_) => format!("no response within {CREDENTIALS_TIMEOUT:?}"),
    };
    warn!(error, "credentials of the object store not renewed, retrying");
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::atomic::AtomicU64;

    use aws_credential_types::credential_fn::provide_credentials_fn;
    use axum::Router;
    use axum::extract::ConnectInfo;
    use bytes::Bytes;
    use hyper::{HeaderMap, StatusCode};
    use tokio::net::TcpListener;

    use super::*;
    use crate::storage::s3::http::{STALL_TIMEOUT, http_client};

    /// The date and the client's address of each request.
    type Requests = Arc<Mutex<Vec<(String, SocketAddr)>>>;

    /// Starts a server that responds with an error first, and then with success. Returns its URL.
    async fn start_server_that_fails_once(status: u16, code: &'static str, requests: Requests) -> String {
        let respond = move |ConnectInfo(client): ConnectInfo<SocketAddr>, headers: HeaderMap, _: Bytes| async move {
            let mut requests = requests.lock().unwrap();
            requests.push((headers["x-amz-date"].to_str().unwrap().to_owned(), client));
            let (status, body) = match requests.len() {
                1 => (status, format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code></Error>")),
                _ => (200, String::new()),
            };
            (StatusCode::from_u16(status).unwrap(), [("date", "Fri, 01 Jan 2100 00:00:00 GMT")], body)
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = Router::new().fallback(respond).into_make_service_with_connect_info::<SocketAddr>();
        tokio::spawn(axum::serve(listener, server).into_future());
        url
    }

    async fn put(client: &DirectClient) -> Result<Response<ByteStream>, SendError> {
        let (headers, body) = (Vec::new(), Bytes::from_static(b"bytes").into());
        client.send(ObjectRequest { method: "PUT", key: "key", headers, body, signs_body: false }).await
    }

    #[tokio::test]
    async fn errors_are_found_in_the_body_and_a_wrong_clock_is_corrected() {
        for (status, code, next_year) in [(403, "RequestTimeTooSkewed", "2100"), (200, "InternalError", "20")] {
            let requests = Requests::default();
            let base_url = start_server_that_fails_once(status, code, requests.clone()).await;
            let location = ObjectLocation { base_url, region: "r".into(), service: "s3".into() };
            let credentials = credentials(0, Duration::from_secs(3600));
            let provider = SharedCredentialsProvider::new(credentials.clone());
            let client = DirectClient::new(http_client(false, STALL_TIMEOUT).unwrap(), location, provider, credentials);
            let error = put(&client).await.unwrap_err();
            assert!(matches!(&error, SendError::Response(error) if error.code == code), "{error:?}");
            put(&client).await.unwrap();
            let requests = requests.lock().unwrap();
            assert!(requests[1].0.starts_with(next_year));
            assert_ne!(requests[0].1, requests[1].1, "the connection of a failed PUT is not used again");
        }
    }

    fn credentials(number: u64, valid_for: Duration) -> Credentials {
        Credentials::new(number.to_string(), "secret", None, Some(SystemTime::now() + valid_for), "test")
    }

    async fn access_key(cache: &CredentialsCache) -> String {
        cache.get().await.data::<Credentials>().unwrap().access_key_id().to_owned()
    }

    #[tokio::test]
    async fn credentials_are_loaded_again_before_they_expire() {
        let loaded = Arc::new(AtomicU64::new(0));
        let count = loaded.clone();
        let provider = SharedCredentialsProvider::new(provide_credentials_fn(move || {
            let number = 1 + count.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(credentials(number, Duration::from_secs(3600))))
        }));
        let mut first = CachedCredentials::from(credentials(0, Duration::from_secs(60)));
        assert!(first.load_at > SystemTime::now(), "credentials that expire soon are not loaded for each request");
        first.load_at = SystemTime::now();
        let cache = CredentialsCache { provider, current: Arc::new(Mutex::new(first)) };
        assert_eq!([access_key(&cache).await, access_key(&cache).await], ["0", "0"], "no request waits");
        while access_key(&cache).await == "0" {
            tokio::task::yield_now().await;
        }
        assert_eq!(loaded.load(Ordering::Relaxed), 1);
        *cache.current.lock().unwrap() = credentials(9, Duration::ZERO).into();
        assert_eq!(access_key(&cache).await, "2", "expired credentials are not used");
    }

    #[test]
    fn the_location_of_objects_is_read_from_a_signed_request() {
        let url = "https://b.s3.eu-west-1.amazonaws.com/p%20q/key?x-id=GetObject&X-Amz-Algorithm=AWS4-HMAC-SHA256\
                   &X-Amz-Credential=AKID%2F20261224%2Feu-west-1%2Fs3%2Faws4_request&X-Amz-Signature=0";
        let [base_url, region, service] =
            ["https://b.s3.eu-west-1.amazonaws.com/p%20q/", "eu-west-1", "s3"].map(str::to_owned);
        assert_eq!(ObjectLocation::of_presigned(url, "key"), Some(ObjectLocation { base_url, region, service }));
        assert_eq!(ObjectLocation::of_presigned("https://b/key", "key"), None);
    }
}
