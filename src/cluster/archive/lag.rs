//! Carries the lag of the archive and the latest rehearsal from one controller to the next.
//!
//! The cluster metadata cannot show the lag: neither an idle nor a stalled archive proposes an entry. So each broker polls
//! the controller, and continues from the last response when it is elected.

use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc;
use milepost_types::ROOT_SHARD;
use tokio::time::{Instant, sleep};

use crate::archive::{Archive, ArchiveStatus, READ_INDEX_TIMEOUT};

/// Until its first complete round, the lag of a new controller can be too high by this time.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl Archive {
    /// Never returns.
    pub(super) async fn follow_lag(&self) {
        loop {
            let is_on = self.cluster.waits_for_archive();
            let due_at = self.request_due_time().await;
            {
                // A new controller may not have the time of the last round of this broker.
                let mut shared = self.shared();
                shared.due_at = shared.due_at.max(due_at).filter(|_| is_on);
            }
            sleep(if due_at.is_some() { POLL_INTERVAL } else { RETRY_PAUSE }).await;
        }
    }

    /// A time at which no round was overdue yet. `None` if no controller responds.
    async fn request_due_time(&self) -> Option<Instant> {
        let sent_at = Instant::now();
        if !self.cluster.waits_for_archive() {
            return Some(sent_at);
        }
        let (node, leader) = (self.cluster.node(), || self.cluster.root().leadership().borrow().leader);
        let body = rpc::call_leader(node, ROOT_SHARD, leader, rpc::ARCHIVE_STATUS, Bytes::new(), READ_INDEX_TIMEOUT)
            .await
            .ok()?;
        let status = rmp_serde::from_slice::<ArchiveStatus>(&body).ok().filter(|status| status.is_controller)?;
        if let Some(rehearsal) = status.rehearsal {
            self.set_rehearsal(rehearsal);
        }
        sent_at.checked_sub(Duration::from_millis(status.lag_ms))
    }
}
