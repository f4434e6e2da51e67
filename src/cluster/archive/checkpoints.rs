//! Decides when shards get checkpoints, and has replicas upload them while the rounds continue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::now_ms;
use milepost_base::simulated::limit;
use milepost_types::ShardId;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use crate::archive::source::CheckpointRequest;
use crate::archive::{Archive, Manifest, ShardLog, encode};
use crate::metadata::{Checkpoint, SegmentId};

const ENTRY_BYTES_MIN: usize = 8 << 20;
const UPLOADS_MAX: usize = 4;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(900);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Checkpoints {
    /// One task each, which is aborted when it is dropped.
    uploads: BTreeMap<ShardId, JoinSet<Option<Checkpoint>>>,
    /// The shard of the latest upload. Shards take turns, so that failing ones do not block the others.
    latest: ShardId,
}

impl Checkpoints {
    /// `started` must not be above the id of the next segment.
    pub fn start(&mut self, archive: &Arc<Archive>, manifest: &Manifest, due: BTreeSet<ShardId>, started: SegmentId) {
        let (later, earlier): (Vec<_>, Vec<_>) = due.into_iter().partition(|shard| *shard > self.latest);
        for shard in later.into_iter().chain(earlier) {
            if self.uploads.len() < limit("checkpoint uploads", UPLOADS_MAX, 1..=2)
                && !self.uploads.contains_key(&shard)
                && let Some(log) = manifest.shards.get(&shard)
            {
                let request = CheckpointRequest { shard, index_min: log.index, started };
                self.uploads.entry(shard).or_default().spawn(archive.clone().request_checkpoint(request));
                self.latest = shard;
            }
        }
    }

    /// Adds the finished checkpoints to the manifest, and returns their number.
    pub fn finish(&mut self, manifest: &mut Manifest) -> u64 {
        let mut finished = 0;
        self.uploads.retain(|shard, upload| {
            let Some(log) = manifest.shards.get_mut(shard) else { return false };
            if let Some(Ok(Some(checkpoint))) = upload.try_join_next() {
                log.set_checkpoint(checkpoint);
                finished += 1;
            }
            !upload.is_empty()
        });
        finished
    }
}

impl Archive {
    /// Checkpoints limit the entries that a restore applies, and the age of the segments that it reads.
    pub(super) fn needs_checkpoint(&self, log: &ShardLog) -> bool {
        let bytes_min = limit("bytes between checkpoints", ENTRY_BYTES_MIN, 1000..=20_000) as u64;
        let is_old = |id: SegmentId| u128::from(now_ms().abs_diff(id.time)) > self.config.gc_interval.as_millis();
        let oldest = log.checkpoint.map(|checkpoint| checkpoint.started).or(log.entries_from);
        log.entry_bytes > log.checkpoint.map_or(0, |checkpoint| checkpoint.bytes).max(bytes_min)
            || log.entries_from.is_some_and(is_old)
            || oldest.is_some() && oldest <= self.shared().maintenance.damaged
    }

    async fn request_checkpoint(self: Arc<Self>, request: CheckpointRequest) -> Option<Checkpoint> {
        for node in self.nearest_replicas(request.shard) {
            let response =
                self.cluster.node().call(node, rpc::ARCHIVE_CHECKPOINT, encode(&request), UPLOAD_TIMEOUT).await;
            match response.map(RpcResponse::decode) {
                Ok(Ok(RpcResponse::Done(body))) => return rmp_serde::from_slice(&body).ok(),
                Ok(Ok(RpcResponse::NotLeader { .. })) => {}
                failure => warn!(shard = request.shard.0, node = node.0, ?failure, "checkpoint not written"),
            }
        }
        self.shared().status.failures += 1;
        sleep(RETRY_PAUSE).await;
        None
    }
}
