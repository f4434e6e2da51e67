//! What a schema registry does with its compacted topic: it writes a record and reads the topic until it finds it. When it
//! starts, it reads the whole topic.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{StoredBatch, records};
use tokio::time::{sleep, timeout};

use crate::support::{T0, TEST_TIMEOUT, TestClient, TestTopic, start_broker_in};

const FLAGS: &[&str] = &["--compaction-delay-max=1s", "--gc-interval=1s", "--puts-per-second=1000"];
const SCHEMAS: usize = 1000;
const SCHEMAS_PER_BATCH: usize = 5;
const RESTARTS: usize = 4;

/// One instance of the registry.
struct Registry {
    client: TestClient,
    /// The next offset to read.
    position: i64,
    /// The newest value of each key.
    values: HashMap<String, String>,
    records_read: usize,
}

impl Registry {
    /// Writes a record without a value and reads the topic until this record, to have all earlier ones.
    async fn start(client: TestClient, topic: &TestTopic) -> Registry {
        let mut registry = Registry { client, position: 0, values: HashMap::new(), records_read: 0 };
        let noop = NewRecord { value: None, ..NewRecord::new(b"noop", b"", T0) };
        registry.write(topic, &[noop]).await;
        registry
    }

    /// Writes schemas, and the global config in the same batch.
    async fn register(&mut self, topic: &TestTopic, ids: Range<usize>) {
        let config = format!("written with schema {}", ids.start);
        let written: Vec<(String, String)> =
            ids.map(|id| (schema_key(id), schema(id))).chain([("config".to_owned(), config)]).collect();
        let records = written.iter().map(|(key, value)| NewRecord::new(key.as_bytes(), value.as_bytes(), T0));
        self.write(topic, &records.collect::<Vec<_>>()).await;
        for (key, value) in &written {
            assert_eq!(self.values.get(key), Some(value));
        }
    }

    async fn write(&mut self, topic: &TestTopic, records: &[NewRecord<'_>]) {
        let written = topic.produce_batches(&mut self.client, 9, &[batch(records, &BatchOptions::default())]).await;
        assert_eq!(written.error_code, 0);
        let last = written.base_offset + records.len() as i64 - 1;
        let read = async {
            while self.position <= last {
                self.poll(topic).await;
            }
        };
        timeout(TEST_TIMEOUT, read).await.unwrap_or_else(|_| panic!("offset {last} is never reached"));
    }

    async fn poll(&mut self, topic: &TestTopic) {
        let response = topic.fetch_partition(&mut self.client, 12, self.position, 1 << 20).await;
        assert_eq!(response.error_code, 0);
        let mut rest = response.records.unwrap_or_default();
        while !rest.is_empty() {
            let batch = StoredBatch::split_from(&mut rest).unwrap();
            for record in records::iter(batch.bytes(), 1 << 20).unwrap().map(Result::unwrap) {
                let text = |bytes: bytes::Bytes| String::from_utf8(bytes.to_vec()).unwrap();
                let key = text(record.key.unwrap());
                match record.value {
                    Some(value) => self.values.insert(key, text(value)),
                    None => self.values.remove(&key),
                };
                self.records_read += 1;
            }
            self.position = batch.last_offset().0 + 1;
        }
    }
}

fn schema_key(id: usize) -> String {
    format!("schema {id}")
}

fn schema(id: usize) -> String {
    format!("{{\"type\": \"fixed\", \"name\": \"n{id}\", \"size\": {id}}}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_registry_finds_its_records_while_the_topic_is_cleaned() {
    let dir = tempfile::tempdir().unwrap();
    let (mut broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    let topic =
        TestTopic::create(&mut client, 1, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")])
            .await;
    for restart in 0..RESTARTS {
        let mut registry = Registry::start(client, &topic).await;
        let registered = restart * SCHEMAS / RESTARTS;
        for id in 0..registered {
            assert_eq!(registry.values.get(&schema_key(id)), Some(&schema(id)), "after {restart} restarts");
        }
        for id in (registered..registered + SCHEMAS / RESTARTS).step_by(SCHEMAS_PER_BATCH) {
            registry.register(&topic, id..id + SCHEMAS_PER_BATCH).await;
        }
        broker.shut_down().await;
        (broker, client) = start_broker_in(dir.path(), FLAGS).await;
    }
    // Without cleaning there were 200 configs.
    let is_cleaned = async {
        loop {
            let (started, records) = (TestClient::connect(&broker).await, SCHEMAS + 50);
            let registry = Registry::start(started, &topic).await;
            assert_eq!(registry.values.len(), SCHEMAS + 1);
            if registry.records_read < records {
                return;
            }
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(TEST_TIMEOUT, is_cleaned).await.expect("the topic is cleaned");
    broker.shut_down().await;
}
