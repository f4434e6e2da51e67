use std::collections::BTreeMap;
use std::time::Duration;

use milepost_shard::group::{ModernGroupChange, StoredModernGroup};
use milepost_types::Slot;
use tokio::time::Instant;

use crate::group::modern::ModernMember;
use crate::group::modern::subscriptions::ResolvedSubscriptions;
use crate::group::modern::unsaved_changes::UnsavedChanges;
use crate::group::timed_groups::TimedGroup;

/// A consumer group or share group that has members or uncommitted changes.
///
/// `revision`, the epochs and `topics_digest` are those of [`StoredModernGroup`], with changes that are not committed
/// yet.
#[derive(Debug, Default)]
pub struct ModernGroup<M: ModernMember> {
    pub slot: Slot,
    pub revision: u64,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub topics_digest: u32,
    pub members: BTreeMap<String, M>,
    pub index: M::Index,
    pub subscriptions: ResolvedSubscriptions,
    pub unsaved: UnsavedChanges<M::ChangedParts>,
    /// Ids of members that need an earlier entry in the timer queue.
    unscheduled: Vec<String>,
}

/// The deadlines of a member.
#[derive(Debug, Default)]
pub struct MemberTimers {
    /// The end of the member's session. A heartbeat starts a new one.
    pub session_deadline: Option<Instant>,
    /// The member is removed if it has not revoked its partitions by then. With the classic protocol, if it has not
    /// joined or synced.
    pub rebalance_deadline: Option<Instant>,
    /// The time of the member's entry in the timer queue.
    queued_at: Option<Instant>,
}

impl MemberTimers {
    fn next_deadline(&self) -> Option<Instant> {
        self.session_deadline.into_iter().chain(self.rebalance_deadline).min()
    }

    /// Whether the timer queue has an entry no later than the next deadline.
    fn is_scheduled(&self) -> bool {
        self.next_deadline().is_none_or(|deadline| self.queued_at.is_some_and(|queued_at| queued_at <= deadline))
    }
}

impl<M: ModernMember> TimedGroup for ModernGroup<M> {
    type TimerId = String;

    fn is_idle(&self) -> bool {
        self.members.is_empty() && self.unsaved.is_idle()
    }

    fn next_deadline(&mut self, member_id: &String) -> Option<Instant> {
        self.members.get_mut(member_id)?.timers_mut().next_deadline()
    }

    fn queued_at(&mut self, member_id: &String) -> Option<&mut Option<Instant>> {
        Some(&mut self.members.get_mut(member_id)?.timers_mut().queued_at)
    }

    fn take_unscheduled(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unscheduled)
    }
}

impl<M: ModernMember> ModernGroup<M> {
    pub fn new(slot: Slot) -> Self {
        ModernGroup { slot, ..Default::default() }
    }

    /// Loads the committed state. Every member gets a full session timeout, since the time of its last heartbeat is not
    /// stored.
    pub fn load(slot: Slot, stored: &StoredModernGroup<M::Stored>, session_timeout: Duration, now: Instant) -> Self {
        let mut group = ModernGroup {
            slot,
            revision: stored.revision,
            epoch: stored.epoch,
            assignment_epoch: stored.assignment_epoch,
            topics_digest: stored.topics_digest,
            ..Default::default()
        };
        for (id, stored_member) in &stored.members {
            let member = M::load(stored_member, now);
            member.add_to_index(id, &mut group.index);
            group.members.insert(id.clone(), member);
            group.renew_session(id, session_timeout, now);
        }
        group
    }

    pub fn add(&mut self, id: &str, member: M) {
        member.add_to_index(id, &mut self.index);
        self.members.insert(id.to_owned(), member);
        *self.unsaved.mark_member_changed(id) = M::ALL_PARTS;
    }

    pub fn remove(&mut self, id: &str) -> Option<M> {
        let member = self.members.remove(id)?;
        member.remove_from_index(id, &mut self.index);
        self.unsaved.mark_member_changed(id);
        Some(member)
    }

    pub fn set_epoch(&mut self, epoch: i32) {
        self.epoch = epoch;
        self.unsaved.mark_changed();
    }

    /// Marks the assignments as those of the current group epoch.
    pub fn finish_assignment(&mut self) {
        self.assignment_epoch = self.epoch;
        self.unsaved.mark_changed();
    }

    /// Starts a new session of a member.
    pub fn renew_session(&mut self, id: &str, session_timeout: Duration, now: Instant) {
        if let Some(member) = self.members.get_mut(id) {
            let session_timeout = member.session_timeout().unwrap_or(session_timeout);
            member.timers_mut().session_deadline = Some(now + session_timeout);
            self.schedule_timers(id);
        }
    }

    /// Must be called after a deadline of the member was set.
    pub fn schedule_timers(&mut self, id: &str) {
        if self.members.get_mut(id).is_some_and(|member| !member.timers_mut().is_scheduled()) {
            self.unscheduled.push(id.to_owned());
        }
    }

    /// Returns the content of the next log entry: all changes since the last one. `None` if there are none, or while
    /// another entry is in flight.
    pub(super) fn start_save(&mut self) -> Option<ModernGroupChange<M::StoredChange>> {
        let changed_members = self.unsaved.start_save()?.into_iter();
        self.revision += 1;
        let members = changed_members.map(|(id, changed)| {
            let change = self.members.get(&id).map(|member| member.stored_change(&changed));
            (id, change)
        });
        Some(ModernGroupChange {
            revision: self.revision,
            epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            topics_digest: self.topics_digest,
            members: members.collect(),
        })
    }
}
