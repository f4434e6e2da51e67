//! Committed offsets of classic groups and of groups without members, and DeleteGroups.

use milepost_shard::group::{GroupChange, GroupExpiration, StoredGroup};
use milepost_types::{Partition, Slot};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::coordinator::{ClassicGroups, ClassicProposal};
use crate::group::classic::group::{ClassicGroup, ClassicGroupState};
use crate::group::classic::messages::{ClassicGroupResponse, MemberIdentity, OffsetCommit};
use crate::group::classic::subscription::CONSUMER_PROTOCOL_TYPE;
use crate::group::offsets::{OffsetExpiration, RetentionStart, TopicNames, delete_offsets};
use crate::group::{GroupRef, RequestId};

impl ClassicGroups {
    pub(super) fn commit(&mut self, now: Instant, group: GroupRef, commit: OffsetCommit, request_id: RequestId) {
        let GroupRef { slot, id, stored } = group;
        let caller = &commit.caller;
        let validation = match (self.get(id), stored) {
            (None, None) if caller.generation < 0 => Ok(()),
            (None, None) if commit.supports_group_id_not_found => Err(ErrorCode::GroupIdNotFound),
            (None, None) => Err(ErrorCode::IllegalGeneration),
            (None, Some(_)) => check_commit_to_empty_group(caller),
            (Some(group), _) if commit.transaction.is_some() => check_transactional_commit(group, caller),
            (Some(group), _) => check_commit(group, caller),
        };
        if let Err(error) = validation {
            return self.respond(request_id, ClassicGroupResponse::Failed(error));
        }
        // A commit renews the session, like a heartbeat.
        self.update_group(now, id, |context, group| group.renew_session(&caller.member_id, context.now));
        if commit.offsets.is_empty() {
            return self.respond(request_id, ClassicGroupResponse::Done);
        }
        self.propose(slot, id, commit.into(), ClassicProposal::Respond(request_id, ClassicGroupResponse::Done));
    }

    pub(super) fn delete_group(&mut self, group: GroupRef, request_id: RequestId) {
        let GroupRef { slot, id, stored } = group;
        match (self.get(id), stored) {
            (None, None) => self.respond(request_id, ClassicGroupResponse::Failed(ErrorCode::GroupIdNotFound)),
            (Some(group), _) if group.state != ClassicGroupState::Empty => {
                self.respond(request_id, ClassicGroupResponse::Failed(ErrorCode::NonEmptyGroup));
            }
            _ => {
                self.remove_when_saved(id);
                let proposal = ClassicProposal::Respond(request_id, ClassicGroupResponse::Done);
                self.propose(slot, id, GroupChange::Delete, proposal);
            }
        }
    }

    pub(super) fn delete_offsets(&mut self, group: GroupRef, offsets: &[(String, Partition)], request_id: RequestId) {
        let GroupRef { slot, id, stored } = group;
        let group = self.get(id);
        if group.is_none() && stored.is_none() {
            return self.respond(request_id, ClassicGroupResponse::Failed(ErrorCode::GroupIdNotFound));
        }
        let active = group.filter(|group| group.state != ClassicGroupState::Empty);
        if active.is_some_and(|group| group.protocol_type.as_deref() != Some(CONSUMER_PROTOCOL_TYPE)) {
            return self.respond(request_id, ClassicGroupResponse::Failed(ErrorCode::NonEmptyGroup));
        }
        let is_subscribed = |topic: &str| active.is_some_and(|group| group.is_subscribed_to(topic));
        let (errors, change) = delete_offsets(offsets, is_subscribed);
        let response = ClassicGroupResponse::ErrorCodes(errors);
        match change {
            Some(change) => self.propose(slot, id, change, ClassicProposal::Respond(request_id, response)),
            None => self.respond(request_id, response),
        }
    }

    /// Returns the expired offsets of a group. `None` if there is nothing to remove.
    pub fn expired_offsets(
        &self,
        clock_ms: u64,
        (slot, id, stored): (Slot, &str, &StoredGroup),
        topic_name: TopicNames,
    ) -> Option<GroupExpiration> {
        let group = self.get(id);
        let start = retention_start(group, stored)?;
        let is_subscribed = group.map(|group| |topic: &str| group.is_subscribed_to(topic));
        let expiration = OffsetExpiration { clock_ms, retention: self.config.offsets_retention, topic_name };
        expiration.of_group(slot, id, stored, start, is_subscribed)
    }
}

fn check_commit_to_empty_group(caller: &MemberIdentity) -> Result<(), ErrorCode> {
    // Admin clients and consumers without group management commit without a generation.
    if caller.generation < 0 { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
}

fn check_commit(group: &ClassicGroup, caller: &MemberIdentity) -> Result<(), ErrorCode> {
    if group.state == ClassicGroupState::Empty {
        return check_commit_to_empty_group(caller);
    }
    group.validate_generation(caller)?;
    // The member has joined the generation, but it has no assignment yet.
    if group.state == ClassicGroupState::CompletingRebalance {
        return Err(ErrorCode::RebalanceInProgress);
    }
    Ok(())
}

/// A transactional producer may commit without a member id (KIP-447). It may also commit during a rebalance: the next
/// owner of the partition gets UNSTABLE_OFFSET_COMMIT until the transaction has ended.
fn check_transactional_commit(group: &ClassicGroup, caller: &MemberIdentity) -> Result<(), ErrorCode> {
    if caller.generation < 0 && caller.member_id.is_empty() && caller.instance_id.is_none() {
        return Ok(());
    }
    if group.state == ClassicGroupState::Empty {
        return check_commit_to_empty_group(caller);
    }
    group.validate_generation(caller)
}

/// Returns `None` if the group's offsets cannot expire now (Kafka: `ClassicGroup.offsetExpirationCondition`).
fn retention_start(group: Option<&ClassicGroup>, stored: &StoredGroup) -> Option<RetentionStart> {
    if let Some(group) = group.filter(|group| group.state != ClassicGroupState::Empty) {
        let has_subscriptions = group.state == ClassicGroupState::Stable && group.subscribed_topics.is_some();
        return has_subscriptions.then_some(RetentionStart::Commit);
    }
    if stored.has_members() {
        // The last member has left, but this is not committed yet. So the time since when the group is empty is
        // unknown.
        return None;
    }
    let empty_since = stored.classic().map(|classic| RetentionStart::EmptyGroup(classic.saved_at_ms));
    Some(empty_since.unwrap_or(RetentionStart::Commit))
}
