use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::{StoredClassicGroup, StoredClassicMember};
use milepost_shard::memory::{HeapBytes, tree_bytes};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::messages::{
    ClassicGroupDescription, ClassicMemberDescription, JoinGroup, JoinGroupResult, MemberIdentity, protocol_bytes,
};
use crate::group::classic::subscription::{self, CONSUMER_PROTOCOL_TYPE};
use crate::group::timed_groups::TimedGroup;
use crate::group::{RequestId, duration_from_ms, duration_to_ms};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassicGroupState {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

impl ClassicGroupState {
    /// Kafka's name of the state.
    pub fn name(self) -> &'static str {
        match self {
            ClassicGroupState::Empty => "Empty",
            ClassicGroupState::PreparingRebalance => "PreparingRebalance",
            ClassicGroupState::CompletingRebalance => "CompletingRebalance",
            ClassicGroupState::Stable => "Stable",
        }
    }
}

/// A classic group that has members, pending joins or uncommitted changes.
#[derive(Debug)]
pub struct ClassicGroup {
    pub slot: Slot,
    pub state: ClassicGroupState,
    pub generation: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub leader: Option<String>,
    pub members: BTreeMap<String, ClassicGroupMember>,
    /// Member ids by instance id.
    pub static_members: BTreeMap<String, String>,
    /// Issued member ids that have not joined yet (KIP-394), and when they expire.
    pub pending_joins: BTreeMap<String, Instant>,
    /// Members that have joined this generation and have not sent SyncGroup yet.
    pub pending_syncs: BTreeSet<String>,
    /// The topics that the members are subscribed to. `None` if they are not consumers, or if their metadata cannot be
    /// decoded.
    pub subscribed_topics: Option<BTreeSet<String>>,
    pub join_timer: Option<JoinTimer>,
    pub sync_deadline: Option<Instant>,
    /// Number of proposed changes that are not committed yet.
    pub unsaved_count: usize,
    /// The time of the group's earliest entry in the timer queue.
    pub queued_at: Option<Instant>,
}

/// Ends the wait for members that have not joined yet.
#[derive(Debug, Clone, Copy)]
pub struct JoinTimer {
    pub deadline: Instant,
    /// Set during the first rebalance of an empty group.
    pub initial: Option<InitialDelay>,
}

/// The time for which an empty group waits for more members (Kafka: `InitialDelayedJoin`). It is extended while new
/// members join.
#[derive(Debug, Clone, Copy)]
pub struct InitialDelay {
    /// The current delay.
    pub delay: Duration,
    /// Maximum time of further delays.
    pub remaining: Duration,
    /// A member has joined during the current delay.
    pub has_new_member: bool,
}

#[derive(Debug, Clone)]
pub struct ClassicGroupMember {
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout: Duration,
    pub session_timeout: Duration,
    /// Protocol names with the member's metadata for each, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
    pub assignment: Bytes,
    /// The JoinGroup request that waits for its response.
    pub join_request: Option<RequestId>,
    /// The SyncGroup request that waits for its response.
    pub sync_request: Option<RequestId>,
    /// The member waits for the response to its first JoinGroup, so it cannot send heartbeats yet.
    pub is_new: bool,
    /// End of the session. Has no effect while [`ClassicGroupMember::is_waiting_for_group`].
    pub deadline: Option<Instant>,
}

impl ClassicGroupMember {
    fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| name == protocol)
    }

    pub fn metadata(&self, protocol: Option<&str>) -> Bytes {
        let supported = self.protocols.iter().find(|(name, _)| Some(name.as_str()) == protocol);
        supported.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    /// Whether a request of the member waits for other members. Clients send no heartbeats then. A new member does not
    /// count: it has the time `NEW_MEMBER_JOIN_TIMEOUT` instead of a session.
    pub fn is_waiting_for_group(&self) -> bool {
        !self.is_new && (self.join_request.is_some() || self.sync_request.is_some())
    }
}

impl TimedGroup for ClassicGroup {
    type TimerId = ();

    fn is_idle(&self) -> bool {
        self.state == ClassicGroupState::Empty
            && self.members.is_empty()
            && self.pending_joins.is_empty()
            && self.unsaved_count == 0
    }

    /// The earliest deadline of the group and its members.
    fn next_deadline(&mut self, (): &()) -> Option<Instant> {
        let members = self.members.values().filter_map(|member| member.deadline);
        let group = self.join_timer.map(|timer| timer.deadline).into_iter().chain(self.sync_deadline);
        members.chain(self.pending_joins.values().copied()).chain(group).min()
    }

    fn queued_at(&mut self, (): &()) -> Option<&mut Option<Instant>> {
        Some(&mut self.queued_at)
    }

    fn take_unscheduled(&mut self) -> Vec<()> {
        let deadline = self.next_deadline(&());
        let is_scheduled =
            deadline.is_none_or(|deadline| self.queued_at.is_some_and(|queued_at| queued_at <= deadline));
        if is_scheduled { Vec::new() } else { vec![()] }
    }
}

