//! Waits until committed entries are in the log archive.
//!
//! The controller responds to a request immediately, with the round that begins next. The end of each round is a root entry,
//! so the wait itself is local, and a stalled archive occupies no connection between brokers.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc;
use milepost_types::{ROOT_SHARD, ShardId};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::metadata::{ArchivePhase, Cluster, RoundId};

/// A round is requested again after this time, because its controller may have failed.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Lets concurrent waiters share one request.
#[derive(Default)]
pub(super) struct RoundRequests {
    sent: AtomicU64,
    /// The number of the latest request that has ended, and its result.
    latest: Mutex<(u64, Option<RoundId>)>,
}

impl Cluster {
    /// Until the bucket shows that the archive has ended, a restore takes it for complete.
    pub fn waits_for_archive(&self) -> bool {
        let view = self.view();
        view.is_archive_enabled() || view.archive_head().is_some_and(|head| head.phase != ArchivePhase::Ended)
    }

    /// Returns when the archive has all that was committed before the call in the root shard and in these shards, or when
    /// it has ended. A transaction that was prepared by then is in the commit list, if its shards and that of its coordinator
    /// are among these. Has no timeout.
    pub async fn wait_for_archive(&self, shards: &[ShardId]) {
        let mut awaited = None;
        while self.waits_for_archive() {
            // A round that is only slow still counts. The next one would be as slow.
            awaited = awaited.or(self.request_round().await);
            if let Some(round) = awaited {
                match timeout(ROUND_TIMEOUT, self.has_archived(round, shards)).await {
                    Ok(true) => return,
                    Ok(false) => awaited = None,
                    Err(_) => {}
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// A round that begins after the call.
    async fn request_round(&self) -> Option<RoundId> {
        let requests = self.round_requests();
        let sent_before = requests.sent.load(SeqCst);
        let mut latest = requests.latest.lock().await;
        if latest.0 <= sent_before {
            let number = requests.sent.fetch_add(1, SeqCst) + 1;
            let leader = || self.root().leadership().borrow().leader;
            let response =
                rpc::call_leader(self.node(), ROOT_SHARD, leader, rpc::ARCHIVE_ROUND, Bytes::new(), REQUEST_TIMEOUT)
                    .await;
            *latest = (number, response.ok().and_then(|body| rmp_serde::from_slice(&body).ok()));
        }
        latest.1
    }

    /// Waits for the end of the round or of its term.
    async fn has_archived(&self, round: RoundId, shards: &[ShardId]) -> bool {
        let mut applied = self.root().applied();
        loop {
            let term = applied.borrow_and_update().term;
            if let Some(head) = self.view().archive_head().filter(|head| head.round >= round) {
                // A round of a later term may have begun before the request.
                return head.round.term == round.term && !shards.iter().any(|shard| head.absent.contains(shard));
            }
            if term > round.term || !self.waits_for_archive() || applied.changed().await.is_err() {
                return false;
            }
        }
    }
}
