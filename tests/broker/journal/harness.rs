//! Brokers that can be killed and frozen: each has its own runtime with one thread. Broker n is in zone n, and its backup is
//! the next one.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost::broker::BrokerServer;
use milepost_base::config::Config;
use milepost_storage::fault::StoreOperation::Put;
use milepost_storage::{InMemoryStore, ObjectKey};
use milepost_wire::batch::StoredBatch;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;

use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::garbage_collection::keys;
use crate::support::gated_store::{Gate, GatedStore};
use crate::support::transactional_client::BROKER_ARGS;
use crate::support::{T0, TOPIC, TestClient, TestCluster, TestTopic, config, wait_for_metadata, wait_until};

pub const CLASS: &str = "milepost.storage.class";
pub const JOURNAL: (&str, &str) = (CLASS, "journal");
/// The end of the key of a segment.
pub const SEGMENT: &str = ".8192";

pub fn topic() -> TestTopic {
    TestTopic::with_id(Uuid::nil())
}

pub struct Brokers {
    pub configs: Vec<Config>,
    pub stores: Vec<Arc<GatedStore>>,
    running: Vec<Option<(BrokerServer, Runtime)>>,
    _directories_and_ports: TestCluster,
}

impl Brokers {
    /// Brokers 0 to 2 run, and have all replicas. Brokers 3 and 4 can be started.
    pub async fn start(topic_config: (&'static str, &'static str), flags: &[&str]) -> Brokers {
        let (cluster, objects) = (TestCluster::new(5), Arc::new(InMemoryStore::new()));
        let configs = (0..5).map(|n| {
            let mut all = cluster.flags(n, &format!("z{n}"), &[0, 1, 2]);
            all.extend(flags.iter().chain(BROKER_ARGS).map(|flag| flag.to_string()));
            config(&cluster.data_dir(n), &all)
        });
        let mut brokers = Brokers {
            configs: configs.collect(),
            stores: (0..5).map(|_| Arc::new(GatedStore::new(objects.clone()))).collect(),
            running: (0..5).map(|_| None).collect(),
            _directories_and_ports: cluster,
        };
        brokers.launch(&[0]).await;
        brokers.launch(&[1, 2]).await;
        let root = brokers.server(0).cluster().root();
        wait_until("three voters", async || root.voters().len() == 3 && !root.is_joint()).await;
        TestTopic::create_replicated(&mut brokers.client(0).await, 1, 3, &[topic_config, ("retention.ms", "-1")]).await;
        for n in 0..3 {
            let mut client = brokers.client(n).await;
            wait_until("the topic", async || topic().list_offsets(&mut client, -1).await.error_code == 0).await;
        }
        brokers
    }

    pub async fn launch(&mut self, brokers: &[usize]) {
        let starts = brokers.iter().map(|&n| {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            let (handle, store, config) = (runtime.handle().clone(), self.stores[n].clone(), self.configs[n].clone());
            (
                n,
                tokio::task::spawn_blocking(move || handle.block_on(BrokerServer::start_with_store(store, config))),
                runtime,
            )
        });
        for (n, start, runtime) in starts.collect::<Vec<_>>() {
            self.running[n] = Some((start.await.unwrap().unwrap(), runtime));
        }
        self.wait_for_alive().await;
    }

    /// Until each running broker knows which others run.
    pub async fn wait_for_alive(&self) {
        let count = self.running.iter().flatten().count();
        for (server, _) in self.running.iter().flatten() {
            wait_for_metadata(server, |view| view.brokers().filter(|broker| broker.alive).count() == count).await;
        }
    }

    pub fn server(&self, n: usize) -> &BrokerServer {
        &self.running[n].as_ref().unwrap().0
    }

    /// A client in the zone of broker 0.
    pub async fn client(&self, n: usize) -> TestClient {
        TestClient::connect_as(self.server(n), "test,zone=z0").await
    }

    /// The data directory stays locked, so the broker continues with a copy of it.
    pub fn kill(&mut self, n: usize) {
        let (_server, runtime) = self.running[n].take().unwrap();
        std::thread::spawn(move || drop(runtime)).join().unwrap();
        let old = self.configs[n].data_dir.clone();
        let new = self.replace_disk(n);
        assert!(std::process::Command::new("cp").arg("-r").args([old, new]).status().unwrap().success());
    }

