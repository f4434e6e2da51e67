//! A commit needs two PUTs, which run at the same time: that of its segment, and that of the log archive.

use std::path::Path;
use std::time::Duration;

use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost_storage::fault::StoreOperation::Put;
use milepost_types::Producer;
use milepost_wire::batch::build::BatchOptions;
use tokio::time::{sleep, timeout};

use super::failures::repair;
use super::harness::{Brokers, JOURNAL, SEGMENT, topic};
use super::restore::{lose_all_and_restore, run};
use crate::commands::Shell;
use crate::support::transactional_client::TransactionalClient;
use crate::support::{FAST, TRANSACTION_KEY, TestClient, record_batch, str_bytes, wait_until};

const READ_COMMITTED: i8 = 1;

/// Also returns the coordinator, and a connection to it.
async fn init(brokers: &Brokers) -> (Producer, usize, TestClient) {
    let (mut client, mut producer, mut coordinator) = (brokers.client(0).await, Err(0), 0);
    wait_until("a producer", async || {
        coordinator = client.find_coordinator(TRANSACTION_KEY, "x").await.1.max(0) as usize;
        client = brokers.client(coordinator).await;
        producer = client.init(5, "x", None).await;
        producer.is_ok()
    })
    .await;
    (producer.unwrap(), coordinator, client)
}

/// With a new connection. On a busy machine a broker can be marked as down during a long wait, and then closes the old ones.
async fn stable_offset(brokers: &Brokers, n: usize) -> i64 {
    brokers.client(n).await.end_offset(READ_COMMITTED).await
}

/// Returns when the commit is prepared.
async fn begin_commit(brokers: &Brokers, coordinator: usize, producer: Producer) -> tokio::task::JoinHandle<bool> {
    let (mut committer, mut observer) = (brokers.client(coordinator).await, brokers.client(coordinator).await);
    let commit = tokio::spawn(async move { committer.end(5, "x", producer, true).await.is_ok() });
    wait_until("the decision", async || &*observer.describe("x").await.transaction_state == "PrepareCommit").await;
    commit
}

#[tokio::test]
async fn a_commit_waits_for_its_segments_so_a_restore_has_all_its_records() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let ((producer, _, mut client), puts) = (init(&brokers).await, brokers.hold_puts(SEGMENT));
    client.produce(12, "x", producer, 0).await.unwrap();
    brokers.set_class("regional").await;
    let mut commit = Box::pin(client.end(5, "x", producer, true));
    assert!(timeout(Duration::from_secs(1), &mut commit).await.is_err());
    drop(puts);
    commit.await.unwrap();
    let report = lose_all_and_restore(&mut brokers, ()).await;
    assert_eq!((report.lost.len(), report.transactions_aborted), (0, 0));
    brokers.expect(0, "kk").await;
}

#[tokio::test]
async fn a_restore_after_only_one_of_the_puts_aborts_the_commit() {
    for held in [SEGMENT, "/archive/"] {
        let mut brokers = Brokers::start(JOURNAL, &[]).await;
        let (producer, coordinator, mut client) = init(&brokers).await;
        brokers.on_two_disks(client.produce(12, "x", producer, 0)).await.unwrap();
        brokers.wait_for_uploads().await;
        // A change of a config waits for a round of the archive.
        brokers.set_class("auto").await;
        let puts = brokers.hold_puts(held);
        client.produce(12, "x", producer, 2).await.unwrap();
        let commit = begin_commit(&brokers, coordinator, producer).await;
        if held == SEGMENT {
            brokers.set_class("journal").await
        } else {
            brokers.wait_for_uploads().await
        }
        assert!(!commit.await.unwrap());
        let report = lose_all_and_restore(&mut brokers, puts).await;
        assert_eq!((report.transactions_committed, report.transactions_aborted), (0, 1), "{held}");
    }
}

#[tokio::test]
async fn the_next_coordinator_waits_for_the_segments_too() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let ((producer, coordinator, mut client), puts) = (init(&brokers).await, brokers.hold_puts(SEGMENT));
    client.produce(12, "x", producer, 0).await.unwrap();
    begin_commit(&brokers, coordinator, producer).await.abort();
    brokers.kill(coordinator);
    brokers.wait_for_alive().await;
    sleep(Duration::from_secs(5)).await;
    let reader = (coordinator + 1) % 3;
    assert_eq!(stable_offset(&brokers, reader).await, 0);
    drop(puts);
    wait_until("the marker", async || stable_offset(&brokers, reader).await == 3).await;
}

