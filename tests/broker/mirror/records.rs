//! Copies have the bytes and the offsets of their sources.

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, CreatePartitionsRequest, CreatePartitionsResponse, create_partitions_request};
use milepost_storage::fault::StoreOperation::Put;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{BatchHeader, Codec};
use milepost_wire::protocol::ErrorCode;
use serde_json::json;

use super::harness::*;
use super::scripted_source::{Log, ScriptedSource};
use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::restore::harness::{WRITE_AHEAD, execute, topic};
use crate::support::transactional_client::TransactionalClient;
use crate::support::{T0, TOPIC, TestClient, record_batch, str_bytes, wait_for_metadata, wait_until};

const START: i64 = 5 << 32;
const APPEND_TIME: i64 = T0 + 5000;

/// The log start is in the first batch. Producer 1 aborts at `START + 30`, and producer 3 is open from `START + 56` on.
fn write_unusual_log(log: &mut Log) {
    (log.start, log.end, log.epoch) = (START + 1, START, 3);
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        log.append(record_batch(4, &BatchOptions { codec, ..BatchOptions::default() }));
    }
    // A gap, then holes.
    log.end += 10;
    log.append(transactional(1, 2));
    log.append(emptied(transactional(2, 3)));
    log.append(with_header(transactional(2, 2), 23, &9i32.to_be_bytes()));
    (log.end, log.epoch) = (log.end + 5, 6);
    [marker(2, true), marker(1, false), emptied(marker(9, false))].into_iter().for_each(|batch| log.append(batch));
    log.append(with_header(with_header(plain(3), 22, &[1 << 3]), 35, &APPEND_TIME.to_be_bytes()));
    log.append(transactional(3, 1));
    log.append(plain(1));
}

