//! The records of a partition of `__consumer_offsets`.
//!
//! The state of the groups is that topic after log cleaning. So only the record offset of each committed offset and classic
//! group is stored, with the latest tombstones. That begins when a client first reads the partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use milepost_types::{Offset, Partition, Timestamp, TopicId, arc_map};
use serde::{Deserialize, Serialize};

use crate::group::tombstones::{Tombstone, Tombstones};
use crate::group::{CommittedOffset, StoredClassicGroup, StoredGroup};

/// More than a partition can get. The time of a restore, multiplied by this, is above all earlier offsets.
const RECORDS_PER_MS_MAX: i64 = 1000;

type Groups = OrdMap<String, Arc<StoredGroup>>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordOffsets {
    next: Offset,
    /// After the last record. Below `next` only after a restore.
    end: Offset,
    /// The topics with committed offsets. Only those with a name have records: the others are new or deleted.
    topics: BTreeMap<TopicId, Option<String>>,
    #[serde(with = "arc_map")]
    groups: OrdMap<String, Arc<GroupRecords>>,
    tombstones: Tombstones,
    /// Set by the first [`ShardEntry::LimitTombstones`](crate::ShardEntry::LimitTombstones).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tombstone_bytes: Option<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct GroupRecords {
    /// So that a reader at the end skips idle groups.
    latest: Offset,
    /// `None` is the record with the members.
    offsets: BTreeMap<Option<Partition>, Offset>,
}

/// A tombstone has neither `committed` nor `members`.
#[derive(Debug)]
#[non_exhaustive]
pub struct GroupRecord<'a> {
    pub offset: Offset,
    /// On the shard's clock.
    pub clock_ms: u64,
    pub group: &'a str,
    /// `None` in the record with the members.
    pub partition: Option<(&'a str, i32)>,
    pub committed: Option<&'a CommittedOffset>,
    pub members: Option<&'a StoredClassicGroup>,
}

/// Reads the records of one partition.
#[derive(Clone, Copy)]
pub struct GroupLog<'a> {
    pub(super) offsets: &'a RecordOffsets,
    pub(super) groups: &'a Groups,
}

impl RecordOffsets {
    pub fn of(groups: &Groups) -> RecordOffsets {
        let mut records = RecordOffsets::default();
        records.write_all(groups);
        records
    }

    fn write_all(&mut self, groups: &Groups) {
        for (id, group) in groups {
            self.write(id, group.classic().map(|_| None).into_iter().chain(group.offsets.keys().copied().map(Some)));
        }
    }

    /// Moves these records of a group to the end.
    pub fn write(&mut self, id: &str, keys: impl IntoIterator<Item = Option<Partition>>) {
        let has_name =
            |key: &Option<Partition>| key.is_none_or(|of| self.topics.entry(of.topic).or_default().is_some());
        for key in keys.into_iter().filter(has_name) {
            let group = Arc::make_mut(match self.groups.get_mut(id) {
                Some(group) => group,
                None => self.groups.entry(id.to_owned()).or_default(),
            });
            group.offsets.insert(key, self.next);
            group.latest = self.next;
            self.next += 1;
            self.end = self.next;
        }
    }

    /// Writes tombstones for what a group no longer has.
    pub fn remove_missing(&mut self, id: &str, group: Option<&StoredGroup>, clock_ms: u64) {
        self.remove_where(id, clock_ms, |key| match key {
            Some(partition) => group.is_none_or(|group| !group.offsets.contains_key(partition)),
            None => group.and_then(StoredGroup::classic).is_none(),
        });
    }

    fn remove_where(&mut self, id: &str, clock_ms: u64, is_removed: impl Fn(&Option<Partition>) -> bool) {
        let Some(group) = self.groups.get_mut(id).map(Arc::make_mut) else { return };
        let mut added = Vec::new();
        // As in Kafka, the tombstone of the group follows those of its offsets.
        for key in Vec::from_iter(group.offsets.keys().rev().copied().filter(is_removed)) {
            group.offsets.remove(&key);
            let partition = key.and_then(|of| Some((self.topics.get(&of.topic)?.clone()?, of.index)));
            added.push(Tombstone { offset: self.next, clock_ms, group: None, partition });
            self.next += 1;
            self.end = self.next;
        }
        if group.offsets.is_empty() {
            self.groups.remove(id);
        }
        self.tombstones.extend(id, added.into_iter(), &mut self.tombstone_bytes);
    }

