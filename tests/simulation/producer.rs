//! An idempotent producer that behaves as librdkafka: up to five batches in flight per partition, the same sequence
//! number for all attempts of a batch, retries in order, and changes of the broker when metadata changes.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
};
use kafka_protocol::protocol::StrBytes;
use milepost_base::runtime::now_ms;
use milepost_types::Producer;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::protocol::ErrorCode;
use rand::RngExt;
use tokio::time::{Instant, interval, sleep, sleep_until};

use crate::classes;
use crate::cluster::{Mutant, SimulatedCluster};
use crate::connection::{ConnectionLost, SimulatedConnection};
use crate::history::RefusedBatch;
use crate::leaders::PartitionLeaders;

const IN_FLIGHT_MAX: usize = 5;
const QUEUED_BATCHES_MAX: usize = 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// The error codes of Milepost brokers after which a producer retries.
pub const RETRIABLE: [ErrorCode; 4] = [
    ErrorCode::RequestTimedOut,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::UnknownTopicOrPartition,
];
pub const BACKOFF: Duration = Duration::from_millis(100);
/// The default of `delivery.timeout.ms` in the Java client. After it, the application gets an error.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Acknowledged records of one broker.
#[derive(Default, Clone, Copy)]
pub struct BrokerLoad {
    pub records: usize,
    pub bytes: usize,
}

/// Totals of the producers that follow partition leaders.
#[derive(Default)]
pub struct ProducerStats {
    pub loads: BTreeMap<i32, BrokerLoad>,
    /// Failed attempts by error code; `None` is a lost connection.
    pub errors: BTreeMap<Option<i16>, u64>,
    pub delivery_time_max: Duration,
}

enum BatchStatus {
    Queued { not_before: Instant },
    InFlight { attempt: u64 },
    Acked,
}

struct QueuedBatch {
    sequence: i32,
    values: Vec<String>,
    bytes: Bytes,
    status: BatchStatus,
    queued_at: Instant,
    /// The incarnation at the first attempt.
    first_sent_in: Option<u32>,
}

/// The result of one attempt to send a batch.
struct AttemptResult {
    broker: i32,
    partition: usize,
    sequence: i32,
    attempt: u64,
    /// Error code and base offset.
    response: Result<(i16, i64), ConnectionLost>,
}

pub struct SimulatedProducer {
    cluster: Rc<SimulatedCluster>,
    name: String,
    producer: Producer,
    broker: i32,
    connection: Option<Rc<SimulatedConnection>>,
    queues: Vec<VecDeque<QueuedBatch>>,
    next_sequences: Vec<i32>,
    /// The incarnation at the first acknowledgement of each partition.
    first_acked_in: BTreeMap<usize, u32>,
    /// The incarnation at the last attempt.
    incarnation: u32,
    attempts: u64,
    record_count: u64,
    responses: FuturesUnordered<LocalBoxFuture<'static, AttemptResult>>,
}

impl SimulatedProducer {
    /// Runs until production has ended and all records are acknowledged.
    pub async fn run(cluster: Rc<SimulatedCluster>, name: String) {
        SimulatedProducer::new(cluster, name).await.produce().await;
    }

    /// Like [`Self::run`], but sends to the partition leaders. The load is even: in each `period`, the next partition
    /// gets two pipelined batches.
    pub async fn follow_leaders(
        cluster: Rc<SimulatedCluster>,
        name: String,
        period: Duration,
        stats: &RefCell<ProducerStats>,
    ) {
        let mut leaders = PartitionLeaders::new(cluster.setup, name.clone());
        let mut producer = SimulatedProducer::new(cluster.clone(), name).await;
        let mut ticks = interval(period);
        let mut partition = rand::rng().random_range(0..producer.queues.len());
        while cluster.is_producing.get() || producer.queues.iter().any(|queue| !queue.is_empty()) {
            producer.send_to_leaders(&mut leaders).await;
            tokio::select! {
                Some(result) = producer.responses.next() => {
                    if !matches!(result.response, Ok((0, _))) {
                        leaders.request_refresh();
                    }
                    producer.count_result(&result, &mut stats.borrow_mut());
                    producer.handle_result(result);
                }
                _ = ticks.tick(), if cluster.is_producing.get() => {
                    partition = (partition + 1) % producer.queues.len();
                    producer.queue_batch(partition, 1);
                    producer.queue_batch(partition, 2);
                }
                () = sleep(BACKOFF) => {}
            }
        }
    }

