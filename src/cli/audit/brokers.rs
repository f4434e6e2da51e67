use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::{
    ApiKey, DescribeConfigsRequest, DescribeConfigsResponse, MetadataRequest, MetadataResponse, RequestHeader,
    ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use milepost_raft::{PeerClient, TransportTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::config::{ClusterArgs, HostPort};
use crate::metadata::{RootState, RootStateMachine};
use crate::replica::{ReplicaStateBytes, read_replica_state};
use crate::rpc::{self, RpcResponse};
use crate::runtime::net::TcpStream;
use crate::shard::ShardState;
use crate::status::{BrokerStatus, decode_response};
use crate::tls::internal_tls;
use crate::types::{BrokerId, ROOT_SHARD, ShardId, with_causes};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The first page takes longer, because the broker copies the whole state.
const STATE_PAGE_TIMEOUT: Duration = Duration::from_secs(120);
const METADATA_VERSION: i16 = 9;
const DESCRIBE_CONFIGS_VERSION: i16 = 4;
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Kafka's config resource type for brokers.
pub(crate) const BROKER_RESOURCE: i8 = 4;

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
    for address in &cluster.bootstrap {
        match contact_brokers_listed_by(address, tls.as_ref()).await {
            Ok(brokers) => return Ok(brokers),
            Err(e) => eprintln!("{address}: {}", with_causes(e.as_ref())),
        }
    }
    bail!("no bootstrap address responded")
}

/// One live broker, and the client for its internal address.
pub(crate) async fn any_live_broker(cluster: &ClusterArgs) -> anyhow::Result<(PeerClient, BrokerEndpoint)> {
    let tls = read_certificate(cluster)?;
    if !cluster.internal.is_empty() {
        let tls = tls.context("--internal needs --tls-certificate, --tls-key and --tls-ca")?;
        return any_internal_broker(&cluster.internal, &tls).await;
    }
    for address in &cluster.bootstrap {
        match listed_brokers(address).await {
            Ok((cluster_id, brokers)) => {
                for (id, address) in brokers {
                    match endpoint(&address, id).await {
                        Ok(result) => return Ok((PeerClient { cluster_id, tls }, result)),
                        Err(e) => eprintln!("broker {id}: {}", with_causes(e.as_ref())),
                    }
                }
            }
            Err(e) => eprintln!("{address}: {}", with_causes(e.as_ref())),
        }
    }
    bail!("no live broker responded")
}

fn read_certificate(cluster: &ClusterArgs) -> anyhow::Result<Option<TransportTls>> {
    Ok(cluster.internal_tls()?.map(|files| internal_tls(files, None)).transpose()?)
}

async fn any_internal_broker(
    addresses: &[HostPort],
    tls: &TransportTls,
) -> anyhow::Result<(PeerClient, BrokerEndpoint)> {
    for address in addresses {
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

async fn contact_brokers_listed_by(address: &HostPort, tls: Option<&TransportTls>) -> anyhow::Result<ListedBrokers> {
    let (cluster_id, listed) = listed_brokers(address).await?;
    let mut responses = Vec::new();
    for (id, address) in listed {
        responses.push((id, endpoint(&address, id).await));
    }
    ListedBrokers::new(PeerClient { cluster_id, tls: tls.cloned() }, responses)
}

/// The cluster id and the listed brokers, from a Metadata response.
async fn listed_brokers(address: &HostPort) -> anyhow::Result<(String, Vec<(BrokerId, HostPort)>)> {
    let metadata: MetadataResponse = send_request(
        address,
        ApiKey::Metadata,
        METADATA_VERSION,
        &MetadataRequest::default().with_topics(Some(vec![])),
    )
    .await?;
    let cluster_id = metadata.cluster_id.context("the broker sent no cluster id")?.to_string();
    let address = |broker: &MetadataResponseBroker| {
        (BrokerId(broker.node_id.0), HostPort { host: broker.host.to_string(), port: broker.port as u16 })
    };
    Ok((cluster_id, metadata.brokers.iter().map(address).collect()))
}

/// Reads the internal address and the store of a broker from its configs.
async fn endpoint(address: &HostPort, broker: BrokerId) -> anyhow::Result<BrokerEndpoint> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(StrBytes::from_string(broker.to_string()))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: DescribeConfigsResponse =
        send_request(address, ApiKey::DescribeConfigs, DESCRIBE_CONFIGS_VERSION, &request).await?;
    let result = response.results.first().context("the broker returned no configs")?;
    check_error(result.error_code, result.error_message.as_deref())?;
    let value = |name: &str| {
        let config = result.configs.iter().find(|c| c.name.as_str() == name)?;
        config.value.as_ref().map(|v| v.to_string())
    };
    let internal = value("milepost.internal.listener").context("not a Milepost broker")?;
    Ok(BrokerEndpoint { broker, internal_address: internal, store_url: value("milepost.store") })
}

/// # Errors
/// The error code of a response is not 0.
pub(crate) fn check_error(code: i16, message: Option<&str>) -> anyhow::Result<()> {
    if code != 0 {
        bail!("error {code}: {}", message.unwrap_or_default());
    }
    Ok(())
}

/// Sends one request over a new connection.
pub(crate) async fn send_request<Req, Resp>(
    address: &HostPort,
    api: ApiKey,
    version: i16,
    request: &Req,
) -> anyhow::Result<Resp>
where
    Req: Encodable + HeaderVersion,
    Resp: Decodable + HeaderVersion,
{
    let header = RequestHeader::default()
        .with_request_api_key(api as i16)
        .with_request_api_version(version)
        .with_correlation_id(1)
        .with_client_id(Some(StrBytes::from_static_str("milepost-audit")));
    let mut body = BytesMut::new();
    header.encode(&mut body, Req::header_version(version))?;
    request.encode(&mut body, version)?;
    let exchange = async {
        let mut socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
        socket.write_u32(body.len() as u32).await?;
        socket.write_all(&body).await?;
        let len = socket.read_u32().await? as usize;
        if len > RESPONSE_BYTES_MAX {
            bail!("the response has {len} bytes");
        }
        let mut response = vec![0; len];
        socket.read_exact(&mut response).await?;
        let mut response = Bytes::from(response);
        ResponseHeader::decode(&mut response, Resp::header_version(version))?;
        anyhow::Ok(Resp::decode(&mut response, version)?)
    };
    tokio::time::timeout(CALL_TIMEOUT, exchange).await.context("no response")?
}

/// The cluster metadata, from the first of the brokers that has a replica of the root shard.
pub(crate) async fn read_root_state(client: &PeerClient, brokers: &[BrokerEndpoint]) -> anyhow::Result<RootState> {
    for endpoint in brokers {
        match read_state(client, endpoint, ROOT_SHARD).await {
            Ok(Some((_, state))) => return Ok(RootStateMachine::read_snapshot(state)?),
            Ok(None) => {}
            Err(e) => eprintln!("broker {}: {}", endpoint.broker, with_causes(e.as_ref())),
        }
    }
    bail!("no broker returned the cluster metadata")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_code_is_reported_with_its_message() {
        assert!(check_error(0, None).is_ok());
        let denied = check_error(31, Some("Cluster authorization failed.")).unwrap_err();
        assert_eq!(denied.to_string(), "error 31: Cluster authorization failed.");
    }
}