#[tokio::test]
async fn neither_a_compacted_segment_nor_a_later_one_of_another_producer_aborts_a_commit() {
    let brokers = Brokers::start(JOURNAL, FAST).await;
    let (producer, coordinator, mut client) = init(&brokers).await;
    brokers.on_two_disks(client.produce(12, "x", producer, 0)).await.unwrap();
    let producer = client.end(5, "x", producer, true).await.unwrap();
    // Compaction waits for the end of a transaction.
    wait_until("the collection", async || brokers.keys(SEGMENT).await.is_empty()).await;
    let mut client = brokers.client(coordinator).await;
    brokers.on_two_disks(client.produce(12, "x", producer, 0)).await.unwrap();
    brokers.wait_for_uploads().await;
    let _segments = brokers.hold_puts(SEGMENT);
    brokers.write(0, "a").await;
    client.end(5, "x", producer, true).await.unwrap();
    let _archive = brokers.hold_puts("/archive/");
    let report = run(&brokers, false, false).await.unwrap();
    assert_eq!((report.lost.len(), report.transactions_aborted), (1, 0));
}

#[tokio::test]
async fn a_commit_also_waits_for_a_batch_that_arrives_after_its_request() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    let (producer, coordinator, mut client) = init(&brokers).await;
    let backup = brokers.stores[(coordinator + 1) % 3].hold(Put, SEGMENT);
    let mut puts = brokers.stores[coordinator].hold(Put, SEGMENT);
    client.produce(12, "x", producer, 0).await.unwrap();
    let commit = begin_commit(&brokers, coordinator, producer).await;
    let first = puts.request().await;
    brokers.set_class("auto").await;
    client.produce(12, "x", producer, 2).await.unwrap();
    first.release();
    assert!(!commit.await.unwrap());
    drop((puts, backup));
    wait_until("the marker", async || stable_offset(&brokers, coordinator).await == 5).await;
}

#[tokio::test]
async fn repair_ends_a_prepared_commit_whose_segment_is_lost() {
    let mut brokers = Brokers::start(JOURNAL, FAST).await;
    let (producer, coordinator, _) = init(&brokers).await;
    brokers.launch(&[3, 4]).await;
    let puts = brokers.hold_puts(SEGMENT);
    brokers.client(3).await.produce(12, "x", producer, 0).await.unwrap();
    begin_commit(&brokers, coordinator, producer).await.abort();
    (3..5).for_each(|n| brokers.kill(n));
    drop(puts);
    brokers.wait_for_alive().await;
    (3..5).for_each(|n| drop(brokers.replace_disk(n)));
    brokers.launch(&[3, 4]).await;
    assert_eq!(stable_offset(&brokers, coordinator).await, 0);
    wait_until("the repair", async || repair(&brokers, &["--topic=t", "--accept-loss"]).await.0).await;
    wait_until("the marker", async || stable_offset(&brokers, coordinator).await == 3).await;
}

#[tokio::test]
async fn a_lost_segment_is_given_up_only_with_all_its_topics() {
    let mut brokers = Brokers::start(JOURNAL, FAST).await;
    let shell = Shell::new(Path::new("."), &[("MILEPOST_BOOTSTRAP", &brokers.server(0).address().to_string())]);
    shell.ok("topics create other --partitions 1 --config milepost.storage.class=journal").await;
    let (producer, coordinator, _) = init(&brokers).await;
    brokers.launch(&[3, 4]).await;
    let puts = brokers.hold_puts(SEGMENT);
    // One request is one chunk, so one segment has both topics.
    let options = BatchOptions { producer, base_sequence: 0, transactional: true, ..BatchOptions::default() };
    let request = topic().produce_request(12, -1, &[record_batch(2, &options)]);
    let mut request = request.with_transactional_id(Some(str_bytes("x").into()));
    let other = request.topic_data[0].clone().with_name(str_bytes("other").into());
    request.topic_data.push(other);
    let response: ProduceResponse = brokers.client(3).await.request(ApiKey::Produce, 12, &request).await;
    assert_eq!(Vec::from_iter(response.responses.iter().map(|of| of.partition_responses[0].error_code)), [0, 0]);
    begin_commit(&brokers, coordinator, producer).await.abort();
    (3..5).for_each(|n| brokers.kill(n));
    drop(puts);
    brokers.wait_for_alive().await;
    (3..5).for_each(|n| drop(brokers.replace_disk(n)));
    brokers.launch(&[3, 4]).await;
    let only_one = ["--topic=t", "--accept-loss"];
    wait_until("the refusal", async || repair(&brokers, &only_one).await.1.contains("names them all")).await;
    assert!(brokers.keys(SEGMENT).await.is_empty());
    wait_until("the repair", async || repair(&brokers, &["--topic=t,other", "--accept-loss"]).await.0).await;
    wait_until("the marker", async || stable_offset(&brokers, coordinator).await == 3).await;
}