async fn expect_unusual_log(client: &mut TestClient, log: &Log) {
    let has_records = |batch: &&Bytes| BatchHeader::peek(batch).unwrap().count > 0;
    let (copied, start) = (read_batches(client, START + 1).await, topic().list_offsets(client, -2).await);
    assert_eq!(
        copied.iter().filter(has_records).collect::<Vec<_>>(),
        log.batches.iter().filter(has_records).collect::<Vec<_>>()
    );
    assert_eq!((start.offset, start.leader_epoch), (START + 1, -1));
    let committed = client.fetch_committed(START + 1).await;
    let aborted = committed.aborted_transactions.unwrap();
    // A transaction begins with the gap before its first batch.
    assert_eq!(Vec::from_iter(aborted.iter().map(|of| (of.producer_id.0, of.first_offset))), [(1, START + 20)]);
    assert_eq!(committed.last_stable_offset, START + 56);
    assert_eq!(topic().offset_for_timestamp(client, T0 + 3).await, (START + 3, T0 + 3));
    assert_eq!(topic().offset_for_timestamp(client, T0 + 100).await, (START + 53, APPEND_TIME));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusual_log_keeps_its_bytes_also_after_object_compaction() {
    let source = ScriptedSource::start().await;
    write_unusual_log(source.state().create(TOPIC, 1, &[("retention.ms", "1000")]));
    let log = source.state().log(TOPIC).clone();
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(log.end).await;
    expect_unusual_log(&mut target.client, &log).await;
    assert!(target.partition().pointers.iter().all(|pointer| pointer.level == 0));

    let bucket = target.bucket.clone();
    let mut config = target.stop().await;
    config.compaction_delay_max = std::time::Duration::from_secs(1);
    let mut target = bucket.start_with(config).await;
    wait_until("an extent", async || target.partition().pointers.first().unwrap().level > 0).await;
    expect_unusual_log(&mut target.client, &log).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["state"] == "mirroring" && topic["skipped_records"] == 0).await;

    // Retention begins with the promotion, which aborts the open transaction.
    source.state().is_down = true;
    assert_eq!(target.client.promote(TOPIC, true).await["end_offsets"], json!([log.end]));
    assert_eq!(target.client.end_offset(1).await, log.end + 1);
    wait_until("retention", async || target.partition().log_start_offset.0 >= log.end).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_configs_and_log_starts_follow_the_source_and_clients_cannot_change_them() {
    let source = ScriptedSource::start().await;
    let configs = [("retention.ms", "-1"), ("min.insync.replicas", "2"), ("segment.bytes", "14"), ("future", "x")];
    source.state().create(TOPIC, 1, &configs).append(plain(10));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(10).await;
    target.client.wait_for_topic(TOPIC, |topic| mentions(&topic["problems"], "segment.bytes is not copied")).await;
    let local = target.server.cluster().view().topic_by_name(TOPIC).unwrap().clone();
    assert_eq!(local.configs, [("retention.ms".to_owned(), "-1".to_owned())].into());

    let (client, violation) = (&mut target.client, ErrorCode::PolicyViolation.code());
    assert_eq!(topic().produce_records(client, 1).await.error_code, violation);
    assert_eq!(alter(client, TOPIC_RESOURCE, TOPIC, ("retention.ms", SET, "5")).await, violation);
    assert_eq!(alter(client, TOPIC_RESOURCE, TOPIC, ("milepost.latency", SET, "relaxed")).await, 0);
    let more =
        create_partitions_request::CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(3);
    let request = CreatePartitionsRequest::default().with_topics(vec![more.with_assignments(None)]);
    let response: CreatePartitionsResponse = client.request(ApiKey::CreatePartitions, 3, &request).await;
    assert_eq!(response.results[0].error_code, violation);

    // The marker of a local transaction takes no offset.
    target.find_coordinators().await;
    let producer = target.client.init(4, "x", None).await.unwrap();
    assert_eq!(target.client.add_partition(3, "x", producer, TOPIC).await, 0);
    target.client.end(3, "x", producer, false).await.unwrap();
    target.client.wait_for_completion("x").await;
    assert_eq!(target.client.end_offset(0).await, 10);

    {
        let mut state = source.state();
        let topic = state.topics.get_mut(TOPIC).unwrap();
        topic.logs[0].start = 4;
        topic.logs.push(Log { start: 70, end: 70, ..Log::default() });
        topic.configs.insert("retention.ms", "77777777777777");
    }
    target.client.wait_for_offset(-2, 4).await;
    wait_for_metadata(&target.server, |view| {
        view.topic_by_name(TOPIC)
            .is_some_and(|topic| topic.live_partitions == 2 && topic.configs["retention.ms"] != "-1")
    })
    .await;
    assert_eq!(target.client.promote(TOPIC, false).await["end_offsets"], json!([10, 70]));
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_the_source_deletes_before_they_are_copied_are_counted() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(transactional(1, 10));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(10).await;
    assert_eq!(target.client.end_offset(1).await, 0);
    let mut log = Log { start: 102, end: 100, ..Log::default() };
    log.append(plain(5));
    *source.state().log(TOPIC) = log.clone();
    target.client.wait_for_topic(TOPIC, |topic| topic["skipped_records"] == 90).await;
    assert_eq!(read_batches(&mut target.client, 102).await, log.batches);
    assert_eq!(target.client.end_offset(1).await, 105);
    *source.state().log(TOPIC) = Log { start: 200, end: 200, ..Log::default() };
    target.client.wait_for_offset(-2, 200).await;
    source.state().log(TOPIC).append(plain(1));
    target.client.wait_for_end(201).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_above_the_memory_arrives_whole_although_a_put_fails() {
    let source = ScriptedSource::start().await;
    let of_size = |bytes: usize| batch(&[NewRecord::value(&vec![7; bytes], T0)], &BatchOptions::default());
    source.state().create(TOPIC, 1, &[]);
    let mut target =
        mirror_of(&source, &["--memory-bytes-max=16MiB", "--request-bytes-max=2MiB", "--object-bytes=1MiB"]).await;
    target.client.wait_for_end(0).await;
    let mut puts = target.bucket.store.hold(Put, WRITE_AHEAD);
    // One batch is above the limit of a fetch.
    (0..100).for_each(|number| source.state().log(TOPIC).append(of_size(if number == 60 { 3 << 20 } else { 200_000 })));
    let (failed, next) = (puts.request().await, puts.request().await);
    next.release();
    drop((failed, puts));
    target.client.wait_for_end(100).await;
    let batches = source.state().log(TOPIC).batches.clone();
    assert!(read_batches(&mut target.client, 0).await == batches);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_copy_continues_without_a_gap_and_keeps_its_open_transaction() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(transactional(1, 3));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(3).await;
    target.archive().await;
    let _segments = target.bucket.hold_segments();
    source.state().log(TOPIC).append(plain(2));
    target.client.wait_for_end(5).await;
    let bucket = target.crash().await;

    let report = bucket.run(execute()).await.unwrap();
    assert!(report.losses.is_empty() && report.gaps.is_empty() && report.tail_records == 0, "{report}");
    let mut target = bucket.start().await;
    source.state().log(TOPIC).append(marker(1, true));
    target.client.wait_for_end(6).await;
    let batches = source.state().log(TOPIC).batches.clone();
    assert_eq!(read_batches(&mut target.client, 0).await, batches);
    let committed = target.client.fetch_committed(0).await;
    assert_eq!((committed.last_stable_offset, committed.aborted_transactions.unwrap_or_default()), (6, Vec::new()));
    target.stop().await;
}