    pub fn replace_disk(&mut self, n: usize) -> PathBuf {
        let config = &mut self.configs[n];
        config.data_dir.as_mut_os_string().push("+");
        config.journal_dir = config.data_dir.join("journal");
        config.data_dir.clone()
    }

    pub fn stop(&mut self, n: usize) -> tokio::task::JoinHandle<()> {
        let (server, runtime) = self.running[n].take().unwrap();
        tokio::task::spawn_blocking(move || runtime.block_on(server.shut_down()))
    }

    /// Until the result is dropped.
    pub fn freeze(&self, n: usize) -> mpsc::SyncSender<()> {
        let (thaw, frozen) = mpsc::sync_channel(0);
        self.running[n].as_ref().unwrap().1.spawn(async move { frozen.iter().count() });
        thaw.send(()).unwrap();
        thaw
    }

    pub fn hold_puts(&self, part: &'static str) -> Vec<Gate> {
        self.stores.iter().map(|store| store.hold(Put, part)).collect()
    }

    /// For a write after which the same journals must stay in use. On a busy machine a PUT can overtake a sync, and the writer then
    /// avoids that journal for seconds.
    pub async fn on_two_disks<T>(&self, write: impl Future<Output = T>) -> T {
        let _puts = self.hold_puts(SEGMENT);
        write.await
    }

    pub async fn keys(&self, part: &str) -> Vec<ObjectKey> {
        keys(&*self.stores[0].objects, part).await
    }

    pub fn files(&self, n: usize) -> Vec<PathBuf> {
        std::fs::read_dir(&self.configs[n].journal_dir)
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path())
            .collect()
    }

    pub async fn wait_for_uploads(&self) {
        wait_until("empty journals", async || (0..5).all(|n| self.running[n].is_none() || self.files(n).is_empty()))
            .await;
    }

    pub async fn set_class(&self, class: &'static str) {
        assert_eq!(alter(&mut self.client(0).await, TOPIC_RESOURCE, TOPIC, (CLASS, SET, class)).await, 0);
        wait_for_metadata(self.server(0), |view| view.topic_by_name(TOPIC).unwrap().configs[CLASS] == class).await;
    }

    /// Produces a batch for each letter, which is its key.
    pub async fn write(&self, n: usize, keys: &str) {
        let mut client = self.client(n).await;
        for key in keys.chars() {
            send(&mut client, -1, key).await;
            receive(&mut client).await.unwrap();
        }
    }

    /// The keys that one Fetch returns, or its error.
    pub async fn read(&self, n: usize) -> Result<String, i16> {
        let response = topic().fetch_partition(&mut self.client(n).await, 12, 0, 1 << 20).await;
        let (mut rest, mut keys) = (response.records.unwrap_or_default(), String::new());
        while !rest.is_empty() {
            let batch = StoredBatch::split_from(&mut rest).unwrap();
            let records = batch.records(1 << 20).unwrap();
            keys.extend(
                records
                    .iter()
                    .map(|record| char::from(record.unwrap().key.unwrap()[0]))
                    .filter(char::is_ascii_alphabetic),
            );
        }
        if response.error_code == 0 { Ok(keys) } else { Err(response.error_code) }
    }

    pub async fn expect(&self, n: usize, keys: &str) {
        wait_until(keys, async || {
            self.read(n).await.is_ok_and(|read| {
                read.len() >= keys.len() && {
                    assert_eq!(read, keys);
                    true
                }
            })
        })
        .await;
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        self.running.drain(..).flatten().for_each(|(_, runtime)| runtime.shutdown_background());
    }
}

pub async fn send(client: &mut TestClient, acks: i16, key: char) {
    let batches = [batch(&[NewRecord::new(&[key as u8], b"value", T0)], &BatchOptions::default())];
    client.send(ApiKey::Produce, 9, &topic().produce_request(9, acks, &batches).with_timeout_ms(60_000)).await;
}

/// The offset, or the error.
pub async fn receive(client: &mut TestClient) -> Result<i64, i16> {
    let response: ProduceResponse = client.receive(ApiKey::Produce, 9).await;
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code == 0 { Ok(partition.base_offset) } else { Err(partition.error_code) }
}
