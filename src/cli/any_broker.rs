//! Requests to one broker, and retries at the others. Every broker accepts every change and serves every partition.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context;
use kafka_protocol::ResponseError::{ConcurrentTransactions, CorruptMessage, UnknownTopicId, UnknownTopicOrPartition};
use kafka_protocol::messages::FindCoordinatorRequest;
use milepost_base::config::{ClientSecurityArgs, HostPort};
use milepost_base::kafka_client::requests::host_port;
use milepost_client::{BrokerError, Call, ClientError};
use milepost_reader::{Reader, ReaderConfig};
use milepost_types::{BrokerId, with_causes};
use tokio::time::{Instant, sleep};

use crate::args::ChangeArgs;
use crate::kafka_client::{KafkaClient, check_error, listed_brokers, string};

/// Enough for an election, or for the restart of a single broker.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Shorter failures are normal, for example while a coordinator is loaded.
const SILENT_RETRIES: u32 = 12;

/// The key types of FindCoordinator.
#[derive(Clone, Copy)]
pub(super) enum Coordinator {
    Group = 0,
    Transaction = 1,
}

pub(super) struct AnyBroker {
    pub client: KafkaClient,
    listed: Vec<(BrokerId, HostPort)>,
    /// Begins with the first bootstrap address that has responded.
    addresses: Vec<HostPort>,
    failures: AtomicUsize,
}

impl AnyBroker {
    pub async fn connect(args: &ChangeArgs) -> anyhow::Result<AnyBroker> {
        AnyBroker::connect_to(&args.bootstrap, &args.security).await
    }

    pub async fn connect_to(bootstrap: &[HostPort], security: &ClientSecurityArgs) -> anyhow::Result<AnyBroker> {
        AnyBroker::with(KafkaClient::new(bootstrap, security)?).await
    }

    pub async fn with(client: KafkaClient) -> anyhow::Result<AnyBroker> {
        let (first, metadata) = client.metadata(&[]).await?;
        let listed = listed_brokers(&metadata);
        let mut addresses = vec![first];
        for address in client.bootstrap.iter().chain(listed.iter().map(|(_, address)| address)) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        Ok(AnyBroker { client, listed, addresses, failures: AtomicUsize::new(0) })
    }

    pub fn address(&self) -> &HostPort {
        &self.addresses[self.failures.load(Relaxed) % self.addresses.len()]
    }

    pub fn reader(&self, mut config: ReaderConfig) -> Reader {
        config.warn = |message| eprintln!("{message}");
        let brokers = self.addresses.iter().map(|address| (address.host.clone(), address.port));
        Reader::new(self.client.client.clone(), brokers.collect(), config)
    }

    /// A broker that has just stopped may still be listed.
    pub fn count_without(&self, broker: BrokerId) -> usize {
        self.listed.iter().filter(|(id, _)| *id != broker).count()
    }

    /// The given broker, or else the first that is listed.
    pub fn listed(&self, broker: Option<BrokerId>) -> anyhow::Result<&(BrokerId, HostPort)> {
        let Some(broker) = broker else { return self.listed.first().context("the cluster has no live broker") };
        self.listed.iter().find(|(id, _)| *id == broker).with_context(|| format!("broker {broker} is not running"))
    }

    /// Sends a request once.
    pub async fn send<R: Call>(&self, request: &R) -> anyhow::Result<R::Response> {
        self.client.send(self.address(), request).await
    }

    pub async fn coordinator(&self, kind: Coordinator, key: &str) -> anyhow::Result<HostPort> {
        let found =
            self.send(&FindCoordinatorRequest::default().with_key_type(kind as i8).with_key(string(key))).await?;
        check_error(found.error_code, None)?;
        Ok(host_port(&found.host, found.port))
    }

    /// Repeats `attempt` after errors that may pass, each time with the next broker. It must be safe to repeat.
    pub async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let (mut failed_at, mut retries) = (None, 0);
        loop {
            let error = match attempt().await {
                Err(e) if is_retriable(&e) && failed_at.get_or_insert_with(Instant::now).elapsed() < RETRY_TIME_MAX => {
                    e
                }
                result => return result,
            };
            retries += 1;
            if retries == SILENT_RETRIES {
                eprintln!("retrying: {}", with_causes(error.as_ref()));
            }
            self.failures.fetch_add(1, Relaxed);
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn is_retriable(error: &anyhow::Error) -> bool {
    let may_pass = |e: &BrokerError| match e.code {
        // Commands have looked the topic up before, so it was deleted. Damage needs `milepost repair`.
        UnknownTopicId | UnknownTopicOrPartition | CorruptMessage => false,
        code => code.is_retriable() || code == ConcurrentTransactions,
    };
    error.downcast_ref().is_some_and(may_pass) || error.downcast_ref().is_some_and(ClientError::is_retriable)
}
