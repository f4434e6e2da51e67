//! JoinGroup (Kafka: `GroupMetadataManager.classicGroupJoinToClassicGroup`).

use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::GroupChange;
use milepost_wire::protocol::ErrorCode;

use crate::group::RequestId;
use crate::group::classic::coordinator::{ClassicGroupContext, ClassicProposal, NEW_MEMBER_JOIN_TIMEOUT};
use crate::group::classic::group::{ClassicGroup, ClassicGroupMember, ClassicGroupState};
use crate::group::classic::messages::{ClassicGroupResponse, JoinGroup};

/// The new member id of a static member that has restarted and joined a stable group. The response is sent after the id
/// is committed. If the commit fails, the old values are restored.
#[derive(Debug, Clone, PartialEq)]
pub struct StaticMemberReplacement {
    instance_id: String,
    old_id: String,
    new_id: String,
    old_leader: Option<String>,
    old_protocols: Vec<(String, Bytes)>,
    old_rebalance_timeout: Duration,
    old_session_timeout: Duration,
    supports_skip_assignment: bool,
}

impl ClassicGroupContext<'_> {
    pub fn join(&mut self, group: &mut ClassicGroup, join: JoinGroup, request_id: RequestId) {
        if group.metadata_bytes_after(&join) > self.config.metadata_bytes_max {
            return self.reject_join(request_id, ErrorCode::GroupMaxSizeReached, &join.member_id);
        }
        if !self.has_capacity(group, &join) {
            self.remove(group, &join.member_id);
            return self.reject_join(request_id, ErrorCode::GroupMaxSizeReached, "");
        }
        if !group.has_common_protocol(&join) {
            return self.reject_join(request_id, ErrorCode::InconsistentGroupProtocol, &join.member_id);
        }
        if !join.member_id.is_empty() {
            return self.join_with_id(group, join, request_id);
        }
        let id = join.generate_member_id();
        let old_id = join.current_member_id(&group.static_members).cloned();
        match old_id {
            Some(old_id) => self.replace_static_member(group, join, &old_id, id, request_id),
            None if join.instance_id.is_none() && join.member_id_required => {
                group.pending_joins.insert(id.clone(), self.now + join.session_timeout);
                self.reject_join(request_id, ErrorCode::MemberIdRequired, &id);
            }
            None => self.add_member(group, join, id, request_id),
        }
    }

    fn has_capacity(&self, group: &ClassicGroup, join: &JoinGroup) -> bool {
        let member = group.members.get(&join.member_id);
        // A member that joins with an id may be one of the pending joins.
        let pending_joins = if join.member_id.is_empty() { group.pending_joins.len() } else { 0 };
        match group.state {
            // Only members that have joined again count. If the limit was reduced, the last ones to join are rejected.
            ClassicGroupState::PreparingRebalance => {
                member.is_some_and(|member| member.join_request.is_some())
                    || group.joined_count() + pending_joins < self.config.members_max
            }
            _ => member.is_some() || group.members.len() + pending_joins < self.config.members_max,
        }
    }

    fn join_with_id(&mut self, group: &mut ClassicGroup, join: JoinGroup, request_id: RequestId) {
        let id = join.member_id.clone();
        if group.pending_joins.contains_key(&id) && join.instance_id.is_none() {
            return self.add_member(group, join, id, request_id);
        }
        if let Err(error) = group.validate_member(&id, join.instance_id.as_deref()) {
            return self.reject_join(request_id, error, &id);
        }
        let has_changed = group.members[&id].protocols != join.protocols;
        let must_rebalance = match group.state {
            ClassicGroupState::PreparingRebalance => true,
            // An unchanged member may not have received the response to its last join.
            ClassicGroupState::CompletingRebalance => has_changed,
            // A leader joins again to request a new assignment, for example when topics have changed.
            ClassicGroupState::Stable => has_changed || group.is_leader(&id),
            ClassicGroupState::Empty => return self.reject_join(request_id, ErrorCode::UnknownMemberId, &id),
        };
        if must_rebalance {
            self.update_member(group, &id, &join, request_id);
            self.rebalance_or_complete(group);
        } else {
            let mut response = group.join_result(&id);
            if group.state == ClassicGroupState::Stable {
                response.members.clear();
            }
            self.respond(request_id, ClassicGroupResponse::Joined(response));
        }
    }

    fn add_member(&mut self, group: &mut ClassicGroup, join: JoinGroup, id: String, request_id: RequestId) {
        if group.members.is_empty() {
            group.protocol_type = Some(join.protocol_type);
        }
        if let Some(initial) = group.join_timer.as_mut().and_then(|timer| timer.initial.as_mut()) {
            initial.has_new_member = true;
        }
        let member = ClassicGroupMember {
            instance_id: join.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_timeout: join.rebalance_timeout,
            session_timeout: join.session_timeout,
            protocols: join.protocols,
            assignment: Bytes::new(),
            join_request: Some(request_id),
            sync_request: None,
            is_new: true,
            deadline: Some(self.now + NEW_MEMBER_JOIN_TIMEOUT),
        };
        group.add(id, member);
        self.rebalance_or_complete(group);
    }

    /// Replaces the member's metadata and timeouts. An earlier join request of the member is rejected.
    fn update_member(&mut self, group: &mut ClassicGroup, id: &str, join: &JoinGroup, request_id: RequestId) {
        let Some(member) = group.members.get_mut(id) else { return };
        member.protocols = join.protocols.clone();
        member.rebalance_timeout = join.rebalance_timeout;
        member.session_timeout = join.session_timeout;
        if let Some(earlier_request) = member.join_request.replace(request_id) {
            self.reject_join(earlier_request, ErrorCode::RebalanceInProgress, id);
        }
    }

    /// Gives a new id to a static member that has restarted. It keeps its assignment. Requests with the old id are
    /// fenced.
    fn replace_static_member(
        &mut self,
        group: &mut ClassicGroup,
        join: JoinGroup,
        old_id: &str,
        new_id: String,
        request_id: RequestId,
    ) {
        let Some(instance_id) = join.instance_id.clone() else { return };
        let old_leader = group.leader.clone();
        self.change_member_id(group, &instance_id, old_id, &new_id, ErrorCode::FencedInstanceId);
        let Some(member) = group.members.get(&new_id) else { return };
        let old_protocols = member.protocols.clone();
        let old_rebalance_timeout = member.rebalance_timeout;
        let old_session_timeout = member.session_timeout;
        self.update_member(group, &new_id, &join, request_id);
        group.renew_session(&new_id, self.now);
        match group.state {
            ClassicGroupState::Stable if group.select_protocol() == group.protocol_name => {
                let stored = group.to_stored(|_, member| member.assignment.clone());
                let replacement = StaticMemberReplacement {
                    instance_id,
                    old_id: old_id.to_owned(),
                    new_id,
                    old_leader,
                    old_protocols,
                    old_rebalance_timeout,
                    old_session_timeout,
                    supports_skip_assignment: join.supports_skip_assignment,
                };
                let proposal = ClassicProposal::ReplaceStaticMember(Box::new(replacement));
                self.propose(group, GroupChange::SaveClassic(stored), proposal);
            }
            // The leader may be assigning partitions to the old member id.
            ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => self.rebalance_or_complete(group),
            ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty => self.maybe_complete_join(group),
        }
    }

    /// Changes the id of a static member. Pending requests with the old id fail with `error`.
    fn change_member_id(
        &mut self,
        group: &mut ClassicGroup,
        instance_id: &str,
        from: &str,
        to: &str,
        error: ErrorCode,
    ) {
        let Some(mut member) = group.members.remove(from) else { return };
        if let Some(request_id) = member.join_request.take() {
            self.reject_join(request_id, error, from);
        }
        if let Some(request_id) = member.sync_request.take() {
            self.fail(request_id, error);
        }
        member.is_new = false;
        if group.is_leader(from) {
            group.leader = Some(to.to_owned());
        }
        if group.pending_syncs.remove(from) {
            group.pending_syncs.insert(to.to_owned());
        }
        group.static_members.insert(instance_id.to_owned(), to.to_owned());
        group.members.insert(to.to_owned(), member);
    }

    pub fn finish_replacement(
        &mut self,
        group: &mut ClassicGroup,
        replacement: StaticMemberReplacement,
        result: Result<(), ErrorCode>,
    ) {
        let StaticMemberReplacement { instance_id, old_id, new_id, old_leader, .. } = replacement;
        if group.static_members.get(&instance_id) != Some(&new_id) {
            return;
        }
        let request_id = group.members.get_mut(&new_id).and_then(|member| member.join_request.take());
        if let Err(error) = result {
            self.change_member_id(group, &instance_id, &new_id, &old_id, error);
            if let Some(member) = group.members.get_mut(&old_id) {
                member.protocols = replacement.old_protocols;
                member.rebalance_timeout = replacement.old_rebalance_timeout;
                member.session_timeout = replacement.old_session_timeout;
            }
            group.renew_session(&old_id, self.now);
            if let Some(request_id) = request_id {
                self.reject_join(request_id, error, "");
            }
            return;
        }
        let Some(request_id) = request_id else { return };
        let mut response = group.join_result(&new_id);
        if replacement.supports_skip_assignment {
            // The assignments are still valid. The leader gets the list of members, but does not assign partitions.
            response.skip_assignment = group.is_leader(&new_id);
        } else {
            // Clients without support for `skip_assignment` assign partitions if the response has their id as the
            // leader. The old leader id prevents that.
            response.leader = old_leader.unwrap_or_default();
            response.members.clear();
        }
        self.respond(request_id, ClassicGroupResponse::Joined(response));
    }

    pub fn reject_join(&mut self, request_id: RequestId, error: ErrorCode, member_id: &str) {
        self.respond(request_id, ClassicGroupResponse::JoinFailed { error, member_id: member_id.to_owned() });
    }
}
