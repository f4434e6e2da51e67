use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use milepost_raft::COMMIT_TIME_MAX;
use milepost_records::commit::{TxnMarker, TxnMarkerClient};
use milepost_shard::Rejection;
use milepost_shard::transaction::input_shard;
use milepost_types::{LeaderEpoch, Partition, ShardId};
use tokio::time::sleep;

use crate::transaction::state_machine::PreparedTransaction;

/// The timeout of one request to the leader of a shard.
const REQUEST_TIMEOUT: Duration = COMMIT_TIME_MAX;
/// The pause before the first retry. It doubles with each retry, because thousands of transactions may have markers for
/// one shard that has lost its quorum.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);

/// Writes the markers of a transaction to all its partitions, with one request for each shard. Retries without a limit
/// until all of them are written. Partitions of deleted topics need no marker.
pub(super) async fn write_markers(
    client: &TxnMarkerClient,
    transaction: PreparedTransaction,
    coordinator_epoch: LeaderEpoch,
) {
    let PreparedTransaction { producer, txn_no, commit, partitions } = transaction;
    let mut by_shard: BTreeMap<ShardId, Vec<Partition>> = BTreeMap::new();
    for (partition, shard) in partitions.into_iter().filter(|(partition, _)| input_shard(partition).is_none()) {
        by_shard.entry(shard).or_default().push(partition);
    }
    let marker = TxnMarker { producer, txn_no, commit, coordinator_epoch };
    let writes = by_shard.into_iter().map(|(shard, partitions)| write_to_shard(client, shard, &marker, partitions));
    join_all(writes).await;
}

async fn write_to_shard(client: &TxnMarkerClient, shard: ShardId, marker: &TxnMarker, mut partitions: Vec<Partition>) {
    let mut pause = RETRY_PAUSE;
    while !client.was_dropped(shard) {
        match client.write(shard, marker, &partitions, REQUEST_TIMEOUT).await {
            Ok(results) => {
                let mut results = results.into_iter();
                partitions.retain(|partition| {
                    let result = results.next();
                    !result.is_some_and(|result| is_ended(*partition, marker, result))
                });
                if partitions.is_empty() {
                    return;
                }
            }
            Err(e) => {
                tracing::debug!(shard = shard.0, error = %e, ?marker, "writing transaction markers failed, retrying")
            }
        }
        sleep(pause).await;
        pause = RETRY_PAUSE_MAX.min(pause * 2);
    }
}

/// Returns whether the transaction has ended in the partition.
fn is_ended(partition: Partition, marker: &TxnMarker, result: Result<(), Rejection>) -> bool {
    match result {
        Ok(()) | Err(Rejection::UnknownPartition) => true,
        // The producer has written there in a later epoch, so this transaction cannot be open.
        Err(Rejection::StaleProducerEpoch) => {
            tracing::warn!(?partition, ?marker, "transaction marker is older than the producer's epoch");
            true
        }
        // A later coordinator has written a marker there. This coordinator's term has ended, or is about to end.
        Err(rejection) => {
            tracing::warn!(?partition, ?marker, ?rejection, "transaction marker rejected");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milepost_cluster::metadata::{RootEntry, sample};
    use milepost_raft::{LogPosition, StateMachine};
    use milepost_types::Producer;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_dropped_shard_needs_no_markers() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, shard) = sample::start_node(dir.path(), Arc::new(sample::NoRequests)).await;
        // The shard has no partitions, and no registered broker has a replica.
        let drop_shard = RootEntry::SetVoters { shard, voters: sample::nodes([1]) };
        cluster.root().state_machine().apply(LogPosition::default(), drop_shard.encode()).unwrap();
        let client = TxnMarkerClient::new(cluster.clone(), Arc::default());
        let partition = Partition { topic: sample::topic_id(1), index: 0 };
        let producer = Producer { id: 1, epoch: 0 };
        let transaction =
            PreparedTransaction { producer, txn_no: 1, commit: true, partitions: vec![(partition, shard)] };
        let written = write_markers(&client, transaction, LeaderEpoch(0));
        timeout(Duration::from_secs(10), written).await.expect("the transaction can be completed");
        cluster.node().shutdown().await;
    }
}
