//! Clients that move many bytes, with the timeouts and pipelines of the Java client.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use milepost_base::runtime::now_ms;
use milepost_types::Producer;
use milepost_wire::batch::BatchHeader;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::protocol::ErrorCode;
use tokio::time::{interval, sleep};

use crate::cluster::SimulatedCluster;
use crate::leaders::PartitionLeaders;
use crate::producer::{BACKOFF, RETRIABLE, init_producer_id, produce_request};
use crate::trace;

pub const TOPIC: &str = "bulk";
const IN_FLIGHT_MAX: usize = 5;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of requests decides how much CPU time a run takes.
const LINGER: Duration = Duration::from_millis(500);

/// The application of one producer, which writes one partition.
#[derive(Default)]
pub struct Load {
    pub bytes_per_second: Cell<f64>,
    pub batch_bytes_max: Cell<usize>,
    pub offered: Cell<u64>,
    pub acked: Cell<u64>,
    pub read: Cell<u64>,
    pub failed_attempts: Cell<u64>,
    /// The values of `offered` above `acked`, each with its time.
    waiting: RefCell<VecDeque<(u64, Duration)>>,
    /// The longest delivery since this was taken.
    pub latency_max: Cell<Duration>,
}

impl Load {
    pub fn oldest_age(&self) -> Duration {
        self.waiting.borrow().front().map_or(Duration::ZERO, |(_, at)| trace::now() - *at)
    }

    fn offer(&self) {
        self.offered.update(|offered| offered + (self.bytes_per_second.get() * LINGER.as_secs_f64()) as u64);
        self.waiting.borrow_mut().push_back((self.offered.get(), trace::now()));
    }

    fn acknowledge(&self, len: usize) {
        self.acked.update(|acked| acked + len as u64);
        self.latency_max.update(|max| max.max(self.oldest_age()));
        self.waiting.borrow_mut().retain(|(offered, _)| *offered > self.acked.get());
    }

    /// Never returns. After an error, the producer repeats all batches from the oldest one without an acknowledgement.
    pub async fn produce(&self, cluster: &SimulatedCluster, name: String, partition: i32, is_idempotent: bool) {
        let id = init_producer_id(cluster, &name).await;
        let mut leaders = PartitionLeaders::new(cluster.setup, name);
        // With the length of the value.
        let mut batches = VecDeque::new();
        let (mut responses, mut ticks) = (FuturesOrdered::new(), interval(LINGER));
        let (mut sequence, mut batched, mut has_failed) = (0, 0, false);
        loop {
            while batches.len() < IN_FLIGHT_MAX && batched < self.offered.get() {
                let value = vec![0; self.batch_bytes_max.get().min((self.offered.get() - batched) as usize)];
                let producer = Producer { id, epoch: 0 };
                let idempotent = BatchOptions { producer, base_sequence: sequence, ..BatchOptions::default() };
                let options = if is_idempotent { idempotent } else { BatchOptions::default() };
                batches.push_back((batch(&[NewRecord::value(&value, now_ms())], &options), value.len()));
                (sequence, batched) = (sequence + 1, batched + value.len() as u64);
            }
            if has_failed && responses.is_empty() {
                has_failed = false;
                leaders.request_refresh();
                sleep(BACKOFF).await;
            }
            if !has_failed && let Some(connection) = leaders.connect_to_leader(partition).await {
                for (bytes, _) in batches.iter().skip(responses.len()) {
                    let request = produce_request((TOPIC, partition), bytes).with_timeout_ms(30_000);
                    let response =
                        connection.send_request::<_, ProduceResponse>(ApiKey::Produce, 9, &request, REQUEST_TIMEOUT);
                    responses.push_back(response);
                }
            }
            tokio::select! {
                Some(response) = responses.next() => {
                    let code = response.ok().map(|response| response.responses[0].partition_responses[0].error_code);
                    let mut expected = RETRIABLE.iter().chain(&[ErrorCode::None]);
                    // After a failure, a later batch may be out of order.
                    if !has_failed && code.is_some_and(|code| expected.all(|error| error.code() != code)) {
                        cluster.history.report_violation(format!("partition {partition}: fatal error {code:?}"));
                    }
                    self.failed_attempts.update(|failed| failed + u64::from(code != Some(0)));
                    has_failed |= code != Some(0);
                    if !has_failed {
                        self.acknowledge(batches.pop_front().expect("one for each response").1);
                    }
                }
                _ = ticks.tick() => self.offer(),
            }
        }
    }

    /// Never returns.
    pub async fn consume(&self, cluster: &SimulatedCluster, name: String, partition: i32) {
        let (mut leaders, mut offset) = (PartitionLeaders::new(cluster.setup, name), 0);
        loop {
            let Some(mut records) = fetch(&mut leaders, partition, offset).await else {
                leaders.request_refresh();
                sleep(BACKOFF).await;
                continue;
            };
            while let Ok(header) = BatchHeader::peek(&records)
                && header.total_len <= records.len()
            {
                offset = header.base_offset.0 + 1;
                self.read.update(|read| read + records.split_to(header.total_len).len() as u64);
            }
        }
    }
}

async fn fetch(leaders: &mut PartitionLeaders, partition: i32, offset: i64) -> Option<bytes::Bytes> {
    let wanted =
        FetchPartition::default().with_partition(partition).with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(StrBytes::from_static_str(TOPIC).into()).with_partitions(vec![wanted]);
    let request = FetchRequest::default().with_max_wait_ms(500).with_min_bytes(1).with_topics(vec![topic]);
    let connection = leaders.connect_to_leader(partition).await?;
    let mut response: FetchResponse =
        connection.send_request(ApiKey::Fetch, 11, &request, REQUEST_TIMEOUT).await.ok()?;
    response.responses.pop()?.partitions.pop().filter(|fetched| fetched.error_code == 0)?.records
}