    async fn new(cluster: Rc<SimulatedCluster>, name: String) -> SimulatedProducer {
        let id = init_producer_id(&cluster, &name).await;
        let partitions = cluster.setup.partitions();
        let queues = (0..partitions).map(|_| VecDeque::new()).collect();
        let broker = rand::rng().random_range(1..=cluster.setup.brokers);
        SimulatedProducer {
            cluster,
            name,
            producer: Producer { id, epoch: 0 },
            broker,
            connection: None,
            queues,
            next_sequences: vec![0; partitions as usize],
            first_acked_in: BTreeMap::new(),
            incarnation: 0,
            attempts: 0,
            record_count: 0,
            responses: FuturesUnordered::new(),
        }
    }

    async fn produce(&mut self) {
        let mut next_batch = Instant::now();
        while self.cluster.is_producing.get() || self.queues.iter().any(|queue| !queue.is_empty()) {
            if self.connection.as_ref().is_none_or(|connection| connection.is_closed()) {
                self.connect().await;
            }
            if Instant::now() >= next_batch && self.cluster.is_producing.get() {
                self.queue_random_batch();
                next_batch = Instant::now()
                    + Duration::from_millis(rand::rng().random_range(10..self.cluster.batch_pause_ms_max));
                // Simulate a metadata change. Requests in flight to the old broker are not cancelled.
                if rand::rng().random_bool(0.03) {
                    self.change_broker();
                }
            }
            if let Some(connection) = self.connection.clone() {
                (0..self.queues.len()).for_each(|partition| self.send_batches(partition, self.broker, &connection));
            }
            tokio::select! {
                Some(result) = self.responses.next() => self.handle_result(result),
                () = sleep_until(next_batch.clamp(Instant::now() + Duration::from_millis(5), Instant::now() + BACKOFF)) => {}
            }
        }
    }

    fn change_broker(&mut self) {
        self.broker = self.broker % self.cluster.setup.brokers + 1;
        self.connection = None;
    }

    async fn connect(&mut self) {
        match SimulatedConnection::open(self.broker, &self.name).await {
            Ok(connection) => self.connection = Some(connection),
            Err(ConnectionLost) => {
                self.broker = self.cluster.random_broker();
                sleep(BACKOFF).await;
            }
        }
    }

    fn queue_random_batch(&mut self) {
        let partition = rand::rng().random_range(0..self.cluster.setup.partitions()) as usize;
        if self.queues[partition].len() < QUEUED_BATCHES_MAX {
            self.queue_batch(partition, rand::rng().random_range(1..=4));
        }
    }

    fn queue_batch(&mut self, partition: usize, count: i32) {
        let values: Vec<String> = (0..count)
            .map(|_| {
                self.record_count += 1;
                format!("{}.{}", self.name, self.record_count)
            })
            .collect();
        let now = now_ms();
        let sequence = self.next_sequences[partition];
        self.next_sequences[partition] += count;
        let padding = classes::padding(&self.cluster);
        let mut records: Vec<NewRecord> = values.iter().map(|value| NewRecord::value(value.as_bytes(), now)).collect();
        records[0].headers = padding.as_slice();
        let options = match self.cluster.mutant {
            Some(Mutant::Producer) => BatchOptions::default(),
            _ => BatchOptions { producer: self.producer, base_sequence: sequence, ..BatchOptions::default() },
        };
        let bytes = batch(&records, &options);
        let status = BatchStatus::Queued { not_before: Instant::now() };
        let queued = QueuedBatch { sequence, values, bytes, status, queued_at: Instant::now(), first_sent_in: None };
        self.queues[partition].push_back(queued);
    }

