//! Dead letters of share groups (KIP-1191). tests/gray/dead_letters.py has kills and an outage.

use milepost::broker::BrokerServer;
use milepost_wire::batch::{BatchHeader, records};

use crate::configs::{BROKER_RESOURCE, GROUP_RESOURCE, SET, TOPIC_RESOURCE, alter};
use crate::support::share_member::*;
use crate::support::{TestClient, TestTopic, wait_until};

const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";

/// Waits for this many. Returns the values of the headers of each, and whether it has a value.
async fn letters(broker: &BrokerServer, client: &mut TestClient, count: usize) -> Vec<(String, bool)> {
    let mut found = Vec::new();
    wait_until("the letters are written", async || {
        let Some(id) = broker.cluster().view().topic_by_name("dlq.t").map(|topic| topic.id) else { return false };
        let request = TestTopic::with_id(id.into()).fetch_request(13, found.len() as i64, 1 << 20, 100);
        let response: kafka_protocol::messages::FetchResponse =
            client.request(milepost_wire::protocol::ApiKey::Fetch, 13, &request).await;
        let mut rest = response.responses[0].partitions[0].records.clone().unwrap_or_default();
        while let Ok(header) = BatchHeader::peek(&rest) {
            for record in records::iter(&rest.split_to(header.total_len), 1 << 20).unwrap().map(Result::unwrap) {
                let values = record.headers.iter().map(|(_, value)| str::from_utf8(value.as_ref().unwrap()).unwrap());
                found.push((Vec::from_iter(values).join("|"), record.value.is_some()));
            }
        }
        found.len() >= count
    })
    .await;
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_rejected_and_exhausted_records_become_letters() {
    let (broker, mut client, _, id, _dir) = start_broker_with_records(4).await;
    let creation = ("errors.deadletterqueue.auto.create.topics.enable", SET, "true");
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", creation).await, 0);
    assert_ne!(alter(&mut client, GROUP_RESOURCE, "g", (TOPIC_NAME, SET, "__consumer_offsets")).await, 0);
    set_group_config(&mut client, TOPIC_NAME, "dlq.t").await;
    set_group_config(&mut client, "share.delivery.count.limit", "2").await;
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    assert_eq!(a.acquire(10, 10_000).await, [(0, 3, 1)]);
    assert_eq!(a.acknowledge(0, 3, &[ACCEPT, REJECT, RELEASE, RELEASE]).await, 0);
    assert_eq!(letters(&broker, &mut client, 1).await, [("t|0|1|g|1|Offset rejected by client.".into(), false)]);
    set_group_config(&mut client, "errors.deadletterqueue.copy.record.enable", "true").await;
    assert_eq!(a.acquire(10, 10_000).await, [(2, 3, 2)]);
    assert_eq!(a.acknowledge(2, 2, &[RELEASE]).await, 0);
    drop(a);
    let exhausted = [2, 3].map(|at| (format!("t|0|{at}|g|2|Offset delivery count exceeded the threshold."), true));
    assert_eq!(letters(&broker, &mut client, 3).await[1..], exhausted);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_wait_for_a_topic_that_allows_them_and_a_full_queue_stops_the_group() {
    let (broker, mut client, _, id, _dir) = start_broker_with_records(201).await;
    client.create_topic("dlq.t", 1).await;
    set_group_config(&mut client, TOPIC_NAME, "dlq.t").await;
    set_group_config(&mut client, "share.partition.max.record.locks", "100").await;
    let mut a = ShareTestMember::new(&broker, "a", id).await;
    for first in [0, 100] {
        assert_eq!(a.acquire(100, 10_000).await, [(first, first + 99, 1)]);
        assert_eq!(a.acknowledge(first, first + 99, &[REJECT, ACCEPT].repeat(50)).await, 0);
    }
    assert_eq!(a.acquire(100, 1500).await, []);
    assert_eq!(letters(&broker, &mut client, 0).await, []);
    for (name, value) in [("max.message.bytes", "3000"), ("errors.deadletterqueue.group.enable", "true")] {
        assert_eq!(alter(&mut client, TOPIC_RESOURCE, "dlq.t", (name, SET, value)).await, 0);
    }
    let expected = (0..200).step_by(2).map(|at| (format!("t|0|{at}|g|1|Offset rejected by client."), false));
    assert_eq!(letters(&broker, &mut client, 100).await, Vec::from_iter(expected));
    assert_eq!(a.acquire_until_found(100).await, [(200, 200, 1)]);
    broker.shut_down().await;
}
