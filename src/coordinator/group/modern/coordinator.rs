use std::time::Duration;

use milepost_shard::group::{GroupChange, StoredModernGroup};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::{ClassicGroupRequest, ClassicGroupResponse};
use crate::group::command::CoordinatorCommand;
use crate::group::modern::{ModernGroup, ModernMember};
use crate::group::timed_groups::TimedGroups;
use crate::group::{
    GroupError, GroupListing, GroupRef, GroupRequestContext, GroupResponse, HeartbeatResult, MetadataView, RequestId,
};

pub type ModernGroupCommand = CoordinatorCommand<GroupResponse, ModernProposal>;

/// The purpose of a proposed change. It determines the next step after the change is committed or has failed.
#[derive(Debug, Clone, PartialEq)]
pub enum ModernProposal {
    /// Saves changes of members and epochs. Next: send the responses that wait for it, and propose the changes since
    /// then.
    Save,
    /// Another change that a request needs. Next: send this response, or the error.
    Respond(RequestId, GroupResponse),
}

/// The consumer groups or the share groups of one shard, in one term of its leader.
#[derive(Debug)]
pub struct ModernGroups<M: ModernMember> {
    pub config: M::Config,
    pub groups: TimedGroups<ModernGroup<M>>,
    commands: Vec<ModernGroupCommand>,
    /// Ids of groups that can become classic groups.
    pub downgrading: Vec<String>,
    pub(crate) initial_epoch: i32,
}

/// One event of one group: the inputs of its state transition, except the group itself, and the resulting commands.
pub struct ModernGroupContext<'a, M: ModernMember> {
    pub now: Instant,
    pub config: &'a M::Config,
    pub view: &'a dyn MetadataView,
    /// The id of the group.
    pub id: &'a str,
    commands: &'a mut Vec<ModernGroupCommand>,
}

impl<M: ModernMember> ModernGroupContext<'_, M> {
    pub fn respond(&mut self, request_id: RequestId, response: GroupResponse) {
        self.commands.push(ModernGroupCommand::Respond(request_id, response));
    }

    /// Sends the response after all changes that it may depend on are committed. That is immediately if there are none.
    pub fn respond_when_committed(
        &mut self,
        group: &mut ModernGroup<M>,
        request_id: RequestId,
        response: GroupResponse,
    ) {
        if let Some((request_id, response)) = group.unsaved.respond_when_saved(request_id, response) {
            self.respond(request_id, response);
        }
    }

    pub fn session_timeout(&self) -> Duration {
        session_timeout::<M>(self.config, self.id, self.view)
    }

    pub fn heartbeat_interval(&self) -> Duration {
        let group_config = self.view.group_config_duration(self.id, M::HEARTBEAT_INTERVAL);
        group_config.unwrap_or_else(|| M::settings(self.config).heartbeat_interval)
    }

    /// # Errors
    /// GROUP_MAX_SIZE_REACHED if the group is full and this is a new member.
    pub fn check_capacity(&self, group: &ModernGroup<M>, member_id: &str) -> Result<(), GroupError> {
        let members_max = M::settings(self.config).members_max;
        if group.members.len() < members_max || group.members.contains_key(member_id) {
            return Ok(());
        }
        let group_type = M::GROUP_TYPE;
        let message = format!("The {group_type} group has reached its maximum capacity of {members_max} members.");
        Err((ErrorCode::GroupMaxSizeReached, message))
    }

    pub fn unknown_member(&self, member_id: &str) -> GroupError {
        (ErrorCode::UnknownMemberId, format!("Member {member_id} is not a member of group {}.", self.id))
    }

    /// Advances the group epoch if the member, its subscription or the topics have changed.
    pub fn advance_epoch(&self, group: &mut ModernGroup<M>, member_id: &str, has_changed: bool) {
        if has_changed || !group.subscriptions.is_current(self.view) {
            let have_topics_changed = group.resolve_subscriptions(self.view);
            if has_changed || have_topics_changed {
                group.set_epoch(group.epoch + 1);
                let group_type = M::GROUP_TYPE;
                tracing::info!(group = self.id, group_type, epoch = group.epoch, member = member_id, "new group epoch");
            }
        }
    }

    pub fn remove_member(&self, group: &mut ModernGroup<M>, member_id: &str) {
        // A group that is downgraded keeps its epoch, which becomes its generation.
        let is_downgrading = M::can_downgrade(group, Some(member_id), self.config);
        if group.remove(member_id).is_some() {
            group.resolve_subscriptions(self.view);
            if !is_downgrading {
                group.set_epoch(group.epoch + 1);
            }
        }
    }

    /// Removes a member after its session or rebalance timeout.
    fn remove_expired(&self, group: &mut ModernGroup<M>, member_id: &str) {
        let Some(member) = group.members.get_mut(member_id) else { return };
        let has_session_expired = member.timers_mut().session_deadline.is_some_and(|deadline| deadline <= self.now);
        tracing::info!(group = self.id, member = member_id, has_session_expired, "member removed after a timeout");
        self.remove_member(group, member_id);
    }
}

