//! The HTTP client for all requests to a bucket, including those of the SDK.
//!
//! The SDK's own HTTP client writes at most 400 KB with one system call, and keeps the body of a cancelled request in memory.
//! This one gets the whole object as one `Buf`, and writes up to 64 chunks with one system call.

use std::io::{self, IoSlice};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use aws_sdk_s3::primitives::{ByteStream, SdkBody};
use aws_smithy_runtime_api::client::connection::{CaptureSmithyConnection, ConnectionMetadata};
use aws_smithy_runtime_api::client::http::{HttpConnector as SdkConnector, HttpConnectorFuture};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use bytes::Buf;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::{Request, Uri};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpConnector, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::{ClientConfig, RootCertStore};
use tower_service::Service;

use crate::storage::ChunkedBytes;

/// Includes the DNS lookup and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of idle connections kept open. More may be in use.
const IDLE_CONNECTIONS_MAX: usize = 512;

/// A connection is closed if the server accepts none of its unsent bytes for this time. Otherwise it would keep the body of a
/// cancelled request in memory, because hyper waits until it can write again.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);

pub type HttpClient = Client<TimeoutConnector, Full<UnsentBytes>>;

/// A client for HTTP/1.1. With TLS, it trusts the CAs of the system or those in `SSL_CERT_FILE`, like the SDK.
///
/// # Errors
/// TLS is used, and there are no CAs.
pub fn http_client(uses_tls: bool, stall_timeout: Duration) -> io::Result<HttpClient> {
    let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let tls = tls.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    let tls = if uses_tls { tls.with_native_roots()? } else { tls.with_root_certificates(RootCertStore::empty()) };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(stall_timeout));
    let connector = TimeoutConnector(HttpsConnector::from((tcp, tls.with_no_client_auth())));
    let mut client = Client::builder(TokioExecutor::new());
    Ok(client.pool_timer(TokioTimer::new()).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX).build(connector))
}

/// Sends the requests of the SDK.
#[derive(Debug)]
pub struct SdkHttpClient(pub HttpClient);

impl SdkConnector for SdkHttpClient {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let http = self.0.clone();
        HttpConnectorFuture::new(async move {
            let (head, body) = request.try_into_http1x().map_err(|e| ConnectorError::user(e.into()))?.into_parts();
            // All bodies are in memory, so this neither waits nor copies.
            let body = ByteStream::new(body).collect().await.map_err(|e| ConnectorError::user(e.into()))?;
            let (body, _guard) = request_body(body.into_segments().collect());
            let mut request = Request::from_parts(head, body);
            let connection = capture_connection(&mut request);
            if let Some(capture) = request.extensions().get::<CaptureSmithyConnection>() {
                capture.set_connection_retriever(move || Some(sdk_connection(connection.clone())));
            }
            let response = http.request(request).await.map_err(|e| ConnectorError::io(e.into()))?;
            HttpResponse::try_from(response.map(SdkBody::from_body_1_x)).map_err(|e| ConnectorError::io(e.into()))
        })
    }
}

/// Lets the SDK close a connection after a transient error. Behind a load balancer, a new one may lead to a server that works.
fn sdk_connection(connection: CaptureConnection) -> ConnectionMetadata {
    let poison = move || connection.connection_metadata().iter().for_each(|connected| connected.poison());
    ConnectionMetadata::builder().proxied(false).poison_fn(poison).build()
}

/// Opens connections within [`CONNECT_TIMEOUT`].
#[derive(Clone)]
pub struct TimeoutConnector(HttpsConnector<HttpConnector>);

impl Service<Uri> for TimeoutConnector {
    type Response = <HttpsConnector<HttpConnector> as Service<Uri>>::Response;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, self.0.call(uri));
        Box::pin(async { connecting.await.map_err(|_| format!("no connection within {CONNECT_TIMEOUT:?}"))? })
    }
}

/// The rest of the body of a request.
pub struct UnsentBytes {
    bytes: ChunkedBytes,
    position: usize,
    guard: Weak<()>,
}

/// The body of a request is sent only while this exists.
pub struct BodyGuard {
    _alive: Arc<()>,
}

pub fn request_body(bytes: ChunkedBytes) -> (Full<UnsentBytes>, BodyGuard) {
    let alive = Arc::new(());
    (Full::new(UnsentBytes { bytes, position: 0, guard: Arc::downgrade(&alive) }), BodyGuard { _alive: alive })
}

impl Buf for UnsentBytes {
    fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunks_from(self.position).next().unwrap_or_default()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        // hyper would send the whole body of a cancelled request. A write of no bytes makes it close the connection instead.
        if self.guard.strong_count() == 0 {
            return 0;
        }
        let mut filled = 0;
        for (slice, chunk) in slices.iter_mut().zip(self.bytes.chunks_from(self.position)) {
            *slice = IoSlice::new(chunk);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, count: usize) {
        assert!(count <= self.remaining(), "advanced beyond the end");
        self.position += count;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hyper::Request;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::{sleep, timeout};

    use super::*;

    proptest! {
        #[test]
        fn partial_writes_send_each_byte_once(chunks in vec(vec(any::<u8>(), 0..6), 0..8), step in 1usize..12) {
            let expected = chunks.concat();
            let (bytes, guard) = (chunks.into_iter().map(Bytes::from).collect(), Arc::new(()));
            let mut unsent = UnsentBytes { bytes, position: 0, guard: Arc::downgrade(&guard) };
            let mut sent = Vec::new();
            while unsent.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 3];
                let filled = unsent.chunks_vectored(&mut slices);
                prop_assert!(!unsent.chunk().is_empty() && unsent.chunk() == &*slices[0]);
                let before = sent.len();
                sent.extend(slices[..filled].iter().flat_map(|slice| slice.iter().copied()).take(step));
                unsent.advance(sent.len() - before);
            }
            prop_assert_eq!(sent, expected);
        }
    }

    const BODY_MIB: usize = 256;

    /// Cancels a PUT when its first bytes have arrived. Returns the server's end of the connection.
    async fn cancel_put(mib: &Bytes, stall_timeout: Duration) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (body, _guard) = request_body(std::iter::repeat_n(mib.clone(), BODY_MIB).collect());
        let request = Request::put(format!("http://{}/", listener.local_addr().unwrap())).body(body).unwrap();
        let accept = async {
            let (socket, _) = listener.accept().await.unwrap();
            socket.peek(&mut [0]).await.unwrap();
            socket
        };
        tokio::select! {
            _ = http_client(false, stall_timeout).unwrap().request(request) => panic!("the server has not responded"),
            socket = accept => socket,
        }
    }

    #[test]
    fn one_write_gets_several_chunks() {
        let (bytes, guard) = (["a", "b", "c"].into_iter().map(Bytes::from).collect(), Arc::new(()));
        let unsent = UnsentBytes { bytes, position: 1, guard: Arc::downgrade(&guard) };
        assert_eq!(unsent.chunks_vectored(&mut [IoSlice::new(&[]); 64]), 2);
    }

    #[tokio::test]
    async fn the_rest_of_a_cancelled_request_is_not_sent() {
        let mut socket = cancel_put(&vec![0; 1 << 20].into(), STALL_TIMEOUT).await;
        let received = tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.unwrap();
        assert!(received < (BODY_MIB as u64) << 20);
    }

    #[tokio::test]
    async fn a_cancelled_request_releases_its_body_if_the_server_does_not_read() {
        let mib = Bytes::from(vec![0; 1 << 20]);
        let _socket = cancel_put(&mib, Duration::from_millis(300)).await;
        let released = async {
            while !mib.is_unique() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), released).await.expect("the connection is closed");
    }
}
