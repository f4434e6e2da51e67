//! Requests to the coordinator of a transactional id, and reads of its state, for the transaction APIs.

use std::sync::Arc;

use milepost_base::simulated::has_mutant;
use milepost_cluster::journal::Flush;
use milepost_cluster::metadata::{Cluster, TRANSACTION_STATE};
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_coordinator::transaction::state_machine::{TransactionRequest, TransactionResponse};
use milepost_coordinator::transaction::{TransactionConfig, TransactionCoordinators};
use milepost_coordinator::{coordinator_partition, wait_for_coordinator_read};
use milepost_records::commit::store_transaction;
use milepost_records::produce::VerifyTransaction;
use milepost_shard::transaction::TransactionState;
use milepost_types::{FormatLevel, Partition, Producer, ShardId};
use milepost_wire::protocol::ErrorCode;

use crate::AdminService;
use crate::common::producer_order::ProducerOrder;

/// The parts of the broker that the transaction APIs use.
pub struct TransactionService {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub admin: Arc<AdminService>,
    pub coordinators: Arc<TransactionCoordinators>,
    /// Reaches the coordinators of other brokers.
    pub verifier: Arc<dyn VerifyTransaction>,
    pub config: TransactionConfig,
    pub order: ProducerOrder,
}

impl TransactionService {
    pub fn new(
        cluster: Cluster,
        shards: Arc<LocalShards>,
        admin: Arc<AdminService>,
        coordinators: Arc<TransactionCoordinators>,
        verifier: Arc<dyn VerifyTransaction>,
        config: TransactionConfig,
    ) -> Self {
        TransactionService { cluster, shards, admin, coordinators, verifier, config, order: ProducerOrder::default() }
    }

    /// Sends a request to the coordinator of a transactional id. The response is NOT_COORDINATOR if that is another
    /// broker.
    pub async fn call(&self, id: &str, request: TransactionRequest) -> TransactionResponse {
        match self.locate(id) {
            Ok((shard, partition)) => self.coordinators.call(shard, partition, id, request).await,
            Err(error) => TransactionResponse::Failed(error),
        }
    }

    /// Like [`TransactionService::call`]. Repeats the request with a new producer id if the coordinator needs one.
    pub(crate) async fn call_with_producer_id(
        &self,
        id: &str,
        request: impl Fn(Option<i64>) -> TransactionRequest,
    ) -> TransactionResponse {
        match self.call(id, request(None)).await {
            TransactionResponse::NeedsProducerId => match self.cluster.next_producer_id().await {
                Ok(producer_id) => self.call(id, request(Some(producer_id))).await,
                // The client may retry, for whatever reason the root shard issued no id.
                Err(_) => TransactionResponse::Failed(ErrorCode::CoordinatorLoadInProgress),
            },
            response => response,
        }
    }

    /// Before a commit: has the journals upload the transaction's records. If some are lost, it can only be aborted.
    pub(crate) async fn store_records(&self, id: &str, producer: Producer) -> Result<(), ErrorCode> {
        let (shard, partition) = self.locate(id)?;
        let shard = self.shards.get(shard).ok_or(ErrorCode::NotCoordinator)?;
        // Only a ready leader is sure to have all partitions of the transaction.
        let leadership = *shard.group.leadership().borrow();
        if !leadership.is_ready {
            let is_loading = leadership.leader == Some(self.cluster.node_id());
            return Err(if is_loading { ErrorCode::CoordinatorLoadInProgress } else { ErrorCode::NotCoordinator });
        }
        let found =
            shard.replica().read(|state| state.transactions().get(state.partition(&partition)?.slot, id).cloned());
        match found.filter(|open| open.state == TransactionState::Ongoing && open.producer() == producer) {
            Some(open) if self.cluster.waits_for_archive() && !has_mutant("commit_segments") => {
                let flush =
                    if self.cluster.format_level() >= FormatLevel::THIRD { Flush::Scheduled } else { Flush::Stored };
                let partitions = Vec::from_iter(open.partitions.iter().map(|(partition, shard)| (*partition, *shard)));
                store_transaction(&self.cluster, &self.shards, producer.id, &partitions, flush)
                    .await
                    .map_err(|_| ErrorCode::CoordinatorLoadInProgress)
            }
            _ => Ok(()),
        }
    }

    /// The Raft term of the transactional id's shard, if this broker has a replica of it.
    pub(crate) fn coordinator_term(&self, id: &str) -> Option<u64> {
        let (shard, _) = self.locate(id).ok()?;
        Some(self.shards.get(shard)?.group.leadership().borrow().term)
    }

    /// The partition of `__transaction_state` that the transactional id belongs to, and its shard.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the topic does not exist yet.
    fn locate(&self, id: &str) -> Result<(ShardId, Partition), ErrorCode> {
        let view = self.cluster.view();
        let topic = view.topic_by_name(TRANSACTION_STATE).filter(|topic| topic.is_live());
        topic.and_then(|topic| coordinator_partition(topic, id)).ok_or(ErrorCode::NotCoordinator)
    }

    /// The shard of the transactional id, for a linearizable read on the coordinator, and the id's partition of
    /// `__transaction_state`.
    ///
    /// # Errors
    /// As [`wait_for_coordinator_read`].
    pub(crate) async fn read_shard(&self, id: &str) -> Result<(Arc<LocalShard>, Partition), ErrorCode> {
        let (shard, partition) = self.locate(id)?;
        let shard = self.shards.get(shard).ok_or(ErrorCode::NotCoordinator)?;
        wait_for_coordinator_read(&shard, self.cluster.node_id()).await?;
        Ok((shard, partition))
    }
}

/// The error code of a response. Responses with data have none.
pub fn error_of(response: &TransactionResponse) -> ErrorCode {
    match response {
        TransactionResponse::Failed(error) => *error,
        TransactionResponse::NeedsProducerId => ErrorCode::CoordinatorLoadInProgress,
        TransactionResponse::Producer(_) | TransactionResponse::Added { .. } | TransactionResponse::Verified(_) => {
            ErrorCode::None
        }
    }
}

/// Clients before version `producer_fenced_since` do not support PRODUCER_FENCED.
pub fn error_for_version(error: ErrorCode, version: i16, producer_fenced_since: i16) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if version < producer_fenced_since => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}
