//! Fetch sessions (KIP-227).

use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::*;
use milepost_wire::protocol::ErrorCode;

use crate::support::{TOPIC, TestClient, TestTopic, start_broker, str_bytes};

const VERSION: i16 = 12;

/// (partition, number of record bytes) of all partitions in the response.
fn partitions(response: &FetchResponse) -> Vec<(i32, usize)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|p| (p.partition_index, p.records.as_ref().map_or(0, |records| records.len()))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_returns_only_what_is_new() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 2, &[]).await;
    let mut request = topic.fetch_request(VERSION, 0, 1 << 20, 0).with_session_epoch(0);
    let mut second = request.topics[0].partitions[0].clone();
    second.partition = 1;
    request.topics[0].partitions.push(second);
    let opened: FetchResponse = client.request(ApiKey::Fetch, VERSION, &request).await;
    assert_eq!(partitions(&opened), [(0, 0), (1, 0)]);
    let id = opened.session_id;
    assert_ne!(id, 0);

    let incremental = |epoch| {
        let all = topic.fetch_request(VERSION, 0, 0, 0);
        all.with_topics(vec![]).with_session_id(id).with_session_epoch(epoch)
    };
    let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &incremental(1)).await;
    assert_eq!((response.session_id, partitions(&response)), (id, vec![]));

    topic.produce_records(&mut client, 3).await;
    let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &incremental(2)).await;
    assert!(matches!(partitions(&response)[..], [(0, 1..)]), "{response:?}");

    let forgotten = ForgottenTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(vec![0]);
    let request = incremental(3).with_forgotten_topics_data(vec![forgotten]);
    let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &request).await;
    assert_eq!((response.session_id, partitions(&response)), (id, vec![]));

    let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &incremental(3)).await;
    assert_eq!(response.error_code, ErrorCode::InvalidFetchSessionEpoch.code());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_session_notices_every_change() {
    let (broker, mut client, _dir) = start_broker().await;
    let mut producer = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let at = |offset, wait_ms| topic.fetch_request(VERSION, offset, 1 << 20, wait_ms);
    let opened: FetchResponse = client.request(ApiKey::Fetch, VERSION, &at(0, 0).with_session_epoch(0)).await;
    let mut epoch = 0;
    let mut in_session = |request: FetchRequest| {
        epoch += 1;
        request.with_session_id(opened.session_id).with_session_epoch(epoch)
    };
    let same = |wait_ms| at(0, wait_ms).with_topics(vec![]);
    let mut records = 0;
    for wait_ms in [0, 60_000] {
        for _ in 0..4 {
            let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &in_session(same(0))).await;
            assert_eq!((response.error_code, partitions(&response)), (0, vec![]));
        }
        let produced = async {
            let produced = topic.produce_records(&mut producer, 3).await;
            assert_eq!((produced.error_code, produced.base_offset), (0, records));
        };
        let request = in_session(same(wait_ms));
        let response: FetchResponse = if wait_ms == 0 {
            produced.await;
            client.request(ApiKey::Fetch, VERSION, &request).await
        } else {
            tokio::join!(client.request(ApiKey::Fetch, VERSION, &request), produced).0
        };
        assert!(matches!(partitions(&response)[..], [(0, 1..)]), "{response:?}");
        records += 3;
        let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &in_session(at(records, 0))).await;
        assert_eq!(partitions(&response), []);
    }
    for _ in 0..4 {
        let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &in_session(same(0))).await;
        assert_eq!(partitions(&response), []);
    }
    producer.delete_topic(TOPIC).await;
    let response: FetchResponse = client.request(ApiKey::Fetch, VERSION, &in_session(same(60_000))).await;
    assert_ne!(response.responses[0].partitions[0].error_code, 0);
    broker.shut_down().await;
}
