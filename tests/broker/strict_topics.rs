//! The responses that wait for the log archive: those for strict topics, and administrative ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use milepost::broker::BrokerServer;
use milepost_admin::restore::{self, RestoreOptions};
use milepost_security::{Operation, PatternType, PermissionType, ResourceType};
use milepost_storage::{
    ChunkedBytes, InMemoryStore, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError,
};
use milepost_types::ByteRange;
use milepost_wire::batch::build::BatchOptions;
use milepost_wire::protocol::{ErrorCode, StrBytes};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::metrics::read_gauge;
use crate::support::share_member::{ACCEPT, ShareTestMember, set_group_config, topic_id};
use crate::support::{
    FEW_PARTITIONS, GROUP_KEY, ReservedPort, TOPIC, TestClient, TestTopic, config, idempotent_options, record_batch,
    start_broker_with_store, str_bytes, wait_until,
};

pub const WITH_ACLS: &[&str] = &["--authorizer=acl", "--allow-everyone-if-no-acl-found=true"];
const STRICT: (&str, &str) = ("milepost.archive.strict", "true");
const ARCHIVE_OFF: (&str, &str) = ("milepost.archive.enable", "false");
const TIMED_OUT: i16 = ErrorCode::RequestTimedOut as i16;
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;

/// A store in which writes of the archive can be stalled.
#[derive(Debug, Default)]
pub struct StallingStore {
    inner: InMemoryStore,
    is_stalled: watch::Sender<bool>,
}

impl StallingStore {
    pub fn stall(&self, is_stalled: bool) {
        self.is_stalled.send_replace(is_stalled);
    }
}

#[async_trait]
impl ObjectStore for StallingStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        if key.as_str().contains("/archive/") {
            self.is_stalled.subscribe().wait_for(|is_stalled| !is_stalled).await.unwrap();
        }
        self.inner.put_if_absent(key, bytes).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.inner.get(key).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        self.inner.get_range(key, range).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.inner.head(key).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        self.inner.list(prefix, start).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        self.inner.delete(keys).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.inner.now().await
    }
}

/// With an internal address that commands can reach.
pub async fn start_in(store: Arc<StallingStore>, dir: &TempDir, flags: &[&str]) -> BrokerServer {
    let port = ReservedPort::new();
    let listen = format!("--internal-listen=127.0.0.1:{}", port.number);
    start_broker_with_store(store, dir.path(), &[flags, &[&listen]].concat()).await.unwrap()
}

pub async fn start(flags: &[&str]) -> (BrokerServer, TestClient, Arc<StallingStore>, TempDir) {
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::new(StallingStore::default()));
    let broker = start_in(store.clone(), &dir, flags).await;
    let client = TestClient::connect(&broker).await;
    (broker, client, store, dir)
}

/// Sends a request on a connection of its own.
pub async fn call<R: Request + 'static>(broker: &BrokerServer, version: i16, request: R) -> R::Response {
    TestClient::connect(broker).await.request(ApiKey::try_from(R::KEY).unwrap(), version, &request).await
}

async fn set_config(
    broker: &BrokerServer,
    resource_type: i8,
    name: &str,
    (key, value): (&'static str, &'static str),
) -> Result<(), String> {
    let config = AlterableConfig::default().with_name(str_bytes(key)).with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(resource_type)
        .with_resource_name(StrBytes::from_string(name.into()))
        .with_configs(vec![config]);
    let result = call(broker, 1, IncrementalAlterConfigsRequest::default().with_resources(vec![resource]))
        .await
        .responses
        .remove(0);
    if result.error_code == 0 { Ok(()) } else { Err(result.error_message.unwrap().to_string()) }
}

/// Allows another user everything, and so the test's client nothing.
pub async fn reserve(broker: &BrokerServer, resource_type: ResourceType, name: &'static str) -> i16 {
    let acl = AclCreation::default()
        .with_resource_type(resource_type.code())
        .with_resource_name(str_bytes(name))
        .with_resource_pattern_type(PatternType::Literal.code())
        .with_principal(str_bytes("User:other"))
        .with_host(str_bytes("*"))
        .with_operation(Operation::All.code())
        .with_permission_type(PermissionType::Allow.code());
    call(broker, 3, CreateAclsRequest::default().with_creations(vec![acl])).await.results[0].error_code
}

