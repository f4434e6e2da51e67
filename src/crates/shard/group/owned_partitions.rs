//! The partitions that a consumer group member owns, with their assignment epochs.

use std::collections::BTreeMap;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::group::modern::{Assignment, put_assignment, read_assignment};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Partition, TopicId};

/// Partitions by topic. The assignment epoch is the member epoch in which the member got the partition; offset commits
/// with an older epoch are rejected (KIP-1251).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OwnedPartitions(BTreeMap<TopicId, BTreeMap<i32, i32>>);

crate::memory::heap_bytes!(OwnedPartitions: 0);

impl OwnedPartitions {
    /// All partitions of `assignment`, assigned in `epoch`.
    pub fn from_assignment(epoch: i32, assignment: &Assignment) -> OwnedPartitions {
        let mut owned = OwnedPartitions::default();
        for (topic, partitions) in assignment {
            partitions.iter().for_each(|index| owned.insert(Partition { topic: *topic, index: *index }, epoch));
        }
        owned
    }

    pub fn insert(&mut self, partition: Partition, assignment_epoch: i32) {
        self.0.entry(partition.topic).or_default().insert(partition.index, assignment_epoch);
    }

    /// `None` if the member does not own the partition.
    pub fn assignment_epoch(&self, partition: &Partition) -> Option<i32> {
        self.0.get(&partition.topic)?.get(&partition.index).copied()
    }

    pub fn contains(&self, partition: &Partition) -> bool {
        self.assignment_epoch(partition).is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Ordered by topic and index.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, i32)> {
        self.0.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(|(index, epoch)| (Partition { topic: *topic, index: *index }, *epoch))
        })
    }

    /// The partitions without their epochs.
    pub fn assignment(&self) -> Assignment {
        self.0.iter().map(|(topic, partitions)| (*topic, partitions.keys().copied().collect())).collect()
    }

    /// Encodes an assignment, then the difference between the member epoch and each assignment epoch.
    pub(super) fn put(&self, out: &mut BytesMut, member_epoch: i32) {
        put_assignment(out, &self.assignment());
        for (_, epoch) in self.iter() {
            varint::put_signed(out, i64::from(member_epoch) - i64::from(epoch));
        }
    }

    pub(super) fn read(r: &mut VarintReader, member_epoch: i32) -> Result<OwnedPartitions, MalformedBytes> {
        let mut owned = OwnedPartitions::from_assignment(member_epoch, &read_assignment(r)?);
        for epoch in owned.0.values_mut().flat_map(BTreeMap::values_mut) {
            let assignment_epoch = i64::from(member_epoch).checked_sub(r.signed()?).ok_or(MalformedBytes)?;
            *epoch = i32::try_from(assignment_epoch).map_err(|_| MalformedBytes)?;
        }
        Ok(owned)
    }
}
