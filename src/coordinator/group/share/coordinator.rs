use std::time::Duration;

use milepost_shard::group::{GroupChange, ShareGroupChange, StoredGroup};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;

use crate::group::modern::{ModernGroupContext, ModernGroups, ModernMember, ModernProposal};
use crate::group::share::group::{ShareGroup, ShareGroupMember};
use crate::group::share::{GROUP_ID_BYTES_MAX, ShareGroupRequest, ShareGroupResponse};
use crate::group::{GroupRef, GroupRequestContext, GroupResponse};

/// The share groups of one shard, in one term of its leader.
pub type ShareGroups = ModernGroups<ShareGroupMember>;
pub(super) type ShareGroupContext<'a> = ModernGroupContext<'a, ShareGroupMember>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroupConfig {
    /// Kafka: `group.share.session.timeout.ms`.
    pub session_timeout: Duration,
    /// Kafka: `group.share.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// Members of a group (Kafka: `group.share.max.size`).
    pub members_max: usize,
}

impl ShareGroups {
    /// Handles a request to a share group. No group of another type may have this id.
    pub fn handle_request(&mut self, request: GroupRequestContext, body: ShareGroupRequest) {
        let GroupRequestContext { now, view, group: GroupRef { slot, id, stored }, request_id } = request;
        let stored = stored.and_then(StoredGroup::share);
        if let Some(stored) = stored.filter(|stored| !stored.members.is_empty() && !self.contains(id)) {
            self.load(now, view, slot, id, stored);
        }
        let exists = stored.is_some() || self.contains(id);
        match body {
            ShareGroupRequest::Heartbeat(_) | ShareGroupRequest::Create if !exists && id.len() > GROUP_ID_BYTES_MAX => {
                let message = format!("The id of a share group has at most {GROUP_ID_BYTES_MAX} bytes.");
                self.respond(
                    request_id,
                    GroupResponse::Share(ShareGroupResponse::failed(ErrorCode::InvalidGroupId, message)),
                );
            }
            ShareGroupRequest::Heartbeat(heartbeat) => {
                self.handle_heartbeat(request, heartbeat.epoch, |context, group| context.heartbeat(group, &heartbeat));
            }
            ShareGroupRequest::DescribeOrEmpty if !exists => self.respond(request_id, self.describe_empty(slot)),
            ShareGroupRequest::Create if !exists => {
                let change = ShareGroupChange { revision: 1, ..ShareGroupChange::default() };
                let proposal = ModernProposal::Respond(request_id, self.describe_empty(slot));
                self.propose(slot, id, GroupChange::Share(Box::new(change)), proposal);
            }
            ShareGroupRequest::Describe | ShareGroupRequest::DescribeOrEmpty | ShareGroupRequest::Create => {
                self.describe(request);
            }
        }
    }

    fn describe_empty(&self, slot: Slot) -> GroupResponse {
        ShareGroupMember::describe(&ShareGroup::new(slot), &self.config)
    }
}
