use std::time::Duration;

use milepost_shard::group::{GroupChange, StoredClassicGroup, StoredGroup};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::group::{ClassicGroup, ClassicGroupState};
use crate::group::classic::join::StaticMemberReplacement;
use crate::group::classic::messages::{ClassicGroupDescription, ClassicGroupRequest, ClassicGroupResponse};
use crate::group::command::CoordinatorCommand;
use crate::group::timed_groups::TimedGroups;
use crate::group::{GroupListing, GroupRef, RequestId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicGroupConfig {
    /// How long the first rebalance of an empty group waits for more members (Kafka:
    /// `group.initial.rebalance.delay.ms`).
    pub initial_rebalance_delay: Duration,
    /// Members of a group, including issued member ids that have not joined yet (Kafka: `group.max.size`).
    pub members_max: usize,
    /// Total metadata of one group's members.
    pub metadata_bytes_max: usize,
    /// Committed offsets that are no longer used expire after this time (Kafka: `offsets.retention.minutes`).
    pub offsets_retention: Duration,
}

/// A new member is removed if its join does not complete within this time (Kafka: `NewMemberJoinTimeoutMs`).
pub(super) const NEW_MEMBER_JOIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Kafka's name of this group type.
const CLASSIC: &str = "classic";

pub type ClassicGroupCommand = CoordinatorCommand<ClassicGroupResponse, ClassicProposal>;

/// The purpose of a proposed change. It determines the next step after the change is committed or has failed.
#[derive(Debug, Clone, PartialEq)]
pub enum ClassicProposal {
    /// A change that no other member depends on. Next: send this response, or the error.
    Respond(RequestId, ClassicGroupResponse),
    /// Saves the leader's assignments for this generation. Next: send them to the members.
    SaveAssignments { generation: i32, saved: Box<StoredClassicGroup> },
    /// Saves the new member id of a static member. Next: complete its join.
    ReplaceStaticMember(Box<StaticMemberReplacement>),
    /// Saves the group without members, after the last one has left.
    SaveEmptyGroup,
}

/// The classic groups of one shard, in one term of its leader.
#[derive(Debug)]
pub struct ClassicGroups {
    pub(super) config: ClassicGroupConfig,
    groups: TimedGroups<ClassicGroup>,
    commands: Vec<ClassicGroupCommand>,
}

/// One event of one group: the inputs of its state transition, except the group itself, and the resulting commands.
pub(super) struct ClassicGroupContext<'a> {
    pub now: Instant,
    pub config: &'a ClassicGroupConfig,
    /// The id of the group.
    pub id: &'a str,
    pub commands: &'a mut Vec<ClassicGroupCommand>,
}

impl ClassicGroupContext<'_> {
    pub fn respond(&mut self, request_id: RequestId, response: ClassicGroupResponse) {
        self.commands.push(ClassicGroupCommand::Respond(request_id, response));
    }

    pub fn fail(&mut self, request_id: RequestId, error: ErrorCode) {
        self.respond(request_id, ClassicGroupResponse::Failed(error));
    }

    /// Proposes a change that later transitions of the group depend on.
    pub fn propose(&mut self, group: &mut ClassicGroup, change: GroupChange, proposal: ClassicProposal) {
        group.unsaved_count += 1;
        let command = ClassicGroupCommand::Propose { slot: group.slot, group_id: self.id.to_owned(), change, proposal };
        self.commands.push(command);
    }
}

impl ClassicGroups {
    pub fn new(config: ClassicGroupConfig) -> ClassicGroups {
        ClassicGroups { config, groups: TimedGroups::new(), commands: Vec::new() }
    }

    /// Loads a group with members from applied state.
    pub fn load(&mut self, now: Instant, slot: Slot, id: &str, classic: &StoredClassicGroup) {
        self.groups.insert(id, ClassicGroup::load(slot, classic, now));
        self.groups.update_timers(id);
    }

