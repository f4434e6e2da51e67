//! A producer of the compacted topic, with one request in flight.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, TransactionalId,
};
use kafka_protocol::protocol::{Request, StrBytes};
use milepost::batch::build::{BatchOptions, NewRecord, batch};
use milepost::batch::{Codec, NO_PRODUCER};
use milepost::protocol::ErrorCode;
use milepost::runtime::now_ms;
use milepost::types::Producer;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::TOPIC;
use super::model::{KeyedRecord, Outcome, RecordId, TransactionId};
use crate::cluster::{SimulatedCluster, TOPIC_PARTITIONS};
use crate::connection::call;
use crate::producer::{BACKOFF, RETRIABLE, produce_request};
use crate::trace;

/// Keys that are written at a time. One is replaced every [`KEY_SECONDS`], so that later records do not hide a loss.
const KEYS: u64 = 8;
const KEY_SECONDS: u64 = 2;
/// Some faults last longer.
const TRANSACTION_TIMEOUT_MS: i32 = 10_000;
const TRANSACTION_KEY_TYPE: i8 = 1;
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
const RETRIABLE_AT_COORDINATOR: [ErrorCode; 4] = [
    ErrorCode::NotCoordinator,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::ConcurrentTransactions,
];
/// The errors after a transaction timeout, or after a late InitProducerId.
const FENCED: [ErrorCode; 3] = [ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch, ErrorCode::InvalidTxnState];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Idempotent,
    /// With AddPartitionsToTxn, and one epoch for many transactions.
    TransactionsV1,
    /// With an epoch for each transaction (KIP-890).
    TransactionsV2,
}

/// The producer can only continue after InitProducerId, which aborts its open transaction.
struct NeedsInit;

#[derive(Clone, Copy)]
enum Target {
    AnyBroker,
    Coordinator,
}

pub struct KeyedProducer<'a> {
    cluster: &'a SimulatedCluster,
    protocol: Protocol,
    producer: Producer,
    sequences: [i32; TOPIC_PARTITIONS as usize],
    coordinator: Option<i32>,
    /// Whether a request with the current epoch may still be on its way.
    has_lost_request: bool,
}

