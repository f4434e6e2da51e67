use std::time::Duration;

use milepost_shard::group::StoredGroup;
use milepost_wire::protocol::ErrorCode;

use crate::group::consumer::assignor::ConsumerAssignor;
use crate::group::consumer::group::ConsumerGroupMember;
use crate::group::consumer::messages::{ConsumerGroupRequest, ConsumerGroupResponse};
use crate::group::modern::{ModernGroupContext, ModernGroups};
use crate::group::{GroupRequestContext, GroupResponse};

/// The consumer groups of one shard, in one term of its leader.
pub type ConsumerGroups = ModernGroups<ConsumerGroupMember>;
pub(super) type ConsumerGroupContext<'a> = ModernGroupContext<'a, ConsumerGroupMember>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupConfig {
    /// Kafka: `group.consumer.session.timeout.ms`.
    pub session_timeout: Duration,
    /// Kafka: `group.consumer.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// Members of a group (Kafka: `group.consumer.max.size`).
    pub members_max: usize,
    /// Assignors that members can select. The first is the default (Kafka: `group.consumer.assignors`).
    pub assignors: Vec<ConsumerAssignor>,
    /// Classic groups with members are upgraded when a member joins with the consumer protocol (Kafka:
    /// `group.consumer.migration.policy`).
    pub allows_upgrade: bool,
    /// Consumer groups are downgraded when all remaining members use the classic protocol.
    pub allows_downgrade: bool,
    /// Maximum members of a group that is downgraded (Kafka: `group.max.size`).
    pub classic_members_max: usize,
    /// Total metadata of a group's members that use the classic protocol.
    pub metadata_bytes_max: usize,
    /// Committed offsets expire after this time if no member is subscribed to their topic (Kafka:
    /// `offsets.retention.minutes`).
    pub offsets_retention: Duration,
}

impl ConsumerGroupConfig {
    pub fn default_assignor(&self) -> ConsumerAssignor {
        self.assignors.first().copied().unwrap_or(ConsumerAssignor::Uniform)
    }
}

impl ConsumerGroups {
    /// Handles a request of the consumer protocol. The group must be a consumer group or have no members.
    pub fn handle_request(&mut self, request: GroupRequestContext, body: ConsumerGroupRequest) {
        match body {
            ConsumerGroupRequest::Heartbeat(heartbeat) => {
                self.handle_heartbeat(request, heartbeat.epoch, |context, group| context.heartbeat(group, &heartbeat));
            }
            ConsumerGroupRequest::Describe => self.describe(request),
            ConsumerGroupRequest::ValidateOffsetFetch { member_id, epoch } => {
                let stored = request.group.stored.and_then(StoredGroup::consumer);
                let result = match self.groups.get(request.group.id) {
                    Some(group) => group.validate_offset_fetch(&member_id, epoch),
                    None if stored.is_some() => Err(ErrorCode::UnknownMemberId),
                    // Other group types have no member epochs.
                    None => Ok(()),
                };
                let done = GroupResponse::Consumer(ConsumerGroupResponse::Done);
                self.respond(request.request_id, result.map_or_else(GroupResponse::failed, |()| done));
            }
        }
    }
}
