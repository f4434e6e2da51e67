//! All groups of one shard, as a pure state machine. Each group belongs to the state machine of its type; this module
//! selects it, and converts groups between the classic and the consumer protocol.

use std::convert::identity;

use milepost_shard::group::{GroupExpiration, GroupKind, StoredGroup, StoredGroups};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::command::CoordinatorCommand;
use crate::group::modern::ModernProposal;
use crate::group::offsets::TopicNames;
use crate::group::offsets::delete_offsets;
use crate::group::streams::StreamsGroup;
use crate::group::{
    GroupConfig, GroupError, GroupListing, GroupRef, GroupRequest, GroupRequestContext, GroupResponse, MetadataView,
    RequestId, classic, consumer, share,
};

pub type GroupCommand = CoordinatorCommand<GroupResponse, GroupProposal>;

/// A proposed change, with the state machine that handles its result.
#[derive(Debug, Clone, PartialEq)]
pub enum GroupProposal {
    Classic(classic::ClassicProposal),
    Consumer(ModernProposal),
    Share(ModernProposal),
}

#[derive(Debug)]
pub struct GroupManager {
    classic: classic::ClassicGroups,
    consumer: consumer::ConsumerGroups,
    share: share::ShareGroups,
}

/// Groups in the shard's applied state, by type. A group that is being converted has its new type.
#[derive(Default)]
struct StoredGroupsByType<'a> {
    classic: Vec<(Slot, &'a String, &'a StoredGroup)>,
    consumer: Vec<(Slot, &'a String, &'a StoredGroup)>,
    share: Vec<(Slot, &'a String, &'a StoredGroup)>,
}

impl GroupManager {
    pub fn new(config: &GroupConfig) -> GroupManager {
        GroupManager {
            classic: classic::ClassicGroups::new(config.classic.clone()),
            consumer: consumer::ConsumerGroups::new(config.consumer.clone()),
            share: share::ShareGroups::new(config.share.clone()),
        }
    }

    /// The epoch of new consumer groups and share groups, before their first member.
    pub(super) fn with_initial_epoch(mut self, epoch: i32) -> GroupManager {
        self.consumer.initial_epoch = epoch;
        self.share.initial_epoch = epoch;
        self
    }

    /// Whether the group has members or uncommitted changes here.
    pub(super) fn contains(&self, id: &str) -> bool {
        self.classic.contains(id) || self.consumer.contains(id) || self.share.contains(id)
    }

    /// See [`classic::ClassicGroups::memory`].
    pub(super) fn classic_memory(&self) -> usize {
        self.classic.memory()
    }

    /// Whether a classic group is only in memory for a pending join or an uncommitted change.
    pub(super) fn is_becoming_empty(&self, id: &str) -> bool {
        self.classic.contains(id) && self.classic.has_no_members(id)
    }

    /// Loads a group with members when this broker becomes the coordinator.
    pub fn load(&mut self, now: Instant, view: &dyn MetadataView, slot: Slot, id: &str, stored: &StoredGroup) {
        match &stored.kind {
            GroupKind::Simple => {}
            GroupKind::Classic(classic) => self.classic.load(now, slot, id, classic),
            GroupKind::Consumer(consumer) => self.consumer.load(now, view, slot, id, consumer),
            GroupKind::Share(share) => self.share.load(now, view, slot, id, share),
        }
    }

