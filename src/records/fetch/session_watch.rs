//! Spares a Fetch the partitions of its session that have not changed. Most partitions of a wide consumer have no new records.
//!
//! A partition is **idle** if it was watched before it was read, and the client was at its end. A Fetch visits the other partitions,
//! and those that have changed since. Without a valid watch, it visits all.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use milepost_cluster::metadata::{Cluster, Topic};
use milepost_cluster::replica::{ChangedPartitions, ReplicaReader, WatchedShard};
use milepost_types::{Partition, ShardId, TopicId};
use milepost_wire::protocol::TopicRef;

use crate::fetch::request::FetchParams;
use crate::fetch::wait_for_data::LocationResult;

/// What a client sees, apart from its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Visibility {
    pub read_committed: bool,
    /// See [`Permissions::version`](milepost_security::Permissions::version).
    pub permissions_version: u64,
}

#[derive(Debug)]
pub(super) struct SessionWatch {
    pub changed: ChangedPartitions,
    /// Partitions that have left the session. The replicas still watch them.
    pub forgotten: usize,
    shards: Vec<WatchedShard>,
    /// As they were when their first partition was watched, and as the client names them.
    topics: HashMap<TopicId, (Arc<Topic>, TopicRef)>,
    visibility: Visibility,
}

impl SessionWatch {
    pub fn new(visibility: Visibility) -> SessionWatch {
        let (changed, forgotten, shards, topics) = Default::default();
        SessionWatch { changed, forgotten, shards, topics, visibility }
    }

    /// Whether a read of an idle partition that has not changed would still find nothing.
    pub fn is_valid(&self, cluster: &Cluster, replicas: &ReplicaReader, visibility: Visibility) -> bool {
        let view = cluster.view();
        let is_unchanged = |topic: &Arc<Topic>| view.topic(topic.id).is_some_and(|now| Arc::ptr_eq(now, topic));
        self.visibility == visibility
            && self.topics.values().all(|(topic, _)| is_unchanged(topic))
            && self.shards.iter().all(|shard| replicas.is_watched(shard))
    }

    /// Lets the Fetch visit the partitions that have changed. These are no longer watched.
    pub fn visit_changed(&self, params: &mut FetchParams) {
        let position = |partition: Partition| {
            params.fetch.partitions.position(&self.topics.get(&partition.topic)?.1, partition.index)
        };
        let positions: Vec<usize> = self.changed.take().into_iter().filter_map(position).collect();
        params.visit(positions);
    }

    /// Watches visited partitions before they are read, and returns for each whether it is watched. `topics` has the positions of
    /// the session's topics.
    ///
    /// A client that is behind stays unwatched, because a watch makes the broker prefetch the newest records.
    pub fn add(
        &mut self,
        replicas: &ReplicaReader,
        params: &FetchParams,
        topics: &BTreeMap<usize, Arc<Topic>>,
        locations: &[LocationResult],
    ) -> Vec<bool> {
        for (position, topic) in topics {
            let name = &params.fetch.partitions.topics[*position];
            self.topics.entry(topic.id).or_insert_with(|| (topic.clone(), name.clone()));
        }
        let mut by_shard: BTreeMap<ShardId, (Vec<usize>, Vec<Partition>)> = BTreeMap::new();
        for (at, (requested, location)) in params.partitions().iter().zip(locations).enumerate() {
            if let Some(location) = location.ok().filter(|_| requested.offset >= requested.known.high_watermark) {
                by_shard.entry(location.shard).or_default().extend([(at, location.partition)]);
            }
        }
        let mut is_watched = vec![false; locations.len()];
        for (shard, (places, partitions)) in by_shard {
            let Some(watched) = replicas.report_changes(shard, &partitions, &self.changed) else { continue };
            if !self.shards.iter().any(|known| known.has_source_of(&watched)) {
                self.shards.push(watched);
            }
            places.into_iter().for_each(|at| is_watched[at] = true);
        }
        is_watched
    }
}