/// Commits offset 1 for the group `readers`.
pub async fn commit(broker: &BrokerServer, topic: &'static str) -> i16 {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(1);
    let topic = OffsetCommitRequestTopic::default().with_name(str_bytes(topic).into()).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(str_bytes("readers").into()).with_topics(vec![topic]);
    call(broker, 8, request).await.topics[0].partitions[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_batch_nor_its_duplicate_is_acknowledged_before_it_is_archived() {
    let (broker, mut client, store, _dir) = start(&[]).await;
    let topic = TestTopic::create(&mut client, 1, &[STRICT]).await;
    let plain = TestTopic::with_id(client.create_topic("plain", 1).await);
    assert_eq!(topic.produce_idempotent(&mut client, 7, 0, 2).await.error_code, 0);
    store.stall(true);
    let mut request = topic.produce_request(13, -1, &[record_batch(3, &idempotent_options(7, 2))]);
    request.topic_data.extend(plain.produce_request(13, -1, &[record_batch(1, &BatchOptions::default())]).topic_data);
    for _ in 0..2 {
        let response = call(&broker, 13, request.clone().with_timeout_ms(0)).await;
        let [strict, plain] = [0, 1].map(|topic| &response.responses[topic].partition_responses[0]);
        assert_eq!((strict.error_code, plain.error_code), (TIMED_OUT, 0));
        assert!(strict.error_message.as_ref().unwrap().contains("log archive"));
    }
    store.stall(false);
    let response = call(&broker, 13, request.with_timeout_ms(60_000)).await;
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 2);
    assert_eq!(topic.list_offsets(&mut client, -1).await.offset, 5);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_batches_take_no_memory_from_other_producers() {
    let (broker, mut client, store, _dir) = start(&["--memory-bytes-max=16MiB"]).await;
    let topic = TestTopic::create(&mut client, 1, &[STRICT]).await;
    let plain = TestTopic::with_id(client.create_topic("plain", 1).await);
    store.stall(true);
    // 24 batches of 850 kB.
    let batch = [record_batch(10_000, &BatchOptions::default())];
    let mut producers = Vec::new();
    for count in 1..=24 {
        let mut producer = TestClient::connect(&broker).await;
        producer.send(ApiKey::Produce, 9, &topic.produce_request(9, -1, &batch).with_timeout_ms(120_000)).await;
        wait_until("the append", async || topic.list_offsets(&mut client, -1).await.offset == count * 10_000).await;
        producers.push(producer);
    }
    assert_eq!(plain.produce_batches(&mut client, 13, &batch).await.error_code, 0);
    store.stall(false);
    for mut producer in producers {
        let response: ProduceResponse = producer.receive(ApiKey::Produce, 9).await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_that_exceed_their_memory_budget_are_dropped_with_their_connection() {
    let port = ReservedPort::new();
    let address = SocketAddr::from(([127, 0, 0, 1], port.number));
    let flags = ["--memory-bytes-max=16MiB", &format!("--metrics-listen={address}")];
    let (broker, mut client, store, _dir) = start(&flags).await;
    let used = async || read_gauge(address, r#"milepost_memory_bytes{budget="strict_results"}"#).await;
    let topic = TestTopic::create(&mut client, 1, &[STRICT]).await;
    let plain = TestTopic::with_id(client.create_topic("plain", 1).await);
    store.stall(true);
    let batch = [record_batch(1, &BatchOptions::default())];
    let mut request = topic.produce_request(9, -1, &batch).with_timeout_ms(120_000);
    // Their results take more than half of the budget.
    let unknown = (1..60_000).map(|index| PartitionProduceData::default().with_index(index));
    request.topic_data[0].partition_data.extend(unknown);
    let (mut first, mut second) = (TestClient::connect(&broker).await, TestClient::connect(&broker).await);
    first.send(ApiKey::Produce, 9, &request).await;
    wait_until("the charge", async || used().await > 2e6).await;
    second.send(ApiKey::Produce, 9, &request.with_timeout_ms(0)).await;
    assert!(second.is_closed().await);
    assert_eq!(plain.produce_batches(&mut client, 13, &batch).await.error_code, 0);

    store.stall(false);
    let response: ProduceResponse = first.receive(ApiKey::Produce, 9).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    assert_eq!(used().await, 0.0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_and_share_acknowledgements_of_strict_topics_wait_for_the_archive() {
    let (broker, mut client, store, _dir) = start(FEW_PARTITIONS).await;
    let topic = TestTopic::create(&mut client, 1, &[STRICT]).await;
    assert_eq!(topic.produce_records(&mut client, 3).await.error_code, 0);
    let mut member = ShareTestMember::new(&broker, "a", topic_id(&mut client).await).await;
    client.create_topic("plain", 1).await;
    client.find_coordinator(GROUP_KEY, "readers").await;
    set_group_config(&mut client, "share.auto.offset.reset", "earliest").await;
    assert_eq!(member.acquire_until_found(3).await, [(0, 2, 1)]);
    assert_eq!(tokio::join!(commit(&broker, TOPIC), member.acknowledge(0, 0, &[ACCEPT])), (0, 0));
    store.stall(true);
    assert_eq!(commit(&broker, "plain").await, 0);
    assert_eq!(tokio::join!(commit(&broker, TOPIC), member.acknowledge(1, 1, &[ACCEPT])), (TIMED_OUT, TIMED_OUT));
    assert_eq!(
        member.fetch(1, 0, &[(2, 2, ACCEPT)]).await.responses[0].partitions[0].acknowledge_error_code,
        TIMED_OUT
    );
    store.stall(false);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrative_requests_time_out_also_if_nothing_is_left_to_change() {
    let (broker, mut client, store, _dir) = start(WITH_ACLS).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    topic.produce_records(&mut client, 3).await;
    client.create_topic("deleted", 1).await;
    store.stall(true);
    for _ in 0..2 {
        let grown =
            CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(2).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![grown]);
        assert_eq!(call(&broker, 3, request).await.results[0].error_code, TIMED_OUT);
        let request = DeleteTopicsRequest::default().with_topic_names(vec![str_bytes("deleted").into()]);
        assert_eq!(call(&broker, 5, request).await.responses[0].error_code, TIMED_OUT);
    }
    let partitions = vec![DeleteRecordsPartition::default().with_offset(1)];
    let records = DeleteRecordsTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(partitions);
    let level = broker.cluster().view().format_level().0;
    let level = FeatureUpdateKey::default().with_feature(str_bytes("milepost.format")).with_max_version_level(level);
    let quota = EntryData::default()
        .with_entity(vec![EntityData::default().with_entity_type(str_bytes("user")).with_entity_name(None)]);
    let user = ScramCredentialDeletion::default().with_name(str_bytes("nobody")).with_mechanism(1);
    let filter = DeleteAclsFilter::default().with_resource_type_filter(1).with_operation(1).with_permission_type(1);
    let (config, level, records, quota, user, deleted_acl, created_acl) = tokio::join!(
        set_config(&broker, TOPIC_RESOURCE, TOPIC, ("retention.ms", "-1")),
        call(&broker, 1, UpdateFeaturesRequest::default().with_feature_updates(vec![level]).with_timeout_ms(0)),
        call(&broker, 2, DeleteRecordsRequest::default().with_topics(vec![records])),
        call(&broker, 1, AlterClientQuotasRequest::default().with_entries(vec![quota])),
        call(&broker, 0, AlterUserScramCredentialsRequest::default().with_deletions(vec![user])),
        call(&broker, 3, DeleteAclsRequest::default().with_filters(vec![filter])),
        reserve(&broker, ResourceType::Topic, "other"),
    );
    assert!(config.unwrap_err().contains("log archive"));
    assert!(level.error_message.unwrap().contains("level was raised, but the log archive"));
    let codes = [
        level.error_code,
        records.topics[0].partitions[0].error_code,
        quota.entries[0].error_code,
        user.results[0].error_code,
        deleted_acl.filter_results[0].error_code,
        created_acl,
    ];
    assert_eq!(codes, [TIMED_OUT; 6]);
    store.stall(false);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switching_off_a_stalled_archive_ends_all_waits_and_allows_no_new_strict_topic() {
    let (broker, mut client, store, dir) = start(&[]).await;
    let topic = TestTopic::create(&mut client, 1, &[STRICT]).await;
    client.create_topic("plain", 1).await;
    store.stall(true);
    let id = broker.cluster().broker_id().to_string();
    assert!(set_config(&broker, BROKER_RESOURCE, &id, ARCHIVE_OFF).await.unwrap_err().contains("for all brokers"));
    set_config(&broker, BROKER_RESOURCE, &id, ("milepost.drain", "false")).await.unwrap();
    let request = topic.produce_request(9, -1, &[record_batch(1, &BatchOptions::default())]);
    let mut produced = Box::pin(call(&broker, 9, request.with_timeout_ms(60_000)));
    assert!(timeout(Duration::from_secs(1), &mut produced).await.is_err());
    set_config(&broker, BROKER_RESOURCE, "", ARCHIVE_OFF).await.unwrap();
    assert_eq!(produced.await.responses[0].partition_responses[0].error_code, 0);
    set_config(&broker, TOPIC_RESOURCE, TOPIC, ("retention.ms", "-1")).await.unwrap();
    assert!(set_config(&broker, TOPIC_RESOURCE, "plain", STRICT).await.unwrap_err().contains("which is off"));
    store.stall(false);
    set_config(&broker, BROKER_RESOURCE, "", (ARCHIVE_OFF.0, "true")).await.unwrap();
    restore::run(store, &config(dir.path(), FEW_PARTITIONS), &RestoreOptions::default(), &drop).await.unwrap();
    set_config(&broker, TOPIC_RESOURCE, "plain", STRICT).await.unwrap();
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resetting_and_deleting_offsets_waits_for_the_archive() {
    let (broker, mut client, store, _dir) = start(FEW_PARTITIONS).await;
    TestTopic::create(&mut client, 1, &[STRICT]).await;
    client.find_coordinator(GROUP_KEY, "readers").await;
    assert_eq!(commit(&broker, TOPIC).await, 0);
    store.stall(true);
    // Without a change, a round needs no PUT.
    set_config(&broker, BROKER_RESOURCE, "0", ("milepost.drain", "false")).await.unwrap();
    let (name, group) = (|| TopicName(str_bytes(TOPIC)), |id: &'static str| GroupId(str_bytes(id)));
    let offsets = async {
        let topic = OffsetDeleteRequestTopic::default().with_name(name());
        let topics = vec![topic.with_partitions(vec![OffsetDeleteRequestPartition::default()])];
        let request = OffsetDeleteRequest::default().with_group_id(group("readers")).with_topics(topics);
        assert_eq!(call(&broker, 0, request).await.error_code, TIMED_OUT);
        let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(name());
        let topics = vec![topic.with_partitions(vec![AlterShareGroupOffsetsRequestPartition::default()])];
        let request = AlterShareGroupOffsetsRequest::default().with_group_id(group("g")).with_topics(topics);
        assert_eq!(call(&broker, 0, request).await.responses[0].partitions[0].error_code, TIMED_OUT);
        let topics = vec![DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(name())];
        let request = DeleteShareGroupOffsetsRequest::default().with_group_id(group("g")).with_topics(topics);
        for _ in 0..2 {
            assert_eq!(call(&broker, 0, request.clone()).await.responses[0].error_code, TIMED_OUT);
        }
    };
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group("gone")]);
    let (deleted, ()) = tokio::join!(call(&broker, 2, request), offsets);
    assert_eq!(deleted.results[0].error_code, TIMED_OUT);
    store.stall(false);
    broker.shut_down().await;
}
