#[path = "streams_requests.rs"]
mod streams_requests;

use std::sync::Arc;
use std::time::Duration;

use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{Cluster, ConfigResourceId, RootState, StateKind, Topic};
use milepost_cluster::replica::LocalShard;
use milepost_shard::group::{
    GroupChange, GroupEntry, GroupExpiration, GroupExpirationBatch, GroupOffsetCommit, OffsetCommitBatch,
};
use milepost_shard::memory::HeapBytes;
use milepost_shard::{EntryOutcome, Rejection, ShardEntry};
use milepost_types::{FormatLevel, Slot, TopicId};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::coordinators::{GroupCoordinatorRequest, GroupCoordinatorService};
use crate::group::manager::{GroupCommand, GroupManager, GroupProposal};
use crate::group::streams::StreamsGroups;
use crate::group::{GroupMetrics, GroupRef, GroupRequestContext, GroupResponse, MetadataView, growth};
use crate::{Coordinator, PendingResponses, ProposalResult, Proposals, ShardClock, take_batch};

/// As in Kafka, so the first member gets epoch 2.
const INITIAL_GROUP_EPOCH: i32 = 1;
/// Proposals in flight of one coordinator. Must be less than the queue length of a sequencer.
const PROPOSALS_MAX: usize = 1024;
/// Pause between searches for expired offsets (Kafka: `offsets.retention.check.interval.ms`).
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// Entries with offset commits in flight. Later commits wait and share the next entry.
const COMMIT_ENTRIES_MAX: usize = 2;
/// Offset commits in one entry.
const COMMITS_MAX: usize = 256;
/// Offsets in all commits of one entry.
const OFFSETS_MAX: usize = 4096;
/// Groups that are checked for expiration at once. One entry removes those that have expired.
const SWEEP_GROUPS_MAX: usize = 512;
/// Size of an entry with expired offsets, estimated as the length of group ids and 2 bytes per offset.
const EXPIRATION_BYTES_MAX: usize = 128 << 10;

/// The coordinator of a shard's groups, in one term.
pub struct GroupCoordinator {
    shard: Arc<LocalShard>,
    cluster: Cluster,
    term: u64,
    manager: GroupManager,
    streams: StreamsGroups,
    metadata: ClusterMetadata,
    clock: ShardClock,
    /// The shard has groups, or may get some.
    needs_wall_time: bool,
    has_proposed_wall_time: bool,
    responses: PendingResponses<GroupResponse>,
    /// Offset commits for the next entries.
    commits: Vec<(GroupOffsetCommit, GroupProposal)>,
    commit_entries_in_flight: usize,
    /// The last group that the current sweep has checked.
    sweep_position: Option<(Slot, String)>,
    metrics: Arc<GroupMetrics>,
}

/// The changes in one log entry.
#[derive(Default)]
pub struct GroupEntryContext {
    changes: Vec<(Slot, String, GroupProposal)>,
    is_commit_batch: bool,
    streams_group: Option<(Slot, String)>,
    is_wall_time: bool,
}

impl GroupCoordinator {
    pub fn start(service: &GroupCoordinatorService, shard: &Arc<LocalShard>, term: u64) -> GroupCoordinator {
        let now = Instant::now();
        let metadata = ClusterMetadata { root: service.cluster.view(), version: 1 };
        let mut manager = GroupManager::new(&service.config).with_initial_epoch(INITIAL_GROUP_EPOCH);
        let groups = shard.replica().read(|state| state.groups().clone());
        for (slot, id, group) in groups.all().filter(|(_, _, group)| group.has_members()) {
            manager.load(now, &metadata, slot, id, group);
        }
        let mut coordinator = GroupCoordinator {
            shard: shard.clone(),
            cluster: service.cluster.clone(),
            term,
            manager,
            streams: StreamsGroups::default(),
            metadata,
            clock: ShardClock::start(shard),
            needs_wall_time: !groups.is_empty(),
            has_proposed_wall_time: false,
            responses: PendingResponses::default(),
            commits: Vec::new(),
            commit_entries_in_flight: 0,
            sweep_position: None,
            metrics: service.metrics.clone(),
        };
        for (slot, id, _) in groups.streams_groups() {
            coordinator.load_streams_group(slot, id);
        }
        coordinator
    }

