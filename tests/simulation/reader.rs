//! Consumers that each read from one broker only, and a client that requests end offsets.

mod slow;
mod zone;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    ApiKey, BrokerId, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
};
use kafka_protocol::protocol::StrBytes;
use milepost_base::runtime::now_ms;
use milepost_types::Offset;
use milepost_wire::batch::{BatchError, BatchHeader, BatchRules, ValidBatch, records, validate};
use milepost_wire::protocol::ErrorCode;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, timeout};

pub use self::zone::ZoneReader;
use crate::cluster::{RETENTION_MS, Setup, SimulatedCluster};
use crate::connection::{ConnectionLost, SimulatedConnection};
use crate::store::SimulatedStoreFault;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const BACKOFF: Duration = Duration::from_millis(100);

/// The request failed, or the response contains an error. Retry after a pause.
struct FetchFailed;

impl From<ConnectionLost> for FetchFailed {
    fn from(_: ConnectionLost) -> FetchFailed {
        FetchFailed
    }
}

pub struct BrokerReader {
    cluster: Rc<SimulatedCluster>,
    broker: i32,
    connection: Option<Rc<SimulatedConnection>>,
    /// The partitions to fetch.
    partitions: BTreeSet<i32>,
    /// The first offset that was read from each partition, if it is not 0.
    starts: BTreeMap<i32, i64>,
    /// The values of each partition by offset, from its start to the position.
    logs: BTreeMap<i32, BTreeMap<i64, String>>,
    /// High watermark and last stable offset of each partition.
    watermarks: BTreeMap<i32, (i64, i64)>,
}

impl BrokerReader {
    /// Reads new records until production has ended.
    pub async fn tail(cluster: Rc<SimulatedCluster>, broker: i32) {
        let mut reader = BrokerReader::new(cluster.clone(), broker);
        cluster.wait_for_topics().await;
        while cluster.is_producing.get() && !cluster.is_removed(broker) {
            if cluster.has_slow_readers.get() {
                reader.tail_slowly().await;
            } else if reader.fetch().await.is_err() {
                sleep(BACKOFF).await;
            }
        }
    }

    /// Reads everything from the beginning again and again, while pointers are compacted and objects deleted.
    pub async fn read_repeatedly(cluster: Rc<SimulatedCluster>, brokers: Vec<i32>) {
        cluster.wait_for_topics().await;
        while cluster.is_producing.get() && !cluster.has_slow_readers.get() {
            let broker = *brokers.choose(&mut rand::rng()).expect("a zone has brokers");
            let mut reader = BrokerReader::new(cluster.clone(), broker);
            let ends: Vec<i64> =
                (0..cluster.setup.partitions()).map(|partition| cluster.history.end_offset(partition)).collect();
            let is_behind = |reader: &BrokerReader| (0..).zip(&ends).any(|(p, end)| reader.position(p) < *end);
            while cluster.is_producing.get() && !cluster.is_removed(broker) && is_behind(&reader) {
                if reader.fetch().await.is_err() {
                    sleep(BACKOFF).await;
                }
            }
            sleep(Duration::from_millis(rand::rng().random_range(100..2_000))).await;
        }
    }

    /// Reads all partitions from the beginning up to the highest offset that any client received, and checks the
    /// records. Retries until `time_max` has passed.
    pub async fn scan(cluster: Rc<SimulatedCluster>, broker: i32, time_max: Duration) {
        let mut reader = BrokerReader::new(cluster.clone(), broker);
        let read_all = async {
            while (0..cluster.setup.partitions())
                .any(|partition| reader.position(partition) < cluster.history.end_offset(partition))
            {
                if reader.fetch().await.is_err() {
                    sleep(BACKOFF).await;
                }
            }
        };
        if timeout(time_max, read_all).await.is_err() {
            let progress = (0..cluster.setup.partitions())
                .map(|p| format!("{}/{}", reader.position(p), cluster.history.end_offset(p)));
            let progress: Vec<String> = progress.collect();
            let violation = format!("A5: broker {broker} did not serve all records in time: {progress:?}");
            cluster.history.report_violation(violation);
            return;
        }
        for partition in 0..cluster.setup.partitions() {
            let start = reader.start(partition);
            cluster.history.check_scan(broker, partition, start, reader.logs.entry(partition).or_default());
        }
    }

