//! Reads with and without `read_committed`, from brokers with and without a replica. The test takes the place of the
//! producer's broker and of the coordinator: it writes objects to the store and sends requests to the shard's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::replica::LocalShards;
use milepost_records::commit::{TxnMarker, TxnMarkerClient, decode_outcome};
use milepost_shard::{
    BatchMetadata, BatchTransaction, CommitResult, EntryOutcome, ObjectAppend, PartitionBatches, ProducerSequence,
    Rejection,
};
use milepost_storage::{self as storage, Durable, ObjectPaths, ObjectStore, layout};
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Partition, Producer, ShardId, Slot, StorageClass};
use milepost_wire::batch::build::BatchOptions;
use milepost_wire::batch::{BatchHeader, records};
use milepost_wire::protocol::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{
    TEST_TIMEOUT, TOPIC, TestClient, TestCluster, TestTopic, call_shard, config, record_batch, shut_down_all,
    str_bytes, wait_for_replicas,
};

/// The id that the test uses as the producer's broker.
const BROKER: BrokerId = BrokerId(77);
/// The controller fences the issued epochs of a broker that is not registered.
const EPOCH: BrokerEpoch = BrokerEpoch(1000);

/// Four brokers, a partition on three of them, and everything needed to write to it.
struct TransactionTest {
    brokers: Vec<BrokerServer>,
    without_replica: usize,
    topic: TestTopic,
    shard: ShardId,
    partition: Partition,
    store: Arc<dyn ObjectStore>,
    paths: ObjectPaths,
    sequence: u64,
    _cluster: TestCluster,
}

impl TransactionTest {
    async fn start() -> TransactionTest {
        let cluster = TestCluster::new(4);
        let brokers = cluster.start_all(&[0]).await;
        let topic = TestTopic::create_replicated(&mut TestClient::connect(&brokers[0]).await, 1, 3, &[]).await;
        let view = brokers[0].cluster().view();
        let record = view.topic_by_name(TOPIC).unwrap();
        let shard = record.placement[0];
        let partition = Partition { topic: record.id, index: 0 };
        let voters = &view.shard(shard).unwrap().voters;
        let without_replica =
            view.brokers().find(|b| !voters.contains(&b.node)).expect("three of four brokers have a replica").id.0
                as usize;
        wait_for_replicas(&brokers).await;
        let store = config(&cluster.data_dir(0), &cluster.flags(0, "z0", &[0])).store;
        let store = storage::open_cluster_store(&store, None).await.unwrap();
        let marker = storage::marker::read(&*store, Instant::now() + TEST_TIMEOUT).await.unwrap();
        let paths = marker.paths().unwrap();
        TransactionTest {
            brokers,
            without_replica,
            topic,
            shard,
            partition,
            store,
            paths,
            sequence: 0,
            _cluster: cluster,
        }
    }

    /// Uploads one object with these batches and returns their commit results.
    async fn append(&mut self, batches: &[TestBatch]) -> Vec<CommitResult> {
        self.sequence += 1;
        let sequence = self.sequence;
        let class = StorageClass::Regional;
        let id = ObjectId { broker: BROKER, epoch: EPOCH, sequence, attempt: 1, class, ..ObjectId::default() };
        let slices: Vec<Bytes> = batches.iter().map(|batch| record_batch(batch.records, &batch.options)).collect();
        let metadata = batches.iter().zip(&slices).map(|(batch, bytes)| {
            let BatchOptions { producer, base_sequence, .. } = batch.options;
            let transaction = batch.txn_no.map(|number| BatchTransaction { number, bumps_epoch: false });
            let sequence = ProducerSequence { producer, base_sequence, transaction };
            BatchMetadata {
                len: bytes.len() as u32,
                offset_count: batch.records as u32,
                max_timestamp: BatchHeader::peek(bytes).unwrap().max_timestamp,
                sequence: (producer.id >= 0).then_some(sequence),
            }
        });
        let metadata: Vec<BatchMetadata> = metadata.collect();
        let mut builder = layout::ObjectBuilder::new();
        let contents = layout::SectionContents {
            shard: self.shard,
            partition: self.partition,
            slices,
            crc32c: None,
            batch_count: 1,
            record_count: 1,
            min_timestamp: 0,
            max_timestamp: 0,
        };
        builder.push(contents).unwrap();
        let (bytes, sections) = builder.finish();
        Durable::put(&*self.store, &self.paths, id, bytes, Instant::now() + TEST_TIMEOUT).await.unwrap();
        let parts = vec![PartitionBatches { slot: Slot(0), start: sections[0].range.start, batches: metadata }];
        let append = ObjectAppend { object: id, previous_sequence: self.sequence - 1, parts };
        match self.call_leader(rpc::COMMIT, &append.encode()).await {
            EntryOutcome::Applied(results) => results,
            unexpected => panic!("{unexpected:?}"),
        }
    }