    /// Proposes an entry with one change. Offset commits are only queued, since several of them share an entry.
    fn propose(
        &mut self,
        proposals: &mut Proposals<GroupEntryContext>,
        slot: Slot,
        group_id: String,
        change: GroupChange,
        proposal: GroupProposal,
    ) {
        if let GroupChange::CommitOffsets { retention_ms, offsets } = change {
            self.commits.push((GroupOffsetCommit { slot, group_id, retention_ms, offsets }, proposal));
            return;
        }
        self.cluster.state_budget().charge(StateKind::Members, change.member_bytes());
        // Earlier commits must stay before this change, which may delete the group.
        while !self.commits.is_empty() {
            self.propose_commits(proposals);
        }
        let context = GroupEntryContext { changes: vec![(slot, group_id.clone(), proposal)], ..Default::default() };
        let entry = GroupEntry { slot, term: self.term, clock_ms: self.clock.now_ms(), group_id, change };
        proposals.propose(&ShardEntry::Group(entry), context);
    }

    /// Once in a term, before its changes of groups. The records of `__consumer_offsets` get their timestamps from it.
    fn propose_wall_time(&mut self, proposals: &mut Proposals<GroupEntryContext>) {
        if self.needs_wall_time && !self.has_proposed_wall_time && self.cluster.format_level() >= FormatLevel::FIFTH {
            self.has_proposed_wall_time = true;
            let entry = ShardEntry::SetWallTime { term: self.term, clock_ms: self.clock.now_ms(), time: now_ms() };
            proposals.propose(&entry, GroupEntryContext { is_wall_time: true, ..Default::default() });
        }
    }

    /// Proposes one entry with as many offset commits as it can hold.
    fn propose_commits(&mut self, proposals: &mut Proposals<GroupEntryContext>) {
        let batch = take_batch(&mut self.commits, COMMITS_MAX, OFFSETS_MAX, |(commit, _)| commit.offsets.len());
        let (commits, changes): (Vec<GroupOffsetCommit>, Vec<_>) = batch
            .into_iter()
            .map(|(commit, proposal)| {
                let change = (commit.slot, commit.group_id.clone(), proposal);
                (commit, change)
            })
            .unzip();
        self.metrics.record_commits(commits.len() as u64);
        self.commit_entries_in_flight += 1;
        let entry = OffsetCommitBatch { term: self.term, clock_ms: self.clock.now_ms(), commits };
        proposals.propose(
            &ShardEntry::OffsetCommits(entry),
            GroupEntryContext { changes, is_commit_batch: true, ..Default::default() },
        );
    }
}

impl Coordinator for GroupCoordinator {
    type Request = GroupCoordinatorRequest;
    type Context = GroupEntryContext;
    const NOT_LEADER: ErrorCode = ErrorCode::NotCoordinator;
    const SWEEP_INTERVAL: Option<Duration> = Some(SWEEP_INTERVAL);

    fn handle_request(&mut self, request: GroupCoordinatorRequest) {
        self.needs_wall_time |=
            !matches!(request, GroupCoordinatorRequest::List { .. } | GroupCoordinatorRequest::Memory { .. });
        match request {
            GroupCoordinatorRequest::Clock { respond_to } => drop(respond_to.send(Some(self.clock.now_ms()))),
            GroupCoordinatorRequest::Memory { respond_to } => drop(respond_to.send(self.manager.classic_memory())),
            GroupCoordinatorRequest::List { respond_to } => {
                let groups = self.shard.replica().read(|state| state.groups().clone());
                let mut listings = self.manager.list(&groups);
                let streams = groups.streams_groups().map(|(_, id, _)| id).filter(|id| !self.manager.contains(id));
                self.streams.list(streams, &mut listings);
                let _ = respond_to.send(Ok(listings));
            }
            GroupCoordinatorRequest::Streams { partition, group_id, request } => {
                self.handle_streams_request(partition, &group_id, request);
            }
            GroupCoordinatorRequest::Group { partition, group_id, request, respond_to } => {
                let found = self.shard.replica().read(|state| {
                    let slot = state.partition(&partition)?.slot;
                    Some((slot, state.groups().get(slot, &group_id).cloned()))
                });
                let Some((slot, stored)) = found else {
                    let _ = respond_to.send(GroupResponse::failed(ErrorCode::NotCoordinator));
                    return;
                };
                let group = GroupRef { slot, id: &group_id, stored: stored.as_deref() };
                let exists =
                    stored.is_some() || self.manager.contains(&group_id) || self.streams.get(&group_id).is_some();
                if let Err(full) = growth::admit_request(self.cluster.state_budget(), group, exists, &request) {
                    let _ = respond_to.send(GroupResponse::Failed(growth::refusal(full)));
                    return;
                }
                let request_id = self.responses.add(respond_to, ());
                self.metadata.refresh(self.cluster.view());
                let is_streams = self.load_streams_group(slot, &group_id);
                let context = GroupRequestContext { now: Instant::now(), view: &self.metadata, group, request_id };
                if is_streams {
                    let topic_name = |id| self.metadata.root.topic(id).map(|topic| topic.name.as_str());
                    self.manager.handle_for_streams(context, *request, self.streams.get(&group_id), &topic_name);
                } else {
                    self.manager.handle_request(context, *request);
                }
            }
        }
    }

