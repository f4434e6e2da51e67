//! A member of a share group for tests, and a broker with records for it.

use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch as ShareAcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_wire::batch::BatchHeader;
use uuid::Uuid;

use crate::support::{TEST_TIMEOUT, TOPIC, TestClient, TestTopic, start_broker_in, str_bytes};

pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
/// First offset, last offset, delivery count.
pub type AcquiredOffsets = Vec<(i64, i64, i16)>;

/// A member of group `g` with its own connection.
pub struct ShareTestMember {
    pub client: TestClient,
    id: &'static str,
    topic: Uuid,
    pub epoch: i32,
    /// The acquire mode. Otherwise it is `record_limit`.
    pub takes_whole_batches: bool,
}

impl ShareTestMember {
    pub async fn new(broker: &BrokerServer, id: &'static str, topic: Uuid) -> ShareTestMember {
        ShareTestMember { client: TestClient::connect(broker).await, id, topic, epoch: 0, takes_whole_batches: false }
    }

    pub fn fetch_request(&self, records: i32, wait_ms: i32, acks: &[(i64, i64, i8)]) -> ShareFetchRequest {
        let acks = acks.iter().map(|(first, last, ack_type)| {
            let ack = AcknowledgementBatch::default().with_first_offset(*first).with_last_offset(*last);
            ack.with_acknowledge_types(vec![*ack_type])
        });
        let partition = FetchPartition::default().with_acknowledgement_batches(acks.collect());
        let topic = FetchTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        ShareFetchRequest::default()
            .with_group_id(Some(str_bytes("g").into()))
            .with_member_id(Some(str_bytes(self.id)))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(records)
            .with_batch_size(records)
            .with_topics(vec![topic])
    }

    pub async fn fetch(&mut self, records: i32, wait_ms: i32, acks: &[(i64, i64, i8)]) -> ShareFetchResponse {
        let request = self.fetch_request(records, wait_ms, acks);
        let response = self.client.call(2, &request.with_share_acquire_mode((!self.takes_whole_batches).into())).await;
        if response.error_code == 0 {
            self.epoch += 1;
        }
        response
    }

    /// Acquires records and checks that the response contains them.
    pub async fn acquire(&mut self, records: i32, wait_ms: i32) -> AcquiredOffsets {
        let response = self.fetch(records, wait_ms, &[]).await;
        assert_eq!(response.error_code, 0);
        acquired_offsets(&response)
    }

    /// Retries until there are records, for example during a leader election.
    pub async fn acquire_until_found(&mut self, records: i32) -> AcquiredOffsets {
        let acquire = async {
            loop {
                let response = self.fetch(records, 1000, &[]).await;
                assert_eq!(response.error_code, 0);
                let acquired = acquired_offsets(&response);
                if !acquired.is_empty() {
                    return acquired;
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, acquire).await.expect("no records acquired")
    }

    pub async fn acknowledge(&mut self, first: i64, last: i64, types: &[i8]) -> i16 {
        let ack = ShareAcknowledgementBatch::default()
            .with_first_offset(first)
            .with_last_offset(last)
            .with_acknowledge_types(types.to_vec());
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(vec![ack]);
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(str_bytes("g").into()))
            .with_member_id(Some(str_bytes(self.id)))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic]);
        let response: ShareAcknowledgeResponse = self.client.request(ApiKey::ShareAcknowledge, 1, &request).await;
        if response.error_code != 0 {
            return response.error_code;
        }
        self.epoch += 1;
        response.responses[0].partitions[0].error_code
    }
}

/// The acquired ranges of a response. Panics if its batches do not contain all of them.
pub fn acquired_offsets(response: &ShareFetchResponse) -> AcquiredOffsets {
    let mut all = Vec::new();
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        let mut batches = Vec::new();
        let mut rest = partition.records.clone().unwrap_or_default();
        while !rest.is_empty() {
            let header = BatchHeader::peek(&rest).unwrap();
            assert!(!header.attributes.is_control());
            batches.push(header.base_offset.0..=header.base_offset.0 + i64::from(header.last_offset_delta));
            rest = rest.slice(header.total_len..);
        }
        for range in &partition.acquired_records {
            for offset in range.first_offset..=range.last_offset {
                assert!(batches.iter().any(|batch| batch.contains(&offset)), "no batch contains {offset}");
            }
            all.push((range.first_offset, range.last_offset, range.delivery_count));
        }
    }
    all
}

pub async fn set_group_config(client: &mut TestClient, key: &'static str, value: &'static str) {
    const GROUP: i8 = 32;
    let config = AlterableConfig::default().with_name(str_bytes(key)).with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name(str_bytes("g"))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse = client.request(ApiKey::IncrementalAlterConfigs, 1, &request).await;
    assert_eq!(response.responses[0].error_code, 0, "{key}");
}

pub async fn topic_id(client: &mut TestClient) -> Uuid {
    let request = MetadataRequest::default().with_topics(None);
    let response: MetadataResponse = client.request(ApiKey::Metadata, 12, &request).await;
    let is_topic =
        |topic: &&metadata_response::MetadataResponseTopic| topic.name.as_ref().is_some_and(|n| &**n == TOPIC);
    response.topics.iter().find(is_topic).expect("the topic exists").topic_id
}

/// Starts a broker with a topic of that many records. Group `g` reads it from the earliest offset.
pub async fn start_broker_with_records(records: i64) -> (BrokerServer, TestClient, TestTopic, Uuid, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--offsets-topic-partitions=3", "--transaction-topic-partitions=3"];
    let (broker, mut client) = start_broker_in(dir.path(), &flags).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    set_group_config(&mut client, "share.auto.offset.reset", "earliest").await;
    let id = topic_id(&mut client).await;
    produce(&mut client, &topic, records).await;
    (broker, client, topic, id, dir)
}

/// Produces one batch with this number of records, if it is not 0.
pub async fn produce(client: &mut TestClient, topic: &TestTopic, records: i64) {
    if records > 0 {
        assert_eq!(topic.produce_records(client, records).await.error_code, 0);
    }
}
