//! Delivery of records to share groups (KIP-932), over sockets of real brokers.

use std::time::Duration;

use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::protocol::ErrorCode;
use tokio::time::{sleep, timeout};

use crate::support::share_member::{
    ACCEPT, REJECT, RELEASE, ShareTestMember, acquired_offsets, produce, set_group_config, start_broker_with_records,
    topic_id,
};
use crate::support::transactional_client::TransactionalClient;
use crate::support::{
    TEST_TIMEOUT, TOPIC, TRANSACTION_KEY, TestClient, TestCluster, TestTopic, record_batch, shut_down_all,
    wait_for_replicas,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_acquired_and_acknowledged_individually() {
    let (broker, mut client, topic, id, _dir) = start_broker_with_records(10).await;
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    let mut b = ShareTestMember::new(&broker, "b", id).await;
    assert_eq!(
        a.fetch(4, 0, &[(0, 0, ACCEPT)]).await.error_code,
        ErrorCode::InvalidRequest.code(),
        "a new session has no acquired records"
    );
    assert_eq!(a.acquire(4, 10_000).await, [(0, 3, 1)]);
    assert_eq!(b.acquire(100, 10_000).await, [(4, 9, 1)]);
    assert_eq!(a.acknowledge(0, 3, &[ACCEPT, RELEASE, REJECT, ACCEPT]).await, 0);
    assert_eq!(a.acknowledge(4, 4, &[ACCEPT]).await, ErrorCode::InvalidRecordState.code(), "acquired by b");
    assert_eq!(a.acknowledge(1, 1, &[9]).await, ErrorCode::InvalidRequest.code());
    let response = b.fetch(100, 10_000, &[(4, 6, ACCEPT)]).await;
    let partition = &response.responses[0].partitions[0];
    assert_eq!((partition.acknowledge_error_code, response.acquisition_lock_timeout_ms), (0, 30_000));
    assert_eq!(acquired_offsets(&response), [(1, 1, 2)], "released records are delivered again");
    produce(&mut client, &topic, 2).await;
    assert_eq!(a.acquire(100, 10_000).await, [(10, 11, 1)]);
    // Closing a session releases its records.
    b.epoch = -1;
    assert_eq!(b.acknowledge(1, 1, &[ACCEPT]).await, 0);
    assert_eq!(a.acquire(100, 10_000).await, [(7, 9, 2)]);
    b.epoch = 3;
    assert_eq!(b.acknowledge(7, 7, &[ACCEPT]).await, ErrorCode::ShareSessionNotFound.code());
    a.epoch += 1;
    assert_eq!(a.acknowledge(7, 7, &[ACCEPT]).await, ErrorCode::InvalidShareSessionEpoch.code());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_members_get_new_records_and_those_of_closed_connections() {
    let (broker, mut client, topic, id, _dir) = start_broker_with_records(0).await;
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    let mut b = ShareTestMember::new(&broker, "b", id).await;
    assert_eq!(a.acquire(100, 0).await, []);
    assert_eq!(a.acquire(100, 0).await, []);
    let request = a.fetch_request(100, 60_000, &[]);
    a.client.send(ApiKey::ShareFetch, 1, &request).await;
    produce(&mut client, &topic, 3).await;
    assert_eq!(acquired_offsets(&a.client.receive(ApiKey::ShareFetch, 1).await), [(0, 2, 1)]);
    let request = b.fetch_request(100, 60_000, &[]);
    b.client.send(ApiKey::ShareFetch, 1, &request).await;
    drop(a);
    assert_eq!(acquired_offsets(&b.client.receive(ApiKey::ShareFetch, 1).await), [(0, 2, 2)]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_archived_after_the_last_delivery() {
    let (broker, mut client, _, id, _dir) = start_broker_with_records(2).await;
    set_group_config(&mut client, "share.delivery.count.limit", "2").await;
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    assert_eq!(a.acquire(100, 10_000).await, [(0, 1, 1)]);
    assert_eq!(a.acknowledge(0, 1, &[RELEASE]).await, 0);
    assert_eq!(a.acquire(1, 10_000).await, [(0, 0, 2)]);
    assert_eq!(a.acknowledge(0, 0, &[RELEASE]).await, 0);
    assert_eq!(a.acquire(100, 10_000).await, [(1, 1, 2)]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_starts_by_duration_gets_no_older_record_of_the_same_pointer() {
    let (broker, mut client, topic, id, _dir) = start_broker_with_records(0).await;
    let now = milepost_base::runtime::now_ms();
    let records = Vec::from_iter((0..100).rev().map(|hours| NewRecord::value(b"job", now - hours * 3_600_000)));
    let written = topic.produce_batches(&mut client, 9, &[batch(&records, &BatchOptions::default())]).await;
    assert_eq!(written.error_code, 0);
    set_group_config(&mut client, "share.auto.offset.reset", "by_duration:PT9H30M").await;
    assert_eq!(ShareTestMember::new(&broker, "a", id).await.acquire(500, 10_000).await, [(90, 99, 1)]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_committed_groups_never_get_aborted_records() {
    let (broker, mut client, _, id, _dir) = start_broker_with_records(2).await;
    set_group_config(&mut client, "share.isolation.level", "read_committed").await;
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    for commit in [false, true] {
        let init = async {
            loop {
                client.find_coordinator(TRANSACTION_KEY, "x").await;
                if let Ok(producer) = client.init(4, "x", None).await {
                    return producer;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        let producer = timeout(TEST_TIMEOUT, init).await.expect("no coordinator is available");
        client.produce(12, "x", producer, 0).await.unwrap();
        client.end(5, "x", producer, commit).await.unwrap();
    }
    // Offsets 0 and 1: no transaction. 2 and 3: aborted. 4: marker. 5 and 6: committed. 7: marker.
    let mut all = Vec::new();
    while all.last().is_none_or(|(_, last, _)| *last < 6) {
        all.extend(a.acquire_until_found(100).await);
    }
    assert_eq!(all.first().map(|range| range.0), Some(0));
    assert!(all.iter().all(|(first, last, count)| *count == 1 && (*last < 2 || *first > 4)), "{all:?}");
    assert_eq!(a.acknowledge(0, 1, &[ACCEPT]).await, 0);
    assert_eq!(a.acknowledge(5, 6, &[ACCEPT]).await, 0);
    assert_eq!(a.acquire(100, 0).await, []);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_serves_members_and_a_new_leader_redelivers_unacknowledged_records() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    let topic = TestTopic::create_replicated(&mut client, 1, 3, &[]).await;
    set_group_config(&mut client, "share.auto.offset.reset", "earliest").await;
    let id = topic_id(&mut client).await;
    produce(&mut client, &topic, 9).await;
    wait_for_replicas(&brokers).await;
    // One member on each broker. One of the brokers leads the shard.
    let mut members = Vec::new();
    for (broker, name) in brokers.iter().zip(["a", "b", "c"]) {
        members.push(ShareTestMember::new(broker, name, id).await);
    }
    for (i, member) in members.iter_mut().enumerate() {
        let first = i as i64 * 3;
        assert_eq!(member.acquire_until_found(3).await, [(first, first + 2, 1)]);
        assert_eq!(member.acknowledge(first, first, &[ACCEPT]).await, 0);
    }
    let view = brokers[0].cluster().view();
    let preferred = view.shard(view.topic_by_name(TOPIC).unwrap().placement[0]).unwrap().preferred_leader;
    let leader =
        brokers.iter().position(|broker| broker.cluster().node_id() == preferred).expect("one of the brokers leads");
    brokers.remove(leader).shut_down().await;
    members.remove(leader);
    let mut redelivered = Vec::new();
    while redelivered.len() < 6 {
        for (first, last, _) in members[0].acquire_until_found(100).await {
            redelivered.extend(first..=last);
        }
    }
    redelivered.sort_unstable();
    assert_eq!(redelivered, [1, 2, 4, 5, 7, 8]);
    assert_eq!(members[0].acknowledge(7, 8, &[ACCEPT]).await, 0);
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledgement_does_not_apply_to_records_that_its_own_request_acquires() {
    let (broker, _client, _topic, id, _dir) = start_broker_with_records(40).await;
    let mut member = ShareTestMember::new(&broker, "a", id).await;
    for offset in 0..40 {
        assert_eq!(member.acquire(1, 10_000).await, [(offset, offset, 1)]);
        // It has the same effect as the expiry of the lock.
        assert_eq!(member.acknowledge(offset, offset, &[RELEASE]).await, 0);
        let response = member.fetch(1, 10_000, &[(offset, offset, ACCEPT)]).await;
        assert_eq!(response.responses[0].partitions[0].acknowledge_error_code, ErrorCode::InvalidRecordState.code());
        assert_eq!(acquired_offsets(&response), [(offset, offset, 2)]);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_the_default_mode_each_batch_is_sent_once_and_unacknowledged_records_stay_limited() {
    let (broker, mut client, topic, id, _dir) = start_broker_with_records(0).await;
    // Pipelined, so that batches share a pointer.
    let request = topic.produce_request(9, -1, &[record_batch(900, &Default::default())]);
    for _ in 0..5 {
        client.send(ApiKey::Produce, 9, &request).await;
    }
    for _ in 0..5 {
        client.receive::<ProduceResponse>(ApiKey::Produce, 9).await;
    }
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    a.takes_whole_batches = true;
    assert_eq!(a.acquire(50, 10_000).await, [(0, 899, 1)]);
    assert_eq!(a.acknowledge(100, 899, &[RELEASE]).await, 0);
    assert_eq!(a.acquire(50, 10_000).await, [(100, 899, 2)]);
    assert_eq!(a.acquire(901, 10_000).await, [(900, 2699, 1)]);
    assert_eq!(a.acquire(50, 100).await, [], "the window of 2,000 records is full");
    assert_eq!(a.acknowledge(0, 2699, &[ACCEPT]).await, 0);
    assert_eq!(a.acquire(1, 10_000).await, [(2700, 3599, 1)]);
    broker.shut_down().await;
}
