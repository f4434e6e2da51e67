//! Tests of the server with real sockets on loopback and a router that the test controls.

mod authentication;
mod hostile;
mod limits;
mod memory;
mod order;

use std::pin::pin;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{MetadataRequest, RequestHeader};
use kafka_protocol::protocol::{Encodable, StrBytes};
use tokio::io::{AsyncRead, AsyncReadExt, DuplexStream, duplex, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::*;
use crate::protocol::{decode, produce};
use crate::server::time_slice::TimeSlice;

/// Supports all versions of the codec, except of SASL.
fn codec_support(api_key: i16, version: i16) -> ApiSupport {
    match ApiKey::try_from(api_key) {
        Ok(ApiKey::SaslHandshake) => ApiSupport::Unsupported,
        Ok(api) if (api.valid_versions().min..=api.valid_versions().max).contains(&version) => {
            ApiSupport::Supported(api)
        }
        Ok(ApiKey::ApiVersions) => ApiSupport::UnsupportedApiVersions,
        _ => ApiSupport::Unsupported,
    }
}

/// Passes every request to the test, which decides when and how it completes.
struct TestRouter(mpsc::UnboundedSender<ReceivedRequest>);

struct ReceivedRequest {
    request: KafkaRequest,
    end: oneshot::Sender<RequestOutcome>,
}

impl ReceivedRequest {
    fn respond(self, body: &'static [u8]) {
        let _ = self.end.send(RequestOutcome::Response(Bytes::from_static(body).into()));
    }
}

#[async_trait]
impl Router for TestRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, _: &Arc<ClientConnection>, request: KafkaRequest) -> ResponseFuture {
        let (end, ended) = oneshot::channel();
        let _ = self.0.send(ReceivedRequest { request, end });
        Box::pin(async { ended.await.unwrap_or(RequestOutcome::Close("the test is over".into())) })
    }
}

/// Decodes requests like the real handlers and responds with an empty body.
struct DecodingRouter;

#[async_trait]
impl Router for DecodingRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, _: &Arc<ClientConnection>, request: KafkaRequest) -> ResponseFuture {
        let decoded = match request.api {
            ApiKey::Produce => produce::decode(request.version, request.body, &Default::default()).map(drop),
            ApiKey::Metadata => decode::<MetadataRequest>(request.version, request.body).map(drop),
            _ => Ok(()),
        };
        Box::pin(std::future::ready(match decoded {
            Ok(()) => RequestOutcome::Response(BufList::new()),
            Err(error) => RequestOutcome::Close(error.to_string().into()),
        }))
    }
}

type SessionResult = Result<(), ConnectionError>;

struct TestServer {
    server: Arc<KafkaServer>,
    address: SocketAddr,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
}

impl TestServer {
    async fn new(router: impl Router, limits: ServerLimits) -> TestServer {
        TestServer::with_security(router, limits, ListenerSecurity::default()).await
    }

    async fn with_security(router: impl Router, limits: ServerLimits, security: ListenerSecurity) -> TestServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, shutdown) = watch::channel(false);
        let server = KafkaServer::new(Arc::new(router), limits, Arc::default());
        let serving = tokio::spawn({
            let server = server.clone();
            async move { server.serve(&[], listener, "test", security, shutdown).await }
        });
        TestServer { server, address, stop, serving }
    }

    async fn scripted(limits: ServerLimits) -> (TestServer, mpsc::UnboundedReceiver<ReceivedRequest>) {
        let (calls, called) = mpsc::unbounded_channel();
        (TestServer::new(TestRouter(calls), limits).await, called)
    }

    async fn client(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// For tests in paused time, which would advance while a socket has bytes in transit.
    fn session_in_memory(&self, shutdown: watch::Receiver<bool>) -> (DuplexStream, JoinHandle<SessionResult>) {
        let connection = Arc::new(ClientConnection::new(1, ([127, 0, 0, 1], 1).into(), "test".into()));
        let (client, socket) = duplex(1000);
        let session = session::run(self.server.clone(), connection, split(socket), shutdown);
        (client, tokio::spawn(async { TimeSlice::new(1).run(pin!(session)).await }))
    }

    /// Yields until the condition is true. Panics after a minute.
    async fn until(&self, condition: impl Fn(&ServerMetrics) -> bool) {
        let began = std::time::Instant::now();
        while !condition(self.server.metrics()) {
            assert!(began.elapsed().as_secs() < 60, "the metrics never matched");
            tokio::task::yield_now().await;
        }
    }
}

fn frame(key: i16, version: i16, correlation_id: i32, body: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i32(0);
    let header_version = ApiKey::try_from(key).map_or(1, |key| key.request_header_version(version));
    RequestHeader::default()
        .with_request_api_key(key)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(StrBytes::from_static_str("test")))
        .encode(&mut out, header_version)
        .unwrap();
    out.put_slice(body);
    let length = (out.len() - 4) as i32;
    out[..4].copy_from_slice(&length.to_be_bytes());
    out.freeze()
}

/// A Metadata request of version 0. Its header has no tagged fields, which makes responses easy to parse.
fn metadata(correlation_id: i32) -> Bytes {
    frame(3, 0, correlation_id, &[0, 0, 0, 0])
}

async fn read_response(client: &mut (impl AsyncRead + Unpin)) -> (i32, Vec<u8>) {
    let length = client.read_i32().await.unwrap();
    let correlation_id = client.read_i32().await.unwrap();
    let mut body = vec![0; length as usize - 4];
    client.read_exact(&mut body).await.unwrap();
    (correlation_id, body)
}

/// True if the server has closed the connection, with or without a reset because of unread bytes.
async fn closed(client: &mut TcpStream) -> bool {
    !matches!(client.read(&mut [0; 64]).await, Ok(taken) if taken > 0)
}
