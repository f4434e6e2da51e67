//! Begins the Raft groups of a restored cluster with the checkpoints that the restore has written.

use std::collections::BTreeSet;

use milepost_cluster::archive::{ArchiveBucket, ArchiveKeys};
use milepost_cluster::metadata::{Cluster, write_state};
use milepost_raft::RaftNode;
use milepost_storage::StorageError;
use milepost_types::ROOT_SHARD;

use crate::broker::StartError;

/// For the first broker of an incarnation.
pub(super) async fn seed_root(raft: &RaftNode, bucket: &ArchiveBucket, keys: &ArchiveKeys) -> Result<(), StartError> {
    let first = bucket.first_segment().await?.ok_or(StorageError::NotFound { key: bucket.paths.restored_key() })?;
    let root = bucket.root(&bucket.segment(first).await?.manifest, keys).await?;
    if root.lacks_key {
        return Err(StorageError::refused("start", "archive_key_file lacks the key that `milepost restore` had").into());
    }
    let voters = BTreeSet::from([raft.identity().node_id]);
    Ok(raft.seed_group(ROOT_SHARD, voters, Box::new(move |out| write_state(&root.state, out))).await?)
}

/// Before any shard is opened.
pub(super) async fn seed_shards(cluster: &Cluster, bucket: &ArchiveBucket) -> Result<(), StartError> {
    let (view, own, on_disk) = (cluster.view(), cluster.node_id(), cluster.node().groups_on_disk());
    for shard in view.shards() {
        let Some(restored) = view.restored_shard(shard.id).filter(|restored| restored.voters.contains(&own)) else {
            continue;
        };
        if on_disk.contains(&shard.id) || !shard.members().any(|node| node == own) {
            continue;
        }
        let state = match bucket.checkpoint(shard.id, &restored.checkpoint).await {
            // The cluster has run without this broker, and the leader of the shard sends its state.
            Err(error) if error.is_damage() && view.archive_head().is_some_and(|head| head.segment.term > 0) => {
                continue;
            }
            state => state?,
        };
        let voters = restored.voters.iter().copied().collect();
        cluster.node().seed_group(shard.id, voters, Box::new(move |out| out.write_all(&state))).await?;
    }
    Ok(())
}
