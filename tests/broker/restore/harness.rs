//! A bucket, and the brokers that use it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost::broker::BrokerServer;
use milepost_admin::restore::{self, RestoreError, RestoreOptions, RestoreReport};
use milepost_base::config::Config;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::{ConfigResourceId, RootEntry};
use milepost_cluster::replica::LocalShard;
use milepost_shard::PartitionState;
use milepost_storage::fault::StoreOperation::Put;
use milepost_storage::{DirectoryStore, ObjectKey, ObjectStore};
use milepost_types::Partition;
use milepost_wire::batch::StoredBatch;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use tempfile::TempDir;
use uuid::Uuid;

use crate::commands::Shell;
use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::garbage_collection::keys;
use crate::support::gated_store::{Gate, GatedStore};
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient};
use crate::support::{
    GROUP_KEY, ReservedPort, T0, TEST_TIMEOUT, TOPIC, TRANSACTION_KEY, TestClient, TestTopic, config, wait_until,
};

pub const SEGMENTS: &str = "/archive/log/";
pub const CHECKPOINTS: &str = "/archive/state/";
pub const WRITE_AHEAD: &str = "/wal/";
pub const ARCHIVE_ENABLE: &str = "milepost.archive.enable";

pub fn execute() -> RestoreOptions {
    RestoreOptions { execute: true, fence_wait: Some(Duration::ZERO), ..RestoreOptions::default() }
}

pub fn accept_loss() -> RestoreOptions {
    RestoreOptions { accept_loss: true, ..execute() }
}

/// For requests that name [`TOPIC`].
pub fn topic() -> TestTopic {
    TestTopic::with_id(Uuid::nil())
}

/// A store, and the flags of its brokers and restores.
#[derive(Clone)]
pub struct Bucket {
    pub store: Arc<GatedStore>,
    pub dir: Arc<TempDir>,
    flags: Vec<String>,
    /// A restore connects to the former brokers, so their ports stay reserved.
    ports: Arc<Mutex<Vec<ReservedPort>>>,
}

impl Bucket {
    pub fn new() -> Bucket {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Bucket { store: Arc::default(), dir, flags: Vec::new(), ports: Arc::default() }
    }

    /// The same store with other flags.
    pub fn with_flags(&self, flags: &[&str]) -> Bucket {
        Bucket { flags: flags.iter().map(|flag| flag.to_string()).collect(), ..self.clone() }
    }

    /// With a new data directory and internal port.
    pub fn config(&self) -> Config {
        let (port, dir) = (ReservedPort::new(), self.dir.path());
        let data_dir = dir.join(port.number.to_string());
        let listen = format!("--internal-listen=127.0.0.1:{}", port.number);
        let store = format!("--store=file://{}/store", dir.display());
        self.ports.lock().unwrap().push(port);
        let mut flags = vec![listen.as_str(), store.as_str(), "--archive-interval=1h"];
        flags.extend_from_slice(BROKER_ARGS);
        flags.extend(self.flags.iter().map(String::as_str));
        config(&data_dir, &flags)
    }

    pub async fn start(&self) -> Broker {
        self.start_with(self.config()).await
    }

    pub async fn start_with(&self, config: Config) -> Broker {
        let server = BrokerServer::start_with_store(self.store.clone(), config.clone()).await.unwrap();
        let mut client = TestClient::connect(&server).await;
        if server.cluster().view().topic_by_name(TOPIC).is_some() {
            wait_until("the shard", async || topic().list_offsets(&mut client, -1).await.error_code == 0).await;
        }
        Broker { server, client, config, bucket: self.clone() }
    }

    /// Starts a new cluster whose archive has [`TOPIC`] with these records.
    pub async fn create(&self, keys: &str) -> Broker {
        let mut broker = self.start().await;
        TestTopic::create(&mut broker.client, 1, &[("retention.ms", "-1")]).await;
        broker.write(keys).await;
        broker.archive().await;
        broker
    }