impl ClassicGroup {
    pub fn memory(&self) -> usize {
        let members = self.members.iter().map(|(id, member)| {
            let protocols: usize = member.protocols.iter().map(protocol_bytes).sum();
            id.len() + member.client_id.len() + protocols + member.assignment.len()
        });
        2 * size_of::<ClassicGroup>()
            + tree_bytes::<String, ClassicGroupMember>(self.members.len())
            + members.sum::<usize>()
            + tree_bytes::<String, Instant>(self.pending_joins.len())
            + self.pending_joins.keys().map(String::len).sum::<usize>()
            + self.static_members.heap_bytes()
            + self.subscribed_topics.heap_bytes()
    }

    pub fn new(slot: Slot) -> ClassicGroup {
        ClassicGroup {
            slot,
            state: ClassicGroupState::Empty,
            generation: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_joins: BTreeMap::new(),
            pending_syncs: BTreeSet::new(),
            subscribed_topics: None,
            join_timer: None,
            sync_deadline: None,
            unsaved_count: 0,
            queued_at: None,
        }
    }

    /// Loads the committed state. Every member gets a full session, since the time of its last heartbeat is not stored.
    pub fn load(slot: Slot, classic: &StoredClassicGroup, now: Instant) -> ClassicGroup {
        let mut group = ClassicGroup::new(slot);
        group.generation = classic.generation;
        group.protocol_type = Some(classic.protocol_type.clone());
        group.protocol_name = classic.protocol_name.clone();
        group.leader = classic.leader.clone();
        for stored in &classic.members {
            let session_timeout = duration_from_ms(stored.session_timeout_ms);
            let protocol = (classic.protocol_name.clone().unwrap_or_default(), Bytes::from(stored.metadata.clone()));
            let member = ClassicGroupMember {
                instance_id: stored.instance_id.clone(),
                client_id: stored.client_id.clone(),
                client_host: stored.client_host.clone(),
                rebalance_timeout: duration_from_ms(stored.rebalance_timeout_ms),
                session_timeout,
                protocols: vec![protocol],
                assignment: Bytes::from(stored.assignment.clone()),
                join_request: None,
                sync_request: None,
                is_new: false,
                deadline: Some(now + session_timeout),
            };
            if let Some(instance_id) = &stored.instance_id {
                group.static_members.insert(instance_id.clone(), stored.id.clone());
            }
            group.members.insert(stored.id.clone(), member);
        }
        if !group.members.is_empty() {
            group.state = ClassicGroupState::Stable;
        }
        group.subscribed_topics = group.decode_subscribed_topics();
        group
    }

    /// Converts the group for the log, with these assignments.
    pub fn to_stored(&self, assignment: impl Fn(&str, &ClassicGroupMember) -> Bytes) -> StoredClassicGroup {
        let members = self.members.iter().map(|(id, member)| StoredClassicMember {
            id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: duration_to_ms(member.rebalance_timeout),
            session_timeout_ms: duration_to_ms(member.session_timeout),
            metadata: member.metadata(self.protocol_name.as_deref()).to_vec(),
            assignment: assignment(id, member).to_vec(),
        });
        StoredClassicGroup {
            generation: self.generation,
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
            saved_at_ms: 0,
        }
    }

    pub fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    pub fn joined_count(&self) -> usize {
        self.members.values().filter(|member| member.join_request.is_some()).count()
    }

    pub fn has_all_joined(&self) -> bool {
        self.pending_joins.is_empty() && self.members.values().all(|member| member.join_request.is_some())
    }

    /// The longest rebalance timeout of any member.
    pub fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    /// Total metadata of the members after this join. The new metadata of a member replaces its old metadata.
    pub fn metadata_bytes_after(&self, join: &JoinGroup) -> usize {
        let joining = join.current_member_id(&self.static_members);
        let others = self.members.iter().filter(|(id, _)| Some(*id) != joining);
        let protocols = others.flat_map(|(_, member)| &member.protocols);
        protocols.map(protocol_bytes).sum::<usize>() + join.metadata_bytes()
    }

    /// # Errors
    /// UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if the instance has another member id now.
    pub fn validate_member(&self, member_id: &str, instance_id: Option<&str>) -> Result<(), ErrorCode> {
        check_instance_id(&self.static_members, member_id, instance_id)?;
        self.members.contains_key(member_id).then_some(()).ok_or(ErrorCode::UnknownMemberId)
    }

    /// Like [`ClassicGroup::validate_member`], and checks the generation.
    ///
    /// # Errors
    /// Also ILLEGAL_GENERATION.
    pub fn validate_generation(&self, caller: &MemberIdentity) -> Result<(), ErrorCode> {
        self.validate_member(&caller.member_id, caller.instance_id.as_deref())?;
        (caller.generation == self.generation).then_some(()).ok_or(ErrorCode::IllegalGeneration)
    }

