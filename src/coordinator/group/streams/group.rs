//! One Streams group, as a pure state machine (Kafka: `GroupMetadataManager.streamsGroupHeartbeat`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_cluster::dynamic_config::StreamsConfig;
use milepost_shard::group::streams::{Role, StoredStreamsGroup, StreamsMember, Task, Tasks, Topology};
use milepost_types::Partition;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use super::assignor::{Candidate, assign};
use super::reconcile::{held_role, is_reconciled, reconcile};
use super::{Description, Heartbeat, HeartbeatReply, Layout, ReportedOffsets, Status, TaskOffsets};
use crate::group::classic::OffsetCommit;
use crate::group::consumer::LEAVE_GROUP_STATIC_MEMBER_EPOCH as AWAY_EPOCH;
use crate::group::metadata_view::topics_digest;
use crate::group::offsets::TopicNames;
use crate::group::{GroupError, MetadataView, duration_from_ms};

/// One log entry may have all of them.
const MEMBERS_MAX: usize = 4096;

pub struct Inputs<'a> {
    pub now: Instant,
    pub view: &'a dyn MetadataView,
    pub config: StreamsConfig,
}

#[derive(Debug, Default)]
pub struct StreamsGroup {
    /// With changes that are not committed yet.
    pub stored: StoredStreamsGroup,
    sessions: BTreeMap<String, Session>,
    layout: Arc<Layout>,
    topics_digest: u32,
    /// Of the metadata from which the last two were derived.
    metadata_version: u64,
    /// The first assignment waits for more members.
    delayed_until: Option<Instant>,
}

#[derive(Debug)]
struct Session {
    ends_at: Instant,
    revoke_by: Option<Instant>,
    offsets: TaskOffsets,
}

impl Session {
    fn deadline(&self) -> Instant {
        self.ends_at.min(self.revoke_by.unwrap_or(self.ends_at))
    }
}

impl StreamsGroup {
    /// Every member gets a full session.
    pub fn load(stored: &StoredStreamsGroup, inputs: &Inputs) -> StreamsGroup {
        let mut group = StreamsGroup { stored: stored.clone(), ..StreamsGroup::default() };
        stored.members.keys().for_each(|id| _ = group.renew_session(id, inputs));
        group.derive_layout(inputs.view);
        group
    }

    /// # Errors
    /// Kafka's. The group is then unchanged.
    pub fn heartbeat(&mut self, heartbeat: &Heartbeat, inputs: &Inputs) -> Result<HeartbeatReply, GroupError> {
        let id = &heartbeat.member_id;
        if heartbeat.epoch < 0 {
            return self.leave(heartbeat);
        }
        let owned = heartbeat.owned.as_deref().map(|owned| self.owned_tasks(owned)).transpose()?;
        let is_new = if heartbeat.epoch == 0 {
            self.join(heartbeat, inputs)?
        } else {
            check_epoch(self.member(heartbeat)?, heartbeat.epoch, owned.as_ref()).map(|()| false)?
        };
        let before = self.stored.members[id].clone();
        let member = with_metadata(&before, heartbeat);
        let has_moved = is_new || member.process_id != before.process_id;
        self.set_member(id, member);
        self.derive_layout(inputs.view);
        let [offsets, end_offsets] =
            [&heartbeat.offsets, &heartbeat.end_offsets].map(|of| self.task_offsets(of.as_ref()));
        let known = &mut self.renew_session(id, inputs).offsets;
        offsets.into_iter().for_each(|offsets| known.offsets = offsets);
        end_offsets.into_iter().for_each(|offsets| known.end_offsets = offsets);
        self.update_targets(has_moved, inputs);
        if let Some(member) = reconcile(&self.stored, id, owned.as_ref()) {
            self.set_member(id, member);
            self.renew_session(id, inputs);
        }
        self.note_shutdown(heartbeat);

        let (member, endpoints_epoch) = (&self.stored.members[id], self.stored.header.endpoints_epoch);
        // After a lost response, the member reports its old tasks.
        let needs_tasks =
            heartbeat.epoch == 0 || member.assigned != before.assigned || owned.is_some_and(|of| of != member.assigned);
        let endpoints = self.stored.members.values().filter_map(|of| Some((of.endpoint.clone()?, of.assigned.clone())));
        let needs_endpoints =
            endpoints_epoch != heartbeat.endpoints_epoch || (heartbeat.epoch == 0 && endpoints_epoch > 0);
        Ok(HeartbeatReply {
            epoch: member.epoch,
            topology: self.stored.topology.clone(),
            layout: self.layout.clone(),
            statuses: self.statuses(member, &inputs.config),
            tasks: needs_tasks.then(|| member.assigned.clone()),
            endpoints_epoch,
            endpoints: needs_endpoints.then(|| endpoints.collect()),
        })
    }

