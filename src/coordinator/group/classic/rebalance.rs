//! The phases of a rebalance, and members that leave or expire.

use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::GroupChange;
use milepost_wire::protocol::ErrorCode;

use crate::group::RequestId;
use crate::group::classic::coordinator::{ClassicGroupContext, ClassicProposal};
use crate::group::classic::group::{ClassicGroup, ClassicGroupMember, ClassicGroupState, InitialDelay, JoinTimer};
use crate::group::classic::messages::{ClassicGroupResponse, LeavingMember};

/// Shortest join timeout of a group in which all members are static and none has joined again.
const REJOIN_TIMEOUT_MIN: Duration = Duration::from_secs(1);

impl ClassicGroupContext<'_> {
    /// Starts a rebalance, or completes the current one if all members have joined.
    pub fn rebalance_or_complete(&mut self, group: &mut ClassicGroup) {
        match group.state {
            ClassicGroupState::PreparingRebalance => self.maybe_complete_join(group),
            _ => self.prepare_rebalance(group),
        }
    }

    /// Starts a rebalance: all members have to join again.
    pub fn prepare_rebalance(&mut self, group: &mut ClassicGroup) {
        tracing::info!(group = self.id, generation = group.generation, "rebalance started");
        if group.state == ClassicGroupState::CompletingRebalance {
            // Members that wait for their assignment must join again.
            self.fail_syncs(group, ErrorCode::RebalanceInProgress);
        }
        self.end_sync(group);
        let is_initial = group.state == ClassicGroupState::Empty;
        group.state = ClassicGroupState::PreparingRebalance;
        if is_initial {
            // Members of a new group start at about the same time, so the group waits for them.
            let delay = self.config.initial_rebalance_delay;
            let remaining = group.rebalance_timeout().saturating_sub(delay);
            let initial = InitialDelay { delay, remaining, has_new_member: false };
            group.join_timer = Some(JoinTimer { deadline: self.now + delay, initial: Some(initial) });
            if delay.is_zero() {
                self.expire_join_timer(group);
            }
        } else if group.has_all_joined() {
            self.complete_join(group);
        } else {
            group.join_timer = Some(JoinTimer { deadline: self.now + group.rebalance_timeout(), initial: None });
        }
    }

    /// Completes the join if all members have joined. The first join of a new group ends only with its timer.
    pub fn maybe_complete_join(&mut self, group: &mut ClassicGroup) {
        let is_initial = group.join_timer.is_some_and(|timer| timer.initial.is_some());
        if group.state == ClassicGroupState::PreparingRebalance && !is_initial && group.has_all_joined() {
            self.complete_join(group);
        }
    }

    /// Starts the next generation with the members that have joined. They get their responses, and must sync next.
    fn complete_join(&mut self, group: &mut ClassicGroup) {
        group.join_timer = None;
        // Static members stay in the group until their session ends.
        let has_not_joined =
            |member: &ClassicGroupMember| member.join_request.is_none() && member.instance_id.is_none();
        let missing = group.members.iter().filter(|(_, member)| has_not_joined(member));
        let missing: Vec<String> = missing.map(|(id, _)| id.clone()).collect();
        for id in missing {
            tracing::info!(group = self.id, member = id, "member removed: no JoinGroup within the rebalance timeout");
            group.remove(&id);
        }
        if !group.members.is_empty() && !group.elect_joined_leader() {
            let timeout = group.rebalance_timeout().max(REJOIN_TIMEOUT_MIN);
            group.join_timer = Some(JoinTimer { deadline: self.now + timeout, initial: None });
            return;
        }
        group.generation += 1;
        tracing::info!(group = self.id, generation = group.generation, members = group.members.len(), "new generation");
        group.pending_syncs.clear();
        group.protocol_name = group.select_protocol();
        group.subscribed_topics = group.decode_subscribed_topics();
        if group.members.is_empty() {
            group.state = ClassicGroupState::Empty;
            let stored = group.to_stored(|_, _| Bytes::new());
            return self.propose(group, GroupChange::SaveClassic(stored), ClassicProposal::SaveEmptyGroup);
        }
        group.state = ClassicGroupState::CompletingRebalance;
        let ids: Vec<String> = group.members.keys().cloned().collect();
        for id in ids {
            let response = group.join_result(&id);
            let Some(member) = group.members.get_mut(&id) else { continue };
            member.is_new = false;
            let request_id = member.join_request.take();
            group.renew_session(&id, self.now);
            if let Some(request_id) = request_id {
                self.respond(request_id, ClassicGroupResponse::Joined(response));
            }
            group.pending_syncs.insert(id);
        }
        group.sync_deadline = Some(self.now + group.rebalance_timeout());
    }

    /// Handles all deadlines of the group that have passed.
    pub fn expire(&mut self, group: &mut ClassicGroup) {
        let now = self.now;
        let expired_joins = group.pending_joins.iter().filter(|(_, deadline)| **deadline <= now);
        let expired_joins: Vec<String> = expired_joins.map(|(id, _)| id.clone()).collect();
        for id in expired_joins {
            group.pending_joins.remove(&id);
            self.complete_join_if_all_joined(group);
        }
        let is_expired = |member: &ClassicGroupMember| member.deadline.is_some_and(|deadline| deadline <= now);
        let expired_members = group.members.iter().filter(|(_, member)| is_expired(member));
        let expired_members: Vec<String> = expired_members.map(|(id, _)| id.clone()).collect();
        for id in expired_members {
            // Removing another member may have renewed the session of this one.
            let Some(member) = group.members.get_mut(&id).filter(|member| is_expired(member)) else { continue };
            member.deadline = None;
            if !member.is_waiting_for_group() {
                tracing::info!(group = self.id, member = id, "member removed: no heartbeat within its session timeout");
                self.remove(group, &id);
                self.rebalance_after_removal(group);
            }
        }
        if group.join_timer.is_some_and(|timer| timer.deadline <= now) {
            self.expire_join_timer(group);
        }
        if group.sync_deadline.is_some_and(|deadline| deadline <= now) {
            group.sync_deadline = None;
            let missing = std::mem::take(&mut group.pending_syncs);
            if !missing.is_empty() {
                for id in &missing {
                    tracing::info!(group = self.id, member = id, "member removed: no SyncGroup in time");
                    group.remove(id);
                }
                self.prepare_rebalance(group);
            }
        }
    }

    fn expire_join_timer(&mut self, group: &mut ClassicGroup) {
        let Some(timer) = group.join_timer else { return };
        match timer.initial {
            Some(initial) if initial.has_new_member && !initial.remaining.is_zero() => {
                let delay = self.config.initial_rebalance_delay.min(initial.remaining);
                let remaining = initial.remaining.saturating_sub(initial.delay);
                let initial = InitialDelay { delay, remaining, has_new_member: false };
                group.join_timer = Some(JoinTimer { deadline: self.now + delay, initial: Some(initial) });
            }
            _ => self.complete_join(group),
        }
    }

    /// Completes the join after a member or a pending join was removed, also the first join of a new group.
    fn complete_join_if_all_joined(&mut self, group: &mut ClassicGroup) {
        if group.state == ClassicGroupState::PreparingRebalance && group.has_all_joined() {
            self.complete_join(group);
        }
    }

    /// Removes a member. Its pending requests fail, so that the client joins again if it is still running.
    pub fn remove(&mut self, group: &mut ClassicGroup, id: &str) {
        let Some(member) = group.remove(id) else { return };
        if let Some(request_id) = member.join_request {
            self.reject_join(request_id, ErrorCode::UnknownMemberId, "");
        }
        if let Some(request_id) = member.sync_request {
            self.fail(request_id, ErrorCode::UnknownMemberId);
        }
    }

    fn rebalance_after_removal(&mut self, group: &mut ClassicGroup) {
        match group.state {
            ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => self.prepare_rebalance(group),
            ClassicGroupState::PreparingRebalance => self.complete_join_if_all_joined(group),
            ClassicGroupState::Empty => {}
        }
    }

    pub fn leave(&mut self, group: &mut ClassicGroup, members: &[LeavingMember], request_id: RequestId) {
        let mut errors = Vec::with_capacity(members.len());
        for member in members {
            errors.push(self.remove_leaving_member(group, member).err().unwrap_or(ErrorCode::None));
        }
        if errors.contains(&ErrorCode::None) {
            match group.state {
                ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => self.prepare_rebalance(group),
                ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty => self.maybe_complete_join(group),
            }
        }
        self.respond(request_id, ClassicGroupResponse::ErrorCodes(errors));
    }

    /// The request of an admin client may contain only the instance id of a static member.
    fn remove_leaving_member(&mut self, group: &mut ClassicGroup, leaving: &LeavingMember) -> Result<(), ErrorCode> {
        let instance_id = leaving.instance_id.as_deref();
        let id = match leaving.member_id.as_str() {
            "" => instance_id.and_then(|id| group.static_members.get(id)).cloned().ok_or(ErrorCode::UnknownMemberId)?,
            id if group.pending_joins.remove(id).is_some() => return Ok(()),
            id => {
                group.validate_member(id, instance_id)?;
                id.to_owned()
            }
        };
        self.remove(group, &id);
        Ok(())
    }
}
