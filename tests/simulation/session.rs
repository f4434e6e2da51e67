//! The requests of a producer with one request in flight, with or without transactions.

use std::collections::BTreeMap;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, TransactionalId,
};
use kafka_protocol::protocol::{Request, StrBytes};
use milepost_types::Producer;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{Codec, NO_PRODUCER};
use milepost_wire::protocol::ErrorCode;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use crate::cluster::SimulatedCluster;
use crate::connection::call;
use crate::leaders::PartitionLeaders;
use crate::producer::{BACKOFF, RETRIABLE, produce_request};

/// Some faults last longer.
const TRANSACTION_TIMEOUT_MS: i32 = 10_000;
const GROUP_KEY_TYPE: i8 = 0;
const TRANSACTION_KEY_TYPE: i8 = 1;
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
const RETRIABLE_AT_COORDINATOR: [ErrorCode; 5] = [
    ErrorCode::NotCoordinator,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::ConcurrentTransactions,
    ErrorCode::UnstableOffsetCommit,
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
#[derive(Debug)]
pub struct NeedsInit;

#[derive(Clone, Copy)]
pub enum Target {
    AnyBroker,
    Coordinator,
    GroupCoordinator,
}

pub struct Session<'a> {
    cluster: &'a SimulatedCluster,
    /// The transactional id and the group id.
    pub name: StrBytes,
    pub protocol: Protocol,
    pub producer: Producer,
    sequences: BTreeMap<(&'static str, i32), i32>,
    /// By key type.
    coordinators: BTreeMap<i8, i32>,
    /// Whether a request with the current epoch may still be on its way.
    pub has_lost_request: bool,
    /// With it, requests for any broker go to the leader of the first partition, and not to a random one.
    pub leaders: Option<PartitionLeaders>,
}

impl Session<'_> {
    pub fn new(cluster: &SimulatedCluster, name: String, protocol: Protocol) -> Session<'_> {
        let (sequences, coordinators, has_lost_request) = Default::default();
        let name = StrBytes::from_string(name);
        Session {
            cluster,
            name,
            protocol,
            producer: NO_PRODUCER,
            sequences,
            coordinators,
            has_lost_request,
            leaders: None,
        }
    }

    pub async fn init(&mut self) -> Result<(), NeedsInit> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.is_transactional().then(|| self.transactional_id()))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let target = if self.is_transactional() { Target::Coordinator } else { Target::AnyBroker };
        let response = self.send(target, 4, &request, |response| response.error_code).await?;
        self.start_epoch(Producer { id: response.producer_id.0, epoch: response.producer_epoch });
        Ok(())
    }

    pub async fn end_transaction(&mut self, commits: bool) -> Result<(), NeedsInit> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.producer.id.into())
            .with_producer_epoch(self.producer.epoch)
            .with_committed(commits);
        let version = if self.protocol == Protocol::TransactionsV2 { 5 } else { 3 };
        let response = self.send(Target::Coordinator, version, &request, |response| response.error_code).await?;
        if self.protocol == Protocol::TransactionsV2 {
            self.start_epoch(Producer { id: response.producer_id.0, epoch: response.producer_epoch });
        }
        Ok(())
    }

    /// Writes a batch, and returns its base offset.
    pub async fn produce(
        &mut self,
        partition: (&'static str, i32),
        records: &[NewRecord<'_>],
    ) -> Result<i64, NeedsInit> {
        if self.protocol == Protocol::TransactionsV1 {
            self.add_partition(partition).await?;
        }
        let options = BatchOptions {
            producer: self.producer,
            base_sequence: self.sequences.get(&partition).copied().unwrap_or(0),
            codec: *CODECS.choose(&mut rand::rng()).expect("there are codecs"),
            transactional: self.is_transactional(),
            control: false,
        };
        self.sequences.insert(partition, options.base_sequence + records.len() as i32);
        let request = produce_request(partition, &batch(records, &options))
            .with_transactional_id(self.is_transactional().then(|| self.transactional_id()));
        let version = if self.protocol == Protocol::TransactionsV2 { 12 } else { 9 };
        let sent =
            self.send(Target::AnyBroker, version, &request, |r| r.responses[0].partition_responses[0].error_code);
        Ok(sent.await?.responses[0].partition_responses[0].base_offset)
    }

    async fn add_partition(&mut self, (topic, partition): (&'static str, i32)) -> Result<(), NeedsInit> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(StrBytes::from_static_str(topic).into())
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
    pub async fn send<R: Request>(
        &mut self,
        target: Target,
        version: i16,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, NeedsInit> {
        loop {
            let broker = match target {
                Target::AnyBroker => self.any_broker().await,
                Target::Coordinator => self.find_coordinator(TRANSACTION_KEY_TYPE).await,
                Target::GroupCoordinator => self.find_coordinator(GROUP_KEY_TYPE).await,
            };
            let response = call(broker, version, request).await.ok();
            let code = response.as_ref().map(error_code);
            tracing::debug!(producer = ?self.producer, broker, api = R::KEY, ?code, "producer has a result");
            let is_one_of = |errors: &[ErrorCode]| errors.iter().any(|error| Some(error.code()) == code);
            match response {
                None => self.has_lost_request = true,
                Some(response) if code == Some(0) => return Ok(response),
                Some(_) if is_one_of(&RETRIABLE) || is_one_of(&RETRIABLE_AT_COORDINATOR) => {}
                Some(_) if is_one_of(&FENCED) && self.is_transactional() => return Err(NeedsInit),
                Some(_) if is_one_of(&[ErrorCode::InvalidProducerIdMapping]) && self.is_from_before_restore() => {
                    return Err(NeedsInit);
                }
                Some(_) => {
                    let violation = format!("{:?} producer: fatal error {code:?} of API {}", self.protocol, R::KEY);
                    self.cluster.history.report_violation(violation);
                }
            }
            self.coordinators.clear();
            self.back_off().await;
        }
    }

    async fn any_broker(&mut self) -> i32 {
        let Some(leaders) = &mut self.leaders else { return self.cluster.random_broker() };
        leaders.refresh_if_due().await;
        leaders.leader(0).unwrap_or_else(|| self.cluster.random_broker())
    }

    async fn back_off(&mut self) {
        self.leaders.iter_mut().for_each(PartitionLeaders::request_refresh);
        sleep(BACKOFF).await;
    }

    async fn find_coordinator(&mut self, key_type: i8) -> i32 {
        let request = FindCoordinatorRequest::default().with_key(self.name.clone()).with_key_type(key_type);
        loop {
            if let Some(&coordinator) = self.coordinators.get(&key_type) {
                return coordinator;
            }
            match call(self.any_broker().await, 3, &request).await {
                Ok(response) if response.error_code == 0 => _ = self.coordinators.insert(key_type, response.node_id.0),
                _ => self.back_off().await,
            }
        }
    }

    /// Each incarnation has its own range of producer ids.
    fn is_from_before_restore(&self) -> bool {
        (0..i64::from(self.cluster.store.incarnation() - 1) << 40).contains(&self.producer.id)
    }

    fn start_epoch(&mut self, producer: Producer) {
        self.producer = producer;
        self.sequences.clear();
        self.has_lost_request = false;
    }

    pub fn is_transactional(&self) -> bool {
        self.protocol != Protocol::Idempotent
    }

    pub fn transactional_id(&self) -> TransactionalId {
        self.name.clone().into()
    }
}