fn session_timeout<M: ModernMember>(config: &M::Config, group_id: &str, view: &dyn MetadataView) -> Duration {
    let group_config = view.group_config_duration(group_id, M::SESSION_TIMEOUT);
    group_config.unwrap_or_else(|| M::settings(config).session_timeout)
}

impl<M: ModernMember> ModernGroups<M> {
    pub fn new(config: M::Config) -> Self {
        ModernGroups {
            config,
            groups: TimedGroups::new(),
            commands: Vec::new(),
            downgrading: Vec::new(),
            initial_epoch: 0,
        }
    }

    /// Loads a group from applied state, when this broker becomes the coordinator or after a change has failed.
    pub fn load(
        &mut self,
        now: Instant,
        view: &dyn MetadataView,
        slot: Slot,
        id: &str,
        stored: &StoredModernGroup<M::Stored>,
    ) {
        if stored.members.is_empty() {
            self.groups.remove(id);
            return;
        }
        let session_timeout = session_timeout::<M>(&self.config, id, view);
        self.groups.insert(id, ModernGroup::load(slot, stored, session_timeout, now));
        self.finish_update(id);
    }

    /// Handles a heartbeat with this member epoch. Only a joining member (epoch 0) creates a group.
    pub fn handle_heartbeat(
        &mut self,
        request: GroupRequestContext,
        epoch: i32,
        handle: impl FnOnce(&mut ModernGroupContext<M>, &mut ModernGroup<M>) -> Result<HeartbeatResult, GroupError>,
    ) {
        let GroupRequestContext { now, view, group: GroupRef { id, .. }, request_id } = request;
        if !self.contains(id)
            && let Err(error) = self.load_or_create(request, epoch)
        {
            return self.respond(request_id, GroupResponse::Failed(error));
        }
        self.update_group(now, view, id, |context, group| match handle(context, group) {
            Ok(result) => context.respond_when_committed(group, request_id, GroupResponse::Heartbeat(result)),
            Err(error) => context.respond(request_id, GroupResponse::Failed(error)),
        });
    }

    fn load_or_create(&mut self, request: GroupRequestContext, epoch: i32) -> Result<(), GroupError> {
        let GroupRequestContext { now, view, group: GroupRef { slot, id, stored }, .. } = request;
        let group = match stored.and_then(M::stored_group) {
            Some(stored) => ModernGroup::load(slot, stored, session_timeout::<M>(&self.config, id, view), now),
            None if epoch != 0 => {
                return Err((ErrorCode::GroupIdNotFound, format!("{} {id} not found.", M::GROUP_LABEL)));
            }
            None => {
                let mut group = ModernGroup::new(slot);
                (group.epoch, group.assignment_epoch) = (self.initial_epoch, self.initial_epoch);
                group
            }
        };
        self.groups.insert(id, group);
        Ok(())
    }

    pub fn describe(&mut self, request: GroupRequestContext) {
        let GroupRequestContext { now, view, group: GroupRef { slot, id, stored }, request_id } = request;
        if self.contains(id) {
            // The description may include uncommitted changes.
            return self.update_group(now, view, id, |context, group| {
                let response = M::describe(group, context.config);
                context.respond_when_committed(group, request_id, response);
            });
        }
        let response = match stored.and_then(M::stored_group) {
            Some(stored) => M::describe(&ModernGroup::load(slot, stored, Duration::ZERO, now), &self.config),
            None => GroupResponse::Failed((ErrorCode::GroupIdNotFound, format!("Group {id} not found."))),
        };
        self.respond(request_id, response);
    }

    /// Handles requests of the classic protocol from clients that are not members, and requests that exist for all
    /// group types.
    pub fn handle_non_member_request(&mut self, request: GroupRequestContext, body: &ClassicGroupRequest) {
        let GroupRequestContext { group, request_id, .. } = request;
        let response = match body {
            ClassicGroupRequest::Join(_) => {
                let error = ErrorCode::InconsistentGroupProtocol;
                ClassicGroupResponse::JoinFailed { error, member_id: String::new() }
            }
            ClassicGroupRequest::Sync(_) | ClassicGroupRequest::Heartbeat(_) => {
                ClassicGroupResponse::Failed(ErrorCode::UnknownMemberId)
            }
            ClassicGroupRequest::Leave(leaving) => {
                ClassicGroupResponse::ErrorCodes(vec![ErrorCode::UnknownMemberId; leaving.len()])
            }
            ClassicGroupRequest::Commit(_) | ClassicGroupRequest::DeleteOffsets(_) => {
                ClassicGroupResponse::Failed(ErrorCode::GroupIdNotFound)
            }
            ClassicGroupRequest::Describe => ClassicGroupResponse::NotClassic,
            ClassicGroupRequest::DeleteGroup if self.contains(group.id) => {
                ClassicGroupResponse::Failed(ErrorCode::NonEmptyGroup)
            }
            ClassicGroupRequest::DeleteGroup => {
                let done = GroupResponse::Classic(ClassicGroupResponse::Done);
                let proposal = ModernProposal::Respond(request_id, done);
                return self.propose(group.slot, group.id, GroupChange::Delete, proposal);
            }
        };
        self.respond(request_id, GroupResponse::Classic(response));
    }

