//! Races: a batch is retried through a second broker while the first one is uncommitted and the leader fails; a
//! producer moves to another broker with five batches in flight.
//!
//! Why it is safe: apply checks the sequences against applied state, whichever broker sends the batch. A batch that
//! arrives before its predecessor is held in replicated state. An unknown producer begins with a later sequence only if
//! no broker has earlier ones in flight.

use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, InitProducerIdRequest, InitProducerIdResponse, ProduceResponse,
};
use milepost_shard::{CommitResult, EntryOutcome, ObjectAppend, Rejection};
use milepost_storage::fault::{FaultGate, StoreFault};
use milepost_types::Offset;
use milepost_wire::protocol::ErrorCode;

use crate::races::shard_log::{TestShardLog, append, appended, applied, object, sequenced_batch};
use crate::races::three_brokers::ThreeBrokers;
use crate::support::{
    TOPIC, TestClient, TestTopic, batches, idempotent_options, record_batch, start_broker, wait_until,
};

#[test]
fn a_retry_through_a_second_broker_gets_one_offset_whether_or_not_the_first_batch_was_committed() {
    let first = append(object(0, 1, 1), 0, vec![sequenced_batch(7, 0)]);
    let second = append(object(1, 1, 1), 0, vec![sequenced_batch(7, 0)]);
    for survives in [true, false] {
        let mut log = TestShardLog::new();
        if survives {
            log.append(&first);
        }
        log.term += 1;
        let through_second = log.append(&second);
        // The first broker has no response yet and repeats its request.
        let through_first = log.append(&first);
        let duplicate = CommitResult::Duplicate { base_offset: Offset(0), append_time: None };
        let expected = if survives { (appended(0), duplicate) } else { (duplicate, appended(0)) };
        assert_eq!((through_first, through_second), (applied(&[expected.0]), applied(&[expected.1])));
        assert_eq!(log.partition().high_watermark, Offset(1));
        // Further retries get the same results.
        assert_eq!(log.append(&first), applied(&[expected.0]));
        assert_eq!(log.append(&second), applied(&[expected.1]));
    }
}

/// Five batches, each in an object of broker 0 or 1 according to the bits of `brokers`.
fn in_flight(brokers: u32) -> [Vec<ObjectAppend>; 2] {
    let mut objects: [Vec<ObjectAppend>; 2] = Default::default();
    for sequence in 0..5 {
        let broker = brokers >> sequence & 1;
        let own = &mut objects[broker as usize];
        let at = own.len() as u64 + 1;
        own.push(append(object(broker as i32, 1, at), at - 1, vec![sequenced_batch(7, sequence)]));
    }
    objects
}

/// All orders in which the objects of two brokers can arrive. The objects of each broker stay in order.
fn merges(a: &[ObjectAppend], b: &[ObjectAppend]) -> Vec<Vec<ObjectAppend>> {
    let (Some(first_a), Some(first_b)) = (a.first(), b.first()) else { return vec![[a, b].concat()] };
    let with = |first: &ObjectAppend, rest: Vec<Vec<ObjectAppend>>| {
        rest.into_iter().map(|rest| [vec![first.clone()], rest].concat()).collect::<Vec<_>>()
    };
    [with(first_a, merges(&a[1..], b)), with(first_b, merges(a, &b[1..]))].concat()
}

#[test]
fn five_batches_through_two_brokers_are_appended_in_order() {
    for brokers in 0..32 {
        let [a, b] = in_flight(brokers);
        for order in merges(&a, &b) {
            let mut log = TestShardLog::new();
            order.iter().for_each(|request| drop(log.append(request)));
            assert_eq!(log.partition().high_watermark, Offset(5));
            for request in &order {
                let sequence = request.parts[0].batches[0].sequence.expect("an idempotent batch").base_sequence;
                assert_eq!(log.append(request), applied(&[appended(sequence.into())]), "{order:?}");
            }
        }
    }
}

#[test]
fn releasing_held_batches_too_early_needs_a_retry_but_keeps_the_order() {
    for brokers in 0..32 {
        let [a, b] = in_flight(brokers);
        for order in merges(&a, &b) {
            for ends_after in 0..order.len() {
                let mut log = TestShardLog::new();
                for (i, request) in order.iter().enumerate() {
                    assert_no_fatal_result(&log.append(request));
                    if i == ends_after {
                        log.release(7, false);
                    }
                }
                // The client retries all batches without a successful response: at most all of them.
                for sequence in 0..5 {
                    let retry = append(object(2, 1, sequence + 1), sequence, vec![sequenced_batch(7, sequence as i32)]);
                    let EntryOutcome::Applied(results) = log.append(&retry) else { panic!("applied in order") };
                    let base_offset = sequence as i64;
                    let duplicate = CommitResult::Duplicate { base_offset: Offset(base_offset), append_time: None };
                    assert!([appended(base_offset), duplicate].contains(&results[0]), "{order:?}");
                }
                assert_eq!(log.partition().high_watermark, Offset(5));
            }
        }
    }
}