    /// Whether the joining member has a protocol that all members support.
    pub fn has_common_protocol(&self, join: &JoinGroup) -> bool {
        if self.state == ClassicGroupState::Empty {
            return !join.protocol_type.is_empty() && !join.protocols.is_empty();
        }
        self.protocol_type.as_ref() == Some(&join.protocol_type)
            && join.protocols.iter().any(|(name, _)| self.members.values().all(|member| member.supports(name)))
    }

    /// Selects the protocol that most members prefer among those that all members support. If several have the same
    /// number of votes, the order of the leader decides.
    pub fn select_protocol(&self) -> Option<String> {
        let candidates: BTreeSet<&str> = self
            .members
            .values()
            .flat_map(|member| member.protocols.iter().map(|(name, _)| name.as_str()))
            .filter(|name| self.members.values().all(|member| member.supports(name)))
            .collect();
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut names = member.protocols.iter().map(|(name, _)| name.as_str());
            let preferred = names.find(|name| candidates.contains(name));
            preferred.into_iter().for_each(|name| *votes.entry(name).or_default() += 1);
        }
        let leader = self.leader.as_ref().and_then(|id| self.members.get(id)).or(self.members.values().next())?;
        let rank = |name: &str| leader.protocols.iter().position(|(supported, _)| supported == name);
        let selected = votes.into_iter().max_by_key(|(name, votes)| (*votes, Reverse(rank(name))));
        selected.map(|(name, _)| name.to_owned())
    }

    /// Computes the field `subscribed_topics` from the metadata of the members.
    pub fn decode_subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if self.protocol_type.as_deref() != Some(CONSUMER_PROTOCOL_TYPE) {
            return None;
        }
        let protocol = self.protocol_name.as_deref();
        let subscriptions = self.members.values().map(|member| subscription::topics(&member.metadata(protocol)));
        subscriptions.collect::<Option<Vec<_>>>().map(|topics| topics.into_iter().flatten().collect())
    }

    /// Returns true for every topic if the members are consumers and their subscriptions cannot be decoded.
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE),
        }
    }

    pub fn add(&mut self, id: String, member: ClassicGroupMember) {
        self.leader.get_or_insert_with(|| id.clone());
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), id.clone());
        }
        self.pending_joins.remove(&id);
        self.members.insert(id, member);
    }

    pub fn remove(&mut self, id: &str) -> Option<ClassicGroupMember> {
        let removed = self.members.remove(id);
        if let Some(instance_id) = removed.as_ref().and_then(|member| member.instance_id.as_ref()) {
            self.static_members.remove(instance_id);
        }
        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_joins.remove(id);
        self.pending_syncs.remove(id);
        removed
    }

    /// Replaces a leader that has not joined by a member that has. Returns false if no member has joined.
    pub fn elect_joined_leader(&mut self) -> bool {
        let has_joined = |id: &String| self.members.get(id).is_some_and(|member| member.join_request.is_some());
        if !self.leader.as_ref().is_some_and(has_joined) {
            match self.members.keys().find(|id| has_joined(id)).cloned() {
                Some(id) => self.leader = Some(id),
                None => return false,
            }
        }
        true
    }

    /// The JoinGroup response of a member for the current generation.
    pub fn join_result(&self, member_id: &str) -> JoinGroupResult {
        let protocol = self.protocol_name.as_deref();
        let members = self.members.iter().filter(|_| self.is_leader(member_id));
        let members = members.map(|(id, member)| (id.clone(), member.instance_id.clone(), member.metadata(protocol)));
        JoinGroupResult {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: member_id.to_owned(),
            skip_assignment: false,
            members: members.collect(),
        }
    }

    /// Describes the group with the last assignments that its members have received. Only the description of a stable
    /// group has their metadata (Kafka: `ClassicGroupMember.describeNoMetadata`).
    pub fn describe(&self) -> ClassicGroupDescription {
        let protocol = self.protocol_name.as_deref().filter(|_| self.state == ClassicGroupState::Stable);
        let members = self.members.iter().map(|(id, member)| ClassicMemberDescription {
            id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: member.metadata(protocol),
            assignment: member.assignment.clone(),
        });
        ClassicGroupDescription {
            state: self.state.name(),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_name: protocol.unwrap_or_default().to_owned(),
            members: members.collect(),
        }
    }

    /// Starts a new session of the member.
    pub fn renew_session(&mut self, id: &str, now: Instant) {
        if let Some(member) = self.members.get_mut(id) {
            member.deadline = Some(now + member.session_timeout);
        }
    }
}

/// Checks the member id of a static member. `static_members` has the current member id of each instance.
///
/// # Errors
/// UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if the instance has another member id now.
pub fn check_instance_id(
    static_members: &BTreeMap<String, String>,
    member_id: &str,
    instance_id: Option<&str>,
) -> Result<(), ErrorCode> {
    match instance_id.map(|instance_id| static_members.get(instance_id)) {
        Some(None) => Err(ErrorCode::UnknownMemberId),
        Some(Some(current_id)) if current_id != member_id => Err(ErrorCode::FencedInstanceId),
        Some(Some(_)) | None => Ok(()),
    }
}