    async fn send_to_leaders(&mut self, leaders: &mut PartitionLeaders) {
        leaders.refresh_if_due().await;
        for partition in 0..self.queues.len() {
            let Some(oldest) = self.queues[partition].front() else { continue };
            if oldest.queued_at.elapsed() > DELIVERY_TIMEOUT {
                self.cluster.history.report_violation(format!("{} partition {partition}: delivery timeout", self.name));
            }
            if let Some(broker) = leaders.leader(partition as i32)
                && let Ok(connection) = leaders.connect(broker).await
            {
                self.send_batches(partition, broker, &connection);
            } else {
                // Refresh first, so that each partition of a stopped broker does not cost a connect timeout.
                return leaders.request_refresh();
            }
        }
    }

    /// A restore drops the producer states of `uncertain` partitions. The retry of a batch that precedes an acknowledged one would then leave a gap
    /// in the sequence, after which a client needs a new producer id. So this producer repeats no such batch, like librdkafka.
    fn drop_overtaken_after_restore(&mut self) {
        let incarnation = self.cluster.store.incarnation();
        if std::mem::replace(&mut self.incarnation, incarnation) == incarnation {
            return;
        }
        let affected = self.cluster.history.without_producers.borrow();
        for (partition, queue) in (0..).zip(&mut self.queues).filter(|(partition, _)| affected.contains(partition)) {
            if let Some(last) = queue.iter().rposition(|batch| matches!(batch.status, BatchStatus::Acked)) {
                let sequences = Vec::from_iter(queue.drain(..=last).map(|batch| batch.sequence));
                tracing::debug!(producer = self.name, partition, ?sequences, "batches dropped after a restore");
            }
        }
    }

    /// Sends queued batches among the oldest five of a partition, in order, up to the first that has to wait for its
    /// backoff.
    fn send_batches(&mut self, partition: usize, broker: i32, connection: &Rc<SimulatedConnection>) {
        self.drop_overtaken_after_restore();
        for batch in self.queues[partition].iter_mut().take(IN_FLIGHT_MAX) {
            match batch.status {
                BatchStatus::Queued { not_before } if not_before > Instant::now() => break,
                BatchStatus::Queued { .. } => {}
                _ => continue,
            }
            self.attempts += 1;
            let sequence = batch.sequence;
            let attempt = self.attempts;
            batch.status = BatchStatus::InFlight { attempt };
            batch.values.iter().for_each(|value| self.cluster.history.record_send(value));
            batch.first_sent_in.get_or_insert(self.cluster.store.incarnation());
            let request = produce_request(self.cluster.setup.topic_partition(partition as i32), &batch.bytes);
            let response = connection.send_request::<_, ProduceResponse>(ApiKey::Produce, 9, &request, REQUEST_TIMEOUT);
            self.responses.push(Box::pin(async move {
                let response = response.await.map(|response| {
                    let partition = &response.responses[0].partition_responses[0];
                    (partition.error_code, partition.base_offset)
                });
                AttemptResult { broker, partition, sequence, attempt, response }
            }));
        }
    }

    fn count_result(&self, result: &AttemptResult, stats: &mut ProducerStats) {
        let code = result.response.ok().map(|(code, _)| code);
        let queue = &self.queues[result.partition];
        if code != Some(0) {
            *stats.errors.entry(code).or_default() += 1;
        } else if let Some(batch) = queue.iter().find(|batch| batch.sequence == result.sequence) {
            let load = stats.loads.entry(result.broker).or_default();
            load.records += batch.values.len();
            load.bytes += batch.bytes.len();
            stats.delivery_time_max = stats.delivery_time_max.max(batch.queued_at.elapsed());
        }
    }