/// OUT_OF_ORDER_SEQUENCE_NUMBER is fatal for producers of librdkafka.
fn assert_no_fatal_result(outcome: &EntryOutcome) {
    let EntryOutcome::Applied(results) = outcome else { panic!("applied in order") };
    assert!(!results.contains(&CommitResult::Rejected(Rejection::OutOfOrderSequence)), "{results:?}");
}

/// The broker that sent them is gone, so their wait would never end, and at most five batches can be held.
#[test]
fn held_batches_of_a_broker_that_is_gone_do_not_block_their_producer() {
    let mut log = TestShardLog::new();
    let five = |broker| append(object(broker, 1, 1), 0, (40..45).map(|base| sequenced_batch(7, base)).collect());
    assert_eq!(log.append(&five(0)), applied(&[CommitResult::Held; 5]));
    // The producer retries them through another broker. These batches replace the first ones.
    assert_eq!(log.append(&five(1)), applied(&[CommitResult::Held; 5]));
    assert_eq!(log.append(&five(0)), applied(&[CommitResult::Rejected(Rejection::SequenceGap); 5]));
    log.release(7, true);
    assert_eq!(log.append(&five(1)), applied(&[0, 1, 2, 3, 4].map(appended)));
    assert_eq!(log.partition().high_watermark, Offset(5));
}

/// A common case: the producer got its id before the topic was created. Its batches 0 and 1 are late, as they come
/// through another broker, when the wait of batch 2 ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_producer_does_not_begin_with_a_later_sequence_while_its_first_batches_are_late() {
    let (broker, mut client, _dir) = start_broker().await;
    let id = allocate_producer_id(&mut client).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let early = topic.produce_idempotent(&mut client, id, 2, 1).await;
    assert_eq!(early.error_code, ErrorCode::NotEnoughReplicas.code());
    for sequence in 0..3 {
        let response = topic.produce_idempotent(&mut client, id, sequence, 1).await;
        assert_eq!((response.error_code, response.base_offset), (0, sequence.into()));
    }
    // Other producers do not wait.
    let other = topic.produce_records(&mut client, 1).await;
    assert_eq!(other.base_offset, 3);
    assert_eq!(batches(&topic.fetch_partition(&mut client, 12, 0, 1 << 20).await).len(), 4);
    broker.shut_down().await;
}

/// One producer continues its sequences in a recreated topic, and one of its later batches is rejected for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gap_is_final_as_soon_as_no_broker_has_earlier_batches_in_flight() {
    let three = ThreeBrokers::start().await;
    let mut client = three.client(0).await;
    let mut other_client = three.client(1).await;
    let late = allocate_producer_id(&mut client).await;
    let recreated = allocate_producer_id(&mut client).await;
    let topic = TestTopic::create_replicated(&mut client, 1, 3, &[]).await;
    wait_until("the topic on all brokers", async || {
        three
            .brokers
            .iter()
            .all(|broker| broker.cluster().view().topic_by_name(TOPIC).is_some_and(|t| t.live_partitions == 1))
    })
    .await;
    let retriable = (ErrorCode::NotEnoughReplicas.code(), -1);

    let upload_gate = FaultGate::default();
    three.store.inject_put(StoreFault::WaitAt(upload_gate.clone()));
    let first_batch = topic.produce_request(9, -1, &[record_batch(1, &idempotent_options(late, 0))]);
    other_client.send(ApiKey::Produce, 9, &first_batch).await;
    upload_gate.wait_for_call().await;
    // Twice as many retries as are enough if nothing is in flight.
    for _ in 0..4 {
        assert_eq!(produce(&topic, &mut client, late, 1).await, retriable);
    }
    upload_gate.open();
    let stored: ProduceResponse = other_client.receive(ApiKey::Produce, 9).await;
    assert_eq!(stored.responses[0].partition_responses[0].base_offset, 0);
    assert_eq!(produce(&topic, &mut client, late, 1).await, (0, 1));

    // Each retry takes a second. So the result does not come from the maximum wait of 45 seconds.
    assert_eq!(retry(retriable, async || produce(&topic, &mut client, recreated, 40).await).await, (0, 2));
    assert_eq!(produce(&topic, &mut other_client, recreated, 41).await, (0, 3));

    // Batch 42 was rejected for good, for example because of its size. Kafka returns the same error immediately.
    let gap = (ErrorCode::OutOfOrderSequenceNumber.code(), -1);
    assert_eq!(retry(retriable, async || produce(&topic, &mut client, recreated, 43).await).await, gap);
    assert_eq!(produce(&topic, &mut other_client, recreated, 42).await, (0, 4));
    assert_eq!(produce(&topic, &mut client, recreated, 43).await, (0, 5));
    assert_eq!(three.wait_for_equal_replicas().await.partitions().next().expect("created").high_watermark, Offset(6));
    three.stop().await;
}

