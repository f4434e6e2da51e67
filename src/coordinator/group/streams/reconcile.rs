//! Moves a member towards its target assignment: it first revokes, and then gets the tasks that others have released.

use milepost_shard::group::streams::{Role, StoredStreamsGroup, StreamsMember, Task, Tasks};

pub(super) fn is_reconciled(member: &StreamsMember, assignment_epoch: i32) -> bool {
    member.epoch == assignment_epoch && member.revoking.is_empty() && member.assigned == member.target
}

/// The role in which a member may still run a task.
pub(super) fn held_role(member: &StreamsMember, task: &Task) -> Option<Role> {
    member.revoking.get(task).or(member.assigned.get(task)).copied()
}

/// The next state of a member, if it may differ. `owned` is `None` if the heartbeat has no tasks.
pub(super) fn reconcile(group: &StoredStreamsGroup, id: &str, owned: Option<&Tasks>) -> Option<StreamsMember> {
    let (before, epoch) = (&group.members[id], group.header.assignment_epoch);
    let runs_any = |tasks: &Tasks| tasks.iter().any(|(task, role)| owned.is_none_or(|of| of.get(task) == Some(role)));
    if is_reconciled(before, epoch) || runs_any(&before.revoking) {
        return None;
    }
    let mut member = StreamsMember::clone(before);
    // A task that changes its role is a standby in between, so that its stores stay open.
    let kept = |(task, role): (&Task, &Role)| {
        Some((*task, if before.target.get(task)? == role { *role } else { Role::Standby }))
    };
    member.assigned = before.assigned.iter().filter_map(kept).collect();
    member.revoking = before.assigned.clone();
    member.revoking.retain(|task, role| member.assigned.get(task) != Some(role));
    member.active_since.retain(|task, _| before.assigned.get(task) == Some(&Role::Active));
    if runs_any(&member.revoking) {
        return Some(member);
    }
    for task in std::mem::take(&mut member.revoking).keys() {
        member.active_since.remove(task);
    }
    for (task, role) in &before.target {
        let blocks = |other: &StreamsMember| {
            held_role(other, task)
                .is_some_and(|held| other.process_id == before.process_id || [held, *role] == [Role::Active; 2])
        };
        let is_missing = member.assigned.get(task) != Some(role);
        if is_missing && !group.members.iter().any(|(other_id, other)| other_id != id && blocks(other)) {
            member.assigned.insert(*task, *role);
            member.active_since.extend((*role == Role::Active).then_some((*task, epoch)));
        }
    }
    if member.epoch != epoch {
        member.previous_epoch = std::mem::replace(&mut member.epoch, epoch);
    }
    Some(member)
}
