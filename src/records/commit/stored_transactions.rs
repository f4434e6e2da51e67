//! The request with which a coordinator has the segments of a transaction stored (`journal/transactions.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_base::simulated::has_mutant;
use milepost_cluster::dynamic_config::topic_class::may_use_journal;
use milepost_cluster::journal::{Flush, Journal, unstored_segments};
use milepost_cluster::metadata::{Cluster, Topic, is_internal};
use milepost_cluster::replica::{LeaderCandidates, LocalShard, LocalShards, read_index};
use milepost_raft::COMMIT_TIME_MAX;
use milepost_shard::ShardState;
use milepost_types::{FormatLevel, Partition, ShardId};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use crate::commit::{TxnMarkerClient, with_shard};

const TIMEOUT: Duration = COMMIT_TIME_MAX;
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
struct StoreRequest {
    producer_id: i64,
    partitions: Vec<Partition>,
    #[serde(default, skip_serializing_if = "is_stored")]
    flush: Flush,
}

fn is_stored(flush: &Flush) -> bool {
    *flush == Flush::Stored
}

impl TxnMarkerClient {
    /// Returns when a restore would commit this prepared transaction. The upload of its segments began before it was
    /// prepared, and runs beside the round of the archive. Below format level 3, it has also ended before.
    pub async fn wait_until_restorable(
        &self,
        producer_id: i64,
        partitions: &[(Partition, ShardId)],
        coordinator: ShardId,
    ) {
        let shards = Vec::from_iter(partitions.iter().map(|(_, shard)| *shard).chain([coordinator]));
        loop {
            self.cluster.wait_for_archive(&shards).await;
            let needs_segments = self.cluster.format_level() >= FormatLevel::THIRD
                && self.cluster.waits_for_archive()
                && !has_mutant("commit_segments");
            if !needs_segments
                || store_transaction(&self.cluster, &self.shards, producer_id, partitions, Flush::Stored).await.is_ok()
            {
                return;
            }
            warn!(
                producer_id,
                "a commit waits for journal segments. If both disks of one are lost, run `milepost repair --topic`"
            );
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Sends no request in a cluster that never had journal topics.
pub async fn store_transaction(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    producer_id: i64,
    partitions: &[(Partition, ShardId)],
    flush: Flush,
) -> Result<(), LeaderError> {
    let (view, mut by_shard) = (cluster.view(), BTreeMap::<ShardId, Vec<Partition>>::new());
    let may_have_segments =
        |topic: &Topic| view.may_have_left_journal() && !is_internal(&topic.name) || may_use_journal(&view, topic);
    for (partition, shard) in partitions {
        if view.topic(partition.topic).is_some_and(|topic| may_have_segments(topic)) {
            by_shard.entry(*shard).or_default().push(*partition);
        }
    }
    let calls = by_shard.into_iter().map(|(shard, partitions)| async move {
        let body = rmp_serde::to_vec(&StoreRequest { producer_id, partitions, flush })
            .expect("writing to memory does not fail");
        let leader = LeaderCandidates::new(cluster.clone(), shards.clone(), shard);
        leader.call(rpc::STORE_TRANSACTION, with_shard(shard, &body), TIMEOUT).await
    });
    try_join_all(calls).await.map(drop)
}

/// Handles [`rpc::STORE_TRANSACTION`].
pub async fn handle_store_transaction(
    cluster: &Cluster,
    journal: &Journal,
    shard: &LocalShard,
    body: &[u8],
) -> RpcResponse {
    let Ok(StoreRequest { producer_id, partitions, flush }) = rmp_serde::from_slice(body) else {
        return RpcResponse::Rejected("malformed".into());
    };
    let find = || {
        let state = shard.replica().read(ShardState::clone);
        let partitions = partitions.iter().filter_map(|id| state.partition(id));
        partitions.flat_map(|partition| unstored_segments(&state, partition, producer_id)).collect()
    };
    let is_done =
        read_index(cluster.node(), shard, READ_INDEX_TIMEOUT).await.is_ok() && journal.flush_all(find, flush).await;
    if is_done { RpcResponse::Done(Bytes::new()) } else { RpcResponse::OutcomeUnknown }
}
