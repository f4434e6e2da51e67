//! The two ways in which a chunk becomes durable. Only this file can create the proof.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, maybe_done};
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::simulated::has_mutant;
use milepost_storage::ChunkProof;
use milepost_types::{BrokerId, ByteRange, ObjectId};
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::journal::{AGE_MAX, OpenSegment, backup};

/// After this time the PUT of the segment begins. The syncs continue, because the store may be slower still.
const PUT_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(super) struct SafeChunk {
    id: ObjectId,
    len: u64,
}

impl ChunkProof for SafeChunk {
    fn into_id_and_len(self) -> (ObjectId, u64) {
        (self.id, self.len)
    }
}

impl OpenSegment {
    /// `None` if the stored segment ends before the chunk does.
    pub(super) async fn wait_until_stored(&self, id: ObjectId, range: ByteRange) -> Option<SafeChunk> {
        (self.segment.stored().await >= range.end()).then_some(SafeChunk { id, len: range.len })
    }

    /// `None` if a copy has failed, or if the PUT or the deadline came first. A broker that was too slow is avoided for a while.
    pub(super) async fn sync_twice(
        &self,
        id: ObjectId,
        frame: Bytes,
        request: Bytes,
        deadline: Option<Instant>,
    ) -> Option<SafeChunk> {
        let (backup, journal, len) = (self.backup?, &self.journal, frame.len() as u64);
        let time_max = deadline.map_or(AGE_MAX, |at| at.saturating_duration_since(Instant::now()).max(PUT_DELAY));
        let here = async {
            let syncing = journal.segments.sync(self.segment.clone(), frame, !has_mutant("writer_sync"));
            timeout(time_max, syncing).await.map_err(|_| "the disk is too slow")?.map_err(|e| e.to_string())
        };
        let there = async {
            match journal.call(backup, rpc::JOURNAL_APPEND, request, time_max).await? {
                RpcResponse::Done(_) => Ok(true),
                response if response == backup::CLOSED => Ok(false),
                response => Err(format!("{response:?}")),
            }
        };
        let (mut there, mut here) = (pin!(maybe_done(there)), pin!(maybe_done(here)));
        if timeout(PUT_DELAY, join(there.as_mut(), here.as_mut())).await.is_err() {
            self.segment.close();
            tokio::select! {
                biased;
                _ = join(there.as_mut(), here.as_mut()) => {}
                _ = self.segment.stored() => {}
            }
        }
        let (there, here) = (there.take_output(), here.take_output());
        let is_synced = |broker: BrokerId, result: Option<Result<bool, String>>| {
            result.unwrap_or_else(|| Err("the sync is slower than the PUT".to_owned())).unwrap_or_else(|error| {
                warn!(peer = broker.0, error, "chunk not synced in a journal: it waits for the bucket");
                journal.peers().failed_at.insert(broker, Instant::now());
                journal.counters.failed_appends.fetch_add(1, Relaxed);
                false
            })
        };
        let has_both = is_synced(journal.cluster.broker_id(), here) & is_synced(backup, there);
        if has_both {
            self.segment.acknowledge_all();
            journal.counters.chunks.fetch_add(1, Relaxed);
            journal.counters.bytes.fetch_add(len, Relaxed);
        }
        has_both.then_some(SafeChunk { id, len })
    }
}
