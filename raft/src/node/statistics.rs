//! Counters and timers of the network, the disk and the leaders of a node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{LogSyncs, RaftNode};
use crate::{GroupId, NodeId, PeerTraffic};

impl RaftNode {
    /// Traffic since the start, per peer and request kind.
    pub fn traffic(&self) -> Vec<PeerTraffic> {
        self.inner.traffic.report()
    }

    /// The bytes sent to each peer since the previous call, as [`crate::SocketMeter`] counts them.
    pub fn take_sent_wire_bytes(&self) -> Vec<(NodeId, u64)> {
        self.inner.traffic.take_sent_wire_bytes()
    }

    /// The leader of a group, if the replica of this node has had contact to it within a lease.
    pub fn active_leader(&self, group: GroupId) -> Option<NodeId> {
        let replica = self.inner.dispatcher.replica(group)?;
        let leader = replica.leadership().borrow().leader;
        leader.filter(|_| replica.has_active_leader(self.inner.config.election_timeout_max))
    }

    /// Number of log syncs since the start, and of the operations that they made durable.
    pub fn log_syncs(&self) -> LogSyncs {
        let stats = self.inner.log.stats();
        LogSyncs { operations: stats.operations.load(Ordering::Relaxed), syncs: stats.syncs.load(Ordering::Relaxed) }
    }

    /// The time of all syncs that operations of the log have waited for.
    pub fn total_sync_time(&self) -> Duration {
        self.inner.log.stats().sync_timer.total()
    }

    /// The extra timeout for an operation that another node syncs, estimated from the syncs of this node.
    /// At most [`crate::COMMIT_TIME_MAX`].
    pub fn sync_allowance(&self) -> Duration {
        self.inner.log.stats().sync_timer.allowance()
    }

    /// How long a sync takes now. It grows while one hangs, and is zero while the log is idle.
    pub fn current_sync_time(&self) -> Duration {
        self.inner.log.stats().sync_timer.current()
    }
}
