use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use futures::future::join_all;
use milepost_admin::status::{BrokerStatus, decode_response};
use milepost_base::config::HostPort;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::tls::internal_tls;
use milepost_cluster::metadata::{RootState, RootStateMachine};
use milepost_cluster::replica::{ReplicaStateBytes, read_replica_state};
use milepost_raft::{PeerClient, TransportTls};
use milepost_shard::ShardState;
use milepost_types::{BrokerId, ROOT_SHARD, ShardId, with_causes};

use crate::args::ClusterArgs;
use crate::broker_configs;
use crate::kafka_client::{KafkaClient, listed_brokers};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The first page takes longer, because the broker copies the whole state.
const STATE_PAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The address of a broker for requests between brokers, and its store.
pub(crate) struct BrokerEndpoint {
    pub broker: BrokerId,
    pub internal_address: String,
    pub store_url: Option<String>,
}

/// The brokers of the cluster. One that has stopped is listed for some more seconds.
pub(super) struct ListedBrokers {
    pub client: PeerClient,
    /// At least one.
    pub responsive: Vec<BrokerEndpoint>,
    /// The others, each with the reason.
    pub unreachable: Vec<(BrokerId, anyhow::Error)>,
}

impl ListedBrokers {
    /// # Errors
    /// No broker has responded.
    fn new(
        client: PeerClient,
        responses: Vec<(BrokerId, anyhow::Result<BrokerEndpoint>)>,
    ) -> anyhow::Result<ListedBrokers> {
        let mut brokers = ListedBrokers { client, responsive: Vec::new(), unreachable: Vec::new() };
        for (id, response) in responses {
            match response {
                Ok(endpoint) => brokers.responsive.push(endpoint),
                Err(e) => brokers.unreachable.push((id, e)),
            }
        }
        if brokers.responsive.is_empty() {
            let (id, reason) = brokers.unreachable.pop().context("the cluster has no live broker")?;
            return Err(reason.context(format!("broker {id}")));
        }
        Ok(brokers)
    }
}

/// Contacts all listed brokers. The list is from the first address that responds.
pub(super) async fn contact_brokers(cluster: &ClusterArgs) -> anyhow::Result<ListedBrokers> {
    if !cluster.internal.is_empty() {
        let (client, broker) = any_live_broker(cluster).await?;
        return contact_registered_brokers(client, broker).await;
    }
    let tls = read_certificate(cluster)?;
    let kafka = KafkaClient::new(&cluster.bootstrap, &cluster.security)?;
    let (cluster_id, listed) = list_brokers(&kafka).await?;
    let mut responses = Vec::new();
    for (id, address) in listed {
        responses.push((id, endpoint(&kafka, &address, id).await));
    }
    ListedBrokers::new(PeerClient { cluster_id, tls }, responses)
}

/// One live broker, and the client for its internal address.
pub(crate) async fn any_live_broker(cluster: &ClusterArgs) -> anyhow::Result<(PeerClient, BrokerEndpoint)> {
    let tls = read_certificate(cluster)?;
    if !cluster.internal.is_empty() {
        let tls = tls.context("--internal needs --tls-certificate, --tls-key and --tls-ca")?;
        return any_internal_broker(&cluster.internal, &tls).await;
    }
    let kafka = KafkaClient::new(&cluster.bootstrap, &cluster.security)?;
    let (cluster_id, listed) = list_brokers(&kafka).await?;
    let mut failure = anyhow!("the cluster has no live broker");
    for (id, address) in listed {
        match endpoint(&kafka, &address, id).await {
            Ok(endpoint) => return Ok((PeerClient { cluster_id, tls }, endpoint)),
            Err(e) => failure = e.context(format!("no broker returned its internal address; broker {id}")),
        }
    }
    Err(failure)
}

fn read_certificate(cluster: &ClusterArgs) -> anyhow::Result<Option<TransportTls>> {
    Ok(cluster.internal_tls()?.map(|files| internal_tls(files, None)).transpose()?)
}

async fn any_internal_broker(
    addresses: &[HostPort],
    tls: &TransportTls,
) -> anyhow::Result<(PeerClient, BrokerEndpoint)> {
    for address in addresses.iter().filter(|address| !address.host.is_empty()) {
        let contacting = async {
            let client = PeerClient::discover(&address.to_string(), tls.clone(), CALL_TIMEOUT).await?;
            let endpoint = internal_endpoint(&client, &address.to_string()).await?;
            anyhow::Ok((client, endpoint))
        };
        match contacting.await {
            Ok(result) => return Ok(result),
            Err(e) => eprintln!("{address}: {}", with_causes(e.as_ref())),
        }
    }
    bail!("no live broker responded")
}

