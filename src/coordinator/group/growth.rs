//! The memory that a request to a group needs, which it must get from the budget before it changes anything.

use milepost_cluster::metadata::{Admission, StateBudget, StateFull, StateKind};
use milepost_shard::group::{CommittedOffset, StoredGroup, group_bytes};
use milepost_shard::memory::HeapBytes;
use milepost_types::Partition;
use milepost_wire::protocol::ErrorCode;

use crate::group::classic::{ClassicGroupRequest, JoinGroup};
use crate::group::consumer::ConsumerGroupRequest;
use crate::group::share::ShareGroupRequest;
use crate::group::{GroupError, GroupRef, GroupRequest};

/// A member without its subscription and assignment, in the log and in the coordinator.
const MEMBER_BYTES: usize = 1024;

/// Clients retry it. Only the heartbeats of KIP-848 and later protocols have the message.
pub(super) fn refusal(full: StateFull) -> GroupError {
    (ErrorCode::CoordinatorNotAvailable, full.to_string())
}

/// `exists` is true also for a group that is only in the memory of the coordinator. A rebalance of stored members needs nothing.
pub(super) fn admit_request(
    budget: &StateBudget,
    GroupRef { id, stored, .. }: GroupRef,
    exists: bool,
    request: &GroupRequest,
) -> Result<(), StateFull> {
    match request {
        GroupRequest::Classic(ClassicGroupRequest::Commit(commit)) => {
            admit_offsets(budget, id, stored, exists, &commit.offsets)
        }
        GroupRequest::Classic(ClassicGroupRequest::Join(join))
            if !stored.is_some_and(|group| has_member(group, join)) =>
        {
            admit_member(budget, id, exists, join.client_id.len() + join.metadata_bytes())
        }
        GroupRequest::Consumer(ConsumerGroupRequest::Heartbeat(join)) if join.epoch == 0 => {
            let is_known =
                stored.and_then(StoredGroup::consumer).is_some_and(|of| of.members.contains_key(&join.member_id));
            if is_known { Ok(()) } else { admit_member(budget, id, exists, join.topics.heap_bytes()) }
        }
        GroupRequest::Share(ShareGroupRequest::Heartbeat(join)) if join.epoch == 0 => {
            admit_member(budget, id, exists, join.topics.heap_bytes())
        }
        GroupRequest::Share(ShareGroupRequest::Create) => admit_offsets(budget, id, stored, exists, &[]),
        _ => Ok(()),
    }
}

fn has_member(group: &StoredGroup, join: &JoinGroup) -> bool {
    group.classic().is_some_and(|classic| classic.members.iter().any(|member| member.id == join.member_id))
        || group.consumer().is_some_and(|consumer| consumer.members.contains_key(&join.member_id))
}

/// `bytes` is the size of its subscription. A consumer that restarts is a new member of an existing group.
pub(super) fn admit_member(budget: &StateBudget, id: &str, exists: bool, bytes: usize) -> Result<(), StateFull> {
    if exists {
        return budget.admit(StateKind::Members, MEMBER_BYTES + bytes, Admission::Existing);
    }
    budget.admit(StateKind::Members, MEMBER_BYTES + bytes, Admission::New)?;
    budget.admit(StateKind::Groups, group_bytes(id, 0), Admission::New)
}

/// An offset that replaces another one needs nothing, unless its metadata is longer.
pub fn admit_offsets(
    budget: &StateBudget,
    id: &str,
    stored: Option<&StoredGroup>,
    exists: bool,
    offsets: &[(Partition, CommittedOffset)],
) -> Result<(), StateFull> {
    let before = stored.map_or(0, |group| group.offsets.len());
    let mut after = before;
    let mut bytes = 0;
    for (partition, committed) in offsets {
        let replaced = stored.and_then(|group| group.offsets.get(partition));
        after += usize::from(replaced.is_none());
        bytes += committed.heap_bytes().saturating_sub(replaced.map_or(0, HeapBytes::heap_bytes));
    }
    bytes += group_bytes(id, after) - stored.map_or(0, |_| group_bytes(id, before));
    if bytes == 0 {
        return Ok(());
    }
    budget.admit(StateKind::Groups, bytes, if exists { Admission::Existing } else { Admission::New })
}
