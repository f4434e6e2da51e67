//! ConsumerGroupHeartbeat (Kafka: `GroupMetadataManager.consumerGroupHeartbeat`, `consumerGroupLeave`).

use milepost_shard::group::{Assignment, ConsumerMemberMetadata, CurrentAssignment, OwnedPartitions};
use milepost_wire::protocol::ErrorCode;

use crate::group::consumer::coordinator::ConsumerGroupContext;
use crate::group::consumer::group::{ConsumerGroup, ConsumerGroupMember};
use crate::group::consumer::messages::ConsumerHeartbeat;
use crate::group::consumer::reconcile::CurrentAssignmentBuilder;
use crate::group::consumer::{LEAVE_GROUP_MEMBER_EPOCH, LEAVE_GROUP_STATIC_MEMBER_EPOCH};
use crate::group::modern::{assigned_partitions, fenced_member_epoch};
use crate::group::{GroupError, HeartbeatResult};

impl ConsumerGroupContext<'_> {
    pub fn heartbeat(
        &mut self,
        group: &mut ConsumerGroup,
        heartbeat: &ConsumerHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        match heartbeat.epoch {
            LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH => self.leave(group, heartbeat),
            _ => self.join_or_continue(group, heartbeat),
        }
    }

    fn join_or_continue(
        &mut self,
        group: &mut ConsumerGroup,
        heartbeat: &ConsumerHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        let id = heartbeat.member_id.as_str();
        self.check_capacity(group, id)?;
        let is_new = self.find_or_add(group, heartbeat)?;
        let previous = group.members[id].current.assigned.clone();
        let has_new_subscription = update_metadata(group, heartbeat);
        group.subscriptions.set_permissions(&heartbeat.permissions);
        self.advance(group, id, is_new || has_new_subscription, heartbeat.owned.as_ref());
        group.renew_session(id, self.session_timeout(), self.now);
        let current = &group.members[id].current;
        tracing::trace!(group = self.id, member = id, sent_epoch = heartbeat.epoch, epoch = current.epoch, "heartbeat");
        // The response to a full request always contains the assignment, as in Kafka.
        let is_full_request = heartbeat.epoch == 0
            || (heartbeat.rebalance_timeout_ms.is_some() && heartbeat.topics.is_some() && heartbeat.owned.is_some());
        let has_new_assignment = current.assigned != previous;
        Ok(HeartbeatResult {
            member_id: heartbeat.member_id.clone(),
            epoch: current.epoch,
            heartbeat_interval: self.heartbeat_interval(),
            assignment: (is_full_request || has_new_assignment).then(|| current.assigned.assignment()),
        })
    }

    /// Validates the member, or adds it. Returns true for a new member. A static member that rejoins replaces its
    /// former member id, which must have left.
    fn find_or_add(&mut self, group: &mut ConsumerGroup, heartbeat: &ConsumerHeartbeat) -> Result<bool, GroupError> {
        let id = heartbeat.member_id.as_str();
        let Some(instance_id) = &heartbeat.instance_id else {
            return match group.members.get(id) {
                Some(member) => validate_epoch(member, heartbeat).map(|()| false),
                None if heartbeat.epoch == 0 => {
                    group.add(id, ConsumerGroupMember::default());
                    Ok(true)
                }
                None => Err(self.unknown_member(id)),
            };
        };
        let former_id = group.index.static_members.get(instance_id).cloned();
        if heartbeat.epoch != 0 {
            check_static_member(group, instance_id, id)?;
            return validate_epoch(&group.members[id], heartbeat).map(|()| false);
        }
        let Some(former_id) = former_id else {
            let is_new = !group.members.contains_key(id);
            if is_new {
                group.add(id, ConsumerGroupMember::default());
            }
            return Ok(is_new);
        };
        let former = &group.members[&former_id];
        if former.current.epoch != LEAVE_GROUP_STATIC_MEMBER_EPOCH && !former.uses_classic_protocol() {
            let message = format!(
                "Static member {id} with instance id {instance_id} cannot join the group because the instance id is \
                 owned by {former_id} member."
            );
            return Err((ErrorCode::UnreleasedInstanceId, message));
        }
        group.replace_static_member(&former_id, id);
        Ok(false)
    }

    /// Advances the group epoch and updates the target assignments if the member, its subscription or the topics have
    /// changed. Then reconciles the member with its target. `owned` are the partitions that the member reports as
    /// owned.
    pub fn advance(&mut self, group: &mut ConsumerGroup, id: &str, has_changed: bool, owned: Option<&Assignment>) {
        self.advance_epoch(group, id, has_changed);
        if group.epoch > group.assignment_epoch {
            group.update_targets(self.config.default_assignor());
        }
        self.reconcile(group, id, owned);
    }

    fn reconcile(&mut self, group: &mut ConsumerGroup, id: &str, owned: Option<&Assignment>) {
        let member = &group.members[id];
        let builder = CurrentAssignmentBuilder { epoch: group.assignment_epoch, target: &member.target, owned };
        let next = builder.build(&member.current, |partition| group.is_free(partition));
        if group.set_current(id, next) {
            group.restart_revocation_timer(id, self.now);
        }
    }

    fn leave(
        &mut self,
        group: &mut ConsumerGroup,
        heartbeat: &ConsumerHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        let id = heartbeat.member_id.as_str();
        if let Some(instance_id) = &heartbeat.instance_id {
            check_static_member(group, instance_id, id)?;
        }
        let Some(member) = group.members.get(id) else { return Err(self.unknown_member(id)) };
        if heartbeat.epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH {
            // The member keeps its partitions until its session expires.
            let current = CurrentAssignment {
                epoch: LEAVE_GROUP_STATIC_MEMBER_EPOCH,
                pending_revocation: OwnedPartitions::default(),
                ..member.current.clone()
            };
            group.set_current(id, current);
            group.restart_revocation_timer(id, self.now);
        } else {
            tracing::info!(group = self.id, member = id, "member left");
            self.remove_member(group, id);
        }
        Ok(HeartbeatResult::left(id, heartbeat.epoch))
    }
}

