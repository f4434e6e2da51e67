//! A replica's responses to the archiver.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use milepost_base::rpc::RpcResponse;
use milepost_shard::transaction::TransactionState;
use milepost_types::ShardId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::archive::bucket::part_bytes;
use crate::archive::commit_list::Commit;
use crate::archive::{Archive, ArchivedEntry, encode};
use crate::metadata::{Checkpoint, SegmentId};
use crate::replica::{LocalShard, read_index};

/// Leaves the archiver time to try another replica.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(900);
const LOG_HOLD_TIME: Duration = Duration::from_secs(5);
const TRY_ANOTHER: RpcResponse = RpcResponse::NotLeader { leader: None };

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct EntriesRequest {
    pub shard: ShardId,
    pub after: u64,
    pub bytes_max: usize,
    /// The response must reach a read index.
    pub is_linearizable: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NewEntries {
    pub entries: Vec<ArchivedEntry>,
    /// The last index that was read.
    pub index: u64,
    pub term: u64,
    pub has_more: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct CheckpointRequest {
    pub shard: ShardId,
    pub index_min: u64,
    pub started: SegmentId,
}

fn rejected(reason: impl ToString) -> RpcResponse {
    RpcResponse::Rejected(reason.to_string())
}

pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcResponse> {
    rmp_serde::from_slice(body).map_err(rejected)
}

impl Archive {
    fn replica(&self, shard: ShardId) -> Result<Arc<LocalShard>, RpcResponse> {
        self.shards.get(shard).filter(|shard| shard.can_serve_reads()).ok_or(TRY_ANOTHER)
    }

    /// Only the coordinator responds, and only when its commits wait for the archive. So after a round that has reached
    /// all shards, each commit that did not wait is in the commit list or has all its markers in the archive.
    pub(super) async fn prepared_commits(&self, body: &[u8]) -> Result<Bytes, RpcResponse> {
        let shard = self.replica(decode(body)?)?;
        if !shard.group.leadership().borrow().is_ready || !self.cluster.view().is_archive_enabled() {
            return Err(RpcResponse::NotLeader { leader: shard.leader() });
        }
        read_index(self.cluster.node(), &shard, CATCH_UP_TIMEOUT).await.map_err(|_| TRY_ANOTHER)?;
        let ids = shard.replica().read(|state| state.transactions().clone());
        let prepared = ids.all().filter(|(.., transaction)| transaction.state == TransactionState::PrepareCommit);
        let commits = prepared.map(|(.., transaction)| Commit {
            producer_id: transaction.producer_id,
            txn_no: transaction.txn_no,
            shards: transaction.partitions.values().copied().chain([shard.id]).collect(),
        });
        Ok(encode(&commits.collect::<Vec<_>>()))
    }

    /// Responds with `None` if the entries are purged.
    pub(super) async fn entries(&self, body: &[u8]) -> Result<Bytes, RpcResponse> {
        let request: EntriesRequest = decode(body)?;
        let shard = self.replica(request.shard)?;
        if request.is_linearizable {
            read_index(self.cluster.node(), &shard, CATCH_UP_TIMEOUT).await.map_err(|_| TRY_ANOTHER)?;
        }
        let applied = *shard.group.applied().borrow();
        let read = shard.group.applied_entries(request.after, applied.index, request.bytes_max);
        Ok(encode(&read.map(|(entries, index)| NewEntries {
            entries: entries.into_iter().map(ArchivedEntry::from).collect(),
            index,
            term: applied.term,
            has_more: index < applied.index,
        })))
    }

    pub(super) async fn write_checkpoint(&self, body: &[u8]) -> Result<Bytes, RpcResponse> {
        let request: CheckpointRequest = decode(body)?;
        let shard = self.replica(request.shard)?;
        shard.group.wait_applied(request.index_min, CATCH_UP_TIMEOUT).await.map_err(|_| TRY_ANOTHER)?;
        // Otherwise the entries after each checkpoint of a busy shard could be purged before the archiver reads them.
        let held = shard.group.hold_log();
        let state = shard.group.copy_state().await.map_err(rejected)?;
        let mut checkpoint = Checkpoint::new(state.position().index, request.started);
        while checkpoint.bytes < state.bytes_len() {
            let part = state.read(checkpoint.bytes, part_bytes()).await.map_err(rejected)?;
            self.writer()
                .map_err(|_| TRY_ANOTHER)?
                .extend_checkpoint(shard.id, &mut checkpoint, &part)
                .await
                .map_err(rejected)?;
        }
        tokio::spawn(sleep(self.config.archive_interval + LOG_HOLD_TIME).map(move |()| drop(held)));
        Ok(encode(&checkpoint))
    }
}
