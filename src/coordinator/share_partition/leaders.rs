use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use milepost_base::rpc::RpcResponse;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShard;
use milepost_raft::NodeId;
use milepost_records::commit::Sequencers;
use milepost_records::fetch::FetchService;
use milepost_wire::protocol::ErrorCode;
use tokio::sync::oneshot;

use crate::share_partition::leader::SharePartitionLeader;
use crate::share_partition::wire::{ShareLeaderRequest, ShareLeaderResponse, pack, unpack};
use crate::{CoordinatorRuntime, CoordinatorService};

/// Runs a [`SharePartitionLeader`] for every shard that this broker leads, and routes requests to them.
pub type SharePartitionLeaders = CoordinatorRuntime<SharePartitionService>;

/// Empty until the broker can read records. Its shards may have leaders before.
pub type LateFetchService = Arc<OnceLock<Weak<FetchService>>>;

/// The dependencies of a [`SharePartitionLeader`].
pub struct SharePartitionService {
    pub(super) cluster: Cluster,
    pub(super) defaults: StaticBrokerConfigs,
    /// Without it, `by_duration` starts with the first record of a pointer.
    pub(super) fetch: Option<LateFetchService>,
}

/// A request to a [`SharePartitionLeader`].
pub struct ShareLeaderCall {
    pub request: ShareLeaderRequest,
    /// Dropped without a response if this broker does not lead the shard. Then the caller retries at another broker.
    pub respond_to: oneshot::Sender<ShareLeaderResponse>,
}

impl CoordinatorService for SharePartitionService {
    type Coordinator = SharePartitionLeader;

    fn start(&self, shard: &Arc<LocalShard>, term: u64) -> SharePartitionLeader {
        SharePartitionLeader::start(self, shard, term)
    }

    fn node_id(&self) -> NodeId {
        self.cluster.node_id()
    }

    fn reject(call: ShareLeaderCall, _error: ErrorCode) {
        drop(call.respond_to);
    }
}

impl SharePartitionLeaders {
    pub fn new(cluster: Cluster, sequencers: Arc<Sequencers>, defaults: StaticBrokerConfigs) -> Self {
        CoordinatorRuntime::with_service(SharePartitionService { cluster, defaults, fetch: None }, sequencers)
    }

    pub fn with_fetch(
        cluster: Cluster,
        sequencers: Arc<Sequencers>,
        defaults: StaticBrokerConfigs,
        fetch: LateFetchService,
    ) -> Self {
        CoordinatorRuntime::with_service(SharePartitionService { cluster, defaults, fetch: Some(fetch) }, sequencers)
    }

    /// Handles a [`ShareLeaderRequest`] from any broker.
    pub async fn handle_request(&self, shard: &LocalShard, body: Bytes) -> RpcResponse {
        let Ok(request) = unpack::<ShareLeaderRequest>(&body) else {
            return RpcResponse::Rejected("malformed request to a share partition leader".into());
        };
        match self.send(shard.id, |respond_to| ShareLeaderCall { request, respond_to }).await {
            Some(response) => RpcResponse::Done(pack(&response)),
            None => RpcResponse::NotLeader { leader: shard.leader() },
        }
    }
}
