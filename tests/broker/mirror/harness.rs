//! Requests of `milepost mirror`, and reads of copies.

use std::net::SocketAddr;
use std::path::Path;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_types::{LeaderEpoch, Producer};
use milepost_wire::batch::build::{BatchOptions, end_transaction_marker, write_crc};
use milepost_wire::batch::{BatchHeader, HEADER_BYTES};
use serde_json::{Value, json};
use tokio::time::{Duration, Instant, sleep};

use super::scripted_source::ScriptedSource;
use crate::restore::harness::{Broker, Bucket, topic};
use crate::support::{T0, TEST_TIMEOUT, TOPIC, TestClient, TestTopic, record_batch, str_bytes, wait_until};

const MIRROR_TAG: i32 = 19_800;

pub trait MirrorClient {
    async fn try_mirror(&mut self, request: Value) -> Result<Value, String>;

    async fn mirror(&mut self, request: Value) -> Value {
        self.try_mirror(request).await.unwrap()
    }

    /// With all topics and groups.
    async fn create_mirror(&mut self, name: &str) {
        let options = json!({ "topics": ".*", "groups": ".*", "acls": true });
        self.mirror(json!({ "create": { "mirror": name, "options": options, "dry_run": false } })).await;
    }

    async fn pause_mirror(&mut self, is_paused: bool) {
        self.mirror(json!({ "alter": { "mirror": "old", "options": { "is_paused": is_paused } } })).await;
    }

    async fn start_promotion(&mut self, topics: &str, force: bool) {
        self.mirror(json!({ "promote": { "topics": topics, "force": force, "quiet_ms": 0, "ignored_groups": [] } }))
            .await;
    }

    async fn promote(&mut self, topic: &str, force: bool) -> Value {
        self.start_promotion(topic, force).await;
        self.wait_for_topic(topic, |topic| topic["state"] == "promoted").await
    }

    async fn demote(&mut self, topic: &str) {
        self.mirror(json!({ "demote": { "topics": topic } })).await;
        self.wait_for_topic(topic, |topic| topic["state"] == "read_only").await;
    }

    /// Returns what `find` has found in the reports of the mirrors.
    async fn wait_for_report(&mut self, find: impl Fn(&[Value]) -> Option<Value>) -> Value {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let report = self.mirror(json!({ "describe": {} })).await;
            if let Some(found) = find(report["mirrors"].as_array().unwrap()) {
                return found;
            }
            assert!(Instant::now() < deadline, "{report:#}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn wait_for_topic(&mut self, name: &str, matches: impl Fn(&Value) -> bool) -> Value {
        self.wait_for_report(|mirrors| {
            let mut topics = mirrors.iter().flat_map(|mirror| mirror["topics"].as_array().unwrap());
            topics.find(|topic| topic["name"] == name && matches(topic)).cloned()
        })
        .await
    }

    async fn wait_for_problem(&mut self, text: &str) {
        self.wait_for_report(|mirrors| mirrors.iter().find(|mirror| mentions(&mirror["problems"], text)).cloned())
            .await;
    }

    async fn wait_for_failure(&mut self, name: &str, reason: &str) {
        let topic = self.wait_for_topic(name, |topic| topic["state"] == "failed").await;
        assert!(mentions(&topic["problems"], reason), "{topic}");
    }

    /// Of partition 0 of [`TOPIC`].
    async fn wait_for_offset(&mut self, timestamp: i64, offset: i64);

    async fn wait_for_end(&mut self, offset: i64) {
        self.wait_for_offset(-1, offset).await;
    }

    async fn fetch_committed(&mut self, offset: i64) -> PartitionData;

    /// Of the group `g`, in partition 0 of [`TOPIC`].
    async fn commit(&mut self, offset: i64);
}

impl MirrorClient for TestClient {
    async fn try_mirror(&mut self, request: Value) -> Result<Value, String> {
        let field = Bytes::from(request.to_string());
        let request = IncrementalAlterConfigsRequest::default().with_unknown_tagged_field(MIRROR_TAG, field);
        let response: IncrementalAlterConfigsResponse =
            self.request(ApiKey::IncrementalAlterConfigs, 1, &request).await;
        serde_json::from_slice(&response.unknown_tagged_fields[&MIRROR_TAG]).unwrap()
    }

