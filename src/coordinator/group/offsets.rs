//! Deletion and expiration of committed offsets, for classic groups and consumer groups.

use std::time::Duration;

use milepost_shard::group::{CommittedOffset, GroupChange, GroupExpiration, StoredGroup};
use milepost_types::{Partition, Slot, TopicId};
use milepost_wire::protocol::ErrorCode;

use crate::group::classic::{OffsetCommit, ProducerTransaction};

impl From<OffsetCommit> for GroupChange {
    fn from(OffsetCommit { retention_ms, offsets, transaction, .. }: OffsetCommit) -> GroupChange {
        match transaction {
            None => GroupChange::CommitOffsets { retention_ms, offsets },
            Some(ProducerTransaction { producer, txn_no }) => {
                GroupChange::CommitTransactionalOffsets { producer, txn_no, offsets }
            }
        }
    }
}

/// Prepares the deletion of committed offsets, except those of subscribed topics. Returns one error code per offset,
/// and the change to propose if any offset can be deleted.
pub(super) fn delete_offsets(
    offsets: &[(String, Partition)],
    is_subscribed: impl Fn(&str) -> bool,
) -> (Vec<ErrorCode>, Option<GroupChange>) {
    let mut errors = Vec::with_capacity(offsets.len());
    let mut partitions = Vec::new();
    for (topic, partition) in offsets {
        if is_subscribed(topic) {
            errors.push(ErrorCode::GroupSubscribedToTopic);
        } else {
            errors.push(ErrorCode::None);
            partitions.push(*partition);
        }
    }
    partitions.sort_unstable();
    let change = (!partitions.is_empty()).then_some(GroupChange::DeleteOffsets { partitions });
    (errors, change)
}

/// The time from which the retention of a group's offsets counts.
#[derive(Debug, Clone, Copy)]
pub(super) enum RetentionStart {
    Commit,
    /// The group has been without members since this time, on the shard's clock.
    EmptyGroup(u64),
}

/// Finds expired offsets.
pub(super) struct OffsetExpiration<'a> {
    /// The time on the shard's clock.
    pub clock_ms: u64,
    /// For offsets without their own retention time.
    pub retention: Duration,
    /// Returns the name of an existing topic.
    pub topic_name: TopicNames<'a>,
}

/// Returns the name of a topic, or `None` if it does not exist.
pub type TopicNames<'a> = &'a dyn Fn(TopicId) -> Option<&'a str>;

impl OffsetExpiration<'_> {
    /// Returns the expired offsets of a group; the group itself is removed if it is unused without them. `None` if there
    /// is nothing to remove. `is_subscribed` is `None` if the group is not in memory, because it has no members.
    pub fn of_group(
        &self,
        slot: Slot,
        id: &str,
        stored: &StoredGroup,
        start: RetentionStart,
        is_subscribed: Option<impl Fn(&str) -> bool>,
    ) -> Option<GroupExpiration> {
        let has_subscription = |partition: &Partition| {
            let is_subscribed = is_subscribed.as_ref();
            is_subscribed.is_some_and(|is_subscribed| (self.topic_name)(partition.topic).is_some_and(is_subscribed))
        };
        let offsets = stored.offsets.iter();
        let expired: Vec<(&Partition, &CommittedOffset)> = offsets
            .filter(|(partition, committed)| self.has_expired(committed, start) && !has_subscription(partition))
            .collect();
        let removes_group = expired.len() == stored.offsets.len() && is_subscribed.is_none();
        (removes_group || !expired.is_empty()).then(|| GroupExpiration {
            slot,
            group_id: id.to_owned(),
            partitions: expired.iter().map(|(partition, _)| **partition).collect(),
            until_ms: expired.iter().map(|(_, committed)| committed.committed_at_ms).max().unwrap_or(0),
            removes_group,
        })
    }

    fn has_expired(&self, committed: &CommittedOffset, start: RetentionStart) -> bool {
        let retention_ms = u64::try_from(self.retention.as_millis()).unwrap_or(u64::MAX);
        let expires_at_ms = match (committed.retention_ms, start) {
            (Some(requested_ms), _) => committed.committed_at_ms.saturating_add(requested_ms),
            (None, RetentionStart::Commit) => committed.committed_at_ms.saturating_add(retention_ms),
            (None, RetentionStart::EmptyGroup(since_ms)) => since_ms.saturating_add(retention_ms),
        };
        expires_at_ms <= self.clock_ms
    }
}
