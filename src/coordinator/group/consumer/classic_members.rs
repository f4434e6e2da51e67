//! Members of a consumer group that use the classic protocol (Kafka: `classicGroupJoinToConsumerGroup` and similar).
//! They join and sync individually. Their generation is their member epoch, and none of them is the leader.

use milepost_shard::group::{ClassicMemberMetadata, ConsumerMemberMetadata, MemberState};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::{
    CONSUMER_PROTOCOL_TYPE, ClassicGroupResponse, JoinGroup, JoinGroupResult, LeavingMember, MemberIdentity, SyncGroup,
    check_instance_id, protocol_bytes,
};
use crate::group::consumer::consumer_protocol;
use crate::group::consumer::coordinator::ConsumerGroupContext;
use crate::group::consumer::group::{ConsumerGroup, ConsumerGroupMember};
use crate::group::consumer::migration::classic_metadata;
use crate::group::modern::{ModernMember, assigned_partitions};
use crate::group::{GroupResponse, RequestId, duration_to_ms};

impl ConsumerGroupContext<'_> {
    pub fn handle_classic_join(&mut self, group: &mut ConsumerGroup, join: JoinGroup, request_id: RequestId) {
        let response = match self.join_classic(group, join) {
            Ok(result) => ClassicGroupResponse::Joined(result),
            Err((error, generated_id)) => {
                ClassicGroupResponse::JoinFailed { error, member_id: generated_id.unwrap_or_default() }
            }
        };
        self.respond_when_committed(group, request_id, GroupResponse::Classic(response));
    }

    /// # Errors
    /// With MEMBER_ID_REQUIRED also the member id, with which the member must join again.
    fn join_classic(
        &mut self,
        group: &mut ConsumerGroup,
        join: JoinGroup,
    ) -> Result<JoinGroupResult, (ErrorCode, Option<String>)> {
        let is_full = group.members.len() >= self.config.members_max && !group.members.contains_key(&join.member_id);
        if is_full || group.classic_metadata_bytes_after(&join) > self.config.metadata_bytes_max {
            return Err((ErrorCode::GroupMaxSizeReached, None));
        }
        let metadata = join.protocols.first().map(|(_, metadata)| metadata);
        let subscription = metadata.and_then(|metadata| consumer_protocol::decode_subscription(metadata, self.view));
        // Members that joined before the migration was disabled may stay.
        let may_join =
            self.config.allows_upgrade || self.config.allows_downgrade || group.members.contains_key(&join.member_id);
        let is_supported = may_join && join.protocol_type == CONSUMER_PROTOCOL_TYPE && group.has_common_protocol(&join);
        let Some(subscription) = subscription.filter(|_| is_supported) else {
            return Err((ErrorCode::InconsistentGroupProtocol, None));
        };
        let id = if join.member_id.is_empty() { join.generate_member_id() } else { join.member_id.clone() };
        if join.member_id.is_empty() && join.instance_id.is_none() && join.member_id_required {
            return Err((ErrorCode::MemberIdRequired, Some(id)));
        }
        let is_new = find_or_add(group, &join, &id).map_err(|error| (error, None))?;
        let previous = &group.members[&id].metadata;
        let metadata = ConsumerMemberMetadata {
            instance_id: join.instance_id,
            rack: subscription.rack.or_else(|| previous.rack.clone()),
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_timeout_ms: duration_to_ms(join.rebalance_timeout),
            topics: subscription.topics,
            topic_pattern: None,
            assignor: None,
            classic: Some(classic_metadata(join.session_timeout, &join.protocols)),
        };
        let has_changed = is_new || metadata.topics != previous.topics || previous.topic_pattern.is_some();
        let protocol_name = join.protocols.into_iter().next().map(|(name, _)| name);
        group.set_metadata(&id, metadata);
        self.advance(group, &id, has_changed, Some(&subscription.owned));
        group.renew_session(&id, self.session_timeout(), self.now);
        group.set_rebalance_deadline(&id, self.now + join.rebalance_timeout);
        Ok(JoinGroupResult {
            generation: group.members[&id].current.epoch,
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.into()),
            protocol_name,
            // No member is the leader, because the coordinator computes the assignments.
            leader: String::new(),
            member_id: id,
            skip_assignment: false,
            members: Vec::new(),
        })
    }

    pub fn handle_classic_sync(&mut self, group: &mut ConsumerGroup, sync: SyncGroup, request_id: RequestId) {
        let response = match self.check_sync(group, &sync) {
            Ok(()) => {
                let id = &sync.caller.member_id;
                let assignment = group.classic_assignment(id);
                group.clear_rebalance_deadline(id);
                group.renew_session(id, self.session_timeout(), self.now);
                let SyncGroup { protocol_type, protocol_name, .. } = sync;
                ClassicGroupResponse::Synced { protocol_type, protocol_name, assignment }
            }
            Err(error) => ClassicGroupResponse::Failed(error),
        };
        self.respond_when_committed(group, request_id, GroupResponse::Classic(response));
    }

    fn check_sync(&mut self, group: &mut ConsumerGroup, sync: &SyncGroup) -> Result<(), ErrorCode> {
        let member = group.classic_member(&sync.caller)?;
        let protocols = member.metadata.classic.as_ref().map(|classic| &classic.protocols);
        let joined_protocol = protocols.and_then(|protocols| protocols.first()).map(|(name, _)| name);
        let has_other_type =
            sync.protocol_type.as_deref().is_some_and(|protocol_type| protocol_type != CONSUMER_PROTOCOL_TYPE);
        let has_other_name = sync.protocol_name.is_some() && sync.protocol_name.as_ref() != joined_protocol;
        if has_other_type || has_other_name {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        // A member that must revoke partitions can sync with its old epoch, to get the remaining ones.
        if group.epoch > member.current.epoch && member.current.state != MemberState::Unrevoked {
            let deadline = self.now + member.rebalance_timeout();
            group.set_rebalance_deadline_if_none(&sync.caller.member_id, deadline);
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    pub fn handle_classic_heartbeat(
        &mut self,
        group: &mut ConsumerGroup,
        caller: &MemberIdentity,
        request_id: RequestId,
    ) {
        let member = match group.classic_member(caller) {
            Ok(member) => member,
            Err(error) => return self.respond(request_id, GroupResponse::failed(error)),
        };
        let deadline = self.now + member.rebalance_timeout();
        let must_rejoin = member.current.epoch < group.epoch
            || member.current.state == MemberState::Unrevoked
            || (member.current.state == MemberState::Unreleased && !group.waits_for_revocation(member));
        group.renew_session(&caller.member_id, self.session_timeout(), self.now);
        let response = if must_rejoin {
            group.set_rebalance_deadline_if_none(&caller.member_id, deadline);
            ClassicGroupResponse::Failed(ErrorCode::RebalanceInProgress)
        } else {
            ClassicGroupResponse::Done
        };
        self.respond_when_committed(group, request_id, GroupResponse::Classic(response));
    }

    pub fn handle_classic_leave(
        &mut self,
        group: &mut ConsumerGroup,
        leaving: &[LeavingMember],
        request_id: RequestId,
    ) {
        let mut errors = Vec::with_capacity(leaving.len());
        for member in leaving {
            errors.push(match group.find_leaving_member(member) {
                Ok(id) => {
                    group.remove(&id);
                    ErrorCode::None
                }
                Err(error) => error,
            });
        }
        if errors.contains(&ErrorCode::None) {
            group.resolve_subscriptions(self.view);
            // A group that is downgraded keeps its epoch, which becomes its generation.
            if !ConsumerGroupMember::can_downgrade(group, None, self.config) {
                group.set_epoch(group.epoch + 1);
            }
        }
        let response = GroupResponse::Classic(ClassicGroupResponse::ErrorCodes(errors));
        self.respond_when_committed(group, request_id, response);
    }
}

/// Validates the member, or adds it. Returns true for a new member.
fn find_or_add(group: &mut ConsumerGroup, join: &JoinGroup, id: &str) -> Result<bool, ErrorCode> {
    let former_id =
        join.instance_id.as_ref().and_then(|instance_id| group.index.static_members.get(instance_id)).cloned();
    if join.instance_id.is_some() && !join.member_id.is_empty() {
        return match former_id {
            None => Err(ErrorCode::UnknownMemberId),
            Some(former_id) if former_id != join.member_id => Err(ErrorCode::FencedInstanceId),
            Some(_) => Ok(false),
        };
    }
    if let Some(former_id) = former_id {
        group.replace_static_member(&former_id, id);
        return Ok(false);
    }
    let is_new = !group.members.contains_key(id);
    if is_new {
        group.add(id, ConsumerGroupMember::default());
    }
    Ok(is_new)
}

impl ConsumerGroup {
    /// Total metadata of the members with the classic protocol after this join. The new metadata of a member replaces
    /// its old metadata.
    fn classic_metadata_bytes_after(&self, join: &JoinGroup) -> usize {
        let joining = join.current_member_id(&self.index.static_members);
        let others = self.members.iter().filter(|(id, _)| Some(*id) != joining);
        let protocols =
            others.filter_map(|(_, member)| member.metadata.classic.as_ref()).flat_map(|classic| &classic.protocols);
        protocols.map(protocol_bytes).sum::<usize>() + join.metadata_bytes()
    }

    /// Whether the joining member and all others with the classic protocol have an assignment protocol in common.
    fn has_common_protocol(&self, join: &JoinGroup) -> bool {
        let others = self.members.iter().filter(|(id, _)| **id != join.member_id);
        let others: Vec<&ClassicMemberMetadata> =
            others.filter_map(|(_, member)| member.metadata.classic.as_ref()).collect();
        let supports = |classic: &ClassicMemberMetadata, name: &String| {
            classic.protocols.iter().any(|(supported, _)| supported == name)
        };
        join.protocols.iter().any(|(name, _)| others.iter().all(|classic| supports(classic, name)))
    }

    /// Finds the member that has sent a request of the classic protocol.
    fn classic_member(&self, caller: &MemberIdentity) -> Result<&ConsumerGroupMember, ErrorCode> {
        check_instance_id(&self.index.static_members, &caller.member_id, caller.instance_id.as_deref())?;
        let member = self.members.get(&caller.member_id).filter(|member| member.uses_classic_protocol());
        let member = member.ok_or(ErrorCode::UnknownMemberId)?;
        if member.current.epoch != caller.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(member)
    }

    /// Finds members of both protocols, since tools remove all members with LeaveGroup. Static members can be named by
    /// their instance id alone.
    fn find_leaving_member(&self, leaving: &LeavingMember) -> Result<String, ErrorCode> {
        let id = match &leaving.instance_id {
            None => &leaving.member_id,
            Some(instance_id) => {
                let id = self.index.static_members.get(instance_id).ok_or(ErrorCode::UnknownMemberId)?;
                if !leaving.member_id.is_empty() && leaving.member_id != *id {
                    return Err(ErrorCode::FencedInstanceId);
                }
                id
            }
        };
        if !self.members.contains_key(id) {
            return Err(ErrorCode::UnknownMemberId);
        }
        Ok(id.clone())
    }

    /// Whether another member still has to revoke a partition of this member's target.
    fn waits_for_revocation(&self, member: &ConsumerGroupMember) -> bool {
        assigned_partitions(&member.target)
            .any(|partition| !member.current.assigned.contains(&partition) && !self.is_free(&partition))
    }

    /// Sets the time by which the member must join or sync.
    fn set_rebalance_deadline(&mut self, id: &str, deadline: Instant) {
        if let Some(member) = self.members.get_mut(id) {
            member.timers.rebalance_deadline = Some(deadline);
            self.schedule_timers(id);
        }
    }

    fn set_rebalance_deadline_if_none(&mut self, id: &str, deadline: Instant) {
        if self.members.get(id).is_some_and(|member| member.timers.rebalance_deadline.is_none()) {
            self.set_rebalance_deadline(id, deadline);
        }
    }

    fn clear_rebalance_deadline(&mut self, id: &str) {
        if let Some(member) = self.members.get_mut(id) {
            member.timers.rebalance_deadline = None;
        }
    }
}
