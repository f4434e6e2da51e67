use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShard;
use milepost_raft::NodeId;
use milepost_records::commit::Sequencers;
use milepost_types::{Partition, ShardId};
use milepost_wire::protocol::ErrorCode;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::group::GroupError;
use crate::group::coordinator::GroupCoordinator;
use crate::group::streams::{Reply, StreamsRequest};
use crate::group::{GroupConfig, GroupListing, GroupMetrics, GroupRequest, GroupResponse};
use crate::{CoordinatorRuntime, CoordinatorService};

/// Runs a [`GroupCoordinator`] for every shard that this broker leads, and routes requests to them.
pub type GroupCoordinators = CoordinatorRuntime<GroupCoordinatorService>;

/// The dependencies of a [`GroupCoordinator`].
pub struct GroupCoordinatorService {
    pub(super) cluster: Cluster,
    pub(super) config: GroupConfig,
    pub(super) metrics: Arc<GroupMetrics>,
}

pub enum GroupCoordinatorRequest {
    /// Of the classic groups.
    Memory {
        respond_to: oneshot::Sender<usize>,
    },
    Group {
        /// The group's partition of `__consumer_offsets`.
        partition: Partition,
        group_id: String,
        request: Box<GroupRequest>,
        respond_to: oneshot::Sender<GroupResponse>,
    },
    Streams {
        partition: Partition,
        group_id: String,
        request: StreamsRequest,
    },
    List {
        respond_to: oneshot::Sender<Result<Vec<GroupListing>, ErrorCode>>,
    },
    Clock {
        respond_to: oneshot::Sender<Option<u64>>,
    },
}

impl CoordinatorService for GroupCoordinatorService {
    type Coordinator = GroupCoordinator;

    fn start(&self, shard: &Arc<LocalShard>, term: u64) -> GroupCoordinator {
        tracing::debug!(shard = shard.id.0, term, "group coordinator started");
        GroupCoordinator::start(self, shard, term)
    }

    fn node_id(&self) -> NodeId {
        self.cluster.node_id()
    }

    fn reject(request: GroupCoordinatorRequest, error: ErrorCode) {
        match request {
            GroupCoordinatorRequest::Group { respond_to, .. } => drop(respond_to.send(GroupResponse::failed(error))),
            GroupCoordinatorRequest::Streams { request, .. } => request.fail((error, String::new())),
            GroupCoordinatorRequest::List { respond_to } => drop(respond_to.send(Err(error))),
            GroupCoordinatorRequest::Clock { respond_to } => drop(respond_to.send(None)),
            GroupCoordinatorRequest::Memory { respond_to } => drop(respond_to.send(0)),
        }
    }
}

impl GroupCoordinators {
    pub fn new(cluster: Cluster, sequencers: Arc<Sequencers>, config: GroupConfig) -> Self {
        let service = GroupCoordinatorService { cluster, config, metrics: Arc::default() };
        CoordinatorRuntime::with_service(service, sequencers)
    }

    /// Sends a request to a group. `partition` is the group's partition of `__consumer_offsets`, which is in `shard`.
    ///
    /// The response is NOT_COORDINATOR if this broker does not lead the shard.
    pub async fn call(
        &self,
        shard: ShardId,
        partition: Partition,
        group_id: &str,
        request: GroupRequest,
    ) -> GroupResponse {
        let group_id = group_id.to_owned();
        let request = Box::new(request);
        let request = |respond_to| GroupCoordinatorRequest::Group { partition, group_id, request, respond_to };
        self.send(shard, request).await.unwrap_or_else(|| GroupResponse::failed(ErrorCode::NotCoordinator))
    }

    /// As [`GroupCoordinators::call`], for a Streams group.
    pub async fn call_streams<T>(
        &self,
        (shard, partition): (ShardId, Partition),
        group_id: &str,
        request: impl FnOnce(Reply<T>) -> StreamsRequest,
    ) -> Result<T, GroupError> {
        let group_id = group_id.to_owned();
        let request = |reply| GroupCoordinatorRequest::Streams { partition, group_id, request: request(reply) };
        self.send(shard, request).await.unwrap_or(Err((ErrorCode::NotCoordinator, String::new())))
    }

    /// Lists the groups of all shards that this broker leads.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS if one of the coordinators is not ready.
    pub async fn list(&self) -> Result<Vec<GroupListing>, ErrorCode> {
        let mut all = Vec::new();
        for shard in self.open_shards() {
            match self.list_shard(shard).await {
                Ok(groups) => all.extend(groups),
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Lists the groups of one shard.
    ///
    /// # Errors
    /// NOT_COORDINATOR if this broker does not lead the shard, COORDINATOR_LOAD_IN_PROGRESS if it is not ready.
    pub async fn list_shard(&self, shard: ShardId) -> Result<Vec<GroupListing>, ErrorCode> {
        let response = self.send(shard, |respond_to| GroupCoordinatorRequest::List { respond_to }).await;
        response.unwrap_or(Err(ErrorCode::NotCoordinator))
    }

    /// The time on the shard's clock, if this broker is its coordinator. That in the state may be days behind.
    pub async fn clock_ms(&self, shard: ShardId) -> Option<u64> {
        self.send(shard, |respond_to| GroupCoordinatorRequest::Clock { respond_to }).await?
    }

    /// The memory of the classic groups in all coordinators of this broker. `None` if one does not respond in time.
    pub async fn classic_memory(&self, wait_max: Duration) -> Option<usize> {
        let request = |shard| self.send(shard, |respond_to| GroupCoordinatorRequest::Memory { respond_to });
        let responses = timeout(wait_max, join_all(self.open_shards().into_iter().map(request))).await.ok()?;
        Some(responses.into_iter().flatten().sum())
    }

    pub fn metrics(&self) -> &GroupMetrics {
        &self.service().metrics
    }

    /// Updates the group counts. They stay unchanged if a coordinator is not ready.
    pub async fn update_group_metrics(&self) {
        if let Ok(groups) = self.list().await {
            self.metrics().set_group_counts(&groups);
        }
    }
}
