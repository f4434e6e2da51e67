//! The timestamps of the records of `__consumer_offsets`.

use std::time::{Duration, UNIX_EPOCH};

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use milepost_cluster::metadata::CONSUMER_OFFSETS;
use milepost_coordinator::coordinator_partition;

use crate::restore::harness::{Broker, Bucket};
use crate::support::{TOPIC, str_bytes, wait_until};

/// Rounding, and the millisecond with which a term begins.
const TOLERANCE_MS: i64 = 5;

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis() as i64
}

/// Commits an offset of group `g`, and returns the timestamp of its record.
async fn commit(broker: &mut Broker) -> i64 {
    let topic = OffsetCommitRequestTopic::default().with_name(str_bytes(TOPIC).into());
    let request = OffsetCommitRequest::default()
        .with_group_id(str_bytes("g").into())
        .with_topics(vec![topic.with_partitions(vec![OffsetCommitRequestPartition::default()])]);
    let before = now_ms();
    wait_until("a commit", async || {
        let response: OffsetCommitResponse = broker.client.request(ApiKey::OffsetCommit, 8, &request).await;
        response.topics[0].partitions[0].error_code == 0
    })
    .await;
    let expected = before - TOLERANCE_MS..=now_ms() + TOLERANCE_MS;
    let time = record_time(broker).await;
    assert!(expected.contains(&time), "{time} is not in {expected:?}");
    time
}

async fn record_time(broker: &mut Broker) -> i64 {
    let view = broker.server.cluster().view();
    let (_, of_group) = coordinator_partition(view.topic_by_name(CONSUMER_OFFSETS).unwrap(), "g").unwrap();
    let partition = ListOffsetsPartition::default().with_partition_index(of_group.index).with_timestamp(0);
    let topic = ListOffsetsTopic::default().with_name(str_bytes(CONSUMER_OFFSETS).into());
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let mut time = -1;
    wait_until("the record", async || {
        let response: ListOffsetsResponse = broker.client.request(ApiKey::ListOffsets, 7, &request).await;
        time = response.topics[0].partitions[0].timestamp;
        time > 0
    })
    .await;
    time
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_keeps_its_time_after_an_election() {
    let bucket = Bucket::new();
    let mut broker = bucket.create("").await;
    broker.find_coordinators().await;
    let time = commit(&mut broker).await;
    let config = broker.stop().await;
    // The shard's clock stands still meanwhile.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let mut broker = bucket.start_with(config).await;
    assert_eq!(record_time(&mut broker).await, time);
    assert!(commit(&mut broker).await > time);
    broker.stop().await;
}