    /// The bucket of a lost cluster with these records.
    pub async fn after_crash(archived: &str, tail: &str) -> Bucket {
        let mut broker = Bucket::new().create(archived).await;
        let _segments = broker.bucket.hold_segments();
        broker.write(tail).await;
        broker.crash().await
    }

    pub fn hold_segments(&self) -> Gate {
        self.store.hold(Put, SEGMENTS)
    }

    pub async fn keys(&self, part: &str) -> Vec<ObjectKey> {
        keys(&*self.store.objects, part).await
    }

    pub async fn wait_for_deletion(&self, key: &ObjectKey) {
        wait_until("a deletion", async || self.store.head(key).await.is_err()).await;
    }

    /// Has the same URL, and no gates.
    pub async fn copy(&self) -> Bucket {
        let copy = Bucket { store: Arc::default(), ..self.clone() };
        self.copy_to(&*copy.store, "").await;
        copy
    }

    /// Adds the objects whose keys contain `part`, unless the target has them.
    pub async fn copy_to(&self, target: &dyn ObjectStore, part: &str) {
        for key in self.keys(part).await {
            // A running broker deletes its old claims.
            if let Ok(bytes) = self.store.objects.get(&key).await
                && target.head(&key).await.is_err()
            {
                target.put_if_absent(&key, bytes.into()).await.unwrap();
            }
        }
    }

    /// For `milepost restore`, with a copy of the objects at their URL.
    pub async fn shell(&self) -> Shell {
        let path = self.dir.path().join("store");
        self.copy_to(&DirectoryStore::open(&path).await.unwrap(), "").await;
        Shell::new(self.dir.path(), &[("MILEPOST_STORE", &format!("file://{}", path.display()))])
    }

    /// Changes a bit in each object whose key contains `part`. Returns their keys.
    pub async fn damage(&self, part: &str) -> Vec<ObjectKey> {
        let keys = self.keys(part).await;
        assert!(!keys.is_empty(), "no object has {part}");
        for key in &keys {
            let Ok(mut bytes) = self.store.objects.get(key).await.map(Vec::from) else { continue };
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            self.store.objects.delete(std::slice::from_ref(key)).await.unwrap();
            self.store.objects.put_if_absent(key, bytes::Bytes::from(bytes).into()).await.unwrap();
        }
        keys
    }

    pub async fn run(&self, options: RestoreOptions) -> Result<RestoreReport, RestoreError> {
        Box::pin(restore::run(self.store.clone(), &self.config(), &options, &|_| {})).await
    }

    /// Expects no loss.
    pub async fn verify(&self) -> RestoreReport {
        let report = self.run(RestoreOptions::default()).await.unwrap();
        assert!(report.losses.is_empty(), "{report}");
        report
    }

    pub async fn wait_until_archived(&self) {
        let is_whole = |report: RestoreReport| report.losses.is_empty() && report.tail_records == 0;
        wait_until("a whole archive", async || self.run(RestoreOptions::default()).await.is_ok_and(is_whole)).await;
    }

    /// Restores without a loss, and starts a broker.
    pub async fn restore(&self) -> Broker {
        self.run(execute()).await.unwrap();
        self.start().await
    }

    /// Also expects that the restore writes and deletes nothing.
    pub async fn expect_refusal(&self, options: RestoreOptions, cause: &str) {
        let before = self.keys("").await;
        let error = self.run(options).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error:?}");
        assert_eq!(self.keys("").await, before);
    }
}

pub struct Broker {
    pub server: BrokerServer,
    pub client: TestClient,
    pub config: Config,
    pub bucket: Bucket,
}

impl Broker {
    /// Returns the configuration for a restart.
    pub async fn stop(self) -> Config {
        drop(self.client);
        self.server.shut_down().await;
        self.config
    }

    /// Returns the bucket without the writes of the shutdown.
    pub async fn crash(self) -> Bucket {
        let bucket = self.bucket.copy().await;
        self.stop().await;
        bucket
    }

