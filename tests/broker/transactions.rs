//! The transaction APIs, over sockets of real brokers.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_cluster::metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use milepost_coordinator::coordinator_partition;
use milepost_records::commit::{TxnMarker, TxnMarkerClient};
use milepost_shard::transaction::{TransactionChange, TransactionEntry};
use milepost_shard::{CreatePartitions, Rejection, ShardEntry};
use milepost_types::{LeaderEpoch, Partition, Producer, TopicId};
use milepost_wire::protocol::{ErrorCode, StrBytes};

use crate::support::transactional_client::{
    BROKER_ARGS, TransactionalClient, new_producer, start_coordinator, transactional_id,
};
use crate::support::{
    TEST_TIMEOUT, TOPIC, TRANSACTION_KEY, TestClient, TestCluster, call_shard, coordinator_of, shut_down_all,
    start_broker, start_broker_in, str_bytes, wait_for_replicas,
};

/// The response to an entry that was applied.
const NOT_REJECTED: RpcResponse = RpcResponse::Done(Bytes::new());

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_version_of_the_transaction_apis_is_supported() {
    let (broker, mut client, _dir) = start_coordinator().await;
    for version in 0..=5 {
        let mut producer = client.init(version, "x", None).await.unwrap();
        for round in 0..2 {
            let sequence = if version < 5 { 2 * round } else { 0 };
            assert_eq!(client.add_partition(version, "x", producer, TOPIC).await, 0, "{version}");
            assert_eq!(client.add_group(version.min(4), "x", producer, "g").await, 0, "{version}");
            assert_eq!(client.commit_offset(version, "x", producer, "g", 3).await, 0, "{version}");
            client.produce(11, "x", producer, sequence).await.unwrap();
            let state = client.describe("x").await;
            assert_eq!((state.transaction_state.as_str(), state.transaction_timeout_ms), ("Ongoing", 60_000));
            let topics: Vec<&str> = state.topics.iter().map(|topic| topic.topic.as_str()).collect();
            assert_eq!(topics.len(), 2, "{topics:?}");
            let next = client.end(version, "x", producer, round == 0).await.unwrap();
            match version {
                5 => producer = Producer { epoch: producer.epoch + 1, ..producer },
                _ => assert_eq!(next, new_producer(-1, -1)),
            }
        }
        assert_eq!(client.wait_for_completion("x").await.transaction_state.as_str(), "CompleteAbort");
    }
    for version in 0..=2 {
        let list = async |client: &mut TestClient, request: ListTransactionsRequest| {
            let response: ListTransactionsResponse = client.request(ApiKey::ListTransactions, version, &request).await;
            assert_eq!(response.error_code, 0);
            (response.transaction_states.len(), response.unknown_state_filters)
        };
        let all = ListTransactionsRequest::default().with_duration_filter(-1);
        assert_eq!(list(&mut client, all.clone()).await, (1, vec![]));
        let ongoing = all.clone().with_state_filters(vec![str_bytes("Ongoing"), str_bytes("Odd")]);
        assert_eq!(list(&mut client, ongoing).await, (0, vec![str_bytes("Odd")]));
        let other = all.with_producer_id_filters(vec![77.into()]);
        assert_eq!(list(&mut client, other).await, (0, vec![]));
    }
    let invalid = ErrorCode::InvalidRegularExpression.code();
    for (pattern, expected) in [("", (0, 1)), ("[xy]", (0, 1)), ("y|xx", (0, 0)), ("(", (invalid, 0))] {
        let request = ListTransactionsRequest::default().with_transactional_id_pattern(Some(str_bytes(pattern)));
        let response: ListTransactionsResponse = client.request(ApiKey::ListTransactions, 2, &request).await;
        assert_eq!((response.error_code, response.transaction_states.len()), expected, "{pattern}");
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_move_offsets_and_aborts_do_not() {
    let (broker, mut client, _dir) = start_coordinator().await;
    let mut producer = client.init(5, "x", None).await.unwrap();
    for (commit, offset, expected) in [(true, 7, 7), (false, 9, 7), (true, 11, 11)] {
        let begin = client.end_offset(0).await;
        assert_eq!(
            client.produce(12, "x", producer, 0).await,
            Ok(begin),
            "the batch adds its partition to the transaction"
        );
        let without_id = client.produce_as(12, None, producer, 2).await;
        assert_eq!(without_id, Err(ErrorCode::TransactionalIdAuthorizationFailed.code()));
        assert_eq!(client.commit_offset(5, "x", producer, "g", offset).await, 0);
        assert_eq!((client.end_offset(0).await, client.end_offset(1).await), (begin + 2, begin));
        producer = client.end(5, "x", producer, commit).await.unwrap();
        client.wait_for_completion("x").await;
        assert_eq!((client.end_offset(0).await, client.end_offset(1).await), (begin + 3, begin + 3), "with the marker");
        assert_eq!(client.fetch_offset("g").await, expected);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_a_fenced_producer_are_rejected() {
    let (broker, mut client, _dir) = start_coordinator().await;
    let old_producer = client.init(4, "x", None).await.unwrap();
    assert_eq!(client.add_partition(3, "x", old_producer, TOPIC).await, 0);
    client.produce(11, "x", old_producer, 0).await.unwrap();
    // Aborts the open transaction. The response comes after that.
    let successor = client.init(4, "x", None).await.unwrap();
    assert_eq!((successor.id, client.describe("x").await.transaction_state.as_str()), (old_producer.id, "Empty"));
    let fenced = ErrorCode::ProducerFenced.code();
    let epoch = ErrorCode::InvalidProducerEpoch.code();
    assert_eq!(client.add_partition(3, "x", old_producer, TOPIC).await, fenced);
    assert_eq!(client.add_partition(1, "x", old_producer, TOPIC).await, epoch, "an older client");
    assert_eq!(client.add_group(3, "x", old_producer, "g").await, fenced);
    assert_eq!(client.add_group(1, "x", old_producer, "g").await, epoch);
    assert_eq!(client.end(3, "x", old_producer, true).await, Err(fenced));
    assert_eq!(client.end(1, "x", old_producer, true).await, Err(epoch));
    assert_eq!(client.end(5, "x", old_producer, false).await, Err(fenced));
    assert_eq!(client.init(5, "x", Some(old_producer)).await, Err(fenced));
    assert_eq!(client.init(3, "x", Some(old_producer)).await, Err(epoch));
    assert_eq!(client.produce(11, "x", old_producer, 2).await, Err(epoch));
    assert_eq!(client.produce(12, "x", old_producer, 2).await, Err(epoch));
    assert_eq!(client.commit_offset(3, "x", old_producer, "g", 1).await, epoch);
    assert_eq!(client.end_offset(1).await, 3);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_get_the_error_codes_of_kafka() {
    let (broker, mut client, _dir) = start_coordinator().await;
    let init = async |client: &mut TestClient, id: &'static str, timeout_ms: i32| {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(transactional_id(id)))
            .with_transaction_timeout_ms(timeout_ms);
        let response: InitProducerIdResponse = client.request(ApiKey::InitProducerId, 2, &request).await;
        response.error_code
    };
    let timeout = ErrorCode::InvalidTransactionTimeout.code();
    assert_eq!(init(&mut client, "x", 60_001).await, timeout);
    assert_eq!(init(&mut client, "x", 0).await, timeout);
    assert_eq!(init(&mut client, "x", -1).await, timeout);
    assert_eq!(init(&mut client, "", 1000).await, ErrorCode::InvalidRequest.code());
    let unknown_producer = new_producer(12_345, 0);
    let unknown = ErrorCode::InvalidProducerIdMapping.code();
    assert_eq!(client.add_partition(3, "x", unknown_producer, TOPIC).await, unknown);
    assert_eq!(client.end(3, "x", unknown_producer, true).await, Err(unknown));
    assert_eq!(client.produce(11, "x", unknown_producer, 0).await, Err(unknown));
    assert_eq!(client.describe("x").await.error_code, ErrorCode::TransactionalIdNotFound.code());
    let producer = client.init(4, "x", None).await.unwrap();
    let state = ErrorCode::InvalidTxnState.code();
    assert_eq!(client.end(3, "x", producer, true).await, Err(state));
    assert_eq!(
        client.produce(10, "x", producer, 0).await,
        Err(state),
        "its partition does not belong to the transaction"
    );
    let abortable = ErrorCode::TransactionAbortable.code();
    assert_eq!(client.produce(11, "x", producer, 0).await, Err(abortable), "newer clients support this error code");
    assert_eq!(client.commit_offset(3, "x", producer, "g", 1).await, state);
    assert_eq!(client.commit_offset(4, "x", producer, "g", 1).await, abortable);
    assert_eq!(client.add_partition(3, "x", producer, "missing").await, ErrorCode::UnknownTopicOrPartition.code());
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    assert_eq!(client.add_partition(3, "x", producer, "__transaction_state").await, denied);
    assert_eq!(client.end_offset(0).await, 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_transactional_id_is_rejected_before_a_topic_is_created() {
    let (broker, mut client, _dir) = start_broker().await;
    assert_eq!(client.add_group(3, "", new_producer(0, 0), "g").await, ErrorCode::InvalidRequest.code());
    assert!(broker.cluster().view().topic_by_name(CONSUMER_OFFSETS).is_none());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_a_deleted_topic_can_end() {
    let (broker, mut client, _dir) = start_coordinator().await;
    client.create_topic("gone", 1).await;
    let producer = client.init(4, "x", None).await.unwrap();
    assert_eq!(client.add_partition(3, "x", producer, "gone").await, 0);
    assert_eq!(client.add_partition(3, "x", producer, TOPIC).await, 0);
    let deleted_topic = DeleteTopicState::default().with_name(Some(str_bytes("gone").into()));
    let request = DeleteTopicsRequest::default().with_topics(vec![deleted_topic]).with_timeout_ms(30_000);
    let deleted: DeleteTopicsResponse = client.request(ApiKey::DeleteTopics, 6, &request).await;
    assert_eq!(deleted.responses[0].error_code, 0);
    let topics: Vec<StrBytes> = client.describe("x").await.topics.into_iter().map(|topic| topic.topic.0).collect();
    assert_eq!(topics, [str_bytes(TOPIC)]);
    client.end(3, "x", producer, true).await.unwrap();
    assert_eq!(client.wait_for_completion("x").await.transaction_state.as_str(), "CompleteCommit");
    assert_eq!(client.end_offset(1).await, 1, "the partition has only the marker");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), BROKER_ARGS).await;
    client.create_topic(TOPIC, 1).await;
    client.find_coordinator(TRANSACTION_KEY, "x").await;
    let producer = client.init(5, "x", None).await.unwrap();
    client.produce(12, "x", producer, 0).await.unwrap();
    broker.shut_down().await;
    let (broker, mut client) = start_broker_in(dir.path(), BROKER_ARGS).await;
    assert_eq!(client.find_coordinator(TRANSACTION_KEY, "x").await.0, 0);
    assert_eq!(client.produce(12, "x", producer, 2).await, Ok(2));
    let next = client.end(5, "x", producer, true).await.unwrap();
    assert_eq!(next, Producer { epoch: producer.epoch + 1, ..producer });
    client.wait_for_completion("x").await;
    assert_eq!(client.end_offset(1).await, 5);
    broker.shut_down().await;
}

/// Sends a request to the coordinator of the id. Retries when the coordinator moves. Returns the coordinator's position
/// in `brokers` and the result.
async fn call_coordinator<R>(
    brokers: &[BrokerServer],
    request: impl AsyncFn(&mut TestClient) -> Result<R, i16>,
) -> (usize, R) {
    let call = async {
        loop {
            let at = coordinator_of(brokers, TRANSACTION_KEY, "x", |_| true).await;
            match request(&mut TestClient::connect(&brokers[at]).await).await {
                Ok(response) => return (at, response),
                Err(14..=16) => {}
                Err(error) => panic!("error code {error}"),
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, call).await.expect("no coordinator became ready")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_coordinator_ends_acknowledged_transactions() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0, 1, 2]).await;
    TestClient::connect(&brokers[2]).await.create_topic(TOPIC, 1).await;
    wait_for_replicas(&brokers).await;
    let (first, producer) = call_coordinator(&brokers, async |client| client.init(5, "x", None).await).await;
    let mut other = TestClient::connect(&brokers[(first + 1) % 3]).await;
    let wrong_broker = other.end(5, "x", new_producer(77, 0), true).await;
    if coordinator_of(&brokers, TRANSACTION_KEY, "x", |_| true).await == first {
        assert_eq!(wrong_broker, Err(ErrorCode::NotCoordinator.code()));
    }
    // Any broker accepts the batch, after it has verified the transaction with the coordinator.
    assert_eq!(other.produce(12, "x", producer, 0).await, Ok(0));
    let end = async |client: &mut TestClient| client.end(5, "x", producer, true).await;
    let (first, next) = call_coordinator(&brokers, end).await;
    let stopped = brokers.remove(first);
    let previous_id = stopped.cluster().broker_id();
    stopped.shut_down().await;
    coordinator_of(&brokers, TRANSACTION_KEY, "x", |broker| broker != previous_id.0).await;
    let (second, repeated) = call_coordinator(&brokers, end).await;
    assert_eq!(repeated, next, "the client repeats the request because the response was lost");
    let mut other = TestClient::connect(&brokers[1 - second]).await;
    assert_eq!(other.produce(12, "x", next, 0).await, Ok(3), "there is only one marker");
    let (second, _) = call_coordinator(&brokers, async |client| client.end(5, "x", next, false).await).await;
    let mut client = TestClient::connect(&brokers[second]).await;
    client.wait_for_completion("x").await;
    assert_eq!((client.end_offset(0).await, client.end_offset(1).await), (6, 6));
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_forwards_add_partitions_to_the_coordinator() {
    let cluster = TestCluster::new(3);
    let brokers = cluster.start_all(&[0, 1, 2]).await;
    TestClient::connect(&brokers[2]).await.create_topic(TOPIC, 1).await;
    wait_for_replicas(&brokers).await;
    let (coordinator, producer) = call_coordinator(&brokers, async |client| client.init(4, "x", None).await).await;
    let other = &brokers[(coordinator + 1) % 3];
    wait_for_replicas(&brokers).await;
    assert_eq!(TestClient::connect(other).await.add_partition(3, "x", producer, TOPIC).await, 0);
    call_coordinator(&brokers, async |client| client.end(3, "x", producer, false).await).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_transaction_state_topic_is_internal() {
    let (broker, mut client, _dir) = start_coordinator().await;
    let metadata: MetadataResponse =
        client.request(ApiKey::Metadata, 12, &MetadataRequest::default().with_topics(None)).await;
    let topic =
        metadata.topics.iter().find(|topic| topic.name.as_ref().is_some_and(|n| n.0.as_str() == "__transaction_state"));
    let topic = topic.expect("created with the first id");
    assert!(topic.is_internal);
    assert_eq!(topic.partitions.len(), 3);
    broker.shut_down().await;
}

/// As if the coordinator had failed after it had prepared the commit. Then a late marker arrives a second time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_transaction_is_completed_and_late_markers_are_ignored() {
    let (broker, mut client, _dir) = start_coordinator().await;
    let producer = client.init(5, "x", None).await.unwrap();
    assert_eq!(client.produce(12, "x", producer, 0).await, Ok(0));
    let cluster = broker.cluster();
    let topic = cluster.view().topic_by_name(TRANSACTION_STATE).unwrap().clone();
    let (shard, state_partition) = coordinator_partition(&topic, "x").unwrap();
    let (slot, revision) = broker.shards().get(shard).unwrap().replica().read(|state| {
        let slot = state.partition(&state_partition).unwrap().slot;
        (slot, state.transactions().get(slot, "x").unwrap().revision)
    });
    let term = broker.shards().get(shard).unwrap().group.leadership().borrow().term;
    let change =
        TransactionChange::Prepare { commit: true, epoch: 1, last_epoch: 0, next_producer_id: None, prepared_at: 0 };
    let entry = TransactionEntry { slot, term, clock_ms: 0, transactional_id: "x".into(), revision, change };
    let proposed = call_shard(&broker, rpc::PROPOSE_SHARD_ENTRY, shard, &ShardEntry::Transaction(entry).encode()).await;
    assert_eq!(proposed, NOT_REJECTED);
    assert_eq!(client.wait_for_completion("x").await.transaction_state.as_str(), "CompleteCommit");
    assert_eq!(client.end_offset(1).await, 3);
    let next = Producer { epoch: 1, ..producer };
    assert_eq!(client.produce(12, "x", next, 0).await, Ok(3));
    let marker_client = TxnMarkerClient::new(cluster.clone(), Default::default());
    let view = cluster.view();
    let topic = view.topic_by_name(TOPIC).unwrap();
    let late_marker = TxnMarker { producer: next, txn_no: 1, commit: true, coordinator_epoch: LeaderEpoch(0) };
    let partition = Partition { topic: topic.id, index: 0 };
    let results = marker_client.write(topic.placement[0], &late_marker, &[partition], TEST_TIMEOUT).await;
    assert_eq!(results.unwrap(), [Ok(())]);
    assert_eq!((client.end_offset(0).await, client.end_offset(1).await), (5, 3), "the next transaction is still open");
    broker.shut_down().await;
}

/// The topic decides whether the marker is for a group or for records. A new leader may not have its metadata yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markers_wait_for_the_metadata_of_their_topic() {
    let (broker, _client, _dir) = start_coordinator().await;
    let cluster = broker.cluster();
    let shard = cluster.view().topic_by_name(TOPIC).unwrap().placement[0];
    let partition = |topic| Partition { topic: TopicId::from_bytes([topic; 16]), index: 0 };
    let create = CreatePartitions { topic: partition(9).topic, partitions: vec![0], ..CreatePartitions::default() };
    let create = ShardEntry::CreatePartitions(create).encode();
    assert_eq!(call_shard(&broker, rpc::PROPOSE_SHARD_ENTRY, shard, &create).await, NOT_REJECTED);
    let marker_client = TxnMarkerClient::new(cluster.clone(), Default::default());
    let marker = TxnMarker {
        producer: Producer { id: 5, epoch: 0 },
        txn_no: 1,
        commit: true,
        coordinator_epoch: LeaderEpoch(1),
    };
    let write =
        async |topic| marker_client.write(shard, &marker, &[partition(topic)], Duration::from_millis(300)).await;
    assert!(matches!(write(9).await, Err(LeaderError::NoLeader)));
    assert_eq!(write(8).await.unwrap(), [Err(Rejection::UnknownPartition)], "the topic was deleted");
    broker.shut_down().await;
}
