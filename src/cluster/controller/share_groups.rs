//! Share groups read an added partition from offset 0, whatever their `share.auto.offset.reset` (KAFKA-20742). A shard knows
//! only the groups of its own partitions, so the controller passes on those of the topic's other shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures::future::try_join_all;
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_raft::{COMMIT_TIME_MAX, RaftNode};
use milepost_shard::ShardEntry;
use milepost_types::{FormatLevel, ShardId, TopicId, varint};

use crate::metadata::{Cluster, Topic};
use crate::replica::{LeaderCandidates, LocalShard, LocalShards, read_index};

const TIMEOUT: Duration = COMMIT_TIME_MAX;
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);
/// Groups in one entry. Each gets state in all added partitions of the shard.
const ENTRY_GROUPS_MAX: usize = 64;

/// Call when the added partitions exist in their shards, and before they are live. Safe to repeat.
pub(super) async fn start_in_added_partitions(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    topic: &Topic,
) -> Result<(), LeaderError> {
    let has_one_shard = topic.placement.iter().all(|shard| *shard == topic.placement[0]);
    if has_one_shard || cluster.view().format_level() < FormatLevel::FIFTH {
        return Ok(());
    }
    let call = |shard: ShardId, kind: u8, rest: &[u8]| {
        let mut body = BytesMut::new();
        varint::put(&mut body, shard.into());
        body.put_slice(rest);
        let leader = LeaderCandidates::new(cluster.clone(), shards.clone(), shard);
        async move { leader.call(kind, body.freeze(), TIMEOUT).await }
    };
    let live = topic.live_placement();
    let live_shards = BTreeSet::from_iter(live.iter().copied());
    let requests = live_shards.into_iter().map(|shard| call(shard, rpc::TOPIC_SHARE_GROUPS, topic.id.as_bytes()));
    let mut groups = BTreeSet::new();
    for response in try_join_all(requests).await? {
        let found: Vec<String> = rmp_serde::from_slice(&response).map_err(|e| LeaderError::Rejected(e.to_string()))?;
        groups.extend(found);
    }
    let groups = Vec::from_iter(groups);
    for shard in BTreeSet::from_iter(topic.placement[live.len()..].iter().copied()) {
        let added = (live.len()..topic.placement.len()).filter(|index| topic.placement[*index] == shard);
        let added = Vec::from_iter(added.map(|index| index as i32));
        for chunk in groups.chunks(ENTRY_GROUPS_MAX) {
            let entry =
                ShardEntry::StartShareGroups { topic: topic.id, partitions: added.clone(), groups: chunk.to_vec() };
            call(shard, rpc::PROPOSE_SHARD_ENTRY, &entry.encode()).await?;
        }
    }
    Ok(())
}

/// Handles [`rpc::TOPIC_SHARE_GROUPS`]. The body is the id of the topic.
pub async fn handle_topic_share_groups(node: &RaftNode, shard: &LocalShard, body: &[u8]) -> RpcResponse {
    let Ok(topic) = body.try_into().map(TopicId::from_bytes) else {
        return RpcResponse::Rejected("malformed topic id".into());
    };
    if read_index(node, shard, READ_INDEX_TIMEOUT).await.is_err() {
        return RpcResponse::NotLeader { leader: shard.leader() };
    }
    let groups = shard.replica().read(|state| state.share_groups_of(topic));
    RpcResponse::Done(rmp_serde::to_vec(&groups).expect("writing to memory does not fail").into())
}
