//! Lets `object_store` send its requests with [`HttpClient`], and adds the headers that its interface lacks.

use async_trait::async_trait;
use futures::TryStreamExt;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response};
use object_store::ClientOptions;
use object_store::client::{
    self, HttpConnector, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use crate::cloud::azure_checksum::AzureChecksum;
use crate::http::{ErrorResponse, HttpClient, HttpError, header};

/// Limit for a response that is not an object. A page of the longest keys has 2 MB.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone)]
pub enum CloudService {
    Bucket(HttpClient),
    Credentials(HttpClient),
}

/// An extension of a request. The extension of a response is its `HeaderMap`.
#[derive(Clone)]
pub enum Handling {
    /// They are not signed.
    AddHeaders(HeaderMap),
    AddChecksum(AzureChecksum),
    /// The caller limits the length of the body.
    StreamBody,
    /// The library takes any XML or web page for an empty listing, and any page without a token for the last.
    CheckGcsListing,
}

impl HttpConnector for CloudService {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for CloudService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, client::HttpError> {
        let handling = request.extensions_mut().remove::<Handling>();
        match &handling {
            Some(Handling::AddHeaders(headers)) => request.headers_mut().extend(headers.clone()),
            Some(Handling::AddChecksum(checksum)) => checksum.add_to(&mut request).map_err(failure)?,
            _ => {}
        }
        let (head, body) = request.into_parts();
        // All bodies are in memory, so this neither waits nor copies.
        let chunks: Vec<_> = body.into_data_stream().try_collect().await?;
        let request = Request::from_parts(head, chunks.into_iter().collect());
        let response = match self {
            CloudService::Bucket(http) => http.send_to_bucket(request).await,
            CloudService::Credentials(http) => http.send(request).await,
        };
        let (mut head, body) = response.map_err(failure)?.into_parts();
        if header(&head.headers, "content-range").is_some_and(starts_at_end) {
            return Err(failure(HttpError::Response(Box::new(ErrorResponse::of_key(416, "InvalidRange", "")))));
        }
        head.extensions.insert(head.headers.clone());
        Ok(Response::from_parts(head, response_body(body, handling).await?))
    }
}

async fn response_body(body: Incoming, handling: Option<Handling>) -> Result<HttpResponseBody, client::HttpError> {
    if let Some(Handling::StreamBody) = handling {
        return Ok(HttpResponseBody::new(body.map_err(failure)));
    }
    let document = Limited::new(body, DOCUMENT_BYTES_MAX).collect().await.map_err(failure)?.to_bytes();
    match handling {
        Some(Handling::CheckGcsListing) if !is_gcs_listing(&String::from_utf8_lossy(&document)) => {
            Err(failure("the response is not a complete listing"))
        }
        _ => Ok(document.into()),
    }
}

/// Azurite responds with `bytes 10-9/10` instead of status 416.
fn starts_at_end(content_range: &str) -> bool {
    content_range.split_once('/').is_some_and(|(range, len)| range.starts_with(&format!("bytes {len}-")))
}

fn is_gcs_listing(xml: &str) -> bool {
    let has_token = xml.split_once("<NextContinuationToken>").is_some_and(|(_, token)| !token.starts_with('<'));
    xml.trim_end().ends_with("</ListBucketResult>") && (has_token || !xml.contains("<IsTruncated>true"))
}

/// The library repeats requests with this kind of error, if it has retries: only those for tokens.
fn failure(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> client::HttpError {
    client::HttpError::new_boxed(HttpErrorKind::Request, error.into())
}