    pub fn handle_request(
        &mut self,
        now: Instant,
        group: GroupRef,
        request: ClassicGroupRequest,
        request_id: RequestId,
    ) {
        let GroupRef { slot, id, stored } = group;
        let stored_classic = stored.and_then(StoredGroup::classic);
        // The group should be in memory if it has members. It is not after the proposal that removed them has failed.
        if let Some(classic) = stored_classic.filter(|classic| !classic.members.is_empty())
            && !self.groups.contains(id)
        {
            self.load(now, slot, id, classic);
        }
        match request {
            ClassicGroupRequest::Describe => {
                let description = self.describe(id, stored);
                self.respond(request_id, ClassicGroupResponse::Described(description));
            }
            ClassicGroupRequest::DeleteGroup => self.delete_group(group, request_id),
            ClassicGroupRequest::DeleteOffsets(offsets) => self.delete_offsets(group, &offsets, request_id),
            ClassicGroupRequest::Commit(commit) => self.commit(now, group, commit, request_id),
            ClassicGroupRequest::Join(join) => {
                if !self.groups.contains(id) {
                    // Only a new member can create a group.
                    if !join.member_id.is_empty() {
                        let error = ErrorCode::UnknownMemberId;
                        let response = ClassicGroupResponse::JoinFailed { error, member_id: join.member_id };
                        return self.respond(request_id, response);
                    }
                    let loaded = stored_classic.map(|classic| ClassicGroup::load(slot, classic, now));
                    self.groups.insert(id, loaded.unwrap_or_else(|| ClassicGroup::new(slot)));
                }
                self.update_group(now, id, |context, group| context.join(group, join, request_id));
            }
            ClassicGroupRequest::Sync(_) | ClassicGroupRequest::Heartbeat(_) if !self.groups.contains(id) => {
                self.respond(request_id, ClassicGroupResponse::Failed(ErrorCode::UnknownMemberId));
            }
            ClassicGroupRequest::Leave(members) if !self.groups.contains(id) => {
                let errors = vec![ErrorCode::UnknownMemberId; members.len()];
                self.respond(request_id, ClassicGroupResponse::ErrorCodes(errors));
            }
            ClassicGroupRequest::Sync(sync) => {
                self.update_group(now, id, |context, group| context.sync(group, sync, request_id));
            }
            ClassicGroupRequest::Heartbeat(caller) => {
                self.update_group(now, id, |context, group| context.heartbeat(group, &caller, request_id));
            }
            ClassicGroupRequest::Leave(members) => {
                self.update_group(now, id, |context, group| context.leave(group, &members, request_id));
            }
        }
    }

    /// Handles the result of a proposal. `group.stored` is needed only with an error.
    pub fn complete_proposal(
        &mut self,
        now: Instant,
        group: GroupRef,
        proposal: ClassicProposal,
        result: Result<(), ErrorCode>,
    ) {
        let GroupRef { slot, id, stored } = group;
        match proposal {
            ClassicProposal::Respond(request_id, response) => {
                self.respond(request_id, result.map_or_else(ClassicGroupResponse::Failed, |()| response));
            }
            ClassicProposal::SaveAssignments { generation, saved } => self.finish_save(now, id, |context, group| {
                context.finish_sync(group, generation, &saved, result);
            }),
            ClassicProposal::ReplaceStaticMember(replacement) => self.finish_save(now, id, |context, group| {
                context.finish_replacement(group, *replacement, result);
            }),
            ClassicProposal::SaveEmptyGroup => self.finish_save(now, id, |_, _| {}),
        }
        if result.is_err()
            && let Some(classic) = stored.and_then(StoredGroup::classic)
        {
            self.restore_members(now, slot, id, classic);
        }
    }

    /// Ends a change that was proposed with [`ClassicGroupContext::propose`].
    fn finish_save(
        &mut self,
        now: Instant,
        id: &str,
        update: impl FnOnce(&mut ClassicGroupContext, &mut ClassicGroup),
    ) {
        self.update_group(now, id, |context, group| {
            group.unsaved_count = group.unsaved_count.saturating_sub(1);
            update(context, group);
        });
    }

    /// Loads the stored members again if all members have left, but this could not be committed. They expire after one
    /// session, and then the change is proposed again. Otherwise the log would keep members that do not exist.
    fn restore_members(&mut self, now: Instant, slot: Slot, id: &str, classic: &StoredClassicGroup) {
        let has_unsaved_changes = self.get(id).is_some_and(|group| group.unsaved_count > 0);
        if !has_unsaved_changes && self.has_no_members(id) && !classic.members.is_empty() {
            let pending_joins = self.groups.remove(id).map(|group| group.pending_joins).unwrap_or_default();
            self.groups.insert(id, ClassicGroup { pending_joins, ..ClassicGroup::load(slot, classic, now) });
            self.groups.update_timers(id);
        }
    }