    pub fn handle_request(&mut self, request: GroupRequestContext, body: GroupRequest) {
        let GroupRequestContext { now, view, group, request_id } = request;
        let GroupRef { slot, id, stored } = group;
        let stored_consumer = stored.and_then(StoredGroup::consumer);
        let is_in_memory = self.consumer.contains(id) || self.classic.contains(id);
        let is_stored_share_group = stored.is_some_and(|group| group.share().is_some());
        if self.share.contains(id) || (is_stored_share_group && !is_in_memory) {
            return self.handle_share_group_request(request, body);
        }
        if let Some(consumer) = stored_consumer.filter(|consumer| !consumer.members.is_empty() && !is_in_memory) {
            self.consumer.load(now, view, slot, id, consumer);
        }
        let is_consumer = self.consumer.contains(id) || (stored_consumer.is_some() && !self.classic.contains(id));
        match body {
            GroupRequest::Classic(body) => {
                // The first member that joins an empty group determines its type.
                let is_join = matches!(body, classic::ClassicGroupRequest::Join(_));
                if is_join && is_consumer && !self.consumer.contains(id) {
                    self.classic.handle_request(now, group.without_stored(), body, request_id);
                } else if is_consumer {
                    self.consumer.handle_classic_request(request, body);
                } else {
                    self.classic.handle_request(now, group, body, request_id);
                }
            }
            GroupRequest::Consumer(body) if is_consumer => self.consumer.handle_request(request, body),
            GroupRequest::Consumer(body) => self.handle_request_to_non_consumer_group(request, body),
            GroupRequest::Share(body) if stored.is_none() && !is_in_memory => {
                self.share.handle_request(request, body);
            }
            GroupRequest::Share(_) => {
                self.reject(request_id, format!("Group {id} is not a share group."));
            }
        }
        self.downgrade(now);
    }

    /// Handles a request of the consumer protocol to a group that is not a consumer group, or does not exist.
    fn handle_request_to_non_consumer_group(
        &mut self,
        request: GroupRequestContext,
        body: consumer::ConsumerGroupRequest,
    ) {
        let GroupRequestContext { group, request_id, .. } = request;
        match body {
            consumer::ConsumerGroupRequest::Heartbeat(heartbeat) if heartbeat.epoch == 0 => {
                // With uncommitted changes, the group in memory replaces the stored one.
                let has_unsaved_changes = self.classic.has_unsaved_changes(group.id);
                let group = if has_unsaved_changes { group.without_stored() } else { group };
                let request = GroupRequestContext { group, ..request };
                if let Err(error) = self.upgrade(request) {
                    return self.consumer.respond(request_id, GroupResponse::Failed(error));
                }
                self.consumer.handle_request(request, consumer::ConsumerGroupRequest::Heartbeat(heartbeat));
            }
            consumer::ConsumerGroupRequest::Describe => {
                let exists = group.stored.is_some() || self.classic.contains(group.id);
                let problem = if exists { "is not a consumer group" } else { "not found" };
                self.reject(request_id, format!("Group {} {problem}.", group.id));
            }
            body => {
                let request = GroupRequestContext { group: group.without_stored(), ..request };
                self.consumer.handle_request(request, body);
            }
        }
    }

    /// A share group keeps its type until it is deleted.
    fn handle_share_group_request(&mut self, request: GroupRequestContext, body: GroupRequest) {
        let GroupRequestContext { group, request_id, .. } = request;
        match body {
            GroupRequest::Share(body) => self.share.handle_request(request, body),
            GroupRequest::Classic(body) => self.share.handle_non_member_request(request, &body),
            // OffsetFetch succeeds and finds no offsets: a share group has none.
            GroupRequest::Consumer(consumer::ConsumerGroupRequest::ValidateOffsetFetch { .. }) => {
                let response = GroupResponse::Consumer(consumer::ConsumerGroupResponse::Done);
                self.consumer.respond(request_id, response);
            }
            GroupRequest::Consumer(
                consumer::ConsumerGroupRequest::Heartbeat(_) | consumer::ConsumerGroupRequest::Describe,
            ) => {
                self.reject(request_id, format!("Group {} is not a consumer group.", group.id));
            }
        }
    }

