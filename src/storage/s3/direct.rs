//! Sends GET and PUT requests of objects without the SDK's request pipeline, which takes more CPU time than all other work of a
//! broker with small objects. The credentials are those of the SDK.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_s3::config::Credentials;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation, SigningParams,
    SigningSettings, UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4;
use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::identity::Identity;
use hyper::body::Incoming;
use hyper::{Request, Response};
use milepost_types::with_causes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{Context, SHA256};
use url::Url;

use crate::http::{Attempt, CredentialsCache, HttpClient, Observed};
use crate::{ChunkedBytes, StorageError};

/// The characters of a key that are encoded in a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

#[derive(Debug)]
pub struct DirectClient {
    http: HttpClient,
    location: ObjectLocation,
    credentials: Arc<CredentialsCache<Credentials>>,
    settings: SigningSettings,
    observed: Arc<Observed>,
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

impl DirectClient {
    pub fn new(
        http: HttpClient,
        location: ObjectLocation,
        credentials: Arc<CredentialsCache<Credentials>>,
        observed: Arc<Observed>,
    ) -> DirectClient {
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        DirectClient { http, location, credentials, settings, observed }
    }

    /// # Errors
    /// There is no response in time, or it reports an error.
    pub async fn send(
        &self,
        attempt: Attempt<'_>,
        request: ObjectRequest<'_>,
    ) -> Result<Response<Incoming>, StorageError> {
        let sending = async {
            let identity = self.credentials.get().await.into();
            let request = self
                .sign(request, &identity)
                .map_err(|e| StorageError::refused(attempt.operation(), with_causes(&*e)))?;
            self.http.send_to_bucket(request).await.map_err(|e| self.credentials.classify(attempt, &e))
        };
        attempt.in_time(sending).await?
    }

    /// A URL for a GET with this value of the header `Range`.
    pub async fn presign(&self, key: &str, range: &str, validity: Duration) -> Result<String, BoxError> {
        let (identity, url) = (self.credentials.get().await.into(), self.url(key));
        let mut settings = self.settings.clone();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.payload_checksum_kind = PayloadChecksumKind::NoHeader;
        settings.expires_in = Some(validity);
        let signable =
            SignableRequest::new("GET", &url, [("range", range)].into_iter(), SignableBody::UnsignedPayload)?;
        let (signature, _) = sign(signable, &self.parameters(&identity, settings))?.into_parts();
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(signature.params()).finish();
        Ok(format!("{url}?{query}"))
    }

    fn url(&self, key: &str) -> String {
        format!("{}{}", self.location.base_url, utf8_percent_encode(key, ENCODED))
    }

    fn parameters<'a>(&'a self, identity: &'a Identity, settings: SigningSettings) -> SigningParams<'a> {
        v4::SigningParams::builder()
            .identity(identity)
            .region(&self.location.region)
            .name(&self.location.service)
            .time(self.observed.signing_time())
            .settings(settings)
            .build()
            .expect("all parameters are set")
            .into()
    }

    fn sign(&self, request: ObjectRequest<'_>, identity: &Identity) -> Result<Request<ChunkedBytes>, BoxError> {
        let ObjectRequest { method, key, headers, body, signs_body } = request;
        let (url, parameters) = (self.url(key), self.parameters(identity, self.settings.clone()));
        let signed_body =
            if signs_body { SignableBody::Precomputed(sha256_hex(&body)) } else { SignableBody::UnsignedPayload };
        let signed_headers = headers.iter().map(|(name, value)| (*name, value.as_str()));
        let signable = SignableRequest::new(method, &url, signed_headers, signed_body)?;
        let (signature, _) = sign(signable, &parameters)?.into_parts();
        let mut request = Request::builder().method(method).uri(url);
        if method == "PUT" {
            request = request.header("content-length", body.len());
        }
        request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        request = signature.headers().fold(request, |request, (name, value)| request.header(name, value));
        Ok(request.body(body)?)
    }
}

/// `ring` has vector code for processors without SHA instructions.
fn sha256_hex(body: &ChunkedBytes) -> String {
    let mut digest = Context::new(&SHA256);
    body.chunks().for_each(|chunk| digest.update(chunk));
    digest.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
