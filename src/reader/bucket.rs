//! Loads the bytes of extents.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty};
use hyper::header::RANGE;
use hyper::{Request, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::timeout;

use crate::lookup::Location;

/// For the head of a response, and for each part of its body.
const SILENCE_MAX: Duration = Duration::from_secs(10);

pub type LoadError = Box<dyn std::error::Error + Send + Sync>;

/// Access to the bucket with the reader's own credentials, for brokers with `direct_reads = "keys"`.
pub trait Bucket: Send + Sync {
    /// Returns the bytes of the location. It needs a timeout, but no retries and no checks.
    fn load<'a>(&'a self, location: &'a Location) -> BoxFuture<'a, Result<Bytes, LoadError>>;
}

type HttpClient = Client<HttpsConnector<HttpConnector>, Empty<Bytes>>;

/// Loads signed URLs. It follows no redirects.
#[derive(Default)]
pub(crate) struct SignedUrls(OnceLock<HttpClient>);

impl Bucket for SignedUrls {
    fn load<'a>(&'a self, location: &'a Location) -> BoxFuture<'a, Result<Bytes, LoadError>> {
        Box::pin(async move {
            let range = format!("bytes={}-{}", location.start, location.start.saturating_add(location.len - 1));
            let request =
                Request::get(location.url.as_ref().ok_or("no URL")?).header(RANGE, range).body(Empty::new())?;
            let mut response = timeout(SILENCE_MAX, self.0.get_or_init(http_client).request(request)).await??;
            if response.status() != StatusCode::PARTIAL_CONTENT {
                return Err(format!("status {}", response.status()).into());
            }
            let mut bytes = Vec::with_capacity(location.len as usize);
            while let Some(frame) = timeout(SILENCE_MAX, response.frame()).await? {
                let data = frame?.into_data().unwrap_or_default();
                if bytes.len() + data.len() > location.len as usize {
                    return Err("the response is longer than the range".into());
                }
                bytes.extend_from_slice(&data);
            }
            Ok(bytes.into())
        })
    }
}

fn http_client() -> HttpClient {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().build();
    Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)
}