    fn complete_proposal(&mut self, context: GroupEntryContext, result: ProposalResult) {
        self.metadata.refresh(self.cluster.view());
        self.commit_entries_in_flight -= usize::from(context.is_commit_batch);
        let result = result.and_then(result_from_outcome);
        if context.is_wall_time && result.is_err() {
            // The next request repeats it.
            self.needs_wall_time = false;
            self.has_proposed_wall_time = false;
        }
        if let Some((slot, id)) = context.streams_group {
            self.streams.complete(&id, result);
            self.load_streams_group(slot, &id);
        }
        for (slot, id, proposal) in context.changes {
            // After an error, the group continues from its state in the log.
            let stored =
                self.shard.replica().read(|state| state.groups().get(slot, &id).filter(|_| result.is_err()).cloned());
            let group = GroupRef { slot, id: &id, stored: stored.as_deref() };
            self.manager.complete_proposal(Instant::now(), &self.metadata, group, proposal, result);
        }
    }

    fn flush(&mut self, proposals: &mut Proposals<GroupEntryContext>) {
        self.propose_wall_time(proposals);
        for command in self.manager.take_commands() {
            match command {
                GroupCommand::Respond(request_id, response) => self.responses.respond(request_id, response),
                GroupCommand::Propose { slot, group_id, change, proposal } => {
                    self.propose(proposals, slot, group_id, change, proposal);
                }
            }
        }
        for (slot, group, change) in self.streams.take_changes() {
            self.cluster.state_budget().charge(StateKind::Members, change.heap_bytes());
            // The next owner of a task must find the commits of the previous one.
            while !self.commits.is_empty() {
                self.propose_commits(proposals);
            }
            let context = GroupEntryContext { streams_group: Some((slot, group.clone())), ..Default::default() };
            let entry = ShardEntry::ChangeStreamsGroup { slot, term: self.term, group, change };
            proposals.propose(&entry, context);
        }
        while !self.commits.is_empty() && self.commit_entries_in_flight < COMMIT_ENTRIES_MAX {
            self.propose_commits(proposals);
        }
    }

    fn accepts_requests(&self, proposals: &Proposals<GroupEntryContext>) -> bool {
        proposals.in_flight() + self.commits.len() < PROPOSALS_MAX
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.manager.deadline().into_iter().chain(self.streams.deadline()).min()
    }

    fn handle_timeouts(&mut self, _proposals: &mut Proposals<GroupEntryContext>) {
        self.metadata.refresh(self.cluster.view());
        self.manager.tick(Instant::now(), &self.metadata);
        self.streams.tick(Instant::now());
    }

