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
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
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
    if let Some(file) = std::env::var("SSL_CERT_FILE").ok().filter(|file| !file.trim().is_empty()) {
        let (added, skipped) = add_certificates(&mut roots, &std::fs::read(file.trim()).unwrap_or_default());
        if added == 0 || skipped > 0 {
            tracing::warn!(
                file,
                added,
                skipped,
                "SSL_CERT_FILE is unreadable, is not PEM, or has a damaged certificate"
            );
        }
    }
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative is aws-lc: see deny.toml")]
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().build();
    Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)
}

/// Also reads PEM with a BOM, in UTF-16, or with indented lines, which `rustls_native_certs` skips without an error.
/// Returns the numbers of added and of skipped certificates.
fn add_certificates(roots: &mut rustls::RootCertStore, file: &[u8]) -> (usize, usize) {
    // Files that were joined have a BOM each.
    let text = encoding_rs::UTF_8.decode(file).0.replace('\u{feff}', "");
    let lines: Vec<&str> = text.split(['\r', '\n']).map(str::trim).collect();
    let text = lines.join("\n").replace("----------", "-----\n-----");
    roots.add_parsable_certificates(
        CertificateDer::pem_slice_iter(text.as_bytes()).map(|ca| ca.unwrap_or(Vec::new().into())),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_read_as_people_save_them() {
        let pem = include_str!("test_ca.pem");
        let count = |file: &[u8]| add_certificates(&mut rustls::RootCertStore::empty(), file);
        let with_bom = format!("\u{feff}{pem}");
        for text in [pem, &with_bom, &pem.replace('\n', "\r\n"), &pem.replace('\n', " \n\n  ")] {
            assert_eq!(count(text.as_bytes()), (1, 0), "{text}");
        }
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(count(&with_bom.encode_utf16().flat_map(unit).collect::<Vec<_>>()), (1, 0));
        }
        let without_bom: Vec<u8> = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(count(&without_bom), (0, 0));
        assert_eq!(count(with_bom.trim_end().repeat(2).as_bytes()), (2, 0));
        assert_eq!(count([&pem.replacen("\nM", "\n!", 1), pem].concat().as_bytes()), (1, 1));
    }
}
