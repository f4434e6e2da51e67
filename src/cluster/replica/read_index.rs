use std::time::Duration;

use bytes::{Bytes, BytesMut};
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_raft::{RaftNode, ReadError};
use milepost_types::varint::{self, VarintReader};

use crate::replica::LocalShard;
use crate::replica::local_shards::ReadableShard;

/// Waits until this replica has applied everything that was committed in the cluster before the call.
///
/// # Errors
/// No leader was reached, or this replica did not catch up in time. Read from another replica or retry later.
pub async fn read_index(node: &RaftNode, shard: &LocalShard, timeout: Duration) -> Result<(), LeaderError> {
    apply_read_index(node, shard, timeout).await
}

/// [`read_index`] for a replica that was just opened. Records how far it is behind, and when it has caught up.
///
/// # Errors
/// As for [`read_index`].
pub async fn catch_up_replica(node: &RaftNode, shard: &LocalShard, timeout: Duration) -> Result<(), LeaderError> {
    let index = request_read_index(node, shard, timeout).await?;
    shard.set_catch_up_index(index);
    shard.group.wait_applied(index, timeout).await.map_err(|_| LeaderError::NoLeader)?;
    shard.mark_caught_up();
    Ok(())
}

/// [`read_index`] for any copy of a shard.
pub(super) async fn apply_read_index(
    node: &RaftNode,
    shard: &impl ReadableShard,
    timeout: Duration,
) -> Result<(), LeaderError> {
    let index = request_read_index(node, shard, timeout).await?;
    if shard.wait_applied(index, timeout).await { Ok(()) } else { Err(LeaderError::NoLeader) }
}

async fn request_read_index(
    node: &RaftNode,
    shard: &impl ReadableShard,
    timeout: Duration,
) -> Result<u64, LeaderError> {
    let mut body = BytesMut::new();
    varint::put(&mut body, shard.id().into());
    let index = rpc::call_leader(node, shard.id(), || shard.leader(), rpc::READ_INDEX, body.freeze(), timeout).await?;
    VarintReader::new(&index).u64().map_err(|_| LeaderError::NoLeader)
}

/// Handles [`rpc::READ_INDEX`].
pub async fn handle_read_index(shard: &LocalShard) -> RpcResponse {
    match shard.group.read_index().await {
        Ok(index) => {
            let mut body = BytesMut::new();
            varint::put(&mut body, index);
            RpcResponse::Done(Bytes::from(body))
        }
        Err(ReadError::NotLeader { leader }) => RpcResponse::NotLeader { leader },
        Err(ReadError::NoQuorum | ReadError::Stopped) => RpcResponse::NotLeader { leader: None },
    }
}
