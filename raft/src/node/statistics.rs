//! Counters and timers of the network and the disk of a node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{LogSyncs, RaftNode};
use crate::{NodeId, PeerTraffic};

impl RaftNode {
    /// Traffic since the start, per peer and request kind.
    pub fn traffic(&self) -> Vec<PeerTraffic> {
        self.inner.traffic.report()
    }

    /// The bytes sent to each peer since the previous call, as [`crate::SocketMeter`] counts them.
    pub fn take_sent_wire_bytes(&self) -> Vec<(NodeId, u64)> {
        self.inner.traffic.take_sent_wire_bytes()
    }

    /// Number of log syncs since the start, and of the operations that they made durable.
    pub fn log_syncs(&self) -> LogSyncs {
        let stats = self.inner.log.stats();
        LogSyncs { operations: stats.operations.load(Ordering::Relaxed), syncs: stats.syncs.load(Ordering::Relaxed) }
    }

    /// The time of all syncs that operations of the log have waited for.
    #[doc(hidden)]
    pub fn total_sync_time(&self) -> Duration {
        self.inner.log.stats().sync_timer.total()
    }

    /// How long a sync takes now. It grows while one hangs, and is zero while the log is idle.
    #[doc(hidden)]
    pub fn current_sync_time(&self) -> Duration {
        self.inner.log.stats().sync_timer.current()
    }
}
