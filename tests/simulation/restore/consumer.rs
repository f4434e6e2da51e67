//! Consumers that keep their positions through all restores, and the final scans.

use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse};
use kafka_protocol::protocol::StrBytes;
use milepost_wire::protocol::ErrorCode;
use tokio::time::sleep;

use super::Run;
use super::history::{Log, ReadRecord};
use crate::compacted::visible_records;
use crate::connection::SimulatedConnection;
use crate::producer::BACKOFF;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads until the final scans begin. Then compares what it has received with a scan from the beginning.
pub async fn consume_and_check(run: &Run, reads_committed: bool) {
    let mut consumer = Consumer::new(run, reads_committed);
    run.cluster.wait_for_topics().await;
    while !run.cluster.is_scanning.get() {
        consumer.poll().await;
    }
    let mut scanner = Consumer::new(run, reads_committed);
    while !scanner.poll().await {}
    while !consumer.poll().await {}
    let history = run.history.borrow();
    for (partition, (log, received)) in (0..).zip(scanner.logs.iter().zip(&consumer.logs)) {
        if reads_committed {
            let result = history.check_log(run, partition, log).and_then(|()| history.check_committed(received));
            run.check(result.map_err(|violation| format!("{violation} (partition {partition})")));
        }
        if let Some(skipped) = log.iter().find(|(offset, _)| !received.contains_key(offset)) {
            run.report(format!("R8: a consumer has skipped {skipped:?} of partition {partition}"));
        }
    }
}

struct Consumer<'a> {
    run: &'a Run,
    reads_committed: bool,
    connection: Option<Rc<SimulatedConnection>>,
    positions: Vec<i64>,
    logs: Vec<Log>,
}

impl Consumer<'_> {
    fn new(run: &Run, reads_committed: bool) -> Consumer<'_> {
        let count = run.cluster.setup.partitions() as usize;
        Consumer { run, reads_committed, connection: None, positions: vec![0; count], logs: vec![Log::new(); count] }
    }

    /// Returns whether all positions are at the high watermarks. Changes the broker after an error.
    async fn poll(&mut self) -> bool {
        sleep(BACKOFF).await;
        let Some(response) = self.fetch().await else { return false };
        let mut ended = 0;
        for topic in response.responses {
            let first = self.run.cluster.setup.first_partition(&topic.topic);
            for fetched in topic.partitions {
                let is_at_end = self.receive(first + fetched.partition_index, fetched);
                ended += usize::from(self.run.check(is_at_end) == Some(true));
            }
        }
        ended == self.positions.len()
    }

    async fn fetch(&mut self) -> Option<FetchResponse> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => SimulatedConnection::open(self.run.cluster.random_broker(), "consumer").await.ok()?,
        };
        let setup = self.run.cluster.setup;
        let topics = setup.topics.iter().map(|&name| {
            let partitions = (0..setup.topic_partitions).map(|index| {
                FetchPartition::default()
                    .with_partition(index)
                    .with_fetch_offset(self.positions[(setup.first_partition(name) + index) as usize])
                    .with_partition_max_bytes(1 << 20)
            });
            let name = StrBytes::from_static_str(name).into();
            FetchTopic::default().with_topic(name).with_partitions(partitions.collect())
        });
        let request = FetchRequest::default()
            .with_isolation_level(self.reads_committed.into())
            .with_max_wait_ms(500)
            .with_min_bytes(1)
            .with_topics(topics.collect());
        let response = connection.send_request(ApiKey::Fetch, 11, &request, REQUEST_TIMEOUT).await.ok()?;
        self.connection = Some(connection);
        Some(response)
    }

    fn receive(&mut self, partition: i32, fetched: PartitionData) -> Result<bool, String> {
        let position = &mut self.positions[partition as usize];
        if fetched.error_code == ErrorCode::OffsetOutOfRange.code() {
            return Err(format!("R8: offset {position} of partition {partition} is out of range"));
        }
        if fetched.error_code != 0 {
            self.connection = None;
            return Ok(false);
        }
        let high_watermark = fetched.high_watermark;
        for (offset, header, record) in visible_records(fetched, position)? {
            let value = String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned();
            let record = ReadRecord { value, leader_epoch: header.leader_epoch.0, timestamp: record.timestamp };
            self.run.history.borrow_mut().record_read(partition, offset, &record)?;
            self.run.cluster.history.read_count.update(|count| count + 1);
            self.logs[partition as usize].insert(offset, record.value);
        }
        Ok(*position >= high_watermark)
    }
}