    /// Handles the timers that have expired by `now`.
    pub fn tick(&mut self, now: Instant) {
        while let Some((id, ())) = self.groups.next_expired(now) {
            self.update_group(now, &id, |context, group| context.expire(group));
        }
    }

    /// When to call [`ClassicGroups::tick`] next.
    pub fn deadline(&self) -> Option<Instant> {
        self.groups.deadline()
    }

    pub fn take_commands(&mut self) -> Vec<ClassicGroupCommand> {
        std::mem::take(&mut self.commands)
    }

    /// Lists the groups in memory, and those of `stored` that are not in memory, because they have no members.
    pub fn list<'a>(&'a self, stored: impl Iterator<Item = (&'a String, &'a StoredGroup)>) -> Vec<GroupListing> {
        let without_members = stored.filter(|(id, _)| !self.groups.contains(id)).map(|(id, group)| GroupListing {
            id: id.clone(),
            state: ClassicGroupState::Empty.name(),
            protocol_type: group.classic().map(|classic| classic.protocol_type.clone()).unwrap_or_default(),
            group_type: CLASSIC,
        });
        let in_memory = self.groups.iter().map(|(id, group)| GroupListing {
            id: id.clone(),
            state: group.state.name(),
            protocol_type: group.protocol_type.clone().unwrap_or_default(),
            group_type: CLASSIC,
        });
        in_memory.chain(without_members).collect()
    }

    pub fn contains(&self, id: &str) -> bool {
        self.groups.contains(id)
    }

    /// Returns true also for a group that has only pending joins.
    pub fn has_no_members(&self, id: &str) -> bool {
        self.groups.get(id).is_none_or(|group| group.state == ClassicGroupState::Empty && group.members.is_empty())
    }

    /// Whether the group has changes that are not committed yet.
    pub fn has_unsaved_changes(&self, id: &str) -> bool {
        self.groups.get(id).is_some_and(|group| group.unsaved_count > 0)
    }

    pub(super) fn insert(&mut self, id: &str, group: ClassicGroup) {
        self.groups.insert(id, group);
    }

    pub(super) fn get(&self, id: &str) -> Option<&ClassicGroup> {
        self.groups.get(id)
    }

    /// Removes the group from memory.
    pub fn remove(&mut self, id: &str) {
        self.groups.remove(id);
    }

    /// Removes a group without members from memory as soon as its last change is committed. Until then the applied
    /// state has members that have left, and a new request would load them.
    pub(super) fn remove_when_saved(&mut self, id: &str) {
        self.groups.get_mut(id).into_iter().for_each(|group| group.pending_joins.clear());
        self.groups.update_timers(id);
    }

    #[cfg(test)]
    pub(super) fn timer_count(&self) -> usize {
        self.groups.timer_count()
    }

    /// Proposes a change that no later transition of the group depends on.
    pub(super) fn propose(&mut self, slot: Slot, group_id: &str, change: GroupChange, proposal: ClassicProposal) {
        let group_id = group_id.to_owned();
        self.commands.push(ClassicGroupCommand::Propose { slot, group_id, change, proposal });
    }

    pub(super) fn respond(&mut self, request_id: RequestId, response: ClassicGroupResponse) {
        self.commands.push(ClassicGroupCommand::Respond(request_id, response));
    }

    /// The memory of all groups here. The log has only those members that have completed a rebalance.
    pub fn memory(&self) -> usize {
        self.groups.iter().map(|(id, group)| 2 * id.len() + group.memory()).sum()
    }

    fn describe(&self, id: &str, stored: Option<&StoredGroup>) -> Option<ClassicGroupDescription> {
        let describe_empty = |group: &StoredGroup| ClassicGroupDescription {
            state: ClassicGroupState::Empty.name(),
            protocol_type: group.classic().map(|classic| classic.protocol_type.clone()).unwrap_or_default(),
            protocol_name: String::new(),
            members: Vec::new(),
        };
        self.get(id).map(ClassicGroup::describe).or_else(|| stored.map(describe_empty))
    }

    /// Passes a group to the handler of an event, then updates the timer of the group.
    pub(super) fn update_group(
        &mut self,
        now: Instant,
        id: &str,
        update: impl FnOnce(&mut ClassicGroupContext, &mut ClassicGroup),
    ) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let mut context = ClassicGroupContext { now, config: &self.config, id, commands: &mut self.commands };
        update(&mut context, group);
        self.groups.update_timers(id);
    }
}
