//! Producers without idempotence, as librdkafka, Sarama and KafkaJS have by default. Each waits for its acknowledgements, and writes
//! values and tombstones to a compacted topic. The rules are those of the history checker.
//!
//! | rule | statement |
//! |---|---|
//! | A18 | a retry may repeat a record, but no attempt follows a record that was sent after that record's acknowledgement |
//! | A19 | each key ends with its last acknowledged value or tombstone |

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost_base::runtime::now_ms;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use tokio::time::sleep;

use crate::cluster::{Setup, SimulatedCluster, TOPIC_PARTITIONS};
use crate::compacted::{fetch_records, visible_records};
use crate::leaders::PartitionLeaders;
use crate::producer::{BACKOFF, RETRIABLE, produce_request};

pub const TOPIC: &str = "unsequenced";
/// Shorter than the clients' defaults, because faults are shorter too. A request is late after five seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const WRITES_PER_KEY: u64 = 3;

pub struct UnsequencedProducer<'a> {
    cluster: &'a SimulatedCluster,
    zone: i32,
    /// The records are numbered from 0.
    acked_count: u64,
}

impl UnsequencedProducer<'_> {
    /// Runs until production has ended.
    pub async fn run(cluster: &SimulatedCluster, zone: i32) -> UnsequencedProducer<'_> {
        cluster.wait_for_topics().await;
        let mut producer = UnsequencedProducer { cluster, zone, acked_count: 0 };
        let setup = Setup { topics: &[TOPIC], ..cluster.setup };
        let mut leaders = PartitionLeaders::new(setup, format!("unsequenced,zone=az{zone}"));
        while cluster.is_producing.get() {
            while !producer.attempt(&mut leaders).await {
                leaders.request_refresh();
                sleep(BACKOFF).await;
            }
            producer.acked_count += 1;
            sleep(Duration::from_millis(rand::random_range(1..600))).await;
        }
        producer
    }

    fn partition(&self) -> i32 {
        self.zone % TOPIC_PARTITIONS
    }

    /// Sends the next record. Returns whether it was acknowledged.
    async fn attempt(&self, leaders: &mut PartitionLeaders) -> bool {
        let Some(connection) = leaders.connect_to_leader(self.partition()).await else { return false };
        let (key, number) =
            (format!("{} {}", self.zone, self.acked_count / WRITES_PER_KEY), self.acked_count.to_string());
        // Every other key ends with a tombstone.
        let value = (!(self.acked_count + 1).is_multiple_of(2 * WRITES_PER_KEY)).then_some(number.as_bytes());
        let headers = [(number.as_bytes(), None)];
        let record = NewRecord { key: Some(key.as_bytes()), value, timestamp: now_ms(), headers: &headers };
        let request = produce_request((TOPIC, self.partition()), &batch(&[record], &BatchOptions::default()))
            .with_timeout_ms(REQUEST_TIMEOUT.as_millis() as i32);
        let response = connection.send_request::<_, ProduceResponse>(ApiKey::Produce, 9, &request, REQUEST_TIMEOUT);
        tracing::debug!(zone = self.zone, record = self.acked_count, "record without a sequence sent");
        let result = response.await.ok().map(|response| response.responses[0].partition_responses[0].clone());
        let outcome = result.as_ref().map(|of| (of.error_code, of.base_offset));
        tracing::debug!(zone = self.zone, record = self.acked_count, ?outcome, "record without a sequence ended");
        let Some((code, _)) = outcome else { return false };
        if code != 0 && RETRIABLE.iter().all(|error| error.code() != code) {
            self.cluster.history.report_violation(format!("{TOPIC}: fatal error {code}"));
        }
        code == 0
    }

    /// Checks the log of a broker. An old attempt is the last record of its key, so cleaning keeps it.
    pub async fn check(&self, broker: i32) {
        let (numbers, history) = (self.read_numbers(broker).await, &self.cluster.history);
        if let Some(pair) = numbers.windows(2).find(|pair| pair[1] < pair[0]) {
            history
                .report_violation(format!("A18: record {} of zone {} follows record {}", pair[1], self.zone, pair[0]));
        }
        // A restore loses the records that were only in journals.
        if self.cluster.setup.restore.is_some() && self.cluster.setup.class.is_some() {
            return;
        }
        let last: BTreeMap<u64, u64> = numbers.iter().map(|number| (number / WRITES_PER_KEY, *number)).collect();
        for key in 0..self.acked_count.div_ceil(WRITES_PER_KEY) {
            let expected = ((key + 1) * WRITES_PER_KEY).min(self.acked_count) - 1;
            let is_tombstone = (expected + 1).is_multiple_of(2 * WRITES_PER_KEY);
            if last.get(&key).map_or(!is_tombstone, |found| *found != expected) {
                let found = last.get(&key);
                history
                    .report_violation(format!("A19: a key of zone {} ends with {found:?}, not {expected}", self.zone));
            }
        }
    }

    /// Of this producer's records, in the order of the log. Retries until the broker has caught up.
    async fn read_numbers(&self, broker: i32) -> Vec<u64> {
        let (mut numbers, mut position) = (Vec::new(), 0);
        let prefix = format!("{} ", self.zone);
        loop {
            let fetched = fetch_records(broker, (TOPIC, self.partition()), position, 1 << 20).await;
            let Some(fetched) = fetched.filter(|fetched| fetched.error_code == 0) else {
                sleep(BACKOFF).await;
                continue;
            };
            let end = fetched.high_watermark.max(self.cluster.end_offset_of(TOPIC, self.partition()));
            for (.., record) in visible_records(fetched, &mut position).expect("valid batches") {
                if record.key.is_some_and(|key| key.starts_with(prefix.as_bytes())) {
                    numbers.push(String::from_utf8_lossy(&record.headers[0].0).parse().expect("a number"));
                }
            }
            if position >= end {
                return numbers;
            }
        }
    }
}
