//! Committed offsets of consumer groups, and dispatch of the other requests that are common to all group types.

use milepost_shard::group::{CommittedOffset, CurrentAssignment, GroupExpiration, StoredGroup};
use milepost_types::{Partition, Slot};
use milepost_wire::protocol::ErrorCode;

use crate::group::classic::{ClassicGroupRequest, ClassicGroupResponse, MemberIdentity, OffsetCommit};
use crate::group::consumer::coordinator::ConsumerGroups;
use crate::group::consumer::group::{ConsumerGroup, ConsumerGroupMember};
use crate::group::modern::ModernProposal;
use crate::group::offsets::{OffsetExpiration, RetentionStart, TopicNames, delete_offsets};
use crate::group::{GroupRef, GroupRequestContext, GroupResponse, RequestId};

impl ConsumerGroup {
    /// Validates the member epoch of an OffsetFetch request (Kafka: `ConsumerGroup.validateOffsetFetch`).
    pub fn validate_offset_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        if epoch != member.current.epoch {
            return Err(ErrorCode::StaleMemberEpoch);
        }
        Ok(())
    }

    /// Kafka: `ConsumerGroup.validateOffsetCommit`.
    fn validate_commit(&self, commit: &OffsetCommit) -> Result<(), ErrorCode> {
        let MemberIdentity { member_id, instance_id, generation } = &commit.caller;
        // Tools commit offsets for groups without members.
        if *generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        // Transactional producers can commit without a member id (KIP-447).
        let is_transactional = commit.transaction.is_some();
        if is_transactional && *generation < 0 && member_id.is_empty() && instance_id.is_none() {
            return Ok(());
        }
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let is_classic = member.uses_classic_protocol();
        if !is_transactional && !is_classic && !commit.supports_group_id_not_found {
            return Err(ErrorCode::UnsupportedVersion);
        }
        if member.accepts_commit(*generation, &commit.offsets) {
            return Ok(());
        }
        // Clients of other protocols do not support STALE_MEMBER_EPOCH.
        Err(if is_classic || !commit.supports_group_id_not_found {
            ErrorCode::IllegalGeneration
        } else {
            ErrorCode::StaleMemberEpoch
        })
    }
}

impl ConsumerGroupMember {
    /// With its current epoch, a member may commit offsets of any partition. With an older epoch, only those of
    /// partitions that it has owned since then. So a commit that was sent before a rebalance is not lost (KIP-1251).
    fn accepts_commit(&self, epoch: i32, offsets: &[(Partition, CommittedOffset)]) -> bool {
        let CurrentAssignment { assigned, pending_revocation, .. } = &self.current;
        let assignment_epoch = |partition: &Partition| {
            assigned.assignment_epoch(partition).or_else(|| pending_revocation.assignment_epoch(partition))
        };
        let is_accepted = |partition: &Partition| assignment_epoch(partition).is_some_and(|assigned| assigned <= epoch);
        epoch == self.current.epoch
            || (epoch < self.current.epoch && offsets.iter().all(|(partition, _)| is_accepted(partition)))
    }
}

impl ConsumerGroups {
    /// Handles requests of members with the classic protocol, and requests that are common to all group types.
    pub fn handle_classic_request(&mut self, request: GroupRequestContext, body: ClassicGroupRequest) {
        let GroupRequestContext { now, view, group: GroupRef { slot, id, .. }, request_id } = request;
        match body {
            ClassicGroupRequest::Commit(commit) => self.commit_offsets(slot, id, commit, request_id),
            ClassicGroupRequest::DeleteOffsets(offsets) => {
                let group = self.groups.get(id);
                let is_subscribed = |topic: &str| group.is_some_and(|group| group.is_subscribed_to(topic));
                let (errors, change) = delete_offsets(&offsets, is_subscribed);
                let response = GroupResponse::Classic(ClassicGroupResponse::ErrorCodes(errors));
                match change {
                    Some(change) => self.propose(slot, id, change, ModernProposal::Respond(request_id, response)),
                    None => self.respond(request_id, response),
                }
            }
            ClassicGroupRequest::Join(join) => {
                self.update_group(now, view, id, |context, group| context.handle_classic_join(group, join, request_id));
            }
            ClassicGroupRequest::Sync(sync) if self.contains(id) => {
                self.update_group(now, view, id, |context, group| context.handle_classic_sync(group, sync, request_id));
            }
            ClassicGroupRequest::Heartbeat(caller) if self.contains(id) => {
                self.update_group(now, view, id, |context, group| {
                    context.handle_classic_heartbeat(group, &caller, request_id);
                });
            }
            ClassicGroupRequest::Leave(leaving) if self.contains(id) => {
                self.update_group(now, view, id, |context, group| {
                    context.handle_classic_leave(group, &leaving, request_id);
                });
            }
            body => self.handle_non_member_request(request, &body),
        }
    }

    fn commit_offsets(&mut self, slot: Slot, id: &str, commit: OffsetCommit, request_id: RequestId) {
        let empty = ConsumerGroup::new(slot);
        if let Err(error) = self.groups.get(id).unwrap_or(&empty).validate_commit(&commit) {
            return self.respond(request_id, GroupResponse::failed(error));
        }
        let done = GroupResponse::Classic(ClassicGroupResponse::Done);
        if commit.offsets.is_empty() {
            return self.respond(request_id, done);
        }
        self.propose(slot, id, commit.into(), ModernProposal::Respond(request_id, done));
    }

    /// Returns the expired offsets of a group. `None` if there is nothing to remove.
    pub fn expired_offsets(
        &self,
        clock_ms: u64,
        (slot, id, stored): (Slot, &str, &StoredGroup),
        topic_name: TopicNames,
    ) -> Option<GroupExpiration> {
        let is_subscribed = self.groups.get(id).map(|group| |topic: &str| group.is_subscribed_to(topic));
        let expiration = OffsetExpiration { clock_ms, retention: self.config.offsets_retention, topic_name };
        expiration.of_group(slot, id, stored, RetentionStart::Commit, is_subscribed)
    }
}
