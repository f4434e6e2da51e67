//! Damaged and missing objects, from the first failed fetch to `milepost repair`.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{ApiKey, CreateAclsRequest, CreateAclsResponse};
use milepost::broker::BrokerServer;
use milepost_security::{Operation, PatternType, PermissionType, ResourceType};
use milepost_shard::ShardState;
use milepost_storage::{InMemoryStore, ObjectKey, ObjectPaths, ObjectStore};
use milepost_wire::protocol::ErrorCode;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::commands::Shell;
use crate::garbage_collection::keys;
use crate::lifecycle::levels;
use crate::metrics::read_gauge;
use crate::support::{
    ReservedPort, TOPIC, TestClient, TestTopic, batches, start_broker_with_store, str_bytes, wait_until,
};

const STORAGE_ERROR: Result<i64, i16> = Err(ErrorCode::KafkaStorageError as i16);

struct DamagedTopic {
    broker: BrokerServer,
    client: TestClient,
    topic: TestTopic,
    store: Arc<InMemoryStore>,
    originals: Vec<(ObjectKey, Bytes)>,
    http: SocketAddr,
    _resources: (TempDir, ReservedPort),
}

impl DamagedTopic {
    /// Five objects with two records each. `change` gets those with the offsets 2 to 7 while the broker is down.
    async fn start(change: fn(Vec<u8>) -> Option<Vec<u8>>) -> DamagedTopic {
        let (dir, port, store) = (tempfile::tempdir().unwrap(), ReservedPort::new(), Arc::new(InMemoryStore::new()));
        let broker = start_broker_with_store(store.clone(), dir.path(), &[]).await.unwrap();
        let mut client = TestClient::connect(&broker).await;
        let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
        for _ in 0..5 {
            assert_eq!(topic.produce_records(&mut client, 2).await.error_code, 0);
        }
        let paths = ObjectPaths::new(broker.cluster().cluster_id(), 1).unwrap();
        let shard = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
        let state = broker.shards().get(shard).unwrap().replica().read(ShardState::clone);
        broker.shut_down().await;
        let mut originals = Vec::new();
        for pointer in state.partitions().next().unwrap().pointers.iter().skip(1).take(3) {
            let key = paths.key(pointer.object);
            let bytes = store.get(&key).await.unwrap();
            store.delete(std::slice::from_ref(&key)).await.unwrap();
            if let Some(changed) = change(bytes.to_vec()) {
                store.put_if_absent(&key, Bytes::from(changed).into()).await.unwrap();
            }
            originals.push((key, bytes));
        }
        let http = SocketAddr::from(([127, 0, 0, 1], port.number));
        let listen = format!("--metrics-listen={http}");
        let flags = ["--compaction-delay-max=1s", "--authorizer=acl", "--allow-everyone-if-no-acl-found=true", &listen];
        let broker = start_broker_with_store(store.clone(), dir.path(), &flags).await.unwrap();
        let client = TestClient::connect(&broker).await;
        DamagedTopic { broker, client, topic, store, originals, http, _resources: (dir, port) }
    }

    /// The base offset of the batch that a fetch of one byte returns, or its error code.
    async fn fetch(&mut self, offset: i64) -> Result<i64, i16> {
        let response = self.topic.fetch_partition(&mut self.client, 12, offset, 1).await;
        if response.error_code == 0 { Ok(batches(&response)[0].0) } else { Err(response.error_code) }
    }

