use kafka_protocol::messages::add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::*;
use milepost_types::Producer;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

use crate::connection::EncodedRequest;
use crate::requests::NamedRequest;
use crate::target::Target;

/// No broker has issued this producer id, so its requests do not change the open transaction.
const UNKNOWN_PRODUCER: Producer = Producer { id: 1_000_000, epoch: 0 };
/// The last version of AddPartitionsToTxn for clients. Brokers use the later ones.
pub const ADD_PARTITIONS_CLIENT_VERSION: i16 = 3;
pub const TRANSACTION_TIMEOUT_MS: i32 = 600_000;

/// Requests for records and transactions.
pub const RECORD_REQUESTS: &[NamedRequest] = &[
    ("Produce", |to| produce(to, None, &BatchOptions::default())),
    ("Produce.in_transaction", |to| {
        let options = BatchOptions {
            producer: UNKNOWN_PRODUCER,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        };
        produce(to, Some(to.transactional_id()), &options)
    }),
    ("Fetch", |to| EncodedRequest::new(&fetch(to))),
    ("Fetch.as_replica", |to| {
        let replica = ReplicaState::default().with_replica_id(BrokerId(1));
        EncodedRequest::new(&fetch(to).with_replica_state(replica))
    }),
    ("ListOffsets", |to| {
        let topic = ListOffsetsTopic::default()
            .with_name(to.topic())
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
        EncodedRequest::new(&ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]))
    }),
    ("OffsetForLeaderEpoch", |to| {
        let topic = OffsetForLeaderTopic::default()
            .with_topic(to.topic())
            .with_partitions(vec![OffsetForLeaderPartition::default()]);
        EncodedRequest::new(&OffsetForLeaderEpochRequest::default().with_topics(vec![topic]))
    }),
    ("DeleteRecords", |to| {
        let topic = DeleteRecordsTopic::default()
            .with_name(to.topic())
            .with_partitions(vec![DeleteRecordsPartition::default()]);
        EncodedRequest::new(&DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000))
    }),
    ("DescribeProducers", |to| {
        let topic = TopicRequest::default().with_name(to.topic()).with_partition_indexes(vec![0]);
        EncodedRequest::new(&DescribeProducersRequest::default().with_topics(vec![topic]))
    }),
    ("InitProducerId", |_| EncodedRequest::new(&InitProducerIdRequest::default().with_transactional_id(None))),
    ("InitProducerId.transactional", |to| {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(to.transactional_id()))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS)
            .with_producer_id(UNKNOWN_PRODUCER.id.into())
            .with_producer_epoch(UNKNOWN_PRODUCER.epoch);
        EncodedRequest::new(&request)
    }),
    ("AddPartitionsToTxn", |to| {
        let transaction = AddPartitionsToTxnTransaction::default()
            .with_transactional_id(to.transactional_id())
            .with_producer_id(UNKNOWN_PRODUCER.id.into())
            .with_producer_epoch(UNKNOWN_PRODUCER.epoch)
            .with_verify_only(true)
            .with_topics(vec![AddPartitionsToTxnTopic::default().with_name(to.topic()).with_partitions(vec![0])]);
        EncodedRequest::new(&AddPartitionsToTxnRequest::default().with_transactions(vec![transaction]))
    }),
    ("AddPartitionsToTxn.by_client", |to| {
        EncodedRequest::with_version(&add_partition(to, UNKNOWN_PRODUCER), ADD_PARTITIONS_CLIENT_VERSION)
    }),
    ("AddOffsetsToTxn", |to| {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(to.transactional_id())
            .with_producer_id(UNKNOWN_PRODUCER.id.into())
            .with_producer_epoch(UNKNOWN_PRODUCER.epoch)
            .with_group_id(to.group());
        EncodedRequest::new(&request)
    }),
    ("TxnOffsetCommit", |to| {
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(to.topic())
            .with_partitions(vec![TxnOffsetCommitRequestPartition::default()]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(to.transactional_id())
            .with_group_id(to.group())
            .with_producer_id(UNKNOWN_PRODUCER.id.into())
            .with_producer_epoch(UNKNOWN_PRODUCER.epoch)
            .with_topics(vec![topic]);
        EncodedRequest::new(&request)
    }),
    ("EndTxn", |to| {
        let request = EndTxnRequest::default()
            .with_transactional_id(to.transactional_id())
            .with_producer_id(UNKNOWN_PRODUCER.id.into())
            .with_producer_epoch(UNKNOWN_PRODUCER.epoch);
        EncodedRequest::new(&request)
    }),
    ("WriteTxnMarkers", |to| {
        let topic = WritableTxnMarkerTopic::default().with_name(to.topic()).with_partition_indexes(vec![0]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(UNKNOWN_PRODUCER.id.into())
            .with_producer_epoch(UNKNOWN_PRODUCER.epoch)
            .with_topics(vec![topic]);
        EncodedRequest::new(&WriteTxnMarkersRequest::default().with_markers(vec![marker]))
    }),
    ("DescribeTransactions", |to| {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![to.transactional_id()]);
        EncodedRequest::new(&request)
    }),
    ("ListTransactions", |_| EncodedRequest::new(&ListTransactionsRequest::default())),
];

fn produce(to: &Target, transactional_id: Option<TransactionalId>, options: &BatchOptions) -> EncodedRequest {
    let records = batch(&[NewRecord::value(b"value", 0)], options);
    let topic = TopicProduceData::default()
        .with_topic_id(to.topic_id)
        .with_partition_data(vec![PartitionProduceData::default().with_records(Some(records))]);
    let request = ProduceRequest::default()
        .with_transactional_id(transactional_id)
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![topic]);
    EncodedRequest::new(&request)
}

fn fetch(to: &Target) -> FetchRequest {
    let partition = FetchPartition::default().with_partition_max_bytes(1_000);
    let topic = FetchTopic::default().with_topic_id(to.topic_id).with_partitions(vec![partition]);
    FetchRequest::default().with_topics(vec![topic])
}

/// Adds the topic to a transaction, as a client.
pub fn add_partition(to: &Target, producer: Producer) -> AddPartitionsToTxnRequest {
    let topic = AddPartitionsToTxnTopic::default().with_name(to.topic()).with_partitions(vec![0]);
    AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(to.transactional_id())
        .with_v3_and_below_producer_id(producer.id.into())
        .with_v3_and_below_producer_epoch(producer.epoch)
        .with_v3_and_below_topics(vec![topic])
}
