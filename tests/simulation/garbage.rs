//! Compares every deletion of an object with the states of all replicas.

use std::collections::{BTreeMap, BTreeSet};

use milepost_shard::ShardState;
use milepost_types::{ObjectId, ShardId};

use crate::cluster::SimulatedCluster;
use crate::store::object_id;

/// Keeps the newest state of each shard that any replica has applied. A replica that has applied less may reference
/// deleted objects; its readers look up the pointers again.
#[derive(Default)]
pub struct DeletionChecker {
    newest: BTreeMap<ShardId, (u64, ShardState)>,
    deleted: BTreeSet<ObjectId>,
    /// Deleted write-ahead objects and compacted objects.
    counts: (u64, u64),
}

impl DeletionChecker {
    /// Checks the deletions since the last call. Called after every step of the simulation, before replicas stop.
    pub fn check_deletions(&mut self, cluster: &SimulatedCluster) {
        for shard in cluster.replicas() {
            let applied = shard.group.applied().borrow().index;
            if self.newest.get(&shard.id).is_none_or(|(index, _)| *index < applied) {
                let (index, state) = shard.replica().applied();
                check_segments(cluster, &state);
                self.newest.insert(shard.id, (index, state));
            }
        }
        if cluster.store.has_owner_conflict() {
            cluster.history.report_violation("the only cluster has reported a second owner of the bucket".to_owned());
        }
        let deleted: Vec<ObjectId> = cluster.store.take_deleted().iter().filter_map(object_id).collect();
        if !deleted.is_empty() {
            for object in &deleted {
                let is_compacted = object.kind == milepost_types::ObjectKind::Compacted;
                let count = if is_compacted { &mut self.counts.1 } else { &mut self.counts.0 };
                *count += 1;
            }
            self.deleted.extend(deleted);
            self.check_references(cluster);
        }
    }

    /// No state references an object that was deleted before: neither the states at the time of the deletion nor later
    /// ones, as after a job that had not ended.
    pub fn check_references(&self, cluster: &SimulatedCluster) {
        for (shard, (index, state)) in &self.newest {
            check_segments(cluster, state);
            let mut lost = BTreeSet::new();
            state.referenced_objects(|object| {
                if self.deleted.contains(&object) {
                    lost.insert(object);
                }
            });
            if !lost.is_empty() {
                let violation = format!("5: shard {shard} at index {index} references deleted objects: {lost:?}");
                cluster.history.report_violation(violation);
            }
        }
    }

    /// Log indexes begin again after a restore.
    pub fn forget_states(&mut self) {
        self.newest.clear();
    }

    pub fn newest_states(&self) -> impl Iterator<Item = &ShardState> {
        self.newest.values().map(|(_, state)| state)
    }

    pub fn counts(&self) -> [(&'static str, u64); 2] {
        [("write-ahead objects deleted", self.counts.0), ("compacted objects deleted", self.counts.1)]
    }
}

fn check_segments(cluster: &SimulatedCluster, state: &ShardState) {
    if cluster.setup.class.is_some() {
        cluster.journals.borrow_mut().check(cluster, state);
    }
}
