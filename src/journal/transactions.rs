//! A restore must find all records of a committed transaction. So the bucket gets its segments before the commit is decided.
//! If one of them is lost, the transaction can only be aborted.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use tokio::time::timeout;

use crate::journal::{Journal, wire};
use crate::rpc::{self, RpcResponse};
use crate::shard::ShardState;
use crate::storage::ObjectStore;
use crate::types::{ByteRange, ObjectId, Partition};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const FLUSHES_MAX: usize = 32;

/// The segments that may have records of a producer's open transaction, and may not be stored.
fn unstored_segments(state: &ShardState, producer_id: i64, partitions: &[Partition]) -> BTreeSet<ObjectId> {
    let pointers = partitions.iter().filter_map(|id| {
        let partition = state.partition(id)?;
        Some(partition.pointers.from_offset(partition.producer(producer_id)?.open_transaction?.first_offset))
    });
    let mut segments: BTreeSet<_> =
        pointers.flatten().map(|pointer| pointer.object).filter(ObjectId::is_segment).collect();
    segments.retain(|segment| state.may_be_in_journal(*segment));
    segments
}

impl Journal {
    /// Returns whether the bucket has the records of the transaction in these partitions.
    pub async fn store_transaction(&self, state: ShardState, producer_id: i64, partitions: &[Partition]) -> bool {
        let segments = unstored_segments(&state, producer_id, partitions);
        drop(state);
        stream::iter(segments)
            .map(|id| self.store_segment(id))
            .buffer_unordered(FLUSHES_MAX)
            .all(std::future::ready)
            .await
    }

    /// Without its writer, the backup uploads a segment after some seconds.
    async fn store_segment(&self, id: ObjectId) -> bool {
        let request = wire::request(id, ByteRange::new(0, 0)).into();
        let is_alive = self.cluster.view().broker(id.broker).is_some_and(|writer| writer.alive);
        is_alive
            && matches!(
                self.call(id.broker, rpc::JOURNAL_FLUSH, request, FLUSH_TIMEOUT).await,
                Ok(RpcResponse::Done(_))
            )
            || matches!(timeout(FLUSH_TIMEOUT, self.store.head(&self.paths.key(id))).await, Ok(Ok(_)))
    }

    pub(super) async fn handle_flush(&self, id: ObjectId) -> RpcResponse {
        let is_stored = match self.segments.get(id).inspect(|segment| segment.close()) {
            Some(segment) => timeout(FLUSH_TIMEOUT, segment.stored()).await.is_ok(),
            None => true,
        };
        if is_stored && self.is_own(&id) { RpcResponse::Done(Bytes::new()) } else { RpcResponse::OutcomeUnknown }
    }
}