    fn new(cluster: Rc<SimulatedCluster>, broker: i32) -> Self {
        BrokerReader {
            partitions: (0..cluster.setup.partitions()).collect(),
            cluster,
            broker,
            connection: None,
            starts: BTreeMap::new(),
            logs: BTreeMap::new(),
            watermarks: BTreeMap::new(),
        }
    }

    fn start(&self, partition: i32) -> i64 {
        self.starts.get(&partition).copied().unwrap_or(0)
    }

    fn position(&self, partition: i32) -> i64 {
        self.logs.get(&partition).and_then(|log| log.keys().next_back()).map_or(self.start(partition), |last| last + 1)
    }

    async fn connection(&mut self) -> Result<Rc<SimulatedConnection>, ConnectionLost> {
        if let Some(connection) = self.connection.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let connection = SimulatedConnection::open(self.broker, "reader").await?;
        self.connection = Some(connection.clone());
        Ok(connection)
    }

    async fn fetch(&mut self) -> Result<(), FetchFailed> {
        let request = self.fetch_request();
        self.send_fetch(&request).await.map(drop)
    }

    /// Returns the id of the fetch session.
    async fn send_fetch(&mut self, request: &FetchRequest) -> Result<i32, FetchFailed> {
        let connection = self.connection().await?;
        let response: FetchResponse = connection.send_request(ApiKey::Fetch, 11, request, REQUEST_TIMEOUT).await?;
        let setup = self.cluster.setup;
        let mut has_error = response.error_code != 0;
        let partitions = response.responses.into_iter().flat_map(|topic| {
            let first = setup.first_partition(&topic.topic);
            topic.partitions.into_iter().map(move |partition| (first + partition.partition_index, partition))
        });
        for (partition, fetched) in partitions {
            if fetched.error_code != 0 {
                has_error = true;
                if fetched.error_code == ErrorCode::OffsetOutOfRange.code() && setup.has_retention(partition) {
                    self.continue_at_log_start(partition, &connection).await?;
                } else if fetched.error_code == ErrorCode::OffsetOutOfRange.code() {
                    let position = self.position(partition);
                    self.report_violation(format!("partition {partition}: offset {position} is out of range"));
                }
                continue;
            }
            self.check_watermarks(partition, fetched.high_watermark, fetched.last_stable_offset);
            self.record_batches(partition, fetched.records.unwrap_or_default());
        }
        if has_error { Err(FetchFailed) } else { Ok(response.session_id) }
    }

    fn fetch_request(&self) -> FetchRequest {
        let setup = self.cluster.setup;
        let topics = setup.topics.iter().map(|&name| {
            let first = setup.first_partition(name);
            let partitions = self.partitions.range(first..first + setup.topic_partitions).map(|&partition| {
                FetchPartition::default()
                    .with_partition(partition - first)
                    .with_fetch_offset(self.position(partition))
                    .with_partition_max_bytes(1 << 20)
            });
            let name = StrBytes::from_static_str(name).into();
            FetchTopic::default().with_topic(name).with_partitions(partitions.collect())
        });
        FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(500)
            .with_min_bytes(1)
            .with_max_bytes(8 << 20)
            .with_topics(topics.collect())
    }

    /// The records at the position have expired.
    async fn continue_at_log_start(
        &mut self,
        partition: i32,
        connection: &Rc<SimulatedConnection>,
    ) -> Result<(), FetchFailed> {
        let request = list_offset_request(self.cluster.setup, partition, -2);
        let response: ListOffsetsResponse =
            connection.send_request(ApiKey::ListOffsets, 6, &request, REQUEST_TIMEOUT).await?;
        let log_start = &response.topics[0].partitions[0];
        if log_start.error_code != 0 {
            return Err(FetchFailed);
        }
        if log_start.offset <= self.position(partition) {
            let position = self.position(partition);
            self.report_violation(format!("partition {partition}: {position} is out of range of {log_start:?}"));
        }
        // With a wrong date of the store, records expire at any time.
        if !self.cluster.store.counts().contains_key(&SimulatedStoreFault::WrongDate) {
            self.cluster.history.check_log_start(partition, log_start.offset, now_ms() - RETENTION_MS);
        }
        self.starts.insert(partition, log_start.offset);
        self.logs.remove(&partition);
        Ok(())
    }

