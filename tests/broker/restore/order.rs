//! No record follows one that was sent after its acknowledgement, whichever brokers have received them.

use std::time::Duration;

use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost_cluster::metadata::{ConfigResourceId, DRAIN_CONFIG, RootEntry};
use milepost_storage::fault::StoreOperation::Put;
use milepost_types::BrokerId;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::protocol::ErrorCode;
use tokio::time::timeout;

use super::harness::{Broker, Bucket, topic};
use crate::support::gated_store::{Gate, HeldRequest};
use crate::support::{T0, TEST_TIMEOUT, TestClient, wait_for_metadata, wait_until};

const SECOND: BrokerId = BrokerId(77);
/// In the keys of its objects.
const OF_SECOND: &str = "/77-";

/// The first broker has all replicas. The archive has the record `a`.
async fn two_brokers() -> (Broker, Broker) {
    let first = Bucket::new().create("a").await;
    let seeds = format!("--seeds={}", first.config.internal_listen);
    let second =
        first.bucket.with_flags(&["--broker-id=77", "--zone=other", "--hedge-percent=0", &seeds]).start().await;
    wait_for_metadata(&first.server, |view| view.broker(SECOND).is_some_and(|broker| broker.alive)).await;
    first.archive().await;
    (first, second)
}

/// Sends the record `b` to the second broker, and holds its PUT.
async fn send_and_hold(second: &Broker) -> (TestClient, Gate, HeldRequest) {
    let mut gate = second.bucket.store.hold(Put, OF_SECOND);
    let mut client = TestClient::connect_as(&second.server, "app,zone=other").await;
    let batches = [batch(&[NewRecord::new(b"b", b"value", T0)], &BatchOptions::default())];
    client.send(ApiKey::Produce, 9, &topic().produce_request(9, -1, &batches).with_timeout_ms(60_000)).await;
    let put = gate.request().await;
    (client, gate, put)
}

async fn set_draining(first: &Broker, second: &Broker, is_draining: bool) {
    let resource = ConfigResourceId::Broker(SECOND);
    let before = first.server.cluster().view().configs(&resource).cloned().unwrap_or_default();
    let after = [(DRAIN_CONFIG.into(), is_draining.to_string())].into();
    first.server.cluster().propose(RootEntry::AlterConfigs { resource, before, after }, TEST_TIMEOUT).await.unwrap();
    wait_for_metadata(&second.server, |view| view.is_draining(SECOND) == is_draining).await;
}

/// The keys of the records after a restore.
async fn restored_keys(crashed: Bucket, brokers: [Broker; 2]) -> String {
    for broker in brokers.into_iter().rev() {
        broker.stop().await;
    }
    let mut broker = crashed.restore().await;
    let records = broker.read(0).await;
    broker.stop().await;
    records.chars().filter(char::is_ascii_lowercase).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tail_of_two_brokers_keeps_its_order_whatever_times_the_store_lists() {
    let (mut first, mut second) = two_brokers().await;
    // This store responds at once. So one late reading of the seal clock can be off by more than a whole write.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let segments = first.bucket.hold_segments();
    for keys in ["bc", "de", "fg", "hi", "jk"] {
        second.write(&keys[..1]).await;
        first.write(&keys[1..]).await;
    }
    // The objects of the copy are stored in the order of their keys.
    let crashed = first.bucket.copy().await;
    drop(segments);
    assert_eq!(restored_keys(crashed, [first, second]).await, "abcdefghijk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_leaves_out_an_attempt_that_its_producer_may_have_repeated_at_another_broker() {
    let (mut first, second) = two_brokers().await;
    let (client, gate, put) = send_and_hold(&second).await;
    first.bucket.store.copy_put(&put).await;
    set_draining(&first, &second, true).await;
    first.write("bc").await;
    first.archive().await;
    let crashed = first.bucket.copy().await;
    drop((client, gate, put));
    assert_eq!(restored_keys(crashed, [first, second]).await, "abc");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_a_restore_would_leave_out_is_acknowledged_when_the_archive_has_it() {
    let (mut first, second) = two_brokers().await;
    let (mut client, gate, put) = send_and_hold(&second).await;
    set_draining(&first, &second, true).await;
    first.write("x").await;
    first.archive().await;
    let segments = first.bucket.hold_segments();
    drop(gate);
    put.release();
    wait_until("the commit", async || first.partition().high_watermark.0 == 3).await;
    {
        let mut response = std::pin::pin!(client.receive::<ProduceResponse>(ApiKey::Produce, 9));
        assert!(timeout(Duration::from_millis(500), &mut response).await.is_err());
        drop(segments);
        assert_eq!(response.await.responses[0].partition_responses[0].error_code, 0);
    }
    let crashed = first.bucket.copy().await;
    drop(client);
    assert_eq!(restored_keys(crashed, [first, second]).await, "axb");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_no_longer_serves_a_partition_drops_the_attempt_of_a_closed_connection() {
    let (mut first, mut second) = two_brokers().await;
    let (client, gate, put) = send_and_hold(&second).await;
    set_draining(&first, &second, true).await;
    drop(client);
    first.write("bc").await;
    set_draining(&first, &second, false).await;
    drop(gate);
    put.release();
    // A broker commits its objects in order.
    second.write("d").await;
    assert_eq!(first.read(0).await, "a0 b1 c2 d3");
    first.archive().await;
    assert_eq!(restored_keys(first.bucket.copy().await, [first, second]).await, "abcd");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_broker_sends_a_producer_without_idempotence_to_the_serving_broker() {
    let (mut first, mut second) = two_brokers().await;
    set_draining(&first, &second, true).await;
    let batches = [batch(&[NewRecord::new(b"b", b"value", T0)], &BatchOptions::default())];
    let refused = topic().produce_batches(&mut second.client, 9, &batches).await;
    assert_eq!(refused.error_code, ErrorCode::NotLeaderOrFollower as i16);
    second.client.send(ApiKey::Produce, 9, &topic().produce_request(9, 0, &batches)).await;
    wait_until("the record with acks=0", async || first.partition().high_watermark.0 == 2).await;
    assert_eq!(first.read(0).await, "a0 b1");
    second.stop().await;
    first.stop().await;
}
