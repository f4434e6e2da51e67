//! Shared by the S3, GCS and Azure stores: the client, time limits, credentials, and the meaning of responses.
//!
//! The libraries of the clouds send their requests through [`HttpClient`] too. The AWS SDK's client would write at most 400 KB
//! with one system call, and keep the body of a cancelled request in memory.

mod attempt;
mod body;
mod connect;
mod credentials;
mod errors;
mod observed;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Method, Request, Response};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::{TokioExecutor, TokioTimer};

pub(super) use self::attempt::{
    Attempt, SATURATED_BYTES_PER_SECOND_MIN, check_stored, crc32c_to_store, last_position, patience, read_object,
    transfer_timeout,
};
use self::body::{UnsentBytes, read_document, request_body};
pub(super) use self::connect::ConnectOptions;
use self::connect::Connector;
pub(super) use self::credentials::{CredentialsCache, Loaded};
pub(super) use self::errors::{ErrorResponse, date_of_error, find_cause, one_line};
pub use self::observed::{BucketSetting, Observed};
use milepost_base::config::is_unprotected;

use crate::{ChunkedBytes, StorageError};

/// Number of idle connections kept open. More may be in use.
const IDLE_CONNECTIONS_MAX: usize = 512;

/// S3 closes idle connections after about 20 s. A PUT that is sent at that moment has an unknown outcome.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A client for HTTP/1.1. It follows no redirects.
#[derive(Debug, Clone)]
pub(super) struct HttpClient {
    client: Client<Connector, Full<UnsentBytes>>,
    has_cas: bool,
    observed: Arc<Observed>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HttpError {
    #[error("no response")]
    NoResponse(#[from] hyper_util::client::legacy::Error),
    #[error("the response ended early")]
    Body(#[from] hyper::Error),
    #[error("{0}")]
    Response(Box<ErrorResponse>),
}

impl HttpClient {
    pub fn new(options: ConnectOptions, observed: Arc<Observed>) -> HttpClient {
        let cas = options.load_cas(&observed);
        let has_cas = !cas.is_empty();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(Connector::new(options, cas));
        HttpClient { client, has_cas, observed }
    }

    /// Checks the URL of the bucket's server, which is `None` for that of a cloud. Returns whether requests cross a
    /// network without TLS.
    pub fn check_server(&self, url: Option<&str>) -> Result<bool, StorageError> {
        if !self.has_cas && url.is_none_or(|url| url.to_ascii_lowercase().starts_with("https:")) {
            return Err(StorageError::refused("open", "no CA certificates: install them, or set SSL_CERT_FILE"));
        }
        let is_unprotected = url.is_some_and(is_unprotected);
        if is_unprotected {
            self.observed.warn("records cross the network without TLS: use an https:// endpoint".to_owned());
        }
        Ok(is_unprotected)
    }

    /// Sends a request to any server, and returns any response.
    pub async fn send(&self, request: Request<ChunkedBytes>) -> Result<Response<Incoming>, HttpError> {
        let (mut head, body) = request.into_parts();
        const NAME: HeaderValue = HeaderValue::from_static(concat!("milepost/", env!("CARGO_PKG_VERSION")));
        head.headers.entry(USER_AGENT).or_insert(NAME);
        let (body, _guard) = request_body(body);
        Ok(self.client.request(Request::from_parts(head, body)).await?)
    }

    /// Sends a request to the bucket. Returns only a response that reports success; that to a PUT has no body left.
    pub async fn send_to_bucket(&self, mut request: Request<ChunkedBytes>) -> Result<Response<Incoming>, HttpError> {
        let (is_put, is_head) = (request.method() == Method::PUT, request.method() == Method::HEAD);
        let connection = capture_connection(&mut request);
        let mut response = self.send(request).await?;
        let status = response.status();
        // Some servers respond to a PUT with a status of success before they know the result.
        if is_put || !status.is_success() {
            let document = read_document(response.body_mut()).await?;
            let mut error = ErrorResponse::parse(status.as_u16(), response.headers(), &document);
            if !status.is_success() || !error.code.is_empty() || error.is_web_page {
                // Servers close the connection if they have not read the whole body. And behind a load balancer, a new
                // connection may lead to a server that works.
                if is_put || status.is_server_error() && !error.is_throttling() {
                    connection.connection_metadata().iter().for_each(|connected| connected.poison());
                }
                // The response to a HEAD has no code, and not all stores send request ids.
                error.is_foreign = error.code.is_empty()
                    && error.request_id.is_none()
                    && (!is_head || self.observed.has_request_ids());
                // The SDK renews the session of a directory bucket only 10 s before its end.
                if let Some(date) =
                    error.date.filter(|_| error.status == 403 && !error.is_foreign || error.code == "ExpiredToken")
                {
                    self.observed.correct_clock(date);
                }
                return Err(HttpError::Response(Box::new(error)));
            }
        }
        self.observed.record_success(is_put, response.headers());
        Ok(response)
    }
}

pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(super) fn format_crc32c(crc32c: u32) -> String {
    BASE64_STANDARD.encode(crc32c.to_be_bytes())
}

/// Parses the checksum of a whole object. Checksums of multipart uploads (`...-3`) are ignored; no store makes any.
pub(super) fn parse_crc32c(text: &str) -> Option<u32> {
    let bytes = BASE64_STANDARD.decode(text).ok()?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

#[cfg(test)]
pub(super) mod testing;
