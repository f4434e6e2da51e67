use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use milepost_raft::{NodeId, RaftGroup};
use milepost_types::ShardId;
use tokio::time::Instant;

use crate::replica::ShardReplica;

/// Without contact to the leader for this long (the lease of a leader), the replica may be partitioned and stops
/// serving reads.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Committed state of a shard in the memory of this broker.
pub(super) trait ReadableShard: Sync {
    fn id(&self) -> ShardId;
    fn replica(&self) -> &ShardReplica;
    fn term(&self) -> u64;
    fn leader(&self) -> Option<NodeId>;
    /// Index of the last applied entry. Not older than the state that was read before the call.
    fn applied(&self) -> u64;
    /// Returns whether the entry with this index is applied in time.
    fn wait_applied(&self, index: u64, max: Duration) -> impl Future<Output = bool> + Send;
}

impl ReadableShard for LocalShard {
    fn id(&self) -> ShardId {
        self.id
    }

    fn replica(&self) -> &ShardReplica {
        self.replica()
    }

    fn term(&self) -> u64 {
        self.group.leadership().borrow().term
    }

    fn leader(&self) -> Option<NodeId> {
        self.leader()
    }

    fn applied(&self) -> u64 {
        self.group.applied().borrow().index.max(self.replica().applied_index())
    }

    async fn wait_applied(&self, index: u64, max: Duration) -> bool {
        self.group.wait_applied(index, max).await.is_ok()
    }
}

/// A shard with a replica on this broker.
pub struct LocalShard {
    pub id: ShardId,
    pub group: RaftGroup<ShardReplica>,
    caught_up: AtomicBool,
    /// The commit index of the leader that this replica has to reach after it was opened; 0 until it is known.
    catch_up_index: AtomicU64,
}

impl LocalShard {
    pub fn new(id: ShardId, group: RaftGroup<ShardReplica>) -> Self {
        LocalShard { id, group, caught_up: AtomicBool::new(false), catch_up_index: AtomicU64::new(0) }
    }

    pub fn replica(&self) -> &ShardReplica {
        self.group.state_machine()
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.group.leadership().borrow().leader
    }

    /// Whether this replica can serve reads. After a start it must first apply everything that was committed before, so
    /// that no watermark goes back. It also needs recent contact to a leader, so that no reader waits for a partitioned
    /// replica.
    pub fn can_serve_reads(&self) -> bool {
        self.is_caught_up() && self.group.last_contact().is_some_and(is_recent)
    }

    pub(super) fn set_catch_up_index(&self, index: u64) {
        self.catch_up_index.store(index, Ordering::Relaxed);
    }

    /// Entries that this replica still has to apply after it was opened. 0 until the leader has responded.
    pub fn entries_behind(&self) -> u64 {
        self.catch_up_index.load(Ordering::Relaxed).saturating_sub(self.applied())
    }

    /// Call after this replica has applied a read index that was requested since it was opened.
    pub(super) fn mark_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether this replica has applied everything that was committed before it was opened. This is true for a leader
    /// that has applied an entry of its own term.
    pub fn is_caught_up(&self) -> bool {
        if !self.caught_up.load(Ordering::Acquire) && self.group.leadership().borrow().is_ready {
            self.mark_caught_up();
        }
        self.caught_up.load(Ordering::Acquire)
    }
}

fn is_recent(at: Instant) -> bool {
    at.elapsed() <= SILENCE_MAX
}

/// The open shards of this broker.
#[derive(Default)]
pub struct LocalShards {
    open: RwLock<BTreeMap<ShardId, Arc<LocalShard>>>,
}

impl LocalShards {
    pub fn get(&self, id: ShardId) -> Option<Arc<LocalShard>> {
        self.open.read().expect("no writer panics").get(&id).cloned()
    }

    pub fn all(&self) -> Vec<Arc<LocalShard>> {
        self.open.read().expect("no writer panics").values().cloned().collect()
    }

    pub fn remove(&self, id: ShardId) {
        self.open.write().expect("no writer panics").remove(&id);
    }

    pub fn insert(&self, shard: Arc<LocalShard>) {
        self.open.write().expect("no writer panics").insert(shard.id, shard);
    }
}
