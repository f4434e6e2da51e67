//! Conversion between classic groups and consumer groups. The members keep their protocol: a consumer group can have
//! members that use the classic one (`classic_members.rs`).

use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::{
    ClassicMemberMetadata, ConsumerMemberMetadata, CurrentAssignment, OwnedPartitions, StoredConsumerGroup, StoredGroup,
};
use milepost_wire::protocol::ErrorCode;
use serde_bytes::ByteBuf;
use tokio::time::Instant;

use crate::group::classic::{ClassicGroup, ClassicGroupMember};
use crate::group::consumer::consumer_protocol;
use crate::group::consumer::coordinator::ConsumerGroups;
use crate::group::consumer::group::{ConsumerGroup, ConsumerGroupMember};
use crate::group::modern::ModernMember;
use crate::group::{GroupError, GroupRef, GroupRequestContext, MetadataView, duration_from_ms, duration_to_ms};

impl ConsumerGroups {
    /// Upgrades a classic group. Its members keep the partitions of their last assignment (Kafka:
    /// `ConsumerGroup.fromClassicGroup`). `request` is the join of the first member with the consumer protocol; both
    /// changes are proposed together. `classic` is `None` if the members of the group are not consumers.
    ///
    /// # Errors
    /// The group cannot be upgraded and stays a classic group.
    pub fn upgrade_classic_group(
        &mut self,
        request: GroupRequestContext,
        classic: Option<&ClassicGroup>,
    ) -> Result<(), GroupError> {
        let GroupRequestContext { now, view, group: GroupRef { slot, id, stored }, .. } = request;
        let rejected = |reason: &str| {
            tracing::info!(group = id, reason, "classic group not upgraded");
            Err((ErrorCode::GroupIdNotFound, format!("Group {id} is not a consumer group: {reason}.")))
        };
        let Some(classic) = classic.filter(|_| self.config.allows_upgrade) else {
            return rejected("it has members of the classic protocol");
        };
        if classic.members.len() >= self.config.members_max {
            return Err((ErrorCode::GroupMaxSizeReached, "The group has reached its maximum size.".into()));
        }
        let mut group = ConsumerGroup::new(slot);
        group.epoch = classic.generation;
        group.assignment_epoch = classic.generation;
        group.unsaved.mark_changed();
        // With this assignor, librdkafka repeats the user data of a subscription in the assignment, and does not need it there.
        let is_built_in = classic.protocol_name.as_deref() == Some("cooperative-sticky");
        for (member_id, classic_member) in &classic.members {
            if !is_built_in && consumer_protocol::has_user_data(&classic_member.assignment) {
                return rejected("its assignor sends user data, which the consumer protocol would lose");
            }
            let Some(member) = convert_member(classic_member, classic, view) else {
                return rejected("the metadata of a member is invalid");
            };
            if member.current.assigned.iter().any(|(partition, _)| !group.is_free(&partition)) {
                return rejected("a partition is assigned to two members");
            }
            group.add(member_id, member);
            group.renew_session(member_id, classic_member.session_timeout, now);
        }
        // A group that was downgraded is stored as a consumer group until its first classic assignment.
        if let Some(stored) = stored.and_then(StoredGroup::consumer) {
            group.continue_from(stored);
        }
        group.resolve_subscriptions(view);
        self.groups.insert(id, group);
        tracing::info!(group = id, members = classic.members.len(), "classic group upgraded to a consumer group");
        Ok(())
    }

    /// Removes and returns the groups that have become classic groups.
    pub fn take_downgraded(&mut self, now: Instant) -> Vec<(String, ClassicGroup)> {
        let mut downgraded = Vec::new();
        for id in std::mem::take(&mut self.downgrading) {
            let can_downgrade = |group: &ConsumerGroup| {
                group.unsaved.is_idle() && ConsumerGroupMember::can_downgrade(group, None, &self.config)
            };
            if !self.groups.get(&id).is_some_and(can_downgrade) {
                continue;
            }
            let Some(group) = self.groups.remove(&id) else { continue };
            tracing::info!(group = id, members = group.members.len(), "consumer group downgraded to a classic group");
            downgraded.push((id, group.to_classic_group(now)));
        }
        downgraded
    }
}

