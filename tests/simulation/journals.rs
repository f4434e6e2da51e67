//! Compares the references to segments with the bucket and with the journals on the disks.
//!
//! | rule | statement |
//! |---|---|
//! | J1 | until its segment is stored, a committed batch is synced in two zones. A lost disk counts with what it had |
//! | J2 | a stored segment has all of its committed batches |
//! | J3 | no journal keeps a file as damaged |

use std::collections::{BTreeMap, BTreeSet};

use milepost_shard::ShardState;
use milepost_storage::ObjectKey;
use milepost_types::{ObjectId, Partition, TopicId};

use crate::cluster::SimulatedCluster;
use crate::store::object_id;

/// The synced length of each file of a journal.
type Files = BTreeMap<ObjectId, u64>;

#[derive(Default)]
pub struct JournalChecker {
    /// With their zones.
    lost_disks: Vec<(i32, Files)>,
    /// The segments in the journals at the last restore.
    former: BTreeSet<ObjectId>,
    /// The segment in which each offset was committed.
    segments: BTreeMap<(Partition, i64), ObjectId>,
    /// Segments with committed batches that were not stored at the last check.
    unstored: BTreeSet<ObjectId>,
    topic_ids: BTreeMap<String, TopicId>,
}

impl JournalChecker {
    pub fn check(&mut self, cluster: &SimulatedCluster, state: &ShardState) {
        self.unstored.retain(|segment| cluster.store.segment(*segment).is_none());
        let mut disks = None;
        for (segment, end) in self.record_references(cluster, state) {
            if let Some(stored) = cluster.store.segment(segment) {
                if stored.len < end {
                    let violation = format!("J2: {} of {end} committed bytes of {segment:?} are stored", stored.len);
                    cluster.history.report_violation(violation);
                }
                continue;
            }
            self.unstored.insert(segment);
            let disks: &Vec<_> = disks.get_or_insert_with(|| {
                (1..=cluster.setup.brokers).map(|broker| (cluster.zone_of(broker), files(cluster, broker))).collect()
            });
            let copies = disks.iter().chain(&self.lost_disks).filter(|(_, files)| files.get(&segment) >= Some(&end));
            let zones: BTreeSet<i32> = copies.map(|(zone, _)| *zone).collect();
            if self.former.contains(&segment) {
                cluster.history.report_violation(format!("J1: the restored state needs the unstored {segment:?}"));
            } else if zones.len() < 2 {
                let role = if zones.contains(&cluster.zone_of(segment.broker.0)) { "backup" } else { "writer" };
                cluster.history.report_violation(format!("J1: no {role} has synced {end} bytes of {segment:?}"));
            }
        }
    }

    /// Returns the end of the last referenced batch in each segment.
    fn record_references(&mut self, cluster: &SimulatedCluster, state: &ShardState) -> BTreeMap<ObjectId, u64> {
        let mut ends = BTreeMap::new();
        let mut extend = |segment, end: u64| _ = ends.entry(segment).and_modify(|e| *e = end.max(*e)).or_insert(end);
        for partition in state.partitions() {
            for pointer in partition.pointers.from_write_ahead().filter(|pointer| pointer.object.is_segment()) {
                extend(pointer.object, pointer.byte_range().end());
                let offsets = pointer.base_offset.0..=pointer.last_offset.0;
                self.segments.extend(offsets.map(|offset| ((partition.id, offset), pointer.object)));
            }
            let held = partition.producers().flat_map(|(_, producer)| &producer.held_batches);
            for held in held.filter(|held| held.object_id().is_segment()) {
                extend(held.object_id().stored(), held.start + u64::from(held.len));
            }
            if !self.topic_ids.values().any(|id| *id == partition.id.topic)
                && let Some(view) = cluster.newest_metadata().map(|metadata| metadata.view())
            {
                self.topic_ids.extend(view.topics().map(|topic| (topic.name.clone(), topic.id)));
            }
        }
        ends
    }

    /// Called before the disk is erased.
    pub fn lose_disk(&mut self, cluster: &SimulatedCluster, broker: i32) {
        self.lost_disks.push((cluster.zone_of(broker), files(cluster, broker)));
    }

    /// A restored state must not depend on the former disks.
    pub fn forget_disks(&mut self, cluster: &SimulatedCluster) {
        self.former = cluster.broker_ids().flat_map(|broker| files(cluster, broker).into_keys()).collect();
        self.lost_disks.clear();
        self.unstored.clear();
    }

    /// Whether the journal of a broker has committed batches that the bucket does not have.
    pub fn is_needed(&self, cluster: &SimulatedCluster, broker: i32) -> bool {
        let is_unstored =
            |segment: ObjectId| self.unstored.contains(&segment) && cluster.store.segment(segment).is_none();
        files(cluster, broker).into_keys().any(is_unstored)
    }

    pub fn segment_at(&self, (topic, index): (&str, i32), offset: i64) -> Option<ObjectId> {
        self.segments.get(&(Partition { topic: *self.topic_ids.get(topic)?, index }, offset)).copied()
    }

    pub fn record_count(&self) -> u64 {
        self.segments.len() as u64
    }
}

pub fn files(cluster: &SimulatedCluster, broker: i32) -> Files {
    let files = milepost_raft::simulation::synced_lengths(&cluster.data_dir(broker).join("journal"));
    // A copy with an unacknowledged last chunk stays for a day. J2 shows that no committed batch needs it.
    let segments = files.into_iter().filter(|(name, _)| !name.ends_with(".longer")).filter_map(|(name, len)| {
        let segment = ObjectKey::parse(&name.replace('+', "/")).ok().as_ref().and_then(object_id);
        if segment.is_none() {
            cluster.history.report_violation(format!("J3: the journal of broker {broker} has the file {name}"));
        }
        Some((segment?, len as u64))
    });
    segments.collect()
}
