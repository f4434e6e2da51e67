//! Requests of a producer take effect in the order of their arrival, also if it has changed its connection.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::*;
use milepost_types::Producer;

use crate::support::transactional_client::{TransactionalClient, start_coordinator, transactional_id};
use crate::support::{TEST_TIMEOUT, TOPIC, TestClient, str_bytes};

const PARTITIONS: i32 = 30;

/// Sends an EndTxn that has to wait for one log entry per partition. Then creates the transactional id `arrived`.
async fn send_slow_transaction(client: &mut TestClient, producer: Producer, commit: bool) {
    for index in 0..PARTITIONS {
        let topic = AddPartitionsToTxnTopic::default().with_name(str_bytes("wide").into()).with_partitions(vec![index]);
        let add = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(transactional_id("x"))
            .with_v3_and_below_producer_id(producer.id.into())
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        client.send(ApiKey::AddPartitionsToTxn, 3, &add).await;
    }
    let end = EndTxnRequest::default()
        .with_transactional_id(transactional_id("x"))
        .with_producer_id(producer.id.into())
        .with_producer_epoch(producer.epoch)
        .with_committed(commit);
    client.send(ApiKey::EndTxn, 3, &end).await;
    let init = InitProducerIdRequest::default().with_transactional_id(Some(transactional_id("arrived")));
    client.send(ApiKey::InitProducerId, 4, &init.with_transaction_timeout_ms(60_000)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_end_that_waits_on_an_old_connection_does_not_end_the_next_transaction() {
    for commit in [false, true] {
        let (broker, mut client, _dir) = start_coordinator().await;
        client.create_topic("wide", PARTITIONS).await;
        let producer = client.init(4, "x", None).await.unwrap();
        let mut old = TestClient::connect(&broker).await;
        send_slow_transaction(&mut old, producer, commit).await;
        let arrival = async { while client.describe("arrived").await.error_code != 0 {} };
        tokio::time::timeout(TEST_TIMEOUT, arrival).await.unwrap();

        client.end(3, "x", producer, commit).await.unwrap();
        assert_eq!(client.add_partition(3, "x", producer, TOPIC).await, 0);
        for _ in 0..PARTITIONS {
            old.receive::<AddPartitionsToTxnResponse>(ApiKey::AddPartitionsToTxn, 3).await;
        }
        old.receive::<EndTxnResponse>(ApiKey::EndTxn, 3).await;

        let next = client.describe("x").await;
        assert_eq!((next.transaction_state.as_str(), next.topics.len()), ("Ongoing", 1), "commit: {commit}");
        broker.shut_down().await;
    }
}