#[tokio::test]
async fn java_is_told_to_start_a_new_epoch_when_it_repeats_the_batch_after_a_final_gap() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let retriable = (ErrorCode::NotEnoughReplicas.code(), -1);
    let gap = (ErrorCode::OutOfOrderSequenceNumber.code(), -1);
    let new_epoch = (ErrorCode::UnknownProducerId.code(), 0);
    for (software, version, expected) in
        [("apache-kafka-java", 9, new_epoch), ("apache-kafka-java", 8, gap), ("librdkafka", 9, gap)]
    {
        let mut client = TestClient::connect(&broker).await;
        let hello = ApiVersionsRequest::default().with_client_software_name(software.into());
        let _: ApiVersionsResponse =
            client.request(ApiKey::ApiVersions, 3, &hello.with_client_software_version("1".into())).await;
        let id = allocate_producer_id(&mut client).await;
        let mut send = async |sequence| {
            let request = topic.produce_request(version, -1, &[record_batch(1, &idempotent_options(id, sequence))]);
            let response: ProduceResponse = client.request(ApiKey::Produce, version, &request).await;
            let partition = &response.responses[0].partition_responses[0];
            (partition.error_code, partition.log_start_offset)
        };
        assert_eq!(send(0).await, (0, -1));
        // Batch 1 has expired in the producer.
        assert_eq!(send(2).await, retriable);
        // The gap is final by now. But batch 2 may still be in the producer's queue.
        for first_attempt in 3..6 {
            assert_eq!(send(first_attempt).await, retriable);
        }
        assert_eq!(retry(retriable, async || send(3).await).await, expected, "{software} {version}");
    }
    broker.shut_down().await;
}

#[tokio::test]
async fn a_slow_put_is_committed_although_that_of_the_next_sequence_has_failed() {
    let three = ThreeBrokers::start().await;
    let mut client = three.client(0).await;
    let mut other_client = three.client(0).await;
    let id = allocate_producer_id(&mut client).await;
    let topic = TestTopic::create_replicated(&mut client, 1, 3, &[]).await;
    assert_eq!(produce(&topic, &mut client, id, 0).await, (0, 0));

    let gate = FaultGate::default();
    three.store.inject_put(StoreFault::WaitAt(gate.clone()));
    client
        .send(ApiKey::Produce, 9, &topic.produce_request(9, -1, &[record_batch(1, &idempotent_options(id, 1))]))
        .await;
    gate.wait_for_call().await;
    three.store.inject_put(StoreFault::Refused);
    assert_eq!(produce(&topic, &mut other_client, id, 2).await, (ErrorCode::NotEnoughReplicas.code(), -1));
    gate.open();
    let stored: ProduceResponse = client.receive(ApiKey::Produce, 9).await;
    assert_eq!(stored.responses[0].partition_responses[0].base_offset, 1);
    assert_eq!(produce(&topic, &mut client, id, 2).await, (0, 2));
    three.stop().await;
}

/// Retries up to ten times while the result is `retriable`.
async fn retry(retriable: (i16, i64), mut produce: impl AsyncFnMut() -> (i16, i64)) -> (i16, i64) {
    for _ in 0..10 {
        let result = produce().await;
        if result != retriable {
            return result;
        }
    }
    retriable
}

/// Produces one record with this sequence. Returns the error code and the base offset.
async fn produce(topic: &TestTopic, client: &mut TestClient, id: i64, sequence: i32) -> (i16, i64) {
    let response = topic.produce_idempotent(client, id, sequence, 1).await;
    (response.error_code, response.base_offset)
}

pub async fn allocate_producer_id(client: &mut TestClient) -> i64 {
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let response: InitProducerIdResponse = client.request(ApiKey::InitProducerId, 4, &init).await;
    response.producer_id.0
}