    /// Returns the number of the round that begins next.
    pub async fn request_round(&self) -> u64 {
        let cluster = self.server.cluster();
        let response =
            cluster.node().call(cluster.node_id(), rpc::ARCHIVE_ROUND, bytes::Bytes::new(), TEST_TIMEOUT).await;
        let Ok(RpcResponse::Done(round)) = RpcResponse::decode(response.unwrap()) else { panic!("not the controller") };
        rmp_serde::from_slice::<(u64, u64)>(&round).unwrap().1
    }

    /// Waits for the end of a round that begins after the call.
    pub async fn archive(&self) {
        let round = self.request_round().await;
        wait_until("a round", async || self.request_round().await > round + 1).await;
    }

    /// Produces a batch for each letter, which is its key. The timestamp is [`T0`] plus its offset.
    pub async fn write(&mut self, keys: &str) {
        for key in keys.as_bytes().chunks(1) {
            let record = NewRecord::new(key, b"value", T0 + self.client.end_offset(0).await);
            let batches = [batch(&[record], &BatchOptions::default())];
            assert_eq!(topic().produce_batches(&mut self.client, 9, &batches).await.error_code, 0);
        }
    }

    /// Key and offset of each record from this offset on, as in `a0 b1`.
    pub async fn read(&mut self, mut offset: i64) -> String {
        let mut read = Vec::new();
        loop {
            let response = topic().fetch_partition(&mut self.client, 12, offset, 1 << 20).await;
            assert_eq!(response.error_code, 0);
            let mut rest = response.records.unwrap_or_default();
            if rest.is_empty() {
                return read.join(" ");
            }
            while !rest.is_empty() {
                let batch = StoredBatch::split_from(&mut rest).unwrap();
                offset = batch.last_offset().0 + 1;
                for record in batch.records(1 << 20).unwrap().iter().map(Result::unwrap) {
                    read.push(format!("{}{}", String::from_utf8_lossy(record.key.unwrap()), record.offset.0));
                }
            }
        }
    }

    pub async fn expect_records_and_stop(mut self, records: &str) {
        assert_eq!(self.read(0).await, records);
        self.stop().await;
    }

    pub async fn set_topic_config(&mut self, name: &'static str, value: &'static str) {
        assert_eq!(alter(&mut self.client, TOPIC_RESOURCE, TOPIC, (name, SET, value)).await, 0);
    }

    /// Sets a config of all brokers, and waits for a round.
    pub async fn set_broker_config(&self, name: &str, value: &str) {
        let (cluster, resource) = (self.server.cluster(), ConfigResourceId::AllBrokers);
        let before = cluster.view().configs(&resource).cloned().unwrap_or_default();
        let mut after = before.clone();
        after.insert(name.into(), value.into());
        cluster.propose(RootEntry::AlterConfigs { resource, before, after }, TEST_TIMEOUT).await.unwrap();
        self.archive().await;
    }

    /// Those of the transactional id `x` and of the group `g`.
    pub async fn find_coordinators(&mut self) {
        for (kind, key) in [(TRANSACTION_KEY, "x"), (GROUP_KEY, "g")] {
            wait_until("a coordinator", async || self.client.find_coordinator(kind, key).await.0 == 0).await;
        }
    }

    pub fn shard(&self) -> Arc<LocalShard> {
        let id = self.server.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
        self.server.shards().get(id).unwrap()
    }

    pub fn partition(&self) -> Arc<PartitionState> {
        let topic = self.server.cluster().view().topic_by_name(TOPIC).unwrap().id;
        self.shard().replica().read(|state| state.partition(&Partition { topic, index: 0 }).unwrap().clone())
    }

    pub async fn wait_for_compaction(&self) {
        wait_until("object compaction", async || self.partition().pointers.write_ahead_totals().0 == 0).await;
    }
}
