//! Finds the coordinator of a group or a transactional id: the leader of the shard with its partition of
//! `__consumer_offsets` or `__transaction_state`.

use std::time::Duration;

use milepost_cluster::metadata::Topic;
use milepost_cluster::replica::LocalShard;
use milepost_raft::{Leadership, NodeId};
use milepost_types::{Partition, ShardId};
use milepost_wire::protocol::ErrorCode;

/// How long a read waits until committed entries are applied.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The partition of an id, as in Kafka (`GroupCoordinatorService.partitionFor`): Java's `String.hashCode` modulo the
/// number of partitions.
fn partition_for(id: &str, partition_count: i32) -> i32 {
    let hash = id.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    let hash = if hash == i32::MIN { 0 } else { hash.abs() };
    hash % partition_count.max(1)
}

/// The partition of a coordinator topic (`__consumer_offsets` or `__transaction_state`) that a group id or
/// transactional id belongs to, and the shard of this partition.
pub fn coordinator_partition(topic: &Topic, id: &str) -> Option<(ShardId, Partition)> {
    let index = partition_for(id, topic.placement.len() as i32);
    let shard = topic.placement.get(usize::try_from(index).ok()?)?;
    Some((*shard, Partition { topic: topic.id, index }))
}

/// The error code for a request that this broker cannot handle as a coordinator. COORDINATOR_LOAD_IN_PROGRESS if it
/// leads the shard but has not applied all earlier entries yet, otherwise NOT_COORDINATOR. Clients retry after both.
pub fn not_coordinator_error(leadership: Leadership, this_node: NodeId) -> ErrorCode {
    if leadership.leader == Some(this_node) { ErrorCode::CoordinatorLoadInProgress } else { ErrorCode::NotCoordinator }
}

/// Checks that this broker is the coordinator for a shard, without contact to other brokers: it may have lost the
/// leadership just now.
///
/// # Errors
/// NOT_COORDINATOR: use another broker. COORDINATOR_LOAD_IN_PROGRESS: retry on this one.
pub fn check_coordinator(shard: &LocalShard, this_node: NodeId) -> Result<(), ErrorCode> {
    let leadership = *shard.group.leadership().borrow();
    if !leadership.is_ready {
        return Err(not_coordinator_error(leadership, this_node));
    }
    Ok(())
}

/// Checks that this broker is the coordinator for a shard, and waits until everything that was committed before the
/// call is applied here. Then the shard can be read: a former leader never returns outdated state.
///
/// # Errors
/// As [`check_coordinator`].
pub async fn wait_for_coordinator_read(shard: &LocalShard, this_node: NodeId) -> Result<(), ErrorCode> {
    check_coordinator(shard, this_node)?;
    let index = shard.group.read_index().await.map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
    let applied = shard.group.wait_applied(index, READ_TIMEOUT).await;
    applied.map_err(|_| ErrorCode::CoordinatorLoadInProgress)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_the_same_partition_as_in_kafka() {
        // Java: Math.abs("…".hashCode()) % 50.
        assert_eq!(partition_for("", 50), 0);
        assert_eq!(partition_for("a", 50), 97 % 50);
        assert_eq!(partition_for("test-group", 50), 12);
        assert_eq!(partition_for("polygenelubricants", 50), 0, "the hash is the smallest integer");
        assert_eq!(partition_for("ä😀", 50), 7, "Java hashes UTF-16 code units");
    }
}
