//! Reconciles the current assignment of a member with its target (Kafka: `CurrentAssignmentBuilder`).

use milepost_shard::group::{Assignment, CurrentAssignment, MemberState, OwnedPartitions};
use milepost_types::Partition;

use crate::group::modern::assigned_partitions;

pub(super) struct CurrentAssignmentBuilder<'a> {
    /// The epoch of the target assignment.
    pub epoch: i32,
    pub target: &'a Assignment,
    /// The partitions that the member reports as owned. `None` if the heartbeat has none.
    pub owned: Option<&'a Assignment>,
}

impl CurrentAssignmentBuilder<'_> {
    /// Returns the next assignment of the member. It is unchanged if the member is reconciled, or if it still has to
    /// revoke partitions.
    pub fn build(&self, current: &CurrentAssignment, is_free: impl Fn(&Partition) -> bool) -> CurrentAssignment {
        match current.state {
            MemberState::Stable if current.epoch == self.epoch => current.clone(),
            MemberState::Unrevoked if self.may_own(&current.pending_revocation) => current.clone(),
            _ => self.advance(current, is_free),
        }
    }

    fn advance(&self, current: &CurrentAssignment, is_free: impl Fn(&Partition) -> bool) -> CurrentAssignment {
        let mut assigned = OwnedPartitions::default();
        let mut pending_revocation = OwnedPartitions::default();
        for (partition, assignment_epoch) in current.assigned.iter() {
            if contains(self.target, &partition) {
                assigned.insert(partition, assignment_epoch);
            } else {
                pending_revocation.insert(partition, assignment_epoch);
            }
        }
        if !pending_revocation.is_empty() && self.may_own(&pending_revocation) {
            // The member keeps its epoch until it has revoked the partitions.
            let state = MemberState::Unrevoked;
            return CurrentAssignment { state, assigned, pending_revocation, ..with_epoch(current, current.epoch) };
        }
        let mut state = MemberState::Stable;
        for partition in assigned_partitions(self.target) {
            if assigned.contains(&partition) {
                continue;
            }
            if is_free(&partition) {
                assigned.insert(partition, self.epoch);
            } else {
                state = MemberState::Unreleased;
            }
        }
        let pending_revocation = OwnedPartitions::default();
        CurrentAssignment { state, assigned, pending_revocation, ..with_epoch(current, self.epoch) }
    }

    /// Whether the member may still own some of these partitions. It may if it has not reported its partitions.
    fn may_own(&self, partitions: &OwnedPartitions) -> bool {
        let Some(owned) = self.owned else { return true };
        partitions.iter().any(|(partition, _)| contains(owned, &partition))
    }
}

fn contains(assignment: &Assignment, partition: &Partition) -> bool {
    assignment.get(&partition.topic).is_some_and(|indexes| indexes.contains(&partition.index))
}

/// An empty assignment with this epoch. The previous epoch stays valid, since the response with the new one may be
/// lost.
fn with_epoch(current: &CurrentAssignment, epoch: i32) -> CurrentAssignment {
    let previous_epoch = if epoch == current.epoch { current.previous_epoch } else { current.epoch };
    CurrentAssignment { epoch, previous_epoch, ..CurrentAssignment::default() }
}
