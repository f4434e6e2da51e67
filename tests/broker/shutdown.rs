//! Responses of a broker during its controlled shutdown.

use std::time::Duration;

use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use milepost_wire::protocol::ErrorCode;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{
    TestClient, TestCluster, TestTopic, shut_down_all, start_broker_in, wait_for_metadata, wait_until,
};

const LATEST: i64 = -1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_broker_sends_its_clients_to_the_others_and_serves_their_retries() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    let stopping = brokers.remove(0);
    let id = stopping.cluster().broker_id();
    let mut client = TestClient::connect(&stopping).await;
    let topic = TestTopic::create_replicated(&mut client, 1, 3, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 2).await.error_code, 0);

    let handle = stopping.cluster().clone();
    let stopped = tokio::spawn(stopping.shut_down());
    wait_until("the broker has deregistered", async || handle.is_deregistered()).await;
    let not_leader = ErrorCode::NotLeaderOrFollower.code();
    assert_eq!(topic.fetch_partition(&mut client, 12, 0, 1000).await.error_code, not_leader);
    assert_eq!(topic.produce_idempotent(&mut client, 7, 0, 1).await.error_code, not_leader);
    assert_eq!(topic.list_offsets(&mut client, LATEST).await.error_code, ErrorCode::LeaderNotAvailable.code());
    let mut retried = topic.list_offsets(&mut client, LATEST).await;
    // The shard may still be changing its leader.
    while retried.error_code == not_leader {
        tokio::time::sleep(Duration::from_millis(10)).await;
        retried = topic.list_offsets(&mut client, LATEST).await;
    }
    assert_eq!((retried.error_code, retried.offset), (0, 2));
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0, "this producer might not retry");

    // No client has requested Metadata from this broker while the other one was alive.
    wait_for_metadata(&brokers[0], |view| view.broker(id).is_some_and(|broker| !broker.alive)).await;
    let all_topics = MetadataRequest::default().with_topics(None);
    let metadata: MetadataResponse =
        TestClient::connect(&brokers[0]).await.request(ApiKey::Metadata, 12, &all_topics).await;
    assert_eq!(metadata.brokers.len(), 3, "librdkafka would drop the requests for a broker that is not listed");
    assert_ne!(metadata.topics[0].partitions[0].leader_id.0, id.0);
    stopped.await.unwrap();
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_task_keeps_the_uploader_of_an_idle_broker_until_its_timeout() {
    let cluster = TestCluster::new(1);
    let broker = cluster.start(0, &[0]).await;
    tokio::time::timeout(Duration::from_secs(14), broker.shut_down()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_frame_does_not_delay_the_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    let mut stalled = TcpStream::connect(broker.address()).await.unwrap();
    stalled.write_all(&[0, 0, 1, 0, 0, 0, 0, 9, 0, 0, 0, 1]).await.unwrap();
    client.create_topic("meanwhile", 1).await;
    drop(client);
    tokio::time::timeout(Duration::from_secs(15), broker.shut_down()).await.unwrap();
}