    async fn wait_for_offset(&mut self, timestamp: i64, offset: i64) {
        wait_until(&format!("offset {offset}"), async || topic().list_offsets(self, timestamp).await.offset == offset)
            .await;
    }

    async fn fetch_committed(&mut self, offset: i64) -> PartitionData {
        let request = topic().fetch_request(12, offset, 1 << 20, 0).with_isolation_level(1);
        let response: FetchResponse = self.request(ApiKey::Fetch, 12, &request).await;
        response.responses[0].partitions[0].clone()
    }

    async fn commit(&mut self, offset: i64) {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic =
            OffsetCommitRequestTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default().with_group_id(str_bytes("g").into()).with_topics(vec![topic]);
        let response: OffsetCommitResponse = self.request(ApiKey::OffsetCommit, 8, &request).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }
}

pub fn mentions(texts: &Value, part: &str) -> bool {
    texts.as_array().unwrap().iter().any(|text| text.as_str().unwrap().contains(part))
}

pub fn write_source_file(directory: &Path, name: &str, address: SocketAddr) {
    std::fs::write(directory.join(format!("{name}.properties")), format!("bootstrap.servers={address}\n")).unwrap();
}

/// Its source files are in the directory of its bucket.
pub async fn start_target(flags: &[&str]) -> Broker {
    let bucket = Bucket::new();
    let sources = format!("--mirror-sources-dir={}", bucket.dir.path().display());
    bucket.with_flags(&[flags, &[&sources]].concat()).start().await
}

/// A broker with the mirror `old`.
pub async fn mirror_of(source: &ScriptedSource, flags: &[&str]) -> Broker {
    let mut target = start_target(flags).await;
    write_source_file(target.bucket.dir.path(), "old", source.address);
    target.client.create_mirror("old").await;
    target
}

/// Partition 0 of a topic with any name.
pub fn named(broker: &BrokerServer, name: &str) -> TestTopic {
    TestTopic::with_id(broker.cluster().view().topic_by_name(name).unwrap().id.into())
}

/// The batches of partition 0 of [`TOPIC`], from this offset on.
pub async fn read_batches(client: &mut TestClient, mut offset: i64) -> Vec<Bytes> {
    let mut batches = Vec::new();
    loop {
        let response = topic().fetch_partition(client, 12, offset, 1 << 20).await;
        assert_eq!(response.error_code, 0);
        let mut rest = response.records.unwrap_or_default();
        if offset >= response.high_watermark {
            return batches;
        }
        while let Ok(header) = BatchHeader::peek(&rest) {
            offset = header.base_offset.0 + i64::from(header.last_offset_delta) + 1;
            batches.push(rest.split_to(header.total_len));
        }
    }
}

pub fn plain(records: i64) -> Bytes {
    record_batch(records, &BatchOptions::default())
}

pub fn transactional(id: i64, records: i64) -> Bytes {
    let producer = Producer { id, epoch: 2 };
    record_batch(records, &BatchOptions { producer, base_sequence: 0, transactional: true, ..BatchOptions::default() })
}

pub fn marker(id: i64, commit: bool) -> Bytes {
    end_transaction_marker(Producer { id, epoch: 2 }, commit, LeaderEpoch(5), T0)
}

/// The batch with other bytes in its header, and a valid CRC.
pub fn with_header(batch: Bytes, position: usize, bytes: &[u8]) -> Bytes {
    let mut batch = batch.to_vec();
    batch[position..position + bytes.len()].copy_from_slice(bytes);
    write_crc(&mut batch);
    batch.into()
}

/// As log cleaning leaves it.
pub fn emptied(batch: Bytes) -> Bytes {
    with_header(with_header(batch.slice(..HEADER_BYTES), 8, &49i32.to_be_bytes()), 57, &[0; 4])
}
