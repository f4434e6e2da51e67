//! Deletes the logs and snapshots of shards that this broker no longer replicates.

use std::time::Duration;

use milepost_raft::{COMMIT_TIME_MAX, ClosedGroup, NodeError, NodeId};
use milepost_types::ROOT_SHARD;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::metadata::{Cluster, RootEntry, RootState};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CONFIRM_TIMEOUT: Duration = COMMIT_TIME_MAX;

/// Action for the data of a shard that is not open on this broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FormerReplica {
    Keep,
    /// The shard was dropped and never exists again.
    Remove,
    /// The shard has moved to other brokers, and may return. Contains the version of its voters.
    Retire {
        voters_version: u64,
    },
}

/// Runs until it is aborted. Finds closed replicas in the data directory as well, because the broker may have been
/// stopped when the shard moved or was dropped.
pub async fn remove_former_replicas(cluster: Cluster) {
    loop {
        sleep(CHECK_INTERVAL).await;
        for group in cluster.node().closed_groups() {
            let result = match decide(&cluster.view(), cluster.node_id(), group) {
                FormerReplica::Keep => continue,
                FormerReplica::Remove => cluster.node().remove_group(group.id).await,
                FormerReplica::Retire { voters_version } => {
                    if !confirm(&cluster, group, voters_version).await {
                        continue;
                    }
                    cluster.node().retire_group(group.id).await
                }
            };
            match result {
                Ok(()) => info!(shard = group.id.0, "data of a former replica deleted"),
                // The shard has returned.
                Err(NodeError::AlreadyOpen(_)) => {}
                Err(e) => warn!(shard = group.id.0, error = %e, "deleting the data of a former replica failed"),
            }
        }
    }
}

/// This broker's metadata may be outdated: the shard may have returned, and this replica may have acknowledged entries
/// since then. The replica is closed now, so it is sufficient that the voters are the same after that.
async fn confirm(cluster: &Cluster, group: ClosedGroup, voters_version: u64) -> bool {
    let entry = RootEntry::StartVoterChange { shard: group.id, change: voters_version };
    let confirmed = cluster.propose(entry, CONFIRM_TIMEOUT).await;
    if let Err(e) = &confirmed {
        debug!(shard = group.id.0, error = %e, "former replica not confirmed yet");
    }
    confirmed.is_ok()
}

fn decide(view: &RootState, node_id: NodeId, group: ClosedGroup) -> FormerReplica {
    if group.id == ROOT_SHARD {
        return FormerReplica::Keep;
    }
    if view.was_dropped(group.id) {
        return FormerReplica::Remove;
    }
    match view.shard(group.id) {
        Some(shard)
            if !group.is_retired
                && !shard.has_pending_voter_change()
                && !shard.members().any(|member| member == node_id) =>
        {
            FormerReplica::Retire { voters_version: shard.voters_version }
        }
        _ => FormerReplica::Keep,
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::ShardId;

    use super::*;
    use crate::metadata::sample::{self, brokers, nodes};

    #[test]
    fn data_is_deleted_only_after_the_shard_has_left_this_node() {
        let mut view = brokers(&["a", "b", "c", "d"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        let id = ShardId(1);
        let decide_for =
            |view: &RootState, node, id, is_retired| decide(view, NodeId(node), ClosedGroup { id, is_retired });
        assert_eq!(decide_for(&view, 1, id, false), FormerReplica::Keep, "a member");
        view.apply(RootEntry::MoveShard { shard: id, from: nodes([1, 2, 3]), to: nodes([4, 2, 3]), by_operator: true });
        assert_eq!(decide_for(&view, 1, id, false), FormerReplica::Keep, "still moving");
        let voters_version = view.shard(id).unwrap().voters_version;
        view.apply(RootEntry::CompleteVoterChange { shard: id, change: voters_version });
        assert_eq!(decide_for(&view, 1, id, false), FormerReplica::Retire { voters_version });
        assert_eq!(decide_for(&view, 1, id, true), FormerReplica::Keep, "nothing is left to delete");
        assert_eq!(decide_for(&view, 4, id, false), FormerReplica::Keep);
        assert_eq!(decide_for(&view, 1, ROOT_SHARD, false), FormerReplica::Keep);
        assert_eq!(decide_for(&view, 1, ShardId(2), false), FormerReplica::Keep, "newer than this metadata");
    }

    #[test]
    fn a_dropped_shard_is_removed_wherever_it_is() {
        let mut view = brokers(&["a", "b"]);
        let topic = sample::assigned_topic(&mut view, "t", 1, vec![nodes([1]), nodes([2])]);
        let group = ClosedGroup { id: ShardId(2), is_retired: true };
        assert_eq!(decide(&view, NodeId(1), group), FormerReplica::Keep);
        view.apply(RootEntry::RemoveTopic { topic });
        assert_eq!(decide(&view, NodeId(1), group), FormerReplica::Remove);
        assert_eq!(decide(&view, NodeId(2), group), FormerReplica::Remove);
    }
}