    /// Sends a request to all brokers in turn until one responds as the leader of the shard.
    async fn call_leader(&self, kind: u8, body: &[u8]) -> EntryOutcome {
        let attempts = async {
            for broker in self.brokers.iter().cycle() {
                if let RpcResponse::Done(body) = call_shard(broker, kind, self.shard, body).await {
                    return decode_outcome(&body).unwrap();
                }
                sleep(Duration::from_millis(20)).await;
            }
            unreachable!("the iterator is endless")
        };
        timeout(TEST_TIMEOUT, attempts).await.expect("no leader found")
    }

    /// Ends the transaction as a coordinator on the broker without a replica.
    async fn end(&self, producer: Producer, txn_no: u64, commit: bool) -> Result<(), Rejection> {
        let cluster = self.brokers[self.without_replica].cluster().clone();
        let marker_client = TxnMarkerClient::new(cluster, Arc::new(LocalShards::default()));
        let marker = TxnMarker { producer, txn_no, commit, coordinator_epoch: LeaderEpoch(5) };
        marker_client.write(self.shard, &marker, &[self.partition], TEST_TIMEOUT).await.unwrap()[0]
    }

    async fn clients(&self) -> Vec<TestClient> {
        let mut clients = Vec::new();
        for broker in &self.brokers {
            clients.push(TestClient::connect(broker).await);
        }
        clients
    }

    async fn fetch(&self, client: &mut TestClient, offset: i64, isolation: i8, wait_ms: i32) -> PartitionData {
        let request = self.topic.fetch_request(12, offset, 1 << 20, wait_ms).with_isolation_level(isolation);
        let response: FetchResponse = client.request(ApiKey::Fetch, 12, &request).await;
        response.responses[0].partitions[0].clone()
    }

    async fn list_offset(&self, client: &mut TestClient, isolation: i8, timestamp: i64) -> i64 {
        self.topic.list_offsets_with_isolation(client, timestamp, isolation).await.offset
    }

    /// Fetches from offset 0 until the broker returns at least this high watermark.
    async fn fetch_until(&self, client: &mut TestClient, high_watermark: i64) -> PartitionData {
        let reading = async {
            loop {
                let fetched = self.fetch(client, 0, COMMITTED, 20).await;
                if fetched.error_code == 0 && fetched.high_watermark >= high_watermark {
                    return fetched;
                }
            }
        };
        timeout(TEST_TIMEOUT, reading).await.expect("never caught up")
    }

    async fn stop(self) {
        shut_down_all(self.brokers).await;
    }
}

const UNCOMMITTED: i8 = 0;
const COMMITTED: i8 = 1;

const SEVEN: Producer = Producer { id: 7, epoch: 0 };
const EIGHT: Producer = Producer { id: 8, epoch: 0 };

struct TestBatch {
    options: BatchOptions,
    /// The number of the transaction, as the coordinator would have returned it.
    txn_no: Option<u64>,
    records: i64,
}

fn transactional(producer: Producer, base_sequence: i32, txn_no: u64, records: i64) -> TestBatch {
    let options = BatchOptions { producer, base_sequence, transactional: true, ..BatchOptions::default() };
    TestBatch { options, txn_no: Some(txn_no), records }
}

fn plain(records: i64) -> TestBatch {
    TestBatch { options: BatchOptions::default(), txn_no: None, records }
}

