//! Race: a replica is isolated from its peers but not from its clients.
//!
//! It stops serving when the lease of its leader has ended. Until then it returns committed records only. It
//! never returns OFFSET_OUT_OF_RANGE for an offset that it has not applied, and no latest offset without a majority. If
//! the isolated replica is the leader, a batch that it proposed alone and that is retried through another broker has
//! one offset.
//!
//! Why it holds: the latest offset and OFFSET_OUT_OF_RANGE need a read index, which needs a majority. All applied
//! entries are committed.

use kafka_protocol::messages::{ApiKey, MetadataRequest, ProduceResponse};
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::{ConfigResourceId, Configs, RootEntry};
use milepost_wire::protocol::ErrorCode;

use crate::races::three_brokers::ThreeBrokers;
use crate::support::{
    TEST_TIMEOUT, TestClient, TestTopic, batches, call_shard, idempotent_options, record_batch, wait_for_replicas,
    wait_until,
};

const LATEST: i64 = -1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_follower_stops_serving_and_never_returns_wrong_offsets() {
    let three = ThreeBrokers::start().await;
    let topic = create(&three).await;
    let leader = three.leader();
    isolate_replica(three, topic, (leader + 1) % 3, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_stops_serving_and_its_uncommitted_batch_gets_one_offset() {
    let three = ThreeBrokers::start().await;
    let topic = create(&three).await;
    let leader = three.leader();
    isolate_replica(three, topic, leader, (leader + 1) % 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_broker_disconnects_its_clients_but_not_commands() {
    let three = ThreeBrokers::start().await;
    let mut client = three.client(2).await;
    three.isolate(2);
    assert!(client.is_closed().await);
    for (client_id, is_closed) in [("app", true), ("milepost-cli", false)] {
        let mut client = TestClient::connect_as(&three.brokers[2], client_id).await;
        client.send(ApiKey::Metadata, 12, &MetadataRequest::default()).await;
        assert_eq!(client.is_closed().await, is_closed, "{client_id}");
    }
    three.reconnect();
    three.stop().await;
}

/// Garbage collection would delete objects that only the new leader references.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_reports_no_referenced_objects() {
    let three = ThreeBrokers::start().await;
    let topic = create(&three).await;
    let leader = three.leader();
    produce(&topic, &mut three.client(leader).await, 0).await;
    let references = async || call_shard(&three.brokers[leader], rpc::REFERENCED_OBJECTS, three.shard(), &[]).await;
    assert!(matches!(references().await, RpcResponse::Done(_)));
    three.isolate(leader);
    assert!(matches!(references().await, RpcResponse::NotLeader { .. }), "it has not noticed yet that it is isolated");
    three.reconnect();
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_that_does_not_wait_has_all_records_that_another_broker_has_acknowledged() {
    let three = ThreeBrokers::start().await;
    let topic = create(&three).await;
    let mut producer = three.client(three.leader()).await;
    let mut consumer = three.client((three.leader() + 1) % 3).await;
    produce(&topic, &mut producer, 0).await;
    for sequence in 1..=60 {
        produce(&topic, &mut producer, sequence).await;
        let offset = i64::from(sequence);
        assert_eq!(topic.fetch_partition(&mut consumer, 12, offset - 1, 1).await.high_watermark, offset + 1);
    }
    three.stop().await;
}

async fn create(three: &ThreeBrokers) -> TestTopic {
    let topic = TestTopic::create_replicated(&mut three.client(0).await, 1, 3, &[]).await;
    wait_for_replicas(&three.brokers).await;
    topic
}

async fn isolate_replica(three: ThreeBrokers, topic: TestTopic, isolated: usize, other: usize) {
    // Otherwise the broker would disconnect its clients before the replica has to refuse them.
    let after = Configs::from([("milepost.impaired.avoid".to_owned(), "false".to_owned())]);
    let keep_clients =
        RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after };
    three.brokers[isolated].cluster().propose(keep_clients, TEST_TIMEOUT).await.unwrap();
    // Only the connections of commands outlast a time in which their broker is marked as down.
    let connect = async || TestClient::connect_as(&three.brokers[isolated], "milepost-cli").await;
    let mut isolated_client = connect().await;
    let mut other_client = three.client(other).await;
    produce(&topic, &mut other_client, 0).await;
    wait_until("the isolated broker to show the first record", async || {
        topic.fetch_partition(&mut isolated_client, 12, 0, 1 << 20).await.high_watermark == 1
    })
    .await;

    three.isolate(isolated);
    // The batch goes to the isolated broker and, since there is no response, also to another one.
    let mut uncommitted_client = connect().await;
    uncommitted_client
        .send(ApiKey::Produce, 9, &topic.produce_request(9, -1, &[record_batch(1, &idempotent_options(0, 1))]))
        .await;
    produce(&topic, &mut other_client, 1).await;
    // The other broker has acknowledged the batch: from now on a latest offset of 1 would be stale.
    let mut offsets_client = connect().await;
    // Both requests are sent before the broker detects its isolation.
    let stops = wait_until("the isolated broker to stop serving", async || {
        // Its own high watermark, and that of the other replicas.
        let ahead = topic.fetch_partition(&mut isolated_client, 12, 2, 1 << 20).await;
        let at_end = topic.fetch_partition(&mut isolated_client, 12, 1, 1 << 20).await;
        let stopped = ErrorCode::NotLeaderOrFollower.code();
        for partition in [&ahead, &at_end] {
            assert!(
                partition.error_code == stopped || (partition.error_code, partition.high_watermark) == (0, 1),
                "{partition:?}"
            );
        }
        at_end.error_code == stopped
    });
    let (latest, ()) = tokio::join!(topic.list_offsets(&mut offsets_client, LATEST), stops);
    assert_ne!(latest.error_code, 0, "latest offset {} without a majority", latest.offset);
    assert_eq!(topic.list_offsets(&mut offsets_client, LATEST).await.error_code, ErrorCode::NotLeaderOrFollower.code());

    three.reconnect();
    // The response is the one offset, or a timeout if the outcome was unknown until then.
    let response: ProduceResponse = uncommitted_client.receive(ApiKey::Produce, 9).await;
    let response = &response.responses[0].partition_responses[0];
    match response.error_code {
        0 => assert_eq!(response.base_offset, 1),
        error => assert_eq!(error, ErrorCode::RequestTimedOut.code()),
    }
    wait_until("the isolated broker to serve again", async || {
        let partition = topic.fetch_partition(&mut isolated_client, 12, 0, 1 << 20).await;
        partition.error_code == 0 && partition.high_watermark == 2
    })
    .await;
    produce(&topic, &mut isolated_client, 1).await;
    produce(&topic, &mut isolated_client, 2).await;
    for client in [&mut isolated_client, &mut other_client] {
        wait_until("everything once and in order", async || {
            let partition = topic.fetch_partition(client, 12, 0, 1 << 20).await;
            assert_eq!(partition.error_code, 0);
            let bases: Vec<i64> = batches(&partition).iter().map(|b| b.0).collect();
            assert!([0, 1, 2].starts_with(&bases), "{bases:?}");
            bases.len() == 3
        })
        .await;
    }
    three.wait_for_equal_replicas().await;
    three.stop().await;
}

/// Retries a sequence until it is acknowledged, like an idempotent client. Its offset equals its sequence.
async fn produce(topic: &TestTopic, client: &mut TestClient, sequence: i32) {
    let retriable = [ErrorCode::NotLeaderOrFollower, ErrorCode::NotEnoughReplicas, ErrorCode::RequestTimedOut];
    wait_until("an acknowledgement", async || {
        let response = topic.produce_idempotent(client, 0, sequence, 1).await;
        if retriable.iter().any(|e| e.code() == response.error_code) {
            return false;
        }
        assert_eq!((response.error_code, response.base_offset), (0, sequence.into()));
        true
    })
    .await;
}
