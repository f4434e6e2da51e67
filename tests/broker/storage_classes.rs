//! Topics with a storage class: regional store or one bucket per zone.

use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::join_all;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};
use milepost_storage::zonal::ZoneBucket;
use milepost_storage::{
    ClassRouter, InMemoryStore, KeyPrefix, ListStart, ObjectKey, ObjectStore, ZonalStore, list_pages,
};
use milepost_types::StorageClass;
use milepost_wire::batch::build::BatchOptions;
use milepost_wire::protocol::ErrorCode;

use crate::support::gated_store::GatedStore;
use crate::support::{
    TOPIC, TestClient, TestTopic, batches, record_batch, start_broker, start_broker_with_store, str_bytes, wait_until,
};

const CLASS: &str = "milepost.storage.class";
const ZONAL: &str = "--store=az1=memory://1,az2=memory://2,az3=memory://3";

/// The buckets of three zones, and the store over all of them for a reader in az1.
fn zone_buckets() -> (Vec<FaultyStore>, ZonalStore) {
    let buckets: Vec<FaultyStore> = (0..3).map(|_| FaultyStore::new(Arc::new(InMemoryStore::new()), 1)).collect();
    let zones = ["az1", "az2", "az3"].iter().zip(&buckets);
    let zones = zones.map(|(zone, bucket)| ZoneBucket { zone: zone.to_string(), store: Arc::new(bucket.clone()) });
    let store = ZonalStore::new(zones.collect(), Some("az1"));
    (buckets, store)
}