    /// Returns whether the member is new, and replaces none.
    fn join(&mut self, heartbeat: &Heartbeat, inputs: &Inputs) -> Result<bool, GroupError> {
        let topology = heartbeat.topology.clone().unwrap_or_default();
        let id = &heartbeat.member_id;
        if self.stored.members.is_empty() {
            self.stored.topology = topology;
            self.metadata_version = 0;
            self.delayed_until = Some(inputs.now + inputs.config.initial_delay);
            let header = &mut self.stored.header;
            // Members get the assignment epoch during the delay, and 0 would mean that they join again.
            header.epoch = header.epoch.max(1);
            header.assignment_epoch = header.epoch;
            header.shutdown_by = None;
        } else if !is_compatible(&topology, &self.stored.topology) {
            let reason = "The group runs another topology. Stop all its instances before you start the new one.";
            return Err((ErrorCode::InvalidRequest, reason.into()));
        }
        if let Some(holder) = self.instance_holder(heartbeat).filter(|holder| *holder != id).cloned() {
            if self.stored.members[&holder].epoch != AWAY_EPOCH || self.stored.members.contains_key(id) {
                return Err((ErrorCode::UnreleasedInstanceId, format!("Member {holder} still has this instance id.")));
            }
            self.sessions.remove(&holder);
            let member = self.stored.members.remove(&holder).expect("found above");
            self.stored.members.insert(id.clone(), member);
        }
        if self.stored.members.contains_key(id) {
            return Ok(false);
        }
        let members_max = inputs.config.members_max.min(MEMBERS_MAX);
        if self.stored.members.len() >= members_max {
            return Err((ErrorCode::GroupMaxSizeReached, format!("The group has its limit of {members_max} members.")));
        }
        self.stored.members.insert(id.clone(), Arc::default());
        Ok(true)
    }

    fn leave(&mut self, heartbeat: &Heartbeat) -> Result<HeartbeatReply, GroupError> {
        let mut member = self.member(heartbeat)?.clone();
        self.note_shutdown(heartbeat);
        if heartbeat.epoch == AWAY_EPOCH {
            // It keeps its tasks for the rest of its session.
            member.epoch = AWAY_EPOCH;
            member.revoking.clear();
            member.active_since.retain(|task, _| member.assigned.get(task) == Some(&Role::Active));
            self.set_member(&heartbeat.member_id, member);
        } else {
            self.remove(&heartbeat.member_id);
        }
        Ok(HeartbeatReply { epoch: heartbeat.epoch, ..HeartbeatReply::default() })
    }

    fn note_shutdown(&mut self, heartbeat: &Heartbeat) {
        if heartbeat.requests_shutdown {
            self.stored.header.shutdown_by.get_or_insert_with(|| heartbeat.member_id.clone());
        }
    }

    fn instance_holder(&self, heartbeat: &Heartbeat) -> Option<&String> {
        heartbeat.instance_id.as_ref()?;
        self.stored.members.iter().find(|(_, member)| member.instance_id == heartbeat.instance_id).map(|(id, _)| id)
    }

    fn member(&self, heartbeat: &Heartbeat) -> Result<&StreamsMember, GroupError> {
        let id = &heartbeat.member_id;
        match (self.instance_holder(heartbeat), self.stored.members.get(id)) {
            (Some(holder), _) if holder != id => {
                Err((ErrorCode::FencedInstanceId, format!("Member {holder} has this instance id.")))
            }
            (holder, Some(member)) if holder.is_some() == heartbeat.instance_id.is_some() => Ok(member),
            _ => Err((ErrorCode::UnknownMemberId, format!("The group has no member {id}."))),
        }
    }

    fn set_member(&mut self, id: &str, member: StreamsMember) {
        let Some(known) = self.stored.members.get_mut(id).filter(|known| ***known != member) else { return };
        if known.endpoint != member.endpoint || (member.endpoint.is_some() && known.assigned != member.assigned) {
            self.stored.header.endpoints_epoch += 1;
        }
        if let Some(session) = self.sessions.get_mut(id).filter(|_| known.revoking != member.revoking) {
            session.revoke_by = None;
        }
        *known = Arc::new(member);
    }

    fn remove(&mut self, id: &str) {
        self.sessions.remove(id);
        let had_endpoint = self.stored.members.remove(id).is_some_and(|member| member.endpoint.is_some());
        self.stored.header.endpoints_epoch += i32::from(had_endpoint);
        self.stored.header.epoch += 1;
    }

