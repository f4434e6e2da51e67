use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, Request, StrBytes};
use milepost::api::find_api;
use milepost::protocol::decode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// An encoded request, and how to decode its response.
pub struct EncodedRequest {
    api: ApiKey,
    version: i16,
    body: Bytes,
    /// Returns the `Debug` output of the response.
    describe: fn(i16, Bytes) -> Result<String>,
}

impl EncodedRequest {
    /// The request in the newest version that Milepost serves. Apache Kafka serves all of these.
    ///
    /// # Panics
    /// If the request is invalid in this version.
    pub fn new<R: Request>(request: &R) -> EncodedRequest
    where
        R::Response: Debug + 'static,
    {
        let api = find_api(R::KEY).expect("an API that Milepost serves");
        Self::with_version(request, api.key.valid_versions().max.min(*api.versions.end()))
    }

    /// # Panics
    /// If the request is invalid in this version.
    pub fn with_version<R: Request>(request: &R, version: i16) -> EncodedRequest
    where
        R::Response: Debug + 'static,
    {
        let api = ApiKey::try_from(R::KEY).expect("the key of a request");
        let mut body = BytesMut::new();
        request.encode(&mut body, version).unwrap_or_else(|e| panic!("{api:?}: {e}"));
        EncodedRequest {
            api,
            version,
            body: body.freeze(),
            describe: |version, body| Ok(format!("{:?}", decode::<R::Response>(version, body)?)),
        }
    }
}

pub struct Connection {
    stream: TcpStream,
}

impl Connection {
    /// Connects from a loopback address, which the broker sees as the host of the client.
    pub async fn open(host: IpAddr, broker: SocketAddr) -> Result<Connection> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(host, 0))?;
        // Otherwise each request waits 40 ms for the delayed ACK of its length.
        socket.set_nodelay(true)?;
        Ok(Connection { stream: socket.connect(broker).await? })
    }

    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response>
    where
        R::Response: Debug + 'static,
    {
        let request = EncodedRequest::new(request);
        Ok(decode(request.version, self.exchange(&request).await?)?)
    }

    /// The `Debug` output of the response.
    pub async fn describe(&mut self, request: &EncodedRequest) -> Result<String> {
        (request.describe)(request.version, self.exchange(request).await?)
    }

    /// Returns the body of the response.
    async fn exchange(&mut self, request: &EncodedRequest) -> Result<Bytes> {
        let EncodedRequest { api, version, body, .. } = request;
        let header = RequestHeader::default()
            .with_request_api_key(*api as i16)
            .with_request_api_version(*version)
            .with_client_id(Some(StrBytes::from_static_str("authorizer")));
        let mut frame = BytesMut::new();
        header.encode(&mut frame, api.request_header_version(*version))?;
        frame.extend_from_slice(body);
        self.stream.write_u32(frame.len() as u32).await?;
        self.stream.write_all(&frame).await?;
        let response = async {
            let len = self.stream.read_u32().await?;
            let mut response = vec![0; len as usize];
            self.stream.read_exact(&mut response).await?;
            anyhow::Ok(Bytes::from(response))
        };
        let response = timeout(RESPONSE_TIMEOUT, response).await.context("no response")?;
        let mut response = response.context("the broker has closed the connection")?;
        ResponseHeader::decode(&mut response, api.response_header_version(*version))?;
        Ok(response)
    }
}
