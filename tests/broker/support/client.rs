use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use milepost::broker::BrokerServer;
use milepost::protocol::decode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use uuid::Uuid;

/// Key types of FindCoordinator.
pub const GROUP_KEY: i8 = 0;
pub const TRANSACTION_KEY: i8 = 1;

/// A connection to a broker, with or without TLS.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<C: AsyncRead + AsyncWrite + Unpin + Send + Sync> Connection for C {}

/// A Kafka client with one connection.
pub struct TestClient {
    stream: Box<dyn Connection>,
    correlation_id: i32,
    client_id: StrBytes,
}

impl TestClient {
    pub async fn connect(broker: &BrokerServer) -> TestClient {
        Self::connect_as(broker, "test,zone=local-0").await
    }

    pub async fn connect_as(broker: &BrokerServer, client_id: &'static str) -> TestClient {
        Self::connect_to(broker.address(), client_id).await
    }

    pub async fn connect_to(address: SocketAddr, client_id: &'static str) -> TestClient {
        let stream = TcpStream::connect(address).await.unwrap();
        // Otherwise each request waits 40 ms for the delayed ACK of its length.
        stream.set_nodelay(true).unwrap();
        Self::with_connection(stream, client_id)
    }

    pub fn with_connection(connection: impl Connection + 'static, client_id: &'static str) -> TestClient {
        TestClient { stream: Box::new(connection), correlation_id: 0, client_id: str_bytes(client_id) }
    }

    pub async fn request<A: Decodable + 'static>(&mut self, key: ApiKey, version: i16, request: &impl Encodable) -> A {
        self.send(key, version, request).await;
        self.receive(key, version).await
    }

    pub async fn send(&mut self, key: ApiKey, version: i16, request: &impl Encodable) {
        self.correlation_id += 1;
        let header = RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(self.client_id.clone()));
        let mut frame = BytesMut::new();
        header.encode(&mut frame, key.request_header_version(version)).unwrap();
        request.encode(&mut frame, version).unwrap();
        self.send_frame(&frame).await;
    }

    /// Sends a frame with its length.
    pub async fn send_frame(&mut self, frame: &[u8]) {
        self.stream.write_u32(frame.len() as u32).await.unwrap();
        self.stream.write_all(frame).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    /// # Panics
    /// If the broker has closed the connection, or sends another response.
    pub async fn receive<A: Decodable + 'static>(&mut self, key: ApiKey, version: i16) -> A {
        let len = self.stream.read_u32().await.unwrap();
        let mut response = vec![0; len as usize];
        self.stream.read_exact(&mut response).await.unwrap();
        let mut response = Bytes::from(response);
        ResponseHeader::decode(&mut response, key.response_header_version(version)).unwrap();
        decode(version, response).unwrap()
    }

    /// True if the broker closes the connection without another response.
    pub async fn is_closed(&mut self) -> bool {
        matches!(self.stream.read_u8().await, Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof)
    }

    /// Creates a topic with the default replication factor, and returns its id.
    pub async fn create_topic(&mut self, name: &'static str, partitions: i32) -> Uuid {
        let topic = CreatableTopic::default().with_name(str_bytes(name).into()).with_num_partitions(partitions);
        let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(-1)]);
        let created: CreateTopicsResponse =
            self.request(ApiKey::CreateTopics, 7, &request.with_timeout_ms(30_000)).await;
        assert_eq!(created.topics[0].error_code, 0);
        created.topics[0].topic_id
    }

    pub async fn delete_topic(&mut self, name: &'static str) {
        let request = DeleteTopicsRequest::default().with_topic_names(vec![str_bytes(name).into()]);
        let deleted: DeleteTopicsResponse =
            self.request(ApiKey::DeleteTopics, 5, &request.with_timeout_ms(30_000)).await;
        assert_eq!(deleted.responses[0].error_code, 0);
    }

    /// The error code and the broker id of the coordinator. `key_type` is [`GROUP_KEY`] or [`TRANSACTION_KEY`].
    pub async fn find_coordinator(&mut self, key_type: i8, key: &'static str) -> (i16, i32) {
        let request =
            FindCoordinatorRequest::default().with_key_type(key_type).with_coordinator_keys(vec![str_bytes(key)]);
        let found: FindCoordinatorResponse = self.request(ApiKey::FindCoordinator, 4, &request).await;
        (found.coordinators[0].error_code, found.coordinators[0].node_id.0)
    }
}

pub fn str_bytes(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}