/// # Errors
/// UNKNOWN_MEMBER_ID if the instance is unknown, FENCED_INSTANCE_ID if it has another member id.
fn check_static_member(group: &ConsumerGroup, instance_id: &str, id: &str) -> Result<(), GroupError> {
    match group.index.static_members.get(instance_id) {
        None => Err((ErrorCode::UnknownMemberId, format!("Instance id {instance_id} is unknown."))),
        Some(current_id) if current_id != id => {
            let message =
                format!("Static member {id} with instance id {instance_id} was fenced by member {current_id}.");
            Err((ErrorCode::FencedInstanceId, message))
        }
        Some(_) => Ok(()),
    }
}

/// Returns true if the member's subscription or its preferred assignor has changed.
fn update_metadata(group: &mut ConsumerGroup, heartbeat: &ConsumerHeartbeat) -> bool {
    let Some(member) = group.members.get(&heartbeat.member_id) else { return false };
    let previous = &member.metadata;
    let topic_pattern = match &heartbeat.topic_pattern {
        Some(pattern) => Some(pattern.clone()).filter(|pattern| !pattern.is_empty()),
        None => previous.topic_pattern.clone(),
    };
    let metadata = ConsumerMemberMetadata {
        instance_id: heartbeat.instance_id.clone().or_else(|| previous.instance_id.clone()),
        rack: heartbeat.rack.clone().or_else(|| previous.rack.clone()),
        client_id: heartbeat.client_id.clone(),
        client_host: heartbeat.client_host.clone(),
        rebalance_timeout_ms: heartbeat.rebalance_timeout_ms.unwrap_or(previous.rebalance_timeout_ms),
        topics: heartbeat.topics.clone().unwrap_or_else(|| previous.topics.clone()),
        topic_pattern,
        assignor: heartbeat.assignor.clone().or_else(|| previous.assignor.clone()),
        classic: None,
    };
    let has_changed = metadata.topics != previous.topics
        || metadata.topic_pattern != previous.topic_pattern
        || metadata.assignor != previous.assignor;
    group.set_metadata(&heartbeat.member_id, metadata);
    has_changed
}

/// Accepts the current epoch, and 0 from a member that rejoins. Also accepts the previous epoch, since the response
/// with the current one may have been lost. But then the member must own only partitions that are assigned to it.
fn validate_epoch(member: &ConsumerGroupMember, heartbeat: &ConsumerHeartbeat) -> Result<(), GroupError> {
    let current = &member.current;
    let epoch = heartbeat.epoch;
    if epoch == 0 || epoch == current.epoch {
        return Ok(());
    }
    let owns_only_assigned =
        |owned: &Assignment| assigned_partitions(owned).all(|partition| current.assigned.contains(&partition));
    let is_previous = epoch < current.epoch && epoch == current.previous_epoch;
    if is_previous && heartbeat.owned.as_ref().is_some_and(owns_only_assigned) {
        return Ok(());
    }
    Err(fenced_member_epoch::<ConsumerGroupMember>(epoch, current.epoch, ""))
}
