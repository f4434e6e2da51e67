//! A restore has each transaction whole or not at all, and each acknowledged commit.

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milepost_admin::restore::RestoreOptions;
use milepost_storage::ObjectStore;
use milepost_types::Producer;
use milepost_wire::protocol::ErrorCode;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::harness::{ARCHIVE_ENABLE, Broker, Bucket, accept_loss, execute};
use crate::strict_topics::call;
use crate::support::transactional_client::TransactionalClient;
use crate::support::{TOPIC, TestClient, str_bytes, wait_for_metadata, wait_until};

const CONCURRENT: i16 = ErrorCode::ConcurrentTransactions as i16;
const LOST: i16 = ErrorCode::InvalidProducerIdMapping as i16;
const FENCED: i16 = ErrorCode::ProducerFenced as i16;

async fn with_producer() -> (Broker, Producer) {
    let mut broker = Bucket::new().create("").await;
    broker.find_coordinators().await;
    let producer = broker.client.init(5, "x", None).await.unwrap();
    broker.archive().await;
    (broker, producer)
}

/// The first broker has the coordinators and the topic `output`. [`TOPIC`] is in another shard, which needs both.
async fn two_brokers() -> (Broker, Broker) {
    let bucket = Bucket::new();
    let mut first = bucket.start().await;
    first.client.create_topic("output", 1).await;
    first.find_coordinators().await;
    let second = add_broker(&first, TOPIC).await;
    (first, second)
}

/// Also creates this topic, in a shard that needs both brokers.
async fn add_broker(first: &Broker, topic: &'static str) -> Broker {
    let seeds = format!("--seeds={}", first.server.cluster().node().listen_addr());
    let second = first.bucket.with_flags(&["--broker-id=1", &seeds]).start().await;
    wait_for_metadata(&first.server, |view| view.brokers().filter(|broker| broker.alive).count() == 2).await;
    let config = CreatableTopicConfig::default().with_name(str_bytes("retention.ms")).with_value(Some(str_bytes("-1")));
    let topic = CreatableTopic::default().with_name(str_bytes(topic).into()).with_configs(vec![config]);
    let topics = vec![topic.with_num_partitions(1).with_replication_factor(2)];
    assert_eq!(
        call(&first.server, 7, CreateTopicsRequest::default().with_topics(topics)).await.topics[0].error_code,
        0
    );
    second
}

/// Commits a transaction with a partition of this topic.
async fn commit(client: &mut TestClient, id: &'static str, topic: &'static str) -> Result<Producer, i16> {
    let producer = client.init(4, id, None).await.unwrap();
    assert_eq!(client.add_partition(3, id, producer, topic).await, 0);
    client.end(3, id, producer, true).await
}