async fn create(client: &mut TestClient, name: &'static str, class: Option<&'static str>) -> i16 {
    let configs = class
        .map(|class| CreatableTopicConfig::default().with_name(str_bytes(CLASS)).with_value(Some(str_bytes(class))));
    let topic = CreatableTopic::default()
        .with_name(str_bytes(name).into())
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(configs.into_iter().collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    let created: CreateTopicsResponse = client.request(ApiKey::CreateTopics, 7, &request).await;
    created.topics[0].error_code
}

async fn produce(client: &mut TestClient, names: &[&'static str]) -> Vec<i16> {
    let data = names.iter().map(|name| {
        let records = Some(record_batch(3, &BatchOptions::default()));
        let partition = PartitionProduceData::default().with_index(0).with_records(records);
        TopicProduceData::default().with_name(str_bytes(name).into()).with_partition_data(vec![partition])
    });
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(10_000).with_topic_data(data.collect());
    let response: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
    response.responses.iter().map(|topic| topic.partition_responses[0].error_code).collect()
}

async fn fetch(client: &mut TestClient, name: &'static str) -> usize {
    let partition = FetchPartition::default().with_partition(0).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(str_bytes(name).into()).with_partitions(vec![partition]);
    let request =
        FetchRequest::default().with_replica_id(BrokerId(-1)).with_max_bytes(i32::MAX).with_topics(vec![topic]);
    let response: FetchResponse = client.request(ApiKey::Fetch, 12, &request).await;
    batches(&response.responses[0].partitions[0]).len()
}

/// Key prefixes of all objects with records.
async fn kinds(store: &dyn ObjectStore) -> Vec<String> {
    let prefix = KeyPrefix::all();
    let pages: Vec<_> = list_pages(store, &prefix, ListStart::Beginning).try_collect().await.unwrap();
    let kind = |key: &str| key.split('/').nth(1).map(str::to_owned);
    let kinds = pages.iter().flatten().filter_map(|listed| kind(listed.key.as_str()));
    kinds.filter(|kind| kind != "snap" && kind != "owner" && kind != "archive").collect()
}

/// The positions of the buckets that have this object.
async fn copies(buckets: &[FaultyStore], key: &ObjectKey) -> Vec<usize> {
    let heads = join_all(buckets.iter().map(|bucket| bucket.head(key))).await;
    (0..buckets.len()).filter(|bucket| heads[*bucket].is_ok()).collect()
}

async fn start(
    zonal: &ZonalStore,
    regional: Option<Arc<dyn ObjectStore>>,
    dir: &tempfile::TempDir,
) -> (BrokerServer, TestClient) {
    let flags: &[&str] = if regional.is_some() { &["--store=memory://", ZONAL] } else { &[ZONAL] };
    let classes = Arc::new(ClassRouter::new(regional, zonal.clone()));
    let broker = start_broker_with_store(classes, dir.path(), flags).await.unwrap();
    let client = TestClient::connect(&broker).await;
    (broker, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_contains_records_of_one_storage_class() {
    let (_, zonal) = zone_buckets();
    let regional = Arc::new(InMemoryStore::new());
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start(&zonal, Some(regional.clone()), &dir).await;
    for (name, class) in [("r", Some("regional")), ("z", Some("zonal")), ("default", None)] {
        assert_eq!(create(&mut client, name, class).await, 0);
    }
    assert_eq!(produce(&mut client, &["r", "z", "default"]).await, [0, 0, 0]);
    for name in ["r", "z", "default"] {
        assert_eq!(fetch(&mut client, name).await, 1, "{name}");
    }
    assert_eq!(kinds(&*regional).await, ["wal"]);
    assert_eq!(kinds(&zonal).await, ["zonal"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zonal_topic_does_not_wait_for_a_regional_put_in_its_shard() {
    let (regional, dir) = (Arc::new(GatedStore::default()), tempfile::tempdir().unwrap());
    let (broker, mut client) = start(&zone_buckets().1, Some(regional.clone()), &dir).await;
    assert_eq!([create(&mut client, "r", None).await, create(&mut client, "z", Some("zonal")).await], [0, 0]);
    let (mut puts, mut other) = (regional.hold(StoreOperation::Put, "/wal/"), TestClient::connect(&broker).await);
    let meanwhile = async {
        let put = puts.request().await;
        assert_eq!(produce(&mut other, &["z"]).await, [0]);
        put.release();
    };
    assert_eq!(tokio::join!(produce(&mut client, &["r"]), meanwhile).0, [0]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_only_zonal_buckets_records_survive_an_unavailable_bucket() {
    let (buckets, zonal) = zone_buckets();
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start(&zonal, None, &dir).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    topic.produce_records(&mut client, 1).await;
    use StoreOperation::{Delete, Get, Head, List, Now, Put};
    for operation in [Put, Get, Head, List, Delete, Now] {
        buckets[0].inject_at_rate(operation, 1.0, StoreFault::Hang);
    }
    let response = topic.produce_records(&mut client, 1).await;
    assert_eq!((response.error_code, response.base_offset), (0, 1));
    assert_eq!(kinds(&zonal).await, ["zonal", "zonal"]);
    let refused = create(&mut client, "r", Some("regional")).await;
    assert_eq!(refused, ErrorCode::InvalidConfig.code());
    assert_eq!(create(&mut client, "j", Some("journal")).await, refused);
    broker.shut_down().await;
    // A broker starts while the bucket of its own zone is unavailable, with an empty cache.
    let (broker, mut client) = start(&zonal, None, &dir).await;
    assert_eq!(batches(&topic.fetch_partition(&mut client, 12, 0, 1 << 20).await).len(), 2);
    broker.shut_down().await;
}

/// The repair of missing copies reads the object, and writes it after garbage collection has deleted it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_written_after_its_object_was_deleted_is_deleted_too() {
    let (buckets, zonal) = zone_buckets();
    let dir = tempfile::tempdir().unwrap();
    let classes = Arc::new(ClassRouter::new(None, zonal.clone()));
    let flags = ["--compaction-delay-max=1h", "--gc-interval=1s", "--deleted-topic-retention=0s", ZONAL];
    let broker = start_broker_with_store(classes, dir.path(), &flags).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let repair = FaultGate::default();
    buckets[2].inject_put(StoreFault::Refused);
    buckets[2].inject_put(StoreFault::WaitAt(repair.clone()));
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    repair.wait_for_call().await;
    let listed = zonal.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects;
    let key = listed.into_iter().map(|object| object.key).find(|key| key.as_str().contains("/zonal/")).unwrap();
    assert_eq!(copies(&buckets, &key).await, [0, 1]);
    client.delete_topic(TOPIC).await;
    wait_until("the deletion of the object", async || copies(&buckets, &key).await.is_empty()).await;
    repair.open();
    wait_until("the late copy", async || copies(&buckets, &key).await == [2]).await;
    wait_until("the deletion of the copy", async || copies(&buckets, &key).await.is_empty()).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_storage_class_without_a_store_is_rejected() {
    let (broker, mut client, _dir) = start_broker().await;
    assert_eq!(create(&mut client, "z", Some("zonal")).await, ErrorCode::InvalidConfig.code());
    assert_eq!(create(&mut client, "x", Some("glacial")).await, ErrorCode::InvalidConfig.code());
    assert_eq!(create(&mut client, "r", Some(StorageClass::Regional.name())).await, 0);
    broker.shut_down().await;
}