/// The offsets that a consumer delivers. Skips aborted transactions by the rules of Kafka's clients.
fn delivered_offsets(partition: &PartitionData) -> Vec<i64> {
    let mut aborted = partition.aborted_transactions.clone().unwrap_or_default();
    assert!(aborted.is_sorted_by_key(|transaction| transaction.first_offset));
    let mut aborted_producers = std::collections::HashSet::new();
    let mut rest = partition.records.clone().unwrap_or_default();
    let mut delivered_offsets = Vec::new();
    while !rest.is_empty() {
        let header = BatchHeader::peek(&rest).unwrap();
        let bytes = rest.split_to(header.total_len);
        let last = header.base_offset + i64::from(header.last_offset_delta);
        aborted.retain(|transaction| {
            let started = transaction.first_offset <= last.0;
            if started {
                aborted_producers.insert(transaction.producer_id.0);
            }
            !started
        });
        if header.attributes.is_control() {
            aborted_producers.remove(&header.producer.id);
        } else if !(header.attributes.is_transactional() && aborted_producers.contains(&header.producer.id)) {
            let deltas = records::iter(&bytes, 1 << 20).unwrap().map(|record| i64::from(record.unwrap().offset_delta));
            delivered_offsets.extend(deltas.map(|delta| header.base_offset.0 + delta));
        }
    }
    delivered_offsets
}