    /// Handles the result of a proposed change. After an error, the group is loaded again from `group.stored`.
    pub fn complete_proposal(
        &mut self,
        now: Instant,
        view: &dyn MetadataView,
        group: GroupRef,
        proposal: ModernProposal,
        result: Result<(), ErrorCode>,
    ) {
        let GroupRef { slot, id, stored } = group;
        match (proposal, result) {
            (ModernProposal::Respond(request_id, response), Ok(())) => self.respond(request_id, response),
            (ModernProposal::Respond(request_id, _), Err(error)) => {
                self.respond(request_id, GroupResponse::failed(error));
            }
            (ModernProposal::Save, Ok(())) => self.update_group(now, view, id, |context, group| {
                for (request_id, response) in group.unsaved.finish_save() {
                    context.respond(request_id, response);
                }
            }),
            (ModernProposal::Save, Err(error)) => {
                let waiting = self.groups.remove(id).into_iter().flat_map(|group| group.unsaved.cancel());
                waiting.for_each(|request_id| self.respond(request_id, GroupResponse::failed(error)));
                if let Some(stored) = stored.and_then(M::stored_group) {
                    self.load(now, view, slot, id, stored);
                }
            }
        }
    }

    /// Removes members after their session or rebalance timeout.
    pub fn tick(&mut self, now: Instant, view: &dyn MetadataView) {
        while let Some((id, member_id)) = self.groups.next_expired(now) {
            self.update_group(now, view, &id, |context, group| context.remove_expired(group, &member_id));
        }
    }

    /// When to call [`ModernGroups::tick`] next.
    pub fn deadline(&self) -> Option<Instant> {
        self.groups.deadline()
    }

    pub fn take_commands(&mut self) -> Vec<ModernGroupCommand> {
        std::mem::take(&mut self.commands)
    }

    /// Lists the groups in memory, and those of `stored` that are not in memory, because they have no members.
    pub fn list<'a>(&'a self, stored: impl Iterator<Item = &'a String>) -> Vec<GroupListing> {
        let listing = |id: &String, group: &ModernGroup<M>| GroupListing {
            id: id.clone(),
            state: M::group_state(group),
            protocol_type: M::GROUP_TYPE.into(),
            group_type: M::GROUP_TYPE,
        };
        let empty = ModernGroup::new(Slot(0));
        let stored = stored.filter(|id| !self.contains(id)).map(|id| listing(id, &empty));
        self.groups.iter().map(|(id, group)| listing(id, group)).chain(stored).collect()
    }

    pub fn contains(&self, id: &str) -> bool {
        self.groups.contains(id)
    }

    pub fn respond(&mut self, request_id: RequestId, response: GroupResponse) {
        self.commands.push(ModernGroupCommand::Respond(request_id, response));
    }

    pub fn propose(&mut self, slot: Slot, group_id: &str, change: GroupChange, proposal: ModernProposal) {
        let group_id = group_id.to_owned();
        self.commands.push(ModernGroupCommand::Propose { slot, group_id, change, proposal });
    }

    /// Passes a group to the handler of an event. Then proposes the changes and updates the timers of the group.
    pub fn update_group(
        &mut self,
        now: Instant,
        view: &dyn MetadataView,
        id: &str,
        event: impl FnOnce(&mut ModernGroupContext<M>, &mut ModernGroup<M>),
    ) {
        let Some(group) = self.groups.get_mut(id) else { return };
        event(&mut ModernGroupContext { now, config: &self.config, view, id, commands: &mut self.commands }, group);
        let slot = group.slot;
        if let Some(change) = group.start_save() {
            self.propose(slot, id, M::group_change(change), ModernProposal::Save);
        }
        self.finish_update(id);
    }

    fn finish_update(&mut self, id: &str) {
        self.groups.update_timers(id);
        let is_downgrading =
            |group: &ModernGroup<M>| group.unsaved.is_idle() && M::can_downgrade(group, None, &self.config);
        if self.groups.get(id).is_some_and(is_downgrading) {
            self.downgrading.push(id.to_owned());
        }
    }
}