    fn renew_session(&mut self, id: &str, inputs: &Inputs) -> &mut Session {
        let ends_at = inputs.now + inputs.config.session_timeout;
        let new = Session { ends_at, revoke_by: None, offsets: TaskOffsets::default() };
        let session = self.sessions.entry(id.to_owned()).or_insert(new);
        session.ends_at = ends_at;
        let member = &self.stored.members[id];
        if !member.revoking.is_empty() {
            session.revoke_by.get_or_insert(inputs.now + duration_from_ms(member.rebalance_timeout_ms));
        }
        session
    }

    fn derive_layout(&mut self, view: &dyn MetadataView) {
        if std::mem::replace(&mut self.metadata_version, view.version()) != view.version() {
            let topology = &self.stored.topology;
            let topics = topology.topics().filter_map(|name| Some((name.clone(), view.topic(name)?))).collect();
            self.topics_digest = topics_digest(&topics);
            self.layout = Arc::new(Layout::of(topology, |name| topics.get(name).map(|(_, partitions)| *partitions)));
        }
    }

    fn update_targets(&mut self, have_members_changed: bool, inputs: &Inputs) {
        let StoredStreamsGroup { header, members, topology, .. } = &mut self.stored;
        let basis = (self.topics_digest, inputs.config.standby_replicas);
        if have_members_changed || basis != (header.topics_digest, header.standby_replicas) {
            header.epoch += 1;
            (header.topics_digest, header.standby_replicas) = basis;
        }
        self.delayed_until.take_if(|until| *until <= inputs.now);
        if header.assignment_epoch == header.epoch || self.delayed_until.is_some() {
            return;
        }
        header.assignment_epoch = header.epoch;
        let standbys =
            topology.subtopologies.iter().map(|of| if of.changelogs.is_empty() { 0 } else { header.standby_replicas });
        let subtopologies = Vec::from_iter(self.layout.task_counts.iter().copied().zip(standbys));
        let candidates = members.iter().map(|(id, member)| Candidate {
            process: &member.process_id,
            previous: &member.target,
            stored: self.sessions[id].offsets.offsets.keys().copied().collect(),
        });
        let targets = assign(&Vec::from_iter(candidates), &subtopologies);
        for (member, target) in members.values_mut().zip(targets).filter(|(member, target)| member.target != *target) {
            Arc::make_mut(member).target = target;
        }
    }

    fn position(&self, subtopology: &String) -> Option<usize> {
        self.stored.topology.subtopologies.binary_search_by_key(&subtopology, |of| &of.id).ok()
    }

    fn owned_tasks(&self, owned: &[(String, Role, Vec<i32>)]) -> Result<Tasks, GroupError> {
        let mut tasks = Tasks::new();
        for (id, role, partitions) in owned {
            let unknown = || (ErrorCode::InvalidRequest, format!("The topology has no subtopology {id}."));
            let subtopology = self.position(id).ok_or_else(unknown)?;
            for &partition in partitions {
                tasks.entry(Task { subtopology, partition }).or_insert(*role);
            }
        }
        Ok(tasks)
    }

    /// A disk may have state of an earlier topology.
    fn task_offsets(&self, reported: Option<&ReportedOffsets>) -> Option<BTreeMap<Task, i64>> {
        let known = reported?.iter().filter_map(|&(ref id, partition, offset)| {
            let subtopology = self.position(id)?;
            let exists = (0..*self.layout.task_counts.get(subtopology)?).contains(&partition);
            exists.then_some((Task { subtopology, partition }, offset))
        });
        Some(known.collect())
    }

    fn statuses(&self, member: &StreamsMember, config: &StreamsConfig) -> Vec<(Status, String)> {
        let epoch = self.stored.topology.epoch;
        let missing = Vec::from_iter(config.required_tags.iter().filter(|tag| !member.tags.contains_key(*tag)));
        let shutdown_by = self.stored.header.shutdown_by.as_ref();
        let all = [
            (member.topology_epoch < epoch)
                .then(|| (Status::StaleTopology, format!("The topology has epoch {epoch}."))),
            self.delayed_until.map(|_| (Status::AssignmentDelayed, "The group waits for more members.".into())),
            self.layout.problem.clone(),
            shutdown_by.map(|id| (Status::ShutdownApplication, format!("Member {id} has requested a shutdown."))),
            (!missing.is_empty()).then(|| (Status::MissingClientTags, format!("Set client.tag.* for {missing:?}."))),
        ];
        all.into_iter().flatten().collect()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.sessions.values().map(Session::deadline).min()
    }

