use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::*;
use milepost_types::Producer;
use milepost_wire::batch::BatchHeader;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use uuid::Uuid;

use crate::support::{TestClient, str_bytes};

pub const TOPIC: &str = "t";
/// Timestamp of the first record of a [`record_batch`].
pub const T0: i64 = 1_700_000_000_000;

/// The topic [`TOPIC`]. All requests are for its partition 0.
pub struct TestTopic {
    id: Uuid,
}

impl TestTopic {
    pub async fn create(
        client: &mut TestClient,
        partitions: i32,
        configs: &[(&'static str, &'static str)],
    ) -> TestTopic {
        Self::create_replicated(client, partitions, 1, configs).await
    }

    pub async fn create_replicated(
        client: &mut TestClient,
        partitions: i32,
        replication_factor: i16,
        configs: &[(&'static str, &'static str)],
    ) -> TestTopic {
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(str_bytes(TOPIC).into())
            .with_num_partitions(partitions)
            .with_replication_factor(replication_factor)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
        let created: CreateTopicsResponse = client.request(ApiKey::CreateTopics, 7, &request).await;
        assert_eq!(created.topics[0].error_code, 0);
        TestTopic { id: created.topics[0].topic_id }
    }

    /// A topic with another name. Requests need a version with topic ids.
    pub fn with_id(id: Uuid) -> TestTopic {
        TestTopic { id }
    }

    pub fn produce_request(&self, version: i16, acks: i16, batches: &[Bytes]) -> ProduceRequest {
        let partition = PartitionProduceData::default().with_index(0).with_records(Some(batches.concat().into()));
        let data = TopicProduceData::default().with_partition_data(vec![partition]);
        let data = if version >= 13 { data.with_topic_id(self.id) } else { data.with_name(str_bytes(TOPIC).into()) };
        ProduceRequest::default()
            .with_transactional_id(None)
            .with_acks(acks)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![data])
    }

    pub async fn produce_batches(
        &self,
        client: &mut TestClient,
        version: i16,
        batches: &[Bytes],
    ) -> PartitionProduceResponse {
        let request = self.produce_request(version, -1, batches);
        let response: ProduceResponse = client.request(ApiKey::Produce, version, &request).await;
        response.responses[0].partition_responses[0].clone()
    }

    /// Produces one batch of records without a producer id.
    pub async fn produce_records(&self, client: &mut TestClient, records: i64) -> PartitionProduceResponse {
        self.produce_batches(client, 9, &[record_batch(records, &BatchOptions::default())]).await
    }

    /// Produces one batch of an idempotent producer.
    pub async fn produce_idempotent(
        &self,
        client: &mut TestClient,
        producer_id: i64,
        base_sequence: i32,
        records: i64,
    ) -> PartitionProduceResponse {
        let options = idempotent_options(producer_id, base_sequence);
        self.produce_batches(client, 9, &[record_batch(records, &options)]).await
    }

    pub fn fetch_request(&self, version: i16, offset: i64, bytes_max: i32, wait_ms: i32) -> FetchRequest {
        let partition =
            FetchPartition::default().with_partition(0).with_fetch_offset(offset).with_partition_max_bytes(bytes_max);
        let topic = FetchTopic::default().with_partitions(vec![partition]);
        let topic =
            if version >= 13 { topic.with_topic_id(self.id) } else { topic.with_topic(str_bytes(TOPIC).into()) };
        FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(i32::MAX)
            .with_topics(vec![topic])
    }

    pub async fn fetch_partition(
        &self,
        client: &mut TestClient,
        version: i16,
        offset: i64,
        bytes_max: i32,
    ) -> PartitionData {
        let request = self.fetch_request(version, offset, bytes_max, 0);
        let response: FetchResponse = client.request(ApiKey::Fetch, version, &request).await;
        response.responses[0].partitions[0].clone()
    }

    /// # Panics
    /// On an error.
    pub async fn offset_for_timestamp(&self, client: &mut TestClient, timestamp: i64) -> (i64, i64) {
        let partition = self.list_offsets(client, timestamp).await;
        assert_eq!(partition.error_code, 0);
        (partition.offset, partition.timestamp)
    }

    pub async fn list_offsets(&self, client: &mut TestClient, timestamp: i64) -> ListOffsetsPartitionResponse {
        self.list_offsets_with_isolation(client, timestamp, 0).await
    }

    pub async fn list_offsets_with_isolation(
        &self,
        client: &mut TestClient,
        timestamp: i64,
        isolation: i8,
    ) -> ListOffsetsPartitionResponse {
        let partition = ListOffsetsPartition::default().with_partition_index(0).with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let request = request.with_isolation_level(isolation);
        let response: ListOffsetsResponse = client.request(ApiKey::ListOffsets, 7, &request).await;
        response.topics[0].partitions[0].clone()
    }
}

/// A batch of `count` records with consecutive timestamps from [`T0`] on.
pub fn record_batch(count: i64, options: &BatchOptions) -> Bytes {
    let values: Vec<String> = (0..count).map(|i| format!("value {i} {}", "x".repeat(60))).collect();
    let records: Vec<NewRecord> =
        (0..).zip(&values).map(|(i, value)| NewRecord::new(b"key", value.as_bytes(), T0 + i)).collect();
    batch(&records, options)
}

/// Options for a batch of an idempotent producer.
pub fn idempotent_options(id: i64, base_sequence: i32) -> BatchOptions {
    BatchOptions { producer: Producer { id, epoch: 0 }, base_sequence, ..BatchOptions::default() }
}

/// Returns (base offset, leader epoch, number of offsets) of every batch in a response.
pub fn batches(partition: &PartitionData) -> Vec<(i64, i32, i32)> {
    let mut rest = partition.records.clone().unwrap_or_default();
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let header = BatchHeader::peek(&rest).unwrap();
        batches.push((header.base_offset.0, header.leader_epoch.0, header.last_offset_delta + 1));
        rest = rest.slice(header.total_len..);
    }
    batches
}
