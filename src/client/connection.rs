//! One connection: its handshake and its frames.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiVersionsRequest, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::unconstrained;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use crate::{Call, ClientConfig, ClientError};

/// Every broker accepts this version.
const API_VERSIONS_VERSION: i16 = 0;
/// Load balancers drop idle connections without notice, that of Azure after four minutes.
const IDLE_TIME_MAX: Duration = Duration::from_secs(180);
const LENGTH_BYTES: usize = 4;

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Opens sockets. The client adds TLS and the timeout.
pub trait Connector: Send + Sync {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;
}

pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    config: Arc<ClientConfig>,
    response_memory: Arc<Semaphore>,
    versions: Vec<ApiVersion>,
    correlation_id: i32,
    used_at: Instant,
    /// Before the end of the SASL session, after which the broker would close the connection (KIP-368).
    replace_at: Option<Instant>,
}

/// The bytes of a response, with their part of the memory limit.
struct Frame {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Connection {
    pub async fn open(
        config: &Arc<ClientConfig>,
        response_memory: Arc<Semaphore>,
        host: &str,
        port: u16,
    ) -> Result<Connection, ClientError> {
        let started = Instant::now();
        let mut stream = config.connector.connect(host, port).await.map_err(ClientError::Unreachable)?;
        if let Some(tls) = &config.tls {
            let name = ServerName::try_from(host.to_owned());
            let name = name.map_err(|e| ClientError::Tls(io::Error::new(io::ErrorKind::InvalidData, e)))?;
            stream = Box::new(TlsConnector::from(tls.clone()).connect(name, stream).await.map_err(ClientError::Tls)?);
        }
        let mut connection = Connection {
            stream,
            config: config.clone(),
            response_memory,
            versions: Vec::new(),
            correlation_id: 0,
            used_at: started,
            replace_at: None,
        };
        connection.versions = connection.exchange(API_VERSIONS_VERSION, &ApiVersionsRequest::default()).await?.api_keys;
        if let Some(login) = &config.login {
            let lifetime = login.authenticate(&mut connection).await?;
            connection.replace_at = lifetime.and_then(|lifetime| started.checked_add(lifetime / 5 * 4));
        }
        Ok(connection)
    }

    /// An idle connection is only readable if the broker has closed it.
    pub fn is_usable(&mut self) -> bool {
        self.replace_at.is_none_or(|at| Instant::now() < at)
            && self.used_at.elapsed() < IDLE_TIME_MAX
            && unconstrained(self.stream.read_u8()).now_or_never().is_none()
    }

    /// The highest version that both sides support.
    pub fn version<R: Call>(&self) -> Result<i16, ClientError> {
        let api = self.versions.iter().find(|api| api.api_key == R::KEY);
        let is_served = |version: &i16| api.is_some_and(|api| (api.min_version..=api.max_version).contains(version));
        R::USABLE_VERSIONS.rev().find(is_served).ok_or(ClientError::Unsupported(R::NAME))
    }

    pub async fn exchange<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response, ClientError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let frame = self.encode(version, request).map_err(|e| ClientError::InvalidRequest(e.to_string()))?;
        self.stream.write_all(&frame).await.map_err(ClientError::Disconnected)?;
        self.stream.flush().await.map_err(ClientError::Disconnected)?;
        let mut frame = self.read_frame().await?;
        self.used_at = Instant::now();
        let malformed = |e: anyhow::Error| ClientError::Malformed(e.to_string());
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version)).map_err(malformed)?;
        if header.correlation_id != self.correlation_id {
            return Err(ClientError::Malformed("it has the correlation id of another request".to_owned()));
        }
        R::Response::decode(&mut frame, version).map_err(malformed)
    }

    fn encode<R: Request>(&self, version: i16, request: &R) -> anyhow::Result<BytesMut> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_string(self.config.client_id.clone())));
        let mut frame = BytesMut::zeroed(LENGTH_BYTES);
        header.encode(&mut frame, R::header_version(version))?;
        request.encode(&mut frame, version)?;
        let length = i32::try_from(frame.len() - LENGTH_BYTES)?;
        frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(frame)
    }

    async fn read_frame(&mut self) -> Result<Bytes, ClientError> {
        let length = self.stream.read_u32().await.map_err(ClientError::Disconnected)?;
        if length > self.config.response_bytes_max {
            return Err(ClientError::TooLarge { bytes: length, max: self.config.response_bytes_max });
        }
        let memory = self.response_memory.clone().acquire_many_owned(length).await.expect("it is never closed");
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes).await.map_err(ClientError::Disconnected)?;
        Ok(Bytes::from_owner(Frame { bytes, _memory: memory }))
    }
}