fn aborted(partition: &PartitionData) -> Vec<(i64, i64)> {
    let all = partition.aborted_transactions.as_ref().expect("the request was read_committed");
    all.iter().map(|transaction| (transaction.producer_id.0, transaction.first_offset)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_committed_returns_only_committed_records_at_every_broker() {
    let mut test = TransactionTest::start().await;
    let results = test.append(&[plain(3), transactional(SEVEN, 0, 1, 2), transactional(EIGHT, 0, 1, 2)]).await;
    assert!(results.iter().all(|result| matches!(result, CommitResult::Appended { .. })), "{results:?}");
    assert_eq!(test.end(EIGHT, 1, true).await, Ok(()));
    let mut clients = test.clients().await;
    for client in &mut clients {
        let fetched = test.fetch_until(client, 8).await;
        assert_eq!((fetched.last_stable_offset, delivered_offsets(&fetched)), (3, vec![0, 1, 2]));
        assert!(aborted(&fetched).is_empty());
        let undecided = test.fetch(client, 4, COMMITTED, 0).await;
        assert_eq!((undecided.error_code, undecided.records.unwrap_or_default().len()), (0, 0));
        let all = test.fetch(client, 0, UNCOMMITTED, 0).await;
        assert_eq!((all.aborted_transactions.clone(), delivered_offsets(&all)), (None, (0..7).collect()));
        let ends = (test.list_offset(client, COMMITTED, -1).await, test.list_offset(client, UNCOMMITTED, -1).await);
        assert_eq!(ends, (3, 8));
        let marker_offsets =
            (test.list_offset(client, UNCOMMITTED, -3).await, test.list_offset(client, COMMITTED, -3).await);
        assert_eq!(marker_offsets, (7, -1), "the newest record is a marker above the last stable offset");
    }

    // Fetches that wait at the last stable offset return when the transaction ends.
    let mut waiting = Vec::new();
    for client in &mut clients {
        let request = test.topic.fetch_request(12, 3, 1 << 20, 50_000).with_isolation_level(COMMITTED);
        client.send(ApiKey::Fetch, 12, &request).await;
        waiting.push(client);
    }
    assert_eq!(test.end(SEVEN, 1, false).await, Ok(()));
    for client in waiting {
        let woken: FetchResponse =
            timeout(TEST_TIMEOUT / 2, client.receive(ApiKey::Fetch, 12)).await.expect("the fetch never returned");
        let woken = &woken.responses[0].partitions[0];
        assert_eq!((woken.last_stable_offset, delivered_offsets(woken), aborted(woken)), (9, vec![5, 6], vec![(7, 3)]));
    }
    let mut whole: Vec<Bytes> = Vec::new();
    for client in &mut clients {
        let fetched = test.fetch_until(client, 9).await;
        assert_eq!((delivered_offsets(&fetched), aborted(&fetched)), (vec![0, 1, 2, 5, 6], vec![(7, 3)]));
        let later = test.fetch(client, 8, COMMITTED, 0).await;
        assert_eq!((delivered_offsets(&later), aborted(&later)), (vec![], vec![(7, 3)]), "only its marker");
        whole.push(fetched.records.unwrap());
    }
    assert!(whole.iter().all(|records| *records == whole[0]), "all brokers return the same bytes for markers");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_transaction_can_be_found_and_aborted_through_any_broker() {
    let mut test = TransactionTest::start().await;
    assert_eq!(test.end(SEVEN, 1, true).await, Ok(()));
    test.append(&[transactional(SEVEN, 0, 2, 5)]).await;
    let mut without_replica = TestClient::connect(&test.brokers[test.without_replica]).await;
    let topic = describe_producers_request::TopicRequest::default()
        .with_name(str_bytes(TOPIC).into())
        .with_partition_indexes(vec![0, 4, 0]);
    let invalid = topic.clone().with_name(str_bytes("a b").into());
    let describe = DescribeProducersRequest::default().with_topics(vec![topic, invalid]);
    let described: DescribeProducersResponse = without_replica.request(ApiKey::DescribeProducers, 0, &describe).await;
    let partitions = &described.topics[0].partitions;
    let producer = &partitions[0].active_producers[0];
    assert_eq!((producer.producer_id.0, producer.producer_epoch, producer.last_sequence), (7, 0, 4));
    assert_eq!((producer.coordinator_epoch, producer.current_txn_start_offset), (5, 1));
    assert_eq!((partitions.len(), partitions[1].error_code), (2, ErrorCode::UnknownTopicOrPartition.code()));
    assert_eq!(described.topics[1].partitions[0].error_code, ErrorCode::InvalidTopic.code());

    let topic = WritableTxnMarkerTopic::default().with_name(str_bytes(TOPIC).into()).with_partition_indexes(vec![0, 4]);
    let marker = |coordinator_epoch| {
        let marker = WritableTxnMarker::default().with_producer_id(7.into()).with_producer_epoch(0);
        marker.with_topics(vec![topic.clone()]).with_coordinator_epoch(coordinator_epoch)
    };
    let abort = WriteTxnMarkersRequest::default().with_markers(vec![marker(4), marker(5)]);
    let response: WriteTxnMarkersResponse = without_replica.request(ApiKey::WriteTxnMarkers, 1, &abort).await;
    let errors = response.markers.iter().flat_map(|marker| &marker.topics[0].partitions).map(|p| p.error_code);
    let fenced = ErrorCode::TransactionCoordinatorFenced;
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(errors.collect::<Vec<_>>(), [fenced.code(), unknown.code(), 0, unknown.code()]);
    assert_eq!(test.list_offset(&mut without_replica, COMMITTED, -1).await, 7);
    let late_batch = test.append(&[transactional(SEVEN, 5, 2, 1)]).await;
    assert_eq!(late_batch, [CommitResult::Rejected(Rejection::InvalidTxnState)]);
    test.stop().await;
}

/// A broker whose replica has the open transaction does not contact the coordinator, and its batches belong to the
/// transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_transaction_continues_without_its_coordinator() {
    let mut test = TransactionTest::start().await;
    test.append(&[transactional(SEVEN, 0, 3, 1)]).await;
    let inside = (0..4).find(|broker| *broker != test.without_replica).unwrap();
    let mut client = TestClient::connect(&test.brokers[inside]).await;
    test.fetch_until(&mut client, 1).await;
    let batch = record_batch(2, &transactional(SEVEN, 1, 3, 1).options);
    let request = test.topic.produce_request(9, -1, &[batch]).with_transactional_id(Some(str_bytes("x").into()));
    let response: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
    let response = &response.responses[0].partition_responses[0];
    assert_eq!((response.error_code, response.base_offset), (0, 1));
    assert_eq!(test.end(SEVEN, 3, false).await, Ok(()));
    let fetched = test.fetch_until(&mut client, 4).await;
    assert_eq!((fetched.last_stable_offset, delivered_offsets(&fetched), aborted(&fetched)), (4, vec![], vec![(7, 0)]));
    test.stop().await;
}