/// Whether each marker of [`TOPIC`] is a commit.
fn markers(broker: &Broker) -> Vec<bool> {
    broker.partition().pointers.iter().filter_map(|pointer| Some(pointer.control?.commit)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_is_prepared_during_a_round_waits_for_the_next() {
    let (mut broker, producer) = with_producer().await;
    let mut segments = broker.bucket.hold_segments();
    broker.client.produce(12, "x", producer, 0).await.unwrap();
    broker.request_round().await;
    let running = segments.request().await;
    let mut other = TestClient::connect(&broker.server).await;
    let end_round = async {
        wait_until("the entry", async || other.describe("x").await.transaction_state.as_str() == "PrepareCommit").await;
        running.release();
    };
    let (ended, ()) = tokio::join!(broker.client.end(5, "x", producer, true), end_round);
    assert_eq!(ended, Err(CONCURRENT));
    assert!(markers(&broker).is_empty());
    assert_eq!(broker.bucket.verify().await.transactions_committed, 0);

    drop(segments);
    broker.client.wait_for_completion("x").await;
    let broker = broker.crash().await.restore().await;
    assert_eq!(markers(&broker), [true]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_is_prepared_after_a_round_has_read_its_shard_is_not_in_the_commit_list() {
    let (mut broker, producer) = with_producer().await;
    let second = add_broker(&broker, "other").await;
    broker.client.produce(12, "x", producer, 0).await.unwrap();
    broker.archive().await;
    second.stop().await;
    let mut segments = broker.bucket.hold_segments();
    broker.client.produce(12, "x", producer, 2).await.unwrap();
    // The round reads this batch immediately, and then waits for the entries of the unavailable shard.
    let round = broker.request_round().await;
    wait_until("the start of the round", async || broker.request_round().await > round).await;
    let commit = async {
        broker.client.produce(12, "x", producer, 4).await.unwrap();
        broker.client.end(5, "x", producer, true).await
    };
    let (ended, ()) = tokio::join!(commit, async { segments.request().await.release() });
    assert_eq!(ended, Err(CONCURRENT));
    let report = broker.crash().await.verify().await;
    assert_eq!((report.transactions_committed, report.transactions_aborted), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_archives_the_shards_that_it_has_only_read() {
    let (mut first, second) = two_brokers().await;
    first.write("ab").await;
    commit(&mut first.client, "x", "output").await.unwrap();
    let report = first.bucket.verify().await;
    assert_eq!((report.objects_referenced, report.tail_records), (2, 0));
    tokio::join!(first.stop(), second.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_shard_delays_only_its_own_transactions() {
    let (mut first, second) = two_brokers().await;
    second.stop().await;
    assert_eq!(commit(&mut first.client, "x", TOPIC).await, Err(CONCURRENT));
    commit(&mut first.client, "y", "output").await.unwrap();
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_of_offsets_waits_for_the_shard_of_its_input() {
    for version in [3, 5] {
        let (mut first, second) = two_brokers().await;
        first.write("ab").await;
        let config = second.stop().await;
        let producer = first.client.init(version, "x", None).await.unwrap();
        if version < 5 {
            assert_eq!(first.client.add_group(version, "x", producer, "g").await, 0);
        }
        assert_eq!(first.client.commit_offset(version, "x", producer, "g", 2).await, 0);
        assert_eq!(first.client.describe("x").await.topics.len(), 1, "only the topic of the group");
        assert_eq!(first.client.end(version, "x", producer, true).await, Err(CONCURRENT));
        assert_eq!(first.bucket.verify().await.transactions_committed, 0);

        let second = first.bucket.start_with(config).await;
        first.client.wait_for_completion("x").await;
        assert_eq!(first.client.fetch_offset("g").await, 2);
        assert_eq!(first.bucket.verify().await.tail_records, 0);
        assert!(markers(&first).is_empty());
        tokio::join!(first.stop(), second.stop());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_begins_while_markers_are_in_flight_is_restorable_when_it_has_their_shards() {
    let (mut first, second) = two_brokers().await;
    first.set_broker_config(ARCHIVE_ENABLE, "false").await;
    let config = second.stop().await;
    commit(&mut first.client, "x", TOPIC).await.unwrap();
    first.set_broker_config(ARCHIVE_ENABLE, "true").await;
    first.bucket.copy().await.expect_refusal(execute(), "has not reached all shards").await;

    let second = first.bucket.start_with(config).await;
    first.client.wait_for_completion("x").await;
    wait_until("a restore point", async || {
        first.archive().await;
        first.bucket.run(RestoreOptions::default()).await.unwrap().losses.is_empty()
    })
    .await;
    tokio::join!(first.stop(), second.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_with_an_unarchived_epoch_cannot_commit_half_a_transaction() {
    let (mut broker, _) = with_producer().await;
    let _segments = broker.bucket.hold_segments();
    let producer = broker.client.init(5, "x", None).await.unwrap();
    broker.client.produce(12, "x", producer, 0).await.unwrap();
    let mut broker = broker.crash().await.restore().await;
    wait_until("the coordinator", async || broker.client.describe("x").await.error_code == 0).await;
    assert!(broker.client.describe("x").await.producer_id.0 > producer.id);
    assert!(broker.client.produce(12, "x", producer, 2).await.is_err());
    assert_eq!(broker.client.end(5, "x", producer, true).await, Err(LOST));
    broker.expect_records_and_stop("").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_any_subset_of_the_newest_objects_has_whole_transactions() {
    let (mut broker, mut producer) = with_producer().await;
    let copied = broker.bucket.keys("").await;
    for number in 1..=4 {
        broker.client.produce(12, "x", producer, 0).await.unwrap();
        broker.archive().await;
        assert_eq!(broker.client.commit_offset(5, "x", producer, "g", number).await, 0);
        producer = broker.client.end(5, "x", producer, true).await.unwrap();
        broker.client.wait_for_completion("x").await;
    }
    let source = broker.crash().await;
    for seed in 0..6 {
        let (copy, mut random) = (source.copy().await, StdRng::seed_from_u64(seed));
        let mut missing = copy.keys("").await;
        missing.retain(|key| !copied.contains(key) && random.random_bool(0.06 * seed as f64));
        copy.store.delete(&missing).await.unwrap();
        let report = copy.run(RestoreOptions { offset_gap: Some(1000), ..accept_loss() }).await.unwrap();
        assert_eq!(report.objects_missing, 0, "without {missing:?}");
        let mut broker = copy.start().await;
        broker.find_coordinators().await;
        let commits = markers(&broker).into_iter().filter(|commit| *commit).count() as i64;
        assert_eq!(broker.client.fetch_offset("g").await.max(0), commits, "without {missing:?}");
        assert_eq!(broker.read(0).await.matches("key").count(), 2 * markers(&broker).len(), "without {missing:?}");
        assert!(commits == 4 || !missing.is_empty());
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_commit_succeeds_again_and_all_else_is_refused() {
    let (mut broker, producer) = with_producer().await;
    let same_epoch = broker.client.init(4, "y", None).await.unwrap();
    assert_eq!(broker.client.add_partition(3, "y", same_epoch, TOPIC).await, 0);
    broker.client.end(3, "y", same_epoch, true).await.unwrap();
    broker.client.produce(12, "x", producer, 0).await.unwrap();
    let next = broker.client.end(5, "x", producer, true).await.unwrap();
    let _segments = broker.bucket.hold_segments();
    // The restore loses this transaction, whose EndTxn equals that of the committed one.
    assert_eq!(broker.client.add_partition(3, "y", same_epoch, TOPIC).await, 0);
    let unarchived = broker.client.init(5, "z", None).await.unwrap();
    broker = broker.crash().await.restore().await;
    let client = &mut broker.client;
    wait_until("the coordinator", async || client.describe("x").await.error_code == 0).await;
    assert_eq!(client.end(5, "x", producer, true).await, Ok(next));
    assert_eq!(client.end(5, "x", producer, false).await, Err(FENCED));
    assert_eq!(client.end(3, "y", same_epoch, true).await, Err(FENCED));
    assert_eq!(client.end(5, "z", unarchived, true).await, Err(LOST));
    assert_eq!(client.end(5, "x", next, true).await, Err(LOST));
    assert_eq!(client.add_partition(3, "x", next, TOPIC).await, FENCED);
    assert_eq!(client.init(5, "x", Some(producer)).await, Err(FENCED));
    let new = broker.client.init(5, "x", None).await.unwrap();
    broker.client.produce(12, "x", new, 0).await.unwrap();
    assert_eq!(broker.client.end(5, "x", producer, true).await, Err(FENCED));
    broker.client.end(5, "x", new, true).await.unwrap();
    broker.stop().await;
}

/// Flink repeats the commits of a checkpoint with version 3. It continues after PRODUCER_FENCED.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commit_of_a_transaction_that_the_restore_has_aborted_has_its_own_error() {
    let (mut broker, committed) = with_producer().await;
    broker.client.produce(12, "x", committed, 0).await.unwrap();
    broker.client.end(5, "x", committed, true).await.unwrap();
    let open = broker.client.init(5, "x", None).await.unwrap();
    broker.client.produce(12, "x", open, 0).await.unwrap();
    broker.archive().await;
    for _ in 0..2 {
        broker = broker.crash().await.restore().await;
        let client = &mut broker.client;
        wait_until("the coordinator", async || client.describe("x").await.error_code == 0).await;
        assert_eq!(client.end(3, "x", committed, true).await, Err(FENCED));
        assert_eq!(client.end(3, "x", open, true).await, Err(LOST));
        assert_eq!(client.end(3, "x", open, false).await, Err(FENCED));
        broker.archive().await;
    }
    // A job with pooled ids has used this one again, and restarts from the same checkpoint.
    broker.client.init(5, "x", None).await.unwrap();
    assert_eq!(broker.client.end(3, "x", committed, true).await, Err(FENCED));
    broker.stop().await;
}
