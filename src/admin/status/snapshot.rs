//! The cluster metadata with the status of each broker, and requests to brokers and shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use milepost_base::rpc;
use milepost_cluster::metadata::{BrokerRegistration, Cluster, Quorum, RootState};
use milepost_raft::PeerClient;
use milepost_types::{BrokerId, ShardId, varint};
use serde::de::DeserializeOwned;
use tracing::debug;

use crate::status::{BrokerStatus, StatusError, decode_response};

/// For all requests of a command, and for requests to shards, whose responses may be large.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Between brokers, which are connected already.
const BROKER_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends requests to the internal port of brokers.
#[derive(Clone)]
pub enum StatusClient {
    /// Inside of a broker, over its connections.
    Broker(Cluster),
    /// Outside of the cluster, with a new connection for each request.
    Command(PeerClient),
}

impl StatusClient {
    pub fn cluster_id(&self) -> &str {
        match self {
            StatusClient::Broker(cluster) => cluster.cluster_id(),
            StatusClient::Command(client) => &client.cluster_id,
        }
    }

    /// The size of the items in one request. Brokers accept at most 64 KiB from callers that are not brokers.
    pub(super) fn request_bytes_max(&self) -> usize {
        match self {
            StatusClient::Broker(_) => 1 << 20,
            StatusClient::Command(_) => 60 << 10,
        }
    }

    /// Sends a request whose response is in MessagePack.
    ///
    /// # Errors
    /// The broker has not responded in time, or has not executed the request.
    pub async fn call<T: DeserializeOwned>(
        &self,
        to: &BrokerRegistration,
        kind: u8,
        body: Bytes,
    ) -> Result<T, StatusError> {
        self.call_within(to, kind, body, BROKER_STATUS_TIMEOUT).await
    }

    async fn call_within<T: DeserializeOwned>(
        &self,
        to: &BrokerRegistration,
        kind: u8,
        body: Bytes,
        status_timeout: Duration,
    ) -> Result<T, StatusError> {
        let response = match self {
            StatusClient::Broker(cluster) if kind == rpc::BROKER_STATUS => {
                cluster.node().call(to.node, kind, body, status_timeout).await
            }
            StatusClient::Broker(cluster) => cluster.node().call_bulk(to.node, kind, body, RESPONSE_TIMEOUT).await,
            StatusClient::Command(client) => client.call(&to.internal_address, kind, body, RESPONSE_TIMEOUT).await,
        };
        decode_response(response?)
    }
}

/// Cluster metadata and broker statuses.
pub struct ClusterSnapshot {
    pub client: StatusClient,
    pub root: Arc<RootState>,
    /// Of the brokers that responded.
    pub statuses: BTreeMap<BrokerId, BrokerStatus>,
    /// Of the live brokers that did not.
    pub errors: BTreeMap<BrokerId, StatusError>,
}

impl ClusterSnapshot {
    /// Requests the status of all live brokers in parallel.
    pub async fn read(client: StatusClient, root: Arc<RootState>) -> ClusterSnapshot {
        ClusterSnapshot::read_within(client, root, BROKER_STATUS_TIMEOUT).await
    }

    async fn read_within(client: StatusClient, root: Arc<RootState>, timeout: Duration) -> ClusterSnapshot {
        let live: Vec<&BrokerRegistration> = root.brokers().filter(|broker| broker.alive).map(Arc::as_ref).collect();
        let requests: Vec<_> =
            live.iter().map(|to| client.call_within(to, rpc::BROKER_STATUS, Bytes::new(), timeout)).collect();
        let responses = join_all(requests).await;
        let mut statuses = BTreeMap::new();
        let mut errors = BTreeMap::new();
        for (broker, response) in live.iter().zip(responses) {
            match response {
                Ok(status) => drop(statuses.insert(broker.id, status)),
                Err(e) => drop(errors.insert(broker.id, e)),
            }
        }
        ClusterSnapshot { client, root, statuses, errors }
    }

    /// As [`ClusterSnapshot::read`], inside of a broker. Takes at most one second.
    pub async fn from_broker(cluster: &Cluster) -> ClusterSnapshot {
        ClusterSnapshot::read(StatusClient::Broker(cluster.clone()), cluster.view()).await
    }

    pub(crate) async fn from_broker_within(cluster: &Cluster, timeout: Duration) -> ClusterSnapshot {
        ClusterSnapshot::read_within(StatusClient::Broker(cluster.clone()), cluster.view(), timeout).await
    }

    pub(crate) fn live_brokers(&self) -> Vec<BrokerId> {
        self.root.brokers().filter(|broker| broker.alive).map(|broker| broker.id).collect()
    }

    /// The broker that leads a shard according to its own status. If there are several, the one with the latest term.
    pub fn leader(&self, shard: ShardId) -> Option<(BrokerId, &Quorum)> {
        let leaders = self.statuses.iter().filter_map(|(broker, status)| {
            let replica = status.shards.iter().find(|replica| replica.shard == shard)?;
            Some((*broker, replica.quorum.as_ref()?))
        });
        leaders.max_by_key(|(_, quorum)| quorum.term)
    }

    /// GET requests of the brokers in each zone since their start: (requests, bytes).
    pub(super) fn gets_by_zone(&self) -> BTreeMap<&str, (u64, u64)> {
        let mut zones: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for broker in self.root.brokers() {
            let zone = zones.entry(&broker.zone).or_default();
            if let Some(status) = self.statuses.get(&broker.id) {
                zone.0 += status.store_gets;
                zone.1 += status.store_get_bytes;
            }
        }
        zones
    }

    /// Sends a request to the leader of a shard, and then to its other replicas until one executes it.
    pub(super) async fn call_shard<T: DeserializeOwned>(&self, shard: ShardId, kind: u8, request: &[u8]) -> Option<T> {
        let mut body = BytesMut::new();
        varint::put(&mut body, shard.into());
        body.extend_from_slice(request);
        let body = body.freeze();
        for broker in self.brokers_with_replica(shard) {
            match self.client.call(broker, kind, body.clone()).await {
                Ok(response) => return Some(response),
                Err(error) => debug!(peer = broker.id.0, shard = shard.0, %error, "status request failed"),
            }
        }
        None
    }

    /// Those that have responded, beginning with the leader.
    fn brokers_with_replica(&self, shard: ShardId) -> Vec<&BrokerRegistration> {
        let leader = self.leader(shard).map(|(broker, _)| broker);
        let statuses = self.statuses.iter().filter(|(_, status)| status.shards.iter().any(|s| s.shard == shard));
        let mut brokers: Vec<_> = statuses.filter_map(|(id, _)| self.root.broker(*id)).map(Arc::as_ref).collect();
        brokers.sort_by_key(|broker| Some(broker.id) != leader);
        brokers
    }
}
