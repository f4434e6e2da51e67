//! Transactions of a producer as in Kafka's clients with transaction version 2 (KIP-890): partitions are added by
//! producing, and each end of a transaction returns a new epoch.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use kafka_protocol::messages::{EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use milepost_test_support::kafka::KafkaConnection;
use milepost_types::Producer;
use milepost_wire::protocol::ErrorCode;
use tokio::time::sleep;

use crate::wire::BrokerAddress;

const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const TRANSACTIONAL_ID: i8 = 1;

/// Connection to the coordinator of a transactional id. If the coordinator has moved, it is looked up again.
struct CoordinatorConnection {
    address: BrokerAddress,
    client_id: String,
    id: StrBytes,
    connection: KafkaConnection,
}

pub struct ProducerTransactions {
    coordinator: CoordinatorConnection,
    duration: Duration,
    started: Option<Instant>,
}

impl ProducerTransactions {
    pub async fn begin(
        address: &BrokerAddress,
        client_id: &str,
        id: &str,
        duration: Duration,
    ) -> Result<(ProducerTransactions, Producer)> {
        let id = StrBytes::from_string(id.to_owned());
        let mut coordinator = CoordinatorConnection {
            connection: address.connect(client_id).await?,
            address: address.clone(),
            client_id: client_id.to_owned(),
            id: id.clone(),
        };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.into()))
            .with_transaction_timeout_ms(60_000)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let response = coordinator.call_with_retries(5, &request, |response| response.error_code).await?;
        let producer = Producer { id: response.producer_id.0, epoch: response.producer_epoch };
        Ok((ProducerTransactions { coordinator, duration, started: None }, producer))
    }

    /// Records that the producer has sent a batch in the current transaction.
    pub fn mark_sent(&mut self) {
        self.started.get_or_insert_with(Instant::now);
    }

    /// Whether the current transaction has to be committed before the next batch.
    pub fn is_due(&self) -> bool {
        self.started.is_some_and(|started| started.elapsed() >= self.duration)
    }

    /// Commits the current transaction if it has batches; returns the producer id and epoch for the next one.
    pub async fn commit(&mut self, producer: Producer) -> Result<Producer> {
        if self.started.take().is_none() {
            return Ok(producer);
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(self.coordinator.id.clone().into())
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(true);
        let response = self.coordinator.call_with_retries(5, &request, |response| response.error_code).await?;
        Ok(Producer { id: response.producer_id.0, epoch: response.producer_epoch })
    }
}

impl CoordinatorConnection {
    async fn call_with_retries<Q: Request>(
        &mut self,
        version: i16,
        request: &Q,
        error_code: impl Fn(&Q::Response) -> i16,
    ) -> Result<Q::Response> {
        let started = Instant::now();
        loop {
            let response = self.connection.call(version, request).await?;
            match error_code(&response) {
                0 => return Ok(response),
                code if started.elapsed() > RETRY_MAX => bail!("the coordinator responded with error {code}"),
                code if code == ErrorCode::ConcurrentTransactions.code() => sleep(RETRY_INTERVAL).await,
                code if code == ErrorCode::NotCoordinator.code() => self.reconnect().await?,
                code => bail!("the coordinator responded with error {code}"),
            }
        }
    }

    async fn reconnect(&mut self) -> Result<()> {
        let request = FindCoordinatorRequest::default()
            .with_key_type(TRANSACTIONAL_ID)
            .with_coordinator_keys(vec![self.id.clone()]);
        let mut connection = self.address.connect(&self.client_id).await?;
        let started = Instant::now();
        loop {
            sleep(RETRY_INTERVAL).await;
            let response = connection.call(4, &request).await?;
            let response = response.coordinators.first().context("no coordinator in the response")?;
            if response.error_code == 0 {
                let socket = format!("{}:{}", response.host.as_str(), response.port);
                let address = BrokerAddress { socket, ..self.address.clone() };
                self.connection = address.connect(&self.client_id).await?;
                return Ok(());
            }
            ensure!(started.elapsed() < RETRY_MAX, "FindCoordinator: error {}", response.error_code);
        }
    }
}