    pub fn tombstone_memory(&self) -> usize {
        self.tombstones.memory()
    }

    pub fn has_unlimited_tombstones(&self, clock_ms: u64) -> bool {
        self.tombstone_bytes.is_none() || self.tombstones.has_expired(clock_ms)
    }

    pub fn limit_tombstones(&mut self, clock_ms: u64) {
        self.tombstones.limit(clock_ms, &mut self.tombstone_bytes);
    }

    fn remove_topics(&mut self, clock_ms: u64, is_removed: impl Fn(&TopicId) -> bool) {
        for id in Vec::from_iter(self.groups.keys().cloned()) {
            self.remove_where(&id, clock_ms, |key| key.is_some_and(|of| is_removed(&of.topic)));
        }
    }

    pub fn has_topic(&self, topic: TopicId) -> bool {
        self.topics.contains_key(&topic)
    }

    pub fn remove_topic(&mut self, topic: TopicId, clock_ms: u64) {
        self.remove_topics(clock_ms, |id| *id == topic);
        self.topics.remove(&topic);
    }

    /// Topics that `names` lacks get tombstones. These come first, because a new topic may have the name of a deleted one.
    pub fn set_names(&mut self, names: &BTreeMap<TopicId, String>, groups: &Groups, clock_ms: u64) {
        let changed = self.topics.iter().filter(|(id, name)| name.as_ref() != names.get(id));
        let changed: BTreeMap<_, _> = changed.map(|(id, _)| (*id, names.get(id).cloned())).collect();
        self.remove_topics(clock_ms, |id| changed.contains_key(id));
        self.topics.extend(changed.clone());
        for (id, group) in groups {
            self.write(id, group.offsets.keys().filter(|of| changed.contains_key(&of.topic)).copied().map(Some));
        }
    }

    /// Repeats all records above the offsets that readers of the lost cluster can have.
    pub fn restore(&mut self, groups: &Groups, time: Timestamp) {
        self.next = self.next.max(Offset(time.saturating_mul(RECORDS_PER_MS_MAX)));
        self.write_all(groups);
    }
}

impl<'a> GroupLog<'a> {
    pub fn end(self) -> Offset {
        self.offsets.end
    }

    pub fn is_in_range(self, offset: Offset) -> bool {
        (Offset(0)..=self.offsets.next).contains(&offset)
    }

    /// The topics with committed offsets, and the names that they have in the records.
    pub fn topics(self) -> &'a BTreeMap<TopicId, Option<String>> {
        &self.offsets.topics
    }

    /// In no order.
    pub fn records_from(self, first: Offset) -> impl Iterator<Item = GroupRecord<'a>> {
        let changed = self.offsets.groups.iter().filter(move |(_, group)| group.latest >= first);
        let live = changed.flat_map(move |(id, group)| {
            let offsets = group.offsets.iter().filter(move |(_, offset)| **offset >= first);
            offsets.filter_map(move |(key, offset)| self.record(id, *key, *offset))
        });
        live.chain(self.offsets.tombstones.iter_from(first).map(|(group, of)| GroupRecord {
            offset: of.offset,
            clock_ms: of.clock_ms,
            group,
            partition: of.partition.as_ref().map(|(topic, index)| (topic.as_str(), *index)),
            committed: None,
            members: None,
        }))
    }

    fn record(self, group: &'a str, key: Option<Partition>, offset: Offset) -> Option<GroupRecord<'a>> {
        let stored = self.groups.get(group)?;
        let Some(key) = key else {
            let members = stored.classic();
            let clock_ms = members?.saved_at_ms;
            return Some(GroupRecord { offset, clock_ms, group, partition: None, committed: None, members });
        };
        let committed = stored.offsets.get(&key);
        let partition = Some((self.topics().get(&key.topic)?.as_deref()?, key.index));
        Some(GroupRecord { offset, clock_ms: committed?.committed_at_ms, group, partition, committed, members: None })
    }
}