    /// Removes expired offsets and unused groups.
    fn sweep(&mut self, proposals: &mut Proposals<GroupEntryContext>) -> bool {
        self.metadata.refresh(self.cluster.view());
        let clock_ms = self.clock.now_ms();
        let after = self.sweep_position.take();
        let after = after.as_ref().map(|(slot, id)| (*slot, id.as_str()));
        let groups = self.shard.replica().read(|state| state.groups().next_groups(after, SWEEP_GROUPS_MAX));
        if groups.is_empty() {
            if after.is_some() {
                proposals.save_clock(self.term, clock_ms);
            }
            return false;
        }
        let root = &self.metadata.root;
        let topic_name = |id| root.topic(id).map(|topic| topic.name.as_str());
        let mut expired: Vec<GroupExpiration> = Vec::new();
        let mut bytes = 0;
        for (slot, id, group) in groups {
            let expiration = self.manager.expired_offsets(clock_ms, (slot, &id, &group), &topic_name);
            let expiration = expiration.map(|mut expiration| {
                if let Some(streams) = self.streams.get(&id) {
                    expiration
                        .partitions
                        .retain(|of| !topic_name(of.topic).is_some_and(|of| streams.is_subscribed_to(of)));
                    expiration.removes_group = false;
                }
                expiration
            });
            if let Some(expiration) = expiration.and_then(|expiration| without_retained_topics(expiration, root)) {
                bytes += id.len() + 2 * expiration.partitions.len();
                expired.push(expiration);
            }
            self.sweep_position = Some((slot, id));
            if bytes > EXPIRATION_BYTES_MAX {
                break;
            }
        }
        if !expired.is_empty() {
            let entry = GroupExpirationBatch { term: self.term, clock_ms, groups: expired };
            let context = GroupEntryContext::default();
            proposals.propose_when_possible(&ShardEntry::ExpireGroups(entry), context);
        }
        true
    }
}

/// The offsets of a topic that can be undeleted do not expire: no subscription can keep them meanwhile.
fn without_retained_topics(mut expiration: GroupExpiration, root: &RootState) -> Option<GroupExpiration> {
    let count = expiration.partitions.len();
    expiration.partitions.retain(|partition| !root.is_retained(partition.topic));
    expiration.removes_group &= expiration.partitions.len() == count;
    (expiration.removes_group || !expiration.partitions.is_empty()).then_some(expiration)
}

/// Converts the outcome of an applied entry to an error code for members (Kafka:
/// `appendGroupMetadataErrorToResponseError`). The shard rejects only offset commits in a transaction.
fn result_from_outcome(outcome: Option<EntryOutcome>) -> Result<(), ErrorCode> {
    match outcome {
        None => Ok(()),
        Some(EntryOutcome::Rejected(Rejection::StaleProducerEpoch)) => Err(ErrorCode::InvalidProducerEpoch),
        Some(_) => Err(ErrorCode::InvalidTxnState),
    }
}

/// The latest cluster metadata on this broker.
struct ClusterMetadata {
    root: Arc<RootState>,
    version: u64,
}

impl ClusterMetadata {
    /// Increases the version only if topics have changed, because each new version causes all groups to resolve their
    /// subscriptions again. Most changes of the root state do not affect topics.
    fn refresh(&mut self, root: Arc<RootState>) {
        if !Arc::ptr_eq(&root, &self.root) {
            let partitions = |topic: Option<&Arc<Topic>>| {
                topic.filter(|t| is_readable(t)).map(|t| (t.name.clone(), t.live_partitions))
            };
            let has_changed = root.changed_topics(&self.root).any(|(old, new)| partitions(old) != partitions(new));
            self.root = root;
            self.version += u64::from(has_changed);
        }
    }
}

fn is_readable(topic: &Topic) -> bool {
    !topic.deleting && topic.live_partitions > 0
}

impl MetadataView for ClusterMetadata {
    fn version(&self) -> u64 {
        self.version
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        let topic = self.root.topic_by_name(name).filter(|topic| is_readable(topic))?;
        Some((topic.id, topic.live_partitions))
    }

    fn for_each_topic(&self, visit: &mut dyn FnMut(&str)) {
        self.root.topics().filter(|topic| is_readable(topic)).for_each(|topic| visit(&topic.name));
    }

    fn group_config_duration(&self, group: &str, config: &str) -> Option<Duration> {
        let value = self.root.configs(&ConfigResourceId::Group(group.to_owned()))?.get(config)?;
        value.trim().parse().ok().map(Duration::from_millis)
    }
}

#[cfg(test)]
#[path = "coordinator_test.rs"]
mod test;
