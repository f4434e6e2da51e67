//! Copies that are behind their source: their consumers, and what the source removes meanwhile.

use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{ApiKey, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use milepost_base::runtime::now_ms;
use milepost_wire::protocol::ErrorCode;
use serde_json::Value;

use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::restore::harness::{Broker, topic};
use crate::support::{TOPIC, TestClient, batches, str_bytes, wait_for_metadata, wait_until};

fn allow_read(source: &ScriptedSource, is_allowed: bool) {
    let error = if is_allowed { ErrorCode::None } else { ErrorCode::TopicAuthorizationFailed };
    source.state().topics.values_mut().for_each(|topic| topic.fetch_error = error.code());
}

async fn epoch_end(client: &mut TestClient, epoch: i32) -> i64 {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let response: OffsetForLeaderEpochResponse = client.request(ApiKey::OffsetForLeaderEpoch, 4, &request).await;
    response.topics[0].partitions[0].end_offset
}

/// Waits until the copy has all records of the source, or has failed.
async fn has_failed(target: &mut Broker, name: &str, records: i64) -> bool {
    let has_all = |of: &Value| of["progress"]["records"] == records && of["progress"]["lag_records"] == 0;
    target.client.wait_for_topic(name, |of| of["state"] == "failed" || has_all(of)).await["state"] == "failed"
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_is_ahead_of_a_copy_waits_until_the_promotion() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[("retention.ms", "-1")]).append(plain(100));
    let mut target = mirror_of(&source, &[]).await;
    let client = &mut target.client;
    client.wait_for_end(100).await;
    let ahead = topic().fetch_partition(client, 12, 150, 1 << 20).await;
    assert_eq!((ahead.error_code, batches(&ahead)), (0, vec![]));
    for epoch in [0, 1] {
        assert!(epoch_end(client, epoch).await >= 150, "the consumer would detect a truncation");
    }

    source.state().log(TOPIC).append(plain(50));
    source.state().log(TOPIC).epoch = 1;
    source.state().log(TOPIC).append(plain(1));
    client.wait_for_end(151).await;
    assert_eq!(batches(&topic().fetch_partition(client, 12, 150, 1 << 20).await), [(150, 1, 1)]);
    assert_eq!(epoch_end(client, 0).await, 150);

    client.promote(TOPIC, true).await;
    assert_eq!(topic().fetch_partition(client, 12, 152, 1 << 20).await.error_code, ErrorCode::OffsetOutOfRange.code());
    assert_eq!(epoch_end(client, 1).await, 151);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_copy_stays_stale_with_new_configs_and_after_a_restart_until_it_has_caught_up() {
    const RAISED: (&str, &str) = ("delete.retention.ms", "86400001");
    const CASES: [(&str, (&str, &str)); 5] = [
        ("unchanged", ("delete.retention.ms", "2000")),
        ("raised", RAISED),
        ("not_compacted", ("cleanup.policy", "delete")),
        ("aborted", RAISED),
        ("not_cleaned", RAISED),
    ];
    let source = ScriptedSource::start().await;
    let next_batch = |name| if name == "aborted" { transactional(1, 1) } else { plain(1) };
    for (name, _) in CASES {
        let configs = [("cleanup.policy", "compact"), ("delete.retention.ms", "2000")];
        source.state().create(name, 1, &configs).append(next_batch(name));
    }
    let mut target = mirror_of(&source, &[]).await;
    for (name, _) in CASES {
        assert!(!has_failed(&mut target, name, 1).await);
    }
    allow_read(&source, false);
    for (name, _) in CASES {
        let mut state = source.state();
        let log = state.log(name);
        // The others have lost a tombstone or an abort marker.
        if name == "not_cleaned" {
            log.append(plain(1));
        }
        log.end = 2;
        log.append(next_batch(name));
        log.append(marker(1, true));
    }
    let deadline = now_ms() + 1000;
    wait_until("half of delete.retention.ms", async || now_ms() > deadline).await;
    for (name, (key, value)) in CASES {
        source.state().topics.get_mut(name).unwrap().configs.insert(key, value);
    }
    for (name, (key, value)) in CASES {
        let has_value = |found: Option<&String>| found.is_none_or(|found| found == value);
        wait_for_metadata(&target.server, |view| has_value(view.topic_by_name(name).unwrap().configs.get(key))).await;
    }
    let bucket = target.bucket.clone();
    let mut target = bucket.start_with(target.stop().await).await;
    allow_read(&source, true);
    for (name, _) in CASES {
        assert_eq!(has_failed(&mut target, name, 4).await, name != "not_cleaned", "{name}");
    }

    // The fetcher has the new deadline before the next poll ends.
    source.state().log("not_cleaned").append(plain(1));
    assert!(!has_failed(&mut target, "not_cleaned", 5).await);
    source.state().log("not_cleaned").end += 1;
    source.state().log("not_cleaned").append(plain(1));
    assert!(!has_failed(&mut target, "not_cleaned", 7).await);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_copy_counts_the_records_that_the_source_has_deleted_since_its_creation() {
    const STARTS: [(&str, i64); 2] = [("new", 0), ("used", 1000)];
    let source = ScriptedSource::start().await;
    for (name, start) in STARTS {
        let mut state = source.state();
        let log = state.create(name, 1, &[]);
        (log.start, log.end) = (start, start);
    }
    allow_read(&source, false);
    let mut target = mirror_of(&source, &[]).await;
    for (name, _) in STARTS {
        target.client.wait_for_topic(name, |topic| mentions(&topic["problems"], "permission Read")).await;
    }
    target.client.pause_mirror(true).await;
    for (name, _) in STARTS {
        [50, 10].into_iter().for_each(|records| source.state().log(name).append(plain(records)));
    }
    for (name, _) in STARTS {
        target.client.wait_for_topic(name, |topic| topic["progress"]["lag_records"] == 60).await;
    }
    STARTS.into_iter().for_each(|(name, _)| source.state().log(name).start += 50);
    allow_read(&source, true);
    target.client.pause_mirror(false).await;
    for (name, _) in STARTS {
        target.client.wait_for_topic(name, |topic| topic["skipped_records"] == 50).await;
    }
    target.stop().await;
}