    fn handle_result(&mut self, result: AttemptResult) {
        let AttemptResult { partition, sequence, attempt, response, .. } = result;
        let queue = &mut self.queues[partition];
        let Some(position) = queue.iter().position(|batch| batch.sequence == sequence) else { return };
        let BatchStatus::InFlight { attempt: current_attempt } = queue[position].status else { return };
        if current_attempt != attempt {
            return;
        }
        let is_oldest = queue.iter().take(position).all(|earlier| matches!(earlier.status, BatchStatus::Acked));
        let is_one_of = |code: i16, errors: &[ErrorCode]| errors.iter().any(|error| error.code() == code);
        let history = &self.cluster.history;
        // All restores up to this incarnation were before the first acknowledgement.
        let incarnation = self.first_acked_in.get(&partition).copied().unwrap_or(self.cluster.store.incarnation());
        let precedes_restore = |batch: &QueuedBatch| batch.first_sent_in.is_some_and(|sent_in| sent_in < incarnation);
        if response.is_ok_and(|(code, _)| is_one_of(code, &[ErrorCode::None, ErrorCode::DuplicateSequenceNumber])) {
            self.first_acked_in.insert(partition, incarnation);
        }
        if queue[position].first_sent_in < Some(self.cluster.store.incarnation()) {
            history.in_flight_at_restore.borrow_mut().extend(queue[position].values.iter().cloned());
        }
        match response {
            Ok((0, base_offset)) => {
                for (value, offset) in queue[position].values.iter().zip(base_offset..) {
                    history.record_ack(partition as i32, value, (base_offset >= 0).then_some(offset));
                }
                queue[position].status = BatchStatus::Acked;
            }
            Ok((code, _)) if is_one_of(code, &[ErrorCode::DuplicateSequenceNumber]) => {
                queue[position].values.iter().for_each(|value| history.record_ack(partition as i32, value, None));
                queue[position].status = BatchStatus::Acked;
            }
            // This error is retriable if an earlier batch is still in flight. For the oldest batch it is fatal in
            // librdkafka.
            Ok((code, _)) if is_one_of(code, &[ErrorCode::OutOfOrderSequenceNumber]) && !is_oldest => {
                queue[position].status = queued_after_backoff();
            }
            Ok((code, _))
                if is_one_of(code, &[ErrorCode::OutOfOrderSequenceNumber]) && precedes_restore(&queue[position]) =>
            {
                let successors = queue.range(position + 1..).filter(|later| precedes_restore(later));
                history.refused.borrow_mut().push(RefusedBatch {
                    producer: self.name.clone(),
                    partition: partition as i32,
                    values: queue[position].values.clone(),
                    successors: successors.map(|later| later.values[0].clone()).collect(),
                });
                queue[position].status = BatchStatus::Acked;
            }
            Ok((code, _)) if is_one_of(code, &RETRIABLE) => queue[position].status = queued_after_backoff(),
            Ok((code, _)) => {
                let batch = format!("{} partition {partition} sequence {sequence}", self.name);
                history.report_violation(format!("{batch}: fatal error {code}"));
                queue[position].status = BatchStatus::Acked;
            }
            Err(ConnectionLost) => queue[position].status = queued_after_backoff(),
        }
        while queue.front().is_some_and(|oldest| matches!(oldest.status, BatchStatus::Acked)) {
            queue.pop_front();
        }
    }
}

fn queued_after_backoff() -> BatchStatus {
    BatchStatus::Queued { not_before: Instant::now() + BACKOFF }
}

pub fn produce_request((name, index): (&'static str, i32), bytes: &Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(index).with_records(Some(bytes.clone()));
    let topic =
        TopicProduceData::default().with_name(StrBytes::from_static_str(name).into()).with_partition_data(vec![data]);
    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![topic])
}

pub async fn init_producer_id(cluster: &SimulatedCluster, name: &str) -> i64 {
    loop {
        cluster.wait_for_topics().await;
        let broker = rand::rng().random_range(1..=cluster.setup.brokers);
        if let Ok(connection) = SimulatedConnection::open(broker, name).await {
            let request = InitProducerIdRequest::default().with_transactional_id(None).with_producer_id((-1).into());
            let response = connection.send_request::<_, InitProducerIdResponse>(
                ApiKey::InitProducerId,
                4,
                &request,
                REQUEST_TIMEOUT,
            );
            if let Ok(response) = response.await
                && response.error_code == 0
            {
                return response.producer_id.0;
            }
        }
        sleep(BACKOFF).await;
    }
}