    /// D3: high watermark and last stable offset never decrease, not even after a restart of the broker.
    fn check_watermarks(&mut self, partition: i32, high: i64, stable: i64) {
        let before = self.watermarks.insert(partition, (high, stable)).unwrap_or((0, 0));
        let (high_before, stable_before) = before;
        if high < high_before || stable < stable_before || stable > high {
            let after = (high, stable);
            self.report_violation(format!("D3: partition {partition}: watermarks {before:?}, then {after:?}"));
        }
    }

    fn record_batches(&mut self, partition: i32, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        let batches = match validate_as_produced(bytes) {
            Ok(batches) => batches,
            Err(error) => return self.report_violation(format!("A14: partition {partition}: {error}")),
        };
        for (header, batch) in batches {
            for record in records::iter(batch.bytes(), 1 << 20).expect("the batch is valid").map_while(Result::ok) {
                let offset = header.base_offset + i64::from(record.offset_delta);
                let position = self.position(partition);
                if offset < Offset(position) {
                    continue;
                }
                if offset > Offset(position) {
                    self.report_violation(format!("A6: partition {partition}: offset {offset}, expected {position}"));
                }
                let value = String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned();
                self.cluster.history.record_read(partition, offset.0, &value, header.leader_epoch.0, record.timestamp);
                self.logs.entry(partition).or_default().insert(offset.0, value);
            }
        }
    }

    fn report_violation(&self, violation: String) {
        self.cluster.history.report_violation(format!("reader of broker {}: {violation}", self.broker));
    }
}

/// D1: an end offset from any broker is above all offsets that were acknowledged before the request.
pub async fn check_end_offsets(cluster: Rc<SimulatedCluster>) {
    cluster.wait_for_topics().await;
    while cluster.is_producing.get() {
        let broker = cluster.random_broker();
        let partition = rand::rng().random_range(0..cluster.setup.partitions());
        let started = Instant::now();
        if let Ok(connection) = SimulatedConnection::open(broker, "lister").await {
            let acked = cluster.history.last_acked_offset(partition);
            let request = list_offset_request(cluster.setup, partition, -1);
            let response =
                connection.send_request::<_, ListOffsetsResponse>(ApiKey::ListOffsets, 6, &request, REQUEST_TIMEOUT);
            if let Ok(response) = response.await {
                let end = &response.topics[0].partitions[0];
                if end.error_code == 0 && acked.is_some_and(|acked| end.offset <= acked) {
                    let end = format!("broker {broker} partition {partition}: end offset {}", end.offset);
                    cluster.history.report_violation(format!("D1: {end}, but {acked:?} was acknowledged"));
                }
            }
        }
        sleep(Duration::from_millis(200).saturating_sub(started.elapsed())).await;
    }
}

fn list_offset_request(setup: Setup, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let (name, index) = setup.topic_partition(partition);
    let requested = ListOffsetsPartition::default().with_partition_index(index).with_timestamp(timestamp);
    let topic =
        ListOffsetsTopic::default().with_name(StrBytes::from_static_str(name).into()).with_partitions(vec![requested]);
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic])
}

/// Splits fetched records into batches, with the headers as the broker sent them. A14: apart from the base offset,
/// which the checksum does not cover, each batch is unchanged since it was produced.
fn validate_as_produced(mut bytes: Bytes) -> Result<Vec<(BatchHeader, ValidBatch)>, BatchError> {
    let rules = BatchRules { message_bytes_max: usize::MAX, ..BatchRules::default() };
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        let header = BatchHeader::peek(&bytes)?;
        let mut produced = BytesMut::from(&bytes.split_to(header.total_len)[..]);
        produced[..size_of::<i64>()].fill(0);
        batches.extend(validate(produced.freeze(), &rules)?.into_iter().map(|batch| (header, batch)));
    }
    Ok(batches)
}