    /// Handles a request of another protocol to a Streams group. `streams` is `None` if that has no members: it is then a
    /// simple group, which classic members may join.
    pub(super) fn handle_for_streams(
        &mut self,
        request: GroupRequestContext,
        body: GroupRequest,
        streams: Option<&StreamsGroup>,
        topic_name: TopicNames,
    ) {
        use classic::{ClassicGroupRequest as Classic, ClassicGroupResponse as Response};
        let GroupRequestContext { group: GroupRef { slot, id, .. }, request_id, .. } = request;
        let (response, change) = match (body, streams) {
            (GroupRequest::Consumer(consumer::ConsumerGroupRequest::ValidateOffsetFetch { member_id, epoch }), _) => {
                let result =
                    streams.map_or(Err(ErrorCode::UnknownMemberId), |of| of.check_offset_fetch(&member_id, epoch));
                let done = GroupResponse::Consumer(consumer::ConsumerGroupResponse::Done);
                return self.consumer.respond(request_id, result.map_or_else(GroupResponse::failed, |()| done));
            }
            (GroupRequest::Consumer(_), _) => {
                return self.reject(request_id, format!("Group {id} is not a consumer group."));
            }
            (GroupRequest::Share(_), _) => return self.reject(request_id, format!("Group {id} is not a share group.")),
            (GroupRequest::Classic(Classic::Describe), _) => (Response::NotClassic, None),
            (body, None) => return self.handle_request(request, body),
            (GroupRequest::Classic(Classic::Commit(commit)), Some(group)) => {
                match group.check_commit(&commit, topic_name) {
                    Ok(()) => (Response::Done, (!commit.offsets.is_empty()).then(|| commit.into())),
                    Err(error) => (Response::Failed(error), None),
                }
            }
            (GroupRequest::Classic(Classic::DeleteOffsets(offsets)), Some(group)) => {
                let (errors, change) = delete_offsets(&offsets, |topic| group.is_subscribed_to(topic));
                (Response::ErrorCodes(errors), change)
            }
            (GroupRequest::Classic(Classic::DeleteGroup), _) => (Response::Failed(ErrorCode::NonEmptyGroup), None),
            (GroupRequest::Classic(body), _) => return self.consumer.handle_non_member_request(request, &body),
        };
        let response = GroupResponse::Classic(response);
        match change {
            Some(change) => self.consumer.propose(slot, id, change, ModernProposal::Respond(request_id, response)),
            None => self.consumer.respond(request_id, response),
        }
    }

    /// Rejects a request because the group does not exist, or has another type than the request is for.
    fn reject(&mut self, request_id: RequestId, message: String) {
        self.consumer.respond(request_id, GroupResponse::Failed((ErrorCode::GroupIdNotFound, message)));
    }

    /// Converts a classic group to a consumer group, when the first member of the consumer protocol joins.
    fn upgrade(&mut self, request: GroupRequestContext) -> Result<(), GroupError> {
        let GroupRequestContext { now, group: GroupRef { slot, id, stored }, .. } = request;
        if let Some(classic) = stored.and_then(StoredGroup::classic).filter(|classic| !classic.members.is_empty())
            && !self.classic.contains(id)
        {
            self.classic.load(now, slot, id, classic);
        }
        if !self.classic.has_no_members(id) {
            self.consumer.upgrade_classic_group(request, self.classic.group_of_consumers(id))?;
        }
        self.classic.remove_upgraded_group(now, id);
        Ok(())
    }

    /// Converts consumer groups to classic groups after the last member of the consumer protocol has left.
    fn downgrade(&mut self, now: Instant) {
        for (id, group) in self.consumer.take_downgraded(now) {
            self.classic.add_downgraded_group(now, &id, group);
        }
    }

