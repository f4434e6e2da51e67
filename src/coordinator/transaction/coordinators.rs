use std::sync::Arc;

use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShard;
use milepost_raft::NodeId;
use milepost_records::commit::{Sequencers, TxnMarkerClient};
use milepost_types::{Partition, ShardId};
use milepost_wire::protocol::ErrorCode;
use tokio::sync::oneshot;

use crate::transaction::TransactionConfig;
use crate::transaction::coordinator::TransactionCoordinator;
use crate::transaction::state_machine::{TransactionRequest, TransactionResponse};
use crate::{CoordinatorRuntime, CoordinatorService};

/// Runs a [`TransactionCoordinator`] for every shard that this broker leads, and routes requests to them.
pub type TransactionCoordinators = CoordinatorRuntime<TransactionCoordinatorService>;

/// The dependencies of a [`TransactionCoordinator`].
pub struct TransactionCoordinatorService {
    pub(super) cluster: Cluster,
    pub(super) marker_client: Arc<TxnMarkerClient>,
    pub(super) config: TransactionConfig,
}

/// A request to the coordinator of a transactional id.
pub struct TransactionCoordinatorRequest {
    /// The partition of `__transaction_state` that the id belongs to.
    pub partition: Partition,
    pub id: String,
    pub request: TransactionRequest,
    pub respond_to: oneshot::Sender<TransactionResponse>,
}

impl CoordinatorService for TransactionCoordinatorService {
    type Coordinator = TransactionCoordinator;

    fn start(&self, shard: &Arc<LocalShard>, term: u64) -> TransactionCoordinator {
        TransactionCoordinator::start(self, shard, term)
    }

    fn node_id(&self) -> NodeId {
        self.cluster.node_id()
    }

    fn reject(request: TransactionCoordinatorRequest, error: ErrorCode) {
        let _ = request.respond_to.send(TransactionResponse::Failed(error));
    }
}

impl TransactionCoordinators {
    pub fn new(
        cluster: Cluster,
        sequencers: Arc<Sequencers>,
        marker_client: Arc<TxnMarkerClient>,
        config: TransactionConfig,
    ) -> Self {
        let service = TransactionCoordinatorService { cluster, marker_client, config };
        CoordinatorRuntime::with_service(service, sequencers)
    }

    /// Sends a request to the coordinator of a transactional id on this broker. `partition` is the partition of
    /// `__transaction_state` that the id belongs to, and `shard` is its shard. The response is NOT_COORDINATOR if this
    /// broker does not lead the shard.
    pub async fn call(
        &self,
        shard: ShardId,
        partition: Partition,
        id: &str,
        request: TransactionRequest,
    ) -> TransactionResponse {
        let id = id.to_owned();
        let request = |respond_to| TransactionCoordinatorRequest { partition, id, request, respond_to };
        self.send(shard, request).await.unwrap_or(TransactionResponse::Failed(ErrorCode::NotCoordinator))
    }
}