impl KeyedProducer<'_> {
    /// Runs until production has ended. Leaves no transaction open.
    pub async fn run(cluster: &SimulatedCluster, protocol: Protocol) {
        cluster.wait_for_topics().await;
        let (sequences, coordinator, has_lost_request) = Default::default();
        let mut producer =
            KeyedProducer { cluster, protocol, producer: NO_PRODUCER, sequences, coordinator, has_lost_request };
        while producer.init_and_produce().await.is_err() {}
    }

    async fn init_and_produce(&mut self) -> Result<(), NeedsInit> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.is_transactional().then(|| self.transactional_id()))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let target = if self.is_transactional() { Target::Coordinator } else { Target::AnyBroker };
        let response = self.send(target, 4, &request, |response| response.error_code).await?;
        self.start_epoch(Producer { id: response.producer_id.0, epoch: response.producer_epoch });
        while self.cluster.is_producing.get() {
            let transaction = self.cluster.compacted.borrow_mut().begin();
            if self.is_transactional() {
                self.run_transaction(transaction).await?;
            } else {
                self.set_outcome(transaction, Outcome::Unknown);
                self.produce(transaction).await?;
                self.set_outcome(transaction, Outcome::Committed);
            }
            sleep(Duration::from_millis(rand::random_range(1..400))).await;
        }
        Ok(())
    }

    async fn run_transaction(&mut self, transaction: TransactionId) -> Result<(), NeedsInit> {
        for _ in 0..rand::random_range(1..=3) {
            self.produce(transaction).await?;
        }
        // The application crashes.
        if rand::random_bool(0.05) {
            return Err(NeedsInit);
        }
        let commits = rand::random_bool(0.6);
        if commits {
            self.set_outcome(transaction, Outcome::Unknown);
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer.id.into())
            .with_producer_epoch(self.producer.epoch)
            .with_committed(commits);
        let version = if self.protocol == Protocol::TransactionsV2 { 5 } else { 3 };
        let response = self.send(Target::Coordinator, version, &request, |response| response.error_code).await?;
        if commits {
            self.set_outcome(transaction, Outcome::Committed);
        }
        if self.protocol == Protocol::TransactionsV2 {
            self.start_epoch(Producer { id: response.producer_id.0, epoch: response.producer_epoch });
        }
        // Without a new epoch, no broker can tell a late EndTxn from that of the next transaction.
        if self.has_lost_request { Err(NeedsInit) } else { Ok(()) }
    }

    /// Writes a batch to a random partition.
    async fn produce(&mut self, transaction: TransactionId) -> Result<(), NeedsInit> {
        let partition = rand::random_range(0..TOPIC_PARTITIONS);
        if self.protocol == Protocol::TransactionsV1 {
            self.add_partition(partition).await?;
        }
        let records: Vec<KeyedRecord> = (0..rand::random_range(1..=4)).map(|_| random_record(partition)).collect();
        let add = |record: &KeyedRecord| self.cluster.compacted.borrow_mut().add(transaction, record.clone());
        let ids: Vec<RecordId> = records.iter().map(add).collect();
        let request = produce_request((TOPIC, partition), &self.encode(partition, &ids, &records))
            .with_transactional_id(self.is_transactional().then(|| self.transactional_id()));
        self.sequences[partition as usize] += records.len() as i32;
        let version = if self.protocol == Protocol::TransactionsV2 { 12 } else { 9 };
        let sent =
            self.send(Target::AnyBroker, version, &request, |r| r.responses[0].partition_responses[0].error_code);
        let base_offset = sent.await?.responses[0].partition_responses[0].base_offset;
        for (id, offset) in ids.into_iter().zip(base_offset..) {
            if let Err(violation) = self.cluster.compacted.borrow_mut().set_offset(id, offset) {
                self.cluster.history.report_violation(violation);
            }
        }
        Ok(())
    }

    fn encode(&self, partition: i32, ids: &[RecordId], records: &[KeyedRecord]) -> Bytes {
        let ids: Vec<String> = ids.iter().map(|id| id.0.to_string()).collect();
        let headers: Vec<_> = ids.iter().map(|id| [(id.as_bytes(), None)]).collect();
        let records = records.iter().zip(&headers).map(|(record, headers)| NewRecord {
            key: Some(record.key.as_bytes()),
            value: record.value.as_deref().map(str::as_bytes),
            timestamp: record.timestamp,
            headers,
        });
        let options = BatchOptions {
            producer: self.producer,
            base_sequence: self.sequences[partition as usize],
            codec: *CODECS.choose(&mut rand::rng()).expect("there are codecs"),
            transactional: self.is_transactional(),
            control: false,
        };
        batch(&records.collect::<Vec<_>>(), &options)
    }

    async fn add_partition(&mut self, partition: i32) -> Result<(), NeedsInit> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(StrBytes::from_static_str(TOPIC).into())
            .with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(self.producer.id.into())
            .with_v3_and_below_producer_epoch(self.producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let sent = self.send(Target::Coordinator, 3, &request, |response| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        });
        sent.await.map(drop)
    }

    /// Repeats a request until it succeeds or has an error that is not retriable.
    async fn send<R: Request>(
        &mut self,
        target: Target,
        version: i16,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, NeedsInit> {
        loop {
            let broker = match target {
                Target::AnyBroker => self.cluster.random_broker(),
                Target::Coordinator => self.find_coordinator().await,
            };
            let response = call(broker, version, request).await.ok();
            let code = response.as_ref().map(error_code);
            tracing::debug!(producer = ?self.producer, broker, api = R::KEY, ?code, "keyed producer has a result");
            let is_one_of = |errors: &[ErrorCode]| errors.iter().any(|error| Some(error.code()) == code);
            match response {
                None => self.has_lost_request = true,
                Some(response) if code == Some(0) => return Ok(response),
                Some(_) if is_one_of(&RETRIABLE) || is_one_of(&RETRIABLE_AT_COORDINATOR) => {}
                Some(_) if is_one_of(&FENCED) && self.is_transactional() => return Err(NeedsInit),
                Some(_) => {
                    let violation = format!("{:?} producer: fatal error {code:?} of API {}", self.protocol, R::KEY);
                    self.cluster.history.report_violation(violation);
                }
            }
            self.coordinator = None;
            sleep(BACKOFF).await;
        }
    }

    async fn find_coordinator(&mut self) -> i32 {
        let request =
            FindCoordinatorRequest::default().with_key(self.transactional_id().0).with_key_type(TRANSACTION_KEY_TYPE);
        loop {
            if let Some(coordinator) = self.coordinator {
                return coordinator;
            }
            match call(self.cluster.random_broker(), 3, &request).await {
                Ok(response) if response.error_code == 0 => self.coordinator = Some(response.node_id.0),
                _ => sleep(BACKOFF).await,
            }
        }
    }

    fn start_epoch(&mut self, producer: Producer) {
        self.producer = producer;
        self.sequences.fill(0);
        self.has_lost_request = false;
    }

    fn set_outcome(&self, transaction: TransactionId, outcome: Outcome) {
        self.cluster.compacted.borrow_mut().set_outcome(transaction, outcome);
    }

    fn is_transactional(&self) -> bool {
        self.protocol != Protocol::Idempotent
    }

    fn transactional_id(&self) -> TransactionalId {
        StrBytes::from_string(format!("{:?}", self.protocol)).into()
    }
}

fn random_record(partition: i32) -> KeyedRecord {
    let key = format!("k{}", trace::now().as_secs() / KEY_SECONDS + rand::random_range(0..KEYS));
    let value = rand::random_bool(0.75).then(|| rand::random::<u32>().to_string());
    KeyedRecord { partition, key, value, timestamp: now_ms() }
}
