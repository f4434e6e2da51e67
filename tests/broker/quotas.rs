//! Client quotas over sockets of a real broker.

use std::time::Duration;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Encodable;
use milepost_wire::batch::build::BatchOptions;
use milepost_wire::protocol::ErrorCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::support::{TOPIC, TestClient, TestTopic, record_batch, start_broker, str_bytes};

/// Sets or removes a quota of the default test client.
async fn limit(client: &mut TestClient, key: &'static str, value: Option<f64>) {
    limit_of(client, "client-id", Some("test-0"), key, value).await;
}

pub async fn limit_of(
    client: &mut TestClient,
    kind: &'static str,
    name: Option<&'static str>,
    key: &'static str,
    value: Option<f64>,
) {
    let entity = EntityData::default().with_entity_type(str_bytes(kind)).with_entity_name(name.map(str_bytes));
    let op = OpData::default().with_key(str_bytes(key)).with_value(value.unwrap_or(0.0)).with_remove(value.is_none());
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![op]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response: AlterClientQuotasResponse = client.request(ApiKey::AlterClientQuotas, 1, &request).await;
    assert_eq!(response.entries[0].error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_over_its_quota_gets_a_throttle_time_and_is_not_read_from() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let mut other = TestClient::connect_as(&broker, "other").await;
    let request = topic.produce_request(9, -1, &[record_batch(20, &BatchOptions::default())]);
    // The request uses 10.75 seconds' worth of the quota. The zone in the client id is not part of the quota entity.
    let rate = (request.compute_size(9).unwrap() as f64 / 10.75).floor();
    limit(&mut other, "producer_byte_rate", Some(rate)).await;
    let described: DescribeClientQuotasResponse =
        other.request(ApiKey::DescribeClientQuotas, 1, &DescribeClientQuotasRequest::default()).await;
    assert_eq!(described.entries.unwrap()[0].values[0].value, rate);
    let started_at = Instant::now();
    let produced: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
    let throttle_time = Duration::from_millis(produced.throttle_time_ms as u64);
    assert!(throttle_time > Duration::from_millis(500), "{throttle_time:?}");
    let _: MetadataResponse = client.request(ApiKey::Metadata, 12, &MetadataRequest::default()).await;
    assert!(started_at.elapsed() >= throttle_time, "its next request was not read before");
    let free: ProduceResponse = other.request(ApiKey::Produce, 9, &request).await;
    assert_eq!(free.throttle_time_ms, 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_over_its_quota_gets_no_records_until_it_has_waited() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    topic.produce_records(&mut client, 20).await;
    let mut other = TestClient::connect_as(&broker, "other").await;
    limit(&mut other, "consumer_byte_rate", Some(100.0)).await;
    let fetch = topic.fetch_request(12, 0, 1 << 20, 0);
    let first: FetchResponse = client.request(ApiKey::Fetch, 12, &fetch).await;
    assert!(first.throttle_time_ms > 500 && first.responses[0].partitions[0].records.is_some());
    let mut again = TestClient::connect(&broker).await;
    let second: FetchResponse = again.request(ApiKey::Fetch, 12, &fetch).await;
    assert!(second.throttle_time_ms > 0 && second.responses.is_empty());
    limit(&mut other, "consumer_byte_rate", None).await;
    let mut again = TestClient::connect(&broker).await;
    let third: FetchResponse = again.request(ApiKey::Fetch, 12, &fetch).await;
    assert_eq!((third.throttle_time_ms, third.responses.len()), (0, 1));
    broker.shut_down().await;
}

/// (code, throttle time)
async fn create(client: &mut TestClient, version: i16, name: &'static str) -> (i16, i32) {
    let topic =
        CreatableTopic::default().with_name(str_bytes(name).into()).with_num_partitions(3).with_replication_factor(1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let response: CreateTopicsResponse = client.request(ApiKey::CreateTopics, version, &request).await;
    (response.topics[0].error_code, response.throttle_time_ms)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_changes_are_limited_by_the_mutation_quota() {
    let (broker, mut client, _dir) = start_broker().await;
    let mut other = TestClient::connect_as(&broker, "other").await;
    // The quota allows less than one partition in eleven seconds.
    limit(&mut other, "controller_mutation_rate", Some(0.05)).await;
    assert_eq!(create(&mut client, 7, TOPIC).await, (0, 0), "the first may take more than is left");
    let exceeded = ErrorCode::ThrottlingQuotaExceeded.code();
    let (code, throttle_time) = create(&mut client, 7, "second").await;
    assert!(code == exceeded && throttle_time > 20_000, "{code} {throttle_time}");
    let mut again = TestClient::connect(&broker).await;
    let added =
        CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(4).with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![added]).with_timeout_ms(10_000);
    let grown: CreatePartitionsResponse = again.request(ApiKey::CreatePartitions, 3, &request).await;
    assert!(grown.results[0].error_code == exceeded && grown.throttle_time_ms > 20_000);
    let mut again = TestClient::connect(&broker).await;
    let topic = DeleteTopicState::default().with_name(Some(str_bytes(TOPIC).into()));
    let request = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let deleted: DeleteTopicsResponse = again.request(ApiKey::DeleteTopics, 6, &request).await;
    assert!(deleted.responses[0].error_code == exceeded && deleted.throttle_time_ms > 20_000);
    // For a client version without this error code, the request succeeds and the client is throttled.
    let mut old = TestClient::connect(&broker).await;
    let (code, throttle_time) = create(&mut old, 5, "third").await;
    assert!(code == 0 && throttle_time > 20_000, "{code} {throttle_time}");
    assert_eq!(create(&mut other, 7, "fourth").await, (0, 0));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_above_the_creation_rate_are_closed() {
    let (broker, mut client, _dir) = start_broker().await;
    limit_of(&mut client, "ip", None, "connection_creation_rate", Some(1.0)).await;
    // An ApiVersions request of version 0 without a client id.
    let request = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];
    let mut accepted = 0;
    loop {
        let mut stream = TcpStream::connect(broker.address()).await.unwrap();
        stream.write_all(&request).await.unwrap();
        match stream.read_u32().await {
            Ok(_) => accepted += 1,
            Err(_) => break,
        }
    }
    assert!(accepted >= 10, "{accepted}");
    limit_of(&mut client, "ip", None, "connection_creation_rate", None).await;
    let _: MetadataResponse =
        TestClient::connect(&broker).await.request(ApiKey::Metadata, 12, &MetadataRequest::default()).await;
    broker.shut_down().await;
}
