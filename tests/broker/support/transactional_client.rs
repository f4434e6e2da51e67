//! A transactional client for tests, and a broker to test against.

use kafka_protocol::messages::add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_types::Producer;
use milepost_wire::batch::build::BatchOptions;

use crate::support::{
    GROUP_KEY, TEST_TIMEOUT, TOPIC, TRANSACTION_KEY, TestClient, record_batch, start_broker_in, str_bytes,
};

/// Few partitions, to make the tests faster.
pub const BROKER_ARGS: &[&str] =
    &["--offsets-topic-partitions=3", "--transaction-topic-partitions=3", "--transaction-max-timeout=1min"];

pub fn transactional_id(id: &'static str) -> TransactionalId {
    str_bytes(id).into()
}

pub fn new_producer(id: i64, epoch: i16) -> Producer {
    Producer { id, epoch }
}

pub trait TransactionalClient {
    async fn init(&mut self, version: i16, id: &'static str, current: Option<Producer>) -> Result<Producer, i16>;
    async fn add_partition(&mut self, version: i16, id: &'static str, producer: Producer, topic: &'static str) -> i16;
    async fn produce(&mut self, version: i16, id: &'static str, producer: Producer, sequence: i32) -> Result<i64, i16> {
        self.produce_as(version, Some(id), producer, sequence).await
    }
    async fn produce_as(
        &mut self,
        version: i16,
        id: Option<&'static str>,
        producer: Producer,
        sequence: i32,
    ) -> Result<i64, i16>;
    async fn end(&mut self, version: i16, id: &'static str, producer: Producer, commit: bool) -> Result<Producer, i16>;
    async fn add_group(&mut self, version: i16, id: &'static str, producer: Producer, group: &'static str) -> i16;
    async fn commit_offset(
        &mut self,
        version: i16,
        id: &'static str,
        producer: Producer,
        group: &'static str,
        offset: i64,
    ) -> i16;
    async fn fetch_offset(&mut self, group: &'static str) -> i64;
    async fn describe(&mut self, id: &'static str) -> TransactionState;
    async fn wait_for_completion(&mut self, id: &'static str) -> TransactionState;
    async fn end_offset(&mut self, isolation: i8) -> i64;
}

impl TransactionalClient for TestClient {
    async fn init(&mut self, version: i16, id: &'static str, current: Option<Producer>) -> Result<Producer, i16> {
        let current = current.unwrap_or(new_producer(-1, -1));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(transactional_id(id)))
            .with_transaction_timeout_ms(60_000)
            .with_producer_id(current.id.into())
            .with_producer_epoch(current.epoch);
        let request = if version < 3 { request.with_producer_id((-1).into()).with_producer_epoch(-1) } else { request };
        let response: InitProducerIdResponse = self.request(ApiKey::InitProducerId, version, &request).await;
        match response.error_code {
            0 => Ok(new_producer(response.producer_id.0, response.producer_epoch)),
            error => Err(error),
        }
    }

    async fn add_partition(&mut self, version: i16, id: &'static str, producer: Producer, topic: &'static str) -> i16 {
        let topics =
            vec![AddPartitionsToTxnTopic::default().with_name(str_bytes(topic).into()).with_partitions(vec![0])];
        let request = match version {
            0..=3 => AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(transactional_id(id))
                .with_v3_and_below_producer_id(producer.id.into())
                .with_v3_and_below_producer_epoch(producer.epoch)
                .with_v3_and_below_topics(topics),
            _ => AddPartitionsToTxnRequest::default().with_transactions(vec![
                AddPartitionsToTxnTransaction::default()
                    .with_transactional_id(transactional_id(id))
                    .with_producer_id(producer.id.into())
                    .with_producer_epoch(producer.epoch)
                    .with_topics(topics),
            ]),
        };
        let response: AddPartitionsToTxnResponse = self.request(ApiKey::AddPartitionsToTxn, version, &request).await;
        let topics = match version {
            0..=3 => &response.results_by_topic_v3_and_below,
            _ => &response.results_by_transaction[0].topic_results,
        };
        topics[0].results_by_partition[0].partition_error_code
    }

    async fn produce_as(
        &mut self,
        version: i16,
        id: Option<&'static str>,
        producer: Producer,
        sequence: i32,
    ) -> Result<i64, i16> {
        let options =
            BatchOptions { producer, base_sequence: sequence, transactional: true, ..BatchOptions::default() };
        let partition = PartitionProduceData::default().with_index(0).with_records(Some(record_batch(2, &options)));
        let data = TopicProduceData::default().with_name(str_bytes(TOPIC).into()).with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_transactional_id(id.map(transactional_id))
            .with_acks(-1)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![data]);
        let response: ProduceResponse = self.request(ApiKey::Produce, version, &request).await;
        let response = &response.responses[0].partition_responses[0];
        if response.error_code == 0 { Ok(response.base_offset) } else { Err(response.error_code) }
    }

    async fn end(&mut self, version: i16, id: &'static str, producer: Producer, commit: bool) -> Result<Producer, i16> {
        let request = EndTxnRequest::default()
            .with_transactional_id(transactional_id(id))
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(commit);
        let response: EndTxnResponse = self.request(ApiKey::EndTxn, version, &request).await;
        match response.error_code {
            0 => Ok(new_producer(response.producer_id.0, response.producer_epoch)),
            error => Err(error),
        }
    }

    async fn add_group(&mut self, version: i16, id: &'static str, producer: Producer, group: &'static str) -> i16 {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(transactional_id(id))
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_group_id(str_bytes(group).into());
        let response: AddOffsetsToTxnResponse = self.request(ApiKey::AddOffsetsToTxn, version, &request).await;
        response.error_code
    }

    async fn commit_offset(
        &mut self,
        version: i16,
        id: &'static str,
        producer: Producer,
        group: &'static str,
        offset: i64,
    ) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic =
            TxnOffsetCommitRequestTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(transactional_id(id))
            .with_group_id(str_bytes(group).into())
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_topics(vec![topic]);
        let response: TxnOffsetCommitResponse = self.request(ApiKey::TxnOffsetCommit, version, &request).await;
        response.topics[0].partitions[0].error_code
    }

    async fn fetch_offset(&mut self, group: &'static str) -> i64 {
        let topic =
            OffsetFetchRequestTopics::default().with_name(str_bytes(TOPIC).into()).with_partition_indexes(vec![0]);
        let group =
            OffsetFetchRequestGroup::default().with_group_id(str_bytes(group).into()).with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let response: OffsetFetchResponse = self.request(ApiKey::OffsetFetch, 8, &request).await;
        assert_eq!(response.groups[0].error_code, 0);
        response.groups[0].topics[0].partitions[0].committed_offset
    }

    async fn describe(&mut self, id: &'static str) -> TransactionState {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![transactional_id(id)]);
        let response: DescribeTransactionsResponse = self.request(ApiKey::DescribeTransactions, 0, &request).await;
        response.transaction_states[0].clone()
    }

    /// Waits until all markers are written.
    async fn wait_for_completion(&mut self, id: &'static str) -> TransactionState {
        let complete = async {
            loop {
                let state = self.describe(id).await;
                if state.error_code == 0 && state.transaction_state.starts_with("Complete") {
                    return state;
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, complete).await.expect("the transaction did not complete")
    }

    /// High watermark, or last stable offset with isolation 1.
    async fn end_offset(&mut self, isolation: i8) -> i64 {
        let partition = ListOffsetsPartition::default().with_timestamp(-1);
        let topic = ListOffsetsTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(isolation)
            .with_topics(vec![topic]);
        let response: ListOffsetsResponse = self.request(ApiKey::ListOffsets, 7, &request).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        response.topics[0].partitions[0].offset
    }
}

/// Starts a broker with the topic [`TOPIC`] that coordinates all ids and groups.
pub async fn start_coordinator() -> (BrokerServer, TestClient, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), BROKER_ARGS).await;
    client.create_topic(TOPIC, 1).await;
    assert_eq!(client.find_coordinator(TRANSACTION_KEY, "x").await.0, 0);
    assert_eq!(client.find_coordinator(GROUP_KEY, "g").await.0, 0);
    (broker, client, dir)
}
