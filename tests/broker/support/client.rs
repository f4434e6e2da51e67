use std::net::SocketAddr;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, Request, StrBytes};
use milepost::broker::BrokerServer;
use milepost_test_support::kafka::{ByteStream, KafkaConnection, encode_body};
use milepost_wire::protocol::decode;
use tokio::net::TcpStream;
use uuid::Uuid;

/// Key types of FindCoordinator.
pub const GROUP_KEY: i8 = 0;
pub const TRANSACTION_KEY: i8 = 1;

/// A Kafka client with one connection.
pub struct TestClient(KafkaConnection);

impl TestClient {
    pub async fn connect(broker: &BrokerServer) -> TestClient {
        Self::connect_as(broker, "test,zone=local-0").await
    }

    pub async fn connect_as(broker: &BrokerServer, client_id: &'static str) -> TestClient {
        Self::connect_to(broker.address(), client_id).await
    }

    pub async fn connect_to(address: SocketAddr, client_id: &'static str) -> TestClient {
        let stream = TcpStream::connect(address).await.unwrap();
        // Otherwise a pipelined request waits 40 ms for the delayed ACK of the one before.
        stream.set_nodelay(true).unwrap();
        Self::with_connection(stream, client_id)
    }

    pub fn with_connection(connection: impl ByteStream + 'static, client_id: &'static str) -> TestClient {
        TestClient(KafkaConnection::new(Box::new(connection), client_id))
    }

    pub async fn request<A: Decodable + 'static>(&mut self, key: ApiKey, version: i16, request: &impl Encodable) -> A {
        self.send(key, version, request).await;
        self.receive(key, version).await
    }

    pub async fn call<R: Request<Response: 'static>>(&mut self, version: i16, request: &R) -> R::Response {
        self.request(ApiKey::try_from(R::KEY).unwrap(), version, request).await
    }

    pub async fn send(&mut self, key: ApiKey, version: i16, request: &impl Encodable) {
        self.0.send_request(key, version, &encode_body(request, version).unwrap()).await.unwrap();
    }

    /// Sends a frame with its length.
    pub async fn send_frame(&mut self, frame: &[u8]) {
        self.0.send(&[&(frame.len() as u32).to_be_bytes(), frame].concat()).await.unwrap();
    }

    /// Sends a frame, and returns the next one of the broker.
    pub async fn exchange_frames(&mut self, frame: &[u8]) -> std::io::Result<bytes::Bytes> {
        self.0.send(&[&(frame.len() as u32).to_be_bytes(), frame].concat()).await?;
        self.0.receive().await
    }

    /// # Panics
    /// If the broker has closed the connection, or sends another response.
    pub async fn receive<A: Decodable + 'static>(&mut self, key: ApiKey, version: i16) -> A {
        let mut response = self.0.receive().await.unwrap();
        ResponseHeader::decode(&mut response, key.response_header_version(version)).unwrap();
        decode(version, response).unwrap()
    }

    /// True if the broker closes the connection without another response.
    pub async fn is_closed(&mut self) -> bool {
        matches!(self.0.receive().await, Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof)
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