    /// The output of the command, as an error if it fails.
    async fn repair(&self, flags: &[&str]) -> Result<String, String> {
        let bootstrap = format!("--bootstrap={}", self.broker.address());
        let output = Command::new(env!("CARGO_BIN_EXE_milepost")).args(["repair", &bootstrap]).args(flags).output();
        let output = output.await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    async fn wait_for_gauge(&self, name: &str, is_expected: fn(f64) -> bool) {
        wait_until(name, async || is_expected(read_gauge(self.http, name).await)).await;
    }

    async fn wait_for_compaction(&self) {
        wait_until("object compaction", async || !levels(&self.broker).contains(&0)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_objects_are_reported_and_consumers_and_compaction_continue_after_repair() {
    let mut test = DamagedTopic::start(|_| None).await;
    test.wait_for_gauge("milepost_damaged_objects", |objects| objects == 3.0).await;
    test.wait_for_gauge(r#"milepost_lifecycle_jobs_total{kind="compaction",result="failed"}"#, |jobs| jobs > 0.0).await;
    test.wait_for_gauge("milepost_write_ahead_pointer_age_seconds", |age| age > 0.0).await;
    let (mut console, mut page) = (TcpStream::connect(test.http).await.unwrap(), String::new());
    console.write_all(format!("GET / HTTP/1.0\r\nHost: {}\r\n\r\n", test.http).as_bytes()).await.unwrap();
    console.read_to_string(&mut page).await.unwrap();
    assert!(page.contains("Damaged or missing objects"), "{page}");
    let listed = test.repair(&[]).await.unwrap_err();
    assert!(listed.starts_with(&format!("t-0  offsets 2..3  missing  {}\n", test.originals[0].0)), "{listed}");
    assert_eq!(test.fetch(2).await, STORAGE_ERROR);

    let (key, bytes) = test.originals.pop().unwrap();
    test.store.put_if_absent(&key, bytes.into()).await.unwrap();
    assert!(test.repair(&["--accept-loss"]).await.unwrap_err().contains("--topic"));
    assert!(test.repair(&["--topic", ".*", "--accept-loss"]).await.unwrap_err().contains("empty variable"));
    test.repair(&["--topic", TOPIC, "--accept-loss"]).await.unwrap();
    // Two extents without records are before it.
    assert_eq!(test.fetch(2).await, Ok(6));
    test.wait_for_compaction().await;
    test.wait_for_gauge("milepost_write_ahead_pointer_age_seconds", |age| age == 0.0).await;
    assert_eq!(test.repair(&["--topic", TOPIC]).await.unwrap(), "no damage found\n");
    assert_eq!(read_gauge(test.http, "milepost_damaged_objects").await, 0.0);
    test.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_objects_can_be_restored_at_any_time_and_compaction_continues_after_them() {
    let mut test = DamagedTopic::start(change_a_bit).await;
    let failed = r#"milepost_lifecycle_jobs_total{kind="compaction",result="failed"}"#;
    test.wait_for_gauge(failed, |jobs| jobs > 0.0).await;
    // Release 0.2.2 copied the damage after six times `compaction_delay_max`. Attempts are at least half of that apart.
    wait_until("four attempts, and an extent with later records", async || {
        assert_eq!(test.topic.produce_records(&mut test.client, 2).await.error_code, 0);
        read_gauge(test.http, failed).await >= 4.0 && levels(&test.broker).contains(&1)
    })
    .await;
    assert_eq!([test.fetch(0).await, test.fetch(4).await, test.fetch(10).await], [Ok(0), STORAGE_ERROR, Ok(10)]);

    for (key, bytes) in &test.originals {
        test.store.delete(std::slice::from_ref(key)).await.unwrap();
        test.store.put_if_absent(key, bytes.clone().into()).await.unwrap();
    }
    test.wait_for_compaction().await;
    assert_eq!([test.fetch(2).await, test.fetch(4).await, test.fetch(6).await], [Ok(2), Ok(4), Ok(6)]);
    assert_eq!(test.repair(&["--topic", TOPIC]).await.unwrap(), "no damage found\n");
    test.broker.shut_down().await;
}

fn change_a_bit(mut object: Vec<u8>) -> Option<Vec<u8>> {
    object[65] ^= 1;
    Some(object)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn giving_up_damaged_batches_needs_the_permission_to_delete() {
    let mut test = DamagedTopic::start(change_a_bit).await;
    test.wait_for_gauge("milepost_damaged_objects", |objects| objects == 3.0).await;
    let only_read = AclCreation::default()
        .with_resource_type(ResourceType::Topic.code())
        .with_resource_name(str_bytes(TOPIC))
        .with_resource_pattern_type(PatternType::Literal.code())
        .with_principal(str_bytes("User:*"))
        .with_host(str_bytes("*"))
        .with_operation(Operation::Read.code())
        .with_permission_type(PermissionType::Allow.code());
    let request = CreateAclsRequest::default().with_creations(vec![only_read]);
    let _: CreateAclsResponse = test.client.request(ApiKey::CreateAcls, 3, &request).await;
    let listed = test.repair(&[]).await.unwrap_err();
    assert!(listed.starts_with("t-0  offsets 2..3  damaged"), "{listed}");
    let denied = test.repair(&["--topic", TOPIC, "--accept-loss"]).await.unwrap_err();
    assert!(denied.contains("the permission Delete"), "{denied}");
    assert_eq!([test.fetch(0).await, test.fetch(4).await, test.fetch(8).await], [Ok(0), STORAGE_ERROR, Ok(8)]);
    test.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_loses_nothing_that_is_still_in_the_cache() {
    let mut test = DamagedTopic::start(Some).await;
    test.wait_for_compaction().await;
    assert_eq!(test.fetch(2).await, Ok(2));
    let listed = test.store.list(&milepost_storage::KeyPrefix::all(), Default::default()).await.unwrap().objects;
    let compacted: Vec<_> = listed.into_iter().map(|o| o.key).filter(|key| key.as_str().contains("/data/")).collect();
    test.store.delete(&compacted).await.unwrap();
    let repaired = test.repair(&["--topic", TOPIC, "--accept-loss"]).await.unwrap();
    assert!(repaired.starts_with("t-0  no record lost  missing"), "{repaired}");
    assert_eq!(test.repair(&["--topic", TOPIC]).await.unwrap(), "no damage found\n");
    assert_eq!(test.fetch(2).await, Ok(2));
    test.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_gives_up_only_the_named_topic_and_keeps_the_reports_of_others() {
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::new(InMemoryStore::new()));
    let shell_of =
        |broker: &BrokerServer| Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
    let broker = start_broker_with_store(store.clone(), dir.path(), &[]).await.unwrap();
    for topic in ["invoices", "orders"] {
        shell_of(&broker).ok(&format!("topics create {topic} --partitions 1")).await;
        shell_of(&broker).feed(&format!("write {topic}"), "a\n").await;
    }
    broker.shut_down().await;
    let mut originals = Vec::new();
    for key in keys(&*store, "/wal/").await {
        originals.push((store.get(&key).await.unwrap(), key.clone()));
        store.delete(&[key]).await.unwrap();
    }
    let broker = start_broker_with_store(store.clone(), dir.path(), &[]).await.unwrap();
    let shell = shell_of(&broker);
    let output = async |line: &str| String::from_utf8(shell.run(line, b"").await.stdout).unwrap();
    wait_until("the report", async || output("repair --topic orders").await.contains("orders-0")).await;
    assert!(!output("repair --topic invoices").await.contains("orders-0"));
    wait_until("the repair", async || output("repair --topic invoices --accept-loss").await.ends_with("repaired\n"))
        .await;
    let remaining = output("repair").await;
    assert!(remaining.starts_with("orders-0  offsets 0..0") && !remaining.contains("invoices"), "{remaining}");
    for (bytes, key) in originals {
        store.put_if_absent(&key, bytes.into()).await.unwrap();
    }
    assert_eq!([shell.ok("read invoices").await, shell.ok("read orders").await], ["", "a\n"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_still_known_after_a_restart_although_nothing_reads_it_again() {
    let mut test = DamagedTopic::start(change_a_bit).await;
    test.wait_for_gauge("milepost_damaged_objects", |objects| objects == 3.0).await;
    let dir = test._resources.0.path().to_owned();
    let wait_for_file = async |ranges: usize| {
        let read = || serde_json::from_slice::<serde_json::Value>(&std::fs::read(dir.join("damage.json")).ok()?).ok();
        wait_until("the file", async || read().is_some_and(|file| file["ranges"].as_array().unwrap().len() == ranges))
            .await;
    };
    wait_for_file(3).await;
    test.broker.shut_down().await;
    // By default, object compaction reads the records only after ten minutes.
    test.broker = start_broker_with_store(test.store.clone(), &dir, &[]).await.unwrap();
    test.client = TestClient::connect(&test.broker).await;
    wait_until("the shard", async || test.fetch(8).await == Ok(8)).await;
    let listed = test.repair(&[]).await.unwrap_err();
    assert_eq!(listed.matches("  damaged  ").count(), 3, "{listed}");
    test.repair(&["--topic", TOPIC, "--accept-loss"]).await.unwrap();
    wait_for_file(0).await;
    test.broker.shut_down().await;
}
