use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Request;
use milepost_api::find_api;
use milepost_test_support::kafka::{KafkaConnection, encode_body};
use milepost_wire::protocol::decode;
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
    /// The request in the newest version of its type that Milepost serves. Apache Kafka serves all of these.
    ///
    /// # Panics
    /// If the request is invalid in this version.
    pub fn new<R: Request>(request: &R) -> EncodedRequest
    where
        R::Response: Debug + 'static,
    {
        let api = find_api(R::KEY).expect("an API that Milepost serves");
        Self::with_version(request, R::VERSIONS.max.min(*api.versions.end()))
    }

    /// # Panics
    /// If the request is invalid in this version.
    pub fn with_version<R: Request>(request: &R, version: i16) -> EncodedRequest
    where
        R::Response: Debug + 'static,
    {
        let api = ApiKey::try_from(R::KEY).expect("the key of a request");
        EncodedRequest {
            api,
            version,
            body: encode_body(request, version).unwrap_or_else(|e| panic!("{api:?}: {e}")),
            describe: |version, body| Ok(format!("{:?}", decode::<R::Response>(version, body)?)),
        }
    }
}

pub struct Connection(KafkaConnection<TcpStream>);

impl Connection {
    /// Connects from a loopback address, which the broker sees as the host of the client.
    pub async fn open(host: IpAddr, broker: SocketAddr) -> Result<Connection> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(host, 0))?;
        Ok(Connection(KafkaConnection::new(socket.connect(broker).await?, "authorizer")))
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
        let response = self.0.exchange(request.api, request.version, &request.body);
        timeout(RESPONSE_TIMEOUT, response).await.context("no response")?
    }
}
