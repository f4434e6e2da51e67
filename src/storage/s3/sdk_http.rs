//! Lets the SDK send its requests with [`HttpClient`].

use std::time::Duration;

use aws_sdk_s3::primitives::{ByteStream, SdkBody};
use aws_smithy_runtime_api::client::connection::{CaptureSmithyConnection, ConnectionMetadata};
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use hyper::Request;
use tokio::time::timeout;

use crate::http::HttpClient;

#[derive(Debug, Clone)]
enum SdkConnector {
    Bucket(HttpClient),
    Credentials(HttpClient, Duration),
}

pub fn for_bucket(http: HttpClient) -> SharedHttpClient {
    http_client_fn(move |_, _| SharedHttpConnector::new(SdkConnector::Bucket(http.clone())))
}

/// Providers of credentials set short timeouts, because their servers exist only on some machines.
pub fn for_credentials(http: HttpClient) -> SharedHttpClient {
    http_client_fn(move |settings, _| {
        let limit = settings.connect_timeout().zip(settings.read_timeout());
        let limit = limit.map_or(Duration::MAX, |(connect, read)| connect + read);
        SharedHttpConnector::new(SdkConnector::Credentials(http.clone(), limit))
    })
}

impl HttpConnector for SdkConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let connector = self.clone();
        HttpConnectorFuture::new(async move {
            let (head, body) = request.try_into_http1x().map_err(|e| ConnectorError::user(e.into()))?.into_parts();
            // All bodies are in memory, so this neither waits nor copies.
            let body = ByteStream::new(body).collect().await.map_err(|e| ConnectorError::user(e.into()))?;
            let request = Request::from_parts(head, body.into_segments().collect());
            // The SDK logs an error if it cannot close a connection after a failure. hyper closes broken ones.
            if let Some(capture) = request.extensions().get::<CaptureSmithyConnection>() {
                capture.set_connection_retriever(|| {
                    Some(ConnectionMetadata::builder().proxied(false).poison_fn(|| ()).build())
                });
            }
            let response = match connector {
                SdkConnector::Bucket(http) => http.send_to_bucket(request).await,
                SdkConnector::Credentials(http, limit) => {
                    timeout(limit, http.send(request)).await.map_err(|e| ConnectorError::timeout(e.into()))?
                }
            };
            let response = response.map_err(|e| ConnectorError::io(e.into()))?;
            HttpResponse::try_from(response.map(SdkBody::from_body_1_x)).map_err(|e| ConnectorError::io(e.into()))
        })
    }
}
