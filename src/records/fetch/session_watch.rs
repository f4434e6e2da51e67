use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use tokio::time::{Instant, timeout_at};

use crate::fetch::locate::PartitionLocation;
use crate::metadata::{Cluster, Topic};
use crate::replica::{ChangeWaiter, ReplicaReader, WatchedShard};
use crate::types::{Partition, ShardId};

/// What a client sees, apart from its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Visibility {
    pub read_committed: bool,
    /// See [`Permissions::version`](crate::security::Permissions::version).
    pub permissions_version: u64,
}

/// Watches the partitions of a fetch session that had no news at the last poll. While none of them changes, a poll reads none:
/// most consumers of many partitions wait for new records.
#[derive(Debug)]
pub(super) struct SessionWatch {
    changed: ChangeWaiter,
    shards: Vec<WatchedShard>,
    /// As they were when the partitions were located.
    topics: Vec<Arc<Topic>>,
    visibility: Visibility,
}

impl SessionWatch {
    /// Watches partitions before they are read. `None` if one of them cannot be watched on this broker.
    pub fn start(
        replicas: &ReplicaReader,
        topics: Vec<Arc<Topic>>,
        locations: impl Iterator<Item = PartitionLocation>,
        visibility: Visibility,
    ) -> Option<SessionWatch> {
        let mut by_shard: HashMap<ShardId, Vec<Partition>> = HashMap::new();
        locations.for_each(|location| by_shard.entry(location.shard).or_default().push(location.partition));
        let changed = ChangeWaiter::default();
        let shards = by_shard.iter().map(|(shard, partitions)| replicas.watch(*shard, partitions, &changed));
        Some(SessionWatch { shards: shards.collect::<Option<_>>()?, changed, topics, visibility })
    }

    /// Waits for news until the deadline. Returns whether there are none. Otherwise the partitions must be read.
    pub async fn has_no_news(
        &self,
        cluster: &Cluster,
        replicas: &ReplicaReader,
        visibility: Visibility,
        deadline: Instant,
    ) -> bool {
        let is_current = || {
            let view = cluster.view();
            let is_unchanged = |topic: &Arc<Topic>| view.topic(topic.id).is_some_and(|now| Arc::ptr_eq(now, topic));
            self.topics.iter().all(is_unchanged) && self.shards.iter().all(|shard| replicas.is_watched(shard))
        };
        if self.visibility != visibility || !is_current() {
            return false;
        }
        let changed = self.changed.notified();
        // A timeout takes at least a millisecond.
        if deadline <= Instant::now() {
            return changed.now_or_never().is_none();
        }
        timeout_at(deadline, changed).await.is_err() && is_current()
    }
}