/// Contacts the brokers that are alive according to the cluster metadata.
async fn contact_registered_brokers(client: PeerClient, broker: BrokerEndpoint) -> anyhow::Result<ListedBrokers> {
    let root = read_root_state(&client, &[broker]).await?;
    let requests = root
        .brokers()
        .filter(|broker| broker.alive)
        .map(async |broker| (broker.id, internal_endpoint(&client, &broker.internal_address).await));
    let responses = join_all(requests).await;
    ListedBrokers::new(client, responses)
}

async fn internal_endpoint(client: &PeerClient, address: &str) -> anyhow::Result<BrokerEndpoint> {
    let response = client.call(address, rpc::BROKER_STATUS, Bytes::new(), CALL_TIMEOUT).await?;
    let BrokerStatus { broker, .. } = decode_response(response)?;
    Ok(BrokerEndpoint { broker, internal_address: address.to_owned(), store_url: None })
}

/// The cluster id and the listed brokers, from a Metadata response. The broker that has sent it is the first.
async fn list_brokers(kafka: &KafkaClient) -> anyhow::Result<(String, Vec<(BrokerId, HostPort)>)> {
    let (responding, metadata) = kafka.metadata(&[]).await?;
    let mut brokers = listed_brokers(&metadata);
    brokers.sort_by_key(|(_, address)| *address != responding);
    Ok((metadata.cluster_id.context("the broker sent no cluster id")?.to_string(), brokers))
}

/// Reads the internal address and the store of a broker from its configs.
async fn endpoint(kafka: &KafkaClient, address: &HostPort, broker: BrokerId) -> anyhow::Result<BrokerEndpoint> {
    let configs = broker_configs::describe(kafka, address, Some(broker)).await?;
    let value = |name: &str| configs.get(name)?.value.as_deref().map(str::to_owned);
    let internal = value("milepost.internal.listener").context("not a Milepost broker")?;
    Ok(BrokerEndpoint { broker, internal_address: internal, store_url: value("milepost.store") })
}

/// The cluster metadata, from the first of the brokers that has a replica of the root shard.
pub(crate) async fn read_root_state(client: &PeerClient, brokers: &[BrokerEndpoint]) -> anyhow::Result<RootState> {
    for endpoint in brokers {
        match read_state(client, endpoint, ROOT_SHARD).await {
            Ok(Some((_, state))) => return RootStateMachine::read_snapshot(state).map_err(|e| anyhow::anyhow!(e.0)),
            Ok(None) => {}
            Err(e) => eprintln!("broker {}: {}", endpoint.broker, with_causes(e.as_ref())),
        }
    }
    let hint = ": this needs the internal port, and if it has TLS, --tls-certificate, --tls-key and --tls-ca";
    bail!("no broker returned the cluster metadata{}", if client.tls.is_none() { hint } else { "" })
}

/// The applied index and state of a broker's replica, or `None` if it has none.
pub(super) async fn read_shard_state(
    client: &PeerClient,
    endpoint: &BrokerEndpoint,
    shard: ShardId,
) -> anyhow::Result<Option<(u64, ShardState)>> {
    let Some((applied, state)) = read_state(client, endpoint, shard).await? else { return Ok(None) };
    Ok(Some((applied, ShardState::read_snapshot(state)?)))
}

async fn read_state(
    client: &PeerClient,
    endpoint: &BrokerEndpoint,
    shard: ShardId,
) -> anyhow::Result<Option<(u64, ReplicaStateBytes)>> {
    let call = async |body| {
        let address = &endpoint.internal_address;
        let response = client.call(address, rpc::REPLICA_SNAPSHOT, body, STATE_PAGE_TIMEOUT).await?;
        match RpcResponse::decode(response)? {
            RpcResponse::Done(page) => Ok(Some(page)),
            RpcResponse::NotLeader { .. } | RpcResponse::OutcomeUnknown => Ok(None),
            RpcResponse::Rejected(reason) => bail!(reason),
        }
    };
    read_replica_state(shard, call).await
}
