//! The request with which a coordinator has the segments of a transaction stored (`journal/transactions.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;

use crate::commit::with_shard;
use crate::dynamic_config::topic_class::may_use_journal;
use crate::journal::Journal;
use crate::metadata::{Cluster, Topic, is_internal};
use crate::replica::{LeaderCandidates, LocalShard, LocalShards, read_index};
use crate::rpc::{self, LeaderError, RpcResponse};
use crate::shard::ShardState;
use crate::shard::transaction::TransactionMetadata;
use crate::types::{Partition, ShardId};

const TIMEOUT: Duration = Duration::from_secs(10);
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends no request in a cluster that never had journal topics.
pub(crate) async fn store_transaction(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    transaction: &TransactionMetadata,
) -> Result<(), LeaderError> {
    let (view, mut by_shard) = (cluster.view(), BTreeMap::<ShardId, Vec<Partition>>::new());
    let may_have_segments =
        |topic: &Topic| view.may_have_left_journal() && !is_internal(&topic.name) || may_use_journal(&view, topic);
    for (partition, shard) in &transaction.partitions {
        if view.topic(partition.topic).is_some_and(|topic| may_have_segments(topic)) {
            by_shard.entry(*shard).or_default().push(*partition);
        }
    }
    let calls = by_shard.into_iter().map(|(shard, partitions)| async move {
        let body = rmp_serde::to_vec(&(transaction.producer_id, partitions)).expect("writing to memory does not fail");
        let leader = LeaderCandidates::new(cluster.clone(), shards.clone(), shard);
        leader.call(rpc::STORE_TRANSACTION, with_shard(shard, &body), TIMEOUT).await
    });
    try_join_all(calls).await.map(drop)
}

/// Handles [`rpc::STORE_TRANSACTION`].
pub(crate) async fn handle_store_transaction(
    cluster: &Cluster,
    journal: &Journal,
    shard: &LocalShard,
    body: &[u8],
) -> RpcResponse {
    let Ok((producer_id, partitions)) = rmp_serde::from_slice::<(i64, Vec<Partition>)>(body) else {
        return RpcResponse::Rejected("malformed".into());
    };
    let is_stored = read_index(cluster.node(), shard, READ_INDEX_TIMEOUT).await.is_ok()
        && journal.store_transaction(shard.replica().read(ShardState::clone), producer_id, &partitions).await;
    if is_stored { RpcResponse::Done(Bytes::new()) } else { RpcResponse::OutcomeUnknown }
}
