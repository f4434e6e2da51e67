//! A restore must find all records of a committed transaction. So nobody sees a commit before the bucket has its segments,
//! and a restore aborts a prepared commit whose segments it lacks.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use milepost_base::rpc::{self, RpcResponse};
use milepost_shard::{PartitionState, ShardState};
use milepost_storage::ObjectStore;
use milepost_types::{ByteRange, ObjectId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::journal::{Journal, wire};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const FLUSHES_MAX: usize = 32;
/// Takes the place of a lost segment that the operator has given up. Coordinators and restores then agree that prepared
/// commits no longer wait for it. It is shorter than any chunk.
pub const GIVEN_UP: &[u8] = b"\0";

/// The stage of an upload that a flush waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Flush {
    #[default]
    Stored = 0,
    /// The writer has the segment, and will upload it. From format level 3 on.
    Scheduled = 1,
}

/// The segments that may have records of a producer's open transaction, and may not be stored. Later records of other
/// producers add none, so a restore needs no more than the commit has waited for.
pub fn unstored_segments(state: &ShardState, partition: &PartitionState, producer_id: i64) -> Vec<ObjectId> {
    let Some(producer) = partition.producer(producer_id) else { return Vec::new() };
    let pointers =
        producer.open_transaction.into_iter().flat_map(|open| partition.pointers.from_offset(open.first_offset));
    pointers
        .take_while(|pointer| producer.recent_batches.back().is_none_or(|last| pointer.base_offset <= last.base_offset))
        .map(|pointer| pointer.object)
        .filter(|object| state.may_be_in_journal(*object))
        .collect()
}

impl Journal {
    /// Returns whether all segments that `find` returns have reached the stage. It is called until it has no new ones,
    /// because a batch may arrive after the request to commit.
    pub async fn flush_all(&self, find: impl Fn() -> BTreeSet<ObjectId>, flush: Flush) -> bool {
        let mut flushed = BTreeSet::new();
        loop {
            let segments = &find() - &flushed;
            if segments.is_empty() {
                // PUTs of segments pass a fence, so a restore may have listed the bucket before them.
                return self.store.confirm().await.is_ok();
            }
            flushed.extend(segments.iter().copied());
            let flushes = stream::iter(segments).map(|id| self.store_segment(id, flush)).buffer_unordered(FLUSHES_MAX);
            if !flushes.all(std::future::ready).await {
                return false;
            }
        }
    }

    /// Without its writer, the backup uploads a segment after some seconds.
    async fn store_segment(&self, id: ObjectId, flush: Flush) -> bool {
        let request = wire::request(id, ByteRange::new(0, flush as u64)).into();
        let is_alive = self.cluster.view().broker(id.broker).is_some_and(|writer| writer.alive);
        is_alive
            && matches!(
                self.call(id.broker, rpc::JOURNAL_FLUSH, request, FLUSH_TIMEOUT).await,
                Ok(RpcResponse::Done(_))
            )
            || matches!(
                timeout(FLUSH_TIMEOUT, self.store.head(&self.paths.key(id))).await,
                Ok(Ok(stored)) if flush == Flush::Stored || stored.len > GIVEN_UP.len() as u64
            )
    }

    pub(super) async fn handle_flush(&self, id: ObjectId, waits_for_put: bool) -> RpcResponse {
        let segment = self.segments.get(id);
        if let Some(segment) = segment.clone().filter(|segment| segment.request_flush()) {
            self.counters.flushes.fetch_add(1, Relaxed);
            let pause = self.flush_budget.lock().expect("no holder panics").take(Instant::now());
            if pause.is_zero() {
                segment.close();
            } else {
                self.segments.spawn(async move {
                    sleep(pause.min(FLUSH_TIMEOUT)).await;
                    segment.close();
                });
            }
        }
        let is_done = match segment.filter(|_| waits_for_put) {
            Some(segment) => timeout(FLUSH_TIMEOUT, segment.stored()).await.is_ok(),
            None => true,
        };
        if is_done && self.is_own(&id) { RpcResponse::Done(Bytes::new()) } else { RpcResponse::OutcomeUnknown }
    }
}