    /// Removes and returns the members whose session or rebalance timeout has passed.
    pub fn remove_expired(&mut self, now: Instant) -> Vec<String> {
        let expired = self.sessions.iter().filter(|(_, session)| session.deadline() <= now);
        let expired = Vec::from_iter(expired.map(|(id, _)| id.clone()));
        expired.iter().for_each(|id| self.remove(id));
        expired
    }

    pub fn state(&self) -> &'static str {
        let StoredStreamsGroup { header, members, .. } = &self.stored;
        if members.is_empty() {
            "Empty"
        } else if self.layout.problem.is_some() {
            "NotReady"
        } else if header.assignment_epoch < header.epoch {
            "Assigning"
        } else if members.values().all(|member| is_reconciled(member, header.assignment_epoch)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub fn describe(&self) -> Description {
        let offsets = self.sessions.iter().map(|(id, session)| (id.clone(), session.offsets.clone())).collect();
        Description { state: self.state(), group: self.stored.clone(), offsets }
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.stored.members.is_empty() && self.stored.topology.reader_of(topic).is_some()
    }

    /// With an older epoch, a member may commit only for tasks that it has run since then (KIP-1251).
    pub fn check_commit(&self, commit: &OffsetCommit, topic_name: TopicNames) -> Result<(), ErrorCode> {
        let (id, epoch) = (&commit.caller.member_id, commit.caller.generation);
        let is_transactional = commit.transaction.is_some();
        let is_anonymous = id.is_empty() && commit.caller.instance_id.is_none();
        if epoch < 0 && (self.stored.members.is_empty() || (is_transactional && is_anonymous)) {
            return Ok(());
        }
        let member = self.stored.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if !is_transactional && !commit.supports_group_id_not_found {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let active_since = |of: &Partition| {
            let subtopology = self.stored.topology.reader_of(topic_name(of.topic)?)?;
            member.active_since.get(&Task { subtopology, partition: of.index })
        };
        let runs_all = || commit.offsets.iter().all(|(of, _)| active_since(of).is_some_and(|since| *since <= epoch));
        if epoch == member.epoch || (epoch < member.epoch && runs_all()) {
            return Ok(());
        }
        Err(if commit.supports_group_id_not_found { ErrorCode::StaleMemberEpoch } else { ErrorCode::IllegalGeneration })
    }

    pub fn check_offset_fetch(&self, id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.stored.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.epoch == epoch { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }
}

/// A member with an earlier topology gets tasks of the current one. Its permissions were checked for its own topics, so these
/// must include the current ones.
fn is_compatible(sent: &Topology, current: &Topology) -> bool {
    let is_covered = || BTreeSet::from_iter(current.topics()).is_subset(&sent.topics().collect());
    sent == current || (sent.epoch < current.epoch && is_covered())
}

/// The previous epoch is accepted too, since the response with the current one may have been lost.
fn check_epoch(member: &StreamsMember, epoch: i32, owned: Option<&Tasks>) -> Result<(), GroupError> {
    let may_run =
        |(task, role): (&Task, &Role)| held_role(member, task).is_some_and(|of| [*role, Role::Active].contains(&of));
    let has_lost_response = epoch == member.previous_epoch && epoch < member.epoch;
    if epoch == member.epoch || (has_lost_response && owned.is_some_and(|owned| owned.iter().all(may_run))) {
        return Ok(());
    }
    Err((
        ErrorCode::FencedMemberEpoch,
        format!("The member has epoch {}, not {epoch}. It must join again.", member.epoch),
    ))
}

fn with_metadata(before: &StreamsMember, heartbeat: &Heartbeat) -> StreamsMember {
    let mut member = before.clone();
    member.instance_id = heartbeat.instance_id.clone().or(member.instance_id);
    member.rack = heartbeat.rack.clone().or(member.rack);
    member.client_id.clone_from(&heartbeat.client_id);
    member.client_host.clone_from(&heartbeat.client_host);
    member.process_id = heartbeat.process_id.clone().unwrap_or(member.process_id);
    member.endpoint = heartbeat.endpoint.clone().or(member.endpoint.filter(|_| heartbeat.epoch != 0));
    member.tags = heartbeat.tags.clone().unwrap_or(member.tags);
    member.rebalance_timeout_ms = heartbeat.rebalance_timeout_ms.unwrap_or(member.rebalance_timeout_ms);
    member.topology_epoch = heartbeat.topology.as_ref().map_or(member.topology_epoch, |topology| topology.epoch);
    member
}