/// The additional metadata of a member that uses the classic protocol.
pub(super) fn classic_metadata(session_timeout: Duration, protocols: &[(String, Bytes)]) -> ClassicMemberMetadata {
    let protocols = protocols.iter().map(|(name, metadata)| (name.clone(), ByteBuf::from(metadata.to_vec())));
    ClassicMemberMetadata { session_timeout_ms: duration_to_ms(session_timeout), protocols: protocols.collect() }
}

/// Converts a member of a classic group. Returns `None` if its metadata or assignment cannot be decoded.
fn convert_member(
    member: &ClassicGroupMember,
    group: &ClassicGroup,
    view: &dyn MetadataView,
) -> Option<ConsumerGroupMember> {
    let selected = member.protocols.iter().find(|(name, _)| Some(name) == group.protocol_name.as_ref());
    let (_, metadata) = selected.or(member.protocols.first())?;
    let subscription = consumer_protocol::decode_subscription(metadata, view)?;
    let target = consumer_protocol::decode_assignment(&member.assignment, view)?;
    let metadata = ConsumerMemberMetadata {
        instance_id: member.instance_id.clone(),
        rack: subscription.rack,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: duration_to_ms(member.rebalance_timeout),
        topics: subscription.topics,
        topic_pattern: None,
        assignor: None,
        classic: Some(classic_metadata(member.session_timeout, &member.protocols)),
    };
    let epoch = group.generation;
    let assigned = OwnedPartitions::from_assignment(epoch, &target);
    let current = CurrentAssignment { epoch, previous_epoch: epoch, assigned, ..CurrentAssignment::default() };
    Some(ConsumerGroupMember { metadata, target, current, ..Default::default() })
}

impl ConsumerGroup {
    /// Continues the revisions and epochs of the stored group. The next log entry removes members that have left since
    /// then.
    fn continue_from(&mut self, stored: &StoredConsumerGroup) {
        self.revision = stored.revision;
        self.epoch = self.epoch.max(stored.epoch);
        for id in stored.members.keys().filter(|id| !self.members.contains_key(*id)) {
            self.unsaved.mark_member_changed(id);
        }
    }

    fn to_classic_group(&self, now: Instant) -> ClassicGroup {
        let mut group = ClassicGroup::new(self.slot);
        group.generation = self.epoch;
        for (id, member) in &self.members {
            let Some(classic) = &member.metadata.classic else { continue };
            let session_timeout = duration_from_ms(classic.session_timeout_ms);
            let protocols = classic.protocols.iter();
            let member = ClassicGroupMember {
                instance_id: member.metadata.instance_id.clone(),
                client_id: member.metadata.client_id.clone(),
                client_host: member.metadata.client_host.clone(),
                rebalance_timeout: member.rebalance_timeout(),
                session_timeout,
                protocols: protocols.map(|(name, metadata)| (name.clone(), Bytes::from(metadata.to_vec()))).collect(),
                assignment: self.classic_assignment(id),
                join_request: None,
                sync_request: None,
                is_new: false,
                deadline: Some(now + session_timeout),
            };
            group.add(id.clone(), member);
        }
        group
    }

    /// The assignment of a member in the format of the classic protocol.
    pub fn classic_assignment(&self, id: &str) -> Bytes {
        let Some(member) = self.members.get(id) else { return Bytes::new() };
        let classic = member.metadata.classic.as_ref();
        let metadata = classic.and_then(|classic| classic.protocols.first()).map(|(_, metadata)| metadata.as_slice());
        let assignment = member.current.assigned.assignment();
        consumer_protocol::encode_assignment(
            &assignment,
            &self.subscriptions.topic_names(),
            metadata.unwrap_or_default(),
        )
    }
}
