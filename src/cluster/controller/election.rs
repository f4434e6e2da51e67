//! Preferred leader election on request (Kafka: ElectLeaders). Without a request, leaders transfer leadership to the
//! preferred replica after a while (`reconcile.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_raft::NodeId;
use milepost_types::{ShardId, varint};
use tracing::{debug, info};

use crate::metadata::{Cluster, RootState};
use crate::replica::{LeaderCandidates, LocalShard, LocalShards};

/// A node that has not acknowledged a heartbeat for this long is not elected.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ElectionResult {
    /// The preferred replica was elected.
    Preferred = 0,
    /// The preferred replica was already the leader.
    NotNeeded = 1,
    /// The preferred replica is not alive, is behind, or lost the election.
    Unavailable = 2,
}

// The request: the shard id, then one of these bytes.
const TRANSFER: u8 = 0;
const CHECK_LEADER: u8 = 1;

/// Makes the shard's leader transfer leadership to the preferred replica.
///
/// # Errors
/// No leader was reached in time. Safe to retry.
pub async fn elect_preferred_leader(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    shard: ShardId,
    timeout: Duration,
) -> Result<ElectionResult, LeaderError> {
    match call_shard_leader(cluster, shards, shard, TRANSFER, timeout).await?[..] {
        [0] => Ok(ElectionResult::Preferred),
        [1] => Ok(ElectionResult::NotNeeded),
        [2] => Ok(ElectionResult::Unavailable),
        _ => Err(LeaderError::OutcomeUnknown),
    }
}

/// Whether the shard has a leader.
pub async fn has_leader(cluster: &Cluster, shards: &Arc<LocalShards>, shard: ShardId, timeout: Duration) -> bool {
    call_shard_leader(cluster, shards, shard, CHECK_LEADER, timeout).await.is_ok()
}

async fn call_shard_leader(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    shard: ShardId,
    request: u8,
    timeout: Duration,
) -> Result<Bytes, LeaderError> {
    let leader = LeaderCandidates::new(cluster.clone(), shards.clone(), shard);
    leader.call(rpc::ELECT_LEADER, encode_request(shard, request), timeout).await
}

fn encode_request(shard: ShardId, request: u8) -> Bytes {
    let mut body = BytesMut::new();
    varint::put(&mut body, shard.into());
    body.put_u8(request);
    body.freeze()
}

/// Handles [`rpc::ELECT_LEADER`].
pub async fn handle_elect_leader(cluster: &Cluster, shard: &LocalShard, request: &[u8]) -> RpcResponse {
    let leadership = *shard.group.leadership().borrow();
    if !leadership.is_ready {
        return RpcResponse::NotLeader { leader: leadership.leader };
    }
    let respond = |result: ElectionResult| RpcResponse::Done(Bytes::copy_from_slice(&[result as u8]));
    let view = cluster.view();
    let Some(preferred) = view.shard(shard.id).map(|metadata| metadata.preferred_leader) else {
        return RpcResponse::NotLeader { leader: None };
    };
    match request {
        [TRANSFER] if preferred == cluster.node_id() => respond(ElectionResult::NotNeeded),
        [TRANSFER] if !can_lead(&view, shard, preferred) => respond(ElectionResult::Unavailable),
        [TRANSFER] => match shard.group.transfer_leader(preferred).await {
            Ok(()) => {
                info!(
                    shard = shard.id.0,
                    to = preferred.0,
                    "leadership transferred to the preferred replica on request"
                );
                respond(ElectionResult::Preferred)
            }
            result => {
                debug!(shard = shard.id.0, ?result, "leadership not transferred");
                respond(ElectionResult::Unavailable)
            }
        },
        [CHECK_LEADER] => respond(ElectionResult::NotNeeded),
        _ => RpcResponse::Rejected("malformed election request".into()),
    }
}

/// Whether the node is a voter that could lead without delay.
pub(super) fn can_lead(view: &RootState, shard: &LocalShard, node: NodeId) -> bool {
    view.broker_by_node(node).is_some_and(|b| view.is_in_service(b))
        && shard.group.voters().contains(&node)
        && shard.group.is_caught_up(node)
        && shard.group.acknowledged_within(SILENCE_MAX).get(&node) == Some(&true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_results_keep_their_bytes() {
        let requests = [TRANSFER, CHECK_LEADER].map(|request| encode_request(ShardId(300), request)).concat();
        let results = [ElectionResult::Preferred, ElectionResult::NotNeeded, ElectionResult::Unavailable];
        let bytes = [requests, results.map(|result| result as u8).into()].concat();
        milepost_test_support::golden::check("controller/election", &bytes);
    }
}
