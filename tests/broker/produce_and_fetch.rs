//! Write path and read path of a broker, with a client over a socket.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::*;
use milepost_base::rpc;
use milepost_shard::{BrokerFence, ObjectAppend, ShardEntry};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId};
use milepost_wire::batch::build::BatchOptions;
use milepost_wire::batch::{BatchHeader, Codec, TimestampType, records};
use milepost_wire::protocol::ErrorCode;
use tokio::time::timeout;

use crate::support::{
    T0, TEST_TIMEOUT, TOPIC, TestClient, TestCluster, TestTopic, batches, call_shard, idempotent_options, record_batch,
    start_broker, start_broker_in, str_bytes, wait_for_replicas,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_version_produces_and_fetches() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    for (i, version) in (3..=13).enumerate() {
        let response = topic.produce_batches(&mut client, version, &[record_batch(2, &BatchOptions::default())]).await;
        assert_eq!((response.error_code, response.base_offset), (0, 2 * i as i64), "Produce {version}");
    }
    for version in 4..=18 {
        let response = topic.fetch_partition(&mut client, version, 0, 1 << 20).await;
        assert_eq!((response.error_code, response.high_watermark), (0, 22), "Fetch {version}");
        let bases: Vec<i64> = batches(&response).iter().map(|(base, ..)| *base).collect();
        assert_eq!(bases, (0..11).map(|i| 2 * i).collect::<Vec<_>>(), "Fetch {version}");
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_starts_with_the_batch_of_the_offset_and_respects_its_limits() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let all = [
        record_batch(10, &BatchOptions::default()),
        record_batch(10, &BatchOptions::default()),
        record_batch(10, &BatchOptions::default()),
    ];
    assert_eq!(topic.produce_batches(&mut client, 9, &all).await.base_offset, 0);
    let bases = |partition: &PartitionData| batches(partition).iter().map(|b| b.0).collect::<Vec<_>>();
    assert_eq!(bases(&topic.fetch_partition(&mut client, 12, 15, 1 << 20).await), [10, 20]);
    // The first batch is returned whole regardless of the limit, the next one only if it fits.
    assert_eq!(bases(&topic.fetch_partition(&mut client, 12, 15, 1).await), [10]);
    let two = (all[0].len() * 2) as i32;
    assert_eq!(bases(&topic.fetch_partition(&mut client, 12, 0, two).await), [0, 10]);
    assert_eq!(bases(&topic.fetch_partition(&mut client, 12, 0, two - 1).await), [0]);
    assert_eq!(topic.fetch_partition(&mut client, 12, 30, 1 << 20).await.error_code, 0);
    for outside in [-1, 31] {
        let response = topic.fetch_partition(&mut client, 12, outside, 1 << 20).await;
        assert_eq!(response.error_code, ErrorCode::OffsetOutOfRange.code());
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_end_offset_is_not_below_the_records_of_an_earlier_fetch() {
    use offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};

    let (broker, mut producer, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut producer, 1, &[]).await;
    topic.produce_records(&mut producer, 1).await;
    let epoch = topic.list_offsets(&mut producer, -1).await.leader_epoch;
    let partitions = vec![OffsetForLeaderPartition::default().with_leader_epoch(epoch)];
    let of_topic = OffsetForLeaderTopic::default().with_topic(str_bytes(TOPIC).into()).with_partitions(partitions);
    let epoch_end = OffsetForLeaderEpochRequest::default().with_topics(vec![of_topic]);

    let mut consumer = TestClient::connect(&broker).await;
    consumer.send(ApiKey::Fetch, 12, &topic.fetch_request(12, 1, 1000, 60_000)).await;
    consumer.send(ApiKey::OffsetForLeaderEpoch, 4, &epoch_end).await;
    // Gives the broker time to process the second request too early.
    for _ in 0..20 {
        topic.list_offsets(&mut producer, -1).await;
    }
    topic.produce_records(&mut producer, 2).await;
    let fetched: FetchResponse = consumer.receive(ApiKey::Fetch, 12).await;
    let ended: OffsetForLeaderEpochResponse = consumer.receive(ApiKey::OffsetForLeaderEpoch, 4).await;
    assert_eq!((fetched.responses[0].partitions[0].high_watermark, ended.topics[0].partitions[0].end_offset), (3, 3));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_fetch_wakes_when_something_is_appended() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let mut reader = TestClient::connect(&broker).await;
    reader.send(ApiKey::Fetch, 12, &topic.fetch_request(12, 0, 1 << 20, 60_000)).await;
    topic.produce_records(&mut client, 1).await;
    let response: FetchResponse = reader.receive(ApiKey::Fetch, 12).await;
    assert_eq!(response.responses[0].partitions[0].high_watermark, 1);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_batches_get_one_offset_and_gaps_are_retriable() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let allocated: InitProducerIdResponse = client.request(ApiKey::InitProducerId, 4, &init).await;
    let id = allocated.producer_id.0;
    assert_eq!(topic.produce_idempotent(&mut client, id, 0, 3).await.base_offset, 0);
    assert_eq!(topic.produce_idempotent(&mut client, id, 0, 3).await.base_offset, 0);
    // The batch is ahead of its predecessor. It is held, then rejected with an error that every client retries.
    let ahead = topic.produce_idempotent(&mut client, id, 6, 3).await;
    assert_eq!(ahead.error_code, ErrorCode::NotEnoughReplicas.code());
    assert_eq!(topic.produce_idempotent(&mut client, id, 3, 3).await.base_offset, 3);
    assert_eq!(topic.produce_idempotent(&mut client, id, 6, 3).await.base_offset, 6);
    // The producer's first batch is missing, but may still arrive.
    let allocated: InitProducerIdResponse = client.request(ApiKey::InitProducerId, 4, &init).await;
    let id = allocated.producer_id.0;
    let unknown = topic.produce_idempotent(&mut client, id, 3, 3).await;
    assert_eq!(unknown.error_code, ErrorCode::NotEnoughReplicas.code());
    assert_eq!(topic.produce_idempotent(&mut client, id, 0, 3).await.base_offset, 9);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_batch_is_appended_after_its_predecessor() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.produce_idempotent(&mut client, 0, 0, 1).await.base_offset, 0);
    let mut second_client = TestClient::connect(&broker).await;
    second_client
        .send(ApiKey::Produce, 9, &topic.produce_request(9, -1, &[record_batch(1, &idempotent_options(0, 2))]))
        .await;
    assert_eq!(topic.produce_idempotent(&mut client, 0, 1, 1).await.base_offset, 1);
    let held: ProduceResponse = second_client.receive(ApiKey::Produce, 9).await;
    let held = &held.responses[0].partition_responses[0];
    assert_eq!((held.error_code, held.base_offset), (0, 2));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_are_found_per_record_with_every_codec() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.offset_for_timestamp(&mut client, T0).await, (-1, -1));
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        topic
            .produce_batches(&mut client, 9, &[record_batch(10, &BatchOptions { codec, ..BatchOptions::default() })])
            .await;
    }
    assert_eq!(topic.offset_for_timestamp(&mut client, 0).await, (0, T0));
    assert_eq!(topic.offset_for_timestamp(&mut client, T0 + 7).await, (7, T0 + 7));
    assert_eq!(topic.offset_for_timestamp(&mut client, T0 + 10).await, (-1, -1));
    assert_eq!(topic.offset_for_timestamp(&mut client, -3).await, (9, T0 + 9));
    assert_eq!(topic.offset_for_timestamp(&mut client, -2).await.0, 0);
    assert_eq!(topic.offset_for_timestamp(&mut client, -1).await.0, 50);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_append_time_is_written_with_a_correct_checksum() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[("message.timestamp.type", "LogAppendTime")]).await;
    let response = topic.produce_records(&mut client, 3).await;
    assert!(response.log_append_time_ms > T0);
    let fetched = topic.fetch_partition(&mut client, 12, 0, 1 << 20).await.records.unwrap();
    let header = BatchHeader::peek(&fetched).unwrap();
    assert_eq!(header.attributes.timestamp_type(), TimestampType::LogAppendTime);
    assert_eq!(header.max_timestamp, response.log_append_time_ms);
    assert_eq!(milepost_storage::crc32c(&fetched[21..]), header.crc);
    let times: BTreeSet<i64> =
        records::iter(&fetched, 1 << 20).unwrap().map(|record| record.unwrap().timestamp).collect();
    assert_eq!(times, BTreeSet::from([response.log_append_time_ms]));
    assert_eq!(
        topic.offset_for_timestamp(&mut client, response.log_append_time_ms).await,
        (0, response.log_append_time_ms)
    );
    // A retry returns the timestamp from the log.
    let first = topic.produce_idempotent(&mut client, 7, 0, 1).await;
    let again = topic.produce_idempotent(&mut client, 7, 0, 1).await;
    assert_eq!((again.base_offset, again.log_append_time_ms), (first.base_offset, first.log_append_time_ms));
    assert!(again.log_append_time_ms > T0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_batches_get_kafkas_errors_and_valid_ones_are_accepted() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[("max.message.bytes", "2000")]).await;
    let mut damaged = record_batch(2, &BatchOptions::default()).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let mut old = record_batch(2, &BatchOptions::default()).to_vec();
    old[16] = 1;
    let cases = [
        (Bytes::from(damaged), ErrorCode::CorruptMessage),
        (Bytes::from(old), ErrorCode::InvalidRecord),
        (record_batch(40, &BatchOptions::default()), ErrorCode::MessageTooLarge),
        (Bytes::new(), ErrorCode::InvalidRecord),
        (
            record_batch(1, &BatchOptions { transactional: true, ..idempotent_options(1, 0) }),
            ErrorCode::TransactionalIdAuthorizationFailed,
        ),
        (record_batch(1, &BatchOptions { control: true, ..BatchOptions::default() }), ErrorCode::InvalidRecord),
    ];
    for (bytes, error) in cases {
        assert_eq!(topic.produce_batches(&mut client, 9, &[bytes]).await.error_code, error.code(), "{error:?}");
    }
    let zstd = record_batch(1, &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() });
    let response = topic.produce_batches(&mut client, 6, &[zstd]).await;
    assert_eq!(response.error_code, ErrorCode::UnsupportedCompressionType.code());
    assert_eq!(topic.produce_records(&mut client, 2).await.base_offset, 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_few_live_replicas_reject_only_acks_all() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0]).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    // More than the number of replicas means all of them.
    let topic = TestTopic::create_replicated(&mut client, 1, 3, &[("min.insync.replicas", "4")]).await;
    wait_for_replicas(&brokers).await;
    let one_record = [record_batch(1, &BatchOptions::default())];
    assert_eq!(topic.produce_batches(&mut client, 9, &one_record).await.error_code, 0);
    brokers.pop().unwrap().shut_down().await;
    let mut applied = brokers[0].cluster().root().applied();
    while brokers[0].cluster().view().broker(BrokerId(2)).unwrap().alive {
        applied.changed().await.unwrap();
    }
    assert_eq!(
        topic.produce_batches(&mut client, 9, &one_record).await.error_code,
        ErrorCode::NotEnoughReplicas.code()
    );
    let request = topic.produce_request(9, 1, &one_record);
    let accepted: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
    assert_eq!(accepted.responses[0].partition_responses[0].error_code, 0);
    for broker in brokers {
        broker.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_acks_success_has_no_response_and_failure_closes_the_connection() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    client.send(ApiKey::Produce, 9, &topic.produce_request(9, 0, &[record_batch(2, &BatchOptions::default())])).await;
    // The next response on the connection belongs to the next request.
    assert_eq!(topic.produce_records(&mut client, 1).await.base_offset, 2);
    client
        .send(ApiKey::Produce, 9, &topic.produce_request(9, 0, &[Bytes::from_static(b"no batch at all, but bytes")]))
        .await;
    assert!(client.is_closed().await);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_and_producer_state_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    for i in 0..20 {
        let response = topic.produce_idempotent(&mut client, 0, 5 * i, 5).await;
        assert_eq!(response.base_offset, i64::from(5 * i));
    }
    broker.shut_down().await;
    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    let fetched = topic.fetch_partition(&mut client, 13, 0, 1 << 20).await;
    assert_eq!(batches(&fetched).iter().map(|b| b.2).sum::<i32>(), 100);
    // Producer state survives the restart: the last batch gets its old offset again, the next one a new offset.
    assert_eq!(topic.produce_idempotent(&mut client, 0, 95, 5).await.base_offset, 95);
    assert_eq!(topic.produce_idempotent(&mut client, 0, 100, 5).await.base_offset, 100);
    let epochs: Vec<i32> =
        batches(&topic.fetch_partition(&mut client, 13, 90, 1 << 20).await).iter().map(|b| b.1).collect();
    assert!(epochs.is_sorted() && epochs.first() < epochs.last());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_fenced_by_a_newer_epoch_redirects_clients_and_fails() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    let shard = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    let later = BrokerEpoch(broker.cluster().epoch().0 + 1);
    let object = ObjectId { broker: BrokerId(0), epoch: later, sequence: 1, attempt: 1, ..ObjectId::default() };
    let append = ObjectAppend { object, previous_sequence: 0, parts: Vec::new() };
    call_shard(&broker, rpc::COMMIT, shard, &append.encode()).await;
    let refused = topic.produce_records(&mut client, 1).await;
    assert_eq!(refused.error_code, ErrorCode::NotLeaderOrFollower.code());
    assert!(timeout(TEST_TIMEOUT, broker.failed()).await.unwrap().contains("replaced"));
    broker.shut_down().await;
}

/// The controller fences a broker that was unreachable for ten minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_epoch_was_fenced_fails_and_accepts_records_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    let shard = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    let epoch = BrokerEpoch(broker.cluster().epoch().0 + 1);
    let fence = ShardEntry::FenceBrokers(vec![BrokerFence { broker: BrokerId(0), epoch, sequence: 0 }]);
    call_shard(&broker, rpc::PROPOSE_SHARD_ENTRY, shard, &fence.encode()).await;
    let refused = topic.produce_records(&mut client, 1).await;
    assert_eq!(refused.error_code, ErrorCode::NotLeaderOrFollower.code());
    assert!(timeout(TEST_TIMEOUT, broker.failed()).await.unwrap().contains("replaced"));
    broker.shut_down().await;

    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    let accepted = topic.produce_records(&mut client, 1).await;
    assert_eq!((accepted.error_code, accepted.base_offset), (0, 1));
    broker.shut_down().await;
}