    /// Handles the result of a proposal. The error code is the one that members get. `group.stored` is needed only with
    /// an error: the group continues from there.
    pub fn complete_proposal(
        &mut self,
        now: Instant,
        view: &dyn MetadataView,
        group: GroupRef,
        proposal: GroupProposal,
        result: Result<(), ErrorCode>,
    ) {
        let GroupRef { slot, id, stored } = group;
        match proposal {
            GroupProposal::Classic(proposal) => {
                let has_other_type = self.consumer.contains(id) || self.share.contains(id);
                let group = if has_other_type { group.without_stored() } else { group };
                self.classic.complete_proposal(now, group, proposal, result);
            }
            GroupProposal::Share(proposal) => self.share.complete_proposal(now, view, group, proposal, result),
            GroupProposal::Consumer(proposal) => {
                self.consumer.complete_proposal(now, view, group, proposal, result);
                if result.is_err()
                    && !self.classic.contains(id)
                    && !self.consumer.contains(id)
                    && let Some(classic) = stored.and_then(StoredGroup::classic)
                {
                    // The upgrade has failed: the group is still a classic one.
                    self.classic.load(now, slot, id, classic);
                }
            }
        }
        self.downgrade(now);
    }

    /// Handles the timers that have expired by `now`.
    pub fn tick(&mut self, now: Instant, view: &dyn MetadataView) {
        self.classic.tick(now);
        self.consumer.tick(now, view);
        self.share.tick(now, view);
        self.downgrade(now);
    }

    /// When to call [`GroupManager::tick`] next.
    pub fn deadline(&self) -> Option<Instant> {
        [self.classic.deadline(), self.consumer.deadline(), self.share.deadline()].into_iter().flatten().min()
    }

    pub fn take_commands(&mut self) -> Vec<GroupCommand> {
        let classic = self.classic.take_commands().into_iter();
        let consumer = self.consumer.take_commands().into_iter();
        let share = self.share.take_commands().into_iter();
        classic
            .map(|command| command.map(GroupResponse::Classic, GroupProposal::Classic))
            .chain(consumer.map(|command| command.map(identity, GroupProposal::Consumer)))
            .chain(share.map(|command| command.map(identity, GroupProposal::Share)))
            .collect()
    }

    /// Lists all groups. `stored` is the shard's applied state; groups in memory are newer.
    pub fn list(&self, stored: &StoredGroups) -> Vec<GroupListing> {
        let stored = self.group_by_type(stored);
        let mut groups = self.classic.list(stored.classic.into_iter().map(|(_, id, group)| (id, group)));
        groups.extend(self.consumer.list(stored.consumer.into_iter().map(|(_, id, _)| id)));
        groups.extend(self.share.list(stored.share.into_iter().map(|(_, id, _)| id)));
        groups
    }

    /// Returns the expired offsets of a group. The group is removed with them if it is unused afterwards. `None` if there
    /// is nothing to remove. Share groups have no offsets and stay until they are deleted, as in Kafka.
    ///
    /// `clock_ms` is the time on the shard's clock.
    pub fn expired_offsets(
        &self,
        clock_ms: u64,
        group: (Slot, &str, &StoredGroup),
        topic_name: TopicNames,
    ) -> Option<GroupExpiration> {
        let (_, id, stored) = group;
        if stored.share().is_some() {
            None
        } else if self.is_consumer_group(id, stored) {
            self.consumer.expired_offsets(clock_ms, group, topic_name)
        } else {
            self.classic.expired_offsets(clock_ms, group, topic_name)
        }
    }

    /// Whether a stored group is a consumer group now. A group that is being converted has its new type.
    fn is_consumer_group(&self, id: &str, stored: &StoredGroup) -> bool {
        match stored.kind {
            GroupKind::Consumer(_) => !self.classic.contains(id),
            _ => self.consumer.contains(id),
        }
    }

    fn group_by_type<'a>(&self, stored: &'a StoredGroups) -> StoredGroupsByType<'a> {
        let mut by_type = StoredGroupsByType::default();
        for (slot, id, group) in stored.all() {
            let groups = if group.share().is_some() {
                &mut by_type.share
            } else if self.is_consumer_group(id, group) {
                &mut by_type.consumer
            } else {
                &mut by_type.classic
            };
            groups.push((slot, id, group.as_ref()));
        }
        by_type
    }
}
